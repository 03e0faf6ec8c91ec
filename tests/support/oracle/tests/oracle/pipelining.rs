//! P9 across the packets of one client: they take effect in the order in which they were sent, including the last one.

use zwerm_oracle::{EventKind, Granted, Guarantee, Stage, ViolationKind};

use crate::script::Script;

/// Returns a history in which `v` publishes one message to `t/a` and disconnects, while a clean session is subscribed
/// to `t/#`.
fn one_shot(qos: u8) -> Script {
    let setup = Script::new().transient("s", 1).subscribed("s", 1, "t/#");
    setup.connect("v", 1, true, 0).publish("v", 1, 1, "t/a", qos).disconnected("v", 1)
}

fn taken(script: Script, client: &str, connection: u32) -> Script {
    script.event(client, connection, EventKind::Taken)
}

#[test]
fn one_shot_message_must_be_delivered_without_an_ack() {
    for qos in [0, 1] {
        taken(one_shot(qos), "v", 1).drained("s", 1).fails(Guarantee::P4, ViolationKind::Lost, 1);
        taken(one_shot(qos).received_with("s", 1, 1, "t/a", qos, false), "v", 1).drained("s", 1).passes();
    }
}

#[test]
fn one_shot_message_may_be_lost_during_a_fault_or_without_pubrel() {
    one_shot(1).drained("s", 1).passes();
    taken(one_shot(2), "v", 1).drained("s", 1).passes();
}

#[test]
fn qos_0_is_required_only_for_continuously_connected_subscribers() {
    taken(one_shot(0).lost("s", 1), "v", 1).passes();
    let offline = Script::new().durable("s", 1, false).subscribed("s", 1, "t/#").lost("s", 1);
    let visited = offline.connect("v", 1, true, 0).publish("v", 1, 1, "t/a", 0).disconnected("v", 1);
    taken(visited, "v", 1).durable("s", 2, true).drained("s", 2).passes();
}

#[test]
fn qos_0_may_be_lost_in_the_queue_of_a_slow_subscriber() {
    let slow = || taken(one_shot(0), "v", 1).transient("p", 1).published_qos_1("p", 2, "t/a");
    slow().lost("s", 1).passes();
    slow().received("s", 1, 2, "t/a").lost("s", 1).fails(Guarantee::P4, ViolationKind::Lost, 1);
}

#[test]
fn qos_0_may_be_lost_with_a_connection_only_while_a_retained_value_can_wait_for_the_queue() {
    let sent = |old_topic, retain| {
        let setup = Script::new().durable("s", 1, false).subscribed("s", 1, "t/#").transient("p", 1);
        let old = setup.published_retained("p", 4, old_topic).received("s", 1, 4, old_topic);
        let sent = old.connect("v", 1, true, 0).publish_with("v", 1, 1, "t/a", 0, retain, false);
        taken(sent.disconnected("v", 1), "v", 1).published_qos_1("p", 2, "t/c").received("s", 1, 2, "t/c")
    };
    let is_lost = |script: Script| {
        let resumed = script.lost("s", 1).durable("s", 2, true).drained("s", 2);
        resumed.violations().contains(&(Guarantee::P4, ViolationKind::Lost, Some(1)))
    };
    let waiting = || sent("t/a", true);
    assert!(!is_lost(waiting()));
    assert!(is_lost(sent("t/a", false)), "only a retained message waits");
    assert!(is_lost(sent("t/b", true)), "it does not replace a queued value");
    assert!(is_lost(waiting().wait(5)), "the wait has timed out");
    assert!(is_lost(waiting().drained("s", 1)));
    assert!(is_lost(waiting().publish("p", 1, 3, "t/b", 0).received_with("s", 1, 3, "t/b", 0, false)));
}

#[test]
fn one_shot_retained_message_must_be_stored() {
    let publisher = Script::new().connect("v", 1, true, 0).publish_with("v", 1, 1, "t/a", 0, true, false);
    let read = taken(publisher.disconnected("v", 1), "v", 1).transient("s", 1).subscribed("s", 1, "t/#");
    read.clone().received_with("s", 1, 1, "t/a", 0, true).drained("s", 1).passes();
    read.drained("s", 1).fails(Guarantee::P5, ViolationKind::Stale, 1);
}

