//! Reconciles the local replicas with the placement: opens shards that are assigned to this node, and deletes those
//! that no longer are.
//!
//! Each decision is persisted with its placement version before it is carried out. After a restart, the node may see an
//! older control state than before. The record keeps it from reopening a deleted replica and, above all, from deleting
//! one that it was assigned since. Start at [`ReplicaReconciler::run`].

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use zwerm_control::{Groups, NodeContext, Volume, group_of};
use zwerm_raft::Host;
use zwerm_state_machine::is_hosted_by;
use zwerm_state_machine::records::Placement;
use zwerm_store::keyspace::{HostedReplica as HoldingSpace, KeySpace};
use zwerm_store::{MessageLog, StoreError};

use crate::opening::ReplicaOpener;
use crate::replicas::Replicas;

const FORMAT: u8 = 1;

/// The persisted record of the last decision about a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ReplicaAssignment {
    /// The placement version that the decision was based on.
    version: u64,
    is_assigned: bool,
}

/// The action that reconciles one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReconcileAction {
    /// Do nothing, either because nothing is needed or because the control state is older than the last decision.
    Wait,
    /// Open the replica with its existing data.
    Open,
    /// Delete the existing data, then open the replica.
    OpenEmpty,
    /// Delete the replica's data.
    Delete,
}

impl ReplicaAssignment {
    fn decide(self, placement: &Placement, is_here: bool, on_disk: bool) -> ReconcileAction {
        match (is_here, self.is_assigned) {
            _ if placement.version < self.version => ReconcileAction::Wait,
            (true, true) => ReconcileAction::Open,
            // The data is left over from an unfinished deletion.
            (true, false) if on_disk => ReconcileAction::OpenEmpty,
            (true, false) => ReconcileAction::Open,
            (false, true) if placement.version > self.version => ReconcileAction::Delete,
            (false, false) if on_disk => ReconcileAction::Delete,
            (false, _) => ReconcileAction::Wait,
        }
    }

    fn encode(self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        bytes.extend_from_slice(&self.version.to_be_bytes());
        bytes.push(u8::from(self.is_assigned));
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, StoreError> {
        match bytes {
            [FORMAT, version @ .., is_assigned @ (0 | 1)] => {
                let version = version.try_into().map(u64::from_be_bytes);
                let version = version
                    .map_err(|_| StoreError::Damaged("malformed replica assignment record".to_owned()))?;
                Ok(Self { version, is_assigned: *is_assigned == 1 })
            }
            _ => Err(StoreError::Damaged(
                "replica assignment record is malformed or from a newer version".to_owned(),
            )),
        }
    }
}

/// The open shards, each with the token that cancels its supervision.
type Open = BTreeMap<u32, CancellationToken>;

/// Opens and deletes this node's shard replicas.
#[derive(Debug)]
pub struct ReplicaReconciler {
    context: NodeContext,
    groups: Arc<Groups>,
    volume: Volume,
    replicas: Arc<Replicas>,
    opener: ReplicaOpener,
    broken: CancellationToken,
}

impl ReplicaReconciler {
    /// Creates the reconciler. `broken` is cancelled if a replica cannot be opened or deleted.
    #[must_use]
    pub fn new(
        context: NodeContext,
        groups: Arc<Groups>,
        volume: Volume,
        replicas: Arc<Replicas>,
        opener: ReplicaOpener,
        broken: CancellationToken,
    ) -> Self {
        Self { context, groups, volume, replicas, opener, broken }
    }

