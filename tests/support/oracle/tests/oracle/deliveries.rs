//! P1, P2, P4 and P9: acknowledged messages are delivered in order, and exactly once with QoS 2.

use zwerm_oracle::{EventKind, Guarantee, Stage, ViolationKind};

use crate::script::Script;

/// Returns a publisher `p` and a subscriber `s` of `t/#`, both with clean sessions.
fn pair() -> Script {
    Script::new().transient("p", 1).transient("s", 1).subscribed("s", 1, "t/#")
}

#[test]
fn in_order_delivery_passes() {
    pair()
        .published_qos_1("p", 1, "t/a")
        .received("s", 1, 1, "t/a")
        .published_qos_1("p", 2, "t/a")
        .received("s", 1, 2, "t/a")
        .drained("s", 1)
        .passes();
}

#[test]
fn undelivered_acknowledged_message_is_lost() {
    let first = pair().published_qos_1("p", 1, "t/a").received("s", 1, 1, "t/a");
    first.published_qos_1("p", 2, "t/a").drained("s", 1).fails(Guarantee::P1, ViolationKind::Lost, 2);
}

#[test]
fn losing_the_first_message_after_suback_violates_p4() {
    pair().published_qos_1("p", 1, "t/a").drained("s", 1).fails(Guarantee::P4, ViolationKind::Lost, 1);
}

#[test]
fn a_message_without_acknowledgment_may_be_lost() {
    pair().publish("p", 1, 1, "t/a", 1).drained("s", 1).passes();
}

#[test]
fn qos_0_may_be_lost() {
    pair()
        .publish("p", 1, 1, "t/a", 0)
        .publish("p", 1, 2, "t/a", 0)
        .received_with("s", 1, 2, "t/a", 0, false)
        .passes();
}

#[test]
fn message_published_before_suback_is_not_required() {
    Script::new()
        .transient("p", 1)
        .transient("s", 1)
        .published_qos_1("p", 1, "t/a")
        .subscribed("s", 1, "t/#")
        .drained("s", 1)
        .passes();
}

#[test]
fn message_on_another_topic_is_not_required() {
    pair().published_qos_1("p", 1, "u").drained("s", 1).passes();
}

#[test]
fn ended_clean_session_needs_no_more_messages() {
    pair().published_qos_1("p", 1, "t/a").lost("s", 1).passes();
}

#[test]
fn gap_is_a_loss_even_if_the_connection_ended() {
    let gap =
        pair().published_qos_1("p", 1, "t/a").published_qos_1("p", 2, "t/a").published_qos_1("p", 3, "t/a");
    let gap = gap.received("s", 1, 1, "t/a").received("s", 1, 3, "t/a").lost("s", 1);
    gap.fails(Guarantee::P1, ViolationKind::Lost, 2);
}

#[test]
fn gap_between_unsubscribe_and_resubscribe_is_not_a_loss() {
    pair()
        .published_qos_1("p", 1, "t/a")
        .unsubscribe("s", 1, "t/#")
        .published_qos_1("p", 2, "t/a")
        .subscribed("s", 1, "t/#")
        .published_qos_1("p", 3, "t/a")
        .received("s", 1, 3, "t/a")
        .drained("s", 1)
        .passes();
}

#[test]
fn persistent_session_must_receive_messages_published_while_offline() {
    let offline =
        || Script::new().transient("p", 1).durable("s", 1, false).subscribed("s", 1, "t/#").lost("s", 1);
    let reconnect = |script: Script| script.durable("s", 2, true);
    reconnect(offline().published_qos_1("p", 1, "t/a")).received("s", 2, 1, "t/a").drained("s", 2).passes();
    reconnect(offline().published_qos_1("p", 1, "t/a")).drained("s", 2).fails(
        Guarantee::P4,
        ViolationKind::Lost,
        1,
    );
    let worked = reconnect(offline())
        .published_qos_1("p", 1, "t/a")
        .received("s", 2, 1, "t/a")
        .published_qos_1("p", 2, "t/a");
    worked.drained("s", 2).fails(Guarantee::P1, ViolationKind::Lost, 2);
}

#[test]
fn guarantee_for_a_persistent_publisher_starts_at_pubcomp_not_pubrec() {
    let setup = Script::new().durable("p", 1, false).transient("s", 1).subscribed("s", 1, "t/#");
    let received = setup.publish("p", 1, 1, "t/a", 2).acked("p", 1, 1, Stage::PubRec);
    let completed = received.clone();
    received.drained("s", 1).passes();
    let completed = completed.acked("p", 1, 1, Stage::PubComp).drained("s", 1);
    completed.fails(Guarantee::P2, ViolationKind::Lost, 1);
}

