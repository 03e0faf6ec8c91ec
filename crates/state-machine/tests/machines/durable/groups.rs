//! Shared subscriptions of durable sessions.

use zwerm_state_machine::Target;
use zwerm_state_machine::limits::MAX_OUTBOX;
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::*;
use zwerm_wire::TopicFilter;

use super::fixture::*;
use crate::commands::*;

pub(super) const GROUP: &str = "$share/g/a";

pub(super) fn to_group(payload: &str) -> Enqueue {
    Enqueue { plain: false, groups: vec![GROUP.into()], ..enqueue(message("a", payload)) }
}

pub(super) fn groups_in_outbox(shard: &Replica) -> Vec<(String, String)> {
    let entries = shard.outbox().map(|(_, entry)| match &entry.target {
        Target::Group(filter) => (filter.to_string(), text(shard.message(entry.message))),
        Target::All => panic!("expected a group target"),
    });
    entries.collect()
}

#[test]
fn one_member_of_each_named_group_gets_a_message() {
    let mut shard = Replica::new();
    shard.join(&claim_of("1"), &[to(GROUP, 1), to("a", 1)]);
    shard.join(&claim_of("2"), &[to(GROUP, 1)]);
    shard.join(&claim_of("3"), &[to("$share/h/a", 1)]);
    assert_eq!(shard.enqueue(Enqueue { plain: true, ..to_group("x") }), (2, 0));
    assert_eq!(
        (shard.queued_payloads("1"), shard.queued_payloads("2")),
        (vec!["x".into()], vec!["x".into()])
    );
    assert_eq!(shard.enqueue(to_group("y")), (1, 0));
    assert_eq!(shard.queued_payloads("1"), ["x", "y"], "one for the plain subscription, one for the group");
    assert!(shard.queued_payloads("3").is_empty());
    let plain = Enqueue { groups: vec!["a".into()], ..to_group("z") };
    assert_eq!(shard.apply_rejected(Command::Enqueue(plain)), Refusal::Invalid);
}

#[test]
fn connected_members_are_preferred_then_the_shortest_queue() {
    let mut shard = Replica::new();
    let one = shard.join(&claim_of("1"), &[to(GROUP, 1)]);
    shard.join(&claim_of("2"), &[to(GROUP, 1)]);
    shard.apply_ok(NOW, disconnected("1", one, 0));
    shard.enqueue(to_group("x"));
    shard.enqueue(to_group("y"));
    assert_eq!(shard.queued_payloads("2"), ["x", "y"]);
    let lost = Command::OwnerLost(OwnerLost { node: 1, incarnation: 1, presence: None });
    shard.apply_ok(NOW, lost);
    let mut shard = shard.restored();
    shard.enqueue(to_group("z"));
    assert_eq!(shard.queued_payloads("1"), ["z"], "no member is connected");
    shard.claim(&Claim { incarnation: 2, ..claim_of("2") });
    shard.enqueue(to_group("w"));
    assert_eq!(shard.queued_payloads("2"), ["x", "y", "w"]);
}

/// Sets up a group whose only member has five queued messages, all QoS 2 except the last. The member has completed the
/// first and sent PUBREC for the third.
fn member_with_unacked(shard: &mut Replica) -> u64 {
    let epoch = shard.join(&claim_of("1"), &[to(GROUP, 2), to("a", 1)]);
    for (payload, qos) in [("done", 2), ("sent", 2), ("released", 2), ("waiting", 2), ("repeated", 1)] {
        let message = Some(Message { qos, ..message("a", payload) });
        shard.enqueue(Enqueue { message, ..to_group("") });
    }
    shard.publish("a", "its own");
    shard.apply_ok(NOW, acknowledge("1", epoch, &[1], &[3]));
    epoch
}

#[test]
fn unacknowledged_messages_are_redispatched_when_the_session_ends() {
    let mut shard = Replica::new();
    let epoch = member_with_unacked(&mut shard);
    shard.apply_ok(NOW, disconnected("1", epoch, 2));
    shard.claim(&Claim { clean_start: true, ..claim_of("1") });
    let waiting = [(GROUP.into(), "waiting".into()), (GROUP.into(), "repeated".into())];
    assert_eq!(groups_in_outbox(&shard), waiting, "except messages sent with QoS 2 (MQTT-4.8.2-5)");
    assert_eq!(shard.messages.len(), 2, "non-shared messages are deleted with the session");
    let mut shard = shard.restored();
    assert_eq!(groups_in_outbox(&shard).len(), 2);
    shard.apply_ok(NOW, Command::OutboxPublished(OutboxPublished { upto: 2 }));
    assert!(shard.messages.is_empty());
}

#[test]
fn possibly_sent_qos_2_messages_are_not_redispatched_mqtt_4_8_2_5() {
    let mut shard = Replica::new();
    member_with_unacked(&mut shard);
    // After a takeover with a clean start, it is unknown how much the previous owner had sent.
    shard.claim(&Claim { clean_start: true, ..claim_of("1") });
    assert_eq!(groups_in_outbox(&shard), [(GROUP.into(), "repeated".into())]);
    assert_eq!(shard.messages.len(), 1);
}

