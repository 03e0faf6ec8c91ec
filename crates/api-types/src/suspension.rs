//! Suspensions, which appear in the rows of nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Why the cluster suspended a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Symptom {
    /// It sent no heartbeats: it was paused, had crashed, or could not reach the leader of the control group.
    Silence,
    /// A write or sync of its disk did not complete.
    Disk,
    /// It did not apply the log of the control group.
    Lag,
    /// The link between it and another node was broken.
    Link,
}

impl Symptom {
    /// All symptoms.
    pub const ALL: [Self; 4] = [Self::Silence, Self::Disk, Self::Lag, Self::Link];

    /// Returns the name, as in JSON and in the label of a metric.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Silence => "silence",
            Self::Disk => "disk",
            Self::Lag => "lag",
            Self::Link => "link",
        }
    }
}

/// A suspension of a node, which may have ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Suspension {
    /// The reason.
    pub symptom: Symptom,
    /// The name of the node at the other end of a broken link, unless that node has left the cluster.
    pub peer: Option<String>,
    /// When it began, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// When the suspension before it began, if there was one.
    pub previous_ms: Option<u64>,
}

impl Suspension {
    /// Returns the reason as a clause about the node, such as `its disk stalled`.
    #[must_use]
    pub fn cause(&self) -> String {
        match self.symptom {
            Symptom::Silence => {
                "it stopped sending heartbeats (a pause, a crash or a network fault)".to_owned()
            }
            Symptom::Disk => "its disk stalled".to_owned(),
            Symptom::Lag => "it fell behind the control group".to_owned(),
            Symptom::Link => format!("its link to {} broke", self.peer.as_deref().unwrap_or("another node")),
        }
    }
}