#[test]
fn pubcomp_on_a_later_connection_acknowledges_the_message() {
    Script::new()
        .durable("p", 1, false)
        .transient("s", 1)
        .subscribed("s", 1, "t/#")
        .publish("p", 1, 1, "t/a", 2)
        .acked("p", 1, 1, Stage::PubRec)
        .lost("p", 1)
        .durable("p", 2, true)
        .acked("p", 2, 1, Stage::PubComp)
        .drained("s", 1)
        .fails(Guarantee::P2, ViolationKind::Lost, 1);
}

#[test]
fn qos_2_message_must_not_be_repeated_after_pubrel() {
    let once = || pair().published_qos_2("p", 1, "t/a").received_with("s", 1, 1, "t/a", 2, false);
    once().released("s", 1, 1).drained("s", 1).passes();
    // A PUBLISH with the same packet ID before PUBREL is a valid retransmission.
    once().received_with("s", 1, 1, "t/a", 2, false).released("s", 1, 1).passes();
    let again = once().released("s", 1, 1).received_with("s", 1, 1, "t/a", 2, false);
    again.fails(Guarantee::P2, ViolationKind::Twice, 1);
}

#[test]
fn qos_2_message_with_another_packet_id_is_a_duplicate() {
    let topic = || "t/a".into();
    let second = EventKind::Delivered {
        message: 1,
        topic: topic(),
        qos: 2,
        retain: false,
        dup: true,
        packet_id: Some(9),
    };
    let once = pair().published_qos_2("p", 1, "t/a").received_with("s", 1, 1, "t/a", 2, false);
    once.event("s", 1, second).fails(Guarantee::P2, ViolationKind::Twice, 1);
}

#[test]
fn qos_1_message_may_be_duplicated() {
    pair()
        .published_qos_1("p", 1, "t/a")
        .received("s", 1, 1, "t/a")
        .received("s", 1, 1, "t/a")
        .drained("s", 1)
        .passes();
}

#[test]
fn overtaking_message_violates_ordering() {
    let sent = || pair().published_qos_1("p", 1, "t/a").published_qos_1("p", 2, "t/a");
    sent().received("s", 1, 2, "t/a").received("s", 1, 1, "t/a").fails(
        Guarantee::P9,
        ViolationKind::Reordered,
        1,
    );
    let repeated = sent().received("s", 1, 1, "t/a").received("s", 1, 2, "t/a").received("s", 1, 1, "t/a");
    repeated.passes();
}

#[test]
fn retransmission_may_arrive_late_only_if_a_full_disk_may_have_rejected_the_first_copy() {
    let sent_after = |fault: &str, seconds| {
        let clients = Script::new().durable("p", 1, false).transient("s", 1).subscribed("s", 1, "t");
        let faulty = clients.event("nemesis", 0, EventKind::Fault(fault.into())).wait(seconds);
        faulty.publish("p", 1, 1, "t", 1).publish("p", 1, 2, "t", 1).received("s", 1, 2, "t")
    };
    let resent = |script: Script| script.lost("p", 1).durable("p", 2, true).publish("p", 2, 1, "t", 1);
    let is_reordered =
        |script: Script| script.received("s", 1, 1, "t").fails(Guarantee::P9, ViolationKind::Reordered, 1);
    let full = "LowSpace 1 1 until 1000 ms";
    resent(sent_after(full, 0)).received("s", 1, 1, "t").passes();
    is_reordered(sent_after(full, 0));
    is_reordered(resent(sent_after(full, 0)).publish("p", 2, 3, "t", 1).received("s", 1, 3, "t"));
    is_reordered(resent(sent_after(full, 4)));
    is_reordered(resent(sent_after("", 0).event("nemesis", 0, EventKind::Fault(full.into()))));
    is_reordered(resent(sent_after("Isolate 1 1 until 1000 ms", 0)));
    is_reordered(resent(
        sent_after(full, 0).transient("r", 1).subscribed("r", 1, "t").received("r", 1, 1, "t"),
    ));
}

