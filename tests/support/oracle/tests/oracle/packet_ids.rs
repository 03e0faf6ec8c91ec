//! P2: the packet ID of a QoS 2 message is released, even if a full queue drops the message.

use zwerm_oracle::{EventKind, Guarantee, ViolationKind};

use crate::script::Script;

/// Returns a history in which `s` has completed message 1, and has gone offline with the packet ID of message 2.
fn holding() -> Script {
    let connect =
        Script::new().transient("p", 1).connect("s", 1, false, 60).event("s", 1, EventKind::QueueLimit(4));
    let subscribed = connect.connack("s", 1, false).subscribed("s", 1, "t");
    let first =
        subscribed.published_qos_2("p", 1, "t").received_with("s", 1, 1, "t", 2, false).released("s", 1, 1);
    first.published_qos_2("p", 2, "t").received_with("s", 1, 2, "t", 2, false).lost("s", 1).wait(2)
}

#[test]
fn a_drained_session_holds_no_packet_id() {
    let resumed = || holding().durable("s", 2, true);
    resumed().released("s", 2, 2).drained("s", 2).passes();
    resumed().drained("s", 2).fails(Guarantee::P2, ViolationKind::Unreleased, 2);
}

#[test]
fn only_an_unanswered_attempt_can_hide_that_a_session_has_expired() {
    let attempt = |script: Script| script.connect("s", 2, false, 60).lost("s", 2);
    let resume = |script: Script| script.durable("s", 3, true).drained("s", 3);
    resume(attempt(holding().wait(60))).passes();
    resume(attempt(holding())).fails(Guarantee::P2, ViolationKind::Unreleased, 2);
    resume(holding().wait(60)).fails(Guarantee::P2, ViolationKind::Unreleased, 2);
}

#[test]
fn a_packet_id_is_not_used_again_before_its_release() {
    let resumed = || holding().published_qos_2("p", 3, "t").durable("s", 2, true);
    let reused = || EventKind::Delivered {
        message: 3,
        topic: "t".into(),
        qos: 2,
        retain: false,
        dup: false,
        packet_id: Some(2),
    };
    resumed().released("s", 2, 2).event("s", 2, reused()).passes();
    resumed().event("s", 2, reused()).fails(Guarantee::P2, ViolationKind::Unreleased, 2);
}

#[test]
fn a_queue_drops_a_message_only_if_it_is_full() {
    let without_message_3 = |last| {
        let queued = (3..=last).fold(holding(), |script, message| script.published_qos_1("p", message, "t"));
        (4..=last).fold(queued.durable("s", 2, true), |script, message| script.received("s", 2, message, "t"))
    };
    without_message_3(7).passes();
    without_message_3(4).fails(Guarantee::P4, ViolationKind::Lost, 3);
}

#[test]
fn a_message_that_arrived_just_before_its_connection_ended_may_still_be_queued() {
    let without_message_5 = |seconds_until_end, is_resumed| {
        let limited = Script::new().transient("p", 1).connect("s", 1, false, 60).event(
            "s",
            1,
            EventKind::QueueLimit(4),
        );
        let subscribed = limited.connack("s", 1, false).subscribed("s", 1, "t");
        let received = (1..=4).fold(subscribed, |script, message| {
            script.published_qos_1("p", message, "t").received("s", 1, message, "t")
        });
        let mut offline = received.wait(seconds_until_end).lost("s", 1).wait(2);
        if is_resumed {
            offline = offline.durable("s", 2, true).wait(2).lost("s", 2);
        }
        let queued = offline.published_qos_1("p", 5, "t").published_qos_1("p", 6, "t");
        queued.durable("s", 3, true).received("s", 3, 6, "t")
    };
    without_message_5(0, false).passes();
    without_message_5(0, true).fails(Guarantee::P4, ViolationKind::Lost, 5);
    without_message_5(2, false).fails(Guarantee::P1, ViolationKind::Lost, 5);
}
