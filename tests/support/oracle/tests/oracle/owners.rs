//! P3: a client ID has only one owner.

use zwerm_oracle::{EventKind, Guarantee, ViolationKind};

use crate::script::Script;

fn taken_over() -> Script {
    let setup = Script::new().transient("p", 1).transient("s", 1).subscribed("s", 1, "t");
    setup.transient("s", 2).publish("p", 1, 1, "t", 0)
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
