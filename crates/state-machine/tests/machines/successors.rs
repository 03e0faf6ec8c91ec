//! Nothing of an older connection or a dead node acts after its successor (P9).

use zwerm_routing::stable_id;
use zwerm_state_machine::limits::{CLAIM_TOLERANCE_MS, MAX_ENDED_CONNECTIONS};
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::shard_reply::Reply;
use zwerm_state_machine::records::*;

use crate::commands::*;

/// Dates a claim to this many milliseconds before [`NOW`].
fn aged(claim: Claim, age_ms: u64) -> Claim {
    Claim { arrived_ms: NOW - age_ms, ..claim }
}

fn pending(sequence: u64) -> Reply {
    Reply::OutboxPending(OutboxPending { sequence })
}

#[test]
fn a_late_claim_does_not_touch_a_newer_connection_or_its_session() {
    let mut shard = Replica::new();
    let epoch = shard.claim(&aged(with_will(durable(), "gone", 0), 1_000)).epoch;
    let mut shard = shard.restored();
    for wait_for_previous in [false, true] {
        let stale = Claim { wait_for_previous, ended: epoch, ..aged(transient(), 3_000) };
        assert_eq!(shard.apply_rejected(Command::Claim(stale)), Refusal::StaleEpoch);
    }
    shard.apply_ok(NOW, Command::Release(vanished(epoch)));
    assert_eq!(shard.apply_rejected(Command::Claim(aged(transient(), 3_000))), Refusal::StaleEpoch);
}

#[test]
fn a_claim_is_accepted_if_it_is_prompt_undated_or_not_clearly_older() {
    for (owner_age_ms, claim) in [
        (0, aged(durable(), 500)),
        (0, durable()),
        (3_000, aged(durable(), 3_000 + CLAIM_TOLERANCE_MS)),
        (9_000, aged(durable(), 3_000)),
    ] {
        let mut shard = Replica::new();
        shard.claim(&aged(durable(), owner_age_ms));
        assert!(shard.claim(&claim).session_present);
    }
}

#[test]
fn of_two_claims_in_unknown_order_the_second_is_refused_until_it_is_retried() {
    let paused = Claim { uncertainty_ms: 2_000, ..aged(durable(), 3_000) };
    let mut shard = Replica::new();
    shard.claim(&paused);
    let mut shard = shard.restored();
    for other in [paused, aged(durable(), 2_000)] {
        assert_eq!(shard.apply_rejected(Command::Claim(other)), Refusal::StaleEpoch);
    }
    assert!(shard.claim(&aged(durable(), 900)).session_present);
}

#[test]
fn a_clock_that_was_ahead_locks_no_client_out() {
    let mut shard = Replica::new();
    shard.claim(&Claim { arrived_ms: NOW + 60_000, ..durable() });
    shard.claim_at(NOW + 2_000, &Claim { arrived_ms: NOW + 1_000, ..durable() });
    // The cluster's own clock is set back.
    shard.claim_at(NOW - 60_000, &aged(durable(), 61_000));
}

#[test]
fn a_clean_connection_is_remembered_after_it_has_ended() {
    let mut shard = Replica::new();
    let epoch = shard.claim(&aged(transient(), 1_000)).epoch;
    shard.apply_ok(NOW, Command::Release(vanished(epoch)));
    let mut shard = shard.restored();
    assert_eq!(shard.apply_rejected(Command::Claim(aged(transient(), 3_000))), Refusal::StaleEpoch);
    shard.claim(&Claim { client_id: "other".into(), ..aged(transient(), 3_000) });
}

#[test]
fn a_claim_from_before_the_remembered_connections_is_refused() {
    let mut shard = Replica::new();
    for number in 0..=MAX_ENDED_CONNECTIONS {
        let client_id = format!("visitor-{number}");
        let epoch = shard.claim(&Claim { client_id: client_id.clone(), ..aged(transient(), 2_000) }).epoch;
        shard.apply_ok(NOW, Command::Release(Release { client_id, ..vanished(epoch) }));
    }
    let mut shard = shard.restored();
    assert_eq!(shard.apply_rejected(Command::Claim(aged(transient(), 3_000))), Refusal::StaleEpoch);
    shard.claim(&aged(transient(), 2_000));
}

#[test]
fn a_claim_names_the_last_unpublished_will_of_each_topic() {
    let mut shard = Replica::new();
    // The first connection predates feature level 6.
    shard.claim(&with_will(transient(), "1", 0));
    shard.claim(&aged(with_will(transient(), "2", 0), 0));
    shard.claim(&aged(with_will(durable(), "3", 0), 0));
    let mut shard = shard.restored();
    let unknown = UnpublishedEntry { sequence: 1, topic_id: 0 };
    let last = UnpublishedEntry { sequence: 3, topic_id: stable_id("will") };
    assert_eq!(shard.claim(&aged(with_will(durable(), "delayed", 5), 0)).unpublished, [unknown, last]);

    let progress = OutboxProgress { upto: 1, published: vec![3], passed: 99 };
    shard.apply_ok(NOW, Command::OutboxProgress(progress));
    let mut shard = shard.restored();
    assert_eq!((shard.fired(), shard.outbox_passed()), (vec!["2".to_owned()], 3));
    assert_eq!(shard.reply(NOW, Command::CheckOutbox(CheckOutbox { sequences: vec![1, 3, 2] })), pending(2));
    let unpublished = shard.claim(&aged(durable(), 0)).unpublished;
    assert_eq!(unpublished, [UnpublishedEntry { sequence: 2, ..last }], "a canceled will is not named");
    assert_eq!(shard.claim(&durable()).unpublished, [], "an older node gets the reply that it knows");
}

