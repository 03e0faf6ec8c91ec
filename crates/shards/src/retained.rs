//! Linearizable reads of retained messages.
//!
//! A filter without wildcards involves one shard, and one with wildcards involves all. A read has two steps:
//!
//! 1. [`Retained::look_up`] asks the shard leaders, in a batch with the filters of other clients (`lookups.rs`). Most
//!    filters match little or nothing, and are complete after this step.
//! 2. [`Retained::read`] streams the remaining shards, from local replicas that have caught up (`read_index.rs`) or
//!    otherwise from their leaders. An interrupted stream resumes after the last topic that it returned, so no topic
//!    appears twice and later results are at least as recent.
//!
//! A read has no deadline (P5). Only a complete answer removes a shard from those that are missing, so a read that
//! succeeds has seen every shard, unless its caller stopped it.

mod answer;
mod batch;
mod leaders;
mod local;
mod lookups;
mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::StreamExt;
use zwerm_control::{ControlView, Membership, ProposalRouter, shard_of};
use zwerm_peers::proto::{RetainedBatch, RetainedRequest};
use zwerm_peers::{CallError, Peers};
use zwerm_raft::NodeId;
use zwerm_runtime::Tasks;
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::records::Message;
use zwerm_wire::TopicFilter;

pub use self::answer::LookupServer;
use self::leaders::{Leaders, abandoned};
pub use self::local::{LocalRetained, RetainedMessages};
use self::lookups::{BatchSender, Lookups};
use self::search::Matches;
use crate::proposal_queue::ShardError;
use crate::read_index::{CaughtUp, ReadIndexClient};

/// How long a read looks for leaders before it logs the shards that it waits for.
const WARN_AFTER: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The most that one caller adds to one batch, in filters and in their bytes. Any single filter fits.
const MAX_LOOKUP_FILTERS: usize = 1_024;
const MAX_LOOKUP_BYTES: usize = 64 * 1024;
/// The size of the messages after which a caller's remaining filters are left to [`Retained::read`], which reads only as
/// fast as the client takes them.
const MAX_FOUND_BYTES: usize = 1 << 20;

/// What [`Retained::look_up`] has found for one filter. The default stands for a filter that was not looked up.
#[derive(Debug, Default)]
pub struct Found(Option<Matches>);

impl Found {
    /// Returns the first message that the lookup itself has returned.
    #[must_use]
    pub fn first(&self) -> Option<&Arc<Message>> {
        self.0.as_ref()?.messages.first()
    }

    /// Returns whether the filter is known to match nothing, so that there is no need to [read](Retained::read) it.
    #[must_use]
    pub fn is_nothing(&self) -> bool {
        self.0.as_ref().is_some_and(|matches| matches.messages.is_empty() && matches.unread.is_empty())
    }
}

/// Reads retained messages from local or remote replicas.
#[derive(Debug)]
pub struct Retained {
    membership: Arc<Membership>,
    leaders: Arc<Leaders>,
    peers: Peers,
    local: Arc<LocalRetained>,
    lookups: Lookups,
    read_index: ReadIndexClient,
}

impl Retained {
    /// Creates the reader, and starts the task that batches its lookups. `read_index` brings local replicas up to date
    /// before they are read.
    #[must_use]
    pub fn start(
        membership: Arc<Membership>,
        control: Arc<ControlView>,
        router: Arc<ProposalRouter>,
        peers: Peers,
        local: Arc<LocalRetained>,
        server: Arc<LookupServer>,
        read_index: ReadIndexClient,
        tasks: &Tasks,
    ) -> Self {
        let leaders = Arc::new(Leaders::new(control, router));
        let sender = BatchSender {
            node: local.node(),
            membership: Arc::clone(&membership),
            leaders: Arc::clone(&leaders),
            server,
            peers: peers.clone(),
        };
        Self { membership, leaders, peers, local, lookups: Lookups::start(sender, tasks), read_index }
    }

