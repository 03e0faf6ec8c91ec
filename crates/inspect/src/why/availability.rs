//! The check `nodes`: whether the cluster has its quorum, and whether its nodes and their backends work.

use zwerm_api_types::{Cause, MissingReason};

use super::authorization::REPAIR_THE_BACKEND;
use super::facts::Facts;
use super::finding::{Finding, Weight};
use super::wording::{count, list, quote};

pub(super) const RESTORE_THE_NODE: &str = "Start the node, or repair its network; `zwerm status` shows its state. Give publishers \
    the addresses of several nodes, or of a load balancer, so that they reconnect to another one.";

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::from_iter(quorum(facts));
    findings.extend(suspended(facts));
    if let Some(outage) = outage(facts) {
        let summary = format!(
            "{outage}, and publishers that were connected there publish nothing until they reconnect."
        );
        // If the publisher is named, its own check decides whether the outage is the cause.
        let cause = facts.publisher.is_none().then_some(Cause::NodeDown);
        findings.push(Finding::new(Weight::Background, cause, summary).remedy(RESTORE_THE_NODE));
    }
    let silent = facts.missing_sources().filter(|missing| missing.reason != MissingReason::Down);
    let (names, messages): (Vec<String>, Vec<&str>) =
        silent.map(|missing| (missing.name.clone(), missing.message.as_str())).unzip();
    if !names.is_empty() {
        let summary = format!("{} did not provide data, so a cause may have been missed.", list(&names));
        let finding = Finding::new(Weight::Background, None, summary).detail(messages.join(" "));
        findings.push(finding.remedy("Ask again in a few seconds. If nothing changes, run `zwerm status`."));
    }
    if findings.is_empty() {
        findings.push(Finding::fine("All nodes are up."));
    }
    findings.extend(failing_backend(facts));
    findings
}

fn failing_backend(facts: &Facts) -> Option<Finding> {
    let (_, problem) = facts.backend_problems.first()?;
    let mut nodes: Vec<String> = facts.backend_problems.iter().map(|(node, _)| node.clone()).collect();
    nodes.dedup();
    let summary = format!(
        "{} cannot use a backend for logins or authorization ({problem}), so clients may be unable to connect, \
         subscribe or publish.",
        list(&nodes)
    );
    Some(Finding::new(Weight::Background, Cause::BackendUnavailable, summary).remedy(REPAIR_THE_BACKEND))
}

/// Returns a clause such as `node-3 went down 2 minutes ago`, if any node is down.
pub(super) fn outage(facts: &Facts) -> Option<String> {
    let describe = |(name, since_ms): &(String, u64)| format!("{name} went down {}", facts.ago(*since_ms));
    let nodes: Vec<String> = facts.down_nodes.iter().map(describe).collect();
    (!nodes.is_empty()).then(|| list(&nodes))
}

fn quorum(facts: &Facts) -> Option<Finding> {
    let (weight, summary) = match facts.cluster.unavailable_shards {
        _ if facts.cluster.is_quorum_lost => (
            Weight::Outage,
            "The cluster has lost its quorum and delivers no messages, or the node that answered is partitioned from it. \
             The other checks may be outdated.".to_owned(),
        ),
        0 => return None,
        shards => (
            Weight::Possible,
            format!(
                "There is no quorum for {}. The clients, persistent sessions and retained messages there must wait.",
                count(shards.into(), "shard")
            ),
        ),
    };
    Some(
        Finding::new(weight, Cause::QuorumLost, summary)
            .remedy("Run `zwerm status`, and start or reconnect the nodes that do not respond."),
    )
}

/// Reports that the node of the subscriber or of the publisher is suspended.
fn suspended(facts: &Facts) -> Option<Finding> {
    std::iter::once(&facts.subscriber).chain(&facts.publisher).find_map(|party| {
        let client = &party.detail().filter(|detail| detail.client.connected)?.client;
        let node = client.node.as_ref().filter(|node| facts.cluster.suspended.contains(&node.name))?;
        let summary = format!(
            "{} is connected to {}, which is suspended and moves no messages until it resumes.",
            quote(&party.id),
            node.name
        );
        Some(
            Finding::new(Weight::Stalled, Cause::NodeDown, summary)
                .remedy("`zwerm status` shows why the node is suspended."),
        )
    })
}
