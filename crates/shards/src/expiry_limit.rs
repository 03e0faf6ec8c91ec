//! The leader's duty to apply the configured maximum session expiry to sessions that were created with a longer one.

use std::time::Duration;

use tokio::time::sleep;
use zwerm_control::shard_of_group;
use zwerm_raft::Group;
use zwerm_state_machine::records::{LimitExpiry, Tick, shard_command::Command};

use crate::proposal_queue::{ShardClient, ShardError};
use crate::replica::ShardView;

/// The time between two scans. They are repeated because a node with a higher maximum may still create sessions.
const RESCAN_INTERVAL: Duration = Duration::from_secs(60);

/// The time before another attempt after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Limits the sessions of a shard whenever this node leads it, until the node shuts down or the replica is removed.
pub(crate) async fn limit_expiry(maximum_s: u32, group: &Group, view: &ShardView, client: &ShardClient) {
    if maximum_s == u32::MAX {
        return;
    }
    let mut role = group.role();
    let shard = shard_of_group(group.id());
    let mut is_current = false;
    loop {
        let leads = group.is_leader();
        // A new leader may not have applied its whole log yet. It has once a command of its own is answered.
        is_current = leads && (is_current || client.submit(Command::Tick(Tick {})).await.is_ok());
        let is_done = is_current && scan(shard, maximum_s, view, client).await.is_ok();
        tokio::select! {
            changed = role.changed() => if changed.is_err() { return },
            () = sleep(if is_done { RESCAN_INTERVAL } else { RETRY_DELAY }), if leads => {}
        }
    }
}

async fn scan(shard: u32, maximum_s: u32, view: &ShardView, client: &ShardClient) -> Result<(), ShardError> {
    let mut from = String::new();
    loop {
        let Some(first) = view.state().first_expiry_above(maximum_s, &from).map(str::to_owned) else {
            return Ok(());
        };
        if from.is_empty() {
            tracing::info!(shard, maximum_s, "applying mqtt.session_expiry_maximum to existing sessions");
        }
        client.submit(Command::LimitExpiry(LimitExpiry { maximum_s, from_client_id: first.clone() })).await?;
        from = first;
    }
}
