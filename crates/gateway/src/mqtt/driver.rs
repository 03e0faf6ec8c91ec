//! The event loop of an MQTT connection. One task joins the link, the session and the broker, and is the link's only
//! writer.
//!
//! Each turn does a bounded amount of non-blocking work: inbound packets (`intake`), deliveries (`delivery`),
//! acknowledgments, and then one write. The loop then waits for an event that allows more progress. It applies
//! backpressure by not reading while there is no capacity for the client's packets or their replies. Start at
//! [`Connections::serve`].

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;
use zwerm_authn::Scram;
use zwerm_broker::{Attachment, Detach, EventCause};
use zwerm_runtime::MemoryBudget;
use zwerm_session::{Cause, Ending, Input, Outputs, Session};
use zwerm_transport::{Link, Output, Peer, linger};
use zwerm_wire::{Connect, Decoder, ReasonCode, Role};

use super::closing::{Closing, disconnect_reason, wait_flushed};
use super::cold_state::ColdState;
use super::leased_input::LeasedInput;
use super::notes::LogState;
use super::reception::Reception;
use super::stall::Stall;
use crate::Counters;
use crate::connections::{Connections, Shared};
use crate::counters::LocalCounts;
use crate::extension::Extension;

/// The number of pending SUBSCRIBE and UNSUBSCRIBE packets at which reading pauses.
const MAX_PENDING_RESPONSES: usize = 16;

/// How long a closing connection waits for its client's packets to take effect. It is longer than the time it takes to
/// suspend a node, and shorter than the default time to declare it down, which would publish the client's will.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

thread_local! {
    /// An output buffer that the sessions of a thread borrow in turn.
    static OUTPUTS: Cell<Outputs> = Cell::default();
}

/// Pending responses from the broker.
pub(super) type PendingResponses = FuturesUnordered<BoxFuture<'static, Input>>;

/// A guard that decrements the gauge of open connections when dropped.
struct ConnectionGuard(Arc<Counters>);

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.connections_current.decrement();
    }
}

impl<E: Extension> Connections<E> {
    /// Serves one connection until it closes, which happens soon after `stop` is cancelled. A user name that `peer` has
    /// proved overrides the one in CONNECT. Dropping the future aborts the connection, and the broker treats that as a
    /// lost link.
    pub fn serve<L: Link, P: Into<Peer>>(
        &self,
        link: L,
        peer: P,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> + use<E, L, P> {
        self.serve_queued(link, peer.into(), Duration::ZERO, stop)
    }

    /// Like [`serve`](Self::serve), for a connection whose CONNECT may have `waited` in the accept queue or behind a TLS handshake.
    pub(crate) fn serve_queued<L: Link>(
        &self,
        link: L,
        peer: Peer,
        waited: Duration,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> + use<E, L> {
        let shared = Arc::clone(&self.0);
        shared.counters.connections_current.increment();
        let open = ConnectionGuard(Arc::clone(&shared.counters));
        // Box the driver before the future is created. A future is as large as its largest state and keeps space for
        // everything it captures, even while the connection is idle.
        let mut driver = Box::new(Driver::new(link, peer, waited, shared));
        async move {
            let _open = open;
            driver.serve(stop).await;
            Box::pin(driver.shut_down()).await;
        }
    }
}

/// The state of one MQTT connection.
pub(super) struct Driver<L, E: Extension> {
    pub(super) link: L,
    pub(super) peer: Peer,
    pub(super) shared: Arc<Shared<E>>,
    pub(super) session: Session,
    pub(super) decoder: Decoder,
    pub(super) input: LeasedInput,
    pub(super) output: Output,
    pub(super) attachment: Option<Attachment>,
    pub(super) cold: Option<Box<ColdState<E::Sequencer>>>,
    /// Enhanced authentication that is in progress, or has succeeded for a client that is not logged in yet.
    pub(super) exchange: Option<Box<Scram>>,
    /// Logging state for a client that is not attached yet or has already been logged. Boxed because both are rare.
    pub(super) log_state: Option<Box<LogState>>,
    /// A CONNECT that has not been passed to the broker yet.
    pub(super) connect: Option<Box<Connect>>,
    /// Whether the broker has no capacity for another message. Reading pauses until it has.
    pub(super) busy: bool,
    /// Pending responses to SUBSCRIBE and UNSUBSCRIBE, or `None` if there are none.
    pub(super) responses: Option<Box<PendingResponses>>,
    pub(super) counts: LocalCounts,
    /// Whether `input` may hold a complete packet.
    pub(super) backlog: bool,
    /// Whether the link may have bytes to read.
    pub(super) readable: bool,
    /// Whether the mailbox may have deliveries.
    pub(super) has_deliveries: bool,
    /// The pending close, if any. Boxed because it is needed only once.
    pub(super) closing: Option<Box<Closing>>,
    /// For how long the CONNECT may have waited in the accept queue or behind a TLS handshake.
    pub(super) waited_ms: u16,
}

/// The event that ended a wait.
enum Wake {
    Stop,
    Readable,
    Writable,
    Broker,
    Response(Input),
    Deadline,
    Broken(io::Error),
}

/// The timer for the session's deadline. Most packets only postpone the deadline, so the timer is left alone and
/// rearmed when it fires early, which is far less frequent.
struct DeadlineTimer<'a> {
    sleep: Pin<&'a mut Sleep>,
    armed: Option<Instant>,
}

impl DeadlineTimer<'_> {
    fn arm(&mut self, deadline: Option<Instant>) {
        let Some(at) = deadline else { return };
        if self.armed.is_none_or(|armed| at < armed) {
            self.sleep.as_mut().reset(at);
            self.armed = Some(at);
        }
    }
}

