//! Empties the queue of a persistent session, and keeps its subscriptions.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use zwerm_admin::ControlError;
use zwerm_api_types::connector_of;
use zwerm_cluster::ShardError;
use zwerm_state_machine::limits::MAX_TRIMMED;
use zwerm_state_machine::records::Trim;
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::shard_reply::Reply;

use crate::local::Local;
use crate::registry::lookup;
use crate::streams;

const PURGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the number of messages that were deleted or, unless `is_confirmed`, would be.
pub(crate) async fn purge(local: &Arc<Local>, id: String, is_confirmed: bool) -> Result<u64, ControlError> {
    let client = lookup(local, &id).await?.client;
    if client.subscriptions.is_none() {
        return Err(ControlError::Refused(format!(
            "the client {id:?} has no persistent queue; disconnect it to discard the messages that wait for it"
        )));
    }
    if !is_confirmed {
        return Ok(client.queued_messages);
    }
    // The route admits no other connector.
    if let Some(stream) = connector_of(&id) {
        return streams::purge(local, stream).await;
    }
    let mut deleted = 0;
    let outcome = timeout(PURGE_TIMEOUT, trim(local, &id, &mut deleted)).await;
    if deleted > 0 {
        local.broker.record_queue_purged(&id, deleted);
    }
    let cause = match outcome {
        Ok(Ok(())) => return Ok(deleted),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out waiting for its shard, which may still delete more".to_owned(),
    };
    Err(ControlError::Unavailable(format!(
        "failed to purge the queue after {deleted} messages: {cause}; check `zwerm status`"
    )))
}

/// Deletes messages until none is left. `deleted` is kept up to date, also if this fails.
async fn trim(local: &Local, id: &str, deleted: &mut u64) -> Result<(), ShardError> {
    let cluster = &local.cluster;
    let shard =
        cluster.shard_of(id).and_then(|shard| cluster.shards.client(shard)).ok_or(ShardError::Unavailable)?;
    loop {
        let command = Command::Trim(Trim { client_id: id.to_owned(), keep_bytes: 0 });
        let Reply::Trimmed(trimmed) = shard.request(command).await? else {
            return Err(ShardError::Unavailable);
        };
        *deleted += trimmed.messages;
        if trimmed.messages < MAX_TRIMMED {
            return Ok(());
        }
    }
}
