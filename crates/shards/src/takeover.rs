//! Session takeover: closes a client's older connection before the newer one is accepted (P3).
//!
//! The previous owner is notified directly or through any other node that is up. A takeover is complete when it has
//! been notified, when it is recorded for a suspended node, or when the incarnation was declared down and can no longer
//! serve. [`Connections`] closes the connections. Start at [`Takeovers::acquire`].
//!
//! `docs/internals/connection-order.md` has a timeline, and relates the timeouts here to those of other crates.
//!
//! # The older connection's input takes effect first
//!
//! A claim yields to a connection that the shard has on record. That connection is closed
//! first, processes the input that it has received, and reports how it ended. A DISCONNECT in flight therefore counts,
//! and a will is published before the new connection sends anything (P9). The older connection may still be waiting for
//! the reply to its own claim (`pending_claims.rs`).
//!
//! Both waits are short, because a CONNECT must not depend on other clients (P15). A connection that takes too long is
//! fenced, so that it routes nothing more. A will that takes too long is named in the claim's reply, and holds back the new
//! connection's messages on its topic (`broker/src/client/attachment/predecessors.rs`).
//!
//! # Why a client is never served by two nodes
//!
//! * A serving node holds a lease, so it can reach the leader of the control group, as can the node that takes over. If
//!   the link between the two is down, the notification goes through that leader.
//! * An unreachable node soon loses its lease, and is declared down only after that (`control/src/lease.rs`).
//! * A suspended node may resume, and the local view of that may be stale. The takeover is therefore committed to the
//!   control group, which accepts it only while the node is still suspended. Once the barrier has passed, the node has
//!   either closed the connection, or has no lease and cannot get one before it does.
//! * A node that took over may itself lose the client before it has notified its predecessor. A node therefore confirms
//!   a takeover only after its own takeovers of that client are complete ([`Takeovers`]).
//!
//! # A storm of takeovers
//!
//! A node that is short of CPU time looks like one behind a broken link, but must not get more calls the slower it answers. The
//! direct calls per node are therefore limited, and are not repeated while they are pending. Only a few of those are also relayed
//! at a time. That is enough if the link is broken, because a relay then succeeds at once and makes way for the next.
//! The calls are not batched on a stream, because each may wait for other takeovers and would block those behind it.
//!
//! # Crashed processes are not waited for
//!
//! A lease outlives a killed process by almost two seconds. To let its clients resume immediately, a takeover is also
//! complete when *every* node that is up gets "connection refused" from the old node's address, since a live process
//! listens. Packet loss, a partition or a paused process never look like that. A firewall that forges refusals to all
//! other nodes at once does, and the old node may then keep or renew its lease. The notification therefore continues in
//! the background ([`Takeovers::notify_if_alive`]), and the client has two connections only until that ends.
//!
//! Two cases are not covered. That background notification is lost if this node stops. If a node is declared down, or is
//! suspended and unreachable, in the middle of a takeover by force, the next owner does not learn of the previous connection.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use zwerm_control::{NodeContext, ProposalRouter, control_request};
use zwerm_peers::Peers;
use zwerm_peers::proto::{KickReply, KickRequest, kick_reply::Outcome};
use zwerm_raft::NodeId;
use zwerm_runtime::{Backoff, Tasks};
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::records::control_command::Command;
use zwerm_state_machine::records::control_reply::Reply;
use zwerm_state_machine::records::{Claim, Claimed, ControlReply, DeferKick, DeferredKick};

use crate::commands::Shards;
use crate::pending_claims::{ClaimGuard, PendingClaims};
use crate::proposal_queue::ShardError;

/// How long each effect of a client's older connection may take before later ones can overtake it: routing its
/// remaining input, the acceptance of its routed messages, and the publication of its will (P9).
///
/// The waits are limited because a CONNECT must not depend on other clients (P15).
pub const HANDOVER_TIMEOUT: Duration = Duration::from_millis(600);