impl<L: Link, E: Extension> Driver<L, E> {
    fn new(link: L, peer: Peer, waited: Duration, shared: Arc<Shared<E>>) -> Self {
        let config = &shared.config;
        let session = Session::new(Arc::clone(&shared.limits), Instant::now().into_std());
        let decoder = Decoder::new(Role::Server, config.limits.max_packet_size)
            .strict_utf8(config.strict_utf8)
            .max_items(shared.memory.max_packet_items());
        Self {
            link,
            peer,
            session,
            decoder,
            shared,
            input: LeasedInput::default(),
            output: Output::default(),
            attachment: None,
            cold: None,
            exchange: None,
            log_state: None,
            connect: None,
            busy: false,
            responses: None,
            counts: LocalCounts::default(),
            backlog: false,
            readable: false,
            has_deliveries: false,
            closing: None,
            waited_ms: u16::try_from(waited.as_millis()).unwrap_or(u16::MAX),
        }
    }

    async fn serve(&mut self, stop: CancellationToken) {
        // One poll registers this task, whose waker never changes. Each further poll would take two more locks than asking
        // the token does.
        let mut registration = pin!(stop.cancelled());
        poll_fn(move |context| Poll::Ready(registration.as_mut().poll(context).is_ready())).await;
        let sleep = pin!(sleep_until(Instant::now()));
        let mut timer = DeadlineTimer { sleep, armed: None };
        loop {
            self.turn(Instant::now());
            if self.session.is_closed() {
                return;
            }
            if let Some(connect) = self.connect.take() {
                Box::pin(self.attach(connect)).await;
                self.close_if_revoked();
            } else if self.has_work() {
                tokio::task::yield_now().await;
                // A client that keeps sending never lets this task wait for `stop`.
                self.close_if_revoked();
            } else {
                let deadline = self.session.deadline().map(|(at, _)| at.into());
                let deadlines = [deadline, self.throttled_until(), self.stall().map(|stall| stall.retry_at)];
                timer.arm(self.close_deadline().or(deadlines.into_iter().flatten().min()));
                if let Some(reception) = self.reception() {
                    timer.arm(Some(reception.deadline()));
                }
                let wake = self.wait(&mut timer, &stop).await;
                self.handle_wake(wake, &mut timer);
            }
        }
    }

    /// Does all work that is possible without waiting, and then writes once.
    fn turn(&mut self, now: Instant) {
        self.input.forget_lease();
        self.session.lend_outputs(OUTPUTS.take());
        self.handle_kick(now);
        self.send_deferred(now);
        self.retry_request(now);
        if let Some(cold) = &mut self.cold {
            cold.rates.iter_mut().for_each(|rates| rates.clear_expired(now));
            self.check_reception(now);
        }
        let in_flight = self.session.inflight();
        self.take_packets(now);
        let acknowledged = in_flight.saturating_sub(self.session.inflight());
        self.take_deliveries(now);
        // This follows the deliveries, because those that cannot be sent are acknowledged.
        self.take_results(now);
        if self.shared.memory.evicts(|| (self.readable && self.is_backpressured()) || self.stall().is_some())
        {
            self.disconnect_for_memory("socket buffers fill the container's memory (limits.memory)", now);
        }
        self.finish_close(now);
        self.write(now);
        self.report_turn(acknowledged as u64);
        self.input.forget_lease();
        self.counts.flush(&self.shared.counters);
        OUTPUTS.set(self.session.reclaim_outputs());
    }

