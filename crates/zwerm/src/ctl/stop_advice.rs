//! Decides from the status of a drained node whether stopping it would cost a Raft group its quorum.
//!
//! A drained node still votes, so having no clients does not make it dispensable. Start at [`StopAdvice::of`].

use std::collections::BTreeSet;

use serde::Serialize;
use zwerm_api_types::{NodeId, NodeRow, NodeState, NodeStatus};

/// A group with fewer voters needs all of them for its quorum.
const MIN_VOTERS: usize = 3;

/// Whether a node can be stopped. Its fields are part of the output of `zwerm ctl node drain --json`.
#[derive(Debug, Serialize)]
pub(super) struct StopAdvice {
    safe_to_stop: bool,
    /// Why the node is needed. Each reason includes its remedy.
    stop_blockers: Vec<String>,
}

impl StopAdvice {
    /// Checks the groups in which the node with this status votes. `silent` are the nodes that do not answer.
    pub(super) fn of(status: &NodeStatus, silent: &[NodeId]) -> Self {
        let own = status.node.id;
        let absence_of =
            |id: &NodeId| absence(status.nodes.iter().find(|node| node.id == *id)?, silent.contains(id));
        let mut absences = BTreeSet::new();
        let mut has_too_few_voters = false;
        for group in status.groups.iter().filter(|group| group.voters.contains(&own)) {
            let others = group.voters.iter().filter(|id| **id != own);
            let absent: Vec<String> = others.filter_map(absence_of).collect();
            let staying = group.voters.len() - 1 - absent.len();
            if staying <= group.voters.len() / 2 {
                has_too_few_voters |= group.voters.len() < MIN_VOTERS;
                absences.extend(absent);
            }
        }
        let mut blockers = Vec::from_iter(absences);
        if has_too_few_voters {
            blockers.push(
                "some of its Raft groups have fewer than three voters; add nodes or raise the replication factor, \
                 or plan for an outage"
                    .to_owned(),
            );
        }
        // A node that is cut off still lists the others as up.
        if blockers.is_empty() && status.shards.unavailable > 0 {
            blockers
                .push("it reports shards without a quorum; find the cause with `zwerm status`".to_owned());
        }
        Self { safe_to_stop: blockers.is_empty(), stop_blockers: blockers }
    }

    /// Returns the lines that tell the operator what to do with the drained node `name`.
    pub(super) fn text(&self, name: &str) -> String {
        let undrain = format!("`zwerm ctl node undrain {name}`");
        if self.safe_to_stop {
            return format!("{name} is drained: stop it, or accept clients again with {undrain}\n");
        }
        let blockers: String = self.stop_blockers.iter().map(|blocker| format!("  {blocker}\n")).collect();
        format!(
            "{name} is drained, but is still needed for a quorum, so keep it running:\n{blockers}\
             Repeat this command to check again, or accept clients again with {undrain}\n"
        )
    }
}

/// Returns why a quorum cannot rely on a node, with the remedy.
fn absence(node: &NodeRow, is_silent: bool) -> Option<String> {
    let name = &node.name;
    let reason = if node.state == NodeState::Down {
        format!("is down; restart it, or remove it with `zwerm ctl node remove {name}` if it will not return")
    } else if node.suspended {
        let cause = node.last_suspension.as_ref().map(|last| format!(" because {}", last.cause()));
        format!("is suspended{}; repair the fault, and wait until it has resumed", cause.unwrap_or_default())
    } else if node.damaged {
        "has damaged storage; wait until it has been rebuilt".to_owned()
    } else if node.draining {
        format!("is drained or shutting down; wait until it is back, or run `zwerm ctl node undrain {name}`")
    } else if is_silent {
        "does not answer; find the cause with `zwerm status`".to_owned()
    } else {
        return None;
    };
    Some(format!("{name} {reason}"))
}

#[cfg(test)]
mod tests {
    use zwerm_api_types::{Suspension, Symptom};

    use super::*;
    use crate::status::report::tests::status;

    /// Returns the status of the drained node-1 in a healthy cluster of five nodes, whose groups have these voters.
    fn drained(voters: &[u64]) -> NodeStatus {
        let mut status = status(1).known;
        let first = status.nodes[0].clone();
        let member = |id| NodeRow { id: NodeId(id), name: format!("node-{id}"), ..first.clone() };
        status.nodes = (1..=5).map(member).collect();
        status.nodes[0].draining = true;
        for group in &mut status.groups {
            group.voters = voters.iter().copied().map(NodeId).collect();
        }
        status
    }

    #[test]
    fn a_node_is_needed_if_the_other_voters_of_a_group_are_no_majority() {
        for (voters, down, expected) in [
            (&[1, 2, 3][..], &[][..], &[][..]),
            (&[1, 2, 3], &[3], &["node-3 is down"][..]),
            (&[1, 2, 3], &[4, 5], &[]),
            (&[2, 3, 4], &[2], &[]),
            (&[1, 2, 3, 4], &[4], &["node-4 is down"]),
            (&[1, 2, 3, 4, 5], &[3], &[]),
            (&[1, 2, 3, 4, 5], &[3, 5], &["node-3 is down", "node-5 is down"]),
            (&[1, 2], &[], &["some of its Raft groups have fewer than three voters"]),
            (&[1], &[], &["some of its Raft groups have fewer than three voters"]),
        ] {
            let mut status = drained(voters);
            for id in down {
                status.nodes[id - 1].state = NodeState::Down;
            }
            let advice = StopAdvice::of(&status, &[]);
            let found: Vec<_> = advice.stop_blockers.iter().filter_map(|it| it.split(';').next()).collect();
            assert_eq!(found, expected, "voters {voters:?}, down {down:?}");
            assert_eq!(advice.text("node-1").contains("stop it"), expected.is_empty());
        }
    }

    #[test]
    fn a_voter_that_is_up_may_not_count() {
        let text = |change: fn(&mut NodeStatus)| {
            let mut status = drained(&[1, 2, 3]);
            change(&mut status);
            StopAdvice::of(&status, &[]).text("node-1")
        };
        assert!(
            text(|status| status.nodes[1].draining = true).contains("node-2 is drained or shutting down")
        );
        assert!(text(|status| status.nodes[1].damaged = true).contains("node-2 has damaged storage"));
        assert!(text(|status| status.shards.unavailable = 16).contains("shards without a quorum"));
        let silent = StopAdvice::of(&drained(&[1, 2, 3]), &[NodeId(2)]);
        assert!(silent.text("node-1").contains("node-2 does not answer"));
        let suspended = text(|status| {
            status.nodes[2].suspended = true;
            status.nodes[2].last_suspension =
                Some(Suspension { symptom: Symptom::Disk, peer: None, since_ms: 1, previous_ms: None });
        });
        assert_eq!(
            suspended,
            "node-1 is drained, but is still needed for a quorum, so keep it running:\n  \
             node-3 is suspended because its disk stalled; repair the fault, and wait until it has resumed\n\
             Repeat this command to check again, or accept clients again with `zwerm ctl node undrain node-1`\n"
        );
    }
}
