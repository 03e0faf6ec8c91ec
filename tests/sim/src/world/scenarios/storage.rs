//! Scripted storage faults, each of which only one of the broker's safety rules can catch.
//!
//! Random faults are usually caught by several rules, so they would not reveal that one rule is missing. A scenario
//! runs three nodes under the seed's workload, with an offline persistent session that accumulates messages.

use anyhow::{Context as _, ensure};
use zwerm_cluster::{FaultKind, GroupId, Role};
use zwerm_store::keyspace::{Bootstrap, KeySpace as _};
use zwerm_store::{Batch, MessageLog};

use crate::node::Node;
use crate::volume::{Directory, Volume, lose_messages};
use crate::world::{POLL_INTERVAL_MS, World};

/// How long a node may take to notice a fault or to recover from it.
const TIMEOUT_MS: u64 = 15_000;
/// How long to watch for something that must not happen.
const WATCH_MS: u64 = 5_000;
/// Long enough for the load to write something.
const WRITE_MS: u64 = 1_500;
/// Longer than leaders take to settle on their preferred nodes.
const SETTLE_MS: u64 = 7_000;

/// A message that is only on the disk of a node, and the group of its shard.
#[derive(Debug, Clone, Copy)]
struct StoredMessage {
    shard: u32,
    number: u64,
}

impl World {
    /// Lets the workload write something to the disks that a scenario then damages.
    pub(super) fn prepare_storage_fault(&mut self) -> anyhow::Result<()> {
        self.nodes.iter_mut().for_each(|node| node.may_be_damaged = true);
        self.nemesis.disturb(self.now_ms);
        self.run_for(2 * WRITE_MS)
    }

    pub(super) fn lost_log_tail(&mut self) -> anyhow::Result<()> {
        self.kill(&[1]);
        self.run_for(WATCH_MS)?;
        let before = self.nodes[2].volume.copy();
        self.run_for(WRITE_MS)?;
        self.kill(&[0, 2]);
        self.nodes[2].volume.replace_directory(Directory::Log, &before);
        self.start(&[1, 2])?;
        ensure!(
            !self.happens_within(WATCH_MS, |nodes| nodes[2].parts().is_some())?,
            "the node started without its log"
        );
        self.start(&[0])?;
        self.expect_rebuild(2)
    }

    pub(super) fn lost_database(&mut self) -> anyhow::Result<()> {
        self.kill(&[0, 1, 2]);
        let volume = &mut self.nodes[2].volume;
        let empty = Volume::new(0);
        volume.replace_directory(Directory::Watermark, &empty);
        volume.database = empty.database;
        let journals = volume.journals();
        self.start(&[2])?;
        self.run_for(WRITE_MS)?;
        ensure!(self.nodes[2].volume.journals() == journals, "the node has changed its journals");
        self.start(&[0, 1])?;
        self.expect_rebuild(2)
    }

    pub(super) fn invalid_record(&mut self) -> anyhow::Result<()> {
        let stores = self.nodes[2].stores().context("the node is not running")?;
        let mut batch = Batch::new();
        batch.put(Bootstrap::key(()), Vec::new());
        stores.state.commit(batch)?;
        stores.state.sync()?;
        self.kill(&[2]);
        self.nodes[2].volume.verify().context("the stores do not open")?;
        self.start(&[2])?;
        self.expect_rebuild(2)
    }

    pub(super) fn rollback(&mut self, restarts: usize, stopped: &[usize]) -> anyhow::Result<()> {
        let snapshot = self.nodes[2].volume.copy();
        for _ in 0..restarts {
            self.kill(&[2]);
            self.start(&[2])?;
            self.expect_ready()?;
        }
        self.run_for(WRITE_MS)?;
        self.kill(stopped);
        self.nodes[2].volume = snapshot;
        self.start(stopped)?;
        self.expect_rebuild(2)
    }

    pub(super) fn unnoticed_rollback(&mut self) -> anyhow::Result<()> {
        self.kill(&[1]);
        let snapshot = self.nodes[2].volume.copy();
        self.run_for(WATCH_MS)?;
        self.kill(&[0, 2]);
        self.nodes[2].volume = snapshot;
        self.start(&[1, 2])?;
        ensure!(
            self.happens_within(TIMEOUT_MS, |nodes| nodes[1].is_verified())?,
            "the other two nodes did not become ready"
        );
        self.start(&[0])?;
        let has_stopped = |nodes: &[Node]| nodes[0].stopped_by == Some(FaultKind::Diverged);
        ensure!(
            self.happens_within(TIMEOUT_MS, has_stopped)?,
            "the node did not detect that its committed entries are contradicted"
        );
        ensure!(self.nodes[0].rebuilds == 0, "the node has discarded the only copy");
        Ok(())
    }

    pub(super) fn lost_message_is_read(&mut self) -> anyhow::Result<()> {
        self.lost_message(|node, stored| node.read(stored.shard, stored.number))
    }

    pub(super) fn lost_message_is_scrubbed(&mut self) -> anyhow::Result<()> {
        self.lost_message(|node, _| node.scrub())
    }

