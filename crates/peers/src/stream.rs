//! Connections between nodes: the [`Dial`] trait and its TCP implementation. `memory.rs` has the in-memory one.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio_stream::Stream;
use tonic::transport::server::Connected;
use zwerm_runtime::dns::{self, Resolved};

/// A two-way stream of bytes.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// One connection between two nodes, over any transport.
pub struct PeerStream {
    io: Box<dyn Io>,
    /// The remote address of an accepted connection.
    remote_addr: Option<IpAddr>,
    /// A byte that was peeked and not read yet.
    peeked: Option<u8>,
}

impl PeerStream {
    /// Wraps a stream.
    pub fn new(io: impl Io) -> Self {
        Self { io: Box::new(io), remote_addr: None, peeked: None }
    }

    fn with_remote_addr(mut self, caller: IpAddr) -> Self {
        self.remote_addr = Some(caller.to_canonical());
        self
    }

    /// Returns the remote address of an accepted connection, if known.
    pub(crate) fn remote_addr(&self) -> Option<IpAddr> {
        self.remote_addr
    }

    /// Peeks at the first byte. Returns `None` at the end of the stream.
    pub(crate) async fn peek(&mut self) -> io::Result<Option<u8>> {
        let mut byte = [0];
        if self.peeked.is_none() && self.io.read(&mut byte).await? > 0 {
            let [byte] = byte;
            self.peeked = Some(byte);
        }
        Ok(self.peeked)
    }
}

impl std::fmt::Debug for PeerStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PeerStream")
    }
}

impl Connected for PeerStream {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buf.remaining() > 0
            && let Some(first) = self.peeked.take()
        {
            buf.put_slice(&[first]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

/// Opens connections to other nodes. An address is `host:port`, and names are resolved on every dial.
pub trait Dial: Send + Sync + 'static {
    /// Connects to `address`.
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<PeerStream>>;
}

/// Connections that other nodes open to this one.
pub type Incoming = Pin<Box<dyn Stream<Item = io::Result<PeerStream>> + Send>>;

/// The most bytes that wait unsent in the kernel. On a slow link, more would delay a keepalive ping beyond its timeout.
const MAX_UNSENT_BYTES: u32 = 256 << 10;

fn configure(stream: &TcpStream) -> io::Result<()> {
    // Some sandboxes lack this option, and the connection works without it.
    drop(SockRef::from(stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES));
    stream.set_nodelay(true)
}

/// [`Dial`] over TCP.
#[derive(Debug, Default, Clone, Copy)]
pub struct TcpDial;

impl Dial for TcpDial {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<PeerStream>> {
        Box::pin(async move {
            let stream = connect(&address).await?;
            configure(&stream)?;
            Ok(PeerStream::new(stream))
        })
    }
}

/// Connects to `host:port`. While DNS is slow or down, the last addresses of a name are used for any length of time, because every
/// call checks which node answers it.
async fn connect(address: &str) -> io::Result<TcpStream> {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return TcpStream::connect(address).await;
    }
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) =
        parts.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "expected host:port"))?;
    let Resolved { addresses, is_stale } = dns::resolve(host, port, Duration::MAX).await?;
    let connected = TcpStream::connect(addresses.as_slice()).await;
    // A refusal counts as proof that the node has crashed (P3), but it may have moved to another address.
    connected.map_err(|error| {
        if is_stale { io::Error::other(format!("{error}, at its last known address")) } else { error }
    })
}

/// The pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Returns the stream of connections that a TCP listener accepts.
pub fn tcp_incoming(listener: TcpListener) -> Incoming {
    Box::pin(futures::stream::unfold(listener, |listener| async move {
        let accepted = listener.accept().await.and_then(|(stream, caller)| {
            configure(&stream)?;
            Ok(PeerStream::new(stream).with_remote_addr(caller.ip()))
        });
        if accepted.is_err() {
            // The consumer polls again immediately, which would spin when file descriptors are exhausted.
            tokio::time::sleep(ACCEPT_PAUSE).await;
        }
        Some((accepted, listener))
    }))
}
