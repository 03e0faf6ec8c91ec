//! Runs the connections of a listener on one thread while the node is lightly loaded.
//!
//! Tokio wakes another thread whenever two tasks are ready at once, which costs more than handling a small message. Ready
//! connections therefore enter a queue, and one task, the runner, polls them in turn. Each connection still has its own
//! task, which owns its future, and which polls it instead while the process is busy or the queue is full. A busy node
//! thus uses all cores.
//!
//! A single worker has no other thread to wake. Its runner polls all connections at any load, in an order that protects the lease
//! (`turns.rs`). Start at [`RunQueue::spawn`].
//!
//! # Why no wake-up is lost
//!
//! A connection has one waker, whichever task polls it. After each wake-up, a poll must begin that sees its cause.
//!
//! 1. A wake-up either wakes the connection's own task, for which Tokio guarantees that, or sets `is_queued`.
//! 2. The wake-up that sets the flag queues the connection. If the queue is full, it clears the flag and wakes the own task.
//! 3. Whoever takes the connection from the queue clears the flag first, and then polls it or wakes its own task. A wake-up that
//!    found the flag set therefore precedes that poll, and one that comes later queues the connection again. Both sides use a
//!    read-modify-write, so the poll also sees what the waker had written.
//! 4. If the runner finds the future locked, the own task is in a poll that may have begun too early. The runner does not wait for
//!    it, but wakes that task again.
//! 5. `is_bypassed` only chooses between the two ways of step 1, so a stale value is harmless. The runner keeps emptying the queue
//!    during a bypass.
//!
//! The mutex around the future keeps the polls of the two tasks apart, so a socket still has one writer at a time. The own task ends
//! only when it finds the future gone, which is why the runner wakes it after the last poll.
//!
//! `connection.rs` implements these steps, and `model.rs` checks that code with the model checker loom.

mod connection;
mod sync;
mod turns;

use std::sync::Arc;
use std::time::Duration;

use nix::time::ClockId;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use self::connection::{Connection, Queue, Workers};
use self::turns::Turns;
pub(crate) use self::turns::input_delay;
use crate::Counters;

/// The number of connections that can wait for the runner. More than these are worth another thread.
const CAPACITY: usize = 32;
/// The share of one core above which the process is busy. All of its work counts, because the tasks that connections wake,
/// such as lanes, also wait for the runner's thread.
const MAX_LOAD: f64 = 0.4;
/// The shortest time over which the load is measured.
const LOAD_WINDOW: Duration = Duration::from_millis(10);
/// The number of connections that a single worker accepts before it serves those that are ready.
const ACCEPTS_PER_ROUND: usize = 32;

/// The run queue of one listener. It must outlive the tasks that it spawns.
pub(super) struct RunQueue {
    workers: Workers,
    _runner: AbortOnDropHandle<()>,
    /// The accepts in the current round.
    accepts: usize,
}

impl RunQueue {
    pub(super) fn start(counters: Arc<Counters>) -> Self {
        if Handle::current().metrics().num_workers() == 1 {
            let turns = Arc::new(Turns::new());
            let workers = Workers::One(Arc::clone(&turns));
            return Self::with_runner(workers, async move { turns.run(Connection::run).await });
        }
        Self::with_cpu_clock(counters, || ClockId::CLOCK_PROCESS_CPUTIME_ID.now().ok().map(Duration::from))
    }

    fn with_cpu_clock(counters: Arc<Counters>, clock: CpuClock) -> Self {
        let (ready, receiver) = mpsc::channel(CAPACITY);
        let queue = Arc::new(Queue::new(ready, counters));
        Self::with_runner(Workers::Several(Arc::clone(&queue)), run(queue, receiver, LoadMeter::new(clock)))
    }

    fn with_runner(workers: Workers, runner: impl Future<Output = ()> + Send + 'static) -> Self {
        // It needs no supervision, because it runs nothing but connections, whose panics must not end the node.
        Self { workers, _runner: AbortOnDropHandle::new(tokio::spawn(runner)), accepts: 0 }
    }

    /// Spawns a task in `tasks` that ends when `future` finishes or panics. Aborting it drops the future.
    pub(super) fn spawn(&self, tasks: &mut JoinSet<()>, future: impl Future<Output = ()> + Send + 'static) {
        tasks.spawn(self.workers.clone().drive(Box::pin(future)));
    }

    /// Counts an accept, and regularly makes the listener of a single worker wait behind the ready connections. It would otherwise
    /// have priority over them, and accept more than the runner can serve.
    pub(super) async fn pace_accepts(&mut self) {
        self.accepts = (self.accepts + 1) % ACCEPTS_PER_ROUND;
        if self.accepts == 0 && matches!(self.workers, Workers::One(_)) {
            // Only a poll by the runner counts, because connections that end also wake the listener's task.
            let reach_runner = async {
                while input_delay().is_none() {
                    yield_now().await;
                }
            };
            self.workers.clone().drive(Box::pin(reach_runner)).await;
        }
    }
}

impl Drop for RunQueue {
    fn drop(&mut self) {
        if let Workers::One(turns) = &self.workers {
            turns.close();
        }
    }
}

/// The body of the runner if there are several workers.
async fn run(queue: Arc<Queue>, mut ready: mpsc::Receiver<Arc<Connection>>, mut load: LoadMeter) {
    while let Some(connection) = ready.recv().await {
        connection.run();
        // Reading the CPU clock is a system call, so it happens at most once per window.
        if load.since.elapsed() >= LOAD_WINDOW && load.was_busy() {
            bypass(&queue, &mut ready, &mut load).await;
        }
    }
}

/// Leaves all connections to their own tasks until the load falls, including those in the queue or about to enter it.
async fn bypass(queue: &Queue, ready: &mut mpsc::Receiver<Arc<Connection>>, load: &mut LoadMeter) {
    queue.counters.run_queue_overloads_total.increment();
    queue.set_bypassed(true);
    loop {
        // A `recv` that times out has taken nothing from the queue.
        match timeout(LOAD_WINDOW, ready.recv()).await {
            Ok(Some(connection)) => connection.hand_back(),
            Err(_) if load.was_busy() => {}
            _ => break,
        }
    }
    queue.set_bypassed(false);
}

/// Returns the CPU time that the process has used, if the system reports it.
type CpuClock = fn() -> Option<Duration>;

/// Measures the load of the process in consecutive windows.
struct LoadMeter {
    clock: CpuClock,
    since: Instant,
    cpu_time: Option<Duration>,
}

impl LoadMeter {
    fn new(clock: CpuClock) -> Self {
        Self { clock, since: Instant::now(), cpu_time: clock() }
    }

    /// Starts a new window, and returns whether the load in the last one was above [`MAX_LOAD`] or unknown.
    fn was_busy(&mut self) -> bool {
        let last = std::mem::replace(self, Self::new(self.clock));
        let allowed = (self.since - last.since).mul_f64(MAX_LOAD);
        self.cpu_time.zip(last.cpu_time).is_none_or(|(now, before)| now > before + allowed)
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
