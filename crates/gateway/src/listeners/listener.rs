//! The accept loop of one listen address, with its connection limit and backoff after errors.
//!
//! It owns the connection tasks of its address and shuts them down. It is independent of the protocol. Start at
//! [`Listener::run`].
//!
//! It also estimates how long each connection has waited to be accepted. `docs/internals/connection-order.md`
//! explains how that orders the connections of a client.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::{SemaphorePermit, watch};
use tokio::task::{JoinSet, consume_budget, unconstrained};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};
use zwerm_cluster::{CLAIM_HISTORY_MS, LATE_CLAIM_MS};
use zwerm_runtime::{Backoff, MemoryBudget, MemoryShare};
use zwerm_transport::{Accept, Bind, Peer, SocketFile};

use super::accept_gate::AcceptGate;
use super::run_queue::RunQueue;
use crate::Counters;
use crate::event_log::{Client, ClientEventLog};
use crate::limits::admission::Admission;

/// The backoff after an accept error, such as too many open files.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// `ENFILE` and `EMFILE`: the system or the process is out of file descriptors.
const OUT_OF_DESCRIPTORS: [i32; 2] = [23, 24];

/// The longest wait in the accept queue that is assumed. A queue that is never empty under load still moves.
const MAX_QUEUE_WAIT: Duration = Duration::from_secs(10);
const _: () = assert!(
    MAX_QUEUE_WAIT.as_millis() > Duration::from_millis(LATE_CLAIM_MS).as_millis(),
    "a CONNECT that was abandoned in the accept queue could count as prompt, however long it waited"
);
const _: () = assert!(
    MAX_QUEUE_WAIT.as_millis() < Duration::from_millis(CLAIM_HISTORY_MS).as_millis(),
    "a backlog could date a CONNECT before its shard's history, where other clients make it stale"
);

/// The memory that is counted for a connection: its task, its socket in the kernel and its smallest buffers.
const CONNECTION_BYTES: usize = 10 << 10;
/// The same with TLS or WebSocket.
const LAYERED_CONNECTION_BYTES: usize = 24 << 10;

/// The listener for one address.
#[derive(Debug)]
pub(crate) struct Listener<A> {
    /// The socket, or `None` while the listener is closed.
    socket: Option<A>,
    /// Held while there is no socket, for [`AcceptGate::wait_listening`].
    unbound: Option<watch::Receiver<()>>,
    bind: Bind,
    options: AcceptOptions,
    counters: Arc<Counters>,
}

/// The settings for accepting connections.
#[derive(Debug, Clone)]
pub(crate) struct AcceptOptions {
    /// The maximum number of open connections.
    pub(crate) max_connections: usize,
    /// The file permissions of a Unix socket.
    pub(crate) socket_file: SocketFile,
    /// How long connections may take to close at shutdown.
    pub(crate) drain_timeout: Duration,
    pub(crate) gate: AcceptGate,
    /// The accept rate limit and the file descriptor budget.
    pub(crate) admission: Arc<Admission>,
    pub(crate) event_log: Arc<ClientEventLog>,
    pub(crate) memory: MemoryBudget,
    /// Whether connections use TLS or WebSocket.
    pub(crate) is_layered: bool,
}

impl AcceptOptions {
    fn connection_bytes(&self) -> usize {
        if self.is_layered { LAYERED_CONNECTION_BYTES } else { CONNECTION_BYTES }
    }

    /// A container is charged for its socket buffers, which can otherwise take megabytes for each slow reader.
    fn limit_unsent(&self, socket: &impl Accept) {
        if let Ok(bytes) = u32::try_from(self.memory.share(MemoryShare::SendBuffer)) {
            socket.limit_unsent(bytes);
        }
    }
}

impl<A: Accept> Listener<A> {
    /// Creates a listener. `bind` is the bound address, with the actual port.
    pub(crate) fn new(socket: A, bind: Bind, options: AcceptOptions, counters: Arc<Counters>) -> Self {
        options.limit_unsent(&socket);
        Self { socket: Some(socket), unbound: None, bind, options, counters }
    }

