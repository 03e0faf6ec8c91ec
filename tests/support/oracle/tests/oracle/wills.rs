//! P6: a will is published exactly once when it is due, and never otherwise.

use zwerm_oracle::{Guarantee, ViolationKind};

use crate::script::Script;

/// Returns a history in which `s` is subscribed to the will topic `w`.
fn watched() -> Script {
    Script::new().transient("s", 1).subscribed("s", 1, "w")
}

#[test]
fn will_is_required_when_the_connection_is_lost() {
    let lost = || watched().with_will("c", 1, 1, 0, 0).connack("c", 1, false).lost("c", 1);
    lost().received("s", 1, 1, "w").wait(60).drained("s", 1).passes();
    lost().wait(60).drained("s", 1).fails(Guarantee::P6, ViolationKind::WillMissed, 1);
    // The will may still arrive.
    lost().wait(3).drained("s", 1).passes();
}

/// A node may be declared down, and its wills published, before its clients notice.
#[test]
fn will_is_not_required_for_a_subscription_made_after_its_delivery() {
    let fired = watched().with_will("c", 1, 1, 0, 0).connack("c", 1, false).received("s", 1, 1, "w");
    let late = fired.transient("l", 1).subscribed("l", 1, "w").wait(3).lost("c", 1).wait(60);
    late.drained("l", 1).drained("s", 1).passes();
}

/// A will may have been published long before any subscriber receives it.
#[test]
fn will_is_required_for_a_subscription_made_while_its_client_was_known_alive() {
    let connect = |script: Script| script.with_will("c", 1, 1, 0, 0).connack("c", 1, false);
    let subscribe = |script: Script| script.transient("l", 1).subscribed("l", 1, "w");
    let end = |script: Script| script.wait(3).lost("c", 1).received("s", 1, 1, "w").wait(60).drained("l", 1);
    end(subscribe(connect(watched()))).passes();
    end(connect(subscribe(watched()))).fails(Guarantee::P6, ViolationKind::WillMissed, 1);
}

#[test]
fn duplicate_will_is_a_violation() {
    let lost = watched().with_will("c", 1, 1, 0, 0).connack("c", 1, false).lost("c", 1);
    let second = zwerm_oracle::EventKind::Delivered {
        message: 1,
        topic: "w".into(),
        qos: 1,
        retain: false,
        dup: false,
        packet_id: Some(2),
    };
    lost.received("s", 1, 1, "w").event("s", 1, second).fails(Guarantee::P6, ViolationKind::WillTwice, 1);
}

#[test]
fn will_after_disconnect_is_a_violation() {
    let left = || watched().with_will("c", 1, 1, 0, 0).connack("c", 1, false).disconnected("c", 1);
    left().wait(60).drained("s", 1).passes();
    left().received("s", 1, 1, "w").fails(Guarantee::P6, ViolationKind::WillWrong, 1);
}

#[test]
fn reconnect_within_the_delay_cancels_the_will() {
    let reconnected = || {
        let lost = watched().with_will("c", 1, 1, 30, 60).connack("c", 1, false).lost("c", 1).wait(5);
        lost.with_will("c", 2, 2, 30, 60).connack("c", 2, true)
    };
    reconnected().wait(60).drained("s", 1).drained("c", 2).passes();
    reconnected().received("s", 1, 1, "w").fails(Guarantee::P6, ViolationKind::WillWrong, 1);
}

#[test]
fn reconnect_after_the_delay_does_not_cancel_the_will() {
    let late = || {
        let lost = watched().with_will("c", 1, 1, 5, 600).connack("c", 1, false).lost("c", 1).wait(100);
        lost.with_will("c", 2, 2, 5, 600).connack("c", 2, true).wait(60)
    };
    late().drained("s", 1).drained("c", 2).fails(Guarantee::P6, ViolationKind::WillMissed, 1);
    late().received("s", 1, 1, "w").drained("s", 1).drained("c", 2).passes();
}

#[test]
fn will_of_a_connected_client_is_a_violation() {
    let connected = watched().with_will("c", 1, 1, 0, 0).connack("c", 1, false).received("s", 1, 1, "w");
    connected.drained("c", 1).fails(Guarantee::P6, ViolationKind::WillWrong, 1);
}

#[test]
fn will_without_delay_is_required_on_takeover() {
    let again = watched().with_will("c", 1, 1, 0, 60).connack("c", 1, false).with_will("c", 2, 2, 0, 60);
    let again = again.connack("c", 2, true).lost("c", 1).wait(60);
    again.drained("s", 1).drained("c", 2).fails(Guarantee::P6, ViolationKind::WillMissed, 1);
}

#[test]
fn will_of_an_unanswered_connect_is_optional() {
    let lost = || watched().with_will("c", 1, 1, 0, 0).lost("c", 1);
    lost().wait(60).drained("s", 1).passes();
    lost().received("s", 1, 1, "w").wait(60).drained("s", 1).passes();
}

#[test]
fn older_unanswered_connect_may_count_as_a_reconnect() {
    let lost = |script: Script| {
        let second = script.with_will("c", 2, 2, 5, 60).connack("c", 2, false).lost("c", 2);
        second.wait(60).drained("s", 1)
    };
    lost(watched().with_will("c", 1, 1, 5, 60).lost("c", 1)).passes();
    let refusable = watched().with_will("c", 1, 1, 5, 60).lost("c", 1).wait(2);
    lost(refusable).fails(Guarantee::P6, ViolationKind::WillMissed, 2);
    lost(watched().transient("c", 1).lost("c", 1)).fails(Guarantee::P6, ViolationKind::WillMissed, 2);
}
