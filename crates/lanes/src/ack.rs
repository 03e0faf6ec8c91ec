//! Acknowledgment tracking: a wait group, an in-order watermark, and the notifier that both use.
//!
//! A publish gives a [`AckGuard`] to each destination that must accept it. The publisher holds the [`AckWaiter`], and its
//! [`Notifier`] is notified when the last guard is dropped. [`AckWatermark`] tracks many messages that one destination accepts
//! in order. Start at [`AckWaiter::new`].

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;
use zwerm_state_machine::records::{Refusal, Retained};

/// Marks that no destination rejected the message. `Refusal` values are never negative.
const NOT_REJECTED: i32 = -1;

/// A single-waiter notifier for the task that owns a connection or lane. A notification before the wait is not lost.
/// With only one waiter, the wait future needs no state, which matters because every idle connection has one.
#[derive(Debug, Clone, Default)]
pub struct Notifier(Arc<NotifierState>);

#[derive(Debug, Default)]
struct NotifierState {
    /// Whether it was notified since the last wait ended.
    notified: AtomicBool,
    waker: AtomicWaker,
}

impl Notifier {
    /// Creates a notifier with no pending notification.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Wakes the waiting task, or the next one that waits.
    pub fn notify(&self) {
        // If a notification is already pending, its sender wakes the task.
        if !self.0.notified.swap(true, Ordering::AcqRel) {
            self.0.waker.wake();
        }
    }

    /// Returns a waker that notifies, so that code that cannot await can still poll a future.
    #[must_use]
    pub fn waker(&self) -> Waker {
        Waker::from(Arc::clone(&self.0))
    }

    /// Waits for a notification.
    ///
    /// # Cancel safety
    /// Cancel safe: a notification that arrives while no task waits is kept.
    pub async fn wait(&self) {
        poll_fn(|context| self.poll(context)).await;
    }

    fn poll(&self, context: &Context<'_>) -> Poll<()> {
        let take_notification = || self.0.notified.swap(false, Ordering::AcqRel);
        if take_notification() {
            return Poll::Ready(());
        }
        self.0.waker.register(context.waker());
        // Check again, because a notification may have arrived before the waker was registered.
        if take_notification() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Wake for NotifierState {
    fn wake(self: Arc<Self>) {
        Notifier(self).notify();
    }
}

#[derive(Debug)]
struct WaitGroup {
    outstanding: AtomicUsize,
    /// The reason for the latest rejection, or [`NOT_REJECTED`].
    refusal: AtomicI32,
    /// The version that a shard assigned to the retained message.
    version: AtomicU64,
    /// See [`AckWaiter::changes_path`].
    changes_path: AtomicBool,
    notifier: Notifier,
}

/// The waiting side of a wait group. It is complete when all its guards are dropped.
#[derive(Debug, Clone)]
pub struct AckWaiter(Arc<WaitGroup>);

/// Held by a destination that has yet to accept a message. Dropping it accepts the message.
#[derive(Debug)]
pub struct AckGuard(Arc<WaitGroup>);

impl AckWaiter {
    /// Creates a waiter without guards, which is therefore complete.
    #[must_use]
    pub fn new(notifier: Notifier) -> Self {
        Self(Arc::new(WaitGroup {
            outstanding: AtomicUsize::new(0),
            refusal: AtomicI32::new(NOT_REJECTED),
            version: AtomicU64::new(0),
            changes_path: AtomicBool::new(false),
            notifier,
        }))
    }

    /// Issues a guard for one more destination to wait for.
    #[must_use]
    pub fn guard(&self) -> AckGuard {
        self.0.outstanding.fetch_add(1, Ordering::AcqRel);
        AckGuard(Arc::clone(&self.0))
    }

    /// Returns whether all guards have been dropped.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.0.outstanding.load(Ordering::Acquire) == 0
    }

    /// Returns whether a destination rejected the message. The result is final only once the waiter is complete.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.0.refusal.load(Ordering::Acquire) != NOT_REJECTED
    }

    /// Returns the reason for a rejection, if any. It is [`Refusal::Unspecified`] if none was given, as when the node
    /// is stopping. The result is final only once the waiter is complete.
    #[must_use]
    pub fn refusal(&self) -> Option<Refusal> {
        let refusal = self.0.refusal.load(Ordering::Acquire);
        (refusal != NOT_REJECTED).then(|| Refusal::try_from(refusal).unwrap_or(Refusal::Unspecified))
    }

    /// Returns the version that a shard assigned to a retained message, or 0. For a PUBREL, it is the outbox entry that
    /// its PUBCOMP must wait for, and for a read of a queue's end, that position. The result is final only once the waiter is complete.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.0.version.load(Ordering::Acquire)
    }

    /// Returns whether a retained message may have replaced one that takes the other path to persistent sessions. The
    /// result is final only once the waiter is complete.
    #[must_use]
    pub fn changes_path(&self) -> bool {
        self.0.changes_path.load(Ordering::Acquire)
    }
}

impl AckGuard {
    /// Rejects the message.
    pub fn reject(self) {
        self.reject_with(Refusal::Unspecified);
    }

    /// Rejects the message with a reason.
    pub fn reject_with(self, reason: Refusal) {
        self.0.refusal.store(reason.into(), Ordering::Release);
    }
}

impl Drop for AckGuard {
    fn drop(&mut self) {
        if self.0.outstanding.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.notifier.notify();
        }
    }
}

/// Accepts many guards, and defers their notifications until it is dropped.
///
/// A connection woken by the first guard would acknowledge only that message, and its client would send the next one
/// alone. Every round would then take two writes and two syncs instead of one.
#[derive(Debug, Default)]
pub struct WakeBatch(Vec<Notifier>);

