//! P13: shared subscriptions keep related messages together, and strand none with a member that cannot take them.

use zwerm_oracle::{Affinity, CheckOptions, EventKind, Guarantee, ViolationKind};

use crate::script::Script;

const GROUP: &str = "$share/g/t/#";

/// Returns the publishers `p` and `q`, the persistent member `a` and the clean-session member `b`.
fn workers() -> Script {
    let members = Script::new().durable("a", 1, false).subscribed("a", 1, GROUP).transient("b", 1);
    members.subscribed("b", 1, GROUP).transient("p", 1).wait(1).transient("q", 1)
}

fn is_split(script: &Script, affinity: Affinity) -> bool {
    let violations =
        script.violations_with(&CheckOptions { affinity: Some(affinity), ..CheckOptions::default() });
    violations
        .iter()
        .any(|(guarantee, kind, _)| (*guarantee, *kind) == (Guarantee::P13, ViolationKind::Split))
}

#[test]
fn a_key_belongs_to_one_member() {
    let two = |publisher, topic| {
        workers()
            .published_qos_1("q", 1, "t/1")
            .received("a", 1, 1, "t/1")
            .published_qos_1(publisher, 2, topic)
            .received("b", 1, 2, topic)
    };
    assert!(is_split(&two("p", "t/1"), Affinity::Topic));
    assert!(!is_split(&two("p", "t/1"), Affinity::Publisher));
    assert!(!is_split(&two("q", "t/2"), Affinity::Topic));
    assert!(is_split(&two("q", "t/2"), Affinity::Publisher));
    assert!(is_split(&two("q", "t/2"), Affinity::Sticky));
}

#[test]
fn a_key_may_move_after_a_change_of_members_or_a_fault() {
    let first = || workers().published_qos_1("p", 1, "t/1").received("a", 1, 1, "t/1").wait(1);
    let second = |script: Script| script.wait(1).published_qos_1("p", 2, "t/1").received("b", 1, 2, "t/1");
    assert!(is_split(&second(first()), Affinity::Topic));
    assert!(
        !is_split(&second(first()), Affinity::Sticky),
        "the publisher connected before the membership was stable"
    );
    assert!(!is_split(&second(first().lost("a", 1)), Affinity::Topic));
    assert!(!is_split(
        &second(first().event("nemesis", 0, EventKind::Fault("Crash".into()))),
        Affinity::Topic
    ));
}

#[test]
fn a_member_that_hangs_or_has_left_keeps_no_unsent_message() {
    workers().published_qos_1("p", 1, "t/1").drained("b", 1).fails(
        Guarantee::P13,
        ViolationKind::Stranded,
        1,
    );
    workers().disconnected("a", 1).published_qos_2("p", 1, "t/1").drained("b", 1).fails(
        Guarantee::P13,
        ViolationKind::Stranded,
        1,
    );
    workers().published_qos_1("p", 1, "t/1").received("a", 1, 1, "t/1").drained("b", 1).passes();
}

#[test]
fn a_message_that_may_have_been_sent_stays_with_its_member() {
    workers().published_qos_1("p", 1, "t/1").lost("a", 1).drained("b", 1).passes();
    let crashed = workers().disconnected("a", 1).event("nemesis", 0, EventKind::Fault("Crash".into()));
    crashed.published_qos_1("p", 1, "t/1").drained("b", 1).passes();
}

#[test]
fn an_expired_member_takes_no_more_than_its_window_with_it() {
    let lost = |jobs, expiry| {
        let member = Script::new().connect("a", 1, false, expiry).event("a", 1, EventKind::ReceiveMaximum(2));
        let members = member.connack("a", 1, false).subscribed("a", 1, GROUP).transient("b", 1);
        let ready = members.subscribed("b", 1, GROUP).transient("p", 1);
        let published = (1..=jobs).fold(ready, |script, job| script.published_qos_2("p", job, "t/1"));
        published.lost("a", 1).wait(30).drained("b", 1)
    };
    lost(2, 5).passes();
    lost(3, 5).fails(Guarantee::P13, ViolationKind::Stranded, 3);
    // A session that still exists also keeps the messages whose acknowledgments may not have been committed.
    lost(258, 60).passes();
    lost(259, 60).fails(Guarantee::P13, ViolationKind::Stranded, 259);
}