    /// Looks up `filters` among the messages that were committed before the call, and returns one result for each.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn look_up(&self, filters: &[TopicFilter]) -> Vec<Found> {
        let mut found = Vec::with_capacity(filters.len());
        let mut bytes = 0;
        let mut rest = filters;
        while !rest.is_empty() && bytes < MAX_FOUND_BYTES {
            let (lookup, later) = rest.split_at(lookup_len(rest));
            let Some(matches) = self.lookups.look_up(lookup.to_vec()).await else { break };
            let messages = matches.iter().flat_map(|matches| &matches.messages);
            bytes += messages.map(|message| message.encoded_len()).sum::<usize>();
            found.extend(matches.into_iter().map(|matches| Found(Some(matches))));
            rest = later;
        }
        found.resize_with(filters.len(), Found::default);
        found
    }

    /// Waits until the local replicas that remain to be read for these filters have everything that was committed
    /// before the call. Returns the replicas that caught up, for [`read`](Self::read).
    pub async fn catch_up<'a>(
        &self,
        filters: impl Iterator<Item = (&'a TopicFilter, &'a Found)>,
    ) -> CaughtUp {
        let mut shards = BTreeSet::new();
        for (filter, found) in filters {
            shards.extend(self.unread_shards(filter, found));
        }
        self.read_index.catch_up(shards.into_iter()).await
    }

    /// Waits until the local replicas of `shards` have applied everything that was committed before the call, or have
    /// failed to. Returns those that caught up.
    pub async fn catch_up_shards(&self, shards: &[u32]) -> CaughtUp {
        self.read_index.catch_up(shards.iter().copied()).await
    }

    /// Returns the shards with topics that `filter` may match. The range is empty before this node belongs to a
    /// cluster.
    fn matching_shards(&self, filter: &TopicFilter) -> Range<u32> {
        let shards = self.membership.shards();
        if filter.has_wildcard() || shards == 0 {
            return 0..shards;
        }
        let shard = shard_of(filter.parts().filter, shards);
        shard..shard + 1
    }

    /// Returns the shards that remain to be read for a filter.
    fn unread_shards(&self, filter: &TopicFilter, found: &Found) -> Vec<u32> {
        found
            .0
            .as_ref()
            .map_or_else(|| self.matching_shards(filter).collect(), |matches| matches.unread.clone())
    }

    /// Sends all matching messages to `into`, starting with those that were `found`. It waits for as long as a shard has no
    /// reachable leader. Closing the channel or dropping the future stops the read early.
    ///
    /// # Errors
    /// [`ShardError::Unavailable`] if this node does not belong to a cluster yet.
    pub async fn read(
        &self,
        filter: &TopicFilter,
        found: Found,
        caught_up: &CaughtUp,
        into: &mpsc::Sender<RetainedMessages>,
    ) -> Result<(), ShardError> {
        // Boxed so that callers' futures do not embed this large one.
        Box::pin(self.read_all(filter, found, caught_up, into)).await
    }

    async fn read_all(
        &self,
        filter: &TopicFilter,
        found: Found,
        caught_up: &CaughtUp,
        into: &mpsc::Sender<RetainedMessages>,
    ) -> Result<(), ShardError> {
        self.membership.formation().ok_or(ShardError::Unavailable)?;
        let unread = self.unread_shards(filter, &found);
        let messages = found.0.map(|matches| matches.messages).unwrap_or_default();
        if !messages.is_empty() && into.send(messages).await.is_err() {
            return Ok(());
        }
        let mut missing = BTreeMap::new();
        for shard in unread {
            let mut after = None;
            let is_read = match caught_up.replica(shard) {
                Some(view) => self.local.read_view(view, filter, &mut after, into).await,
                None => false,
            };
            if !is_read {
                missing.insert(shard, after);
            }
        }
        let mut reading = RetainedRead { retained: self, filter, into, missing };
        let mut warn_at = Some(Instant::now() + WARN_AFTER);
        let mut round = 0;
        while !reading.missing.is_empty() && !into.is_closed() {
            reading.round(round).await;
            inject_bug!(CompleteReplay, break);
            if !reading.missing.is_empty() && !into.is_closed() {
                if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
                    let shards: Vec<_> = reading.missing.keys().collect();
                    tracing::warn!(%filter, ?shards, "a read of retained messages is waiting for shards that have no reachable leader");
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
            round += 1;
        }
        Ok(())
    }
}

