//! This node's lease, renewed by heartbeats to the leader of the control group.
//!
//! A node without a lease acknowledges and delivers nothing, because the rest of the cluster may already route without
//! it, and its clients may have other owners (P3, P4, P7). A node that finds itself declared down closes all its
//! connections and rejoins as a new incarnation. Renewal is in `heartbeat.rs`, and the leader's side is in
//! `lease_grantor.rs`. Start at [`Lease::is_valid`].
//!
//! Connections only stall when the lease expires. If they were closed at that point, a crash of the control group's
//! leader would disconnect every client in the cluster.
//!
//! # Why a lease has always expired when its node is declared down
//!
//! * The holder measures from just before it sends a heartbeat, and the leader from just after receiving it. Both read
//!   a monotonic clock at the moment they decide, never earlier. A delayed message or a paused process can therefore
//!   only shorten the holder's lease: a grant that is read too late is for a lease that has already expired.
//! * A leader that stays in office declares a node down one full lease plus a margin after its last heartbeat. The
//!   margin covers clock drift: 300 ms in 1.6 s is far more than real clocks drift.
//! * Every lease expires at most one lease duration after the leader last asked a quorum to confirm its leadership,
//!   because the age of that confirmation is subtracted from the grant. A new leader is elected after that moment,
//!   since the quorum that elects it rejects the old leader from then on. It waits a full lease plus the margin before
//!   it declares down a node that has sent it no heartbeat.
//! * Grants to an incarnation that was declared down have no effect. Applying that state revokes the lease permanently
//!   ([`Lease::follow`]), even if a grant in flight would have renewed it.
//!
//! # Why a suspended node misses nothing
//!
//! The leader grants no lease to a node that is suspended in its state, and the barrier skips that node only once the
//! last grant has expired, by the argument above. The node resumes only after it has reported that it applied its
//! suspension and every takeover since. From then on it ignores grants until it has applied the resumption too, which
//! follows in the log everything that was confirmed without it.
//!
//! The Linux monotonic clock stops while the host is suspended. After a resume, the node trusts its lease for the time
//! that remained, or until it learns that it is down.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use zwerm_peers::LocalNode;
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::Control;
use zwerm_state_machine::records::DeferredKick;

use crate::clock::until_next;

/// The delay of lease heartbeats after Raft heartbeats, which all nodes send at the same moment. By then the Raft
/// responses, whose age is subtracted from each lease, have arrived, and the node is still awake.
pub(crate) const HEARTBEAT_OFFSET: Duration = Duration::from_millis(20);

/// Lease timing. It must be the same on all nodes.
#[derive(Debug, Clone, Copy)]
pub struct LeaseConfig {
    /// The interval between heartbeats.
    pub interval: Duration,
    /// How long a lease lasts from the moment its heartbeat was sent.
    pub ttl: Duration,
    /// How much longer the leader waits before it relies on the lease having expired.
    pub margin: Duration,
    /// How long a node may be suspended before it is declared down. The value of the control group's leader counts.
    pub failure_timeout: Duration,
}

impl LeaseConfig {
    /// Returns the time after which every lease has expired. A symptom that lasts this long suspends a node.
    pub(crate) fn expiry(&self) -> Duration {
        self.ttl + self.margin
    }

    /// Returns the interval between checks while a fault is suspected.
    pub(crate) fn tick(&self) -> Duration {
        self.interval / 4
    }

    /// Returns how long a change must last before anything acts on it. Each node sends a heartbeat within this time.
    pub(crate) fn settling_time(&self) -> Duration {
        self.interval + self.tick()
    }

    /// Returns the time without a heartbeat that means that one was missed.
    pub(crate) fn heartbeat_gap(&self) -> Duration {
        self.interval * 2
    }

    /// Returns the time until the next check for faults. Unless one is suspected, checks coincide with heartbeats, so
    /// that an idle node wakes no more often.
    pub(crate) fn next_check(&self, is_alert: bool, now_ms: u64) -> Duration {
        if is_alert { self.tick() } else { until_next(self.interval, now_ms) + HEARTBEAT_OFFSET }
    }
}

impl Default for LeaseConfig {
    fn default() -> Self {
        Self {
            interval: Duration::from_millis(400),
            ttl: Duration::from_millis(1_600),
            margin: Duration::from_millis(300),
            failure_timeout: Duration::from_secs(10),
        }
    }
}

/// This node's permission to route and to acknowledge.
///
/// It has every route and rule that was confirmed before a moment at which the lease was valid. It may deliver and
/// acknowledge until the lease expires.
#[derive(Debug, Default)]
pub struct Lease {
    held: watch::Sender<LeaseState>,
    /// The incarnation that may route, or 0 for none.
    routing: AtomicU64,
    resumed: watch::Sender<u64>,
    /// The suspension version that has taken effect on this node.
    suspension_version: AtomicU64,
    has_no_better_server: AtomicBool,
}

#[derive(Debug, Clone, Copy, Default)]
struct LeaseState {
    until: Option<Instant>,
    /// This incarnation and all earlier ones were declared down and can no longer hold a lease.
    dead: u64,
    /// Whether this node is suspended in the state that it has applied.
    is_suspended: bool,
}

