//! Feature level enforcement: keeps a node out of a cluster whose feature level it does not support.
//!
//! `level.rs` in `state-machine` defines the levels and what each command requires. An unsupported binary is stopped by
//! the first of four checks: its own volume at startup, the introductions of members, the members' rejection of its
//! calls, and finally [`FeatureGate`], which prevents it from applying a command that it does not support.
//! `cluster_settings.rs` raises the level. Start at [`FeatureGate`].
//!
//! # An older binary must never diverge from the others
//!
//! * Until all nodes support level 2, the control group may contain binaries that drop level 2 fields and write
//!   snapshots without them. No decision depends on such a field while the level is 1: the command that raises the
//!   level carries its own evidence, and is validated by IDs and incarnations alone. A node that still has the named
//!   incarnation cannot have been restarted with another binary.
//! * The leader stamps every log entry with the level that it requires. A replica that meets an entry above its own
//!   level, even a known command with only a new field, stops before applying it, and its node exits. The right binary
//!   fixes a stopped node, but nothing fixes diverged state.
//! * The level is written to the volume shortly after it rises, so none of the four checks is redundant.

use std::sync::{Arc, OnceLock};

use thiserror::Error;
use tokio_util::sync::CancellationToken;
use zwerm_peers::proto::NodeInfo;
use zwerm_state_machine::Control;
use zwerm_state_machine::level::{
    DEFAULT_REPLICAS, Level, Levels, NEWEST, REPLICAS, level_from_wire, replicas_from_wire,
};

/// Why this binary cannot take part in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LevelError {
    /// The cluster's feature level is newer than this node supports.
    #[error(
        "the cluster is at feature level {cluster}, but this node supports at most {newest}: {}",
        remedy(*.newest)
    )]
    TooOld {
        /// The cluster's feature level.
        cluster: Level,
        /// The newest level that this node supports.
        newest: Level,
    },
    /// The cluster's feature level is older than this binary still supports.
    #[error(
        "the cluster is at feature level {cluster}, but this version of zwerm requires at least {oldest}: first run \
         an intermediate version on all nodes, until `zwerm status` shows a higher feature level"
    )]
    TooNew {
        /// The cluster's feature level.
        cluster: Level,
        /// The oldest level that this node supports.
        oldest: Level,
    },
    /// This binary does not recognize a command.
    #[error(
        "received a command that this version of zwerm does not support: run the same version as the other nodes"
    )]
    Unknown,
}

fn remedy(newest: Level) -> &'static str {
    if newest < NEWEST {
        "cluster.max_level limits it; remove that setting"
    } else {
        "run the same version of zwerm as the other nodes"
    }
}

/// Checks that the cluster's feature level is among the supported `levels`.
pub fn check(levels: Levels, cluster: Level) -> Result<(), LevelError> {
    let Levels { oldest, newest } = levels;
    if levels.supports(cluster) {
        Ok(())
    } else if cluster > newest {
        Err(LevelError::TooOld { cluster, newest })
    } else {
        Err(LevelError::TooNew { cluster, oldest })
    }
}

/// The feature level guard. It shuts the node down at the first unsupported command, because its state would diverge
/// from then on. Cheap to clone.
#[derive(Debug, Clone)]
pub struct FeatureGate {
    levels: Levels,
    first_error: Arc<OnceLock<LevelError>>,
    broken: CancellationToken,
}

impl FeatureGate {
    /// Creates the guard. `broken` is cancelled when a check fails.
    #[must_use]
    pub fn new(levels: Levels, broken: CancellationToken) -> Self {
        Self { levels, first_error: Arc::default(), broken }
    }

    /// Returns the feature levels that this binary supports.
    #[must_use]
    pub fn levels(&self) -> Levels {
        self.levels
    }

    /// Checks that this binary can apply a command, given the level `stamped` by the leader and the level `seen` from
    /// its content (`None` for an unknown command). A failure is also recorded as the reason for shutting down.
    pub fn admit(&self, stamped: u32, seen: Option<Level>) -> Result<(), LevelError> {
        let cluster = level_from_wire(stamped).max(seen.unwrap_or_default());
        let admitted = match check(self.levels, cluster) {
            // A level below the oldest supported one occurs only in old entries, which every version can read.
            Ok(()) | Err(LevelError::TooNew { .. }) => seen.map(drop).ok_or(LevelError::Unknown),
            Err(error) => Err(error),
        };
        admitted.inspect_err(|error| self.fail(error.clone()))
    }

    /// Checks the feature level that a member of this node's cluster reported.
    pub fn check_peer_level(&self, level: Level) {
        if let Err(error) = check(self.levels, level_from_wire(level)) {
            self.fail(error);
        }
    }

    /// Records the error and shuts the node down.
    fn fail(&self, error: LevelError) {
        tracing::error!(%error, "this node is incompatible with its cluster");
        // Only the first reason is kept.
        drop(self.first_error.set(error));
        self.broken.cancel();
    }

    /// Returns the feature level error that is stopping this node, if any.
    #[must_use]
    pub fn error(&self) -> Option<LevelError> {
        self.first_error.get().cloned()
    }
}

