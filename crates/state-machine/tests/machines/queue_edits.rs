//! Moving messages between the queues of a connector, and counting their drops.

#![expect(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::shard_reply::Reply;
use zwerm_state_machine::records::*;
use zwerm_state_machine::{Shard, message_id_prefix};

const CLIENT: &str = "$connector/db";

fn apply(shard: &mut Shard, command: Command) -> Reply {
    shard.apply(&ShardCommand { command: Some(command), at_ms: 1 }).reply.unwrap()
}

/// Starts a new session whose queue holds two messages.
fn claim(shard: &mut Shard, full: QueueFull) {
    let queue = Some(QueueLimit { messages: 2, bytes: 0, full: full.into() });
    let claim = Claim { client_id: CLIENT.into(), incarnation: 1, expiry_s: 9, queue, ..Claim::default() };
    apply(shard, Command::Claim(Claim { clean_start: true, ..claim }));
}

fn deliver(is_moved: bool) -> Command {
    let moved = is_moved.then(Box::default);
    let message = Message { topic: "t".into(), qos: 1, received_ms: 7, moved, ..Message::default() };
    Command::Deliver(Deliver {
        client_id: CLIENT.into(),
        message: Some(message),
        qos: 1,
        ..Deliver::default()
    })
}

fn list(shard: &mut Shard) -> QueueListing {
    let reply = apply(
        shard,
        Command::ListQueued(ListQueued { client_id: CLIENT.into(), after: 0, with_details: false }),
    );
    let Reply::QueueListing(listing) = reply else { panic!("{reply:?}") };
    listing
}

#[test]
fn moved_messages_fill_only_half_of_the_queue_of_a_worker() {
    let mut shard = Shard::new();
    claim(&mut shard, QueueFull::DropOldest);
    let replies = [true; 2].map(|is_moved| apply(&mut shard, deliver(is_moved)));
    assert_eq!(replies[1], Reply::Ignored(Ignored { reason: Refusal::Limit.into() }));
    assert_eq!(list(&mut shard).positions, [1]);
}

#[test]
fn a_moved_message_keeps_its_time() {
    let commands = vec![ShardCommand { command: Some(deliver(true)), at_ms: 0 }];
    let mut batch = ShardBatch { commands, ..ShardBatch::default() };
    batch.set_time(9);
    assert_eq!(batch.commands[0].command, Some(deliver(true)));
}

#[test]
fn a_late_removal_does_not_affect_the_next_session() {
    let mut shard = Shard::new();
    let remove =
        Command::RemoveQueued(RemoveQueued { client_id: CLIENT.into(), session: 1, positions: vec![1, 5] });
    for remaining in [0, 1] {
        claim(&mut shard, QueueFull::DropOldest);
        apply(&mut shard, deliver(false));
        apply(&mut shard, remove.clone());
        assert_eq!((shard.queued_messages(), shard.referenced_messages()), (remaining, remaining));
    }
}

#[test]
fn drops_are_counted_unless_the_message_is_delivered_after_all() {
    for full in [QueueFull::DropOldest, QueueFull::DropNewest] {
        let mut shard = Shard::new();
        claim(&mut shard, full);
        for _ in 0..5 {
            apply(&mut shard, Command::CountDrops(CountDrops { client_id: CLIENT.into() }));
            apply(&mut shard, deliver(false));
        }
        assert_eq!(shard.dropped_messages(CLIENT), Some(3));
        let first = Acknowledge { client_id: CLIENT.into(), epoch: 1, done: vec![1], received: Vec::new() };
        apply(&mut shard, Command::Acknowledge(first));
        apply(&mut shard, Command::Trim(Trim { client_id: CLIENT.into(), keep_bytes: 0 }));
        let mut shard = Shard::decode_snapshot(&shard.encode_snapshot()).unwrap();
        assert_eq!(shard.dropped_messages(CLIENT), Some(4));
        claim(&mut shard, full);
        assert_eq!(shard.dropped_messages(CLIENT), None);
    }
}

#[test]
fn acknowledging_a_skipped_message_hides_no_drop() {
    let mut shard = Shard::new();
    claim(&mut shard, QueueFull::DropNewest);
    apply(&mut shard, Command::CountDrops(CountDrops { client_id: CLIENT.into() }));
    for _ in 0..3 {
        apply(&mut shard, deliver(false));
    }
    let skip = RemoveQueued { client_id: CLIENT.into(), session: 1, positions: vec![1] };
    apply(&mut shard, Command::RemoveQueued(skip));
    let mut shard = Shard::decode_snapshot(&shard.encode_snapshot()).unwrap();
    let late = Acknowledge { client_id: CLIENT.into(), epoch: 1, done: vec![1], received: Vec::new() };
    apply(&mut shard, Command::Acknowledge(late));
    assert_eq!((shard.dropped_messages(CLIENT), shard.removed_messages(CLIENT)), (Some(1), Some(1)));
}

#[test]
fn each_backup_keeps_the_ids_of_the_messages_that_are_still_queued() {
    let mut shard = Shard::new();
    claim(&mut shard, QueueFull::DropOldest);
    for (cluster, new_messages) in [("a", 1), ("b", 1), ("c", 0), ("d", 1)] {
        for _ in 0..new_messages {
            apply(&mut shard, deliver(false));
        }
        shard.keep_message_ids(cluster);
        shard = Shard::decode_snapshot(&shard.encode_snapshot()).unwrap();
    }
    let ids =
        |cluster, last_position| KeptIds { prefix: message_id_prefix(cluster, CLIENT, 1), last_position };
    assert_eq!(list(&mut shard).kept_ids, [ids("b", 2), ids("d", 3)]);
    claim(&mut shard, QueueFull::DropOldest);
    assert_eq!(list(&mut shard).kept_ids, []);
}
