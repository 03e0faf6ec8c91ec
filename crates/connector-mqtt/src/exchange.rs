//! Moves packets between one connection and the queues of a bridge, until the connection ends.
//!
//! Reading, writing and handing messages to the cluster never wait for each other. Start at [`Exchange::run`].

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, sleep_until};
use zwerm_connector::{Context, Event, Failure};
use zwerm_mqtt_client::ClientError;
use zwerm_wire::{Ack, Packet, Publish, QoS, TopicName};

use crate::catch_up::CatchUp;
use crate::connection::{Connection, Loss, STATE_ID, packet_id};
use crate::inbox::Inbox;
use crate::outbox::{MAX_OUTPUT_BYTES, Outbox};
use crate::reports::Reports;
use crate::retained::{Phase, Repair};
use crate::settings::Settings;
use crate::subscriptions::Subscriptions;
use crate::watchdog::{Awaited, Watchdog};
use crate::{translate, transport};

/// How often a bridge that is connected to another address checks the first.
const FAILBACK_INTERVAL: Duration = Duration::from_secs(30);
/// How long a planned disconnect waits for outstanding acknowledgments.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How many packets the broker may send without reading the output, to which each can add an answer.
const MAX_PACKETS_WITHOUT_READING: usize = 1 << 20;

/// The parts of a bridge that outlive a connection.
pub(crate) struct Queues<'a> {
    pub(crate) outbox: Outbox<'a>,
    pub(crate) inbox: Inbox<'a>,
    pub(crate) reports: Reports,
}

/// Why the bridge disconnects on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Departure {
    /// It connects again at once.
    Reconnect,
    /// It connects again when enough messages are waiting.
    Idle,
}

/// The state of one connection.
pub(crate) struct Exchange<'a, 'q> {
    settings: &'a Settings,
    context: &'a Context,
    queues: &'q mut Queues<'a>,
    connection: &'q mut Connection,
    subscriptions: &'q mut Subscriptions,
    catch_up: CatchUp,
    watchdog: Watchdog,
    awaits_state_ack: bool,
    /// The problem that was last reported, or `None` before the first report.
    reported: Option<Option<Failure>>,
    last_message_at: Instant,
    /// The planned disconnect and its deadline.
    departure: Option<(Departure, Instant)>,
    packets_without_reading: usize,
}

/// What to wait for after a round of work.
enum Next {
    Wait { is_reading: bool, until: Option<Instant> },
    Depart(Departure),
}

impl<'a, 'q> Exchange<'a, 'q> {
    pub(crate) fn new(
        settings: &'a Settings,
        context: &'a Context,
        queues: &'q mut Queues<'a>,
        connection: &'q mut Connection,
        subscriptions: &'q mut Subscriptions,
    ) -> Self {
        Self {
            settings,
            context,
            queues,
            connection,
            subscriptions,
            catch_up: CatchUp::new(Instant::now()),
            watchdog: Watchdog::new(settings.ack_timeout),
            awaits_state_ack: false,
            reported: None,
            last_message_at: Instant::now(),
            departure: None,
            packets_without_reading: 0,
        }
    }

    /// Returns how the connection ended. The outer error means that the bridge must stop.
    pub(crate) async fn run(mut self) -> Result<Result<Departure, Loss>, Failure> {
        if let Err(error) = self.start() {
            return Ok(Err(error.into()));
        }
        let wants_failback = self.settings.prefer_first && self.connection.address > 0;
        let mut failback = pin!(first_address_is_back(self.settings, self.context));
        loop {
            let next = self.work(Instant::now());
            self.queues.reports.send().await?;
            let (is_reading, until) = match next {
                Ok(Next::Wait { is_reading, until }) => (is_reading, until),
                Ok(Next::Depart(departure)) => return Ok(Ok(departure)),
                Err(loss) => return Ok(Err(loss)),
            };
            let Queues { outbox, inbox, reports } = &mut *self.queues;
            tokio::select! {
                transferred = self.connection.client.transfer(is_reading) => if let Err(error) = transferred {
                    return Ok(Err(error.into()));
                },
                taken = outbox.take(reports) => taken?,
                forwarded = inbox.forward(true) => forwarded?,
                () = sleep_until(until.unwrap_or(self.last_message_at)), if until.is_some() => {}
                () = &mut failback, if wants_failback && self.departure.is_none() => {
                    self.plan(Departure::Reconnect, Instant::now());
                }
            }
        }
    }

    fn start(&mut self) -> Result<(), ClientError> {
        self.queues.outbox.start_connection(self.connection, Instant::now())?;
        let retained = &self.queues.outbox.retained;
        if retained.phase == Phase::Backlog {
            self.subscriptions.defer(retained.expects_replay(), Instant::now());
        }
        if let Some(topic) = self.settings.state_topic_of(self.context) {
            let qos = self.connection.limits.max_qos.min(QoS::AtLeastOnce);
            self.publish_state(topic, b"1", qos)?;
            self.awaits_state_ack = qos != QoS::AtMostOnce;
        }
        Ok(())
    }

