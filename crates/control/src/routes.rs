//! Route publication: sends this node's routes to the control group in batches, and signals when all nodes have applied
//! them.
//!
//! One command is in flight at a time, and changes that arrive meanwhile are coalesced into the next. Each incarnation
//! starts by sending its full list. Compact routes are counted rather than set, so the publisher learns the outcome of each
//! command before it sends the next (`route_changes.rs` in `state-machine`). Start at [`RouteClient::permit`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use zwerm_peers::LocalNode;
use zwerm_routing::{ConnectedMember, Interest, RouteKey};
use zwerm_state_machine::records::{
    CompactChanges, ControlReply, Refusal, Route, Routes, control_command::Command, control_reply::Reply,
};
use zwerm_wire::TopicFilter;

use crate::context::NodeContext;
use crate::groups::control_request;
use crate::proposal_router::ProposalRouter;

/// The maximum number of queued changes. Further callers wait in `permit`.
const QUEUE_CAPACITY: usize = 4_096;
/// The maximum number of routes in one command. With the byte limit below, it keeps one command from delaying others
/// for long.
const MAX_CHUNK_ROUTES: usize = 2_048;
const MAX_CHUNK_BYTES: usize = 1024 * 1024;
/// The approximate size of a listed member in a command.
const MEMBER_BYTES: usize = 16;

/// Returns how many leading filters, given their lengths, fit into one command. The first one always fits.
pub fn chunk_len(lengths: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0_usize;
    let fitting = lengths.take(MAX_CHUNK_ROUTES).take_while(|length| {
        let fits = bytes == 0 || bytes + length <= MAX_CHUNK_BYTES;
        bytes += length;
        fits
    });
    fitting.count()
}

/// A change of this node's interest in a filter.
#[derive(Debug)]
struct Change {
    /// The node's incarnation when the subscribers were counted.
    incarnation: u64,
    filter: TopicFilter,
    interest: Interest,
    connected: Vec<ConnectedMember>,
    routed: oneshot::Sender<()>,
}

/// A handle for submitting this node's route changes. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RouteClient {
    own: Arc<LocalNode>,
    changes: mpsc::Sender<Change>,
}

impl RouteClient {
    /// Creates the handle and the queue that [`RoutePublisher::run`] consumes.
    #[must_use]
    pub fn new(own: Arc<LocalNode>) -> (Self, RouteQueue) {
        let (changes, receiver) = mpsc::channel(QUEUE_CAPACITY);
        (Self { own, changes }, RouteQueue(receiver))
    }

    /// Waits for a slot in the queue. Returns `None` if the node is shutting down.
    ///
    /// Changes arrive in the order of the [`RoutePermit::set`] calls, so a caller that counts members under a lock must
    /// call it under the same lock.
    pub async fn permit(&self) -> Option<RoutePermit<'_>> {
        let slot = self.changes.reserve().await.ok()?;
        Some(RoutePermit { own: &self.own, slot })
    }
}

/// A reserved slot in the queue of [`RouteClient`].
#[derive(Debug)]
pub struct RoutePermit<'a> {
    own: &'a LocalNode,
    slot: mpsc::Permit<'a, Change>,
}

/// Resolves when every node has applied a route change (P4). Fails if this node shuts down first.
pub type Routed = oneshot::Receiver<()>;

impl RoutePermit<'_> {
    /// Sets this node's interest in a filter. [`Interest::NONE`] removes the route.
    #[must_use]
    pub fn set(self, filter: TopicFilter, interest: Interest) -> Routed {
        self.set_with_members(filter, interest, Vec::new())
    }

    /// Like [`set`](Self::set), and also lists the members of a shared subscription that are connected to this node.
    #[must_use]
    pub fn set_with_members(
        self,
        filter: TopicFilter,
        interest: Interest,
        connected: Vec<ConnectedMember>,
    ) -> Routed {
        let (routed, done) = oneshot::channel();
        self.slot.send(Change { incarnation: self.own.incarnation(), filter, interest, connected, routed });
        done
    }
}

