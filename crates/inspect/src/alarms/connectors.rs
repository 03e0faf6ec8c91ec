//! The alarms about connectors. They contain only names, because the status of a node needs no token.

use std::collections::BTreeSet;

use zwerm_api_types::{Alarm, ConnectorState};
use zwerm_connector_runtime::Connectors;

use super::kinds::{
    CONNECTOR_DEAD_LETTERS, CONNECTOR_FAILING, CONNECTOR_REMOTE_QUEUE_FULL, CONNECTOR_RETAINED_MISMATCH,
};

/// The number of connectors that one alarm names.
const MAX_NAMED: usize = 3;

/// The names of the connectors that need an operator, as far as one node knows.
#[derive(Debug, Clone, Default)]
pub struct FailingConnectors {
    /// Those with a failing worker on the node.
    pub local: BTreeSet<String>,
    /// Those that no node can run.
    pub unplaced: BTreeSet<String>,
    /// Those with dead letters that the node stores.
    pub with_dead_letters: BTreeSet<String>,
    /// The bridges on the node whose retained messages are not synchronized.
    pub unsynchronized: BTreeSet<String>,
    /// The bridges on the node whose remote queue may have overflowed within the last hour.
    pub overflowed: BTreeSet<String>,
}

impl FailingConnectors {
    /// Reads the state of the connectors from local memory.
    #[must_use]
    pub fn of(connectors: &Connectors) -> Self {
        let workers = connectors.local_workers();
        let failing = workers.iter().filter(|worker| worker.state == ConnectorState::Failing);
        let unsynchronized = workers.iter().filter(|worker| worker.retained_problem.is_some());
        let dead_letters = connectors.dead_letter_counts().into_iter().filter(|(_, count)| *count > 0);
        Self {
            local: failing.map(|worker| worker.connector.clone()).collect(),
            unsynchronized: unsynchronized.map(|worker| worker.connector.clone()).collect(),
            overflowed: connectors.with_full_remote_queue().into_iter().collect(),
            unplaced: connectors.unplaced().into_iter().collect(),
            with_dead_letters: dead_letters.map(|(name, _)| name).collect(),
        }
    }

    /// Returns at most three alarms about `node`, and two about the cluster.
    pub(super) fn alarms(&self, node: &str, now_ms: u64) -> impl Iterator<Item = Alarm> {
        let local = subject(&self.local).map(|subject| {
            let verb = if self.local.len() == 1 { "is" } else { "are" };
            CONNECTOR_FAILING.raise(Some(node), now_ms, format!("The {subject} {verb} failing on {node}."))
        });
        let unplaced = subject(&self.unplaced)
            .map(|subject| CONNECTOR_FAILING.raise(None, now_ms, format!("No node can run the {subject}.")));
        let dead_letters = subject(&self.with_dead_letters).map(|subject| {
            CONNECTOR_DEAD_LETTERS.raise(
                None,
                now_ms,
                format!("The {subject} could not deliver some messages."),
            )
        });
        let unsynchronized = subject(&self.unsynchronized).map(|subject| {
            let message = format!("The {subject} on {node} cannot synchronize some retained messages.");
            CONNECTOR_RETAINED_MISMATCH.raise(Some(node), now_ms, message)
        });
        let overflowed = subject(&self.overflowed).map(|subject| {
            let message =
                format!("The {subject} on {node} may have lost inbound messages to a full remote queue.");
            CONNECTOR_REMOTE_QUEUE_FULL.raise(Some(node), now_ms, message)
        });
        [
            (local, &self.local),
            (unplaced, &self.unplaced),
            (dead_letters, &self.with_dead_letters),
            (unsynchronized, &self.unsynchronized),
            (overflowed, &self.overflowed),
        ]
        .into_iter()
        .filter_map(|(alarm, names)| Some(with_names(alarm?, names)))
    }
}

/// Puts the first name into the remedy's command, and records it if it is the only one.
fn with_names(alarm: Alarm, names: &BTreeSet<String>) -> Alarm {
    let Some(first) = names.first() else { return alarm };
    Alarm {
        remedy: alarm.remedy.replace("NAME", first),
        connector: (names.len() == 1).then(|| first.clone()),
        ..alarm
    }
}

/// Returns a phrase such as `connectors a and b`, if there is a name.
fn subject(names: &BTreeSet<String>) -> Option<String> {
    let mut parts: Vec<String> = names.iter().take(MAX_NAMED).cloned().collect();
    parts.extend((names.len() > MAX_NAMED).then(|| format!("{} more", names.len() - MAX_NAMED)));
    Some(match parts.split_last()? {
        (only, []) => format!("connector {only}"),
        (last, others) => format!("connectors {} and {last}", others.join(", ")),
    })
}
