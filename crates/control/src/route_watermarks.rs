//! Route watermarks: the version of each shard's routes that all nodes that are up are known to have applied (P4).
//!
//! Each lease grant carries the index that all nodes have applied ([`Grant::min_applied_index`]). That remains true for nodes
//! that come up later, because a node routes only after applying the entry that marks it as up. A persistent session
//! that resumes after the control leader has crashed therefore does not have to wait for a new barrier. For versions
//! that are not covered here, callers use `barrier.rs`. Start at [`RouteWatermarks::covers`].
//!
//! [`Grant::min_applied_index`]: zwerm_peers::proto::Grant

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use zwerm_state_machine::Control;

/// The maximum number of pending versions per shard. On overflow the oldest is dropped, because newer versions include
/// it.
const MAX_PENDING_VERSIONS: usize = 64;

/// The route watermark of each shard, as known on this node.
#[derive(Debug, Default)]
pub struct RouteWatermarks(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The control index that every node that is up has applied.
    min_applied_index: u64,
    shards: BTreeMap<u32, Versions>,
}

#[derive(Debug, Default)]
struct Versions {
    /// The route version that every node has reached, or 0 if none is known.
    watermark: u64,
    /// Newer versions, as pairs of control index and the route version after that entry.
    pending: VecDeque<(u64, u64)>,
}

impl Versions {
    fn advance(&mut self, min_applied_index: u64) {
        while let Some((index, version)) = self.pending.front().copied() {
            if index > min_applied_index {
                break;
            }
            debug_assert!(version > self.watermark, "a route watermark only advances");
            self.watermark = version;
            self.pending.pop_front();
        }
    }
}

impl RouteWatermarks {
    /// Records the route versions after entry `index` of the control group. Called with each published state.
    pub fn follow(&self, control: &Control, index: u64) {
        let mut state = self.0.lock();
        let min_applied_index = state.min_applied_index;
        for shard in 0..control.shards() {
            let version = control.published(shard).version;
            let versions = state.shards.entry(shard).or_default();
            let newest = versions.pending.back().map_or(versions.watermark, |(_, version)| *version);
            if version > newest {
                debug_assert!(
                    versions.pending.back().is_none_or(|(last, _)| *last <= index),
                    "pending versions are in log order"
                );
                versions.pending.push_back((index, version));
                if versions.pending.len() > MAX_PENDING_VERSIONS {
                    versions.pending.pop_front();
                }
                versions.advance(min_applied_index);
            }
        }
    }

    /// Records that every node that is up has applied the control group up to `min_applied_index`.
    pub fn record_applied(&self, min_applied_index: u64) {
        let mut state = self.0.lock();
        if min_applied_index > state.min_applied_index {
            state.min_applied_index = min_applied_index;
            state.shards.values_mut().for_each(|versions| versions.advance(min_applied_index));
        }
    }

    /// Returns whether every node that is up is known to have applied at least `version` of the shard's routes.
    #[must_use]
    pub fn covers(&self, shard: u32, version: u64) -> bool {
        let state = self.0.lock();
        state.shards.get(&shard).is_some_and(|versions| versions.watermark >= version)
    }
}

#[cfg(test)]
mod tests {
    use zwerm_state_machine::records::{
        self, Bootstrap, ControlCommand, ShardRoutes, control_command::Command, control_reply::Reply,
    };

    use super::*;

    /// Returns a bootstrapped control state with two shards.
    fn control() -> Control {
        let placement = |shard| records::Placement { shard, voters: vec![1], ..Default::default() };
        let nodes = vec![records::Node { id: 1, incarnation: 1, ..records::Node::default() }];
        let placement = (0..2).map(placement).collect();
        let form = Bootstrap { cluster_id: "c".into(), nodes, shards: 2, placement, ..Bootstrap::default() };
        let mut control = Control::new();
        apply(&mut control, Command::Bootstrap(form));
        control
    }

    fn apply(control: &mut Control, command: Command) {
        let reply = control.apply(&ControlCommand { at_ms: 1, ..ControlCommand::from(command) });
        assert!(matches!(reply.reply, Some(Reply::Applied(_))));
    }

    fn publish(control: &mut Control, version: u64) {
        let base = control.published(0).commands;
        let routes = ShardRoutes { shard: 0, base, version, more: false, set: Vec::new(), compact: None };
        apply(control, Command::ShardRoutes(routes));
    }

    #[test]
    fn version_is_covered_once_all_nodes_applied_its_entry() {
        let settled = RouteWatermarks::default();
        let mut control = control();
        for (index, version) in [(10, 3), (12, 4)] {
            publish(&mut control, version);
            settled.follow(&control, index);
        }
        assert!(!settled.covers(0, 3) && !settled.covers(0, 1), "no applied index was reported yet");
        settled.record_applied(9);
        assert!(!settled.covers(0, 3));
        settled.record_applied(11);
        assert!(settled.covers(0, 3) && settled.covers(0, 2) && !settled.covers(0, 4));
        settled.record_applied(5);
        assert!(settled.covers(0, 3), "the watermark never moves back");
        settled.record_applied(12);
        assert!(settled.covers(0, 4) && !settled.covers(0, 5) && !settled.covers(1, 1));
    }

    #[test]
    fn version_already_applied_elsewhere_is_covered_immediately() {
        let settled = RouteWatermarks::default();
        let mut control = control();
        settled.record_applied(20);
        publish(&mut control, 3);
        settled.follow(&control, 15);
        assert!(settled.covers(0, 3));
    }

    #[test]
    fn pending_versions_are_bounded_and_the_newest_are_kept() {
        let settled = RouteWatermarks::default();
        let mut control = control();
        let last = 3 * MAX_PENDING_VERSIONS as u64;
        for version in 1..=last {
            publish(&mut control, version);
            settled.follow(&control, 100 + version);
        }
        assert_eq!(settled.0.lock().shards[&0].pending.len(), MAX_PENDING_VERSIONS);
        settled.record_applied(100 + last - 1);
        assert!(settled.covers(0, last - 1) && !settled.covers(0, last));
    }
}
