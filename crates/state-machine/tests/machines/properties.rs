//! The share of properties in the size of a queue.

use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::*;

use crate::commands::*;

/// Queues a message with large properties, and returns the bytes that it counts for. Older logs have no stamp.
fn queued_bytes(is_stamped: bool) -> u64 {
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
    if is_stamped {
        batch.set_time(NOW);
    }
    replica.shard.apply_batch(&batch);
    replica.take_effects();
    replica.restored().shard.queued_bytes()
}

#[test]
fn properties_count_unless_an_older_log_is_replayed() {
    assert_eq!([true, false].map(queued_bytes), [106, 2]);
}
