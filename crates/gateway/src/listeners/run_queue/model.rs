//! Checks with loom that `connection.rs` loses no wake-up.
//!
//! That file is compiled again here, where its imports of `sync` and `turns` find substitutes. A connection waits for
//! some events, and each thread of a test takes a few [`Step`]s. Loom runs their interleavings, and lets loads return
//! the stale values that the memory model allows. Afterwards, the tasks run for as long as they are woken, and the
//! connection must have ended.
//!
//! The model trusts Tokio's tasks, channel and `Notify`, and the lock in `turns.rs`. Steps replace the runner's loops,
//! which `tests.rs` covers. Start at [`find_violation`].

#[expect(clippy::duplicate_mod, reason = "the model must run the code of the product")]
#[path = "connection.rs"]
mod connection;
mod sync;

/// The queues of a single worker, which are never full.
mod turns {
    pub(super) struct Turns<C>(pub(super) super::sync::Sender<C>);

    impl<C> Turns<C> {
        pub(super) fn push(&self, connection: C) {
            assert!(self.0.try_send(connection).is_ok());
        }
    }
}

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use loom::sync::atomic::AtomicBool;

use self::Step::{Abort, Bypass, Event, HandBack, OwnTask, Run, WakeOwnTask};
use self::connection::{Connection, Queue, Workers};
use self::sync::{ARE_SWAPS_RELAXED, Sender, VIOLATION, WAS_CONTENDED, check};
use self::turns::Turns;
use crate::Counters;

/// How often an execution interrupts a thread that could continue, unless `LOOM_MAX_PREEMPTIONS` is set. Each further
/// preemption takes several times as long.
const MAX_PREEMPTIONS: usize = 2;
const LOST_WAKE_UP: &str = "the own task never ends, so a wake-up was lost";

#[derive(Clone, Copy)]
enum Step {
    /// The event with this index happens, and wakes the connection.
    Event(usize),
    /// The runner polls the connection if it is in the queue.
    Run,
    /// The runner hands the connection back if it is in the queue, as it does during a bypass.
    HandBack,
    /// The runner starts or ends a bypass.
    Bypass(bool),
    /// Something else wakes the own task, as the listener's other work does during `pace_accepts`.
    WakeOwnTask,
    /// Tokio polls the own task if it has been woken.
    OwnTask,
    /// Tokio drops the own task.
    Abort,
}

#[derive(Clone, Copy)]
enum Mode {
    OneWorker,
    /// The queue is full for the first `overflows` attempts to enter it.
    SeveralWorkers {
        overflows: usize,
    },
}

const QUEUE_HAS_ROOM: Mode = Mode::SeveralWorkers { overflows: 0 };

/// Whether the own task has been woken since its last poll began.
struct IsWoken(AtomicBool);

impl Wake for IsWoken {
    fn wake(self: Arc<Self>) {
        self.0.swap(true, Ordering::AcqRel);
    }
}

/// One connection with its surroundings, in one execution.
struct Model {
    /// They are relaxed, so that only the run queue can make them visible to a poll.
    events: Arc<[AtomicBool]>,
    waker: Waker,
    ready: Sender<Arc<Connection>>,
    workers: Workers,
    /// `None` once it has ended. Only one thread of a test may use it.
    own_task: RefCell<Option<BoxFuture<'static, ()>>>,
    is_woken: Arc<IsWoken>,
    /// Refers to a value that only the connection's future owns.
    future: Weak<OnceLock<Waker>>,
}

impl Model {
    /// Starts a connection that ends when it has seen all events, and polls it once.
    fn start(mode: Mode, events: usize, counters: Arc<Counters>) -> Self {
        let (ready, workers);
        match mode {
            Mode::OneWorker => {
                ready = Sender::new(0);
                workers = Workers::One(Arc::new(Turns(ready.share())));
            }
            Mode::SeveralWorkers { overflows } => {
                ready = Sender::new(overflows);
                workers = Workers::Several(Arc::new(Queue::new(ready.share(), counters)));
            }
        }
        let events: Arc<[_]> = (0..events).map(|_| AtomicBool::new(false)).collect();
        let (awaited, registered) = (Arc::clone(&events), Arc::new(OnceLock::new()));
        let future = Arc::downgrade(&registered);
        let mut own_task = Box::pin(workers.clone().drive(Box::pin(poll_fn(move |context| {
            registered.get_or_init(|| context.waker().clone());
            let has_all = awaited.iter().all(|event| event.load(Ordering::Relaxed));
            if has_all { Poll::Ready(()) } else { Poll::Pending }
        }))));
        let is_woken = Arc::new(IsWoken(AtomicBool::new(false)));
        let own_waker = Waker::from(Arc::clone(&is_woken));
        assert!(own_task.as_mut().poll(&mut Context::from_waker(&own_waker)).is_pending());
        let waker = future.upgrade().unwrap().get().unwrap().clone();
        Self { events, waker, ready, workers, own_task: RefCell::new(Some(own_task)), is_woken, future }
    }

