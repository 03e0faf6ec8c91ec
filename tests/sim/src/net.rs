//! The simulated network: byte streams between hosts, which can be delayed, stalled or cut.
//!
//! Each direction between two hosts has its own delay. A stalled direction delivers nothing until it is healed. A cut
//! link resets its connections and refuses new ones. Time advances only through [`Net::advance`]. Start at
//! [`Net::connect`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes, BytesMut};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use xxhash_rust::xxh3::Xxh3;
use zwerm_cluster::{Dial, Incoming, PeerStream};
use zwerm_transport::Link;

use crate::clock;
use crate::rng::Rng;

/// The buffer size of one direction of a connection.
const PIPE_BYTES: usize = 128 * 1024;
/// The maximum number of connections that wait to be accepted.
const BACKLOG: usize = 64;

/// Identifies the host of a node or a client.
pub(crate) type HostId = u64;

/// A shared handle to the network.
#[derive(Clone)]
pub(crate) struct Net(Arc<Mutex<State>>);

struct State {
    now_ms: u64,
    rng: Rng,
    /// The delay of individual directions, as a half-open range of milliseconds.
    delays: BTreeMap<(HostId, HostId), (u64, u64)>,
    delay: (u64, u64),
    stalled: BTreeSet<(HostId, HostId)>,
    /// The pairs of opener and acceptor whose connections are stalled in both directions.
    stalled_openers: BTreeSet<(HostId, HostId)>,
    /// The links that are cut in both directions, with the smaller host ID first.
    broken: BTreeSet<(HostId, HostId)>,
    /// Those of the cut links whose firewall answers like a closed port.
    rejecting: BTreeSet<(HostId, HostId)>,
    /// The hosts whose firewall refuses connections from peers.
    refusing: BTreeSet<HostId>,
    listeners: BTreeMap<HostId, mpsc::Sender<PeerStream>>,
    pipes: BTreeMap<u64, Pipe>,
    next_pipe: u64,
    /// The arrival times of the chunks in flight, each with its pipe.
    due: BinaryHeap<Reverse<(u64, u64)>>,
    /// The hash of all chunks so far, with their pipes and arrival times.
    traffic: Xxh3,
}

/// One direction of one connection.
struct Pipe {
    from: HostId,
    to: HostId,
    /// The host that opened the connection, and the one that accepted it.
    opened: (HostId, HostId),
    /// The unread chunks with their arrival times. An empty chunk marks EOF.
    chunks: VecDeque<(u64, Bytes)>,
    bytes: usize,
    last_due: u64,
    state: PipeState,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PipeState {
    Open,
    /// The writer has shut down its side.
    WriterClosed,
    /// The reader was dropped.
    ReaderClosed,
    Cut,
}

/// One end of a connection. Dropping it closes the connection.
pub(crate) struct Socket {
    /// The host at the other end.
    pub(crate) remote: HostId,
    net: Net,
    incoming: u64,
    outgoing: u64,
}

/// Wakers to call after the lock is released, because waking a task may drop it along with its connections.
type Wakers = Vec<Waker>;

impl Net {
    pub(crate) fn new(rng: Rng) -> Self {
        Self(Arc::new(Mutex::new(State {
            now_ms: 0,
            rng,
            delays: BTreeMap::new(),
            delay: (0, 1),
            stalled: BTreeSet::new(),
            stalled_openers: BTreeSet::new(),
            broken: BTreeSet::new(),
            rejecting: BTreeSet::new(),
            refusing: BTreeSet::new(),
            listeners: BTreeMap::new(),
            pipes: BTreeMap::new(),
            next_pipe: 0,
            due: BinaryHeap::new(),
            traffic: Xxh3::new(),
        })))
    }

    /// Returns a hash of everything that was sent. It differs between two runs as soon as any byte does, even if no client
    /// notices.
    pub(crate) fn traffic_hash(&self) -> u64 {
        self.0.lock().traffic.digest()
    }

    /// Advances the time, also that of the system's clocks, and wakes the readers whose data has arrived.
    pub(crate) fn advance(&self, now_ms: u64) {
        clock::set(now_ms);
        self.change(|state| {
            state.now_ms = now_ms;
            let mut wakers = Wakers::new();
            while let Some(Reverse((_, pipe))) =
                state.due.peek().copied().filter(|Reverse((due, _))| *due <= now_ms)
            {
                state.due.pop();
                wakers.extend(state.pipes.get_mut(&pipe).and_then(|pipe| pipe.reader.take()));
            }
            wakers
        });
    }

    /// Sets the default delay.
    pub(crate) fn set_delay(&self, from_ms: u64, to_ms: u64) {
        self.0.lock().delay = (from_ms, to_ms);
    }

