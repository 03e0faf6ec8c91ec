//! Tests of the run queue. Most use one thread and a paused clock, and observe which task polls a future.

use std::collections::HashSet;
use std::future::pending;

use futures::FutureExt;
use tokio::sync::oneshot;
use tokio::task::{self, JoinHandle};
use tokio::time::{advance, sleep};

use super::*;

/// Starts a connection that runs `then` once the returned sender is dropped, and waits for its first poll.
async fn waiting(
    run_queue: &RunQueue,
    then: impl Future<Output = ()> + Send + 'static,
) -> (oneshot::Sender<()>, JoinHandle<()>) {
    let (wake, woken) = oneshot::channel();
    let (started, has_started) = oneshot::channel();
    let task = tokio::spawn(Arc::clone(&run_queue.queue).drive(Box::pin(async {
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
    let run_queue = RunQueue::start(Arc::default());
    assert_eq!(tasks_used(&run_queue, CAPACITY, Duration::ZERO).await, 1);
    assert_eq!(tasks_used(&run_queue, CAPACITY + 5, Duration::ZERO).await, 1 + 5);
    assert_eq!(run_queue.queue.counters.run_queue_overflows_total.get(), 5);
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_runner_is_bypassed_for_a_while() {
    let run_queue = RunQueue::start(Arc::default());
    assert_eq!(tasks_used(&run_queue, 10, 2 * MAX_EXCESS).await, 10, "those that were queued");
    assert_eq!(tasks_used(&run_queue, 10, Duration::ZERO).await, 10, "those that wake later");
    sleep(2 * BYPASS).await;
    assert_eq!(tasks_used(&run_queue, 10, Duration::ZERO).await, 1);
    assert_eq!(run_queue.queue.counters.run_queue_overloads_total.get(), 1);
}

#[test]
fn short_bursts_overload_the_runner_only_if_it_rests_too_little() {
    for (work_us, rest_us, is_overloaded) in [(100, 900, false), (1_500, 3_100, false), (40, 60, true)] {
        let mut load = Load { excess: Duration::ZERO, resting_since: Instant::now() };
        let found = (0..1_000).any(|_| {
            let began = load.resting_since + Duration::from_micros(rest_us);
            load.add_work(began, began + Duration::from_micros(work_us)) > MAX_EXCESS
        });
        assert_eq!(found, is_overloaded, "{work_us} {rest_us}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_ends_its_connection_but_not_the_runner() {
    let run_queue = RunQueue::start(Arc::default());
    let (wake, task) = waiting(&run_queue, async { panic!("on purpose") }).await;
    drop(wake);
    task.await.unwrap();
    assert_eq!(tasks_used(&run_queue, 10, Duration::ZERO).await, 1);
}

#[tokio::test(start_paused = true)]
async fn aborting_a_task_drops_its_future() {
    let run_queue = RunQueue::start(Arc::default());
    let (wake, task) = waiting(&run_queue, pending()).await;
    task.abort();
    assert!(task.await.unwrap_err().is_cancelled());
    assert!(wake.is_closed());
}

/// Pairs of connections take turns, so the test hangs if a single wake-up is lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_wake_up_is_lost_between_threads() {
    const TURNS: usize = 100;
    for pairs in 1..=2 * CAPACITY {
        let run_queue = RunQueue::start(Arc::default());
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
