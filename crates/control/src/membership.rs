//! The formation record: the cluster that this node belongs to. The cluster ID is written to the volume once and never
//! changes.
//!
//! The current members are not here, but in the control group's state. Start at [`Membership::formed`].

use std::sync::{Arc, OnceLock};

use prost::Message as _;
use tokio::sync::Notify;
use zwerm_peers::Peers;
use zwerm_peers::proto::BootstrapInfo;
use zwerm_state_machine::level::{Level, Levels, level_from_wire};
use zwerm_store::keyspace::{Bootstrap as BootstrapSpace, KeySpace};
use zwerm_store::{Engine, StoreError};

use crate::context::NodeContext;
use crate::levels;
use crate::placement::shard_of;
use crate::volume::Volume;

const FORMAT: u8 = 1;

/// Reads the formation record from the volume.
///
/// # Errors
/// Fails on a disk error, or if this version cannot read the record.
pub fn load(engine: &dyn Engine) -> Result<Option<BootstrapInfo>, StoreError> {
    let Some(bytes) = engine.get(&BootstrapSpace::key(()))? else { return Ok(None) };
    match bytes.split_first() {
        Some((&FORMAT, rest)) => BootstrapInfo::decode(rest)
            .map(Some)
            .map_err(|error| StoreError::Damaged(format!("invalid formation record: {error}"))),
        Some((version, _)) => {
            Err(StoreError::Damaged(format!("the formation record has unsupported version {version}")))
        }
        None => Err(StoreError::Damaged("the formation record is empty".to_owned())),
    }
}

/// Encodes a formation record for storage under the key of [`BootstrapSpace`].
#[must_use]
pub fn encode_record(formation: &BootstrapInfo) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    bytes.extend(formation.encode_to_vec());
    bytes
}

async fn save(volume: &Volume, formation: &BootstrapInfo) -> Result<(), String> {
    volume.put_synced(BootstrapSpace::key(()), encode_record(formation)).await
}

/// This node's membership in a cluster, once it has one.
#[derive(Debug)]
pub struct Membership {
    ctx: NodeContext,
    /// The feature levels that this node supports.
    levels: Levels,
    peers: Peers,
    volume: Volume,
    /// Shared with the peer client, which sends it with every call.
    cluster_id: Arc<OnceLock<String>>,
    formation: OnceLock<BootstrapInfo>,
    formed: Notify,
    accepting: tokio::sync::Mutex<()>,
}

impl Membership {
    /// Creates the state of a node without a cluster. `cluster_id` is set when it gets one.
    #[must_use]
    pub fn new(
        ctx: NodeContext,
        levels: Levels,
        peers: Peers,
        volume: Volume,
        cluster_id: Arc<OnceLock<String>>,
    ) -> Self {
        let formation = OnceLock::new();
        let formed = Notify::new();
        let accepting = tokio::sync::Mutex::default();
        Self { ctx, levels, peers, volume, cluster_id, formation, formed, accepting }
    }