    /// Sets the delay of one direction. `None` restores the default.
    pub(crate) fn delay(&self, from: HostId, to: HostId, delay: Option<(u64, u64)>) {
        let mut state = self.0.lock();
        match delay {
            Some(delay) => state.delays.insert((from, to), delay),
            None => state.delays.remove(&(from, to)),
        };
    }

    /// Delivers nothing in one direction until [`heal`](Self::heal).
    pub(crate) fn stall(&self, from: HostId, to: HostId) {
        self.0.lock().stalled.insert((from, to));
    }

    /// Delivers nothing on the connections that `opener` opens to `acceptor` until [`heal`](Self::heal), as a stateful
    /// firewall would. Connections that `acceptor` opens still work.
    pub(crate) fn stall_opened_by(&self, opener: HostId, acceptor: HostId) {
        self.0.lock().stalled_openers.insert((opener, acceptor));
    }

    /// Sets whether new connections from peers to a host are refused, as if nothing listened there.
    pub(crate) fn set_refusing(&self, host: HostId, is_refusing: bool) {
        let refusing = &mut self.0.lock().refusing;
        if is_refusing {
            refusing.insert(host);
        } else {
            refusing.remove(&host);
        }
    }

    /// Resets all connections between two hosts and refuses new ones until [`heal`](Self::heal).
    pub(crate) fn cut(&self, one: HostId, other: HostId) {
        self.change(|state| {
            state.broken.insert((one.min(other), one.max(other)));
            state.reset(|pipe| pipe.is_between(one, other))
        });
    }

    /// Like [`cut`](Self::cut), but each host seems to have nothing listening, as behind a firewall that sends resets.
    pub(crate) fn reject(&self, one: HostId, other: HostId) {
        self.0.lock().rejecting.insert((one.min(other), one.max(other)));
        self.cut(one, other);
    }

    /// Resets all connections between two hosts. New connections still succeed.
    pub(crate) fn reset(&self, one: HostId, other: HostId) {
        self.change(|state| state.reset(|pipe| pipe.is_between(one, other)));
    }

    /// Resets all connections of a host and removes its listener, as when its process dies.
    pub(crate) fn reset_all(&self, host: HostId) {
        self.change(|state| {
            state.listeners.remove(&host);
            state.reset(|pipe| pipe.from == host || pipe.to == host)
        });
    }

    /// Restores a link in both directions. Stalled connections resume, but reset ones stay closed.
    pub(crate) fn heal(&self, one: HostId, other: HostId) {
        self.change(|state| {
            state.broken.remove(&(one.min(other), one.max(other)));
            state.rejecting.remove(&(one.min(other), one.max(other)));
            state.stalled.remove(&(one, other));
            state.stalled.remove(&(other, one));
            state.stalled_openers.remove(&(one, other));
            state.stalled_openers.remove(&(other, one));
            let healed = state.pipes.values_mut().filter(|pipe| pipe.is_between(one, other));
            healed.flat_map(Pipe::wakers).collect()
        });
    }

    /// Listens for peer connections on a host.
    pub(crate) fn listen(&self, host: HostId) -> Incoming {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        self.0.lock().listeners.insert(host, sender);
        Box::pin(ReceiverStream::new(receiver).map(Ok))
    }

    /// Returns the dialer of a host.
    pub(crate) fn dialer(&self, from: HostId) -> Dialer {
        Dialer { net: self.clone(), from }
    }

    /// Connects two hosts, and returns the local and the remote socket. Returns `None` if the link is cut.
    pub(crate) fn connect(&self, from: HostId, to: HostId) -> Option<(Socket, Socket)> {
        let mut state = self.0.lock();
        if state.broken.contains(&(from.min(to), from.max(to))) {
            return None;
        }
        let forward = state.pipe(from, to, (from, to));
        let back = state.pipe(to, from, (from, to));
        let near = Socket { remote: to, net: self.clone(), incoming: back, outgoing: forward };
        Some((near, Socket { remote: from, net: self.clone(), incoming: forward, outgoing: back }))
    }