#[test]
fn a_member_keeps_its_window_of_what_is_published_before_the_crash_of_its_node_is_noticed() {
    let lost = |fault: &str, seconds, jobs| {
        let member = Script::new().connect("a", 1, false, 5).event("a", 1, EventKind::ReceiveMaximum(1));
        let members = member.connack("a", 1, false).subscribed("a", 1, GROUP).transient("b", 1);
        let ready = members.subscribed("b", 1, GROUP).transient("p", 1);
        let offline = ready.event("nemesis", 0, EventKind::Fault(fault.into())).lost("a", 1).wait(seconds);
        let published = (1..=jobs).fold(offline, |script, job| script.published_qos_2("p", job, "t/1"));
        published.wait(30).durable("a", 2, false).drained("b", 1)
    };
    lost("kill -9", 0, 1).passes();
    lost("kill -9", 0, 2).fails(Guarantee::P13, ViolationKind::Stranded, 2);
    lost("kill -9", 4, 1).passes();
    lost("kill -9", 4, 2).fails(Guarantee::P13, ViolationKind::Stranded, 2);
    lost("kill -9", 5, 1).fails(Guarantee::P2, ViolationKind::Lost, 1);
    lost("volume rolled back", 0, 1).fails(Guarantee::P2, ViolationKind::Lost, 1);
    lost("repaired: Join(1)", 0, 1).fails(Guarantee::P2, ViolationKind::Lost, 1);
}

#[test]
fn a_member_whose_suback_never_arrived_has_the_same_window() {
    let lost = |jobs| {
        let member = Script::new().connect("a", 1, false, 5).event("a", 1, EventKind::ReceiveMaximum(1));
        let members = member.connack("a", 1, false).subscribe("a", 1, GROUP).transient("b", 1);
        let ready = members.subscribed("b", 1, GROUP).transient("p", 1);
        let offline = ready.event("nemesis", 0, EventKind::Fault("Crash".into())).lost("a", 1);
        let published = (1..=jobs).fold(offline, |script, job| script.published_qos_2("p", job, "t/1"));
        published.wait(30).durable("a", 2, false).drained("b", 1)
    };
    lost(1).passes();
    lost(2).fails(Guarantee::P13, ViolationKind::Stranded, 2);
}

#[test]
fn an_attempt_to_resume_without_a_connack_can_keep_a_window_too() {
    let offline = || {
        let member = Script::new().connect("a", 1, false, 5).event("a", 1, EventKind::ReceiveMaximum(1));
        let members = member.connack("a", 1, false).subscribed("a", 1, GROUP).transient("b", 1);
        members.subscribed("b", 1, GROUP).transient("p", 1).lost("a", 1).wait(1)
    };
    let attempt =
        |script: Script| script.connect("a", 2, false, 5).event("a", 2, EventKind::ReceiveMaximum(1));
    let jobs =
        |script, count| (1..=count).fold(script, |it: Script, job| it.published_qos_2("p", job, "t/1"));
    let expired = |script: Script| script.wait(30).durable("a", 3, false).drained("b", 1);
    let during_attempt = |count| expired(jobs(attempt(offline()), count).lost("a", 2));
    during_attempt(1).passes();
    // The windows of a member's connections are added up.
    during_attempt(2).passes();
    during_attempt(3).fails(Guarantee::P13, ViolationKind::Stranded, 3);

    let before_attempt = attempt(jobs(offline(), 1).wait(30));
    let after_attempt = jobs(attempt(offline()).lost("a", 2), 1);
    let without_window = jobs(offline().connect("a", 2, false, 5), 1);
    for script in [before_attempt.lost("a", 2), after_attempt, without_window.lost("a", 2)] {
        expired(script).fails(Guarantee::P2, ViolationKind::Lost, 1);
    }
}
