//! The outbox publisher. A shard's leader publishes the messages that originate in the shard: wills, presence events,
//! delayed messages, released QoS 2 messages, and messages that are redispatched to another member of a shared subscription.
//!
//! Entries are published in order, and each is removed when all its destinations have confirmed it. A new leader publishes
//! the remaining ones again with the same sequence numbers, which destinations use to deduplicate. The broker does the
//! routing, and `window.rs` tracks the entries in flight. Start at [`publish_outbox`].
//!
//! # Why a stalled entry delays no others, and is not lost (P15, P1)
//!
//! A leader publishes at most [`OUTBOX_LEAD`] entries beyond the first remaining one. If a slow or suspended subscriber
//! stalls that, the leader commits that it *passes* the entries so far, and continues with the same lead from there.
//!
//! Destinations take an entry that is [`OUTBOX_WINDOW`] behind their newest for a duplicate. That is right if the entry was
//! addressed to them before, because every leader sends in order, and lanes and proposal queues keep the order. It is also
//! right for a subscription that is newer than the entry's first publication. Only the member of a shared subscription
//! can change between two attempts, and only below QoS 2. The broker therefore sends such a copy without its position
//! if it is that far behind the [horizon](OutboxMessage::horizon).

mod window;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};
use zwerm_control::{ControlView, shard_of_group};
use zwerm_lanes::{Origin, SoleSender, SoleSenderProof};
use zwerm_raft::Group;
use zwerm_routing::Destination;
use zwerm_runtime::MemoryShare;
use zwerm_state_machine::limits::OUTBOX_WINDOW;
use zwerm_state_machine::message::content_size;
use zwerm_state_machine::records::{Message, PinnedRoute};
use zwerm_state_machine::{Picked, Shard, Target};
use zwerm_wire::{QoS, TopicFilter};

use self::window::Window;
use crate::proposal_queue::ShardClient;
use crate::replica::ShardView;

/// How many entries may be published beyond one that has not been sent to all its destinations.
pub const OUTBOX_LEAD: u64 = 256;
const _: () = assert!(2 * OUTBOX_LEAD < OUTBOX_WINDOW, "destinations could not detect duplicates");
/// The maximum time between checks of a non-empty outbox.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before retrying after a message was not published.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The recipients of an outbox message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutboxTarget {
    /// All matching subscriptions.
    All,
    /// One member of each of these shared subscriptions (`$share/...`). The previous member's session ended without
    /// acknowledging the message.
    Groups(Vec<TopicFilter>),
}

impl From<&Target> for OutboxTarget {
    fn from(target: &Target) -> Self {
        match target {
            Target::All => Self::All,
            Target::Group(filter) => Self::Groups(vec![filter.clone()]),
        }
    }
}

/// A message that a shard publishes itself: a will, a QoS 2 message released by PUBREL, or a redispatched message of a
/// shared subscription.
#[derive(Debug)]
pub struct OutboxMessage {
    /// The message to publish.
    pub message: Arc<Message>,
    /// The recipients.
    pub target: OutboxTarget,
    /// The shard and sequence number, used for deduplication.
    pub origin: Origin,
    /// The shared subscription destinations that are already recorded. See [`Shards::pick`](crate::Shards::pick).
    pub picks: Vec<Picked>,
    /// Whether a client's later messages on the same topic wait for this one (P9).
    pub has_author: bool,
    /// The other destinations, if they are recorded. See [`Shards::pin_route`](crate::Shards::pin_route).
    pub route: Option<Arc<PinnedRoute>>,
    /// Set for a QoS 2 message without recorded picks.
    pub sole_sender: Option<SoleSender>,
    /// No leader has published an entry after this one so far.
    pub horizon: u64,
    /// Whether the shard starts or restarts publishing with this message. Messages that it handed over earlier are
    /// abandoned.
    pub is_restart: bool,
    /// Signaled once all required destinations have accepted the message. If dropped instead, the message is retried.
    pub published: oneshot::Sender<()>,
}

/// Publishes one shard's outbox until shutdown, by sending its messages to the broker through `into`.
pub(crate) async fn publish_outbox(
    route_table: &ControlView,
    into: &mpsc::Sender<OutboxMessage>,
    group: &Group,
    view: &ShardView,
    client: &ShardClient,
) {
    let mut role = group.role();
    let mut work = view.leader_work();
    // The task ends with the replica.
    while role.has_changed().is_ok() {
        role.mark_unchanged();
        let leads = group.is_leader();
        if leads && view.state().outbox_len() > 0 {
            let publisher = Publisher { route_table, into, group, view, client, term: group.status().term };
            match publisher.run().await {
                Interruption::Stopping => return,
                Interruption::Retry => sleep(RETRY_DELAY).await,
            }
            continue;
        }
        // Both branches are cancel safe. A closed watch means that the node is shutting down.
        tokio::select! {
            changed = role.changed() => if changed.is_err() { return },
            changed = work.changed(), if leads => if changed.is_err() { return },
        }
    }
}

