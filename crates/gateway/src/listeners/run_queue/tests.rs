//! Tests of the run queue. Most use one thread and a paused clock, and observe which task polls a future.

use std::cell::Cell;
use std::collections::HashSet;
use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::{self, JoinHandle};
use tokio::time::{advance, sleep};

use super::*;

thread_local! {
    static CPU_TIME: Cell<Duration> = Cell::default();
}

fn start() -> RunQueue {
    RunQueue::with_cpu_clock(Arc::default(), || Some(CPU_TIME.get()))
}

fn queue(run_queue: &RunQueue) -> &Queue {
    let Workers::Several(queue) = &run_queue.workers else { panic!("a single worker") };
    queue
}

/// Lets several windows pass, in which other tasks use `load` cores.
async fn run_at(load: f64) {
    let step = LOAD_WINDOW / 10;
    for _ in 0..50 {
        CPU_TIME.set(CPU_TIME.get() + step.mul_f64(load));
        sleep(step).await;
    }
}

/// Starts a connection that runs `then` once the returned sender is dropped, and waits for its first poll.
async fn waiting(
    run_queue: &RunQueue,
    then: impl Future<Output = ()> + Send + 'static,
) -> (oneshot::Sender<()>, JoinHandle<()>) {
    let (wake, woken) = oneshot::channel();
    let (started, has_started) = oneshot::channel();
    let task = tokio::spawn(run_queue.workers.clone().drive(Box::pin(async {
        started.send(()).unwrap();
        woken.await.unwrap_err();
        then.await;
    })));
    has_started.await.unwrap();
    (wake, task)
}

/// Wakes connections at once, of which the first works for `work`, and returns the number of tasks that polled them.
async fn tasks_used(run_queue: &RunQueue, connections: usize, mut work: Duration) -> usize {
    let used = Arc::new(Mutex::new(HashSet::new()));
    let mut started = Vec::new();
    for _ in 0..connections {
        let (used, work) = (Arc::clone(&used), std::mem::take(&mut work));
        let record = async move {
            CPU_TIME.set(CPU_TIME.get() + work);
            advance(work).now_or_never();
            used.lock().insert(task::id());
        };
        started.push(waiting(run_queue, record).await);
    }
    let tasks: Vec<_> = started.into_iter().map(|(_wake, task)| task).collect();
    futures::future::try_join_all(tasks).await.unwrap();
    used.lock().len()
}

#[tokio::test(start_paused = true)]
async fn one_task_polls_the_connections_that_fit_into_the_queue() {
    let run_queue = start();
    assert_eq!(tasks_used(&run_queue, CAPACITY, Duration::ZERO).await, 1);
    assert_eq!(tasks_used(&run_queue, CAPACITY + 5, Duration::ZERO).await, 1 + 5);
    assert_eq!(queue(&run_queue).counters.run_queue_overflows_total.get(), 5);
}

