//! Scripted storage faults, each of which only one rule of the broker can catch.
//!
//! Random faults are usually caught by several rules, so removing one of them would go unnoticed there. A scenario runs three
//! nodes under the seed's load, with a persistent session that is offline and collects messages.

use anyhow::{Context as _, ensure};
use clap::ValueEnum;
use zwerm_cluster::{FaultKind, GroupId, Role};
use zwerm_store::MessageLog;

use super::World;
use crate::node::Node;
use crate::volume::{Folder, Volume, lose_messages};

/// How long a node may take to notice a fault or to recover from it.
const PATIENCE_MS: u64 = 15_000;
/// How long something must not happen.
const WATCH_MS: u64 = 5_000;
/// Long enough for the load to write something.
const WRITE_MS: u64 = 1_500;
/// Longer than leaders take to settle on their preferred nodes.
const SETTLE_MS: u64 = 7_000;

/// A scripted storage fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// A node loses the end of its log while the only other node that has those entries is down.
    LostLogTail,
    /// A node loses its database and its watermark, but not its journals.
    LostDatabase,
    /// A node is restored from a snapshot of its volume.
    Rollback,
    /// The same, from before earlier restarts, and while all nodes restart.
    RollbackAcrossRestarts,
    /// A rollback goes unnoticed, and then the node that knows better returns.
    UnnoticedRollback,
    /// A reader needs a message that the store has silently lost.
    LostMessageIsRead,
    /// Nobody reads a lost message.
    LostMessageIsScrubbed,
    /// A leader that has lost messages is asked to fill a new replica.
    LostMessageIsNotCopied,
    /// A node finds damage while another one is down.
    DamageWithoutMajority,
}

impl Scenario {
    /// Whether acknowledged messages survive it, so that the oracle applies.
    pub(super) fn is_survivable(self) -> bool {
        self != Self::UnnoticedRollback
    }
}

/// A message that is only on the disk of a node, and the group of its shard.
#[derive(Debug, Clone, Copy)]
struct Stored {
    shard: u32,
    number: u64,
}

impl World {
    /// Plays a scenario. An error says which expectation failed.
    pub(super) fn play(&mut self, scenario: Scenario) -> anyhow::Result<()> {
        self.nodes.iter_mut().for_each(|node| node.may_be_damaged = true);
        self.pass(2 * WRITE_MS)?;
        match scenario {
            Scenario::LostLogTail => self.lost_log_tail(),
            Scenario::LostDatabase => self.lost_database(),
            Scenario::Rollback => self.rollback(0, &[2]),
            Scenario::RollbackAcrossRestarts => self.rollback(2, &[0, 1, 2]),
            Scenario::UnnoticedRollback => self.unnoticed_rollback(),
            Scenario::LostMessageIsRead => {
                self.lost_message(|node, stored| node.read(stored.shard, stored.number))
            }
            Scenario::LostMessageIsScrubbed => self.lost_message(|node, _| node.scrub()),
            Scenario::LostMessageIsNotCopied => self.lost_message_is_not_copied(),
            Scenario::DamageWithoutMajority => self.damage_without_majority(),
        }
    }

    fn lost_log_tail(&mut self) -> anyhow::Result<()> {
        self.kill(&[1]);
        self.pass(WATCH_MS)?;
        let before = self.nodes[2].volume.copy();
        self.pass(WRITE_MS)?;
        self.kill(&[0, 2]);
        self.nodes[2].volume.take_folder(Folder::Log, &before);
        self.start(&[1, 2])?;
        ensure!(
            !self.happens(WATCH_MS, |nodes| nodes[2].parts().is_some())?,
            "the node takes part without its log"
        );
        self.start(&[0])?;
        self.expect_rebuild(2)
    }

    fn lost_database(&mut self) -> anyhow::Result<()> {
        self.kill(&[0, 1, 2]);
        let (volume, empty) = (&mut self.nodes[2].volume, Volume::new(0));
        volume.take_folder(Folder::Watermark, &empty);
        volume.database = empty.database;
        let journals = volume.journals();
        self.start(&[2])?;
        self.pass(WRITE_MS)?;
        ensure!(self.nodes[2].volume.journals() == journals, "the node has changed its journals");
        self.start(&[0, 1])?;
        self.expect_rebuild(2)
    }

    fn rollback(&mut self, restarts: usize, stopped: &[usize]) -> anyhow::Result<()> {
        let snapshot = self.nodes[2].volume.copy();
        for _ in 0..restarts {
            self.kill(&[2]);
            self.start(&[2])?;
            self.expect_ready()?;
        }
        self.pass(WRITE_MS)?;
        self.kill(stopped);
        self.nodes[2].volume = snapshot;
        self.start(stopped)?;
        self.expect_rebuild(2)
    }

    fn unnoticed_rollback(&mut self) -> anyhow::Result<()> {
        self.kill(&[1]);
        let snapshot = self.nodes[2].volume.copy();
        self.pass(WATCH_MS)?;
        self.kill(&[0, 2]);
        self.nodes[2].volume = snapshot;
        self.start(&[1, 2])?;
        ensure!(
            self.happens(PATIENCE_MS, |nodes| nodes[1].is_verified())?,
            "the two other nodes do not serve"
        );
        self.start(&[0])?;
        let has_stopped = |nodes: &[Node]| nodes[0].stopped_by == Some(FaultKind::Diverged);
        ensure!(
            self.happens(PATIENCE_MS, has_stopped)?,
            "the node does not notice that its entries are contradicted"
        );
        ensure!(self.nodes[0].rebuilds == 0, "the node has discarded the only copy");
        Ok(())
    }

