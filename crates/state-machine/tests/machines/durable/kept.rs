//! Subscriptions with QoS 0 whose messages are queued until the connection ends, and the reported end of a queue.

use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::shard_reply::Reply;
use zwerm_state_machine::records::{Message, QueueFull, Subscribe, Subscription};
use zwerm_wire::QoS;

use super::fixture::{acknowledge, claim_of, disconnected, enqueue, limited, subscribe, to};
use crate::commands::{NOW, Replica, message};

fn kept(filter: &str) -> Subscription {
    Subscription { is_kept: true, ..to(filter, 0) }
}

fn queued_qos(shard: &Replica) -> Vec<QoS> {
    shard.restored().queue("c", 0).map(|queued| queued.qos).collect()
}

#[test]
fn a_kept_filter_keeps_its_route_and_queues_with_qos_0() {
    let mut shard = Replica::new();
    let epoch = shard.claim(&claim_of("c")).epoch;
    let before = shard.subscribe("c", epoch, &[to("t", 1)]);
    shard.publish("t", "a");
    let after = shard.subscribe("c", epoch, &[kept("t")]);
    assert_eq!(after[0].since, before[0].since);
    let mut shard = shard.restored();
    shard.publish("t", "b");
    assert_eq!(shard.enqueue(enqueue(Message { qos: 0, ..message("t", "for the mailbox") })), (0, 0));
    shard.subscribe("c", epoch, &[to("#", 2)]);
    shard.publish("t", "c");
    assert_eq!(queued_qos(&shard), [QoS::AtLeastOnce, QoS::AtMostOnce, QoS::AtLeastOnce]);
}

#[test]
fn a_filter_is_not_kept_beyond_its_connection() {
    for (is_taken_over, filter) in [(false, "t"), (true, "t"), (false, "$share/g/t"), (true, "$share/g/t")] {
        let mut shard = Replica::new();
        let epoch = shard.join(&claim_of("c"), &[Subscription { queues_qos0: true, ..kept(filter) }]);
        assert_eq!(shard.restored().routes().len(), 1);
        if !is_taken_over {
            shard.reply(NOW, disconnected("c", epoch, 0));
            assert_eq!(shard.publish("t", "offline"), (0, 0));
        }
        assert_eq!(shard.claim(&claim_of("c")).resumed.unwrap().subscriptions, [to(filter, 0)]);
        assert!(shard.restored().routes().is_empty());
    }
}

#[test]
fn keeping_neither_adds_a_subscription_nor_changes_its_options() {
    let mut shard = Replica::new();
    let epoch = shard.join(&claim_of("c"), &[Subscription { identifier: 7, ..to("zero", 0) }, to("one", 1)]);
    let subscriptions = ["zero", "one", "removed"].map(kept).into();
    let keep = Subscribe { client_id: "c".into(), epoch, subscriptions, replay: false, only_keeps: true };
    shard.reply(NOW, Command::Subscribe(keep));
    assert_eq!(["zero", "one", "removed"].map(|topic| shard.publish(topic, "x").0), [1, 1, 0]);
    assert_eq!(queued_qos(&shard), [QoS::AtMostOnce, QoS::AtLeastOnce]);
    assert_eq!(*shard.queue("c", 0).next().unwrap().identifiers, [7]);
}

#[test]
fn qos_0_copies_leave_a_quarter_of_a_queue_to_the_others() {
    let mut shard = Replica::new();
    shard.join(&limited("c", 4, 0, QueueFull::DropOldest), &[to("command", 1), kept("reading")]);
    shard.publish("command", "first");
    assert_eq!(["1", "2", "3"].map(|payload| shard.publish("reading", payload)), [(1, 0), (1, 0), (0, 1)]);
    shard.publish("command", "second");
    assert_eq!(shard.queued_payloads("c"), ["first", "1", "2", "second"]);
}

#[test]
fn the_end_of_a_queue_is_its_last_pending_position() {
    let mut shard = Replica::new();
    let epoch = shard.join(&claim_of("c"), &[to("t", 1)]);
    let end = |shard: &mut Replica| match shard.reply(NOW, subscribe("c", epoch, &[])) {
        Reply::Subscribed(subscribed) => subscribed.queue_end,
        other => panic!("not read: {other:?}"),
    };
    assert_eq!(end(&mut shard), 0);
    for _ in 0..1_000 {
        shard.publish("t", "x");
    }
    assert_eq!(end(&mut shard), 1_000);
    shard.reply(NOW, acknowledge("c", epoch, &Vec::from_iter(900..=1_000), &[]));
    assert_eq!(end(&mut shard), 899);
}