/// A persistent publisher misses the PUBACK and retransmits, after another client has published a newer value.
#[test]
fn retransmitted_retained_message_may_be_stored_again() {
    let sent = || {
        let setup = Script::new().transient("q", 1).durable("p", 1, false);
        let sent = setup.publish_with("p", 1, 1, "t/a", 1, true, false).disconnected("p", 1);
        let later = taken(sent, "p", 1).published_retained("q", 2, "t/a");
        later.durable("p", 2, true).publish_with("p", 2, 1, "t/a", 1, true, false)
    };
    let read = |script: Script| {
        script.transient("s", 1).subscribed("s", 1, "t/#").received_with("s", 1, 1, "t/a", 1, true)
    };
    read(sent()).drained("s", 1).passes();
    read(sent().acked("p", 2, 1, Stage::PubAck)).drained("s", 1).passes();
    // The retransmission was acknowledged before the newer value was published.
    let acked = sent().acked("p", 2, 1, Stage::PubAck).published_retained("q", 3, "t/a");
    read(acked).fails(Guarantee::P5, ViolationKind::Stale, 1);
    let left = taken(sent().disconnected("p", 2), "p", 2).published_retained("q", 3, "t/a");
    read(left).fails(Guarantee::P5, ViolationKind::Stale, 1);
}

/// Returns a history in which `s` subscribes to `t/#` and publishes to `to` without waiting for the SUBACK.
fn pipelined(to: &str) -> Script {
    let sent = Script::new().transient("p", 1).transient("s", 1).subscribe("s", 1, "t/#");
    sent.publish("s", 1, 1, to, 1)
}

fn acked(script: Script) -> Script {
    let granted = vec![Granted::QoS(2)];
    script.event("s", 1, EventKind::SubAck { packet_id: 1, granted }).acked("s", 1, 1, Stage::PubAck)
}

#[test]
fn client_must_receive_its_own_publish_pipelined_after_subscribe() {
    acked(pipelined("t/a")).drained("s", 1).fails(Guarantee::P4, ViolationKind::Lost, 1);
    acked(pipelined("t/a")).received("s", 1, 1, "t/a").drained("s", 1).passes();
}

#[test]
fn response_to_a_request_pipelined_after_subscribe_must_arrive() {
    let requested = || pipelined("q").transient("r", 1).received("r", 1, 1, "q");
    acked(requested().published_qos_1("p", 2, "t/a")).drained("s", 1).fails(
        Guarantee::P4,
        ViolationKind::Lost,
        2,
    );
    acked(requested().published_qos_1("p", 2, "t/a")).received("s", 1, 2, "t/a").drained("s", 1).passes();
    // This message was published before the request had any visible effect, so it may have preceded the subscription.
    let before = pipelined("q").published_qos_1("p", 2, "t/a");
    acked(before).drained("s", 1).passes();
}

#[test]
fn subscribe_right_before_disconnect_must_take_effect() {
    let sent =
        Script::new().transient("p", 1).durable("s", 1, false).subscribe("s", 1, "t/#").disconnected("s", 1);
    let later = taken(sent, "s", 1).published_qos_1("p", 1, "t/a").durable("s", 2, true);
    later.clone().received("s", 2, 1, "t/a").drained("s", 2).passes();
    later.drained("s", 2).fails(Guarantee::P4, ViolationKind::Lost, 1);
}

#[test]
fn requests_before_the_connack_belong_to_its_session() {
    let early = Script::new().connect("s", 1, true, 0).subscribe("s", 1, "t/#").publish("s", 1, 1, "t/a", 1);
    let answered = acked(early.connack("s", 1, false));
    answered.clone().drained("s", 1).fails(Guarantee::P4, ViolationKind::Lost, 1);
    // The later message is in the same stream, so it proves the loss.
    let second = answered.published_qos_1("s", 2, "t/a").received("s", 1, 2, "t/a");
    second.fails(Guarantee::P4, ViolationKind::Lost, 1);
}
