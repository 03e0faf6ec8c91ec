//! The state that all clients of a run share: the clock, the history, the message numbers and the current phase.
//!
//! All clients run on one thread, so events are recorded in the order in which they happened. Start at `World::recorder`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;
use tokio::time::Instant;
use zwerm_oracle::{EventKind, History};

use crate::network::Side;
use crate::readiness::Readiness;

/// How long a packet may take from a node to the history, unless its connection is recorded as stalled.
pub(crate) const IN_FLIGHT_GRACE: Duration = Duration::from_secs(1);

/// The phase of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// Clients publish while faults are injected.
    Load,
    /// All faults are healed. Clients publish nothing new and complete their pending work.
    Settle,
    /// The history is closed, and clients disconnect.
    Over,
}

/// The node to which a connection was made.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionTarget {
    pub(crate) client: Arc<str>,
    pub(crate) connection: u32,
    pub(crate) node: Side,
}

/// The shared state of a run.
#[derive(Debug)]
pub(crate) struct World {
    started: Instant,
    /// The MQTT address of each node, whether or not it is a member.
    nodes: Vec<SocketAddr>,
    /// The nodes that clients choose from.
    available: RefCell<BTreeSet<Side>>,
    history: RefCell<History>,
    targets: RefCell<Vec<ConnectionTarget>>,
    /// The connections that were accepted and are still open.
    live: RefCell<BTreeMap<Arc<str>, u32>>,
    /// The node of each connection that has neither ended nor stalled, by client ID and connection number.
    open: RefCell<BTreeMap<(Arc<str>, u32), Side>>,
    /// The number of connections that ended in each way.
    endings: RefCell<BTreeMap<String, u64>>,
    failures: RefCell<Vec<String>>,
    readiness: RefCell<Readiness>,
    last_number: Cell<u64>,
    last_publish_or_delivery: Cell<Duration>,
    /// The number of clients with work to finish before the history can be closed.
    unfinished: Cell<usize>,
    /// Whether a fault is active.
    is_fault_active: Cell<bool>,
    /// The number of faults so far.
    fault_count: Cell<u64>,
    random: RefCell<StdRng>,
    phase: watch::Sender<Phase>,
}

impl World {
    /// Starts a run with brokers at these addresses, of which the first `available` are initially available.
    pub(crate) fn new(nodes: Vec<SocketAddr>, available: Side, seed: u64) -> Self {
        Self {
            started: Instant::now(),
            nodes,
            available: RefCell::new((1..=available).collect()),
            history: RefCell::default(),
            targets: RefCell::default(),
            live: RefCell::default(),
            open: RefCell::default(),
            endings: RefCell::default(),
            failures: RefCell::default(),
            readiness: RefCell::default(),
            last_number: Cell::new(0),
            last_publish_or_delivery: Cell::default(),
            unfinished: Cell::default(),
            is_fault_active: Cell::default(),
            fault_count: Cell::default(),
            random: RefCell::new(StdRng::seed_from_u64(seed)),
            phase: watch::Sender::new(Phase::Load),
        }
    }

    /// Returns the time since the run began.
    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Records what a client sent or received.
    pub(crate) fn record(&self, client: &Arc<str>, connection: u32, what: EventKind) {
        let now = self.now();
        // The load never pauses, so a gap means that this process did not run and could not read its connections.
        let last = self.history.borrow().events().last().map_or(now, |event| event.at);
        if self.phase() == Phase::Load && now.saturating_sub(last) > IN_FLIGHT_GRACE / 2 {
            self.record_stalls(now, |_| true);
        }
        match &what {
            EventKind::ConnAck { .. } => drop(self.live.borrow_mut().insert(Arc::clone(client), connection)),
            EventKind::End(_) => {
                self.open.borrow_mut().remove(&(Arc::clone(client), connection));
                let mut live = self.live.borrow_mut();
                if live.get(client) == Some(&connection) {
                    live.remove(client);
                }
            }
            EventKind::Publish { .. } | EventKind::Delivered { .. } => self.last_publish_or_delivery.set(now),
            _ => {}
        }
        self.history.borrow_mut().push(now, Arc::clone(client), connection, what);
    }

    /// Records the node to which a connection is made.
    pub(crate) fn record_target(&self, client: &Arc<str>, connection: u32, node: Side) {
        self.targets.borrow_mut().push(ConnectionTarget { client: Arc::clone(client), connection, node });
        self.open.borrow_mut().insert((Arc::clone(client), connection), node);
    }

    /// Records that the packets of all open connections to a node are held up.
    pub(crate) fn record_stall(&self, node: Side) {
        self.record_stalls(self.now(), |target| target == node);
    }

    fn record_stalls(&self, now: Duration, is_affected: impl Fn(Side) -> bool) {
        let mut history = self.history.borrow_mut();
        self.open.borrow_mut().retain(|(client, connection), node| {
            if is_affected(*node) {
                history.push(now, Arc::clone(client), *connection, EventKind::Stalled);
            }
            !is_affected(*node)
        });
    }

