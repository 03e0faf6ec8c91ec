//! P15: each clause, with histories on both sides of its limit. Also the effect of recorded faults on wills.

use std::time::Duration;

use zwerm_oracle::ViolationKind::{Closed, Failed, Slow, Unready, WillMissed, WillWrong};
use zwerm_oracle::{CheckOptions, EventKind, Granted, Guarantee, Impairment, Stage, ViolationKind};

use crate::script::Script;

const MINORITY: Impairment =
    Impairment { has_majority: true, is_interruption: true, max_unready: None, max_wait: None };
const OUTAGE: Impairment =
    Impairment { has_majority: false, is_interruption: true, max_unready: None, max_wait: None };
const CRASH: Impairment =
    Impairment { has_majority: true, is_interruption: false, max_unready: None, max_wait: None };

impl Script {
    fn ready(self, node: u64, ready: bool) -> Self {
        self.event("harness", 0, EventKind::Readiness { node, ready })
    }

    fn impaired(self, impairment: Impairment) -> Self {
        self.event("harness", 0, EventKind::Impaired(impairment))
    }

    fn repaired(self) -> Self {
        self.event("harness", 0, EventKind::Repaired)
    }

    fn fault(self, impairment: Impairment, seconds: u64) -> Self {
        self.impaired(impairment).wait(seconds).repaired()
    }

    fn probe(self, client: &str, node: u64, expiry: u32) -> Self {
        self.connect(client, 1, true, expiry).event(client, 1, EventKind::Probe { node })
    }

    fn suback(self, granted: Granted) -> Self {
        self.event("p", 1, EventKind::SubAck { packet_id: 1, granted: vec![granted] })
    }
}

fn cluster() -> Script {
    Script::new().ready(1, true).ready(2, true).ready(3, true)
}

fn assert_verdicts(options: &CheckOptions, table: Vec<(&str, Script, &[ViolationKind])>) {
    for (name, script, expected) in table {
        let violations = script.violations_with(options).into_iter();
        let found: Vec<_> = violations.filter(|it| it.0 == Guarantee::P15).map(|it| it.1).collect();
        assert_eq!(found, expected, "{name}");
    }
}

#[test]
fn a_ready_node_completes_requests_within_five_seconds() {
    let connecting = || cluster().impaired(MINORITY).probe("p", 1, 0);
    let connected = || connecting().connack("p", 1, false);
    let subscribing = || connected().subscribe("p", 1, "t");
    let publishing = |qos| connected().publish("p", 1, 7, "t", qos);
    let refused = || connecting().event("p", 1, EventKind::Refused { reason: 0x88 });
    let rejection = EventKind::Acknowledged { packet_id: 7, stage: Stage::PubRec, success: false };
    let after_outage = || subscribing().fault(OUTAGE, 30);
    let table: Vec<(_, _, &[_])> = vec![
        ("timely CONNACK", connecting().wait(4).connack("p", 1, false), &[]),
        ("late CONNACK", connecting().wait(5).connack("p", 1, false), &[Slow]),
        ("timely SUBACK", subscribing().wait(4).suback(Granted::QoS(1)), &[]),
        ("late SUBACK", subscribing().wait(5).suback(Granted::QoS(1)), &[Slow]),
        ("timely PUBACK", publishing(1).wait(4).acked("p", 1, 7, Stage::PubAck), &[]),
        ("late PUBACK", publishing(1).wait(5).acked("p", 1, 7, Stage::PubAck), &[Slow]),
        ("no PUBCOMP", publishing(2).acked("p", 1, 7, Stage::PubRec).wait(5).repaired(), &[Slow]),
        ("QoS 0", publishing(0).wait(9).repaired(), &[]),
        ("the history ends", subscribing().wait(4).repaired(), &[]),
        ("no probe", cluster().connect("p", 1, true, 0).wait(9).connack("p", 1, false), &[]),
        ("rejected CONNECT", refused(), &[Failed]),
        ("rejected SUBSCRIBE", subscribing().suback(Granted::Refused), &[Failed]),
        ("rejected PUBLISH", publishing(2).event("p", 1, rejection), &[Failed]),
        ("closed instead of an answer", subscribing().lost("p", 1), &[Failed]),
        ("rejected, and not ready soon", refused().wait(2).ready(1, false), &[]),
        ("rejected, and not ready much later", refused().wait(6).ready(1, false), &[Failed]),
        ("not ready", subscribing().wait(2).ready(1, false).wait(30).suback(Granted::QoS(1)), &[]),
        ("another node is not ready", subscribing().ready(2, false).wait(6).repaired(), &[Slow]),
        ("answered after an outage", after_outage().wait(4).suback(Granted::QoS(1)), &[]),
        ("stuck after an outage", after_outage().wait(6).suback(Granted::QoS(1)), &[Slow]),
    ];
    assert_verdicts(&CheckOptions::default(), table);
}

