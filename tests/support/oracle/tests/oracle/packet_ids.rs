//! P2: the packet ID of a QoS 2 message is released, even if a full queue drops the message.

use zwerm_oracle::{EventKind, Guarantee, Stage, ViolationKind};

use crate::script::Script;

/// Returns a history in which `p` is connected, and `s` has subscribed to `t` with a queue of four messages.
fn small_queue() -> Script {
    let connect =
        Script::new().transient("p", 1).connect("s", 1, false, 60).event("s", 1, EventKind::QueueLimit(4));
    connect.connack("s", 1, false).subscribed("s", 1, "t")
}

/// Returns a history in which `s` has completed message 1, and has gone offline with the packet ID of message 2.
fn holding() -> Script {
    let first = small_queue()
        .published_qos_2("p", 1, "t")
        .received_with("s", 1, 1, "t", 2, false)
        .released("s", 1, 1);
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

/// Lets the session of `s` expire, and resumes it on `connection` after an unanswered attempt.
fn hide_expiry(offline: Script, connection: u32) -> Script {
    let attempted = offline.wait(60).connect("s", connection - 1, false, 60).lost("s", connection - 1);
    attempted.connect("s", connection, false, 60).connack("s", connection, true)
}

/// Returns a history in which `p` is connected, and so is `s` with an expiry of 60 seconds.
fn expiring() -> Script {
    Script::new().transient("p", 1).connect("s", 1, false, 60).connack("s", 1, false)
}

#[test]
fn a_hidden_expiry_frees_only_earlier_packet_ids() {
    let with_id_2 = |message| EventKind::Delivered {
        message,
        topic: "t".into(),
        qos: 2,
        retain: false,
        dup: false,
        packet_id: Some(2),
    };
    let resumed = || hide_expiry(holding(), 3).subscribed("s", 3, "t");
    let retransmitted = resumed().event("s", 3, with_id_2(2));
    retransmitted.drained("s", 3).fails(Guarantee::P2, ViolationKind::Unreleased, 2);
    let reused = || resumed().published_qos_2("p", 3, "t").event("s", 3, with_id_2(3));
    reused().released("s", 3, 2).drained("s", 3).passes();
    reused().drained("s", 3).fails(Guarantee::P2, ViolationKind::Unreleased, 3);
    let again = reused().published_qos_2("p", 4, "t").event("s", 3, with_id_2(4));
    again.fails(Guarantee::P2, ViolationKind::Unreleased, 3);
    hide_expiry(reused().lost("s", 3), 5).drained("s", 5).passes();
}

#[test]
fn a_hidden_expiry_ends_only_earlier_subscriptions() {
    let queued = expiring().subscribed("s", 1, "t").lost("s", 1).published_qos_1("p", 1, "t");
    let resumed = hide_expiry(queued, 3).published_qos_1("p", 2, "t");
    let subscribed = resumed.subscribed("s", 3, "#").published_qos_1("p", 3, "t");
    subscribed.clone().received("s", 3, 3, "t").drained("s", 3).passes();
    subscribed.clone().drained("s", 3).fails(Guarantee::P4, ViolationKind::Lost, 3);
    let again = hide_expiry(subscribed.lost("s", 3), 5).subscribed("s", 5, "t");
    again.published_qos_1("p", 4, "t").drained("s", 5).fails(Guarantee::P4, ViolationKind::Lost, 4);
}

#[test]
fn a_session_must_last_after_a_hidden_expiry() {
    let resumed = || hide_expiry(holding(), 3);
    resumed().lost("s", 3).durable("s", 4, false).fails(Guarantee::P1, ViolationKind::Session, None);
    resumed().lost("s", 3).wait(60).durable("s", 4, false).passes();
    let overtaken = holding().wait(60).connect("s", 2, false, 60).durable("s", 3, true);
    overtaken.connack("s", 2, false).passes();
}

#[test]
fn a_hidden_expiry_may_lose_a_publication_that_was_not_released() {
    let sent = |script: Script, connection| script.publish("s", connection, 1, "t", 2);
    let held = |script: Script, connection| sent(script, connection).acked("s", connection, 1, Stage::PubRec);
    let complete = |script: Script| script.acked("s", 3, 1, Stage::PubComp).drained("p", 1);
    let watched = || expiring().subscribed("p", 1, "t");
    complete(hide_expiry(held(watched(), 1).lost("s", 1), 3)).passes();
    let retransmitted = held(hide_expiry(sent(watched(), 1).lost("s", 1), 3), 3);
    complete(retransmitted).fails(Guarantee::P2, ViolationKind::Lost, 1);
}

#[test]
fn a_hidden_expiry_loses_only_earlier_messages_of_a_shared_subscription() {
    let members = expiring().subscribed("s", 1, "$share/g/t").subscribed("p", 1, "$share/g/t");
    let resumed = hide_expiry(members.published_qos_2("p", 1, "t").lost("s", 1), 3);
    let later = resumed.wait(3).published_qos_2("p", 2, "t");
    later.clone().drained("s", 3).drained("p", 1).fails(Guarantee::P2, ViolationKind::Lost, 2);
    // The session may also have survived, and then it is still a member.
    later.clone().lost("s", 3).drained("p", 1).passes();
    hide_expiry(later.lost("s", 3), 5).drained("s", 5).drained("p", 1).passes();
}

#[test]
fn an_exclusive_subscription_is_checked_after_a_hidden_expiry() {
    let filter = "$exclusive/t";
    let resumed = hide_expiry(expiring().subscribed("s", 1, filter).lost("s", 1), 3);
    let both = resumed.subscribed("s", 3, filter).subscribed("p", 1, filter).wait(1);
    let served = both.published_qos_1("p", 1, "t").received("s", 3, 1, "t");
    served.fails(Guarantee::P3, ViolationKind::TwoHolders, 1);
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
        let received = (1..=4).fold(small_queue(), |script, message| {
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

#[test]
fn a_qos_2_message_stays_queued_until_its_release() {
    // Messages 1 to 3 have QoS 2. Message 4 has QoS 1, like the missing one.
    let without_message_5 = |is_release_late: bool| {
        let held = (1..=3).fold(small_queue(), |script, message| {
            script.published_qos_2("p", message, "t").received_with("s", 1, message, "t", 2, false)
        });
        let received = held.published_qos_1("p", 4, "t").received("s", 1, 4, "t");
        let release = |script| (1..=3).fold(script, |script: Script, id| script.released("s", 1, id));
        let publish = |script: Script| script.wait(2).published_qos_1("p", 5, "t");
        let dropped = if is_release_late { release(publish(received)) } else { publish(release(received)) };
        dropped.published_qos_1("p", 6, "t").received("s", 1, 6, "t")
    };
    without_message_5(true).passes();
    without_message_5(false).fails(Guarantee::P1, ViolationKind::Lost, 5);
}