    /// Counts a connection that ended in this way.
    pub(crate) fn record_ending(&self, how: String) {
        *self.endings.borrow_mut().entry(how).or_default() += 1;
    }

    /// Records the injection (`broken`) or the healing of a fault.
    pub(crate) fn record_fault(&self, description: &str, broken: bool) {
        if broken {
            self.fault_count.set(self.fault_count.get() + 1);
        }
        self.is_fault_active.set(broken);
        self.history.borrow_mut().push(self.now(), "nemesis", 0, EventKind::Fault(description.into()));
    }

    /// Returns the number of faults so far, or `None` during a fault. Two equal `Some` values mean that there was no
    /// fault in between.
    pub(crate) fn fault_free_epoch(&self) -> Option<u64> {
        (!self.is_fault_active.get()).then_some(self.fault_count.get())
    }

    /// Records whether a node reported that it was ready.
    pub(crate) fn record_readiness(&self, node: Side, at: Duration, is_ready: bool) {
        self.readiness.borrow_mut().record(node, at, is_ready);
    }

    /// Returns the readiness of the nodes so far.
    pub(crate) fn readiness(&self) -> Readiness {
        self.readiness.borrow().clone()
    }

    /// Records a failure that the history cannot show.
    pub(crate) fn record_failure(&self, description: String) {
        self.failures.borrow_mut().push(description);
    }

    /// Takes the failures that were recorded so far.
    pub(crate) fn take_failures(&self) -> Vec<String> {
        self.failures.take()
    }

    /// Returns a new unique message number.
    pub(crate) fn next_message_number(&self) -> u64 {
        self.last_number.set(self.last_number.get() + 1);
        self.last_number.get()
    }

    /// Returns a random number in `from..=to`.
    pub(crate) fn random(&self, from: u64, to: u64) -> u64 {
        self.random.borrow_mut().random_range(from..=to)
    }

    /// Makes these nodes available to clients.
    pub(crate) fn mark_available(&self, nodes: impl Iterator<Item = Side>) {
        self.available.borrow_mut().extend(nodes);
    }

    /// Stops clients from choosing these nodes.
    pub(crate) fn mark_unavailable(&self, nodes: impl Iterator<Item = Side>) {
        let mut available = self.available.borrow_mut();
        for node in nodes {
            available.remove(&node);
        }
    }

    /// Returns a random available node.
    pub(crate) fn any_node(&self) -> Side {
        self.other_node(0)
    }

    /// Returns a random available node other than the given one, if there is another.
    pub(crate) fn other_node(&self, except: Side) -> Side {
        let available = self.available.borrow();
        let others: Vec<Side> = available.iter().copied().filter(|node| *node != except).collect();
        let at = self.random(1, others.len().max(1) as u64) - 1;
        usize::try_from(at).ok().and_then(|at| others.get(at).copied()).unwrap_or(except.max(1))
    }

    /// Returns the MQTT address of each node, whether or not it is a member.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.clone()
    }

    /// Returns the MQTT address of a node. Nodes are numbered from 1.
    ///
    /// # Errors
    /// There is no such node.
    pub(crate) fn address(&self, node: Side) -> Result<SocketAddr> {
        self.nodes.get(usize::from(node).wrapping_sub(1)).copied().context("no such node")
    }

    /// Increments or decrements the number of clients with work to finish before the history can be closed.
    pub(crate) fn unfinished(&self, is_unfinished: bool) {
        let now = self.unfinished.get();
        self.unfinished.set(if is_unfinished { now + 1 } else { now.saturating_sub(1) });
    }

    /// Returns whether all clients have finished, and the time since the last publish or delivery.
    pub(crate) fn settle_status(&self) -> (bool, Duration) {
        (self.unfinished.get() == 0, self.now().saturating_sub(self.last_publish_or_delivery.get()))
    }

    /// Returns a receiver for phase changes.
    pub(crate) fn phases(&self) -> watch::Receiver<Phase> {
        self.phase.subscribe()
    }

    /// Returns the current phase.
    pub(crate) fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    /// Begins the next phase.
    pub(crate) fn set_phase(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    /// Closes the history by recording that every open connection has received all of its messages.
    pub(crate) fn close_history(&self) {
        let live = self.live.borrow().clone();
        for (client, connection) in live {
            self.record(&client, connection, EventKind::Drained);
        }
    }

    /// Takes the history and the target node of each connection.
    pub(crate) fn take_history(&self) -> (History, Vec<ConnectionTarget>) {
        (self.history.take(), self.targets.take())
    }

    /// Returns the number of connections that ended in each way.
    pub(crate) fn endings(&self) -> BTreeMap<String, u64> {
        self.endings.borrow().clone()
    }
}