    /// Returns whether the last turn left work that can be done without waiting.
    fn has_work(&self) -> bool {
        let has_input = self.may_read() && (self.backlog || self.readable);
        has_input || (self.may_deliver() && self.has_deliveries) || self.is_ready_to_close()
    }

    /// Returns whether there is capacity for more packets from the client.
    pub(super) fn may_read(&self) -> bool {
        let ready = !self.session.is_closed() && !self.session.is_attaching() && self.accepts_input();
        let has_capacity =
            self.stall().is_none_or(|stall| stall.reply_bytes < self.shared.config.write_buffer_bytes);
        ready && !self.is_backpressured() && has_capacity
    }

    fn stall(&self) -> Option<&Stall> {
        self.cold.as_ref()?.stall.as_ref()
    }

    /// Restarts the keep alive. Before CONNACK nothing extends the client's time.
    pub(super) fn record_activity(&mut self, now: Instant) {
        if self.session.is_open() {
            self.session.handle(Input::Alive, now.into_std());
        }
    }

    /// Returns whether the broker is applying backpressure, in which case the client's silence must not time it out.
    fn is_backpressured(&self) -> bool {
        self.busy
            || self.throttled_until().is_some()
            || matches!(self.reception(), Some(Reception::Waiting { .. }))
            || self.responses.as_ref().is_some_and(|responses| responses.len() >= MAX_PENDING_RESPONSES)
            || self.session.pending() >= self.shared.config.max_pending
    }

    /// Returns the time until which the rate limit pauses reading. A closing connection is read without delay.
    fn throttled_until(&self) -> Option<Instant> {
        let held_until = self.cold.as_ref()?.rates.as_ref()?.throttled_until();
        held_until.filter(|_| self.closing.is_none())
    }

    /// Returns whether there is capacity for deliveries. QoS 0 also waits for a full window, to preserve order. A
    /// deferred PUBREL has freed a slot of the window that the client still occupies.
    pub(super) fn may_deliver(&self) -> bool {
        self.session.window() > 0 && self.has_capacity() && self.closing.is_none() && !self.has_deferred()
    }

    pub(super) fn has_capacity(&self) -> bool {
        let buffered = self.output.len();
        buffered < self.shared.config.write_buffer_bytes
            && (buffered < MemoryBudget::MIN_BUFFER || !self.shared.memory.is_low())
    }

    pub(super) fn feed(&mut self, input: Input, now: Instant) {
        self.session.handle(input, now.into_std());
        self.run_outputs(now);
    }

    /// Disconnects the client if its certificate has been revoked, which also cancels the stop token.
    fn close_if_revoked(&mut self) {
        if let Some(revocation) = self.peer.revocation().cloned() {
            self.log_event("client disconnected by the broker", EventCause::CertificateRevoked, &revocation);
            self.feed(Input::Kicked(ReasonCode::NotAuthorized), Instant::now());
        }
    }

    fn handle_kick(&mut self, now: Instant) {
        match self.attachment.as_ref().and_then(Attachment::kicked) {
            Some(ReasonCode::SessionTakenOver) => {
                self.close_for_takeover(Input::Kicked(ReasonCode::SessionTakenOver), now)
            }
            Some(reason) => self.close_for(reason, now),
            None => {}
        }
    }

    fn write(&mut self, now: Instant) {
        let stall = self.cold.as_mut().and_then(|cold| cold.stall.take());
        if !self.can_write() {
            self.output = Output::default();
            return;
        }
        if self.link.has_buffered_output() {
            self.flush(now);
        }
        if !self.output.is_empty() {
            match self.output.write(&mut self.link) {
                Ok(written) => {
                    LocalCounts::add(&mut self.counts.bytes_sent, written);
                    // Only the client can have made room in a link that was full. Other writes just fill the kernel's buffer.
                    if stall.is_some() && written > 0 {
                        self.record_activity(now);
                        self.attachment.iter().for_each(Attachment::record_progress);
                    }
                }
                Err(error) => return self.handle_broken_link(&error, now),
            }
        }
        if !self.output.is_empty() || self.link.has_buffered_output() {
            if self.shared.memory.is_low() {
                self.output.shrink();
            }
            let stall = Stall::after_write(stall.filter(|_| !self.has_capacity()), now);
            self.cold.get_or_insert_default().stall = Some(stall);
        }
    }

