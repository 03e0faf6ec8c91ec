//! The queue of a stream: rolling over, trimming, fencing its readers, and its IDs across a restore (P17).

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::shard_reply::Reply;
use zwerm_state_machine::records::*;
use zwerm_state_machine::{QueueIds, QueueUsage, Shard};

const CLIENT: &str = "$connector/orders";

fn apply(shard: &mut Shard, command: Command) -> Reply {
    shard.apply(&ShardCommand { command: Some(command), at_ms: 1 }).reply.unwrap()
}

fn claim(max_messages: u64, max_bytes: u64) -> Claim {
    let queue = Some(StreamSettings { max_messages, max_bytes, ..StreamSettings::default() }.queue_limit());
    Claim { client_id: CLIENT.into(), incarnation: 1, expiry_s: u32::MAX, queue, ..Claim::default() }
}

fn stream(max_messages: u64, max_bytes: u64) -> Shard {
    let mut shard = Shard::new();
    apply(&mut shard, Command::Claim(claim(max_messages, max_bytes)));
    apply(&mut shard, Command::CountDrops(CountDrops { client_id: CLIENT.into() }));
    shard
}

fn append(shard: &mut Shard, message: Message) -> Reply {
    let message = Some(Message { topic: "t".into(), qos: 1, ..message });
    apply(
        shard,
        Command::Deliver(Deliver { client_id: CLIENT.into(), message, qos: 1, ..Deliver::default() }),
    )
}

fn fill(shard: &mut Shard, count: usize) {
    (0..count).for_each(|_| drop(append(shard, Message::default())));
}

fn list(shard: &Shard) -> QueueListing {
    shard.list_queued(&ListQueued { client_id: CLIENT.into(), after: 0, with_details: true }).unwrap()
}

fn trim(session: u64, upto: u64) -> Command {
    Command::TrimStream(TrimStream { client_id: CLIENT.into(), session, upto, before_ms: 0 })
}

#[test]
fn rolling_over_is_no_loss_but_an_oversized_message_is() {
    let mut shard = stream(2, 100);
    fill(&mut shard, 4);
    assert_eq!(append(&mut shard, Message::default()), Reply::Enqueued(Enqueued { queued: 1, dropped: 0 }));
    assert!(shard.take_effects().overflowed.is_empty());
    assert_eq!((list(&shard).positions, shard.dropped_messages(CLIENT)), (vec![4, 5], Some(0)));
    // The publisher's client ID counts too.
    append(&mut shard, Message { publisher: "p".repeat(100), ..Message::default() });
    assert_eq!((list(&shard).positions, shard.dropped_messages(CLIENT)), (vec![4, 5], Some(1)));
    assert_eq!(shard.take_effects().overflowed, [CLIENT]);
    assert!(shard.longest_queues(9).is_empty());
}

/// Appends a message as a leader with this clock would, and returns its time.
fn append_at(shard: &mut Shard, now_ms: u64, orders_streams: bool) -> u64 {
    let message = Some(Message { topic: "t".into(), qos: 1, ..Message::default() });
    let deliver = Deliver { client_id: CLIENT.into(), message, qos: 1, ..Deliver::default() };
    let commands = vec![ShardCommand { command: Some(Command::Deliver(deliver)), at_ms: 0 }];
    let mut batch = ShardBatch { commands, ..ShardBatch::default() };
    batch.set_time(now_ms);
    batch.orders_streams = orders_streams;
    shard.apply_batch(&batch);
    shard.take_effects().stored.pop().unwrap().1.received_ms
}

#[test]
fn times_never_decrease_until_the_stream_is_emptied() {
    let mut shard = stream(9, 1_000);
    assert_eq!([50, 20, 60].map(|now_ms| append_at(&mut shard, now_ms, true)), [50, 50, 60]);
    let mut shard = Shard::decode_snapshot(&shard.encode_snapshot()).unwrap();
    assert_eq!(append_at(&mut shard, 30, true), 60);
    let session = list(&shard).session;
    apply(&mut shard, trim(session, 4));
    assert_eq!(append_at(&mut shard, 30, true), 30);
}