    /// Takes the steps for retained messages that wait for the bridge to catch up, and returns when to look again.
    fn synchronize(&mut self, now: Instant) -> Result<Option<Instant>, ClientError> {
        if self.departure.is_some() || self.subscriptions.is_waiting() {
            return Ok(None);
        }
        let retained = &self.queues.outbox.retained;
        // Behind unsent messages, the queue may have a newer change of a two-way topic.
        let may_repair = || !(self.queues.outbox.has_unsent() && self.settings.routes.has_two_way_topics);
        if retained.phase != Phase::Live || (retained.has_repairs() && may_repair()) {
            if retained.needs_catch_up() && !self.catch_up.check(self.connection, now)? {
                return Ok(self.catch_up.check_at());
            }
            match retained.phase {
                Phase::Backlog if self.subscriptions.is_deferred => {
                    self.subscriptions.is_deferred = false;
                    self.queues.outbox.retained.start_replay();
                    return Ok(Some(now));
                }
                Phase::Live => {
                    self.repair(now);
                    if self.queues.outbox.retained.phase == Phase::Replay {
                        return Ok(Some(now));
                    }
                }
                _ => {
                    self.queues.outbox.retained.go_live(self.subscriptions.is_complete());
                    self.queues.inbox.set_mark();
                }
            }
        }
        let Queues { outbox, inbox, .. } = &mut *self.queues;
        if outbox.retained.is_comparing() {
            self.last_message_at = now;
            if !outbox.has_copies() && inbox.has_reached_mark() {
                outbox.retained.finish_repairs();
            }
        } else if outbox.retained.phase == Phase::Live {
            inbox.set_mark();
            outbox.retained.compare_if_due(self.connection, self.subscriptions.is_complete(), now);
        }
        Ok(None)
    }

    fn repair(&mut self, now: Instant) {
        let Queues { outbox, inbox, reports } = &mut *self.queues;
        let changing = outbox.changing_topics();
        for repair in outbox.retained.take_repairs(&changing) {
            match repair {
                Repair::Adopt(value) => {
                    reports.push(Event::Counted("retained_fetched"));
                    inbox.adopt(value, now);
                }
                Repair::Copy(value) => outbox.push_copy(value),
                Repair::Conflict(topic) => outbox.retained.add_conflict(&topic, 0, reports),
                Repair::Replay(replay) => {
                    self.subscriptions.replay(&replay.filter);
                    outbox.retained.start_late_replay(replay);
                }
            }
        }
        inbox.set_mark();
    }

    fn publish_state(
        &mut self,
        topic: &TopicName,
        state: &'static [u8],
        qos: QoS,
    ) -> Result<(), ClientError> {
        let publish = translate::publish(topic.clone(), Bytes::from_static(state), qos, packet_id(STATE_ID));
        let retain = self.connection.limits.allows_retain();
        self.connection.client.queue(&Packet::Publish(Publish { retain, ..publish }))
    }

    /// Does everything that needs no waiting.
    fn work(&mut self, now: Instant) -> Result<Next, Loss> {
        if self.queues.outbox.len() > 0 {
            self.last_message_at = now;
        }
        self.catch_up.record_acknowledged(self.queues.inbox.acknowledge(self.connection, now)?);
        let blocked_until = self.handle_input(now)?;
        let resubscribe_at = self.subscriptions.request(self.connection, now)?;
        let is_ready = !self.awaits_state_ack
            && (!self.subscriptions.is_waiting() || self.subscriptions.problem().is_some());
        self.queues.outbox.settle(&mut self.queues.reports);
        let catch_up_at = self.synchronize(now)?;
        let depart_at = self.plan_departure(now);
        let Queues { outbox, inbox, reports } = &mut *self.queues;
        let mut send_at = None;
        if let Some((departure, deadline)) = self.departure {
            if deadline <= now || (outbox.awaited().is_none() && inbox.is_empty()) {
                return self.depart(departure);
            }
        } else if is_ready {
            send_at = outbox.send(self.connection, reports, now)?;
            self.report_health();
        }
        // While the bridge does not read, it cannot know what the broker has acknowledged.
        let awaited = self.awaited().filter(|_| blocked_until.is_none());
        let check_at = self.watchdog.check(awaited, self.connection, now)?;
        let until = [blocked_until, catch_up_at, resubscribe_at, depart_at, send_at, check_at]
            .into_iter()
            .flatten()
            .min();
        Ok(Next::Wait { is_reading: blocked_until.is_none(), until })
    }

    fn awaited(&self) -> Option<Awaited> {
        let setup = self.subscriptions.awaited();
        setup.or(self.awaits_state_ack.then_some(Awaited::State)).or(self
            .queues
            .outbox
            .awaited()
            .map(Awaited::Message))
    }

    /// Handles the packets that have been read. If the inbox has no room for more, it returns until when to wait.
    fn handle_input(&mut self, now: Instant) -> Result<Option<Instant>, ClientError> {
        if self.connection.client.queued() < MAX_OUTPUT_BYTES {
            self.packets_without_reading = 0;
        }
        loop {
            if let Some(until) = self.queues.inbox.blocked_until(now) {
                return Ok(Some(until));
            }
            let Some(packet) = self.connection.client.buffered_packet()? else { return Ok(None) };
            self.packets_without_reading += 1;
            if self.packets_without_reading > MAX_PACKETS_WITHOUT_READING {
                return Err(ClientError::Unexpected("too many packets without reading any"));
            }
            self.handle_packet(packet, now)?;
        }
    }

