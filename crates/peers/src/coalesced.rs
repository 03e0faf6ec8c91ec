//! Write coalescing: a stream adapter that groups items which are produced at the same moment.
//!
//! The calls and replies of many Raft groups come from many tasks that wake together. Yielding each item immediately
//! would cost one write, and one wake-up at the receiver, per item. This adapter holds back the first item after a
//! pause until all other runnable tasks have run. The items that have arrived by then follow it into the same write. It
//! uses no timer and never waits for a blocked task. Start at [`Coalesced`].

use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use tokio_stream::Stream;

/// A stream that coalesces items which are produced at the same moment.
#[derive(Debug)]
pub struct Coalesced<S: Stream> {
    inner: S,
    /// The first item after a pause, held back while other tasks run.
    first: Option<S::Item>,
    /// Whether a burst is in progress, so that the next item is yielded immediately.
    in_burst: bool,
}

impl<S: Stream> Coalesced<S> {
    /// Wraps `inner`.
    pub fn new(inner: S) -> Self {
        Self { inner, first: None, in_burst: false }
    }
}

impl<S: Stream<Item: Unpin> + Unpin> Stream for Coalesced<S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        if let Some(first) = self.first.take() {
            self.in_burst = true;
            return Poll::Ready(Some(first));
        }
        let next = Pin::new(&mut self.inner).poll_next(cx);
        match next {
            Poll::Ready(Some(item)) if !self.in_burst => {
                self.first = Some(item);
                // Unlike waking this task directly, a yield also lets the tasks run that the runnable ones wake, and wakes
                // no other thread.
                if pin!(tokio::task::yield_now()).poll(cx).is_ready() {
                    cx.waker().wake_by_ref();
                }
                Poll::Pending
            }
            Poll::Pending => {
                self.in_burst = false;
                Poll::Pending
            }
            next => next,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::sync::mpsc;
    use tokio_stream::StreamExt;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    #[tokio::test]
    async fn simultaneous_items_are_yielded_together() {
        let (sender, receiver) = mpsc::channel(8);
        let mut gathered = Coalesced::new(ReceiverStream::new(receiver));
        for round in 0..3 {
            for number in 0..3 {
                let sender = sender.clone();
                tokio::spawn(async move { sender.send(3 * round + number).await });
            }
            assert_eq!(gathered.next().await, Some(3 * round));
            for number in 1..3 {
                assert_eq!(gathered.next().now_or_never(), Some(Some(3 * round + number)));
            }
            assert_eq!(gathered.next().now_or_never(), None);
        }
        drop(sender);
        assert_eq!(gathered.next().await, None);
    }
}
