//! Notices peers that do not answer, by watching the connections that this node has opened to them.
//!
//! It looks at bytes instead of calls, so that it covers every RPC, the lanes and HTTP/2 keepalive pings at the cost of
//! one atomic operation per read or write. Not every write has an answer, so an unanswered one only justifies a probe.
//! Start at [`Contact::sample`].

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// An answer is expected.
const WAITING: u8 = 1;
/// The wait had begun by the previous sample.
const SAMPLED: u8 = 2;
/// The last attempt to connect was refused.
const REFUSED: u8 = 4;
/// The wait has lasted so long that the peer counts as unreachable.
const UNREACHABLE: u8 = 8;

/// Whether a peer answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reachability {
    /// It has sent something since the previous sample, or nothing was expected then.
    Answering,
    /// An answer has been expected since the previous sample or longer.
    Unanswered,
    /// Its address refuses connections, so no process listens there.
    Refused,
}

/// The state that all connections to one peer share.
#[derive(Debug, Default)]
pub(crate) struct Contact(AtomicU8);

impl Contact {
    pub(crate) fn expect_answer(&self) {
        self.0.fetch_or(WAITING, Ordering::Relaxed);
    }

    pub(crate) fn record_dial<T>(&self, dialed: &io::Result<T>) {
        if dialed.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            self.0.fetch_or(REFUSED, Ordering::Relaxed);
        } else {
            self.0.fetch_and(!REFUSED, Ordering::Relaxed);
        }
    }

    /// Marks the peer as unreachable until it sends something, unless it has done so since the previous sample.
    pub(crate) fn mark_unreachable(&self) {
        let mark = |state| (state & SAMPLED != 0).then_some(state | UNREACHABLE);
        let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, mark);
    }

    pub(crate) fn was_refused(&self) -> bool {
        self.0.load(Ordering::Relaxed) & REFUSED != 0
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.0.load(Ordering::Relaxed) & UNREACHABLE != 0
    }

    /// Returns what has happened since the previous call.
    pub(crate) fn sample(&self) -> Reachability {
        let mark = |state| (state & WAITING != 0).then_some(state | SAMPLED);
        match self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, mark) {
            Ok(state) if state & REFUSED != 0 => Reachability::Refused,
            Ok(state) if state & SAMPLED != 0 => Reachability::Unanswered,
            _ => Reachability::Answering,
        }
    }
}

/// A connection that reports to a [`Contact`].
pub(crate) struct WatchedStream<S> {
    pub(crate) io: S,
    pub(crate) contact: Arc<Contact>,
}

impl<S: AsyncRead + Unpin> AsyncRead for WatchedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled = buf.filled().len();
        let read = ready!(Pin::new(&mut self.io).poll_read(cx, buf));
        if buf.filled().len() > filled {
            self.contact.0.store(0, Ordering::Relaxed);
        } else {
            // The connection has ended, perhaps together with the peer.
            self.contact.expect_answer();
        }
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WatchedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.contact.expect_answer();
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.contact.expect_answer();
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::Reachability::{Answering, Refused, Unanswered};
    use super::*;

    #[tokio::test]
    async fn peer_is_unanswered_from_the_second_sample_until_it_sends_something() {
        let (io, mut peer) = tokio::io::duplex(16);
        let contact = Arc::<Contact>::default();
        let mut stream = WatchedStream { io, contact: Arc::clone(&contact) };
        let samples = || [contact.sample(), contact.sample()];
        assert_eq!(samples(), [Answering, Answering]);
        stream.write_all(b"?").await.unwrap();
        assert_eq!(samples(), [Answering, Unanswered]);
        contact.mark_unreachable();
        assert!(contact.is_unreachable());
        peer.write_all(b"!").await.unwrap();
        stream.read_u8().await.unwrap();
        contact.mark_unreachable();
        assert!(!contact.is_unreachable(), "it has answered since the sample");
        assert_eq!(samples(), [Answering, Answering]);

        drop(peer);
        stream.read_u8().await.unwrap_err();
        assert_eq!(samples(), [Answering, Unanswered]);
        contact.record_dial::<()>(&Err(io::ErrorKind::ConnectionRefused.into()));
        assert_eq!(contact.sample(), Refused);
        contact.record_dial::<()>(&Err(io::ErrorKind::TimedOut.into()));
        assert_eq!(contact.sample(), Unanswered);
    }
}