    fn handle_packet(&mut self, packet: Packet, now: Instant) -> Result<(), ClientError> {
        let Queues { outbox, inbox, reports } = &mut *self.queues;
        let client = &mut self.connection.client;
        match packet {
            Packet::Publish(publish) => {
                self.last_message_at = now;
                if publish.packet_id.is_some() {
                    self.catch_up.record_received(client);
                    outbox.retained.record_inbound(publish.retain, reports);
                }
                inbox.receive(publish, outbox, reports, now)?;
            }
            // The ID may be from another node's connection. Its message was accepted before PUBREC was sent.
            Packet::PubRel(ack) => {
                client.queue(&Packet::PubComp(Ack::success(ack.packet_id)))?;
                self.catch_up.record_acknowledged(1);
            }
            Packet::PubAck(ack) if ack.packet_id.get() == STATE_ID => {
                self.awaits_state_ack = false;
                if ack.reason.is_error() {
                    reports.push(Event::Counted("state_refused"));
                }
            }
            Packet::PubAck(ack) => outbox.answer(&ack, false),
            Packet::PubRec(ack) => {
                outbox.answer(&ack, true);
                if !ack.reason.is_error() {
                    client.queue(&Packet::PubRel(Ack::success(ack.packet_id)))?;
                }
            }
            Packet::PubComp(ack) => outbox.complete(&ack),
            Packet::SubAck(suback) => {
                self.subscriptions.acknowledge(&suback, now)?;
                self.catch_up.delay(now);
                if self.subscriptions.is_complete() && self.subscriptions.is_downgraded() {
                    reports.push(Event::Counted("subscription_downgraded"));
                }
            }
            Packet::UnsubAck(unsuback) => {
                if !self.subscriptions.acknowledge_removal(&unsuback)? {
                    reports.push(Event::Counted("unsubscribe_failed"));
                } else if self.subscriptions.has_removed_all() {
                    outbox.retained.record_unsubscribed(self.connection.address);
                }
            }
            _ => return Err(ClientError::Unexpected("an unexpected packet")),
        }
        Ok(())
    }

    fn report_health(&mut self) {
        let Queues { outbox, reports, .. } = &mut *self.queues;
        let problem = outbox.problem().or(self.subscriptions.problem());
        let is_known = self.reported.as_ref().is_some_and(|reported| reported.as_ref() == problem);
        if is_known || (problem.is_none() && (outbox.is_stuck() || self.subscriptions.is_deferred)) {
            return;
        }
        reports.push(match problem {
            Some(failure) => Event::Retrying(failure.clone()),
            None => Event::Connected(self.connection.describe(self.settings)),
        });
        self.reported = Some(problem.cloned());
    }

    /// Starts a disconnect that is due, and returns when to look again.
    fn plan_departure(&mut self, now: Instant) -> Option<Instant> {
        let idle_at =
            self.settings.lazy.map(|lazy| self.last_message_at + Duration::from_secs(lazy.idle_s.into()));
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        if self.departure.is_none() {
            if is_due(self.connection.replace_at)
                || self.queues.inbox.needs_redelivery(now)
                || self.queues.outbox.retained.needs_reconnect()
            {
                self.plan(Departure::Reconnect, now);
            } else if is_due(idle_at) {
                self.plan(Departure::Idle, now);
            }
        }
        self.departure
            .map(|(_, deadline)| deadline)
            .or(idle_at.into_iter().chain(self.connection.replace_at).min())
    }

    /// Stops starting new deliveries, so that the disconnect causes no duplicates.
    fn plan(&mut self, departure: Departure, now: Instant) {
        // A token has a quarter of this time left when it is renewed.
        let limit = self.settings.credentials.renewal().map_or(DRAIN_TIMEOUT, |lifetime| lifetime / 8);
        self.departure = Some((departure, now + limit.min(DRAIN_TIMEOUT)));
        self.queues.inbox.start_ignoring();
    }

    fn depart(&mut self, departure: Departure) -> Result<Next, Loss> {
        // DISCONNECT discards the will. The state stays as it is only if the bridge returns to this broker at once.
        let is_leaving =
            departure == Departure::Idle || (self.settings.prefer_first && self.connection.address > 0);
        if let Some(topic) = self.settings.state_topic_of(self.context).filter(|_| is_leaving) {
            self.publish_state(topic, b"0", QoS::AtMostOnce)?;
        }
        Ok(Next::Depart(departure))
    }
}

/// Returns when the first address accepts connections. It sends no CONNECT, which could take over the session.
async fn first_address_is_back(settings: &Settings, context: &Context) {
    loop {
        sleep(FAILBACK_INTERVAL).await;
        if transport::open(settings, &context.secrets, &settings.addresses[0]).await.is_ok() {
            return;
        }
    }
}
