//! `zwerm status --check`: decides whether a cluster is healthy. Start at [`Verdict::of`].

use std::cmp::Reverse;

use clap::ValueEnum;
use serde::Serialize;
use zwerm_api_types::{Health, NodeId, Severity};
use zwerm_terminal::one_line;

use super::report::Report;

/// The lowest severity that fails the check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Threshold {
    Warning,
    Critical,
}

#[derive(Debug, Serialize)]
struct Problem {
    severity: Severity,
    message: String,
}

/// The health of a cluster, with its problems in the order of their severity.
#[derive(Debug, Serialize)]
pub(super) struct Verdict {
    health: Health,
    problems: Vec<Problem>,
}

impl Verdict {
    /// Alarms take some seconds to be raised, so this also judges by which nodes respond and are ready.
    pub(super) fn of(report: &Report) -> Self {
        let mut problems = Vec::new();
        let mut add = |severity, message| problems.push(Problem { severity, message });
        for alarm in &report.alarms {
            add(alarm.severity, format!("{} ({})", alarm.message, alarm.name));
        }
        for node in &report.nodes {
            match node.status.as_ref().map(|status| &status.known.readiness) {
                None => add(Severity::Warning, format!("{} does not respond.", node.name)),
                Some(readiness) if readiness.ready => {}
                Some(readiness) => add(
                    Severity::Warning,
                    format!("{} is not ready: {}.", node.name, readiness.reasons.join(", ")),
                ),
            }
        }
        let responds = |id: &&NodeId| report.answers().any(|status| status.known.node.id == **id);
        let lacks_quorum = |voters: &[NodeId]| {
            !voters.is_empty() && 2 * voters.iter().filter(responds).count() <= voters.len()
        };
        if report.groups.iter().any(|group| lacks_quorum(&group.voters)) {
            add(Severity::Critical, "Too few nodes respond for a quorum.".to_owned());
        } else if !report.answers().any(|status| status.known.readiness.ready) {
            add(Severity::Critical, "No node is ready for clients.".to_owned());
        }
        problems.sort_by_key(|problem| Reverse(problem.severity));
        let health = match problems.first().map(|problem| problem.severity) {
            None => Health::Healthy,
            Some(Severity::Warning) => Health::Warning,
            Some(Severity::Critical) => Health::Critical,
        };
        Self { health, problems }
    }

    pub(super) fn passes(&self, threshold: Threshold) -> bool {
        matches!((self.health, threshold), (Health::Healthy, _) | (Health::Warning, Threshold::Critical))
    }

    pub(super) fn describe(&self) -> String {
        if self.problems.is_empty() {
            return "OK: all nodes are ready, and no alarm is active.\n".to_owned();
        }
        let line = |problem: &Problem| {
            let severity = if problem.severity == Severity::Critical { "CRITICAL" } else { "WARNING" };
            format!("{severity}: {}\n", one_line(&problem.message))
        };
        self.problems.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::report::tests::status;

    #[test]
    fn silent_nodes_fail_the_check_before_any_alarm_is_raised() {
        // Only the nodes 1 and 2 are voters.
        for (others, expected) in [(&[2, 3][..], [true, true]), (&[2], [false, true]), (&[3], [false, false])]
        {
            let mut report =
                Report::merge(status(1), others.iter().map(|id| (NodeId(*id), Ok(status(*id)))).collect());
            assert!(!Verdict::of(&report).passes(Threshold::Warning));
            report.alarms.clear();
            let verdict = Verdict::of(&report);
            assert_eq!(
                [Threshold::Warning, Threshold::Critical].map(|least| verdict.passes(least)),
                expected,
                "{verdict:?}"
            );
        }
    }
}
