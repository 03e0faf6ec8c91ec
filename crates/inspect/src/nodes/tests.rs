//! Tests of the report of a cluster in states that are hard to produce with real nodes.

use zwerm_admin::Figures;
use zwerm_api_types::{
    Drain, Health, Levels, Missing, MissingReason, NodeId, NodeState, NodeStatus, Readiness, Sessions,
    Symptom, ThisNode, Totals,
};
use zwerm_state_machine::records::Placement;

use super::report::{Answer, Answers};
use crate::alarms::tests::{changed, member, suspend};
use crate::alarms::{NodeCondition, evaluate};

fn answer(id: u64, node: NodeCondition) -> Answer {
    let node = NodeCondition { name: member(id).name, ..node };
    let status = NodeStatus {
        alarms: evaluate(&node),
        cluster_id: Some("c".into()),
        version: String::new(),
        node: ThisNode { id: NodeId(id), name: node.name, incarnation: 1, uptime_s: 0 },
        readiness: Readiness::from_reasons(vec!["it waits for 2 more nodes".into()]),
        drain: Drain::default(),
        levels: Levels::default(),
        replicas: 3,
        shards: node.availability.shards,
        zones: node.availability.zones,
        nodes: node.availability.nodes,
        groups: Vec::new(),
        sessions: Sessions::default(),
        totals: Totals::default(),
        storage: node.storage,
        problems: Vec::new(),
    };
    Answer { status, figures: Figures::default() }
}

fn healthy(id: u64) -> Answer {
    answer(id, changed(|_| {}))
}

fn cut_off(id: u64) -> Answer {
    answer(id, changed(|node| (node.observed.is_cut_off, node.availability.shards.unavailable) = (true, 16)))
}

/// Returns the health, the summary and the names of the alarms, as the first of the responding nodes reports them.
fn report(replies: Vec<Answer>, missing: &[(u64, MissingReason)]) -> (Health, String, String) {
    let missing = missing.iter().map(|(id, reason)| Missing {
        name: member(*id).name,
        node: Some(NodeId(*id)),
        reason: *reason,
        message: String::new(),
    });
    let placement = (0..16).map(|shard| Placement { shard, voters: vec![1, 2, 3], ..Placement::default() });
    let own = replies[0].status.clone();
    let placement = placement.collect();
    let missing = missing.collect();
    let report = Answers { own, placement, now_ms: u64::MAX, replies, missing }.report();
    let names: Vec<&str> = report.alarms.iter().map(|alarm| alarm.name.as_str()).collect();
    (report.health, report.summary.clone(), names.join(" "))
}

#[test]
fn older_and_busy_nodes_are_up() {
    let found = report(vec![healthy(1)], &[(2, MissingReason::OlderVersion), (3, MissingReason::Busy)]);
    assert_eq!(found, (Health::Healthy, "All 3 nodes are up.".into(), String::new()));
}

#[test]
fn a_node_that_does_not_respond_is_reported_before_it_is_declared_down() {
    let summary = "node-3 does not respond. One more failure would make 16 of 16 shards unavailable.";
    assert_eq!(
        report(vec![healthy(1), healthy(2)], &[(3, MissingReason::Unreachable)]),
        (Health::Warning, summary.into(), "node_down shard_at_min_quorum".into())
    );
    let (_, summary, _) = report(vec![healthy(1)], &[2, 3].map(|id| (id, MissingReason::Unreachable)));
    assert_eq!(
        summary,
        "node-2 and node-3 do not respond. The cluster has lost its quorum and serves no clients."
    );
}

#[test]
fn a_suspended_node_is_not_down_but_leaves_no_node_to_spare() {
    let node = changed(|node| suspend(node, Symptom::Disk));
    let answers = |count| (1..=count).map(|id| answer(id, node.clone())).collect();
    let summary = "node-3 is suspended because its disk stalled. One more failure would make 16 of 16 shards \
                   unavailable.";
    let expected = (Health::Warning, summary.into(), "node_suspended shard_at_min_quorum".into());
    assert_eq!(report(answers(3), &[]), expected);
    assert_eq!(report(answers(2), &[(3, MissingReason::Unreachable)]), expected);
}

#[test]
fn one_node_without_a_lease_is_not_an_outage_but_all_are() {
    let summary = "All 3 nodes are up. node-3 cannot reach a quorum of the cluster and serves no clients.";
    assert_eq!(
        report(vec![healthy(1), healthy(2), cut_off(3)], &[]),
        (Health::Critical, summary.into(), "quorum_lost".into())
    );
    let summary = "All 3 nodes are up. The cluster has lost its quorum and serves no clients.";
    assert_eq!(
        report((1..=3).map(cut_off).collect(), &[]),
        (Health::Critical, summary.into(), "quorum_lost shard_unavailable".into())
    );
}

#[test]
fn a_critical_alarm_is_summarized_before_a_warning_about_the_quorum() {
    let node = changed(|node| {
        node.availability.nodes[2].state = NodeState::Down;
        node.availability.shards.unavailable = 2;
    });
    let (_, summary, _) = report(vec![answer(1, node.clone()), answer(2, node)], &[(3, MissingReason::Down)]);
    assert_eq!(summary, "node-3 is down. 2 of 16 shards are unavailable.");
}

#[test]
fn a_node_without_a_cluster_says_what_it_waits_for() {
    let (health, summary, _) = report(vec![answer(1, changed(|node| node.availability.nodes.clear()))], &[]);
    assert_eq!(
        (health, summary.as_str()),
        (Health::Critical, "node-1 is not in a cluster yet: it waits for 2 more nodes.")
    );
}