    /// Returns the ID of this node's cluster, if it has one.
    #[must_use]
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.get().map(String::as_str)
    }

    /// Returns the record with which this node became a member.
    #[must_use]
    pub fn formation(&self) -> Option<&BootstrapInfo> {
        self.formation.get()
    }

    /// Returns the number of shards, or 0 before this node belongs to a cluster.
    #[must_use]
    pub fn shards(&self) -> u32 {
        self.formation.get().map_or(0, |formation| formation.shards)
    }

    /// Returns the shard of a client ID or topic, or `None` before this node belongs to a cluster.
    #[must_use]
    pub fn shard_of(&self, name: &str) -> Option<u32> {
        self.formation.get().map(|formation| shard_of(name, formation.shards))
    }

    /// Returns the cluster's feature level as known locally, or 0 before this node belongs to a cluster.
    #[must_use]
    pub fn level(&self) -> Level {
        self.formation
            .get()
            .map_or(0, |formation| level_from_wire(formation.level).max(self.ctx.control.level()))
    }

    /// Waits until this node belongs to a cluster.
    pub async fn formed(&self) -> &BootstrapInfo {
        loop {
            let formed = self.formed.notified();
            tokio::pin!(formed);
            formed.as_mut().enable();
            if let Some(formation) = self.formation.get() {
                return formation;
            }
            formed.await;
        }
    }

    /// Makes this node a permanent member of a cluster, and persists the record.
    ///
    /// # Errors
    /// Returns a human-readable reason.
    pub async fn accept(&self, formation: BootstrapInfo) -> Result<(), String> {
        let _one_at_a_time = self.accepting.lock().await;
        if let Some(known) = self.formation.get() {
            let same = known.cluster_id == formation.cluster_id;
            return if same {
                Ok(())
            } else {
                Err(format!("this node already belongs to cluster {}", known.cluster_id))
            };
        }
        if !formation.joined && !formation.members.iter().any(|member| member.id == self.ctx.own.id) {
            return Err("this node is not among the members".to_owned());
        }
        levels::check(self.levels, level_from_wire(formation.level)).map_err(|error| error.to_string())?;
        save(&self.volume, &formation).await?;
        tracing::info!(
            cluster = formation.cluster_id,
            members = formation.members.len(),
            joined = formation.joined,
            "this node is now a member of a cluster"
        );
        self.adopt(formation);
        Ok(())
    }

    /// Activates a formation record that is already on the volume. Called once: by `accept`, or before any task runs.
    pub fn adopt(&self, formation: BootstrapInfo) {
        for member in &formation.members {
            self.peers.learn(member.id, member.incarnation, &member.cluster_addr);
        }
        // Both are set here and nowhere else, under `accepting` or before any task runs.
        drop(self.cluster_id.set(formation.cluster_id.clone()));
        drop(self.formation.set(formation));
        self.formed.notify_waiters();
    }

    /// Persists the cluster's feature level on the volume.
    ///
    /// # Errors
    /// Returns the storage error.
    pub(crate) async fn save_level(&self, formation: &BootstrapInfo, level: Level) -> Result<(), String> {
        save(&self.volume, &BootstrapInfo { level, ..formation.clone() }).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use zwerm_peers::proto::NodeInfo;
    use zwerm_raft::DiskWork;
    use zwerm_store::{Batch, MemoryEngine};

    use super::*;

    async fn saved(formation: &BootstrapInfo) -> (Arc<MemoryEngine>, String) {
        let engine = Arc::new(MemoryEngine::new());
        let disk_work = DiskWork::Inline(Arc::new(|| Duration::ZERO));
        save(
            &Volume { engine: Arc::<MemoryEngine>::clone(&engine), disk_work, max_unwritten_bytes: 0 },
            formation,
        )
        .await
        .unwrap();
        let bytes = engine.get(&BootstrapSpace::key(())).unwrap().unwrap();
        (engine, hex::encode(bytes))
    }

    #[tokio::test]
    async fn formation_encoding_is_stable_and_round_trips() {
        let node = NodeInfo { id: 300, name: "n".into(), ..NodeInfo::default() };
        let before = BootstrapInfo {
            cluster_id: "c".into(),
            members: vec![node],
            shards: 16,
            joined: true,
            ..BootstrapInfo::default()
        };
        let level_2 = BootstrapInfo { level: 2, replicas: 5, ..before.clone() };
        let bytes = "010a0163120608ac0212016e18102001";
        for (formation, bytes) in [(before, bytes.to_owned()), (level_2, format!("{bytes}28023005"))] {
            let (engine, found) = saved(&formation).await;
            assert_eq!(found, bytes);
            assert_eq!(load(engine.as_ref()).unwrap(), Some(formation));
        }
    }

    #[test]
    fn formation_with_unknown_version_is_rejected() {
        for bad in [&[][..], &[2, 0x0a], &[1, 0x0a]] {
            let engine = MemoryEngine::new();
            let mut batch = Batch::new();
            batch.put(BootstrapSpace::key(()), Bytes::copy_from_slice(bad));
            engine.commit(batch).unwrap();
            assert!(matches!(load(&engine), Err(StoreError::Damaged(_))), "{bad:?}");
        }
    }
}