/// The receiving end of [`RouteClient`].
#[derive(Debug)]
pub struct RouteQueue(mpsc::Receiver<Change>);

/// Publishes this node's routes to the control group.
#[derive(Debug)]
pub struct RoutePublisher {
    ctx: NodeContext,
    proposals: Arc<ProposalRouter>,
    /// The delay before starting over after a command was ignored.
    retry: Duration,
    /// The member lists of shared subscriptions.
    connected: BTreeMap<TopicFilter, Vec<ConnectedMember>>,
    /// The incarnation that `routed`, `dirty` and `connected` belong to.
    wanted_by: u64,
    /// The routes that all nodes have applied.
    routed: BTreeMap<TopicFilter, Interest>,
    /// The changes to `routed` that the broker wants.
    dirty: BTreeMap<TopicFilter, Interest>,
    /// The callers waiting for `dirty` to be published.
    waiting: Vec<oneshot::Sender<()>>,
    incarnation: u64,
    version: u64,
}

impl RoutePublisher {
    /// Creates a publisher with no routes.
    #[must_use]
    pub fn new(ctx: NodeContext, proposals: Arc<ProposalRouter>, retry: Duration) -> Self {
        let routed = BTreeMap::new();
        let dirty = BTreeMap::new();
        let connected = BTreeMap::new();
        let waiting = Vec::new();
        Self {
            ctx,
            proposals,
            retry,
            connected,
            wanted_by: 0,
            routed,
            dirty,
            waiting,
            incarnation: 0,
            version: 0,
        }
    }

    /// Publishes route changes until the node shuts down.
    pub async fn run(mut self, mut queue: RouteQueue) {
        let own = Arc::clone(&self.ctx.own);
        let mut changes = Vec::new();
        loop {
            if self.incarnation != own.incarnation() {
                self.ctx.wait_until_up().await;
                self.restart(own.incarnation());
                self.send(true).await;
                continue;
            }
            tokio::select! {
                count = queue.0.recv_many(&mut changes, QUEUE_CAPACITY) => if count == 0 { return },
                () = own.wait_superseded(self.incarnation) => continue,
            }
            changes.drain(..).for_each(|change| self.record_change(change));
            self.send(false).await;
        }
    }

    fn restart(&mut self, incarnation: u64) {
        // The version is not reset. Within one incarnation, a reset would make later commands look stale.
        self.incarnation = incarnation;
        self.drop_older_routes(incarnation);
        for (filter, interest) in std::mem::take(&mut self.routed) {
            self.dirty.entry(filter).or_insert(interest);
        }
        self.dirty.retain(|_, interest| interest.members > 0);
    }

    /// Drops the routes of earlier incarnations. Their clients are being disconnected, so republishing the routes would
    /// attract messages that have no receiver.
    fn drop_older_routes(&mut self, incarnation: u64) {
        if self.wanted_by < incarnation {
            self.routed.clear();
            self.dirty.clear();
            self.connected.clear();
            self.wanted_by = incarnation;
        }
    }

    fn record_change(&mut self, change: Change) {
        let Change { incarnation, filter, interest, connected, routed } = change;
        self.drop_older_routes(incarnation);
        if incarnation < self.wanted_by {
            return self.waiting.push(routed);
        }
        if connected.is_empty() {
            self.connected.remove(&filter);
        } else {
            self.connected.insert(filter.clone(), connected);
        }
        // The members of a shared subscription can change while their number does not.
        if !filter.is_shared() && self.routed.get(&filter).copied().unwrap_or_default() == interest {
            self.dirty.remove(&filter);
        } else {
            self.dirty.insert(filter, interest);
        }
        // Waiting for this batch is correct even if the route is already in effect, because no command is in flight
        // now.
        self.waiting.push(routed);
    }

