//! Alarms, which appear in the status of a node and in the report of the cluster.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A condition that needs the attention of an operator.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Alarm {
    /// The name, as in the metric `zwerm_alarm`.
    pub name: String,
    /// How urgent it is.
    pub severity: Severity,
    /// The name of the node that it concerns, or `null` if it concerns the cluster.
    pub node: Option<String>,
    /// The name of the connector that it concerns, if there is exactly one.
    pub connector: Option<String>,
    /// When the condition was first seen.
    pub since_ms: u64,
    /// What is wrong.
    pub message: String,
    /// What to do.
    pub remedy: String,
    /// The section of the manual that describes it, relative to the `docs` directory.
    pub docs: String,
}

impl Alarm {
    /// Sorts alarms by severity and name, most severe first. An alarm that several nodes raise is kept once, with its
    /// earliest start.
    pub fn merge(alarms: impl IntoIterator<Item = Self>) -> Vec<Self> {
        fn identity(alarm: &Alarm) -> impl Ord {
            (std::cmp::Reverse(alarm.severity), &alarm.name, &alarm.node, &alarm.message)
        }
        let mut alarms: Vec<Self> = alarms.into_iter().collect();
        alarms.sort_by(|a, b| identity(a).cmp(&identity(b)).then(a.since_ms.cmp(&b.since_ms)));
        alarms.dedup_by(|a, b| identity(a).cmp(&identity(b)).is_eq());
        alarms
    }
}

/// An alarm that has ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PastAlarm {
    /// The alarm as it was last seen at its highest severity.
    #[serde(flatten)]
    pub alarm: Alarm,
    /// When the condition was first seen to be gone.
    pub ended_ms: u64,
}

/// How urgent an alarm is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// It needs attention soon.
    Warning,
    /// Clients are affected, or data is at risk.
    Critical,
}