/// How long to try the direct path alone before also relaying through other nodes.
const DIRECT_TIMEOUT: Duration = Duration::from_millis(150);
/// The timeout of a notification through other nodes.
const RELAY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a suspended node may take to confirm before the takeover is recorded for it instead.
const DEFER_DELAY: Duration = Duration::from_millis(300);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(800));
/// How long a superseded connection may take to process its remaining input, before it is fenced.
const INPUT_DRAIN_TIMEOUT: Duration = HANDOVER_TIMEOUT;
/// How long it may then take to report how it ended. Without a report, it counts as lost.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(200);
const _: () = assert!(
    INPUT_DRAIN_TIMEOUT.as_millis() + RELEASE_TIMEOUT.as_millis() < RELAY_TIMEOUT.as_millis(),
    "a relayed takeover would time out while the old node still waits for the connection to close"
);
/// The pauses between claims that wait for a will to be published. After the last one, the claim proceeds anyway.
const WILL_PAUSES_MS: [u64; 7] = [5, 10, 20, 40, 80, 160, 320];
const _: () = {
    // The first round usually closes the previous connection instead of pausing.
    let mut round = 1;
    let mut total_ms = 0;
    while round < WILL_PAUSES_MS.len() {
        total_ms += WILL_PAUSES_MS[round];
        round += 1;
    }
    assert!(
        Duration::from_millis(total_ms).as_millis() >= HANDOVER_TIMEOUT.as_millis(),
        "a new connection could overtake a will that is published within the handover timeout"
    );
};

/// The broker's client connections on this node.
pub trait Connections: Send + Sync + 'static {
    /// Closes the client's local connection if it is older than `epoch`, with reason code 0x8E (Session taken over).
    fn kick(&self, client_id: &str, epoch: u64);

    /// Makes the client's local connections that are older than `epoch` drop the input that they have not routed.
    fn fence(&self, client_id: &str, epoch: u64);

    /// Resolves when the client has no local connection older than `epoch`, and the cluster has recorded how the last
    /// one ended.
    fn wait_closed(&self, client_id: &str, epoch: u64) -> BoxFuture<'static, ()>;
}

/// The result of acquiring a client ID.
#[derive(Debug)]
pub struct TakeoverResult {
    /// The shard's reply.
    pub claimed: Claimed,
    /// Whether another connection had to be closed.
    pub waited_for_previous: bool,
    /// The in-flight guard of the claim. Keep it until the connection is registered.
    pub claim_guard: ClaimGuard,
}

/// Performs and tracks takeovers.
pub struct Takeovers {
    context: NodeContext,
    peers: Peers,
    proposals: Arc<ProposalRouter>,
    tasks: Tasks,
    connections: Arc<dyn Connections>,
    /// The takeovers in progress on this node, by client ID. Bounded by the number of claims.
    pending: Mutex<HashMap<String, Vec<PendingTakeover>>>,
    pending_claims: Arc<PendingClaims>,
    /// The calls of [`acquire`](Self::acquire), each of which may send several claims.
    attempts: Arc<PendingClaims>,
    /// Lets one background notification run at a time, so that the clients of a crashed node cause no storm of calls.
    background_turn: Semaphore,
}

impl std::fmt::Debug for Takeovers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Takeovers").field("begun", &self.pending.lock().len()).finish_non_exhaustive()
    }
}

/// A takeover that others wait for.
#[derive(Debug)]
struct PendingTakeover {
    /// The epoch of the newer connection.
    epoch: u64,
    /// Cancelled when the older connection has ended.
    done: CancellationToken,
}

/// A guard for a takeover in progress. Dropping it completes the takeover.
struct TakeoverGuard {
    takeovers: Arc<Takeovers>,
    client_id: String,
    done: CancellationToken,
}

impl Drop for TakeoverGuard {
    fn drop(&mut self) {
        self.done.cancel();
        let mut takeovers = self.takeovers.pending.lock();
        if let Some(entries) = takeovers.get_mut(&self.client_id) {
            entries.retain(|pending| !pending.done.is_cancelled());
            if entries.is_empty() {
                takeovers.remove(&self.client_id);
            }
        }
    }
}

impl Takeovers {
    /// Creates the tracker. `connections` are this node's client connections.
    #[must_use]
    pub fn new(
        context: NodeContext,
        peers: Peers,
        proposals: Arc<ProposalRouter>,
        tasks: Tasks,
        connections: Arc<dyn Connections>,
    ) -> Self {
        Self {
            context,
            peers,
            proposals,
            tasks,
            connections,
            pending: Mutex::default(),
            pending_claims: Arc::default(),
            attempts: Arc::default(),
            background_turn: Semaphore::new(1),
        }
    }

    /// Waits until this node has no takeover of the client in progress with a smaller epoch.
    async fn wait_older(&self, client_id: &str, epoch: u64) {
        loop {
            let older = self.pending.lock().get(client_id).and_then(|entries| {
                entries.iter().find(|pending| pending.epoch < epoch).map(|pending| pending.done.clone())
            });
            let Some(over) = older else { return };
            over.cancelled().await;
        }
    }

