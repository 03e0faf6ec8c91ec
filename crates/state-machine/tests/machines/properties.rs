//! The share of properties in the size of a queue.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use zwerm_state_machine::level::{COUNTED_PROPERTIES, Level};
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::*;

use crate::commands::*;

/// Queues a message with large properties, and returns the level that this needs and the bytes that it counts for.
fn queue_at_level(level: Level) -> (Level, u64) {
    let mut replica = Replica::new();
    let epoch = replica.claim(&durable()).epoch;
    replica.subscribe(
        "client",
        epoch,
        &[Subscription { filter: "t".into(), qos: 1, ..Subscription::default() }],
    );
    let properties =
        Some(Box::new(Properties { content_type: Some("x".repeat(100)), ..Properties::default() }));
    let enqueue = Enqueue {
        message: Some(Message { properties, ..message("t", "1") }),
        plain: true,
        ..Enqueue::default()
    };
    let mut batch =
        ShardBatch { commands: vec![shard_command(0, Command::Enqueue(enqueue))], ..ShardBatch::default() };
    batch.set_time(NOW, level);
    replica.shard.apply_batch(&batch);
    replica.take_effects();
    (batch.required_level().unwrap(), replica.restored().shard.queued_bytes())
}

#[test]
fn properties_count_once_all_replicas_agree_on_it() {
    assert_eq!(queue_at_level(COUNTED_PROPERTIES), (COUNTED_PROPERTIES, 106));
    assert!(matches!(queue_at_level(COUNTED_PROPERTIES - 1), (..COUNTED_PROPERTIES, 2)));
}
