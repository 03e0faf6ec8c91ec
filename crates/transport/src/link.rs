//! The transport abstraction: a readiness-based, non-blocking byte stream.
//!
//! Waiting is separate from reading and writing, so an idle link needs no buffer. TCP and Unix sockets are links, and
//! TLS and WebSocket are links layered on other links. Start at [`Link`].

use std::io::{self, IoSlice, Write};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::BytesMut;
use socket2::SockRef;
use tokio::io::AsyncWrite;
use tokio::net::{TcpStream, UnixStream};
use tokio_util::io::poll_read_buf;

/// The number of unsent bytes that the kernel buffers after [`Link::limit_unsent`].
#[cfg(target_os = "linux")]
const MAX_UNSENT: u32 = 64 * 1024;

/// A bidirectional byte stream, owned by one task.
pub trait Link: Send + 'static {
    /// Polls until a read would not block, which includes errors and EOF.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Polls until a write would not block.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Reads into the spare capacity of `buffer`, and returns the number of bytes, or 0 at EOF.
    ///
    /// # Errors
    /// Returns `WouldBlock` if no data is available, or if the task has to yield (see [`wait_for_budget`]). Any other error means
    /// that the connection is broken.
    fn read(&mut self, buffer: &mut BytesMut) -> io::Result<usize>;

    /// Writes a prefix of the bytes, and returns its length. It may succeed before the link is reported as writable.
    ///
    /// # Errors
    /// Returns `WouldBlock` if nothing can be written now. Any other error means that the connection is broken.
    fn write(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize>;

    /// Flushes the link and shuts down its write side. It may be retried until it succeeds.
    ///
    /// # Errors
    /// Returns `WouldBlock` if it cannot complete now. Any other error means that the connection is broken.
    fn finish(&mut self) -> io::Result<()>;

    /// Returns whether the link has output of its own to flush, such as an encrypted record or a pong. The amount is
    /// bounded.
    fn has_buffered_output(&self) -> bool {
        false
    }

    /// Writes the link's own buffered output.
    ///
    /// # Errors
    /// Returns `WouldBlock` if some of it remains. Any other error means that the connection is broken.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Returns whether the transport has a closing handshake. The peer then replies to [`finish`](Self::finish), and
    /// treats the connection as broken if it cannot.
    fn has_close_handshake(&self) -> bool {
        false
    }

    /// Returns whether the link is, or runs over, TLS.
    fn is_encrypted(&self) -> bool {
        false
    }

    /// Returns whether a layer has received data since the last call. It reveals the progress of a record or frame that a read
    /// cannot return yet, because it is incomplete.
    fn take_activity(&mut self) -> bool {
        false
    }

    /// Makes the kernel buffer little unsent data, where that is possible. Otherwise megabytes can wait there, and a heartbeat
    /// that is written behind them reaches a slow client too late.
    fn limit_unsent(&self) {}

    /// Returns whether the peer is known to have closed or reset the connection, even if its last bytes are unread.
    fn is_read_closed(&self) -> bool {
        false
    }
}

/// Yields if the task has spent its [cooperative budget](tokio::task::coop), which connections can share. Call it before a read
/// whose `WouldBlock` is taken to mean that the peer has sent nothing.
pub async fn wait_for_budget() {
    // Dropping the guard returns the unit that the check took.
    drop(std::future::poll_fn(tokio::task::coop::poll_proceed).await);
}

/// Turns a poll with a no-op waker into a non-blocking call. Tokio's poll methods treat a partial read or write as a
/// drained or full socket, which saves the system call that would only return `WouldBlock`.
fn poll_to_result<T>(poll: Poll<io::Result<T>>) -> io::Result<T> {
    match poll {
        Poll::Ready(result) => result,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

macro_rules! links {
    ($($stream:ty),*) => {$(
        impl Link for $stream {
            fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                self.poll_read_ready(context)
            }

            fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                self.poll_write_ready(context)
            }

            fn read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
                let mut context = Context::from_waker(Waker::noop());
                poll_to_result(poll_read_buf(Pin::new(self), &mut context, buffer))
            }

            fn write(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
                let mut context = Context::from_waker(Waker::noop());
                let written = match pieces {
                    // This is `send`, which skips the file layer of the kernel that `writev` passes through.
                    [piece] => Pin::new(&mut *self).poll_write(&mut context, piece),
                    _ => Pin::new(&mut *self).poll_write_vectored(&mut context, pieces),
                };
                match written {
                    Poll::Ready(result) => result,
                    // Linux reports a full socket as writable only when a third of its buffer is free, which can take a slow
                    // reader minutes. It accepts bytes as soon as any were acknowledged.
                    Poll::Pending => SockRef::from(&*self).send_vectored(pieces),
                }
            }

            #[cfg(target_os = "linux")]
            fn limit_unsent(&self) {
                // It fails on a Unix socket, whose buffer is small anyway.
                drop(SockRef::from(self).set_tcp_notsent_lowat(MAX_UNSENT));
            }

            /// Asks the kernel, because Tokio lets a new connection read before it has seen any event.
            #[cfg(target_os = "linux")]
            fn is_read_closed(&self) -> bool {
                use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
                use std::os::fd::AsFd as _;
                let closed = PollFd::new(self.as_fd(), PollFlags::from_bits_retain(nix::libc::POLLRDHUP));
                poll(&mut [closed], PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
            }

            #[cfg(not(target_os = "linux"))]
            fn is_read_closed(&self) -> bool {
                let ready = std::pin::pin!(self.ready(tokio::io::Interest::READABLE));
                let ready = ready.poll(&mut Context::from_waker(Waker::noop()));
                matches!(ready, Poll::Ready(Ok(ready)) if ready.is_read_closed())
            }

            fn finish(&mut self) -> io::Result<()> {
                let mut context = Context::from_waker(Waker::noop());
                poll_to_result(Pin::new(self).poll_shutdown(&mut context))
            }
        }
    )*};
}
links!(TcpStream, UnixStream);

