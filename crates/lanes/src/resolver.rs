//! Resolves in-doubt deliveries. It queries a returning node for the messages that it received, and redispatches the
//! others through [`Inbound`].
//!
//! Start at [`InDoubtResolver::run`].

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use zwerm_control::NodeContext;
use zwerm_peers::{CallError, Peers};
use zwerm_wire::QoS;

use crate::in_doubt::{InDoubtDeliveries, InDoubtDelivery, PeerIncarnation};
use crate::inbound::Inbound;
use crate::lanes::Lanes;
use crate::queue::Provenance;
use crate::record::Target;

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The timeout for querying a node that is declared down.
const DOWN_NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// The status of a peer's incarnation.
enum PeerStatus {
    /// It is up.
    Up,
    /// The node is up again, as a newer incarnation.
    Rejoined,
    /// The node is down, and may return.
    Down,
    /// The node is no longer a member.
    Removed,
}

/// The resolver of in-doubt deliveries.
pub struct InDoubtResolver {
    context: NodeContext,
    peers: Peers,
    lanes: Arc<Lanes>,
    in_doubt: Arc<InDoubtDeliveries>,
    inbound: Arc<dyn Inbound>,
}

impl std::fmt::Debug for InDoubtResolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Settling").field("doubts", &self.in_doubt).finish_non_exhaustive()
    }
}

impl InDoubtResolver {
    /// Creates a resolver that passes undelivered messages to `inbound` for redispatch.
    #[must_use]
    pub fn new(
        context: NodeContext,
        peers: Peers,
        lanes: Arc<Lanes>,
        in_doubt: Arc<InDoubtDeliveries>,
        inbound: Arc<dyn Inbound>,
    ) -> Self {
        Self { context, peers, lanes, in_doubt, inbound }
    }

    /// Resolves in-doubt deliveries as peers return, until this node stops.
    pub async fn run(&self) {
        let in_doubt = &self.in_doubt;
        let mut applied = self.context.control.watch_topology();
        loop {
            let results = join_all(in_doubt.incarnations().into_iter().map(|at| self.resolve(at))).await;
            let failed = results.into_iter().any(|results| results.is_err());
            tokio::select! {
                changed = applied.changed() => if changed.is_err() { return },
                () = in_doubt.added.notified() => {}
                () = tokio::time::sleep(RETRY_DELAY), if failed => {}
            }
        }
    }

    /// Resolves all deliveries to one incarnation, if their outcome can be determined yet.
    async fn resolve(&self, at: PeerIncarnation) -> Result<(), CallError> {
        let in_doubt = &self.in_doubt;
        loop {
            let query = in_doubt.query(at, self.context.own.boot_incarnation);
            let count = query.queries.len();
            if count == 0 {
                return Ok(());
            }
            let (died, missing) = match self.peer_status(at) {
                // A node that is stopping can still reply. One that has not noticed that it was declared down returns
                // an error.
                PeerStatus::Down => {
                    let queried =
                        tokio::time::timeout(DOWN_NODE_TIMEOUT, self.peers.settle(at.0, query)).await;
                    let Ok(Ok(reply)) = queried else { return Ok(()) };
                    (reply.died, reply.missing)
                }
                PeerStatus::Removed => (true, Vec::new()),
                PeerStatus::Up => return self.send(at),
                PeerStatus::Rejoined => {
                    let reply = self.peers.settle(at.0, query).await?;
                    (reply.died, reply.missing)
                }
            };
            if died && !in_doubt.has_verdicts(at, count) {
                return Err(CallError::Timeout);
            }
            let queried = in_doubt.take(at, count);
            if died {
                tracing::warn!(
                    node = format_args!("{:016x}", at.0),
                    messages = queried.len(),
                    "a node died with unacknowledged QoS 2 messages for shared subscriptions; those that it may have \
                     received are not redispatched to other members"
                );
                let (sent, unsent): (Vec<_>, Vec<_>) =
                    queried.into_iter().partition(InDoubtDelivery::may_be_sent);
                in_doubt.abandon(sent.len());
                for record in unsent.into_iter().filter_map(|delivery| in_doubt.redispatch_once(delivery)) {
                    self.inbound.redispatch(record).await;
                }
                continue;
            }
            let mut missing = missing.into_iter().filter_map(|index| usize::try_from(index).ok()).peekable();
            for (index, delivery) in queried.into_iter().enumerate() {
                if missing.next_if_eq(&index).is_some()
                    && let Some(record) = in_doubt.redispatch_once(delivery)
                {
                    self.inbound.redispatch(record).await;
                }
            }
        }
    }

    /// Sends the deliveries to an incarnation that turns out to be up. It deduplicates those that it already has.
    fn send(&self, at: PeerIncarnation) -> Result<(), CallError> {
        let (node, incarnation) = at;
        let lane = self.lanes.get(node).filter(|lane| lane.incarnation() == incarnation);
        let Some(lane) = lane else { return Err(CallError::UnknownNode(node)) };
        while let Some(delivery) = self.in_doubt.take(at, 1).pop() {
            let target = Target { plain: false, groups: vec![delivery.group.clone().into()] };
            let provenance = Provenance { routed_by: 0, sole_sender: delivery.unsent.clone() };
            let pushed = lane.push(QoS::ExactlyOnce, &target, delivery.body.clone(), provenance, || None);
            lane.wake();
            if pushed.is_err() {
                self.in_doubt.add(node, incarnation, delivery);
                return Err(CallError::Timeout);
            }
        }
        Ok(())
    }

    fn peer_status(&self, (node, incarnation): PeerIncarnation) -> PeerStatus {
        match self.context.control.state().node(node) {
            Some(node) if node.up && node.incarnation == incarnation => PeerStatus::Up,
            Some(node) if node.up && node.incarnation > incarnation => PeerStatus::Rejoined,
            Some(_) => PeerStatus::Down,
            None => PeerStatus::Removed,
        }
    }
}
