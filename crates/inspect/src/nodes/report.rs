//! Combines the answers of the nodes into the report of the cluster. It performs no I/O.
//!
//! A node that does not respond counts as failed, because the control group cannot declare nodes down once it has lost
//! its quorum. Start at [`Answers::report`].

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use zwerm_admin::Figures;
use zwerm_api_types::{
    Alarm, ClusterReport, ClusterTotals, GroupRow, GroupState, Health, Missing, MissingReason, NodeId,
    NodeReport, NodeRow, NodeState, NodeStatus, Rates, ReplicaReport, Severity, ShardReport, Shards, Status,
    VoterRole,
};
use zwerm_runtime::HistogramSnapshot;
use zwerm_state_machine::records::Placement;

use super::summary::summary;
use crate::alarms::Availability;
use crate::alarms::kinds::{
    NODE_DOWN, NODE_SUSPENDED, QUORUM_LOST, SHARD_AT_MIN_QUORUM, SHARD_UNAVAILABLE, ZONE_DEPENDENCY,
};

/// What one node says about itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Answer {
    #[serde(serialize_with = "zwerm_admin::serialize_with_old_names")]
    pub(super) status: NodeStatus,
    pub(super) figures: Figures,
}

impl Answer {
    fn is_cut_off(&self) -> bool {
        self.status.alarms.iter().any(|alarm| alarm.name == QUORUM_LOST.name)
    }
}

/// Everything that a report is made of.
#[derive(Debug)]
pub(super) struct Answers {
    /// The status of the node that makes the report.
    pub(super) own: NodeStatus,
    /// The replicas of each shard, according to that node.
    pub(super) placement: Vec<Placement>,
    pub(super) now_ms: u64,
    /// The answers, including its own.
    pub(super) replies: Vec<Answer>,
    pub(super) missing: Vec<Missing>,
}

impl Answers {
    pub(super) fn report(&self) -> ClusterReport {
        let availability = self.availability();
        let alarms = self.alarms(&availability);
        let views = GroupRow::newest_views(self.replies.iter().flat_map(|answer| &answer.status.groups));
        let (health, summary) = if self.own.nodes.is_empty() {
            let reasons = self.own.readiness.reasons.join(", ");
            (Health::Critical, format!("{} is not in a cluster yet: {reasons}.", self.own.node.name))
        } else {
            (health(&alarms), summary(&availability, &alarms))
        };
        let mut nodes: Vec<NodeReport> = self.own.nodes.iter().map(|node| self.node(node)).collect();
        nodes.sort_by(|a, b| (&a.node.name, a.node.id).cmp(&(&b.node.name, b.node.id)));
        ClusterReport {
            cluster_id: self.own.cluster_id.clone(),
            served_by: self.own.node.name.clone(),
            now_ms: self.now_ms,
            health,
            summary,
            levels: self.own.levels.clone(),
            replicas: self.own.replicas,
            quorum: availability.shards,
            totals: self.totals(&views),
            rates: self.rates(),
            nodes,
            shards: self.groups(&views),
            alarms,
            missing: self.missing.iter().cloned().chain(self.missing_shards(&views)).collect(),
        }
    }

    /// Returns the other nodes that did not respond. One that is busy or runs an older version did.
    fn unresponsive(&self) -> impl Iterator<Item = NodeId> {
        let is_silent =
            |missing: &&Missing| matches!(missing.reason, MissingReason::Down | MissingReason::Unreachable);
        self.missing
            .iter()
            .filter(is_silent)
            .filter_map(|missing| missing.node)
            .filter(|id| *id != self.own.node.id)
    }

    /// Returns how many more voters of a group may fail, or `None` if it has lost its quorum. A suspended node that
    /// responds still votes, but the group must not rely on it.
    fn margin(&self, voters: &[u64]) -> Option<usize> {
        let votes = |node: &&NodeRow| {
            voters.contains(&node.id.0)
                && node.state == NodeState::Up
                && self.unresponsive().all(|silent| silent != node.id)
        };
        let voting = self.own.nodes.iter().filter(votes);
        let margin = voting.clone().count().checked_sub(voters.len() / 2 + 1)?;
        Some(margin.saturating_sub(voting.filter(|node| node.suspended).count()))
    }