    /// Follows the placement until the node shuts down.
    pub async fn run(&self) {
        let mut applied = self.context.control.watch_topology();
        let mut open = Open::new();
        let mut seen = BTreeMap::new();
        loop {
            let control = self.context.control.state();
            for placement in control.placement() {
                // Skip placements that have not changed.
                if seen.insert(placement.shard, placement.version) == Some(placement.version) {
                    continue;
                }
                if let Err(reason) = self.reconcile(placement, &mut open).await {
                    tracing::error!(
                        shard = placement.shard,
                        reason,
                        "failed to open or delete a shard replica; this node cannot participate in the cluster"
                    );
                    self.broken.cancel();
                    return std::future::pending().await;
                }
            }
            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Reconciles one shard with its placement.
    async fn reconcile(&self, placement: &Placement, open: &mut Open) -> Result<(), String> {
        let shard = placement.shard;
        let is_here = is_hosted_by(placement, self.context.own.id);
        let is_voter = placement.voters.contains(&self.context.own.id);
        if is_here && open.contains_key(&shard) {
            if is_voter && let Some(group) = self.groups.get(group_of(shard)) {
                group.enable_elections();
            }
            return Ok(());
        }
        let on_disk = self.groups.host.known_groups().contains(&group_of(shard));
        let assignment = self.load(shard, on_disk).map_err(|error| error.to_string())?;
        let version = placement.version;
        match assignment.decide(placement, is_here, on_disk) {
            ReconcileAction::Wait => {}
            ReconcileAction::Open => {
                if !assignment.is_assigned {
                    self.persist(shard, ReplicaAssignment { version, is_assigned: true }).await?;
                }
                open.insert(shard, self.open(placement, is_voter).await);
            }
            ReconcileAction::OpenEmpty => {
                erase(&self.groups.host, shard).await?;
                self.persist(shard, ReplicaAssignment { version, is_assigned: true }).await?;
                open.insert(shard, self.open(placement, is_voter).await);
            }
            ReconcileAction::Delete => {
                if let Some(supervision) = open.remove(&shard) {
                    supervision.cancel();
                }
                self.replicas.remove(shard);
                self.groups.host.close(group_of(shard)).await;
                // The replica no longer responds, but until now the leader may have counted its log and may rely on it.
                if self.is_assigned_again(placement) {
                    return Ok(());
                }
                self.persist(shard, ReplicaAssignment { version, is_assigned: false }).await?;
                erase(&self.groups.host, shard).await?;
                tracing::info!(
                    shard,
                    "deleted the local replica of a shard that is no longer assigned to this node"
                );
            }
        }
        Ok(())
    }

    /// Returns whether a placement newer than `former` assigns the shard to this node again. That placement is handled
    /// next.
    fn is_assigned_again(&self, former: &Placement) -> bool {
        let control = self.context.control.state();
        let now = control.placement_of(former.shard);
        now.is_some_and(|now| now.version > former.version && is_hosted_by(now, self.context.own.id))
    }

    async fn open(&self, placement: &Placement, is_voter: bool) -> CancellationToken {
        let (view, supervision) = self.opener.open(placement, is_voter).await;
        self.replicas.add(placement.shard, view);
        supervision
    }

    fn load(&self, shard: u32, on_disk: bool) -> Result<ReplicaAssignment, StoreError> {
        match self.volume.engine.get(&HoldingSpace::key(group_of(shard).0))? {
            Some(bytes) => ReplicaAssignment::decode(&bytes),
            // As far as this node has seen, the shard has not moved since bootstrap.
            None => Ok(ReplicaAssignment { version: 0, is_assigned: on_disk }),
        }
    }

    async fn persist(&self, shard: u32, assignment: ReplicaAssignment) -> Result<(), String> {
        if assignment.version == 0 {
            return Ok(());
        }
        let key = HoldingSpace::key(group_of(shard).0);
        self.volume.put_synced(key, assignment.encode()).await
    }
}

async fn erase(host: &Host, shard: u32) -> Result<(), String> {
    let group = group_of(shard);
    host.erase(group, MessageLog::keys(group.0)).await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_placement_opens_or_deletes_a_shard() {
        let placement = |version| Placement { version, ..Placement::default() };
        for (version, is_assigned, seen, is_here, on_disk, deed) in [
            (0, false, 0, true, false, ReconcileAction::Open),
            (0, true, 0, true, true, ReconcileAction::Open),
            (0, true, 2, false, true, ReconcileAction::Delete),
            (0, false, 2, false, false, ReconcileAction::Wait),
            (3, true, 1, false, true, ReconcileAction::Wait),
            (3, true, 3, true, true, ReconcileAction::Open),
            (3, true, 4, false, true, ReconcileAction::Delete),
            (4, false, 2, true, false, ReconcileAction::Wait),
            (4, false, 4, false, true, ReconcileAction::Delete),
            (4, false, 5, true, true, ReconcileAction::OpenEmpty),
            (4, false, 5, true, false, ReconcileAction::Open),
        ] {
            let assignment = ReplicaAssignment { version, is_assigned };
            let case = format!("{assignment:?} seen {seen} here {is_here} on disk {on_disk}");
            assert_eq!(assignment.decide(&placement(seen), is_here, on_disk), deed, "{case}");
        }
    }

    #[test]
    fn record_format_is_stable_and_round_trips() {
        let assignment = ReplicaAssignment { version: 0x0102, is_assigned: true };
        assert_eq!(assignment.encode(), [1, 0, 0, 0, 0, 0, 0, 1, 2, 1]);
        assert_eq!(ReplicaAssignment::decode(&assignment.encode()).unwrap(), assignment);
        for bad in [&[][..], &[2, 0, 0, 0, 0, 0, 0, 1, 2, 1], &[1, 0, 1], &[1, 0, 0, 0, 0, 0, 0, 1, 2, 7]] {
            assert!(ReplicaAssignment::decode(bad).is_err(), "{bad:?}");
        }
    }
}