    /// Makes this node the owner of a client ID. An existing connection is closed first if it responds in time, and is
    /// superseded by force otherwise.
    ///
    /// A client that retries during a stall leaves several attempts behind, and an earlier one must not take over from
    /// the last (P15). The attempts on this node therefore take turns, and one that is `abandoned` starts no further
    /// takeover. Both only delay or omit claims, as a slow or lost CONNECT would.
    ///
    /// # Errors
    /// See [`ShardError`].
    pub async fn acquire(
        self: &Arc<Self>,
        shards: &Shards,
        mut claim: Claim,
        abandoned: &CancellationToken,
    ) -> Result<TakeoverResult, ShardError> {
        inject_bug!(
            LastConnectWins,
            return Box::pin(self.claim_until_owner(shards, &mut claim, &CancellationToken::new())).await
        );
        let turn = abandoned.run_until_cancelled(self.attempts.begin_in_order(&claim.client_id));
        let _turn = turn.await.ok_or(ShardError::Unavailable)?;
        self.claim_until_owner(shards, &mut claim, abandoned).await
    }

    /// Repeats a claim until the shard no longer makes it wait. Every repetition carries the same arrival time, so
    /// the shard refuses it as stale if it has become late and a newer connection was accepted meanwhile.
    async fn claim_until_owner(
        self: &Arc<Self>,
        shards: &Shards,
        claim: &mut Claim,
        abandoned: &CancellationToken,
    ) -> Result<TakeoverResult, ShardError> {
        let finish = |(claimed, claim_guard): (Claimed, ClaimGuard), ended: u64| {
            let was_connected = claimed.previous.as_ref().is_some_and(|previous| previous.connected);
            Ok(TakeoverResult { claimed, waited_for_previous: ended != 0 || was_connected, claim_guard })
        };
        claim.wait_for_previous = true;
        for pause in WILL_PAUSES_MS {
            let (claimed, claim_guard) = self.send_claim(shards, claim).await?;
            if !claimed.waits {
                return finish((claimed, claim_guard), claim.ended);
            }
            // This claim has not made this node the owner, so no takeover needs to wait for it. That includes the
            // one below, which would otherwise wait for its own claim if the previous connection is on this node.
            drop(claim_guard);
            // The connection on record may be the one that the client uses now.
            if abandoned.is_cancelled() {
                return Err(ShardError::Unavailable);
            }
            match claimed.previous {
                Some(previous) => {
                    let epoch = previous.epoch;
                    // The new epoch is not assigned yet. The next higher one closes this connection and no newer one.
                    self.close_connection(
                        previous.node,
                        previous.incarnation,
                        &claim.client_id,
                        epoch.saturating_add(1),
                    )
                    .await;
                    // If its node has not released the connection, the next claim makes the shard end it as lost.
                    claim.ended = epoch;
                }
                // No connection is left, but its will is still in the outbox.
                None => sleep(Duration::from_millis(pause)).await,
            }
        }
        // Stop yielding (P15). The caller closes any connection that this claim replaces, and holds back the
        // messages that must follow an unpublished will.
        let ended = std::mem::take(&mut claim.ended);
        claim.wait_for_previous = false;
        finish(self.send_claim(shards, claim).await?, ended)
    }

    async fn send_claim(&self, shards: &Shards, claim: &Claim) -> Result<(Claimed, ClaimGuard), ShardError> {
        let claim_guard = self.pending_claims.begin(&claim.client_id);
        Ok((shards.claim(claim.clone()).await?, claim_guard))
    }

    /// Starts closing a client's connection on the given node incarnation, because a connection with `epoch` replaces
    /// it. The returned future resolves when it is closed. The takeover proceeds even if the future is dropped.
    pub fn close_connection(
        self: &Arc<Self>,
        node: NodeId,
        incarnation: u64,
        client_id: &str,
        epoch: u64,
    ) -> impl Future<Output = ()> + Send + use<> {
        let client_id = client_id.to_owned();
        self.take_over(KickRequest { client_id, epoch, incarnation, node })
    }

    /// Waits until the takeovers that this client's local connections started, up to `epoch`, are complete. Releasing
    /// the client ID earlier would leave an untracked connection behind.
    pub async fn wait_completed(&self, client_id: &str, epoch: u64) {
        self.wait_older(client_id, epoch.saturating_add(1)).await;
    }