    /// Accepts connections and spawns a task for each, until `stop` is cancelled. It then waits for them to close, and
    /// aborts those that take too long. It does not listen while the gateway is closed to clients.
    ///
    /// `serve` is told for how long a connection may have waited in the accept queue, which the kernel does not report. A
    /// CONNECT that its client has given up meanwhile must not count as newer than the client's next connection (P9).
    pub(crate) async fn run<F>(
        mut self,
        serve: impl Fn(A::Stream, Peer, Duration, CancellationToken) -> F,
        stop: CancellationToken,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut run_queue = RunQueue::start(Arc::clone(&self.counters));
        let mut connections = JoinSet::new();
        let mut backoff = BACKOFF;
        let mut closed = self.options.gate.closed.subscribe();
        let mut queued_since = None;
        loop {
            let is_closed = {
                // The borrow keeps the gate from opening before this listener counts as unbound.
                let reason = closed.borrow_and_update();
                if reason.is_some() {
                    self.unbound.get_or_insert_with(|| self.options.gate.unbound.subscribe());
                }
                reason.is_some()
            };
            self.sync_socket(is_closed);
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Ok(()) = closed.changed() => {}
                // A panic ends only its connection. The panic hook has logged and counted it.
                Some(_) = connections.join_next(), if !connections.is_empty() => {
                    self.options.admission.descriptors.release();
                    self.options.memory.remove_connection(self.options.connection_bytes());
                }
                accepted = self.accept(&mut queued_since), if !is_closed => match accepted {
                    Ok((stream, peer, permit)) => {
                        backoff.reset();
                        // This connection arrived after the queue was last empty, which bounds its wait.
                        let waited = queued_since.get_or_insert_with(Instant::now).elapsed().min(MAX_QUEUE_WAIT);
                        self.options.admission.record_accept();
                        if self.admits(&stream, &peer, connections.len()) {
                            if let Some(permit) = permit {
                                permit.forget();
                            }
                            // Each connection gets a child token, to avoid contention on the lock of a shared one.
                            run_queue.spawn(&mut connections, serve(stream, peer, waited, stop.child_token()));
                        }
                        run_queue.pace_accepts().await;
                    }
                    Err(error) => self.back_off(&error, &mut backoff).await,
                },
            }
        }
        let Self { socket, options, .. } = self;
        drop(socket);
        drain(&mut connections, options.drain_timeout).await;
    }

    /// Closes or reopens the socket to match `is_closed`.
    fn sync_socket(&mut self, is_closed: bool) {
        if is_closed {
            if self.socket.take().is_some() {
                info!(address = %self.bind, "stopped listening for MQTT clients");
            }
        } else if self.socket.is_none() {
            match A::open(&self.bind, self.options.socket_file) {
                Ok(socket) => {
                    info!(address = %self.bind, "listening for MQTT clients again");
                    self.options.limit_unsent(&socket);
                    self.socket = Some(socket);
                    self.unbound = None;
                }
                Err(error) => {
                    error!(address = %self.bind, %error, "failed to listen for MQTT clients; retrying")
                }
            }
        }
    }

    /// Waits for a file descriptor and the rate limit, and then accepts a connection. Cancel safe.
    ///
    /// `queued_since` is cleared if the socket's queue is empty.
    async fn accept(
        &self,
        queued_since: &mut Option<Instant>,
    ) -> io::Result<(A::Stream, Peer, Option<SemaphorePermit<'_>>)> {
        let permit = self.options.admission.descriptors.acquire(&self.counters).await;
        self.options.admission.pace(&self.counters).await;
        consume_budget().await;
        // There is none if reopening it failed.
        let socket = self.socket.as_ref().ok_or(io::ErrorKind::AddrNotAvailable)?;
        let mut accepting = pin!(socket.accept());
        // Tokio would otherwise report a queue as empty in order to make this task yield.
        let (stream, peer) = match unconstrained(accepting.as_mut()).now_or_never() {
            Some(accepted) => accepted?,
            None => {
                // The next connection is accepted as it arrives, so it has not waited.
                *queued_since = None;
                accepting.await?
            }
        };
        Ok((stream, peer, permit))
    }

    fn admits(&self, stream: &A::Stream, peer: &Peer, open: usize) -> bool {
        if open >= self.options.max_connections {
            self.counters.connections_refused_total.increment();
            let reason =
                format!("{} has reached max_connections ({})", self.bind, self.options.max_connections);
            self.options.event_log.log(Client { id: "", peer }, "client rejected", &reason);
            return false;
        }
        if let Err(error) = A::prepare(stream) {
            debug!(%peer, %error, "failed to set socket options; closing the connection");
            return false;
        }
        if !self.options.memory.try_add_connection(self.options.connection_bytes()) {
            self.counters.connections_refused_total.increment();
            let reason = "this node has no memory for more connections (limits.memory)";
            self.options.event_log.log(Client { id: "", peer }, "client rejected", &reason);
            return false;
        }
        self.counters.connections_total.increment();
        true
    }

    /// Backs off after an accept error. An error that concerns only one connection needs no
    /// delay, but a systemic one, such as running out of file descriptors, does.
    async fn back_off(&self, error: &io::Error, backoff: &mut Backoff) {
        self.counters.accept_errors_total.increment();
        if concerns_one_connection(error.kind()) {
            return;
        }
        let pause = backoff.next_delay();
        if error.raw_os_error().is_some_and(|code| OUT_OF_DESCRIPTORS.contains(&code)) {
            self.options
                .admission
                .descriptors
                .warn("the system has no file descriptor left for another connection");
        } else {
            warn!(%error, ?pause, "failed to accept a connection; backing off");
        }
        tokio::time::sleep(pause).await;
    }
}