    fn control_members(&self, is_voter: bool) -> Vec<u64> {
        let members = self.own.nodes.iter().filter(|node| (node.role != VoterRole::Learner) == is_voter);
        members.map(|node| node.id.0).collect()
    }

    fn availability(&self) -> Availability {
        let unresponsive: Vec<NodeId> = self.unresponsive().collect();
        let voters = self.control_members(true);
        let are_all_cut_off =
            self.replies.iter().all(Answer::is_cut_off) && unresponsive.len() == self.missing.len();
        let is_quorum_lost = !voters.is_empty() && (self.margin(&voters).is_none() || are_all_cut_off);
        let mut shards = Shards { all: self.own.shards.all, ..Shards::default() };
        for placement in &self.placement {
            let margin = self.margin(&placement.voters).filter(|_| !is_quorum_lost);
            shards.unavailable += u32::from(margin.is_none());
            shards.one_failure_away += u32::from(margin == Some(0));
        }
        // A shard can also lack a leader although its nodes are up, which only they can see.
        let reported = self.replies.iter().filter(|answer| !answer.is_cut_off());
        shards.unavailable =
            reported.map(|answer| answer.status.shards.unavailable).fold(shards.unavailable, u32::max);
        Availability {
            nodes: self.own.nodes.clone(),
            zones: self.own.zones.clone(),
            unresponsive,
            is_quorum_lost,
            replicas: self.own.replicas,
            shards,
        }
    }

    /// Returns the alarms of all nodes. Those about the cluster's availability are replaced by current ones.
    fn alarms(&self, availability: &Availability) -> Vec<Alarm> {
        let is_replaced = |alarm: &&Alarm| {
            [
                NODE_DOWN.name,
                NODE_SUSPENDED.name,
                SHARD_UNAVAILABLE.name,
                SHARD_AT_MIN_QUORUM.name,
                ZONE_DEPENDENCY.name,
            ]
            .contains(&alarm.name.as_str())
                || (availability.is_quorum_lost && alarm.name == QUORUM_LOST.name)
        };
        let raised = self.replies.iter().flat_map(|answer| &answer.status.alarms);
        let (replaced, kept): (Vec<&Alarm>, Vec<&Alarm>) = raised.partition(is_replaced);
        let start =
            |name: &str| replaced.iter().filter(|alarm| alarm.name == name).map(|alarm| alarm.since_ms).min();
        let mut current = availability.alarms(self.now_ms);
        for alarm in &mut current {
            // A node that could not be declared down has been silent at least since the quorum was lost.
            let name = if alarm.name == NODE_DOWN.name { QUORUM_LOST.name } else { &alarm.name };
            // A suspension has its own start, whereas `start` covers all nodes.
            if name != NODE_SUSPENDED.name {
                alarm.since_ms = alarm.since_ms.min(start(name).unwrap_or(u64::MAX));
            }
        }
        Alarm::merge(current.into_iter().chain(kept.into_iter().cloned()))
    }

    fn node(&self, node: &NodeRow) -> NodeReport {
        let answer = self.replies.iter().find(|answer| answer.status.node.id == node.id);
        NodeReport {
            node: node.clone(),
            status: answer.map(|answer| Status { known: answer.status.clone(), rates: answer.figures.rates }),
            memory_bytes: answer.and_then(|answer| answer.figures.memory_bytes),
            memory_limit_bytes: answer.and_then(|answer| answer.figures.memory_limit_bytes),
        }
    }

