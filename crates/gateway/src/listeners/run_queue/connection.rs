//! How a wake-up reaches a connection, and how two tasks share its future.
//!
//! The numbered steps are those of the argument in `run_queue.rs`. `model.rs` compiles this file a second time to check
//! it, so take every atomic, lock and channel from `sync`. Start at [`Workers::drive`].

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use futures::future::BoxFuture;
use futures::task::{ArcWake, waker_ref};

use super::sync::{AtomicBool, Mutex, Sender};
use super::turns::Turns;
use crate::Counters;

/// Where ready connections wait, which depends on the number of the runtime's workers.
#[derive(Clone)]
pub(super) enum Workers {
    One(Arc<Turns<Arc<Connection>>>),
    Several(Arc<Queue>),
}

/// The end of the runner's queue that wake-ups use.
pub(super) struct Queue {
    ready: Sender<Arc<Connection>>,
    is_bypassed: AtomicBool,
    pub(super) counters: Arc<Counters>,
}

/// A connection's future, and also its waker, which is the same whichever task polls it.
pub(super) struct Connection {
    /// `None` once it has finished, panicked or been aborted. It is locked during a poll, and never by a wake-up,
    /// because a future may wake itself.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    own_task: Waker,
    /// Set from just before the connection enters the queue until just after it has left, so it is there at most once.
    is_queued: AtomicBool,
    workers: Workers,
}

/// Drops the future with its task. Wakers can outlive the task, and the future itself holds some of them.
struct AbortGuard(Arc<Connection>);

impl Drop for AbortGuard {
    fn drop(&mut self) {
        // This waits for a poll by the runner, so the socket is closed by the time that the task has ended.
        *self.0.future.lock() = None;
    }
}

/// The state of a connection's own task.
enum OwnTask<F> {
    /// It has not been polled, so its waker is unknown.
    New(Workers, Pin<Box<F>>),
    Running(AbortGuard),
}

impl Workers {
    /// The body of a connection's own task. An `async fn` would keep space for its arguments, and double the task's size.
    pub(super) fn drive<F>(self, future: Pin<Box<F>>) -> impl Future<Output = ()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut state = Some(OwnTask::New(self, future));
        poll_fn(move |context| {
            let guard = match state.take() {
                // The waker of a Tokio task never changes.
                Some(OwnTask::New(workers, future)) => workers.adopt(future, context.waker().clone()),
                Some(OwnTask::Running(guard)) => guard,
                None => return Poll::Ready(()),
            };
            // Unlike the runner, this task waits for the lock, because it has nobody to pass its wake-up on to. It leaves
            // `is_queued` alone, because the connection may still be in the queue.
            let poll = guard.0.poll(&mut guard.0.future.lock());
            if poll.is_pending() {
                state = Some(OwnTask::Running(guard));
            }
            poll
        })
    }

    fn adopt(self, future: BoxFuture<'static, ()>, own_task: Waker) -> AbortGuard {
        AbortGuard(Arc::new(Connection {
            future: Mutex::new(Some(future)),
            own_task,
            is_queued: AtomicBool::new(false),
            workers: self,
        }))
    }
}

impl Queue {
    pub(super) fn new(ready: Sender<Arc<Connection>>, counters: Arc<Counters>) -> Self {
        Self { ready, is_bypassed: AtomicBool::new(false), counters }
    }

    /// Starts or ends a bypass. The caller must keep emptying the queue, as wake-ups may see the old value (step 5).
    pub(super) fn set_bypassed(&self, is_bypassed: bool) {
        debug_assert_ne!(self.is_bypassed.load(Ordering::Relaxed), is_bypassed, "bypasses never overlap");
        self.is_bypassed.store(is_bypassed, Ordering::Relaxed);
    }

    fn wake(&self, connection: &Arc<Connection>) {
        if self.is_bypassed.load(Ordering::Relaxed) {
            connection.own_task.wake_by_ref();
        } else if connection.enter_queue() && self.ready.try_send(Arc::clone(connection)).is_err() {
            self.counters.run_queue_overflows_total.increment();
            // Other wake-ups may have found the flag set meanwhile, and rely on this one (step 2).
            connection.hand_back();
        }
    }
}

impl Connection {
    /// Polls a connection from the queue. Its own task takes over if it is polling already, or has to end.
    pub(super) fn run(self: &Arc<Self>) {
        // This comes first, so that a wake-up during the poll queues the connection again (step 3).
        self.leave_queue();
        // Waiting for the lock would delay all other connections (step 4).
        if self.future.try_lock().is_none_or(|mut future| self.poll(&mut future).is_ready()) {
            self.own_task.wake_by_ref();
        }
    }

    /// Leaves the poll of a connection that is marked as queued to its own task.
    pub(super) fn hand_back(&self) {
        // In the other order, the task could finish its poll before a wake-up that still finds the flag set (step 3).
        self.leave_queue();
        self.own_task.wake_by_ref();
    }

    /// Returns `false` if it is queued already.
    fn enter_queue(&self) -> bool {
        // This writes even if the flag is set, to publish the cause of the wake-up to `leave_queue`.
        !self.is_queued.swap(true, Ordering::AcqRel)
    }

    fn leave_queue(&self) {
        // Unlike a store, this makes the next poll see the cause of each wake-up that found the flag set.
        let was_queued = self.is_queued.swap(false, Ordering::AcqRel);
        debug_assert!(was_queued, "a connection leaves the queue once for each time that it enters");
    }

    fn poll(self: &Arc<Self>, slot: &mut Option<BoxFuture<'static, ()>>) -> Poll<()> {
        // A late wake-up can queue a connection that has ended.
        let Some(mut future) = slot.take() else { return Poll::Ready(()) };
        let waker = waker_ref(self);
        // The closure owns the future, so that a panic in its destructor is caught too.
        let polling =
            move || future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending().then_some(future);
        // A panic must not end the runner. The panic hook has logged and counted it.
        *slot = catch_unwind(AssertUnwindSafe(polling)).unwrap_or(None);
        if slot.is_some() { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl ArcWake for Connection {
    fn wake_by_ref(connection: &Arc<Self>) {
        match &connection.workers {
            Workers::One(turns) if connection.enter_queue() => turns.push(Arc::clone(connection)),
            Workers::One(_) => {}
            Workers::Several(queue) => queue.wake(connection),
        }
    }
}