    /// See [`close_connection`](Self::close_connection).
    pub(crate) fn take_over(
        self: &Arc<Self>,
        request: KickRequest,
    ) -> impl Future<Output = ()> + Send + use<> {
        let over = CancellationToken::new();
        let client_id = request.client_id.clone();
        let epoch = request.epoch;
        let pending = PendingTakeover { epoch, done: over.clone() };
        self.pending.lock().entry(client_id.clone()).or_default().push(pending);
        let guard = TakeoverGuard { takeovers: Arc::clone(self), client_id, done: over.clone() };
        self.tasks.spawn("takeover", async move {
            let guard = guard;
            guard.takeovers.notify(request.node, &request).await;
        });
        over.cancelled_owned()
    }

    /// Closes a client's older connections on this node, and waits for the takeovers that they started.
    async fn close_local(&self, request: &KickRequest) {
        let client_id = &request.client_id;
        let epoch = request.epoch;
        self.connections.kick(client_id, epoch);
        // The older connection may not be registered yet, because the reply to its claim is still in flight.
        let ended = async {
            self.pending_claims.wait_completed(client_id).await;
            self.connections.wait_closed(client_id, epoch).await;
        };
        if timeout(INPUT_DRAIN_TIMEOUT, ended).await.is_err() {
            // Input that is routed from now on could follow the new connection's messages (P9). The connection can
            // still report a DISCONNECT that it has read, which discards its will.
            self.connections.fence(client_id, epoch);
            let _ = timeout(RELEASE_TIMEOUT, self.connections.wait_closed(client_id, epoch)).await;
        }
        // The closed connection may have replaced one on a third node, which the caller does not know of (P3).
        self.wait_older(&request.client_id, request.epoch).await;
    }

    /// Handles a takeover request from another node, and relays it if it is addressed to a third.
    pub async fn handle_kick(&self, request: KickRequest) -> KickReply {
        let target = Some(request.node).filter(|node| *node != self.context.own.id);
        // A relaying node may have an older connection itself.
        self.close_local(&request).await;
        let outcome = match target {
            Some(node) => self.notify_directly(node, &request).await,
            None => Outcome::Told,
        };
        KickReply { outcome: outcome.into() }
    }

    /// Notifies a node to close the client's connections with a smaller epoch. Returns when it has confirmed, can no
    /// longer serve them, or is presumed dead.
    async fn notify(self: &Arc<Self>, node: NodeId, request: &KickRequest) {
        if node == self.context.own.id {
            return self.close_local(request).await;
        }
        tokio::select! {
            () = self.until_gone(node, request.incarnation) => {}
            outcome = self.until_notified(node, request) => {
                if outcome == Outcome::Refused {
                    self.notify_if_alive(node, request.clone());
                }
            }
            () = self.until_deferred(node, request) => {}
        }
    }

    /// Continues the notification of a node that is presumed dead, in case that was wrong. If it has crashed, the task ends
    /// when the node is declared down.
    fn notify_if_alive(self: &Arc<Self>, node: NodeId, request: KickRequest) {
        let takeovers = Arc::clone(self);
        self.tasks.spawn("takeover from a node that is presumed dead", async move {
            let in_turn = async {
                let _turn = takeovers.background_turn.acquire().await;
                // Boxed because most of these tasks end before their turn.
                Box::pin(takeovers.until_told_or_deferred(node, &request)).await;
            };
            // No branch is resumed after the other has won.
            tokio::select! {
                () = takeovers.until_gone(node, request.incarnation) => {}
                () = in_turn => {}
            }
        });
    }

    /// Repeats the notification, even if the node refuses it, until the node confirms or it is recorded for the node.
    async fn until_told_or_deferred(self: &Arc<Self>, node: NodeId, request: &KickRequest) {
        let told = async {
            let mut backoff = RETRY_BACKOFF;
            while self.until_notified(node, request).await != Outcome::Told {
                sleep(backoff.next_delay()).await;
            }
        };
        // No branch is resumed after the other has won.
        tokio::select! {
            () = told => {}
            () = self.until_deferred(node, request) => {}
        }
    }

    /// Notifies every node that is up. See [`notify`](Self::notify).
    pub(crate) async fn notify_all(self: &Arc<Self>, client_id: &str, epoch: u64) {
        let notify_one = |(node, incarnation)| async move {
            let request = KickRequest { client_id: client_id.to_owned(), epoch, incarnation, node };
            self.notify(node, &request).await;
        };
        join_all(self.context.control.up_nodes().into_iter().map(notify_one)).await;
    }