    /// Adds up the nodes, and one view of each shard.
    fn totals(&self, views: &[&GroupRow]) -> ClusterTotals {
        let sum = |of: fn(&GroupRow) -> Option<u64>| views.iter().copied().filter_map(of).sum();
        let mut totals = ClusterTotals {
            persistent_sessions: sum(|view| view.sessions),
            offline_sessions: sum(|view| view.offline),
            retained: sum(|view| view.retained),
            queued_messages: sum(|view| view.queued_messages),
            queued_bytes: sum(|view| view.queued_bytes),
            ..ClusterTotals::default()
        };
        let mut publish_acks = HistogramSnapshot::default();
        for Answer { status, figures } in &self.replies {
            totals.connected += status.sessions.connected;
            totals.subscriptions += status.sessions.subscriptions;
            for (reason, rate) in &figures.drops_per_s {
                *totals.drops_per_s.entry(reason.clone()).or_default() += rate;
            }
            if let Ok(counts) = figures.publish_ack_counts.as_slice().try_into() {
                publish_acks = publish_acks.plus(&HistogramSnapshot { counts, sum_us: 0 });
            }
        }
        ClusterTotals { publish_ack_p99_ms: publish_acks.p99_ms(), ..totals }
    }

    fn rates(&self) -> Rates {
        let sum = |of: fn(&Rates) -> f64| self.replies.iter().map(|answer| of(&answer.figures.rates)).sum();
        Rates {
            connects: sum(|rates| rates.connects),
            messages_in: sum(|rates| rates.messages_in),
            messages_out: sum(|rates| rates.messages_out),
            messages_dropped: sum(|rates| rates.messages_dropped),
            bytes_in: sum(|rates| rates.bytes_in),
            bytes_out: sum(|rates| rates.bytes_out),
        }
    }

    fn groups(&self, views: &[&GroupRow]) -> Vec<ShardReport> {
        let view = |shard: Option<u32>| views.iter().copied().find(|view| view.shard() == shard);
        let voters = self.control_members(true);
        let learners = self.control_members(false);
        let control =
            (!voters.is_empty()).then(|| self.group("control".to_owned(), &voters, &learners, view(None)));
        let shards = self.placement.iter().map(|Placement { shard, voters, next, .. }| ShardReport {
            moving: !next.is_empty(),
            ..self.group(format!("shard-{shard}"), voters, next, view(Some(*shard)))
        });
        control.into_iter().chain(shards).collect()
    }

    fn group(&self, group: String, voters: &[u64], others: &[u64], view: Option<&GroupRow>) -> ShardReport {
        // A leader that has lost its followers does not know that it is no longer one.
        let view = view.filter(|view| view.state == GroupState::Leader && self.margin(voters).is_some());
        let leader = view.and_then(|view| view.leader);
        let replica = |node: NodeId| {
            let lag =
                view.and_then(|view| view.lag.iter().find(|lag| lag.node == node)).map(|lag| lag.entries);
            ReplicaReport {
                node,
                voter: voters.contains(&node.0),
                lag: if leader == Some(node) { Some(0) } else { lag },
            }
        };
        let members: BTreeSet<NodeId> = voters.iter().chain(others).copied().map(NodeId).collect();
        ShardReport { group, leader, replicas: members.into_iter().map(replica).collect(), moving: false }
    }

    /// Returns the shards that no responding node hosts.
    fn missing_shards(&self, views: &[&GroupRow]) -> Vec<Missing> {
        let seen: BTreeSet<u32> = views.iter().filter_map(|view| view.shard()).collect();
        let missing = |Placement { shard, .. }: &Placement| Missing {
            name: format!("shard-{shard}"),
            node: None,
            reason: MissingReason::Unreachable,
            message: format!("No replica of shard-{shard} responded, so the totals do not include it."),
        };
        self.placement.iter().filter(|placement| !seen.contains(&placement.shard)).map(missing).collect()
    }
}

fn health(alarms: &[Alarm]) -> Health {
    match alarms.iter().map(|alarm| alarm.severity).max() {
        None => Health::Healthy,
        Some(Severity::Warning) => Health::Warning,
        Some(Severity::Critical) => Health::Critical,
    }
}
