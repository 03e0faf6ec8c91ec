//! [`Runtime`]: openraft's Tokio runtime, except that a call can opt out of openraft's timeout.
//!
//! openraft 0.10.0-alpha.37 drops a vote call after the minimum election timeout, and has no separate setting for it. A
//! voter answers only after a sync, so no election could finish on slower disks. Version 0.10.2 accepts late votes, which
//! makes this module unnecessary.
//!
//! A late vote is safe, because it is only a delayed message: openraft ignores it unless it answers the current candidacy.
//! Start at [`without_timeout`].

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use openraft::impls::TokioRuntime;
use openraft::{AsyncRuntime, OptionalSend};
use tokio::time::error::Elapsed;

thread_local! {
    /// Set by a future that waits [`without_timeout`], and read by the [`Timeout`] that is polling it.
    static IS_EXEMPT: Cell<bool> = const { Cell::new(false) };
}

/// Runs `call`, during which the enclosing timeout of openraft does not expire. The call needs a timeout of its own.
pub(crate) async fn without_timeout<T>(call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    poll_fn(|context| {
        let polled = call.as_mut().poll(context);
        IS_EXEMPT.set(polled.is_pending());
        polled
    })
    .await
}

/// Tokio's timeout, which polls its future before its timer, even after it has expired.
pub(crate) struct Timeout<F>(Pin<Box<tokio::time::Timeout<F>>>);

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        IS_EXEMPT.set(false);
        match self.0.as_mut().poll(context) {
            Poll::Ready(Err(_)) if IS_EXEMPT.get() => Poll::Pending,
            polled => polled,
        }
    }
}

/// The runtime of all Raft groups. Only its [`Timeout`] differs from [`TokioRuntime`].
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, F: Future<Output = R> + OptionalSend> = Timeout<F>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<F>(future: F) -> Self::JoinHandle<F::Output>
    where
        F: Future + OptionalSend + 'static,
        F::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Timeout<F> {
        Timeout(Box::pin(TokioRuntime::timeout(duration, future)))
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(at: Self::Instant, future: F) -> Timeout<F> {
        Timeout(Box::pin(TokioRuntime::timeout_at(at, future)))
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_exempt_call_outlasts_its_timeout() {
        let second = Duration::from_secs(1);
        let exempt = Runtime::timeout(second, without_timeout(sleep(3 * second)));
        let ordinary = Runtime::timeout(second, sleep(3 * second));
        let (exempt, ordinary) = tokio::join!(exempt, ordinary);
        assert!(exempt.is_ok() && ordinary.is_err());
    }
}