#[test]
fn a_connect_may_be_refused_just_after_a_pause_in_which_its_client_connected_elsewhere() {
    let pause = |script: Script| script.ready(1, false).wait(2);
    let refused = |script: Script, seconds| {
        let script = script.ready(1, true).wait(seconds).connect("p", 2, true, 0);
        script.event("p", 2, EventKind::Probe { node: 1 }).event("p", 2, EventKind::Refused { reason: 0x88 })
    };
    let table: Vec<(_, _, &[_])> = vec![
        ("just after the pause", refused(pause(cluster()).transient("p", 1), 0), &[]),
        ("a second after the pause", refused(pause(cluster()).transient("p", 1), 1), &[Failed]),
        (
            "connected long before the pause",
            refused(pause(cluster().transient("p", 1).wait(1)), 0),
            &[Failed],
        ),
        ("another client connected", refused(pause(cluster()).transient("other", 1), 0), &[Failed]),
    ];
    assert_verdicts(&CheckOptions::default(), table);
}

#[test]
fn only_a_clean_session_of_a_suspended_node_extends_the_bound() {
    let subscriber = |expiry| cluster().probe("s", 2, expiry).connack("s", 1, false).subscribed("s", 1, "t");
    let publisher = |script: Script, expiry| script.probe("p", 1, expiry).connack("p", 1, false);
    let suspended = |node| publisher(subscriber(0), 0).ready(node, false);
    let puback = |script: Script, topic, seconds| {
        script.publish("p", 1, 7, topic, 1).wait(seconds).acked("p", 1, 7, Stage::PubAck)
    };
    let behind = |seconds| {
        let script = suspended(2).publish("p", 1, 6, "t", 1).publish("p", 1, 7, "u", 1);
        script.wait(12).acked("p", 1, 6, Stage::PubAck).wait(seconds).acked("p", 1, 7, Stage::PubAck)
    };
    let pubcomp = |expiry| {
        let script = publisher(subscriber(0), expiry).ready(2, false).publish("p", 1, 7, "u", 2);
        script.wait(14).acked("p", 1, 7, Stage::PubComp)
    };
    let table: Vec<(_, _, &[_])> = vec![
        ("within the longer bound", puback(suspended(2), "t", 14), &[]),
        ("beyond the longer bound", puback(suspended(2), "t", 15), &[Slow]),
        ("another topic", puback(suspended(2), "u", 6), &[Slow]),
        ("another node", puback(suspended(3), "t", 6), &[Slow]),
        ("a persistent session", puback(publisher(subscriber(60), 0).ready(2, false), "t", 6), &[Slow]),
        ("ordered behind it", behind(0), &[]),
        ("far behind it", behind(3), &[Slow]),
        ("in an outbox", pubcomp(60), &[Slow]),
        ("not in an outbox", pubcomp(0), &[Slow]),
    ];
    assert_verdicts(&CheckOptions::default(), table);
}

#[test]
fn an_outbox_delivers_in_time_to_a_witness_on_a_ready_node() {
    let witness = cluster().connect("s", 1, true, 0).event("s", 1, EventKind::Witness { node: 2 });
    let subscribed = witness.connack("s", 1, false).subscribed("s", 1, "#").with_will("p", 1, 9, 0, 60);
    let probe = subscribed.event("p", 1, EventKind::Probe { node: 1 }).connack("p", 1, false);
    let message = |unready, seconds| {
        let published = probe.clone().ready(unready, false).published_qos_2("p", 7, "t");
        published.wait(seconds).received("s", 1, 7, "t")
    };
    let will = |unready, seconds| {
        probe.clone().ready(unready, false).lost("p", 1).wait(seconds).received("s", 1, 9, "w")
    };
    let table: Vec<(_, _, &[_])> = vec![
        ("a timely message", message(3, 4), &[]),
        ("a late message", message(3, 6), &[Slow]),
        ("the node of the witness is not ready", message(2, 6), &[]),
        ("a timely will", will(3, 4), &[]),
        ("a late will", will(3, 6), &[Slow]),
        ("the node of the will's client is not ready", will(1, 6), &[]),
    ];
    assert_verdicts(&CheckOptions::default(), table);
}

/// Returns a history in which `s` subscribes to the will of the witness `w`.
fn witnessed() -> Script {
    let script = cluster().transient("s", 1).subscribed("s", 1, "w").with_will("w", 1, 9, 0, 0);
    script.event("w", 1, EventKind::Witness { node: 1 }).connack("w", 1, false)
}