#[test]
fn later_message_proves_no_loss_if_a_full_disk_may_have_rejected_the_first_copy() {
    let resent_after = |fault: &str| {
        let clients = Script::new().durable("p", 1, false).transient("s", 1).subscribed("s", 1, "t");
        let faulty = clients.event("nemesis", 0, EventKind::Fault(fault.into()));
        let sent = faulty.publish("p", 1, 1, "t", 1).publish("p", 1, 2, "t", 1).received("s", 1, 2, "t");
        sent.lost("p", 1).durable("p", 2, true).publish("p", 2, 1, "t", 1).acked("p", 2, 1, Stage::PubAck)
    };
    let is_lost = |script: Script| script.fails(Guarantee::P4, ViolationKind::Lost, 1);
    let full = "LowSpace 1 1 until 1000 ms";
    resent_after(full).lost("s", 1).passes();
    is_lost(resent_after("Isolate 1 1 until 1000 ms").lost("s", 1));
    is_lost(resent_after(full).drained("s", 1));
    is_lost(resent_after(full).publish("p", 2, 3, "t", 1).received("s", 1, 3, "t"));
}

#[test]
fn message_published_while_unsubscribed_may_arrive_late() {
    let offline = || pair().unsubscribe("s", 1, "t/#").publish("p", 1, 1, "t/a", 1).subscribed("s", 1, "t/#");
    offline().published_qos_1("p", 2, "t/a").received("s", 1, 2, "t/a").received("s", 1, 1, "t/a").passes();
    let late = pair().publish("p", 1, 1, "t/a", 1).published_qos_1("p", 2, "t/a").received("s", 1, 2, "t/a");
    let late = late.unsubscribe("s", 1, "t/#").subscribed("s", 1, "t/#").received("s", 1, 1, "t/a");
    late.fails(Guarantee::P9, ViolationKind::Reordered, 1);
}

#[test]
fn other_topics_and_other_publishers_may_overtake() {
    let sent = pair()
        .transient("q", 1)
        .published_qos_1("p", 1, "t/a")
        .published_qos_1("p", 2, "t/b")
        .published_qos_1("q", 3, "t/a");
    sent.received("s", 1, 3, "t/a")
        .received("s", 1, 2, "t/b")
        .received("s", 1, 1, "t/a")
        .drained("s", 1)
        .passes();
}

fn group() -> Script {
    let one = Script::new().transient("p", 1).transient("a", 1).subscribed("a", 1, "$share/g/t/#");
    one.transient("b", 1).subscribed("b", 1, "$share/g/t/#")
}

#[test]
fn one_member_of_a_group_gets_a_message() {
    group()
        .published_qos_1("p", 1, "t/a")
        .received("b", 1, 1, "t/a")
        .drained("a", 1)
        .drained("b", 1)
        .passes();
    let undelivered = group().published_qos_1("p", 1, "t/a").drained("a", 1).drained("b", 1);
    undelivered.fails(Guarantee::P1, ViolationKind::Lost, 1);
}

#[test]
fn message_may_be_lost_with_the_node_of_a_clean_session_member() {
    group().published_qos_1("p", 1, "t/a").lost("b", 1).drained("a", 1).passes();
}

#[test]
fn messages_of_a_disconnected_member_must_be_redispatched() {
    let disconnect = |script: Script| script.disconnected("b", 1);
    disconnect(group().published_qos_1("p", 1, "t/a")).drained("a", 1).fails(
        Guarantee::P1,
        ViolationKind::Lost,
        1,
    );
    disconnect(group().published_qos_1("p", 1, "t/a")).received("a", 1, 1, "t/a").drained("a", 1).passes();
    // The QoS 2 message may have been sent to `b`, so it must not be sent to another member.
    disconnect(group().published_qos_2("p", 1, "t/a")).drained("a", 1).passes();
}

#[test]
fn messages_of_an_ended_persistent_member_must_be_redispatched_unless_in_doubt() {
    let one = Script::new().transient("p", 1).durable("a", 1, false).subscribed("a", 1, "$share/g/t/#");
    let both = one.transient("b", 1).subscribed("b", 1, "$share/g/t/#");
    let ended = |script: Script| script.transient("a", 2).drained("b", 1);
    ended(both.clone().published_qos_1("p", 1, "t/a").lost("a", 1)).fails(
        Guarantee::P1,
        ViolationKind::Lost,
        1,
    );
    ended(both.clone().published_qos_2("p", 1, "t/a").lost("a", 1)).passes();
    ended(both.lost("a", 1).published_qos_2("p", 1, "t/a")).fails(Guarantee::P2, ViolationKind::Lost, 1);
}

