//! Linearizable reads of retained messages, from replicas of this node that have caught up (`read_index.rs`), else from
//! the leaders of the shards.
//!
//! A filter without wildcards concerns one shard, one with wildcards all; each leader is asked once for
//! all the shards it leads. A read that breaks goes on behind the last topic that it brought: no topic comes
//! twice, and what comes later is as new or newer. Start at [`Retained::read`].

mod local;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::StreamExt;
use zwerm_control::{Ledger, Membership, group_of, shard_of};
use zwerm_machine::records::Message;
use zwerm_peers::proto::{RetainedBatch, RetainedRequest};
use zwerm_peers::{CallError, Peers};
use zwerm_raft::NodeId;
use zwerm_wire::TopicFilter;

pub use self::local::{LocalRetained, RetainedMessages};
use crate::line::ShardError;
use crate::read_index::{CaughtUp, ReadLine};

/// How long a read looks for leaders before it gives up.
const PATIENCE: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_millis(50);

/// Reads retained messages, wherever they are.
#[derive(Debug)]
pub struct Retained {
    membership: Arc<Membership>,
    ledger: Arc<Ledger>,
    peers: Peers,
    local: Arc<LocalRetained>,
    line: ReadLine,
}

impl Retained {
    /// `line` brings the replicas of this node up to date before they are read.
    #[must_use]
    pub fn new(
        membership: Arc<Membership>,
        ledger: Arc<Ledger>,
        peers: Peers,
        local: Arc<LocalRetained>,
        line: ReadLine,
    ) -> Self {
        Self { membership, ledger, peers, local, line }
    }

    /// Waits until this node's replicas have all retained messages that match one of these filters and were safe before the
    /// call; which ones they are, for [`read`](Self::read).
    pub async fn catch_up<'a>(&self, filters: impl Iterator<Item = &'a TopicFilter>) -> CaughtUp {
        let shards: BTreeSet<u32> = filters.flat_map(|filter| self.matching(filter)).collect();
        self.line.catch_up(shards.into_iter()).await
    }

    /// The shards whose topics a filter may match; none before this node belongs to a cluster.
    fn matching(&self, filter: &TopicFilter) -> Range<u32> {
        let shards = self.membership.shards();
        if filter.has_wildcard() || shards == 0 {
            return 0..shards;
        }
        let shard = shard_of(filter.parts().filter, shards);
        shard..shard + 1
    }

    /// Sends everything that matches to `into`, which may close to stop early.
    ///
    /// # Errors
    /// [`ShardError::Unavailable`] if some shard had no leader for too long.
    pub async fn read(
        &self,
        filter: &TopicFilter,
        caught_up: &CaughtUp,
        into: &mpsc::Sender<RetainedMessages>,
    ) -> Result<(), ShardError> {
        // Boxed, for it is deep: the callers' futures would have to hold all of it.
        Box::pin(self.read_all(filter, caught_up, into)).await
    }

    async fn read_all(
        &self,
        filter: &TopicFilter,
        caught_up: &CaughtUp,
        into: &mpsc::Sender<RetainedMessages>,
    ) -> Result<(), ShardError> {
        self.membership.formation().ok_or(ShardError::Unavailable)?;
        let mut missing = BTreeMap::new();
        for shard in self.matching(filter) {
            let mut after = None;
            let is_read = match caught_up.replica(shard) {
                Some(view) => self.local.read_view(view, filter, &mut after, into).await,
                None => false,
            };
            if !is_read {
                missing.insert(shard, after);
            }
        }
        let mut reading = Reading { retained: self, filter, into, missing };
        let deadline = Instant::now() + PATIENCE;
        let mut round = 0;
        while !reading.missing.is_empty() && !into.is_closed() {
            if Instant::now() > deadline {
                return Err(ShardError::Unavailable);
            }
            reading.round(round).await;
            if !reading.missing.is_empty() {
                tokio::time::sleep(RETRY).await;
            }
            round += 1;
        }
        Ok(())
    }
}

/// A read under way.
struct Reading<'a> {
    retained: &'a Retained,
    filter: &'a TopicFilter,
    into: &'a mpsc::Sender<RetainedMessages>,
    /// Shards that are not read to their end, with the last topic that came from each.
    missing: BTreeMap<u32, Option<String>>,
}

impl Reading<'_> {
    /// Asks every leader for what is missing.
    async fn round(&mut self, round: usize) {
        for (leader, shards) in self.leaders(round) {
            if leader == self.retained.local.node() {
                self.read_own(shards).await;
            } else if let Err(error) = self.read_remote(leader, shards).await {
                tracing::debug!(leader = format_args!("{leader:016x}"), %error, "a retained read broke; going on");
            }
        }
    }

    /// Whom to ask for which shards; a shard that this node does not hold is asked for in turn.
    fn leaders(&self, round: usize) -> BTreeMap<NodeId, Vec<u32>> {
        let mut leaders: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
        for &shard in self.missing.keys() {
            let group = group_of(shard);
            let voters = self.retained.ledger.members_of(group);
            let turn = voters.get(round.checked_rem(voters.len()).unwrap_or_default()).copied();
            if let Some(leader) = self.retained.ledger.leader_of(group).or(turn) {
                leaders.entry(leader).or_default().push(shard);
            }
        }
        leaders
    }

    async fn read_own(&mut self, shards: Vec<u32>) {
        for shard in shards {
            let after = self.missing.entry(shard).or_default();
            if self.retained.local.read(shard, self.filter, after, self.into).await {
                self.missing.remove(&shard);
            }
        }
    }

    async fn read_remote(&mut self, leader: NodeId, shards: Vec<u32>) -> Result<(), CallError> {
        let after = |shard: &u32| self.missing.get(shard).cloned().flatten().unwrap_or_default();
        let request = RetainedRequest {
            after: shards.iter().map(after).collect(),
            shards: shards.clone(),
            filter: self.filter.as_str().to_owned(),
        };
        let mut batches = self.retained.peers.retained(leader, request).await?;
        let mut refused = BTreeSet::new();
        while let Some(batch) = batches.next().await {
            let RetainedBatch { messages, refused: more } = batch?;
            refused.extend(more);
            let decoded = messages.into_iter().map(|bytes| Message::decode(bytes).map(Arc::new));
            let messages = decoded.collect::<Result<RetainedMessages, _>>();
            let messages = messages.map_err(|error| CallError::Failed(error.to_string()))?;
            self.note(&messages);
            if !messages.is_empty() && self.into.send(messages).await.is_err() {
                break;
            }
        }
        self.missing.retain(|shard, _| refused.contains(shard) || !shards.contains(shard));
        Ok(())
    }

    /// Notes how far each shard has come.
    fn note(&mut self, messages: &RetainedMessages) {
        for message in messages {
            let shard = self.retained.membership.shard_of(&message.topic);
            if let Some(last) = shard.and_then(|shard| self.missing.get_mut(&shard)) {
                let last = last.get_or_insert_default();
                last.clone_from(&message.topic);
            }
        }
    }
}