    fn lost_message(&mut self, find: impl Fn(&Node, Stored)) -> anyhow::Result<()> {
        let stored = self.stored_message()?;
        self.lose(2, stored)?;
        find(&self.nodes[2], stored);
        self.expect_rebuild(2)
    }

    fn lost_message_is_not_copied(&mut self) -> anyhow::Result<()> {
        let stored = self.stored_message()?;
        self.pass(SETTLE_MS)?;
        let group = GroupId(stored.shard + 1);
        let leads = |node: &Node| node.group(group).is_some_and(|status| status.state == Role::Leader);
        let leader = self.nodes.iter().position(leads).context("the shard has no leader")?;
        self.lose(leader, stored)?;
        let replaced = (leader + 1) % self.nodes.len();
        self.kill(&[replaced]);
        self.nodes[replaced].replace_volume(self.dice.number());
        self.start(&[replaced])?;
        ensure!(
            self.happens(2 * PATIENCE_MS, |nodes| nodes[replaced].is_verified())?,
            "the new node is not ready"
        );
        ensure!(self.has(replaced, stored)?, "the new replica lacks a message");
        self.expect_rebuild(leader)
    }

    fn damage_without_majority(&mut self) -> anyhow::Result<()> {
        let stored = self.stored_message()?;
        self.kill(&[1]);
        self.pass(WATCH_MS)?;
        self.lose(2, stored)?;
        self.nodes[2].scrub();
        ensure!(
            !self.happens(2 * WATCH_MS, |nodes| nodes[2].rebuilds > 0)?,
            "the node discards a needed replica"
        );
        ensure!(self.nodes[2].not_ready().is_empty(), "the damaged node does not serve on");
        self.start(&[1])?;
        self.expect_rebuild(2)
    }

    /// Waits until a snapshot covers the oldest queued message of a shard on all nodes, and restarts them, so that they have
    /// it only on their disks.
    fn stored_message(&mut self) -> anyhow::Result<Stored> {
        let parts = self.nodes[0].parts().context("a node does not run")?;
        let replicas = parts.cluster.replicas.all();
        let (shard, view) =
            replicas.iter().max_by_key(|(_, view)| view.state().queued_messages()).context("no shard")?;
        let number = view.state().message_numbers(0).next().context("no message is queued")?;
        let (stored, applied) = (Stored { shard: *shard, number }, *view.applied().borrow());
        drop((parts, replicas));
        let is_covered = |node: &Node| {
            node.group(GroupId(stored.shard + 1)).is_some_and(|group| group.snapshot >= applied)
        };
        ensure!(self.happens(2 * PATIENCE_MS, |nodes| nodes.iter().all(is_covered))?, "there is no snapshot");
        self.kill(&[0, 1, 2]);
        self.start(&[0, 1, 2])?;
        self.expect_ready()?;
        ensure!(self.has(0, stored)?, "the message is not queued any more");
        Ok(stored)
    }

    fn has(&self, node: usize, Stored { shard, number }: Stored) -> anyhow::Result<bool> {
        let stores = self.nodes[node].stores().context("a node does not run")?;
        Ok(MessageLog::new(shard + 1, stores.state).reader().read(&[number])?.iter().all(Option::is_some))
    }

    fn lose(&self, node: usize, stored: Stored) -> anyhow::Result<()> {
        let stores = self.nodes[node].stores().context("a node does not run")?;
        Ok(lose_messages(stores.state.as_ref(), stored.shard + 1)?)
    }

    fn kill(&mut self, nodes: &[usize]) {
        self.record.fault(self.now_ms, format!("the nodes at the indices {nodes:?} are killed"));
        nodes.iter().for_each(|node| self.nodes[*node].kill());
    }

    fn start(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        self.record.fault(self.now_ms, format!("the nodes at the indices {nodes:?} are started"));
        nodes.iter().try_for_each(|node| self.nodes[*node].start(self.now_ms, self.dice.fork()))
    }

    fn expect_rebuild(&mut self, node: usize) -> anyhow::Result<()> {
        ensure!(self.happens(PATIENCE_MS, |nodes| nodes[node].rebuilds > 0)?, "the damage is not noticed");
        self.expect_ready()
    }

    fn expect_ready(&mut self) -> anyhow::Result<()> {
        ensure!(
            self.happens(PATIENCE_MS, |nodes| nodes.iter().all(Node::is_verified))?,
            "the nodes do not recover"
        );
        Ok(())
    }

    fn pass(&mut self, ms: u64) -> anyhow::Result<()> {
        self.happens(ms, |_| false).map(drop)
    }

    /// Runs nodes and clients until a condition holds. Returns false if it does not within `ms`.
    fn happens(&mut self, ms: u64, condition: impl Fn(&[Node]) -> bool) -> anyhow::Result<bool> {
        for round in 0..ms {
            self.nemesis.disturb(self.now_ms);
            self.step(true)?;
            if round % super::ASK_MS == 0 && condition(&self.nodes) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
