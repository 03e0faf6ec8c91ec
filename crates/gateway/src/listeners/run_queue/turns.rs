//! The order in which a single worker polls the connections of a listener.
//!
//! Tokio has no priorities, so each of the many steps of a lease renewal would wait behind all ready connections, which takes
//! seconds under a small CPU quota. The runner therefore yields after every few connections.
//!
//! It alternates between two queues. A socket or a timer brings *new work*. A task or a thread brings *follow-up work*, such as a
//! delivery or a permit. If that waited behind all new work, a subscriber's mailbox would overflow before its turn, and a permit would
//! serve one login per round. Start at [`Turns::run`].

use std::cell::Cell;
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::{self, yield_now};
use tokio::time::Instant;

/// The number of polls after which the runner yields.
pub(super) const POLLS_PER_TURN: usize = 8;

tokio::task_local! {
    /// For how long the runner's latest new work has waited.
    static INPUT_DELAY: Cell<Duration>;
}

/// Returns for how long the input of the calling connection may have waited for the runner, or `None` if another task polls it.
pub(crate) fn input_delay() -> Option<Duration> {
    INPUT_DELAY.try_with(Cell::get).ok()
}

/// The ready connections. Each is queued at most once, so the limit on connections bounds the queues.
#[derive(Debug)]
pub(super) struct Turns<C> {
    /// `None` once they are closed.
    queues: Mutex<Option<Queues<C>>>,
    has_work: Notify,
    scheduler: Arc<Scheduler>,
}

#[derive(Debug)]
struct Queues<C> {
    new: VecDeque<(C, Instant)>,
    follow_up: VecDeque<C>,
    was_follow_up: bool,
}

/// The task ID under which Tokio itself wakes tasks, as it does for sockets, timers and yields. It is learned from a yield.
#[derive(Debug, Default)]
struct Scheduler(OnceLock<Option<task::Id>>);

impl Wake for Scheduler {
    fn wake(self: Arc<Self>) {
        self.0.get_or_init(task::try_id);
    }
}

impl<C> Turns<C> {
    pub(super) fn new() -> Self {
        let queues = Queues { new: VecDeque::new(), follow_up: VecDeque::new(), was_follow_up: false };
        Self { queues: Mutex::new(Some(queues)), has_work: Notify::new(), scheduler: Arc::default() }
    }

    /// Queues a connection that the caller wakes.
    pub(super) fn push(&self, connection: C) {
        let is_new = self.scheduler.0.get().is_none_or(|id| *id == task::try_id());
        match &mut *self.queues.lock() {
            Some(queues) if is_new => queues.new.push_back((connection, Instant::now())),
            Some(queues) => queues.follow_up.push_back(connection),
            // The listener has ended, and its tasks are being aborted, which needs no wake-up.
            None => return,
        }
        self.has_work.notify_one();
    }

    /// Drops the queued connections, which refer to these queues and would keep them alive.
    pub(super) fn close(&self) {
        // They are dropped outside the lock, because that can wake others.
        let _queues = self.queues.lock().take();
    }

    /// The body of the runner.
    pub(super) async fn run(&self, poll: impl Fn(&C)) {
        let probe = Waker::from(Arc::clone(&self.scheduler));
        let _pending = pin!(yield_now()).poll(&mut Context::from_waker(&probe));
        let turns = async {
            loop {
                for _ in 0..POLLS_PER_TURN {
                    poll(&self.next().await);
                }
                // Unlike a wake-up, a yield also lets Tokio look at the sockets and timers.
                yield_now().await;
            }
        };
        INPUT_DELAY.scope(Cell::default(), turns).await
    }

    async fn next(&self) -> C {
        // Without a cooperative budget, the connection could do nothing but go to the end of the queue.
        zwerm_transport::wait_for_budget().await;
        loop {
            if let Some(connection) = self.queues.lock().as_mut().and_then(Queues::pop) {
                return connection;
            }
            // A push since the check has left a permit, because `notify_one` stores one and this is the only waiter.
            self.has_work.notified().await;
        }
    }
}

impl<C> Queues<C> {
    fn pop(&mut self) -> Option<C> {
        self.was_follow_up = !self.follow_up.is_empty() && (!self.was_follow_up || self.new.is_empty());
        if self.was_follow_up {
            return self.follow_up.pop_front();
        }
        let (connection, since) = self.new.pop_front()?;
        INPUT_DELAY.with(|delay| delay.set(since.elapsed()));
        Some(connection)
    }
}
