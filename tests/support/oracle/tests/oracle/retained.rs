//! P5: a retained read returns the last acknowledged value or a newer one.

use zwerm_oracle::{Guarantee, Stage, ViolationKind};

use crate::script::Script;

fn published() -> Script {
    Script::new()
        .transient("p", 1)
        .transient("s", 1)
        .published_retained("p", 1, "r")
        .published_retained("p", 2, "r")
}

#[test]
fn a_subscribe_sees_the_last_value() {
    let read = published().subscribed("s", 1, "r").received_with("s", 1, 2, "r", 1, true);
    read.drained("s", 1).passes();
}

#[test]
fn missing_retained_value_is_a_violation() {
    published().subscribed("s", 1, "r").drained("s", 1).fails(Guarantee::P5, ViolationKind::Stale, 2);
}

#[test]
fn an_older_value_is_stale_whether_or_not_the_newer_one_follows() {
    let old = || published().subscribed("s", 1, "r").received_with("s", 1, 1, "r", 1, true);
    old().fails(Guarantee::P5, ViolationKind::Stale, 1);
    old().received_with("s", 1, 2, "r", 1, true).drained("s", 1).fails(
        Guarantee::P5,
        ViolationKind::Stale,
        1,
    );
}

#[test]
fn concurrently_published_value_is_optional() {
    let open = || published().publish_with("p", 1, 3, "r", 1, true, false).subscribed("s", 1, "r");
    open().received_with("s", 1, 2, "r", 1, true).drained("s", 1).passes();
    open().received_with("s", 1, 3, "r", 1, true).drained("s", 1).passes();
}

#[test]
fn a_live_value_counts_and_no_older_one_may_follow_it() {
    let open = published().subscribe("s", 1, "r").publish_with("p", 1, 3, "r", 1, true, false);
    let live = open.acked("p", 1, 3, Stage::PubAck);
    let granted =
        zwerm_oracle::EventKind::SubAck { packet_id: 1, granted: vec![zwerm_oracle::Granted::QoS(2)] };
    let live = live.received("s", 1, 3, "r").event("s", 1, granted);
    let again = live.clone();
    live.drained("s", 1).passes();
    again.received_with("s", 1, 2, "r", 1, true).fails(Guarantee::P5, ViolationKind::Stale, 2);
}

#[test]
fn deleted_value_is_not_required_until_it_is_set_again() {
    let deleted = || published().publish_with("p", 1, 3, "r", 1, true, true).acked("p", 1, 3, Stage::PubAck);
    deleted().subscribed("s", 1, "r").drained("s", 1).passes();
    let stale = deleted().subscribed("s", 1, "r").received_with("s", 1, 2, "r", 1, true);
    stale.fails(Guarantee::P5, ViolationKind::Stale, 2);
    let again = deleted().published_retained("p", 4, "r").subscribed("s", 1, "r").drained("s", 1);
    again.fails(Guarantee::P5, ViolationKind::Stale, 4);
}

#[test]
fn a_clean_session_has_its_retained_values_once_a_later_message_arrives() {
    let later = |script: Script| script.published_qos_1("p", 3, "r").received("s", 1, 3, "r").lost("s", 1);
    let subscribed = published().subscribed("s", 1, "r");
    subscribed.clone().lost("s", 1).passes();
    later(subscribed.clone().received_with("s", 1, 2, "r", 1, true)).passes();
    later(subscribed).fails(Guarantee::P5, ViolationKind::Stale, 2);
}

#[test]
fn a_value_that_is_published_before_the_suback_arrives_live_or_retained() {
    let granted = vec![zwerm_oracle::Granted::QoS(2)];
    let concurrent = published().subscribe("s", 1, "r").published_retained("p", 3, "r");
    let subscribed = concurrent.event("s", 1, zwerm_oracle::EventKind::SubAck { packet_id: 1, granted });
    let old = subscribed.clone().received_with("s", 1, 2, "r", 1, true);
    subscribed.received_with("s", 1, 3, "r", 1, true).drained("s", 1).passes();
    old.clone().received("s", 1, 3, "r").drained("s", 1).passes();
    old.drained("s", 1).fails(Guarantee::P5, ViolationKind::Stale, 3);
}

#[test]
fn pubcomp_means_that_the_value_is_stored() {
    let received = || {
        let sent = published().durable("q", 1, false).publish_with("q", 1, 3, "r", 2, true, false);
        sent.acked("q", 1, 3, Stage::PubRec)
    };
    let old = |script: Script| script.subscribed("s", 1, "r").received_with("s", 1, 2, "r", 1, true);
    old(received()).passes();
    old(received().acked("q", 1, 3, Stage::PubComp)).fails(Guarantee::P5, ViolationKind::Stale, 2);
}

#[test]
fn retained_values_precede_the_live_messages_of_their_subscription() {
    let subscribed = Script::new().transient("p", 1).transient("s", 1).published_retained("p", 1, "r/a");
    let subscribed = subscribed.subscribed("s", 1, "r/+").published_qos_1("p", 2, "r/b");
    let retained = |script: Script| script.received_with("s", 1, 1, "r/a", 1, true);
    retained(subscribed.clone()).received("s", 1, 2, "r/b").drained("s", 1).passes();
    retained(subscribed.received("s", 1, 2, "r/b")).drained("s", 1).fails(
        Guarantee::P5,
        ViolationKind::Reordered,
        1,
    );
}
