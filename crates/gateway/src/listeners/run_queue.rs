//! Runs the connections of a lightly loaded listener on one thread.
//!
//! Tokio wakes another thread whenever two tasks are ready at once, which costs more than handling a small message. Ready
//! connections therefore enter a queue, and one task, the runner, polls them in turn. Each connection still has its own
//! task, which owns its future, and which polls it instead while the runner is overloaded or the queue is full. A busy node
//! thus uses all cores. Start at [`RunQueue::spawn`].

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::task::{ArcWake, waker_ref};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::Counters;

/// The number of connections that can wait for the runner. More than these are worth another thread.
const CAPACITY: usize = 32;
/// The runner must rest this many times as long as it works, because the tasks that it wakes need its thread too.
const REST_PER_WORK: u32 = 2;
/// It is overloaded once it has worked this much longer than that allows.
const MAX_EXCESS: Duration = Duration::from_millis(2);
/// How long connections bypass an overloaded runner. It is long against [`MAX_EXCESS`], so that trying again costs little.
const BYPASS: Duration = Duration::from_millis(100);

/// The run queue of one listener. It must outlive the tasks that it spawns.
#[derive(Debug)]
pub(super) struct RunQueue {
    queue: Arc<Queue>,
    _runner: AbortOnDropHandle<()>,
}

#[derive(Debug)]
struct Queue {
    ready: mpsc::Sender<Arc<Connection>>,
    is_bypassed: AtomicBool,
    counters: Arc<Counters>,
}

/// A connection's future, and also its waker, which is the same whichever task polls it.
struct Connection {
    /// `None` once it has finished, panicked or been aborted. It is locked during a poll, and never by a wake-up.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    own_task: Waker,
    is_queued: AtomicBool,
    queue: Arc<Queue>,
}

/// Drops the future with its task. Wakers can outlive the task, and the future itself holds some of them.
struct AbortGuard(Arc<Connection>);

impl Drop for AbortGuard {
    fn drop(&mut self) {
        *self.0.future.lock() = None;
    }
}

impl RunQueue {
    pub(super) fn start(counters: Arc<Counters>) -> Self {
        let (ready, receiver) = mpsc::channel(CAPACITY);
        let queue = Arc::new(Queue { ready, is_bypassed: AtomicBool::new(false), counters });
        let runner = tokio::spawn(Arc::clone(&queue).run(receiver));
        Self { queue, _runner: AbortOnDropHandle::new(runner) }
    }

    /// Spawns a task in `tasks` that ends when `future` finishes or panics. Aborting it drops the future.
    pub(super) fn spawn(&self, tasks: &mut JoinSet<()>, future: impl Future<Output = ()> + Send + 'static) {
        // A single worker has no other thread to wake.
        if Handle::current().metrics().num_workers() == 1 {
            tasks.spawn(future);
        } else {
            tasks.spawn(Arc::clone(&self.queue).drive(Box::pin(future)));
        }
    }
}

impl Queue {
    /// The body of a connection's own task.
    async fn drive(self: Arc<Self>, future: BoxFuture<'static, ()>) {
        // The waker of a Tokio task never changes.
        let own_task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        let guard = AbortGuard(Arc::new(Connection {
            future: Mutex::new(Some(future)),
            own_task,
            is_queued: AtomicBool::new(false),
            queue: self,
        }));
        poll_fn(|_| guard.0.poll(&mut guard.0.future.lock())).await;
    }

    /// The body of the runner.
    async fn run(self: Arc<Self>, mut ready: mpsc::Receiver<Arc<Connection>>) {
        let mut load = Load { excess: Duration::ZERO, resting_since: Instant::now() };
        while let Some(connection) = ready.recv().await {
            let began = Instant::now();
            connection.run();
            if load.add_work(began, Instant::now()) > MAX_EXCESS {
                self.bypass(&mut ready).await;
            }
        }
    }

    /// Leaves all connections to their own tasks for [`BYPASS`], including those that are in the queue or about to enter it.
    async fn bypass(&self, ready: &mut mpsc::Receiver<Arc<Connection>>) {
        self.counters.run_queue_overloads_total.increment();
        self.is_bypassed.store(true, Ordering::Relaxed);
        let handing_back = async {
            while let Some(connection) = ready.recv().await {
                connection.hand_back();
            }
        };
        let _ = timeout(BYPASS, handing_back).await;
        self.is_bypassed.store(false, Ordering::Relaxed);
    }
}

impl Connection {
    /// Polls a connection from the queue. Its own task takes over if it is polling already, or has to end.
    fn run(self: &Arc<Self>) {
        self.leave_queue();
        if self.future.try_lock().is_none_or(|mut future| self.poll(&mut future).is_ready()) {
            self.own_task.wake_by_ref();
        }
    }

    fn hand_back(&self) {
        self.leave_queue();
        self.own_task.wake_by_ref();
    }

    fn leave_queue(&self) {
        // Unlike a store, this makes the next poll see the cause of each wake-up that found the flag set.
        self.is_queued.swap(false, Ordering::AcqRel);
    }

    fn poll(self: &Arc<Self>, slot: &mut Option<BoxFuture<'static, ()>>) -> Poll<()> {
        let Some(mut future) = slot.take() else { return Poll::Ready(()) };
        let waker = waker_ref(self);
        let polling =
            move || future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending().then_some(future);
        // A panic must not end the runner. The panic hook has logged and counted it.
        *slot = catch_unwind(AssertUnwindSafe(polling)).unwrap_or(None);
        if slot.is_some() { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl ArcWake for Connection {
    fn wake_by_ref(connection: &Arc<Self>) {
        let queue = &connection.queue;
        if queue.is_bypassed.load(Ordering::Relaxed) {
            connection.own_task.wake_by_ref();
        } else if !connection.is_queued.swap(true, Ordering::AcqRel)
            && queue.ready.try_send(Arc::clone(connection)).is_err()
        {
            queue.counters.run_queue_overflows_total.increment();
            connection.hand_back();
        }
    }
}

/// A leaky bucket of the runner's working time.
#[derive(Debug)]
struct Load {
    excess: Duration,
    resting_since: Instant,
}

impl Load {
    /// Returns by how much the work so far exceeds what [`REST_PER_WORK`] allows.
    fn add_work(&mut self, began: Instant, ended: Instant) -> Duration {
        let allowed = (began - self.resting_since) / REST_PER_WORK;
        // The limit makes it forget a pause of the process.
        self.excess = self.excess.min(MAX_EXCESS).saturating_sub(allowed) + (ended - began);
        self.resting_since = ended;
        self.excess
    }
}

#[cfg(test)]
mod tests;