/// Returns the initial feature level of a new cluster: the newest that all `nodes` support.
///
/// # Errors
/// Returns a human-readable reason why the nodes cannot form a cluster.
pub(crate) fn initial_level(nodes: &[NodeInfo], replicas: u32) -> Result<Level, String> {
    let lowest = nodes.iter().min_by_key(|node| level_from_wire(node.newest_level));
    let Some(lowest) = lowest else { return Err("no nodes discovered".to_owned()) };
    let level = level_from_wire(lowest.newest_level);
    if let Some(newer) = nodes.iter().find(|node| level_from_wire(node.oldest_level) > level) {
        return Err(format!(
            "node {} supports at most feature level {level}, but node {} requires at least {}: run the same version \
             of zwerm on both",
            lowest.name,
            newer.name,
            level_from_wire(newer.oldest_level)
        ));
    }
    if replicas_from_wire(replicas) != DEFAULT_REPLICAS && level < REPLICAS {
        return Err(format!(
            "cluster.replicas = {replicas} needs feature level {REPLICAS}, but node {} supports at most {level}: \
             upgrade it to this version of zwerm, or remove cluster.replicas and set the replication factor later \
             (`zwerm ctl cluster replicas`)",
            lowest.name
        ));
    }
    Ok(level)
}

/// A command requires a feature level that the cluster has not reached.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("feature level {needed} is required, but the cluster is at level {level}: {}", describe_blockers(.blocked_by))]
pub struct LevelTooLow {
    /// The level that the command requires.
    pub needed: Level,
    /// The cluster's current level.
    pub level: Level,
    /// The names of the nodes that block the upgrade. If empty, the level is about to rise.
    pub blocked_by: Vec<String>,
}

fn describe_blockers(nodes: &[String]) -> String {
    match nodes {
        [] => "the level is about to be raised; try again".to_owned(),
        [node] => {
            format!(
                "node {node} does not support it; upgrade the node, or remove it if it is permanently down"
            )
        }
        nodes => format!("nodes {} do not support it; upgrade them", nodes.join(", ")),
    }
}

impl LevelTooLow {
    /// Checks that the cluster has reached the level `needed`.
    pub fn check(control: &Control, needed: Level) -> Result<(), Self> {
        if control.level() >= needed { Ok(()) } else { Err(Self::now(control, needed)) }
    }

    pub(crate) fn now(control: &Control, needed: Level) -> Self {
        Self { needed, level: control.level(), blocked_by: blocking_nodes(control, needed) }
    }
}

/// Returns the sorted names of the members that do not support `level`.
pub fn blocking_nodes(control: &Control, level: Level) -> Vec<String> {
    let mut names: Vec<String> = control.blocking_nodes(level).map(|node| node.name.clone()).collect();
    names.sort_unstable();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gate(newest: Level) -> FeatureGate {
        FeatureGate::new(Levels { oldest: 1, newest }, CancellationToken::new())
    }

    #[test]
    fn unsupported_command_stops_the_node_and_the_first_error_is_kept() {
        let too_old = |cluster| LevelError::TooOld { cluster, newest: 2 };
        for (stamped, seen, refused) in [
            (0, Some(1), None),
            (0, Some(2), None),
            (2, Some(1), None),
            (0, Some(3), Some(too_old(3))),
            // A known command with a field that this binary does not support.
            (3, Some(1), Some(too_old(3))),
            (3, None, Some(too_old(3))),
            (0, None, Some(LevelError::Unknown)),
        ] {
            let ceiling = gate(2);
            assert_eq!(ceiling.admit(stamped, seen).err(), refused, "{stamped} {seen:?}");
            assert_eq!(ceiling.broken.is_cancelled(), refused.is_some());
            ceiling.check_peer_level(9);
            assert_eq!(ceiling.error(), Some(refused.unwrap_or(too_old(9))));
        }
        assert_eq!(gate(2).error(), None);
    }

    #[test]
    fn new_cluster_starts_at_the_highest_common_level() {
        let node = |name: &str, oldest_level, newest_level| NodeInfo {
            name: name.into(),
            oldest_level,
            newest_level,
            ..NodeInfo::default()
        };
        let before = node("before", 0, 0);
        let now = node("now", 1, 2);
        let later = node("later", 2, 3);
        for (nodes, replicas, level) in [
            (vec![before.clone(), now.clone()], 3, Ok(1)),
            (vec![now.clone(), later.clone()], 5, Ok(2)),
            (vec![later.clone()], 1, Ok(3)),
            (
                vec![now, before.clone()],
                5,
                Err("cluster.replicas = 5 needs feature level 2, but node before"),
            ),
            (vec![before, later], 3, Err("node before supports at most feature level 1, but node later")),
        ] {
            match (initial_level(&nodes, replicas), level) {
                (Ok(found), Ok(level)) => assert_eq!(found, level),
                (Err(why), Err(wanted)) => assert!(why.starts_with(wanted), "{why}"),
                (found, wanted) => panic!("expected {wanted:?}, found {found:?}"),
            }
        }
    }

    #[test]
    fn errors_state_the_remedy() {
        let message = |error: &dyn std::error::Error| error.to_string();
        let low = |names: &[&str]| LevelTooLow {
            needed: 2,
            level: 1,
            blocked_by: names.iter().map(ToString::to_string).collect(),
        };
        for (text, wanted) in [
            (message(&check(Levels { oldest: 1, newest: 1 }, 2).unwrap_err()), "cluster.max_level limits it"),
            (
                message(&check(Levels { oldest: 1, newest: NEWEST }, NEWEST + 1).unwrap_err()),
                "the same version of zwerm as the other",
            ),
            (message(&check(Levels { oldest: 3, newest: 4 }, 2).unwrap_err()), "an intermediate version"),
            (message(&low(&["n1"])), "the cluster is at level 1: node n1 does not support it"),
            (message(&low(&["n1", "n2"])), "nodes n1, n2 do not support it"),
            (message(&low(&[])), "about to be raised"),
        ] {
            assert!(text.contains(wanted), "{text}");
        }
    }
}
