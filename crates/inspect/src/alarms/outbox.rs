//! The alarm about outboxes whose messages are not accepted by their subscribers.

use std::time::Duration;

use zwerm_api_types::Alarm;

use super::kinds::OUTBOX_STALLED;
use super::node::NodeCondition;

/// How long an entry may wait in an outbox before it raises the alarm.
pub const OUTBOX_STALL: Duration = Duration::from_secs(30);

/// An outbox with an entry that has waited for [`OUTBOX_STALL`].
#[derive(Debug, Clone, Copy)]
pub struct StalledOutbox {
    /// The number of its shard.
    pub shard: u32,
    /// The number of all its entries.
    pub entries: usize,
}

/// Raises one alarm for the shards that a node leads, and names the longest outbox.
pub(super) fn stalled(node: &NodeCondition) -> Option<Alarm> {
    let outboxes = &node.observed.stalled_outboxes;
    let StalledOutbox { shard, entries } = outboxes.iter().max_by_key(|outbox| outbox.entries)?;
    let messages = if *entries == 1 { "message" } else { "messages" };
    let others = match outboxes.len() - 1 {
        0 => String::new(),
        1 => " The outbox of 1 more shard is stalled too.".to_owned(),
        more => format!(" The outboxes of {more} more shards are stalled too."),
    };
    let cause = match node.availability.nodes.iter().find(|other| other.suspended) {
        Some(other) => format!("that {} is suspended", other.name),
        None => "a slow subscriber with a clean session".to_owned(),
    };
    let message = format!(
        "The outbox of shard-{shard} on {} holds {entries} {messages}, and the oldest has waited for at least {} \
         seconds.{others} The likely cause is {cause}.",
        node.name,
        OUTBOX_STALL.as_secs()
    );
    Some(OUTBOX_STALLED.raise(Some(&node.name), node.now_ms, message))
}