    fn change(&self, change: impl FnOnce(&mut State) -> Wakers) {
        let wakers = change(&mut self.0.lock());
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl State {
    fn pipe(&mut self, from: HostId, to: HostId, opened: (HostId, HostId)) -> u64 {
        self.next_pipe += 1;
        let pipe = Pipe {
            from,
            to,
            opened,
            chunks: VecDeque::new(),
            bytes: 0,
            last_due: 0,
            state: PipeState::Open,
            reader: None,
            writer: None,
        };
        self.pipes.insert(self.next_pipe, pipe);
        self.next_pipe
    }

    fn reset(&mut self, predicate: impl Fn(&Pipe) -> bool) -> Wakers {
        let cut = self.pipes.values_mut().filter(|pipe| predicate(pipe));
        cut.flat_map(|pipe| {
            pipe.state = PipeState::Cut;
            pipe.chunks.clear();
            pipe.wakers()
        })
        .collect()
    }

    /// Schedules the delivery of a chunk. An empty one is EOF.
    fn send(&mut self, number: u64, bytes: Bytes) {
        let Some(pipe) = self.pipes.get_mut(&number) else { return };
        let (from, to) = self.delays.get(&(pipe.from, pipe.to)).copied().unwrap_or(self.delay);
        let due = (self.now_ms + self.rng.within(from..to)).max(pipe.last_due);
        for part in [&number.to_le_bytes(), &due.to_le_bytes(), &bytes[..]] {
            self.traffic.update(part);
        }
        pipe.last_due = due;
        pipe.bytes += bytes.len();
        pipe.chunks.push_back((due, bytes));
        self.due.push(Reverse((due, number)));
    }

    /// Returns whether data that was sent may not have arrived yet.
    fn has_data_in_flight(&self, pipe: &Pipe) -> bool {
        pipe.last_due > self.now_ms || self.is_stalled(pipe)
    }

    fn is_stalled(&self, pipe: &Pipe) -> bool {
        self.stalled.contains(&(pipe.from, pipe.to)) || self.stalled_openers.contains(&pipe.opened)
    }

    /// Returns whether a pipe has data to read, has none yet, or was reset.
    fn read_state(&mut self, number: u64) -> ReadState<'_> {
        let Some(pipe) = self.pipes.get_mut(&number) else {
            return ReadState::Failed(io::ErrorKind::ConnectionReset);
        };
        if self.stalled.contains(&(pipe.from, pipe.to)) || self.stalled_openers.contains(&pipe.opened) {
            return ReadState::Pending(pipe);
        }
        if pipe.state == PipeState::Cut {
            return ReadState::Failed(io::ErrorKind::ConnectionReset);
        }
        if pipe.chunks.front().is_some_and(|(due, _)| *due <= self.now_ms) {
            return ReadState::Bytes(pipe);
        }
        ReadState::Pending(pipe)
    }
}

enum ReadState<'a> {
    Bytes(&'a mut Pipe),
    Pending(&'a mut Pipe),
    Failed(io::ErrorKind),
}

impl Pipe {
    fn is_between(&self, one: HostId, other: HostId) -> bool {
        (self.from, self.to) == (one, other) || (self.from, self.to) == (other, one)
    }

    fn wakers(&mut self) -> Wakers {
        [self.reader.take(), self.writer.take()].into_iter().flatten().collect()
    }

    /// Takes up to `max_bytes` bytes of the first chunk. An empty result is EOF, which is never consumed.
    fn take(&mut self, max_bytes: usize) -> Bytes {
        let Some((_, chunk)) = self.chunks.front_mut() else { return Bytes::new() };
        let taken = chunk.split_to(max_bytes.min(chunk.len()));
        if chunk.is_empty() && !taken.is_empty() {
            self.chunks.pop_front();
        }
        self.bytes -= taken.len();
        taken
    }
}

impl Socket {
    /// Reads without blocking. Returns `None` if no data has arrived, and an empty buffer at EOF.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub(crate) fn try_read(&mut self, max_bytes: usize) -> io::Result<Option<Bytes>> {
        self.read_or_register(max_bytes, None)
    }

    /// Writes as much as fits, without blocking.
    ///
    /// # Errors
    /// Fails if the connection is broken, or with `WouldBlock` if the buffer is full.
    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_or_register(&[IoSlice::new(bytes)], None)
    }

    fn read_or_register(&self, max_bytes: usize, waker: Option<&Waker>) -> io::Result<Option<Bytes>> {
        let (result, writer) = {
            let mut state = self.net.0.lock();
            match state.read_state(self.incoming) {
                ReadState::Bytes(pipe) => (Ok(Some(pipe.take(max_bytes))), pipe.writer.take()),
                ReadState::Pending(pipe) => {
                    pipe.reader = waker.cloned();
                    (Ok(None), None)
                }
                ReadState::Failed(kind) => (Err(kind.into()), None),
            }
        };
        writer.into_iter().for_each(Waker::wake);
        result
    }