impl WakeBatch {
    /// Drops a guard, but defers its notification.
    pub fn accept(&mut self, guard: AckGuard) {
        let count = Arc::clone(&guard.0);
        // Raise the count temporarily, so that dropping the guard does not notify.
        count.outstanding.fetch_add(1, Ordering::AcqRel);
        drop(guard);
        let is_complete = count.outstanding.fetch_sub(1, Ordering::AcqRel) == 1;
        if is_complete && !self.0.last().is_some_and(|last| Arc::ptr_eq(&last.0, &count.notifier.0)) {
            self.0.push(count.notifier.clone());
        }
    }

    /// Like `accept`, and records a number for [`AckWaiter::version`].
    pub fn accept_with_version(&mut self, guard: AckGuard, version: u64) {
        guard.0.version.store(version, Ordering::Release);
        self.accept(guard);
    }

    /// Like `accept`, and records the shard's reply to a retained message.
    pub fn accept_retained(&mut self, guard: AckGuard, retained: Retained) {
        guard.0.changes_path.store(retained.changes_path, Ordering::Release);
        self.accept_with_version(guard, retained.version);
    }
}

impl Drop for WakeBatch {
    fn drop(&mut self) {
        self.0.iter().for_each(Notifier::notify);
    }
}

/// The reading side of a watermark for messages that one destination accepts in order.
#[derive(Debug, Clone)]
pub struct AckWatermark(Arc<WatermarkState>);

/// The writing side of the watermark, held by the destination. Dropping it accepts all messages.
#[derive(Debug)]
pub struct WatermarkWriter(Arc<WatermarkState>);

#[derive(Debug)]
struct WatermarkState {
    accepted: AtomicUsize,
    notifier: Notifier,
}

impl AckWatermark {
    /// Creates a watermark at zero. `notifier` is notified whenever it advances.
    #[must_use]
    pub fn new(notifier: Notifier) -> (Self, WatermarkWriter) {
        let reached = Arc::new(WatermarkState { accepted: AtomicUsize::new(0), notifier });
        (Self(Arc::clone(&reached)), WatermarkWriter(reached))
    }

    /// Returns whether all messages up to and including this index are accepted.
    #[must_use]
    pub fn has_reached(&self, index: usize) -> bool {
        self.0.accepted.load(Ordering::Acquire) > index
    }
}

impl WatermarkWriter {
    /// Marks the first `accepted` messages as accepted. The watermark never moves back.
    pub fn advance_to(&self, accepted: usize) {
        if self.0.accepted.fetch_max(accepted, Ordering::AcqRel) < accepted {
            self.0.notifier.notify();
        }
    }
}

impl Drop for WatermarkWriter {
    fn drop(&mut self) {
        self.advance_to(usize::MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::{FutureExt, poll};

    use super::*;

    #[tokio::test]
    async fn a_notification_is_consumed_once_whether_sent_before_or_during_the_wait() {
        let notifier = Notifier::new();
        notifier.notify();
        notifier.notify();
        notifier.wait().await;
        let mut again = pin!(notifier.wait());
        assert!(poll!(again.as_mut()).is_pending(), "both notifications were coalesced");
        notifier.notify();
        again.await;
    }

    #[tokio::test]
    async fn a_notification_survives_cancelling_the_wait_that_it_woke() {
        let notifier = Notifier::new();
        {
            let mut dropped = pin!(notifier.wait());
            assert!(poll!(dropped.as_mut()).is_pending());
            notifier.notify();
        }
        notifier.wait().await;
    }

    #[test]
    fn a_wake_batch_notifies_completed_waiters_on_drop() {
        let bells = [Notifier::new(), Notifier::new(), Notifier::new()];
        let notified = || bells.each_ref().map(|notifier| notifier.wait().now_or_never().is_some());
        let waiters = [0, 0, 1, 2].map(|notifier| AckWaiter::new(bells[notifier].clone()));
        let elsewhere = waiters[3].guard();
        let mut batch = WakeBatch::default();
        waiters.iter().for_each(|waiter| batch.accept(waiter.guard()));
        assert_eq!(waiters.each_ref().map(AckWaiter::is_complete), [true, true, true, false]);
        assert_eq!(notified(), [false; 3]);
        drop(batch);
        assert_eq!(notified(), [true, true, false]);
        drop(elsewhere);
        assert_eq!(notified(), [false, false, true]);
    }

    #[test]
    fn a_waiter_without_guards_is_complete() {
        assert!(AckWaiter::new(Notifier::new()).is_complete());
    }

    #[tokio::test]
    async fn dropping_the_last_guard_notifies() {
        let notifier = Notifier::new();
        let waiter = AckWaiter::new(notifier.clone());
        let first = waiter.guard();
        let second = waiter.guard();
        drop(first);
        assert!(!waiter.is_complete());
        drop(second);
        notifier.wait().await;
        assert!(waiter.is_complete() && !waiter.has_failed());
    }

    #[test]
    fn one_rejection_fails_the_waiter() {
        let waiter = AckWaiter::new(Notifier::new());
        let accepting = waiter.guard();
        let refusing = waiter.guard();
        refusing.reject();
        drop(accepting);
        assert!(waiter.is_complete() && waiter.has_failed());
        assert_eq!(waiter.refusal(), Some(Refusal::Unspecified));
    }

    #[test]
    fn a_waiter_reports_the_rejection_reason() {
        let waiter = AckWaiter::new(Notifier::new());
        let guard = waiter.guard();
        assert_eq!(waiter.refusal(), None);
        guard.reject_with(Refusal::UnknownPacket);
        assert_eq!(waiter.refusal(), Some(Refusal::UnknownPacket));
    }
}