    fn lost_message(&mut self, find: impl Fn(&Node, StoredMessage)) -> anyhow::Result<()> {
        let stored = self.stored_message()?;
        self.drop_messages(2, stored)?;
        find(&self.nodes[2], stored);
        self.expect_rebuild(2)
    }

    pub(super) fn lost_message_is_not_copied(&mut self) -> anyhow::Result<()> {
        let stored = self.stored_message()?;
        self.run_for(SETTLE_MS)?;
        let group = GroupId(stored.shard + 1);
        let leads = |node: &Node| node.group(group).is_some_and(|status| status.state == Role::Leader);
        let leader = self.nodes.iter().position(leads).context("the shard has no leader")?;
        self.drop_messages(leader, stored)?;
        let replaced = (leader + 1) % self.nodes.len();
        self.kill(&[replaced]);
        self.nodes[replaced].replace_volume(self.rng.next_u64());
        self.start(&[replaced])?;
        ensure!(
            self.happens_within(2 * TIMEOUT_MS, |nodes| nodes[replaced].is_verified())?,
            "the new node is not ready"
        );
        ensure!(self.has_message(replaced, stored)?, "the new replica is missing a message");
        self.expect_rebuild(leader)
    }

    pub(super) fn damage_without_majority(&mut self) -> anyhow::Result<()> {
        let stored = self.stored_message()?;
        self.kill(&[1]);
        self.run_for(WATCH_MS)?;
        self.drop_messages(2, stored)?;
        self.nodes[2].scrub();
        ensure!(
            !self.happens_within(2 * WATCH_MS, |nodes| nodes[2].rebuilds > 0)?,
            "the node discarded a replica that the cluster needs"
        );
        ensure!(self.nodes[2].not_ready().is_empty(), "the damaged node stopped serving");
        self.start(&[1])?;
        self.expect_rebuild(2)
    }

    /// Waits until a snapshot covers the oldest queued message of a shard on all nodes, and restarts them, so that they have
    /// it only on their disks.
    fn stored_message(&mut self) -> anyhow::Result<StoredMessage> {
        let parts = self.nodes[0].parts().context("the node is not running")?;
        let replicas = parts.cluster.replicas.all();
        let (shard, view) = replicas
            .iter()
            .max_by_key(|(_, view)| view.state().queued_messages())
            .context("the node has no shard replica")?;
        let number = view.state().message_numbers(0).next().context("no message is queued")?;
        let stored = StoredMessage { shard: *shard, number };
        let applied = *view.applied().borrow();
        drop((parts, replicas));
        let is_covered = |node: &Node| {
            node.group(GroupId(stored.shard + 1)).is_some_and(|group| group.snapshot >= applied)
        };
        ensure!(
            self.happens_within(2 * TIMEOUT_MS, |nodes| nodes.iter().all(is_covered))?,
            "timed out waiting for a snapshot"
        );
        self.kill(&[0, 1, 2]);
        self.start(&[0, 1, 2])?;
        self.expect_ready()?;
        ensure!(self.has_message(0, stored)?, "the message is no longer queued");
        Ok(stored)
    }

    fn has_message(
        &self,
        node: usize,
        StoredMessage { shard, number }: StoredMessage,
    ) -> anyhow::Result<bool> {
        let stores = self.nodes[node].stores().context("the node is not running")?;
        Ok(MessageLog::new(shard + 1, stores.state).reader().read(&[number])?.iter().all(Option::is_some))
    }

    fn drop_messages(&self, node: usize, stored: StoredMessage) -> anyhow::Result<()> {
        let stores = self.nodes[node].stores().context("the node is not running")?;
        Ok(lose_messages(stores.state.as_ref(), stored.shard + 1)?)
    }

    fn kill(&mut self, nodes: &[usize]) {
        self.recorder.fault(self.now_ms, format!("the nodes at the indices {nodes:?} are killed"));
        nodes.iter().for_each(|node| self.nodes[*node].kill());
    }

    fn start(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        self.recorder.fault(self.now_ms, format!("the nodes at the indices {nodes:?} are started"));
        nodes.iter().try_for_each(|node| self.nodes[*node].start(self.now_ms, self.rng.fork()))
    }

    fn expect_rebuild(&mut self, node: usize) -> anyhow::Result<()> {
        ensure!(
            self.happens_within(TIMEOUT_MS, |nodes| nodes[node].rebuilds > 0)?,
            "the damage was not detected"
        );
        self.expect_ready()
    }

    fn expect_ready(&mut self) -> anyhow::Result<()> {
        ensure!(
            self.happens_within(TIMEOUT_MS, |nodes| nodes.iter().all(Node::is_verified))?,
            "the nodes did not recover"
        );
        Ok(())
    }

    /// Runs nodes and clients until a condition holds. Returns false if it does not within `ms`.
    fn happens_within(&mut self, ms: u64, condition: impl Fn(&[Node]) -> bool) -> anyhow::Result<bool> {
        for round in 0..ms {
            self.run_for(1)?;
            if round % POLL_INTERVAL_MS == 0 && condition(&self.nodes) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
