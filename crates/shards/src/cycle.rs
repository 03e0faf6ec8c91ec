//! The commit cycle: decides when the proposal queues of a node send their batches.
//!
//! Clients are spread over all shards, so even thousands of them yield batches of one or two commands, and each batch would
//! pay for its own syncs, writes and wake-ups. While enough commands arrive, batches therefore leave at ticks of the cluster
//! time. Those of one node then share a sync and a write to each peer, and those of all nodes reach a leader together
//! and share an append ([`Pace`]).
//!
//! Each command has an [`Urgency`], and a batch leaves when its most urgent command is due. The order of commands never
//! changes, so waiting affects no guarantee. Start at [`Cycle::admit`] and [`Cycle::tick`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use zwerm_control::until_next;
use zwerm_raft::Pace;
use zwerm_state_machine::records::shard_command::Command;

use crate::senders::{Senders, Slot};

/// The load is remembered for one to two of these periods.
const LOAD_PERIOD: Duration = Duration::from_millis(500);
/// Messages do not wait unless a cycle of the cluster can be expected to have this many.
const MIN_MESSAGES_PER_CYCLE: u32 = 2;
/// A deferred command leaves at the first multiple of [`DEFERRED_INTERVAL`] after this time.
const DEFERRED_WAIT: Duration = Duration::from_millis(96);
const DEFERRED_INTERVAL: Duration = Duration::from_millis(32);
/// Joins do not wait unless at least this many of their commands were recently pending at the same time.
const MIN_PENDING: u32 = 24;
/// The interval of joins per pending command. Waiting alone therefore never limits a node to fewer commands per second
/// than the inverse of this time, however few clients there are.
const WAIT_PER_COMMAND: Duration = Duration::from_micros(40);
/// What each peer adds to [`WAIT_PER_COMMAND`], because a tick costs messages to each of them.
const WAIT_PER_COMMAND_AND_PEER: Duration = Duration::from_micros(125);
/// The longest interval in multiples of the time that a batch takes. A cluster with spare capacity commits quickly, and
/// so waits little.
const MAX_LATENCY_MULTIPLE: u32 = 12;
/// A shorter interval is not worth a timer.
const MIN_INTERVAL: Duration = Duration::from_millis(2);

/// How long a command can wait, from the most urgent to the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// It leaves at once.
    Immediate,
    /// A step of a message whose client is not slowed down by one interval (`senders.rs`).
    Message,
    /// A claim, a release, or one of a client's first subscriptions and retained messages. These wait longer, but only while
    /// many clients connect.
    Join,
    /// Nobody waits for it, so it usually leaves with a later command.
    Deferred,
}

impl Urgency {
    pub(crate) const ALL: [Self; 4] = [Self::Immediate, Self::Message, Self::Join, Self::Deferred];
}

/// The commit cycle of one node, which all of its proposal queues share.
#[derive(Debug)]
pub(crate) struct Cycle {
    /// The interval of messages. With zero, they never wait.
    interval: Duration,
    senders: Senders,
    pending_joins: AtomicU32,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The load in the current period and in the one before.
    loads: [Load; 2],
    period_start: Option<Instant>,
    /// The moving average of the time that a batch with joins takes.
    latency: Duration,
    /// The next tick of each urgency, which all queues share so that they wake together.
    ticks: [Option<Tick>; Urgency::ALL.len()],
}

#[derive(Debug, Clone, Copy, Default)]
struct Load {
    /// The most commands of joins that were pending at the same time.
    peak_joins: u32,
    /// The number of other commands that arrived one at a time. Urgent ones count too, because a client can show that it
    /// keeps its own schedule only while its commands wait.
    messages: u32,
}

/// The moment at which waiting batches leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tick {
    pub(crate) at: Instant,
    pub(crate) interval: Duration,
}