#[test]
fn other_queues_keep_the_time_of_the_clock() {
    let mut shard = stream(9, 1_000);
    append_at(&mut shard, 50, true);
    apply(&mut shard, Command::Claim(Claim { client_id: "a".into(), queue: None, ..claim(0, 0) }));
    for client_id in [CLIENT, "a"] {
        let epoch = shard.owner(client_id).unwrap().owner.epoch;
        let subscriptions = vec![Subscription { filter: "t".into(), qos: 1, ..Subscription::default() }];
        let subscribe =
            Subscribe { client_id: client_id.into(), epoch, subscriptions, ..Subscribe::default() };
        apply(&mut shard, Command::Subscribe(subscribe));
    }
    let message = Some(Message { topic: "t".into(), qos: 1, ..Message::default() });
    let enqueue = Command::Enqueue(Enqueue { message, plain: true, ..Enqueue::default() });
    let mut batch = ShardBatch {
        commands: vec![ShardCommand { command: Some(enqueue), at_ms: 0 }],
        ..ShardBatch::default()
    };
    batch.set_time(20);
    shard.apply_batch(&batch);
    let stored = shard.take_effects().stored;
    let time_in = |client_id| {
        let last = shard.queue(client_id, 0).last().unwrap();
        stored.iter().find(|(number, _)| *number == last.message).unwrap().1.received_ms
    };
    assert_eq!([CLIENT, "a"].map(time_in), [50, 20]);
    Shard::decode_snapshot(&shard.encode_snapshot()).unwrap();
}

#[test]
fn an_older_log_replays_with_the_times_that_it_stored() {
    let mut shard = stream(9, 1_000);
    assert_eq!([50, 20].map(|now_ms| append_at(&mut shard, now_ms, false)), [50, 20]);
}

#[test]
fn a_stream_is_no_backlog() {
    let mut shard = stream(9, 1_000);
    fill(&mut shard, 3);
    assert_eq!((shard.queued_messages(), shard.backlog()), (3, QueueUsage::default()));
    apply(&mut shard, Command::Claim(Claim { client_id: "a".into(), queue: None, ..claim(0, 0) }));
    let message = Some(Message { topic: "t".into(), qos: 1, ..Message::default() });
    apply(
        &mut shard,
        Command::Deliver(Deliver { client_id: "a".into(), message, qos: 1, ..Deliver::default() }),
    );
    assert_eq!(shard.backlog(), QueueUsage { messages: 1, bytes: 1 });
}

#[test]
fn a_trim_after_lost_log_entries_is_skipped() {
    let mut shard = stream(9, 1_000);
    fill(&mut shard, 2);
    let commands = vec![ShardCommand { command: Some(trim(list(&shard).session, 2)), at_ms: 1 }];
    shard.apply_batch_after_gap(ShardBatch { commands, ..ShardBatch::default() });
    assert_eq!(list(&shard).positions, [1, 2]);
}

#[test]
fn trimming_removes_a_prefix_and_what_lowered_limits_exclude() {
    let mut shard = stream(9, 1_000);
    fill(&mut shard, 6);
    let session = list(&shard).session;
    assert_eq!(apply(&mut shard, trim(session, 2)), Reply::Trimmed(Trimmed { messages: 2 }));
    apply(&mut shard, Command::Claim(claim(3, 1_000)));
    assert_eq!(apply(&mut shard, trim(session, 0)), Reply::Trimmed(Trimmed { messages: 1 }));
    assert_eq!((list(&shard).positions, shard.referenced_messages()), (vec![4, 5, 6], 3));
    assert_eq!(shard.dropped_messages(CLIENT), Some(0));
}

#[test]
fn nothing_that_was_meant_for_a_stream_reaches_its_namesake() {
    let mut shard = stream(9, 1_000);
    let old = list(&shard).session;
    assert_eq!([old, old + 1].map(|session| shard.has_stream(CLIENT, session)), [Some(true), None]);
    apply(&mut shard, Command::Claim(Claim { clean_start: true, ..claim(9, 1_000) }));
    fill(&mut shard, 2);
    assert_eq!(shard.has_stream(CLIENT, old), Some(false));
    assert_eq!(
        apply(&mut shard, trim(old, 2)),
        Reply::Ignored(Ignored { reason: Refusal::NoSession.into() })
    );
    apply(&mut shard, Command::Claim(Claim { clean_start: true, queue: None, ..claim(9, 1_000) }));
    assert_eq!(shard.has_stream(CLIENT, list(&shard).session), Some(false), "an ordinary queue is no stream");
}

#[test]
fn a_stream_takes_no_message_with_another_id() {
    let moved = Message { moved: Some(Box::default()), ..Message::default() };
    assert_eq!(
        append(&mut stream(9, 1_000), moved),
        Reply::Ignored(Ignored { reason: Refusal::Invalid.into() })
    );
}

#[test]
fn the_last_id_of_an_empty_stream_survives_a_restore_and_later_ones_do_not() {
    let mut shard = stream(9, 1_000);
    fill(&mut shard, 3);
    let session = list(&shard).session;
    apply(&mut shard, trim(session, 3));
    let old = QueueIds::new("old", CLIENT, session, Vec::new());
    shard.keep_message_ids("old");
    let new = QueueIds::new("new", CLIENT, session, list(&shard).kept_ids);
    assert_eq!([3, 4].map(|position| new.position_of(old.at(position, None))), [Some(3), None]);
}