    /// Flushes the link's internal buffer.
    fn flush(&mut self, now: Instant) {
        match self.link.flush() {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => self.handle_broken_link(&error, now),
            _ => {}
        }
    }

    async fn wait(&mut self, timer: &mut DeadlineTimer<'_>, stop: &CancellationToken) -> Wake {
        let holds = !self.output.is_empty() || self.link.has_buffered_output();
        let reading = self.may_read();
        let writing = holds && self.can_write();
        let may_stop = !self.finishes_exchanges();
        let link = &self.link;
        let responses = &mut self.responses;
        let attachment = self.attachment.as_ref();
        let awaits_response = responses.is_some();
        tokio::select! {
            biased;
            () = poll_fn(|_| if stop.is_cancelled() { Poll::Ready(()) } else { Poll::Pending }), if may_stop => Wake::Stop,
            result = poll_fn(|context| link.poll_readable(context)), if reading => {
                result.map_or_else(Wake::Broken, |()| Wake::Readable)
            }
            result = poll_fn(|context| link.poll_writable(context)), if writing => {
                result.map_or_else(Wake::Broken, |()| Wake::Writable)
            }
            Some(()) = OptionFuture::from(attachment.map(Attachment::wait)) => Wake::Broker,
            response = next_response(responses), if awaits_response => Wake::Response(response),
            () = timer.sleep.as_mut(), if timer.armed.is_some() => Wake::Deadline,
        }
    }

    fn handle_wake(&mut self, wake: Wake, timer: &mut DeadlineTimer<'_>) {
        let now = Instant::now();
        match wake {
            Wake::Stop if self.peer.revocation().is_some() => self.close_if_revoked(),
            Wake::Stop => self.close_for(ReasonCode::ServerShuttingDown, now),
            Wake::Readable => self.readable = true,
            Wake::Broker => self.has_deliveries = true,
            Wake::Writable => {}
            Wake::Response(Input::Tick) => self.tick(now),
            Wake::Response(response) => self.feed(response, now),
            Wake::Deadline => {
                timer.armed = None;
                if self.closing.is_some() {
                    return;
                }
                self.tick(now);
            }
            Wake::Broken(error) => self.handle_broken_link(&error, now),
        }
    }

    /// Lets the session check its deadline.
    fn tick(&mut self, now: Instant) {
        if self.is_backpressured() {
            self.record_activity(now);
        } else if self.session.deadline().is_some_and(|(at, _)| at <= now.into_std()) {
            self.extend_keep_alive(now);
        }
        self.feed(Input::Tick, now);
    }

    /// Extends the keep alive by the time in which this node could not serve the client, whose packets may still be unread.
    fn extend_keep_alive(&mut self, now: Instant) {
        let Some(attachment) = &self.attachment else { return };
        let last_activity = Instant::from_std(self.session.last_activity());
        let extended_at = self.cold.as_ref().and_then(|cold| cold.extended_at);
        let lost = attachment.lost_time(extended_at.map_or(last_activity, |at| at.max(last_activity)));
        if !lost.is_zero() {
            self.cold.get_or_insert_default().extended_at = Some(now);
            self.record_activity(now.min(last_activity + lost));
        }
    }