/// A type-erased link with any layers.
pub type AnyLink = Box<dyn Link + Sync>;

/// Used for everything except plain TCP. Dynamic dispatch costs less than the layers do, and one instance of the driver
/// serves them all.
impl Link for AnyLink {
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        (**self).poll_readable(context)
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        (**self).poll_writable(context)
    }

    fn read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        (**self).read(buffer)
    }

    fn write(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        (**self).write(pieces)
    }

    fn finish(&mut self) -> io::Result<()> {
        (**self).finish()
    }

    fn has_buffered_output(&self) -> bool {
        (**self).has_buffered_output()
    }

    fn flush(&mut self) -> io::Result<()> {
        (**self).flush()
    }

    fn has_close_handshake(&self) -> bool {
        (**self).has_close_handshake()
    }

    fn is_encrypted(&self) -> bool {
        (**self).is_encrypted()
    }

    fn take_activity(&mut self) -> bool {
        (**self).take_activity()
    }

    fn limit_unsent(&self) {
        (**self).limit_unsent();
    }

    fn is_read_closed(&self) -> bool {
        (**self).is_read_closed()
    }
}

/// The read state that a layered link carries from one read to the next.
#[derive(Debug, Default)]
pub(crate) struct ReadState {
    /// Whether a read would return data or EOF without blocking.
    pub(crate) is_readable: bool,
    /// An error that is deferred until the preceding data has been returned.
    failed: Option<io::Error>,
}

impl ReadState {
    /// Starts as readable, because data may have arrived with the handshake.
    pub(crate) fn initially_readable() -> Self {
        Self { is_readable: true, failed: None }
    }

    /// Takes the deferred error, if there is one.
    pub(crate) fn take_failure(&mut self) -> Option<io::Error> {
        self.failed.take()
    }

    /// Returns the result of a read that produced `count` bytes and then stopped. `stopped` is `Ok` if the buffer was
    /// full or the stream ended. An error that follows data is deferred.
    pub(crate) fn finish_read(&mut self, count: usize, stopped: io::Result<()>) -> io::Result<usize> {
        let Err(error) = stopped else {
            self.is_readable = true;
            return Ok(count);
        };
        let would_block = error.kind() == io::ErrorKind::WouldBlock;
        self.is_readable = !would_block;
        if count == 0 {
            return Err(error);
        }
        self.failed = (!would_block).then_some(error);
        Ok(count)
    }
}

/// Adapts a link to `std::io::Write`, for the TLS and WebSocket libraries.
pub(crate) struct LinkWriter<'a, L>(pub(crate) &'a mut L);

impl<L: Link> Write for LinkWriter<'_, L> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.write(pieces)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A link whose reads and writes are scripted by a test.
#[cfg(test)]
#[derive(Debug, Default)]
pub(crate) struct ScriptedLink {
    /// The data for successive reads. An empty chunk is EOF.
    pub(crate) chunks: std::collections::VecDeque<Vec<u8>>,
    /// The number of bytes that successive writes accept.
    pub(crate) write_limits: std::collections::VecDeque<usize>,
    /// The bytes written so far.
    pub(crate) written: Vec<u8>,
}

#[cfg(test)]
impl Link for ScriptedLink {
    fn poll_readable(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.chunks.is_empty() { Poll::Pending } else { Poll::Ready(Ok(())) }
    }

    fn poll_writable(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.write_limits.is_empty() { Poll::Pending } else { Poll::Ready(Ok(())) }
    }

    fn read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        let chunk = self.chunks.pop_front().ok_or(io::ErrorKind::WouldBlock)?;
        assert!(buffer.capacity() - buffer.len() >= chunk.len(), "a link fills free capacity only");
        buffer.extend_from_slice(&chunk);
        Ok(chunk.len())
    }

    fn write(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let limit = self.write_limits.pop_front().ok_or(io::ErrorKind::WouldBlock)?;
        let before = self.written.len();
        self.written.extend(pieces.iter().flat_map(|piece| piece.iter()).take(limit));
        Ok(self.written.len() - before)
    }

    fn finish(&mut self) -> io::Result<()> {
        Ok(())
    }
}
