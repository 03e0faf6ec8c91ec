//! The query for a delayed message that is not due yet. The shard of its topic stores it.

use serde::{Deserialize, Serialize};

use crate::replicas::{MAX_LOADED_BYTES, ShardRead, Snapshots};
use crate::run::MAX_SCANNED;

/// The number of messages in one load.
const MAX_BATCH: usize = 256;
/// What a message counts as without its payload.
const MESSAGE_BYTES: usize = 256;

/// Searches the delayed messages that are due first for a topic. The reply is the earliest due time.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SearchDelayed {
    pub(super) topic: String,
    pub(super) publisher: Option<String>,
}

impl ShardRead for SearchDelayed {
    const NAME: &'static str = "search_delayed";
    type Reply = Option<u64>;

    async fn read(self, snapshots: Snapshots) -> Result<Option<u64>, String> {
        let Some(shard) = snapshots.shards.first() else { return Ok(None) };
        let schedule: Vec<_> = shard.state.delayed_schedule((0, 0)).take(MAX_SCANNED).collect();
        let mut rest = schedule.iter();
        let mut budget = MAX_LOADED_BYTES;
        // One load can end early, at the border of the cache or for lack of memory.
        while rest.len() > 0 && budget > 0 {
            let numbers = rest.clone().take(MAX_BATCH).map(|(_, number)| *number).collect();
            let loaded =
                shard.view.messages().load(numbers, budget).await.map_err(|error| error.to_string())?;
            if loaded.is_empty() {
                rest.next();
            }
            for (number, message) in loaded {
                let due_ms = rest.find(|entry| entry.1 == number).map(|entry| entry.0);
                if message.topic == self.topic
                    && self.publisher.as_ref().is_none_or(|id| *id == message.publisher)
                {
                    return Ok(due_ms);
                }
                budget = budget.saturating_sub(MESSAGE_BYTES + message.payload.len());
            }
        }
        Ok(None)
    }
}