#[test]
fn the_first_route_of_a_will_is_final() {
    let route =
        |shard| PinnedRoute { nodes: vec![PickedNode { id: 7, incarnation: 2 }], shards: vec![shard] };
    let pin = |shard| Command::PinRoute(PinRoute { sequence: 1, route: Some(route(shard)) });
    let mut shard = Replica::new();
    shard.claim(&with_will(transient(), "gone", 0));
    shard.claim(&transient());
    assert_eq!(shard.apply_rejected(pin(u32::MAX)), Refusal::Invalid);
    shard.apply_ok(NOW, pin(3));
    let mut shard = shard.restored();
    assert_eq!(shard.apply_rejected(pin(4)), Refusal::Busy);
    shard.apply_ok(NOW, pin(3));
    assert_eq!(shard.outbox().next().unwrap().1.route.as_deref(), Some(&route(3)));
    shard.apply_ok(NOW, Command::OutboxPublished(OutboxPublished { upto: 1 }));
    assert_eq!(shard.apply_rejected(pin(3)), Refusal::Invalid, "it is published already");
}

#[test]
fn the_pubrel_of_a_retained_message_names_its_entry_until_that_is_published() {
    let mut shard = Replica::new();
    let epoch = shard.claim(&aged(durable(), 0)).epoch;
    let message = Some(Message { qos: 2, retain: true, ..message("state", "open") });
    shard.apply_ok(
        NOW,
        Command::Receive(Receive { client_id: "client".into(), epoch, packet_id: 7, message }),
    );
    let mut shard = shard.restored();
    let complete = |epoch| Command::Complete(Complete { client_id: "client".into(), epoch, packet_id: 7 });
    assert_eq!(shard.reply(NOW, complete(epoch)), pending(1));

    let mut shard = shard.restored();
    let claimed = shard.claim(&aged(durable(), 0));
    assert_eq!(claimed.unpublished, [UnpublishedEntry { sequence: 1, topic_id: stable_id("state") }]);
    assert_eq!(shard.reply(NOW, complete(claimed.epoch)), pending(1));
    shard.apply_ok(NOW, Command::OutboxPublished(OutboxPublished { upto: 1 }));
    assert_eq!(shard.apply_rejected(complete(claimed.epoch)), Refusal::UnknownPacket);
}

#[test]
fn the_messages_of_a_dead_incarnation_are_rejected() {
    let mut shard = Replica::new();
    shard.apply_ok(NOW, Command::OwnerLost(OwnerLost { node: 2, incarnation: 5, presence: None }));
    for (producer_node, incarnation, is_rejected) in
        [(2, 5, true), (2, 6, false), (2, 0, false), (3, 5, false)]
    {
        let message = Some(message("door", "unlock"));
        let enqueue = Enqueue { message: message.clone(), plain: true, incarnation, ..Enqueue::default() };
        let delay = Delay { message, delay_s: 1, incarnation, origin: None };
        let commands =
            [Command::Enqueue(enqueue), Command::Delay(delay)].map(|command| shard_command(NOW, command));
        let batch = ShardBatch { commands: commands.into(), producer_node, ..ShardBatch::default() };
        let rejection = Reply::Ignored(Ignored { reason: Refusal::StaleIncarnation.into() });
        let replies = &shard.shard.apply_batch(&batch).replies;
        let rejected: Vec<_> = replies.iter().map(|reply| reply.reply.as_ref() == Some(&rejection)).collect();
        assert_eq!(rejected, [is_rejected; 2], "node {producer_node}, incarnation {incarnation}");
    }
}

#[test]
fn a_late_retained_message_does_not_replace_the_will_of_its_connection() {
    let mut shard = Replica::new();
    let epoch = shard.claim(&aged(with_will(transient(), "offline", 0), 0)).epoch;
    shard.apply_ok(NOW, Command::Release(vanished(epoch)));
    let will = shard.outbox().map(|(_, entry)| shard.message(entry.message).clone()).next().unwrap();
    shard.retain(will);
    shard.retain(Message { publisher_epoch: epoch, ..message("will", "online") });
    assert_eq!(shard.retained_payloads("will", NOW), ["offline"]);
    let publisher_epoch = shard.claim(&aged(transient(), 0)).epoch;
    shard.retain(Message { publisher_epoch, ..message("will", "online") });
    assert_eq!(shard.retained_payloads("will", NOW), ["online"]);
}