    /// Returns `false` if the step found nothing to do.
    fn take(&self, step: Step) -> bool {
        match step {
            Event(index) => {
                self.events[index].store(true, Ordering::Relaxed);
                self.waker.wake_by_ref();
            }
            Run => return self.ready.try_recv().inspect(Connection::run).is_some(),
            HandBack => return self.ready.try_recv().inspect(|queued| queued.hand_back()).is_some(),
            Bypass(is_bypassed) => {
                let Workers::Several(queue) = &self.workers else { panic!("a single worker has no bypass") };
                queue.set_bypassed(is_bypassed);
            }
            WakeOwnTask => self.is_woken.wake_by_ref(),
            OwnTask => return self.poll_own_task(),
            Abort => {
                drop(self.own_task.take());
                check(self.future.strong_count() == 0, "the future outlives its task");
            }
        }
        true
    }

    fn poll_own_task(&self) -> bool {
        let is_woken = self.is_woken.0.swap(false, Ordering::AcqRel);
        if is_woken {
            let waker = Waker::from(Arc::clone(&self.is_woken));
            let mut context = Context::from_waker(&waker);
            self.own_task.borrow_mut().take_if(|task| task.as_mut().poll(&mut context).is_ready());
        }
        is_woken
    }
}

/// Runs each list of steps on its own thread, and returns what goes wrong in some execution.
fn find_violation(mode: Mode, threads: &'static [&'static [Step]]) -> Option<&'static str> {
    let events = threads.concat().iter().filter(|step| matches!(step, Event(_))).count();
    let counters = Arc::<Counters>::default();
    let mut checker = loom::model::Builder::new();
    checker.preemption_bound.get_or_insert(MAX_PREEMPTIONS);
    checker.check(move || {
        let model = Rc::new(Model::start(mode, events, Arc::clone(&counters)));
        let spawn = |steps: &'static &[Step]| {
            let model = Rc::clone(&model);
            loom::thread::spawn(move || {
                for &step in *steps {
                    model.take(step);
                }
            })
        };
        for thread in threads.iter().map(spawn).collect::<Vec<_>>() {
            thread.join().unwrap();
        }
        while model.take(Run) || model.take(OwnTask) {}
        check(model.own_task.borrow().is_none(), LOST_WAKE_UP);
    });
    VIOLATION.take()
}

/// Two wake-ups race with each other, and with the start and the end of the runner's polls.
const WAKE_UPS_AND_RUNNER: &[&[Step]] = &[&[Event(0)], &[Event(1)], &[Run, Run]];

#[test]
fn no_wake_up_is_lost_while_the_runner_polls() {
    for mode in [Mode::OneWorker, QUEUE_HAS_ROOM] {
        assert_eq!(find_violation(mode, WAKE_UPS_AND_RUNNER), None);
    }
}

#[test]
fn no_wake_up_is_lost_while_the_own_task_polls() {
    assert_eq!(
        find_violation(QUEUE_HAS_ROOM, &[&[WakeOwnTask, OwnTask, OwnTask], &[Event(0)], &[Run]]),
        None
    );
    assert!(WAS_CONTENDED.get(), "the runner never found the future locked");
}

#[test]
fn no_wake_up_is_lost_when_the_queue_is_full() {
    let mode = Mode::SeveralWorkers { overflows: 1 };
    assert_eq!(find_violation(mode, &[&[Event(0)], &[Event(1), Run], &[OwnTask]]), None);
}

#[test]
fn no_wake_up_is_lost_when_a_bypass_starts() {
    assert_eq!(
        find_violation(QUEUE_HAS_ROOM, &[&[Event(0), Event(1)], &[Bypass(true), HandBack], &[OwnTask]]),
        None
    );
}

#[test]
fn no_wake_up_is_lost_when_a_bypass_ends() {
    let threads: &[&[Step]] = &[&[Bypass(true), Bypass(false), Run], &[Event(0), Event(1)], &[OwnTask]];
    assert_eq!(find_violation(QUEUE_HAS_ROOM, threads), None);
}

#[test]
fn an_abort_drops_the_future_even_while_the_runner_polls() {
    assert_eq!(find_violation(QUEUE_HAS_ROOM, &[&[Event(0), Run, Event(1), Run], &[Abort]]), None);
}

#[test]
fn the_model_finds_the_lost_wake_up_if_the_flag_is_relaxed() {
    ARE_SWAPS_RELAXED.set(true);
    assert_eq!(find_violation(QUEUE_HAS_ROOM, WAKE_UPS_AND_RUNNER), Some(LOST_WAKE_UP));
}