/// Stands for a client's command until it is dropped, which must happen before the client gets the reply.
#[derive(Debug)]
pub(crate) struct Ticket {
    cycle: Arc<Cycle>,
    slot: Slot,
    pub(crate) urgency: Urgency,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.cycle.senders.lock(self.slot).answer();
        if self.urgency == Urgency::Join {
            self.cycle.pending_joins.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Cycle {
    pub(crate) fn new(interval: Duration) -> Self {
        Self { interval, senders: Senders::new(), pending_joins: AtomicU32::new(0), state: Mutex::default() }
    }

    /// Decides on the urgency of a command that a client waits for. Other commands get no ticket, and leave at once.
    pub(crate) fn admit(self: &Arc<Self>, command: &Command) -> Option<Ticket> {
        let slot = Slot::of(client_of(command)?);
        let now = Instant::now();
        let mut sender = self.senders.lock(slot);
        let is_burst = sender.is_burst(now);
        let urgency = match command {
            Command::Claim(_) => {
                sender.begin_join(now);
                Urgency::Join
            }
            Command::Release(_) => Urgency::Join,
            // This only reads the end of a queue, for a message that is on its way.
            Command::Subscribe(subscribe) if subscribe.subscriptions.is_empty() => Urgency::Message,
            Command::Subscribe(_) | Command::Retain(_) if sender.continue_join(now) => Urgency::Join,
            Command::Subscribe(_) => Urgency::Immediate,
            _ if sender.send(now, self.interval) => Urgency::Message,
            _ => Urgency::Immediate,
        };
        drop(sender);
        if urgency == Urgency::Join {
            let pending = self.pending_joins.fetch_add(1, Ordering::Relaxed) + 1;
            self.state.lock().record(now, Load { peak_joins: pending, messages: 0 });
        } else if !is_burst {
            self.state.lock().record(now, Load { peak_joins: 0, messages: 1 });
        }
        Some(Ticket { cycle: Arc::clone(self), slot, urgency })
    }

    /// Records how long a batch with commands of joins took, without the time for which its leader gathered others.
    pub(crate) fn record_latency(&self, latency: Duration) {
        let mut state = self.state.lock();
        state.latency = (state.latency * 15 + latency.min(Pace::MAX_INTERVAL)) / 16;
    }

    /// Returns the tick for which a command should wait, if any. `cluster` returns the number of nodes that are up and
    /// the cluster time in milliseconds.
    pub(crate) fn tick(&self, urgency: Urgency, cluster: impl FnOnce() -> (usize, u64)) -> Option<Tick> {
        if urgency == Urgency::Immediate {
            return None;
        }
        let now = Instant::now();
        let earliest = if urgency == Urgency::Deferred { now + DEFERRED_WAIT } else { now };
        let mut state = self.state.lock();
        if let Some(tick) = state.ticks[urgency as usize].filter(|tick| tick.at > earliest) {
            return Some(tick);
        }
        let load =
            state.record(now, Load { peak_joins: self.pending_joins.load(Ordering::Relaxed), messages: 0 });
        let (nodes, now_ms) = cluster();
        let interval = match urgency {
            Urgency::Message if self.is_shared(load.messages, nodes) => self.interval,
            Urgency::Join if load.peak_joins >= MIN_PENDING => {
                join_interval(load.peak_joins, nodes, state.latency)?
            }
            Urgency::Deferred => DEFERRED_INTERVAL,
            _ => return None,
        };
        let tick = Tick { at: earliest + until_next(interval, now_ms), interval };
        Some(*state.ticks[urgency as usize].insert(tick))
    }

    /// Returns whether a cycle has enough messages, if each node gets as many per [`LOAD_PERIOD`] as this one.
    fn is_shared(&self, messages: u32, nodes: usize) -> bool {
        let messages = messages.saturating_mul(u32::try_from(nodes).unwrap_or(u32::MAX));
        self.interval.saturating_mul(messages) >= LOAD_PERIOD * MIN_MESSAGES_PER_CYCLE
    }
}

impl State {
    /// Adds to the current load, and returns the highest recent one.
    fn record(&mut self, now: Instant, load: Load) -> Load {
        let age = now - *self.period_start.get_or_insert(now);
        let [current, previous] = &mut self.loads;
        if age >= LOAD_PERIOD {
            *previous = if age < 2 * LOAD_PERIOD { *current } else { Load::default() };
            (*current, self.period_start) = (Load::default(), Some(now));
        }
        current.peak_joins = current.peak_joins.max(load.peak_joins);
        current.messages = current.messages.saturating_add(load.messages);
        Load {
            peak_joins: current.peak_joins.max(previous.peak_joins),
            messages: current.messages.max(previous.messages),
        }
    }
}

/// Returns the client that waits for a command, if it is one that may wait for a tick.
fn client_of(command: &Command) -> Option<&str> {
    Some(match command {
        Command::Claim(claim) => &claim.client_id,
        Command::Release(release) => &release.client_id,
        Command::Subscribe(subscribe) => &subscribe.client_id,
        Command::Retain(retain) => &retain.message.as_ref()?.publisher,
        // An outbox waits for its messages, whoever published them.
        Command::Enqueue(enqueue) if enqueue.origin.is_none() => &enqueue.message.as_ref()?.publisher,
        Command::Receive(receive) => &receive.client_id,
        Command::Complete(complete) => &complete.client_id,
        // Without a PUBREC, an acknowledgment that was not deferred holds up further deliveries.
        Command::Acknowledge(acknowledge) if !acknowledge.received.is_empty() => &acknowledge.client_id,
        _ => return None,
    })
}

/// Returns a power of two, so that nodes with different intervals still have common ticks.
fn join_interval(peak: u32, nodes: usize, latency: Duration) -> Option<Duration> {
    let peers = u32::try_from(nodes.saturating_sub(1)).unwrap_or(u32::MAX);
    let wanted = (WAIT_PER_COMMAND + WAIT_PER_COMMAND_AND_PEER * peers).saturating_mul(peak);
    let limit = wanted.min(latency * MAX_LATENCY_MULTIPLE);
    let halves = std::iter::successors(Some(Pace::MAX_INTERVAL), |interval| Some(*interval / 2));
    halves.take_while(|interval| *interval >= MIN_INTERVAL).find(|interval| *interval <= limit)
}

#[cfg(test)]
mod tests {
    use zwerm_state_machine::records::{Claim, Message, Retain};

    use super::*;

    fn claim(client: usize) -> Command {
        Command::Claim(Claim { client_id: client.to_string(), ..Claim::default() })
    }

    fn retain(client: usize) -> Command {
        let message = Message { publisher: client.to_string(), ..Message::default() };
        Command::Retain(Retain { message: Some(message), ..Retain::default() })
    }

    const INTERVAL: Duration = Duration::from_millis(4);

    fn slow_cluster() -> Arc<Cycle> {
        let cycle = Arc::new(Cycle::new(INTERVAL));
        (0..100).for_each(|_| cycle.record_latency(Pace::MAX_INTERVAL));
        cycle
    }

    #[test]
    fn interval_grows_with_the_load_and_the_cluster_but_not_beyond_the_latency_limit() {
        for (peak, nodes, latency_ms, expected_ms) in [
            (40, 1, 50, None),
            (500, 1, 50, Some(16)),
            (100, 3, 50, Some(16)),
            (100, 9, 50, Some(64)),
            (100, 9, 2, Some(16)),
            (100, 9, 0, None),
            (u32::MAX, 1_000, 64, Some(64)),
        ] {
            let found = join_interval(peak, nodes, Duration::from_millis(latency_ms));
            assert_eq!(found, expected_ms.map(Duration::from_millis), "{peak} {nodes} {latency_ms}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_many_simultaneous_joins_wait_and_all_for_the_same_tick() {
        let cycle = slow_cluster();
        for client in 0..1_000 {
            let _ticket = cycle.admit(&claim(client)).unwrap();
            assert_eq!(
                cycle.tick(Urgency::Join, || (9, 0)),
                None,
                "clients that connect one after the other"
            );
        }
        let tickets: Vec<_> = (0..100).map(|client| cycle.admit(&claim(client))).collect();
        let tick = cycle.tick(Urgency::Join, || (9, 6_400 + 10)).unwrap();
        assert_eq!(tick.at - Instant::now(), Duration::from_millis(54));
        assert_eq!(cycle.tick(Urgency::Join, || (9, 6_400 + 11)), Some(tick));
        drop(tickets);
        tokio::time::advance(2 * LOAD_PERIOD).await;
        assert_eq!(cycle.tick(Urgency::Join, || (9, 0)), None, "the node is idle again");
    }

    #[tokio::test(start_paused = true)]
    async fn messages_wait_only_if_others_will_share_their_cycle() {
        for (interval, per_second, nodes, waits) in [
            (INTERVAL, 200, 1, false),
            (INTERVAL, 200, 3, true),
            (INTERVAL, 1_000, 1, true),
            (Duration::ZERO, 1_000, 3, false),
        ] {
            let cycle = Arc::new(Cycle::new(interval));
            for device in 0..per_second {
                assert_eq!(cycle.admit(&retain(device as usize)).unwrap().urgency, Urgency::Message);
                tokio::time::advance(Duration::from_secs(1) / per_second).await;
            }
            let wait = || cycle.tick(Urgency::Message, || (nodes, 401)).map(|tick| tick.at - Instant::now());
            assert_eq!(
                wait(),
                waits.then_some(Duration::from_millis(3)),
                "{interval:?} {per_second} {nodes}"
            );
            tokio::time::advance(2 * LOAD_PERIOD).await;
            assert_eq!(wait(), None, "the node is idle again");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_keeps_sending_becomes_urgent() {
        let cycle = slow_cluster();
        cycle.admit(&claim(1));
        let mut urgencies: Vec<_> = (0..20).map(|_| cycle.admit(&retain(1)).unwrap().urgency).collect();
        urgencies.dedup();
        assert_eq!(urgencies, [Urgency::Join, Urgency::Message, Urgency::Immediate]);
    }
}