    /// Releases the client ID and closes the link concurrently. After a DISCONNECT, the link closes only when the
    /// release is committed or times out. A prompt close therefore means that the will does not fire, even if this node
    /// fails. A late one does not, and neither does a crash, which looks the same to the client.
    async fn shut_down(mut self) {
        let unknown = Ending { fire_will: true, session_expiry: None, cause: Cause::LinkClosed };
        let mut ending = self.session.ending().unwrap_or(unknown);
        ending.fire_will &= !self.cold.as_ref().is_some_and(|cold| cold.discards_will);
        let cause = ending.cause;
        debug!(peer = %self.peer, ?cause, "connection closed");
        self.log_close(ending);
        self.shared.counters.record_close(cause);
        let attachment = self.attachment;
        let cold = self.cold;
        let mut responses = self.responses;
        let close_timeout = self.shared.config.close_timeout;
        let (released, is_released) = oneshot::channel();
        let detach = async {
            if let Some(mut attachment) = attachment {
                attachment.mark_closing();
                // Anything that is lost on timeout was never acknowledged.
                drop(timeout(FLUSH_TIMEOUT, wait_flushed(&mut attachment, &mut responses)).await);
                attachment.wait_accepted().await;
                if let Some(shares) = cold.and_then(|cold| cold.unacked_shared) {
                    attachment.return_unacknowledged(shares.into_deliveries());
                }
                let Ending { fire_will, session_expiry, .. } = ending;
                let reason = disconnect_reason(cause);
                Box::pin(attachment.detach(Detach { fire_will, session_expiry, will_payload: None, reason }))
                    .await;
            }
            let _ = released.send(());
        };
        let last_words = flush_and_close(self.link, self.output, cause);
        let close = async {
            if matches!(cause, Cause::Disconnected(_)) {
                let _ = timeout(close_timeout, is_released).await;
            }
            // Output that is not written in time is dropped. The client can reconnect.
            let _ = timeout(close_timeout, last_words).await;
        };
        tokio::join!(detach, close);
    }
}

/// Returns the next response from the broker, or waits forever if none is pending. Cancel safe.
pub(super) fn next_response(responses: &mut Option<Box<PendingResponses>>) -> impl Future<Output = Input> {
    // Every idle connection holds this future, which is smaller than that of an `async fn`.
    poll_fn(move |context| {
        let Some(waiting) = responses.as_mut() else { return Poll::Pending };
        let Poll::Ready(Some(response)) = waiting.poll_next_unpin(context) else { return Poll::Pending };
        if waiting.is_empty() {
            *responses = None;
        }
        Poll::Ready(response)
    })
}

/// Writes the remaining output and closes the link.
async fn flush_and_close(mut link: impl Link, mut output: Output, cause: Cause) {
    if cause == Cause::LinkClosed || linger::write_all(&mut link, &mut output).await.is_err() {
        return;
    }
    let half_closed = linger::finish(&mut link).await;
    // After a DISCONNECT, linger only if the transport has a closing handshake.
    let should_linger = link.has_close_handshake() || !matches!(cause, Cause::Disconnected(_));
    if half_closed.is_ok() && should_linger {
        linger::drain_to_eof(link).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpStream;
    use zwerm_wire::Publish;

    use crate::extension::{HttpHandler, PublishSequencer};

    /// An extension without values. A connection only points to its extension's state, so its size is the same for all of them.
    #[derive(Debug, Clone)]
    enum NoExtension {}

    impl Extension for NoExtension {
        type Sequencer = Self;

        fn needs_sequencer(&self, _: &Publish) -> bool {
            match *self {}
        }

        fn sequencer(&self) -> Self {
            match *self {}
        }

        fn http_handler(listener: &Connections<Self>, _: bool) -> Option<Arc<dyn HttpHandler<Self>>> {
            match listener.0.extension {}
        }

        async fn run(connections: Connections<Self>, _: CancellationToken) {
            match connections.0.extension {}
        }
    }

    impl PublishSequencer for NoExtension {
        fn prepare(
            &mut self,
            _: &mut Publish,
            _: &mut Attachment,
            _: Instant,
        ) -> Option<BoxFuture<'static, ()>> {
            match *self {}
        }

        fn answer(&mut self, _: &mut Attachment, _: Instant) {
            match *self {}
        }
    }

    /// Returns the size in bytes of the future that serves a connection.
    fn task<R>(
        _serve: impl FnOnce(&Connections<NoExtension>, TcpStream, Peer, CancellationToken) -> R,
    ) -> usize {
        size_of::<R>()
    }

    #[test]
    fn an_idle_connection_is_small() {
        // The allocator has size classes of 448, 512 and 640 bytes.
        let task = task(Connections::serve::<TcpStream, Peer>);
        let driver = size_of::<Driver<TcpStream, NoExtension>>();
        assert!(task <= 448 && driver <= 512, "the task takes {task} bytes, its driver {driver}");
    }
}