    fn is_writable(&self, waker: Option<&Waker>) -> io::Result<bool> {
        let mut state = self.net.0.lock();
        // As with TCP, a writer learns that the peer has closed only after all the peer's data has arrived.
        let is_close_in_flight =
            state.pipes.get(&self.incoming).is_some_and(|pipe| state.has_data_in_flight(pipe));
        let Some(pipe) = state.pipes.get_mut(&self.outgoing) else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        match pipe.state {
            PipeState::Open if pipe.bytes < PIPE_BYTES => Ok(true),
            PipeState::Open => {
                pipe.writer = waker.cloned();
                Ok(false)
            }
            PipeState::Cut => Err(io::ErrorKind::ConnectionReset.into()),
            PipeState::ReaderClosed if is_close_in_flight => Ok(true),
            PipeState::WriterClosed | PipeState::ReaderClosed => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn write_or_register(&self, slices: &[IoSlice<'_>], waker: Option<&Waker>) -> io::Result<usize> {
        if !self.is_writable(waker)? {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let mut bytes = BytesMut::new();
        for slice in slices {
            let capacity = PIPE_BYTES - bytes.len().min(PIPE_BYTES);
            bytes.extend_from_slice(slice.get(..capacity.min(slice.len())).unwrap_or_default());
        }
        let count = bytes.len();
        if count > 0 {
            self.net.0.lock().send(self.outgoing, bytes.freeze());
        }
        Ok(count)
    }

    /// Shuts down the write side. Data in flight is still delivered.
    fn shutdown_write(&self) {
        let mut state = self.net.0.lock();
        let open = state.pipes.get_mut(&self.outgoing).filter(|pipe| pipe.state == PipeState::Open);
        if let Some(pipe) = open {
            pipe.state = PipeState::WriterClosed;
            state.send(self.outgoing, Bytes::new());
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.shutdown_write();
        self.net.change(|state| {
            let Some(pipe) = state.pipes.get_mut(&self.incoming) else { return Wakers::new() };
            let writer_is_gone = pipe.state == PipeState::WriterClosed;
            if pipe.state != PipeState::Cut {
                pipe.state = PipeState::ReaderClosed;
            }
            let wakers = pipe.wakers();
            // The remaining socket needs only its own incoming pipe.
            if writer_is_gone || pipe.state == PipeState::Cut {
                state.pipes.remove(&self.incoming);
            }
            let unread = |pipe: &Pipe| matches!(pipe.state, PipeState::Cut | PipeState::ReaderClosed);
            if state.pipes.get(&self.outgoing).is_some_and(unread) {
                state.pipes.remove(&self.outgoing);
            }
            wakers
        });
    }
}

impl Link for Socket {
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.net.0.lock();
        match state.read_state(self.incoming) {
            // An error also makes the socket readable.
            ReadState::Bytes(_) | ReadState::Failed(_) => Poll::Ready(Ok(())),
            ReadState::Pending(pipe) => {
                pipe.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.is_writable(Some(context.waker())) {
            Ok(false) => Poll::Pending,
            Ok(true) | Err(_) => Poll::Ready(Ok(())),
        }
    }

    fn read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        let max_bytes = buffer.capacity() - buffer.len();
        let bytes = self.read_or_register(max_bytes, None)?.ok_or(io::ErrorKind::WouldBlock)?;
        buffer.extend_from_slice(&bytes);
        Ok(bytes.len())
    }

    fn write(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.write_or_register(slices, None)
    }

    fn is_read_closed(&self) -> bool {
        let state = self.net.0.lock();
        let has_ended = |pipe: &Pipe| match pipe.state {
            PipeState::Open => false,
            PipeState::Cut => !state.is_stalled(pipe),
            PipeState::WriterClosed | PipeState::ReaderClosed => !state.has_data_in_flight(pipe),
        };
        state.pipes.get(&self.incoming).is_none_or(has_ended)
    }

    fn finish(&mut self) -> io::Result<()> {
        self.shutdown_write();
        Ok(())
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.read_or_register(buf.remaining(), Some(cx.waker()))? {
            Some(bytes) => {
                buf.put_slice(bytes.chunk());
                Poll::Ready(Ok(()))
            }
            None => Poll::Pending,
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.write_or_register(&[IoSlice::new(buf)], Some(cx.waker())) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
            written => Poll::Ready(written),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shutdown_write();
        Poll::Ready(Ok(()))
    }
}

/// Implements [`Dial`] for one host. An address is a host ID in decimal.
pub(crate) struct Dialer {
    net: Net,
    from: HostId,
}

impl Dial for Dialer {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<PeerStream>> {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let connected = address.parse().map_err(|_| refused()).and_then(|to: HostId| {
            if self.net.0.lock().rejecting.contains(&(self.from.min(to), self.from.max(to))) {
                return Err(refused());
            }
            let ends = self.net.connect(self.from, to).ok_or(io::ErrorKind::HostUnreachable)?;
            let listener = {
                let state = self.net.0.lock();
                state.listeners.get(&to).filter(|_| !state.refusing.contains(&to)).cloned()
            };
            Ok((ends, listener.ok_or_else(refused)?))
        });
        Box::pin(async move {
            let ((near, far), listener) = connected?;
            listener.send(PeerStream::new(far)).await.map_err(|_| refused())?;
            Ok(PeerStream::new(near))
        })
    }
}