#[tokio::test(start_paused = true)]
async fn the_queue_is_bypassed_for_as_long_as_the_process_is_busy() {
    let run_queue = start();
    assert_eq!(tasks_used(&run_queue, 10, LOAD_WINDOW).await, 10, "those that were queued");
    run_at(0.6).await;
    assert_eq!(tasks_used(&run_queue, 10, Duration::ZERO).await, 10, "those that wake later");
    run_at(0.2).await;
    assert_eq!(tasks_used(&run_queue, 10, Duration::ZERO).await, 1);
    assert_eq!(queue(&run_queue).counters.run_queue_overloads_total.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_work_of_other_tasks_counts_as_load() {
    let run_queue = start();
    for (load, tasks) in [(0.3, 1), (0.5, 10)] {
        run_at(load).await;
        assert_eq!(tasks_used(&run_queue, 10, Duration::ZERO).await, tasks, "{load}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_queue_is_bypassed_if_the_load_is_unknown() {
    let run_queue = RunQueue::with_cpu_clock(Arc::default(), || None);
    run_at(0.0).await;
    assert_eq!(tasks_used(&run_queue, 10, Duration::ZERO).await, 10);
}

/// Wakes connections at once, and returns the number of those that have been polled since. The body of a test is not a task, so this
/// counts as new work.
async fn wake_many(run_queue: &RunQueue, connections: usize) -> Arc<Mutex<usize>> {
    let polled = Arc::new(Mutex::new(0));
    let mut started = Vec::new();
    for _ in 0..connections {
        let polled = Arc::clone(&polled);
        started.push(waiting(run_queue, async move { *polled.lock() += 1 }).await);
    }
    drop(started);
    polled
}

#[tokio::test]
async fn on_a_single_worker_other_tasks_wait_for_few_connections() {
    let run_queue = RunQueue::start(Arc::default());
    let polled = wake_many(&run_queue, 1_000).await;
    let ahead = tokio::spawn(async move { *polled.lock() }).await.unwrap();
    assert!(ahead <= turns::POLLS_PER_TURN, "{ahead}");
}

#[tokio::test]
async fn on_a_single_worker_the_listener_waits_behind_ready_connections() {
    let mut run_queue = RunQueue::start(Arc::default());
    let polled = wake_many(&run_queue, 1_000).await;
    for _ in 1..ACCEPTS_PER_ROUND {
        assert!(run_queue.pace_accepts().now_or_never().is_some());
    }
    let mut paced = Box::pin(run_queue.pace_accepts());
    for _ in 0..3 {
        assert!(futures::poll!(&mut paced).is_pending(), "another wake-up does not end the wait");
    }
    paced.await;
    assert_eq!(*polled.lock(), 1_000);
}

/// It uses the kind of runtime that a node has, because it depends on how Tokio wakes tasks.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn on_a_single_worker_a_subscriber_keeps_up_with_many_publishers() {
    let run_queue = RunQueue::start(Arc::default());
    let mut tasks = JoinSet::new();
    let (mailbox, mut messages) = mpsc::channel(2);
    let (report, received) = oneshot::channel();
    let subscriber = async move {
        let mut count = 0;
        while messages.recv().await.is_some() {
            count += 1;
        }
        report.send(count).unwrap();
    };
    drop(waiting(&run_queue, subscriber).await);
    for mailbox in std::iter::repeat_n(mailbox, 100) {
        run_queue.spawn(&mut tasks, async move {
            for _ in 0..10 {
                yield_now().await;
                let _dropped_if_full = mailbox.try_send(());
            }
        });
    }
    assert_eq!(received.await.unwrap(), 1_000);
}

#[tokio::test(start_paused = true)]
async fn on_a_single_worker_a_connection_knows_how_long_it_has_waited() {
    const WAIT: Duration = Duration::from_secs(3);
    let run_queue = RunQueue::start(Arc::default());
    let (report, delay) = oneshot::channel();
    drop(waiting(&run_queue, async { report.send(input_delay()).unwrap() }).await);
    advance(WAIT).await;
    assert_eq!(delay.await.unwrap(), Some(WAIT));
}

#[test]
fn a_connection_adds_little_to_its_future() {
    assert!(size_of::<Connection>() <= 64, "{}", size_of::<Connection>());
    // Tokio adds 104 bytes, and rounds a task up to a multiple of 128.
    let own_task = Workers::One(Arc::new(Turns::new())).drive(Box::pin(pending::<()>()));
    assert!(size_of_val(&own_task) <= 24, "{}", size_of_val(&own_task));
}

#[tokio::test(start_paused = true)]
async fn a_panic_ends_its_connection_but_not_the_runner() {
    let run_queue = start();
    let (wake, task) = waiting(&run_queue, async { panic!("on purpose") }).await;
    drop(wake);
    task.await.unwrap();
    assert_eq!(tasks_used(&run_queue, 10, Duration::ZERO).await, 1);
}

#[tokio::test(start_paused = true)]
async fn aborting_a_task_drops_its_future() {
    let run_queue = start();
    let (wake, task) = waiting(&run_queue, pending()).await;
    task.abort();
    assert!(task.await.unwrap_err().is_cancelled());
    assert!(wake.is_closed());
}

/// Pairs of connections take turns, so the test hangs if a single wake-up is lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_wake_up_is_lost_between_threads() {
    const TURNS: usize = 100;
    static WINDOWS: AtomicU64 = AtomicU64::new(0);
    let busy_in_every_other_window =
        || Some(Duration::from_secs(WINDOWS.fetch_add(1, Ordering::Relaxed) / 2));
    let run_queue = RunQueue::with_cpu_clock(Arc::default(), busy_in_every_other_window);
    for pairs in 1..=2 * CAPACITY {
        let mut tasks = JoinSet::new();
        let finished = Arc::new(Mutex::new(0));
        for _ in 0..pairs {
            let (to_left, left) = mpsc::channel(1);
            let (to_right, right) = mpsc::channel(1);
            for (sender, mut receiver) in [(to_right, left), (to_left, right)] {
                let finished = Arc::clone(&finished);
                run_queue.spawn(&mut tasks, async move {
                    for turn in 0..TURNS {
                        sender.send(turn).await.unwrap();
                        assert_eq!(receiver.recv().await, Some(turn));
                    }
                    *finished.lock() += 1;
                });
            }
        }
        tasks.join_all().await;
        assert_eq!(*finished.lock(), 2 * pairs);
    }
}