fn concerns_one_connection(kind: io::ErrorKind) -> bool {
    use io::ErrorKind as Kind;
    matches!(kind, Kind::ConnectionAborted | Kind::ConnectionReset | Kind::Interrupted)
}

async fn drain(connections: &mut JoinSet<()>, within: Duration) {
    let all_ended = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(within, all_ended).await.is_err() {
        warn!(left = connections.len(), "aborting connections that did not close in time");
        connections.shutdown().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use std::net::SocketAddr;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::mpsc;
    use tokio::task::JoinHandle;
    use zwerm_wire::ReasonCode;

    const LOOPBACK: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

    struct Running {
        address: SocketAddr,
        counters: Arc<Counters>,
        gate: AcceptGate,
        stop: CancellationToken,
        task: JoinHandle<()>,
    }

    fn start<F>(
        max_connections: usize,
        serve: impl Fn(TcpStream, Peer, CancellationToken) -> F + Send + Sync + 'static,
    ) -> Running
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let counters = Arc::new(Counters::default());
        let gate = AcceptGate::default();
        let drain_timeout = Duration::from_millis(100);
        let admission = Arc::new(Admission::new(&crate::Config::default()));
        let socket_file = SocketFile::default();
        let event_log = Arc::default();
        let options = AcceptOptions {
            memory: MemoryBudget::default(),
            is_layered: false,
            max_connections,
            socket_file,
            drain_timeout,
            gate: gate.clone(),
            admission,
            event_log,
        };
        let socket = TcpListener::open(&LOOPBACK.into(), socket_file).unwrap();
        let address = socket.local_addr().unwrap();
        let stop = CancellationToken::new();
        let listener = Listener::new(socket, address.into(), options, Arc::clone(&counters));
        let task =
            tokio::spawn(listener.run(move |stream, peer, _, stop| serve(stream, peer, stop), stop.clone()));
        Running { address, counters, gate, stop, task }
    }

    /// Sends one byte, and then waits until the client closes or the server stops.
    async fn greet(mut stream: TcpStream, _: Peer, stop: CancellationToken) {
        stream.write_all(b"!").await.unwrap();
        let mut end = [0];
        tokio::select! {
            () = stop.cancelled() => {}
            _ = stream.read(&mut end) => {}
        }
    }

    async fn greeted(address: SocketAddr) -> (TcpStream, bool) {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let greeted = stream.read_u8().await.is_ok();
        (stream, greeted)
    }

    #[tokio::test]
    async fn connections_over_the_limit_are_closed_and_counted() {
        let running = start(1, greet);
        let (first, was_greeted) = greeted(running.address).await;
        assert!(was_greeted);
        assert!(!greeted(running.address).await.1);
        assert_eq!(running.counters.connections_refused_total.get(), 1);
        drop(first);
        // The slot is freed as soon as the first connection's task has finished.
        while !greeted(running.address).await.1 {}
        assert_eq!(running.counters.connections_total.get(), 2);
    }

    #[tokio::test]
    async fn stopping_ends_the_connections_and_frees_the_address() {
        let running = start(10, greet);
        let (mut stream, _) = greeted(running.address).await;
        running.stop.cancel();
        running.task.await.unwrap();
        assert!(stream.read_u8().await.is_err());
        assert!(TcpStream::connect(running.address).await.is_err());
    }

    #[tokio::test]
    async fn closed_gate_stops_accepts_and_keeps_connections() {
        let running = start(10, greet);
        let (mut stays, was_greeted) = greeted(running.address).await;
        assert!(was_greeted);
        for _ in 0..2 {
            running.gate.close(ReasonCode::UseAnotherServer);
            // Connections may still succeed until the listener notices the close.
            while TcpStream::connect(running.address).await.is_ok() {}
            running.gate.open();
            running.gate.wait_listening().await;
            assert!(greeted(running.address).await.1);
        }
        running.stop.cancel();
        assert!(stays.read_u8().await.is_err(), "expected EOF and no data");
        running.task.await.unwrap();
    }

    #[tokio::test]
    async fn rebind_is_retried_until_the_address_is_free() {
        let running = start(10, greet);
        running.gate.close(ReasonCode::UseAnotherServer);
        while TcpStream::connect(running.address).await.is_ok() {}
        let taken = std::net::TcpListener::bind(running.address).unwrap();
        running.gate.open();
        while running.counters.accept_errors_total.get() == 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(running.gate.wait_listening().now_or_never(), None);
        drop(taken);
        running.gate.wait_listening().await;
        assert!(greeted(running.address).await.1);
        running.stop.cancel();
        running.task.await.unwrap();
    }

    #[tokio::test]
    async fn connections_are_aborted_after_the_drain_timeout() {
        let (started, mut has_started) = mpsc::channel(1);
        let running = start(10, move |stream, _, _| {
            let started = started.clone();
            async move {
                started.send(()).await.unwrap();
                let _open = stream;
                pending().await
            }
        });
        let mut stream = TcpStream::connect(running.address).await.unwrap();
        has_started.recv().await.unwrap();
        running.stop.cancel();
        running.task.await.unwrap();
        assert!(stream.read_u8().await.is_err());
    }

    #[tokio::test]
    async fn a_panic_ends_only_its_connection() {
        let running = start(10, |mut stream, peer, stop| async move {
            assert_eq!(stream.read_u8().await.unwrap(), b'?', "on purpose");
            greet(stream, peer, stop).await;
        });
        for (request, answer) in [(b'x', None), (b'?', Some(b'!'))] {
            let mut stream = TcpStream::connect(running.address).await.unwrap();
            stream.write_u8(request).await.unwrap();
            assert_eq!(stream.read_u8().await.ok(), answer);
        }
        running.stop.cancel();
        running.task.await.unwrap();
    }

    #[test]
    fn only_per_connection_errors_skip_the_backoff() {
        assert!(concerns_one_connection(io::ErrorKind::ConnectionAborted));
        let too_many_files = io::Error::from_raw_os_error(24);
        assert!(!concerns_one_connection(too_many_files.kind()));
    }
}
