//! P3: a client ID has only one owner.

use zwerm_oracle::{EventKind, Granted, Guarantee, Stage, ViolationKind};

use crate::script::Script;

fn taken_over() -> Script {
    let setup = Script::new().transient("p", 1).transient("s", 1).subscribed("s", 1, "t");
    setup.publish("p", 1, 1, "t", 0).transient("s", 2)
}

#[test]
fn packets_in_flight_may_arrive_on_a_superseded_connection() {
    taken_over().received_with("s", 1, 1, "t", 0, false).lost("s", 1).passes();
}

#[test]
fn serving_a_superseded_connection_is_a_violation() {
    let late = taken_over().wait(1).received_with("s", 1, 1, "t", 0, false);
    late.fails(Guarantee::P3, ViolationKind::OldOwner, None);
}

#[test]
fn a_message_from_after_the_takeover_is_a_violation_however_soon_it_arrives() {
    let soon = taken_over().publish("p", 1, 2, "t", 0).received_with("s", 1, 2, "t", 0, false);
    soon.fails(Guarantee::P3, ViolationKind::OldOwner, None);
}

#[test]
fn a_will_from_after_the_takeover_is_a_violation_however_soon_it_arrives() {
    let script = Script::new().transient("s", 1).subscribed("s", 1, "w").transient("s", 2);
    let script = script.with_will("c", 1, 7, 0, 0).connack("c", 1, false).lost("c", 1);
    script.received("s", 1, 7, "w").fails(Guarantee::P3, ViolationKind::OldOwner, None);
}

#[test]
fn a_stalled_connection_may_acknowledge_only_what_was_sent_before_the_takeover() {
    let before = Script::new().transient("s", 1).publish("s", 1, 1, "t", 1).subscribe("s", 1, "u");
    let stalled = before.event("s", 1, EventKind::Stalled).transient("s", 2).wait(2);
    // The new connection uses the same packet ID.
    let stalled = stalled.subscribed("s", 2, "v");
    let suback = EventKind::SubAck { packet_id: 1, granted: vec![Granted::QoS(2)] };
    let answered = stalled.acked("s", 1, 1, Stage::PubAck).event("s", 1, suback);
    answered.clone().passes();
    answered.clone().published_qos_1("s", 2, "t").fails(Guarantee::P3, ViolationKind::OldOwner, None);
    answered.subscribed("s", 1, "t").fails(Guarantee::P3, ViolationKind::OldOwner, None);
}

#[test]
fn concurrent_connects_may_win_in_either_order() {
    Script::new()
        .connect("s", 1, true, 0)
        .connect("s", 2, true, 0)
        .connack("s", 2, false)
        .wait(1)
        .connack("s", 1, false)
        .subscribed("s", 1, "t")
        .passes();
}

#[test]
fn a_stalled_connection_may_deliver_late_only_what_was_published_before_the_takeover() {
    let setup = Script::new().transient("p", 1).transient("s", 1).subscribed("s", 1, "t");
    let setup = setup.publish("p", 1, 1, "t", 0);
    let take_over = |script: Script| script.transient("s", 2).publish("p", 1, 2, "t", 0).wait(2);
    let stalled = take_over(setup.clone().event("s", 1, EventKind::Stalled));
    stalled.clone().received_with("s", 1, 1, "t", 0, false).passes();
    stalled.received_with("s", 1, 2, "t", 0, false).fails(Guarantee::P3, ViolationKind::OldOwner, None);
    let healthy = take_over(setup).received_with("s", 1, 1, "t", 0, false);
    healthy.fails(Guarantee::P3, ViolationKind::OldOwner, None);
}
