//! Session Present must reflect whether a session exists.

use zwerm_oracle::{Guarantee, ViolationKind};

use crate::script::Script;

#[test]
fn lost_persistent_session_is_a_violation() {
    let gone = Script::new().durable("s", 1, false).lost("s", 1).durable("s", 2, false);
    gone.fails(Guarantee::P1, ViolationKind::Session, None);
}

#[test]
fn a_session_may_be_gone_when_it_expired() {
    let setup = || Script::new().connect("s", 1, false, 5).connack("s", 1, false).lost("s", 1);
    setup().wait(6).connect("s", 2, false, 5).connack("s", 2, false).passes();
    let early = setup().wait(1).connect("s", 2, false, 5).connack("s", 2, false);
    early.fails(Guarantee::P1, ViolationKind::Session, None);
}

#[test]
fn a_clean_start_finds_no_session() {
    let clean =
        Script::new().durable("s", 1, false).lost("s", 1).connect("s", 2, true, 0).connack("s", 2, true);
    clean.fails(Guarantee::P4, ViolationKind::Session, None);
}

#[test]
fn session_present_without_a_session_is_a_violation() {
    Script::new().connect("s", 1, false, 0).connack("s", 1, true).fails(
        Guarantee::P4,
        ViolationKind::Session,
        None,
    );
    let transient =
        Script::new().transient("s", 1).lost("s", 1).connect("s", 2, false, 0).connack("s", 2, true);
    transient.fails(Guarantee::P4, ViolationKind::Session, None);
}

#[test]
fn unanswered_connect_may_have_created_or_ended_a_session() {
    let made = Script::new().connect("s", 1, false, 60).lost("s", 1);
    made.durable("s", 2, true).passes();
    let ended = Script::new().durable("s", 1, false).lost("s", 1).connect("s", 2, true, 0).lost("s", 2);
    ended.durable("s", 3, false).passes();
}

#[test]
fn session_ended_by_a_clean_start_needs_no_messages() {
    Script::new()
        .transient("p", 1)
        .durable("s", 1, false)
        .subscribed("s", 1, "t")
        .lost("s", 1)
        .published_qos_1("p", 1, "t")
        .connect("s", 2, true, 60)
        .connack("s", 2, false)
        .drained("s", 2)
        .passes();
}