#[test]
fn a_short_interruption_closes_no_connection_and_publishes_no_will() {
    let after = |impairment, seconds| witnessed().fault(impairment, seconds);
    let table: Vec<(_, _, &[_])> = vec![
        ("survived", after(OUTAGE, 9), &[]),
        ("left by itself", after(OUTAGE, 9).disconnected("w", 1), &[]),
        ("closed without a fault", witnessed().lost("w", 1), &[Closed]),
        ("closed after it", after(OUTAGE, 9).lost("w", 1), &[Closed]),
        ("closed during it", witnessed().impaired(MINORITY).lost("w", 1).wait(9).repaired(), &[Closed]),
        ("will published", after(MINORITY, 9).received("s", 1, 9, "w"), &[WillWrong]),
        ("a long interruption", after(OUTAGE, 10).lost("w", 1).wait(60).received("s", 1, 9, "w"), &[]),
        ("long after a long interruption", after(OUTAGE, 10).wait(16).lost("w", 1), &[Closed]),
        ("before a long interruption", witnessed().lost("w", 1).fault(OUTAGE, 10), &[Closed]),
        ("a crash", after(CRASH, 1).lost("w", 1).received("s", 1, 9, "w"), &[]),
        ("flapping", after(MINORITY, 4).wait(4).fault(MINORITY, 1).lost("w", 1), &[]),
        ("two separate ones", after(MINORITY, 4).wait(5).fault(MINORITY, 4).lost("w", 1), &[Closed]),
    ];
    assert_verdicts(&CheckOptions::default(), table);
}

#[test]
fn a_single_node_keeps_its_connections_through_any_interruption() {
    let table: Vec<(_, _, &[_])> = vec![
        ("a long pause", witnessed().fault(OUTAGE, 60).lost("w", 1), &[Closed]),
        ("two pauses", witnessed().fault(OUTAGE, 3).fault(OUTAGE, 3).received("s", 1, 9, "w"), &[WillWrong]),
        ("a crash", witnessed().fault(CRASH, 1).lost("w", 1), &[]),
    ];
    assert_verdicts(&CheckOptions { is_single_node: true, ..CheckOptions::default() }, table);
}

#[test]
fn a_fault_postpones_the_will_delay_only_while_the_loss_can_go_unnoticed() {
    let reconnected = |impairment, fault_s, later_s| {
        let script = cluster().transient("s", 1).subscribed("s", 1, "w").with_will("c", 1, 9, 4, 3_600);
        let script = script.connack("c", 1, false).impaired(impairment).lost("c", 1).wait(fault_s).repaired();
        script.wait(later_s).durable("c", 2, true).wait(30).drained("s", 1)
    };
    reconnected(OUTAGE, 60, 0).passes();
    reconnected(OUTAGE, 60, 21).fails(Guarantee::P6, WillMissed, 9);
    reconnected(MINORITY, 25, 0).passes();
    reconnected(MINORITY, 60, 0).fails(Guarantee::P6, WillMissed, 9);
}

#[test]
fn most_nodes_stay_ready_within_the_limit_of_the_fault() {
    let limited = Impairment { max_unready: Some(Duration::from_secs(5)), ..MINORITY };
    let one = || cluster().impaired(limited).ready(1, false);
    let most = || one().ready(2, false);
    let table: Vec<(_, _, &[_])> = vec![
        ("one node", one().wait(9).repaired(), &[]),
        ("most nodes", most().wait(6).repaired(), &[Unready]),
        ("briefly, twice", most().wait(4).ready(2, true).ready(3, false).wait(4).repaired(), &[]),
        ("after the repair", most().wait(4).repaired().wait(4).ready(2, true), &[]),
        ("no limit", most().fault(OUTAGE, 9), &[]),
    ];
    assert_verdicts(&CheckOptions::default(), table);
}

#[test]
fn a_slow_majority_completes_requests_within_the_limit_of_the_fault() {
    let slow = Impairment { max_wait: Some(Duration::from_secs(15)), ..OUTAGE };
    let connects = |script: Script, seconds| script.probe("p", 1, 0).wait(seconds).connack("p", 1, false);
    let table: Vec<(_, _, &[_])> = vec![
        ("in time", connects(cluster().impaired(slow), 14), &[]),
        ("late", connects(cluster().impaired(slow), 16), &[Slow]),
        ("during a later fault", connects(cluster().fault(slow, 1).impaired(OUTAGE), 16), &[]),
    ];
    assert_verdicts(&CheckOptions::default(), table);
}