/// Returns how many of `filters` fit into one lookup, which is at least one.
fn lookup_len(filters: &[TopicFilter]) -> usize {
    let mut bytes = 0;
    let fits = |filter: &&TopicFilter| {
        bytes += filter.as_str().len();
        bytes <= MAX_LOOKUP_BYTES
    };
    filters.iter().take(MAX_LOOKUP_FILTERS).take_while(fits).count().max(1)
}

/// A read in progress.
struct RetainedRead<'a> {
    retained: &'a Retained,
    filter: &'a TopicFilter,
    into: &'a mpsc::Sender<RetainedMessages>,
    /// The shards that are not fully read, each with the last topic that it returned.
    missing: BTreeMap<u32, Option<String>>,
}

impl RetainedRead<'_> {
    /// Requests the remaining shards from their leaders.
    async fn round(&mut self, round: usize) {
        let leaders = &self.retained.leaders;
        for (leader, shards) in leaders.group(self.missing.keys().copied(), round) {
            let Some(leader) = leader else { continue };
            if leader == self.retained.local.node() {
                self.read_local(&shards).await;
            } else if let Err(error) = self.read_remote(leader, &shards).await {
                tracing::debug!(leader = format_args!("{leader:016x}"), %error, "failed to read retained messages from a leader; retrying");
            }
            for shard in shards.into_iter().filter(|shard| self.missing.contains_key(shard)) {
                leaders.redirect(shard, leader, None);
            }
        }
    }

    async fn read_local(&mut self, shards: &[u32]) {
        for &shard in shards {
            let after = self.missing.entry(shard).or_default();
            if self.retained.local.read(shard, self.filter, after, self.into).await {
                self.missing.remove(&shard);
            }
        }
    }

    async fn read_remote(&mut self, leader: NodeId, shards: &[u32]) -> Result<(), CallError> {
        let after = |shard: &u32| self.missing.get(shard).cloned().flatten().unwrap_or_default();
        let request = RetainedRequest {
            after: shards.iter().map(after).collect(),
            shards: shards.to_vec(),
            filter: self.filter.as_str().to_owned(),
        };
        let retained = self.retained;
        let mut stale = pin!(retained.leaders.until_stale(leader, shards));
        let mut batches = tokio::select! {
            biased;
            batches = retained.peers.retained(leader, request) => batches?,
            () = &mut stale => return Err(abandoned()),
        };
        let mut refused = BTreeSet::new();
        loop {
            // Only this wait may be abandoned. A batch that has advanced the cursors must be passed on.
            let batch = tokio::select! {
                biased;
                batch = batches.next() => batch,
                () = &mut stale => return Err(abandoned()),
            };
            let Some(batch) = batch else { break };
            let RetainedBatch { messages, refused: more } = batch?;
            refused.extend(more);
            let decoded = messages.into_iter().map(|bytes| Message::decode(bytes).map(Arc::new));
            let messages = decoded.collect::<Result<RetainedMessages, _>>();
            let messages = messages.map_err(|error| CallError::Failed(error.to_string()))?;
            self.record_progress(&messages);
            if !messages.is_empty() && self.into.send(messages).await.is_err() {
                break;
            }
        }
        self.missing.retain(|shard, _| refused.contains(shard) || !shards.contains(shard));
        Ok(())
    }

    /// Records the last topic received from each shard.
    fn record_progress(&mut self, messages: &RetainedMessages) {
        for message in messages {
            let shard = self.retained.membership.shard_of(&message.topic);
            if let Some(last) = shard.and_then(|shard| self.missing.get_mut(&shard)) {
                let last = last.get_or_insert_default();
                last.clone_from(&message.topic);
            }
        }
    }
}