impl Lease {
    /// Returns the incarnation that may route, or `None` if this node's routes may be stale. A message routed by one
    /// incarnation must not be acknowledged by another.
    #[must_use]
    pub fn routing(&self) -> Option<u64> {
        Some(self.routing.load(Ordering::Acquire)).filter(|incarnation| *incarnation != 0)
    }

    /// Returns a receiver that is notified when this node regains permission to route or to acknowledge.
    #[must_use]
    pub fn resumed(&self) -> watch::Receiver<u64> {
        self.resumed.subscribe()
    }

    /// Applies this node's status from a newly published control state. Called for every such state, and takes effect
    /// immediately. It passes each new takeover of a suspended node's clients to `kick`.
    pub fn follow(&self, control: &Control, own: &LocalNode, kick: impl FnMut(&DeferredKick)) {
        let incarnation = own.incarnation();
        let node = control.node(own.id).filter(|node| node.incarnation == incarnation);
        let is_current = node.is_some();
        self.set_suspended(is_current && control.suspension(own.id).is_some());
        inject_bug!(KickBeforeResume, is_current = false);
        if is_current {
            control.deferred_kicks(own.id, self.suspension_version()).for_each(kick);
        }
        let version = node.map_or(0, |_| control.suspension_version(own.id));
        self.suspension_version.store(version, Ordering::Release);
        match node {
            Some(node) if node.up => self.route_as(incarnation),
            Some(_) => self.revoke(incarnation),
            None => self.route_as(0),
        }
    }

    fn set_suspended(&self, is_suspended: bool) {
        inject_bug!(ApplyResumeBeforeLease, is_suspended = false);
        self.held.send_modify(|held| {
            held.is_suspended = is_suspended;
            held.until = held.until.filter(|_| !is_suspended);
        });
    }

    pub(crate) fn suspension_version(&self) -> u64 {
        self.suspension_version.load(Ordering::Acquire)
    }

    /// Returns whether clients may be better off elsewhere while this node has no lease. They are not if it is the only
    /// node, or if it and the nodes that report having no lease either are a majority.
    #[must_use]
    pub fn has_better_server(&self) -> bool {
        !self.has_no_better_server.load(Ordering::Relaxed)
    }

    pub(crate) fn set_has_better_server(&self, has_better_server: bool) {
        self.has_no_better_server.store(!has_better_server, Ordering::Relaxed);
    }

    /// Sets the incarnation that may route. 0 disables routing.
    fn route_as(&self, incarnation: u64) {
        if self.routing.swap(incarnation, Ordering::AcqRel) != incarnation && incarnation != 0 {
            self.resumed.send_modify(|times| *times += 1);
        }
    }

    /// Returns whether the lease is currently valid.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.held.borrow().until.is_some_and(|until| Instant::now() < until)
    }

    /// Returns the remaining lease time, or `None` if the lease was lost or never held.
    #[must_use]
    pub fn remaining(&self) -> Option<Duration> {
        self.held.borrow().until.and_then(|until| until.checked_duration_since(Instant::now()))
    }

    pub(crate) fn extend(&self, incarnation: u64, until: Instant) {
        let mut is_regained = false;
        self.held.send_modify(|held| {
            if incarnation <= held.dead || held.is_suspended {
                return;
            }
            // Any caller that saw the lease as expired did so before this instant, so no wake-up is missed.
            let now = Instant::now();
            is_regained = held.until.is_none_or(|held| held <= now) && until > now;
            held.until = held.until.max(Some(until));
        });
        if is_regained {
            self.resumed.send_modify(|times| *times += 1);
        }
    }

    fn revoke(&self, incarnation: u64) {
        self.held.send_modify(|held| {
            if incarnation > held.dead {
                *held = LeaseState { until: None, dead: incarnation, is_suspended: false };
            }
        });
        self.route_as(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn regained_lease_wakes_waiters() {
        let lease = Lease::default();
        lease.extend(1, Instant::now() + TTL);
        let mut resumed = lease.resumed();
        lease.extend(1, Instant::now() + 2 * TTL);
        assert!(!resumed.has_changed().unwrap(), "the lease never expired");
        tokio::time::advance(2 * TTL).await;
        assert!(!lease.is_valid());
        lease.extend(1, Instant::now());
        assert!(!resumed.has_changed().unwrap(), "a late grant does not restore the lease");
        lease.extend(1, Instant::now() + TTL);
        assert!(lease.is_valid() && resumed.has_changed().unwrap());
        resumed.mark_unchanged();
        lease.revoke(1);
        lease.extend(2, Instant::now() + TTL);
        assert!(resumed.has_changed().unwrap());
    }

    #[test]
    fn routing_stops_with_the_incarnation_and_resumes_with_the_next() {
        let lease = Lease::default();
        assert_eq!(lease.routing(), None);
        lease.route_as(7);
        let mut resumed = lease.resumed();
        lease.revoke(7);
        assert_eq!(lease.routing(), None);
        assert!(!resumed.has_changed().unwrap());
        lease.route_as(8);
        assert_eq!(lease.routing(), Some(8));
        assert!(resumed.has_changed().unwrap());
        resumed.mark_unchanged();
        lease.route_as(8);
        assert!(!resumed.has_changed().unwrap());
    }
}
