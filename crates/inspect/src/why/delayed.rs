//! The query for a delayed message that is not due yet. The shard of its topic stores it.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::replicas::{MAX_LOADED_BYTES, ShardRead, Snapshots};
use crate::run::MAX_SCANNED;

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
        let numbers = schedule.iter().map(|(_, number)| *number).collect();
        let loaded = shard.view.messages().load(numbers, MAX_LOADED_BYTES).await;
        let loaded: HashMap<_, _> = loaded.map_err(|error| error.to_string())?.into_iter().collect();
        Ok(schedule.into_iter().find_map(|(due_ms, number)| {
            let message = loaded.get(&number).filter(|message| message.topic == self.topic)?;
            self.publisher.as_ref().is_none_or(|id| *id == message.publisher).then_some(due_ms)
        }))
    }
}