/// Why a publisher has ended.
#[derive(Debug)]
enum Interruption {
    /// The node is shutting down.
    Stopping,
    /// A message was not published, or the term is over. The leader starts again at the first remaining entry.
    Retry,
}

/// Publishes an outbox during one term.
struct Publisher<'a> {
    route_table: &'a ControlView,
    into: &'a mpsc::Sender<OutboxMessage>,
    group: &'a Group,
    view: &'a ShardView,
    client: &'a ShardClient,
    term: u64,
}

impl Publisher<'_> {
    async fn run(&self) -> Interruption {
        let mut role = self.group.role();
        let mut work = self.view.leader_work();
        let mut control = self.route_table.watch_topology();
        let mut window = Window::default();
        // The horizon depends on how far the previous leaders have passed.
        if !self.confirm_leadership().await {
            return Interruption::Retry;
        }
        while self.leads() {
            if let Err(interruption) = self.fill(&mut window).await {
                return interruption;
            }
            if let Some((command, proofs)) = window.take_progress(Instant::now()) {
                if self.client.submit(command).await.is_err() {
                    return Interruption::Retry;
                }
                self.prove(proofs).await;
                if !window.collect_ready() {
                    return Interruption::Retry;
                }
                continue;
            }
            let pass_at = window.pass_at();
            let has_entries = self.view.state().outbox_len() > 0;
            // All branches are cancel safe.
            let changed = tokio::select! {
                is_published = window.collect() => if is_published { Ok(()) } else { return Interruption::Retry },
                changed = role.changed() => changed,
                changed = work.changed() => changed,
                changed = control.changed() => changed,
                // Retry unreadable messages even if nothing else changes.
                () = sleep_until(pass_at.unwrap_or_else(|| Instant::now() + CHECK_INTERVAL)), if has_entries => Ok(()),
            };
            if changed.is_err() {
                return Interruption::Stopping;
            }
        }
        Interruption::Retry
    }

    fn leads(&self) -> bool {
        self.group.is_leader() && self.group.status().term == self.term
    }

    /// Returns whether a quorum confirms that this term lasts. This replica has then applied everything committed before.
    async fn confirm_leadership(&self) -> bool {
        self.group.linearize().await.is_ok() && self.leads()
    }

    /// Proves that no other leader has sent these entries, whose removal is committed.
    async fn prove(&self, proofs: Vec<SoleSenderProof>) {
        if proofs.iter().any(SoleSenderProof::is_awaited) && self.confirm_leadership().await {
            proofs.into_iter().for_each(SoleSenderProof::prove);
        }
    }

    /// Hands messages to the broker, in order, as far as the window and the lead allow.
    async fn fill(&self, window: &mut Window) -> Result<(), Interruption> {
        let shard = shard_of_group(self.group.id());
        let state = self.view.state();
        let first = state.outbox().next().map_or(0, |(sequence, _)| sequence);
        let horizon = state.outbox_passed().max(first.saturating_sub(1)) + OUTBOX_LEAD;
        let shards = self.route_table.state().placement().len().max(1);
        let max_memory = self.view.messages().memory.share(MemoryShare::Outboxes) / shards;
        window.set_blocked(None);
        for (sequence, entry) in state.outbox_after(window.sent()) {
            if window.is_full(max_memory)
                || (entry.picks.is_empty() && would_loop(self.route_table, shard, &state, &entry.target))
            {
                break;
            }
            if sequence > horizon {
                window.set_blocked(Some(sequence));
                break;
            }
            let message = match self.view.messages().get(entry.message).await {
                Ok(Some(message)) => message,
                // The entry has been removed since, which the next state will show.
                Ok(None) => break,
                Err(error) => {
                    tracing::error!(
                        shard,
                        error = &error as &dyn std::error::Error,
                        "failed to read the outbox"
                    );
                    break;
                }
            };
            let may_be_picked = message.qos == u32::from(QoS::ExactlyOnce as u8) && entry.picks.is_empty();
            let (sole_sender, proof) = may_be_picked.then(SoleSender::new).unzip();
            let is_restart = window.sent() == 0;
            let published = window.push(sequence, content_size(&message), proof, Instant::now());
            let message = OutboxMessage {
                message,
                target: OutboxTarget::from(&entry.target),
                origin: Origin { shard, sequence },
                picks: entry.picks.clone(),
                has_author: entry.has_author(),
                route: entry.route.clone(),
                sole_sender,
                horizon,
                is_restart,
                published,
            };
            self.into.send(message).await.map_err(|_| Interruption::Stopping)?;
        }
        Ok(())
    }
}

/// Returns whether a stale route would send a redispatched message back to this shard, whose last member of that shared
/// subscription is gone. To avoid a loop, the message waits until the route table is updated.
fn would_loop(route_table: &ControlView, shard: u32, state: &Shard, target: &Target) -> bool {
    let Target::Group(filter) = target else { return false };
    let routed = route_table.routes().interest(Destination::Shard(shard), filter);
    routed.members > 0 && !state.routes().contains_key(filter)
}