#[test]
fn offline_persistent_member_may_hold_the_message() {
    let one = Script::new().transient("p", 1).durable("a", 1, false).subscribed("a", 1, "$share/g/t/#");
    let both = one.transient("b", 1).subscribed("b", 1, "$share/g/t/#");
    both.published_qos_1("p", 1, "t/a").lost("a", 1).drained("b", 1).passes();
}

#[test]
fn qos_2_message_must_never_reach_two_members() {
    let one = Script::new().transient("p", 1).durable("a", 1, false).subscribed("a", 1, "$share/g/t/#");
    let both = one.transient("b", 1).subscribed("b", 1, "$share/g/t/#");
    let first = || both.clone().published_qos_2("p", 1, "t/a").received_with("a", 1, 1, "t/a", 2, false);
    let twice = first().lost("a", 1).received_with("b", 1, 1, "t/a", 2, false).drained("b", 1);
    twice.fails(Guarantee::P2, ViolationKind::Twice, 1);
    // This holds even if the first member's session has ended (MQTT-4.8.2-5).
    let first = group().published_qos_2("p", 1, "t/a").received_with("a", 1, 1, "t/a", 2, false).lost("a", 1);
    first.received_with("b", 1, 1, "t/a", 2, false).drained("b", 1).fails(
        Guarantee::P2,
        ViolationKind::Twice,
        1,
    );
}

#[test]
fn crash_just_after_a_member_left_leaves_a_qos_2_message_in_doubt() {
    let crash = |script: Script| script.event("nemesis", 0, EventKind::Fault("Crash 1 1 until 9 ms".into()));
    let gone = || group().lost("b", 1);
    crash(gone().published_qos_2("p", 1, "t/a")).drained("a", 1).passes();
    for lost in [
        gone().published_qos_2("p", 1, "t/a"),
        crash(gone().published_qos_2("p", 1, "t/a").wait(2)),
        crash(gone().wait(2).published_qos_2("p", 1, "t/a")),
    ] {
        lost.drained("a", 1).fails(Guarantee::P2, ViolationKind::Lost, 1);
    }
    crash(gone().published_qos_1("p", 1, "t/a")).drained("a", 1).fails(Guarantee::P1, ViolationKind::Lost, 1);
}

#[test]
fn resumed_node_may_send_a_qos_2_message_to_a_crashed_node() {
    let fault =
        |script: Script, description: &str| script.event("nemesis", 0, EventKind::Fault(description.into()));
    let crashed = || fault(group(), "Crash 1 1 until 9 ms").lost("b", 1);
    let continues = |script| fault(script, "repaired: Continue(2)");
    continues(crashed().published_qos_2("p", 1, "t/a")).drained("a", 1).passes();
    for lost in [
        crashed().published_qos_2("p", 1, "t/a"),
        continues(crashed()).published_qos_2("p", 1, "t/a"),
        continues(crashed().wait(2).published_qos_2("p", 1, "t/a")),
        continues(group().lost("b", 1).published_qos_2("p", 1, "t/a")),
    ] {
        lost.drained("a", 1).fails(Guarantee::P2, ViolationKind::Lost, 1);
    }
    continues(crashed().published_qos_1("p", 1, "t/a")).drained("a", 1).fails(
        Guarantee::P1,
        ViolationKind::Lost,
        1,
    );
}

#[test]
fn message_delivered_on_another_topic_is_forged() {
    pair().published_qos_1("p", 1, "t/a").received("s", 1, 1, "t/b").fails(
        Guarantee::P1,
        ViolationKind::Forged,
        1,
    );
}

#[test]
fn unpublished_message_is_forged() {
    pair().received("s", 1, 7, "t/a").fails(Guarantee::P1, ViolationKind::Forged, 7);
}

#[test]
fn a_message_that_matches_no_filter_of_its_receiver_is_a_violation() {
    let setup = Script::new().transient("p", 1).transient("s", 1).subscribed("s", 1, "a/+");
    let published = setup.published_qos_1("p", 1, "a/1").published_qos_1("p", 2, "b/1");
    published.clone().unsubscribe("s", 1, "a/+").received("s", 1, 1, "a/1").passes();
    published.received("s", 1, 2, "b/1").fails(Guarantee::P1, ViolationKind::Forged, 2);
}
