//! The task of one client in a steady run. Unlike a `Publisher` or a `Subscriber`, it writes each message separately,
//! and keeps its state across connections. Start at [`Exchange::run`].

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use hdrhistogram::Histogram;
use mqttbytes::v4::Packet;
use parking_lot::Mutex;
use tokio::task::yield_now;
use tokio::time::{sleep, sleep_until};

use super::member::{Member, Source};
use super::schedule::Schedule;
use crate::connection::{Connection, with_timeout};
use crate::packet::{Ack, Frame};
use crate::publisher::packet_id;
use crate::run_state::{RunState, Stage};
use crate::stamp::Stamp;
use crate::subscriber::micros;
use crate::tally::{Delivery, Tally};

/// What the tasks of all clients share.
pub(super) struct Shared {
    pub(super) state: Arc<RunState>,
    pub(super) schedule: Schedule,
    /// The duration of each reconnect after the warm-up, in microseconds.
    pub(super) reconnects: Mutex<Histogram<u64>>,
}

/// The state of one client.
pub(super) struct Exchange {
    member: Member,
    shared: Arc<Shared>,
    tally: Arc<Mutex<Tally>>,
    sources: Vec<Source>,
    sent: u32,
    in_flight: u64,
    /// The identifiers of received QoS 2 messages that await PUBREL. The broker may resend these (MQTT-4.3.3-2).
    unreleased: BTreeSet<u16>,
    /// When the client last began to reconnect. Its time offline is not the broker's latency.
    returned: Duration,
    has_pingresp: bool,
}

impl Exchange {
    pub(super) fn new(member: Member, shared: Arc<Shared>, tally: Arc<Mutex<Tally>>) -> Result<Self> {
        let sources = member.sources(shared.schedule.sources)?;
        Ok(Self {
            member,
            shared,
            tally,
            sources,
            sent: 0,
            in_flight: 0,
            unreleased: BTreeSet::new(),
            returned: Duration::ZERO,
            has_pingresp: false,
        })
    }

    /// Follows the schedule until the run is finished. Of the clients that share a tally, only the last returns it.
    ///
    /// # Errors
    /// Fails if the broker closes the connection, loses the session or sends an unexpected packet.
    pub(super) async fn run(mut self, connection: Connection) -> Result<Tally> {
        let result = self.follow_schedule(connection).await;
        result.with_context(|| format!("client {} failed", self.member.client().id))?;
        Ok(Arc::into_inner(self.tally).map_or_else(|| Tally::new(0, 0), Mutex::into_inner))
    }

    async fn follow_schedule(&mut self, mut connection: Connection) -> Result<()> {
        let shared = Arc::clone(&self.shared);
        let Shared { state, schedule, .. } = &*shared;
        let mut stages = state.stages();
        let mut finished = pin!(async { stages.wait_for(|stage| *stage == Stage::Finished).await.is_ok() });
        let mut reconnects = 0;
        loop {
            self.receive(&mut connection)?;
            let now = state.now();
            let can_leave = self.member.is_device && self.in_flight == 0 && now < schedule.end;
            let departure = schedule.departure(self.member.number, reconnects).filter(|_| can_leave);
            if departure.is_some_and(|at| at <= now) {
                reconnects += 1;
                // The box keeps the large future out of the tasks of all connected clients.
                connection = Box::pin(self.reconnect(connection, reconnects)).await?;
                continue;
            }
            let next = self.next_message().filter(|_| connection.is_flushed());
            if let Some(stamp) = next.filter(|stamp| stamp.sent <= now) {
                self.send(&mut connection, stamp)?;
                yield_now().await;
                continue;
            }
            let wake_at = next.map(|stamp| stamp.sent).into_iter().chain(departure).min();
            tokio::select! {
                ready = connection.ready() => ready?,
                () = sleep_until(state.instant(wake_at.unwrap_or(now))), if wake_at.is_some() => {}
                _ = &mut finished => break,
            }
        }
        with_timeout(self.drain(&mut connection)).await?;
        connection.close().await
    }

    /// Returns the stamp of the next message, with the time at which it is due, if the window has room for it.
    fn next_message(&self) -> Option<Stamp> {
        let window = if self.member.is_device { 1 } else { self.member.fleet.arguments.inflight };
        let sequence = self.sent.checked_div(u32::try_from(self.sources.len()).ok()?)?;
        let publisher = self.next_source().number;
        let sent = self.shared.schedule.due(publisher, sequence)?.max(self.returned);
        (self.in_flight < window).then_some(Stamp { publisher, sequence, sent })
    }

    fn next_source(&self) -> &Source {
        &self.sources[self.sent as usize % self.sources.len()]
    }

    fn send(&mut self, connection: &mut Connection, stamp: Stamp) -> Result<()> {
        self.shared.state.sent(stamp.publisher, u64::from(stamp.sequence) + 1);
        self.next_source().template.write(&mut connection.output, packet_id(self.sent), stamp);
        self.sent += 1;
        self.in_flight += u64::from(self.member.fleet.arguments.qos > 0);
        connection.try_flush()
    }

    /// Reads, records and acknowledges without blocking.
    fn receive(&mut self, connection: &mut Connection) -> Result<()> {
        connection.try_read()?;
        let Connection { input, output, .. } = connection;
        while let Some(frame) = input.next()? {
            match frame {
                Frame::Publish { qos, id, payload } => {
                    if qos < 2 || self.unreleased.insert(id) {
                        self.record(
                            Stamp::read(payload).context("received a message without a benchmark header")?,
                        );
                    }
                    match qos {
                        0 => {}
                        1 => Ack::Publish.write(output, id),
                        _ => Ack::Received.write(output, id),
                    }
                }
                Frame::Ack(Ack::Release, id) => {
                    self.unreleased.remove(&id);
                    Ack::Complete.write(output, id);
                }
                Frame::Ack(Ack::Received, id) => Ack::Release.write(output, id),
                Frame::Ack(Ack::Publish | Ack::Complete, _) if self.in_flight > 0 => self.in_flight -= 1,
                Frame::Other(Packet::PingResp) => self.has_pingresp = true,
                other => bail!("received an unexpected packet: {other:?}"),
            }
        }
        connection.try_flush()
    }

    fn record(&self, stamp: Stamp) {
        let Shared { state, schedule, .. } = &*self.shared;
        if self.tally.lock().record(stamp) == Delivery::New {
            let now = state.now();
            let latency = micros(now.saturating_sub(stamp.sent.max(self.returned)));
            state.delivered(1, now, (stamp.sent >= schedule.measured_from).then_some(latency).as_slice());
        }
    }

    /// Disconnects, stays away and connects again. Messages that cross the DISCONNECT are neither recorded nor
    /// acknowledged, so the broker must send them again.
    async fn reconnect(&mut self, connection: Connection, reconnects: u32) -> Result<Connection> {
        let Shared { state, schedule, .. } = &*self.shared;
        let is_measured = state.now() >= schedule.measured_from;
        connection.close().await?;
        sleep(schedule.away).await;
        self.returned = state.now();
        let connection = self.member.connect(reconnects).await?;
        if is_measured {
            self.shared
                .reconnects
                .lock()
                .saturating_record(micros(state.now().saturating_sub(self.returned)));
        }
        Ok(connection)
    }

    /// Waits for the last acknowledgments, and for any duplicates that are on their way.
    async fn drain(&mut self, connection: &mut Connection) -> Result<()> {
        connection.queue(&Packet::PingReq)?;
        while !self.has_pingresp || self.in_flight > 0 || !self.unreleased.is_empty() {
            connection.ready().await?;
            self.receive(connection)?;
        }
        Ok(())
    }
}