#[test]
fn message_without_a_local_member_is_redispatched_once() {
    let mut shard = Replica::new();
    let late = Enqueue { origin: Some(Origin { shard: 3, sequence: 7 }), ..to_group("x") };
    for _ in 0..2 {
        assert_eq!(shard.enqueue(late.clone()), (0, 0));
        assert_eq!(groups_in_outbox(&shard), [(GROUP.into(), "x".into())]);
    }
    let mut shard = shard.restored();
    assert_eq!(shard.messages.len(), 1);
    shard.apply_ok(NOW, Command::OutboxPublished(OutboxPublished { upto: 1 }));
    assert!(shard.messages.is_empty());
}

fn pick(sequence: u64, group: &str, shard: u32) -> Command {
    let destination = Some(picked::Destination::Shard(shard));
    Command::Pick(Pick { sequence, picks: vec![Picked { group: group.into(), destination }] })
}

#[test]
fn group_destination_of_an_outbox_message_is_picked_once() {
    let mut shard = Replica::new();
    shard.enqueue(to_group("x"));
    shard.apply_ok(NOW, pick(1, GROUP, 3));
    for member_index in [3, 4] {
        assert_eq!(
            shard.apply_rejected(pick(1, GROUP, member_index)),
            Refusal::Busy,
            "another leader was first"
        );
    }
    shard.apply_ok(NOW, pick(1, "$share/h/a", 4));
    let mut shard = shard.restored();
    assert_eq!(shard.apply_rejected(pick(1, GROUP, 4)), Refusal::Busy);
    for (sequence, group, member_index) in [(2, GROUP, 3), (1, "a", 3), (1, "$share/i/a", u32::MAX)] {
        assert_eq!(shard.apply_rejected(pick(sequence, group, member_index)), Refusal::Invalid);
    }
    let picks = |shard: &Replica| shard.outbox().map(|(_, entry)| entry.picks.len()).collect::<Vec<_>>();
    assert_eq!(picks(&shard), [2]);
    shard.apply_ok(NOW, Command::OutboxPublished(OutboxPublished { upto: 1 }));
    assert_eq!(shard.apply_rejected(pick(1, GROUP, 3)), Refusal::Invalid, "it is published already");
}

#[test]
fn message_without_a_member_is_rejected_when_the_outbox_is_full() {
    let mut shard = Replica::new();
    for _ in 0..MAX_OUTBOX {
        shard.enqueue(to_group("x"));
    }
    let late = to_group("late");
    let joined = to("$share/h/a", 1);
    shard.join(&claim_of("1"), &[joined, to("a", 1)]);
    let groups = vec!["$share/h/a".into(), GROUP.into()];
    let both = Enqueue { plain: true, groups, ..late.clone() };
    assert_eq!(shard.apply_rejected(Command::Enqueue(both.clone())), Refusal::Busy);
    assert!(shard.queued_payloads("1").is_empty(), "a rejected command has no partial effect");
    let taken = Enqueue { groups: vec!["$share/h/a".into()], ..late.clone() };
    assert_eq!(shard.enqueue(taken), (1, 0));
    shard.apply_ok(NOW, Command::OutboxPublished(OutboxPublished { upto: 1 }));
    assert_eq!(shard.enqueue(late.clone()), (0, 0));
    assert_eq!(shard.apply_rejected(Command::Enqueue(late)), Refusal::Busy, "it is full again");
    let moved = Enqueue { origin: Some(Origin { shard: 3, sequence: 1 }), ..both };
    assert_eq!(shard.enqueue(moved), (2, 0));
    assert_eq!(shard.outbox_len(), MAX_OUTBOX + 1, "from one outbox into another");
}

#[test]
fn redispatch_waits_for_outbox_capacity() {
    let mut shard = Replica::new();
    shard.join(&claim_of("1"), &[to(GROUP, 1)]);
    let messages = MAX_OUTBOX + 1_000;
    for _ in 0..messages {
        shard.enqueue(to_group("x"));
    }
    shard.claim(&Claim { clean_start: true, ..claim_of("1") });
    while shard.next_due_ms() == Some(0) {
        shard.tick(NOW);
    }
    assert!((MAX_OUTBOX..MAX_OUTBOX + 64).contains(&shard.outbox_len()));
    shard.apply_ok(NOW, Command::OutboxPublished(OutboxPublished { upto: MAX_OUTBOX as u64 }));
    assert_eq!(shard.next_due_ms(), Some(0), "the outbox has capacity again");
    shard.tick(NOW);
    let filter = TopicFilter::new(GROUP).unwrap();
    assert!(shard.outbox().all(|(_, entry)| entry.target == Target::Group(filter.clone())));
    assert_eq!((shard.outbox_len(), shard.messages.len()), (1_000, 1_000));
    assert_eq!(shard.next_due_ms(), None);
}