    /// Publishes the dirty routes and notifies all waiters once every node has applied them. If the incarnation is no
    /// longer current, returns early and keeps the waiters for the next one.
    async fn send(&mut self, mut full: bool) {
        while full || !self.dirty.is_empty() {
            let size =
                |filter: &TopicFilter| filter.as_str().len() + MEMBER_BYTES * self.members(filter).len();
            let fitting = chunk_len(self.dirty.keys().map(size));
            if !self.send_chunk(fitting, full).await {
                return;
            }
            full = false;
            for (filter, interest) in std::iter::from_fn(|| self.dirty.pop_first()).take(fitting) {
                if interest.members == 0 {
                    self.routed.remove(&filter);
                } else {
                    self.routed.insert(filter, interest);
                }
            }
        }
        // A waiter that is gone has lost its connection.
        for routed in self.waiting.drain(..) {
            let _ = routed.send(());
        }
    }

    fn members(&self, filter: &TopicFilter) -> &[ConnectedMember] {
        self.connected.get(filter).map_or(&[], Vec::as_slice)
    }

    /// Publishes the first `count` dirty routes. Returns `false` if publishing has to start over.
    async fn send_chunk(&mut self, count: usize, full: bool) -> bool {
        let own = Arc::clone(&self.ctx.own);
        let incarnation = self.incarnation;
        self.version += 1;
        let outcome = tokio::select! {
            outcome = self.propose_chunk(count, full) => outcome,
            () = own.wait_superseded(incarnation) => return false,
        };
        let Err(reason) = outcome else { return true };
        // This incarnation is not up.
        tracing::debug!(?reason, "the control group ignored this node's routes; starting over");
        tokio::time::sleep(self.retry).await;
        self.incarnation = 0;
        false
    }

    /// Proposes the first `count` dirty routes as the current version, until they are applied or finally rejected.
    async fn propose_chunk(&self, count: usize, full: bool) -> Result<(), Refusal> {
        let control = &self.ctx.control;
        loop {
            let key = control.routes().key();
            let request = control_request(Command::Routes(self.encode(count, full, key)), true);
            let reply = ControlReply::decode(self.proposals.propose(request).await);
            match reply.ok().and_then(|reply| reply.reply) {
                Some(Reply::Applied(_)) => return Ok(()),
                Some(Reply::Ignored(ignored)) => match ignored.reason() {
                    // The command was applied, and its reply was lost.
                    Refusal::StaleVersion => return Ok(()),
                    reason => return Err(reason),
                },
                // The outcome is unknown, so the version must not change.
                None => tokio::time::sleep(self.retry).await,
            }
        }
    }

    /// Encodes the first `count` dirty routes for a table with this key.
    fn encode(&self, count: usize, full: bool, key: Option<RouteKey>) -> Routes {
        let mut set = Vec::new();
        let mut added = Vec::new();
        let mut removed = Vec::new();
        for (filter, &interest) in self.dirty.iter().take(count) {
            match key.and_then(|key| key.compact(filter, interest)) {
                Some(route) => {
                    added.extend((interest.members > 0).then_some(route));
                    removed.extend(self.routed.get(filter).map(|old| route.with_interest(*old)));
                }
                None => set.push(Route::new(filter, interest, self.members(filter))),
            }
        }
        let compact = CompactChanges::new(&added, &removed);
        Routes {
            node: self.ctx.own.id,
            incarnation: self.incarnation,
            version: self.version,
            full,
            set,
            compact,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_is_bounded_in_routes_and_bytes_and_never_empty() {
        assert_eq!(chunk_len(std::iter::empty()), 0);
        assert_eq!(chunk_len(std::iter::repeat_n(10, MAX_CHUNK_ROUTES * 2)), MAX_CHUNK_ROUTES);
        assert_eq!(chunk_len(std::iter::repeat_n(65_535, MAX_CHUNK_ROUTES)), MAX_CHUNK_BYTES / 65_535);
        assert_eq!(chunk_len([MAX_CHUNK_BYTES + 1, 1].into_iter()), 1);
    }
}