    async fn until_gone(&self, node: NodeId, incarnation: u64) {
        let mut applied = self.context.control.watch_topology();
        while !self.context.control.is_gone(node, incarnation) {
            if applied.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Waits until the node is suspended and does not confirm in time, and records the takeover for it.
    async fn until_deferred(&self, node: NodeId, request: &KickRequest) {
        let control = &self.context.control;
        loop {
            sleep(DEFER_DELAY).await;
            if control.watch_topology().wait_for(|_| control.is_suspended(node)).await.is_err() {
                return std::future::pending().await;
            }
            inject_bug!(RecordDeferredKick, return);
            let kick = Some(DeferredKick { client_id: request.client_id.clone(), epoch: request.epoch });
            let defer = Command::DeferKick(DeferKick { id: node, incarnation: request.incarnation, kick });
            // Boxed so that this rarely used future does not enlarge that of every takeover.
            let reply = Box::pin(self.proposals.propose(control_request(defer, true))).await;
            if matches!(ControlReply::decode(reply), Ok(ControlReply { reply: Some(Reply::Applied(_)) })) {
                return;
            }
        }
    }

    /// Repeats the notification until the outcome is `Told` or `Refused`.
    async fn until_notified(self: &Arc<Self>, node: NodeId, request: &KickRequest) -> Outcome {
        let mut backoff = RETRY_BACKOFF;
        loop {
            // A takeover that the callee waits for may need a permit too. Each attempt returns its own, so there is no deadlock.
            let permit = self.peers.takeover_permit(node).await;
            let outcome = self.attempt(node, request).await;
            drop(permit);
            if outcome != Outcome::Unreached {
                return outcome;
            }
            tracing::debug!(
                node = format_args!("{node:016x}"),
                "failed to reach the previous owner of a client ID; retrying"
            );
            sleep(backoff.next_delay()).await;
        }
    }

    /// Makes one attempt: directly and, if that is slow or fails, through other nodes.
    async fn attempt(self: &Arc<Self>, node: NodeId, request: &KickRequest) -> Outcome {
        let directly = tokio::select! {
            biased;
            outcome = self.notify_directly(node, request).boxed() => outcome,
            () = self.hedge(node, request) => Outcome::Told,
        };
        if directly == Outcome::Told {
            return Outcome::Told;
        }
        match self.relay(node, request).await {
            // A refusal counts only if every node gets one.
            Outcome::Refused => directly,
            relayed => relayed,
        }
    }

    /// Relays the notification beside a slow direct call, and returns when that has succeeded.
    async fn hedge(self: &Arc<Self>, node: NodeId, request: &KickRequest) {
        loop {
            sleep(DIRECT_TIMEOUT).await;
            let permit = self.peers.hedge_permit(node).await;
            let (report, outcome) = oneshot::channel();
            let (takeovers, request) = (Arc::clone(self), request.clone());
            // If it ended with the direct call, each reply of a slow node would pass the permit on and start another relay.
            self.tasks.spawn("relay of a takeover", async move {
                let _permit = permit;
                let _ = report.send(takeovers.relay(node, &request).await);
            });
            if outcome.await == Ok(Outcome::Told) {
                return;
            }
        }
    }

    /// Notifies through all other nodes that are up. The outcome is `Refused` if none has another one.
    async fn relay(&self, node: NodeId, request: &KickRequest) -> Outcome {
        let others = self.context.control.up_nodes().into_iter().map(|(other, _)| other);
        let others = others.filter(|other| *other != node && *other != self.context.own.id);
        let mut paths: FuturesUnordered<_> = others.map(|other| self.notify_via(other, request)).collect();
        let mut combined = Outcome::Refused;
        while let Some(outcome) = paths.next().await {
            match outcome {
                Outcome::Told => return Outcome::Told,
                Outcome::Unreached => combined = Outcome::Unreached,
                Outcome::Refused => {}
            }
        }
        combined
    }

    async fn notify_directly(&self, node: NodeId, request: &KickRequest) -> Outcome {
        match self.peers.kick(node, request.clone()).await {
            Ok(_) => Outcome::Told,
            Err(_) if self.peers.is_refused(node).await => Outcome::Refused,
            Err(_) => Outcome::Unreached,
        }
    }

    async fn notify_via(&self, other: NodeId, request: &KickRequest) -> Outcome {
        // A suspended node may not answer, so it is not asked. That is no refusal, since it might reach the old node.
        if self.context.control.is_suspended(other) {
            return Outcome::Unreached;
        }
        match timeout(RELAY_TIMEOUT, self.peers.kick(other, request.clone())).await {
            Ok(Ok(reply)) => reply.outcome(),
            _ => Outcome::Unreached,
        }
    }
}
