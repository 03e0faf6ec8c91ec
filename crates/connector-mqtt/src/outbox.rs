//! The messages for the remote broker, from the moment the runtime offers them until they are delivered or skipped.
//!
//! A message that may have broken the connection goes through the states of [`Suspicion`]. Its probe is the last delivered
//! message if there is one, because repeating that keeps the order. Start at [`Outbox::send`].

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use zwerm_connector::{Backoff, Event, Failure, Inbound, Message, Rejection, Reporter};
use zwerm_mqtt_client::ClientError;
use zwerm_wire::{Ack, Packet, Protocol, QoS, ReasonCode};

use crate::connection::{Connection, Loss, QOS2_IDS, describe, packet_id};
use crate::harmful_topics::HarmfulTopics;
use crate::pacer::Pacer;
use crate::reports::Reports;
use crate::retained::{Crossings, RetainedSync, TopicKey, key};
use crate::routes::Routes;
use crate::settings::MAX_INFLIGHT;
use crate::suspicion::{Probe, Suspicion};
use crate::translate::{Sending, Translator};
use crate::window::{Entry, Purpose, Window};

/// No message is added to the output of a connection beyond this size.
pub(crate) const MAX_OUTPUT_BYTES: usize = 256 << 10;
/// How long a retained message that is held may delay the messages on other topics.
const MAX_HOLD: Duration = Duration::from_secs(2);
/// For this long after a temporary refusal, only one message is unacknowledged, so that none can overtake the next refusal.
const CAUTION: Duration = Duration::from_secs(30);
/// The delay before refused messages are sent again together with new ones, whose fate may explain the refusal.
const COMPARISON_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for the answers to the PUBRELs at the start of a connection.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// A pause after a refusal.
struct Stall {
    since: Instant,
    retry_at: Instant,
}

/// What the outbox knows about the current connection.
#[derive(Default)]
struct Progress {
    /// The number of initial PUBRELs without an answer, and until when to wait for them.
    releasing: Option<(usize, Instant)>,
    /// The PINGREQ that precedes an isolated message.
    ping: Option<u64>,
    probe: Probe,
    stall: Option<Stall>,
    problem: Option<Failure>,
    has_delivered: bool,
    /// Until when a held message keeps the others waiting.
    hold_until: Option<Instant>,
}

/// Whether another message can follow.
enum Step {
    Continue,
    /// Not until a packet arrives, or until this time.
    Wait(Option<Instant>),
}

/// The outbound half of a bridge.
pub(crate) struct Outbox<'a> {
    pub(crate) retained: RetainedSync<'a>,
    routes: &'a Routes,
    translator: Translator,
    queue: mpsc::Receiver<Arc<Message>>,
    waiting: VecDeque<Entry<'a>>,
    /// The held messages that others have passed, and their topics.
    passed: Vec<Entry<'a>>,
    passed_topics: HashSet<TopicKey>,
    window: Window<'a>,
    harmful_topics: HarmfulTopics,
    last_delivered: Option<Entry<'a>>,
    /// The number of probes that failed, which selects the next one if nothing has been delivered.
    failed_probes: usize,
    pacer: Pacer,
    backoff: Backoff,
    cautious_until: Option<Instant>,
    connection: Progress,
}

impl<'a> Outbox<'a> {
    pub(crate) fn new(
        routes: &'a Routes,
        translator: Translator,
        queue: mpsc::Receiver<Arc<Message>>,
        retained: RetainedSync<'a>,
    ) -> Self {
        Self {
            retained,
            routes,
            translator,
            queue,
            waiting: VecDeque::new(),
            passed: Vec::new(),
            passed_topics: HashSet::new(),
            window: Window::default(),
            harmful_topics: HarmfulTopics::default(),
            last_delivered: None,
            failed_probes: 0,
            pacer: Pacer::default(),
            backoff: Backoff::default(),
            cautious_until: None,
            connection: Progress::default(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.passed.len() + self.window.len()
    }

    /// Returns the size of the payloads that have not been sent.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting.iter().map(|entry| entry.message.payload().len()).sum()
    }

    /// Identifies the oldest message without an answer, if there is one.
    pub(crate) fn awaited(&self) -> Option<u64> {
        self.window.awaited()
    }

    /// Returns the refusal that holds up the messages.
    pub(crate) fn problem(&self) -> Option<&Failure> {
        self.connection.problem.as_ref()
    }

    /// Returns whether the oldest message keeps failing, so that a new connection is no sign of health.
    pub(crate) fn is_stuck(&self) -> bool {
        let oldest = self.window.front().or(self.waiting.front());
        oldest.is_some_and(|entry| entry.suspicion.is_isolated()) && !self.connection.has_delivered
    }

    /// Waits for messages from the runtime, and takes all that are available. It is cancel-safe.
    pub(crate) async fn take(&mut self, reports: &mut Reports) -> Result<(), Failure> {
        let room = MAX_INFLIGHT.saturating_sub(self.len());
        let mut messages = Vec::new();
        tokio::select! {
            count = self.queue.recv_many(&mut messages, room), if room > 0 => if count == 0 {
                return Err(Reporter::closed());
            },
            () = self.retained.wait(reports) => {}
        }
        let now = Instant::now();
        for message in messages {
            match self.routes.for_local(&message.topic) {
                Some(_) if self.translator.is_looping(&message) => {
                    reports.push(Event::Counted("loop_detected"));
                    reports.push(Event::Filtered(message.id));
                }
                Some(route) => {
                    if message.retain {
                        self.retained.record_taken(&message);
                    }
                    self.waiting.push_back(Entry::new(message, route, now));
                }
                // The new definition may be a mistake, so the message is kept whatever `on_rejected` says.
                None => {
                    let detail =
                        "it was queued under an earlier definition, and no entry of out matches it now";
                    reports.push(Event::DeadLetter(message.id, Rejection::new("no_route", detail)));
                }
            }
        }
        Ok(())
    }

    /// Sets the state that was read at the start of a connection, and adds the messages that were taken meanwhile.
    pub(crate) fn set_crossings(&mut self, crossings: Crossings) {
        self.retained.set_crossings(crossings);
        for entry in self.waiting.iter().filter(|entry| entry.message.retain) {
            self.retained.record_taken(&entry.message);
        }
    }

    /// See [`RetainedSync::admit`].
    pub(crate) fn admit_retained(
        &mut self,
        inbound: &mut Inbound,
        is_redelivered: bool,
        reports: &mut Reports,
    ) -> bool {
        if !self.routes.is_two_way(&inbound.topic) {
            return self.retained.admit(inbound, is_redelivered, false, None, reports);
        }
        let is_change = |entry: &&Entry| {
            entry.message.topic == inbound.topic
                && entry.message.retain
                && !entry.is_probe()
                && !self.retained.is_replaced(&entry.message)
        };
        self.waiting.retain(|entry| !(entry.is_copy() && entry.message.topic == inbound.topic));
        let unsent = self.waiting.iter().chain(&self.passed).filter(is_change);
        let unsent_ms = unsent.map(|entry| entry.message.received_ms).max();
        let in_flight = self.window.unanswered().filter(is_change).last().map(|entry| entry.purpose);
        let is_admitted = self.retained.admit(
            inbound,
            is_redelivered,
            in_flight == Some(Purpose::Delivery),
            unsent_ms,
            reports,
        );
        // It is too late to keep the older copy from the remote broker.
        if in_flight == Some(Purpose::Copy) {
            self.retained.add_conflict(&inbound.topic, 0, reports);
        }
        is_admitted
    }

    /// Returns the topics of the retained messages that are not finished.
    pub(crate) fn changing_topics(&self) -> HashSet<TopicKey> {
        let unfinished = self.window.unanswered().chain(&self.waiting).chain(&self.passed);
        unfinished.filter(|entry| entry.message.retain).map(|entry| key(&entry.message.topic)).collect()
    }

    /// Queues a retained value that the remote broker lacks.
    pub(crate) fn push_copy(&mut self, value: Message) {
        self.waiting.extend(self.routes.for_local(&value.topic).map(|route| Entry::copy(value, route)));
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn has_copies(&self) -> bool {
        self.window.unanswered().chain(&self.waiting).any(Entry::is_copy)
    }

    fn restore_passed(&mut self) {
        self.passed_topics.clear();
        for entry in self.passed.drain(..).rev() {
            self.waiting.push_front(entry);
        }
    }

    /// Discards the waiting messages that would be sent with QoS 0. Retained ones are state, which is worth sending late.
    pub(crate) fn drop_qos0(&mut self, reports: &mut Reports) {
        self.waiting.retain(|entry| {
            let is_kept = entry.qos() != QoS::AtMostOnce || entry.message.retain;
            if !is_kept {
                reports.push(Event::Counted("qos0_dropped"));
                reports.push(Event::Filtered(entry.message.id));
            }
            is_kept
        });
    }

    /// Releases every packet ID for QoS 2 that the remote session may still hold, perhaps from another node.
    pub(crate) fn start_connection(
        &mut self,
        connection: &mut Connection,
        now: Instant,
    ) -> Result<(), ClientError> {
        let may_remember = connection.is_session_present || connection.version.protocol == Protocol::V31;
        let uses_qos2 = |qos: QoS| qos.min(connection.limits.max_qos) == QoS::ExactlyOnce;
        if may_remember && self.routes.outbound.iter().any(|route| uses_qos2(route.qos)) {
            for number in QOS2_IDS {
                connection.client.queue(&Packet::PubRel(Ack::success(packet_id(number))))?;
            }
            self.connection.releasing = Some((QOS2_IDS.len(), now + RELEASE_TIMEOUT));
        }
        Ok(())
    }

    /// Handles a PUBACK or PUBREC.
    pub(crate) fn answer(&mut self, ack: &Ack, is_pubrec: bool) {
        self.window.answer(ack, is_pubrec);
    }

    /// Handles a PUBCOMP.
    pub(crate) fn complete(&mut self, ack: &Ack) {
        if !self.window.complete(ack.packet_id)
            && let Some((remaining, _)) = &mut self.connection.releasing
        {
            *remaining = remaining.saturating_sub(1);
        }
    }

    /// Reports the messages whose outcome is known.
    pub(crate) fn settle(&mut self, reports: &mut Reports) {
        while let Some((entry, result)) = self.window.pop_finished() {
            self.connection.has_delivered |= result.is_ok();
            if entry.is_probe() {
                self.connection.probe = if result.is_ok() { Probe::Accepted } else { Probe::Refused };
                continue;
            }
            if entry.is_copy() {
                match result {
                    Ok(()) => self.retained.record_stored(&entry.message),
                    Err(_) => self.retained.record_refused_copy(&entry.message.topic, reports),
                }
                continue;
            }
            self.connection.probe = Probe::Pending;
            self.connection.problem = None;
            self.backoff.reset();
            match result {
                Ok(()) => {
                    reports.deliver(entry.message.id);
                    self.harmful_topics.record_accepted(&entry.message);
                    if entry.message.retain {
                        self.retained.record_delivered(&entry.message, true);
                    }
                    self.last_delivered = Some(entry);
                }
                Err(rejection) => reports.reject(entry.message, rejection),
            }
        }
    }

    /// Sends as many messages as the limits allow, and returns when to call again if no packet arrives.
    pub(crate) fn send(
        &mut self,
        connection: &mut Connection,
        reports: &mut Reports,
        now: Instant,
    ) -> Result<Option<Instant>, ClientError> {
        if !self.passed.is_empty() && !self.retained.is_holding() {
            self.restore_passed();
        }
        if let Some((1.., until)) = self.connection.releasing.filter(|(_, until)| *until > now) {
            return Ok(Some(until));
        }
        if let Some(until) = self.stalled_until(reports, now) {
            return Ok(Some(until));
        }
        while connection.client.queued() < MAX_OUTPUT_BYTES
            && !self.window.is_halted()
            && !reports.is_stopping()
        {
            if let Step::Wait(until) = self.send_next(connection, reports, now)? {
                return Ok(until.or_else(|| self.stalled_until(reports, now)));
            }
        }
        Ok(None)
    }

    /// Pauses after a refusal that nothing else can explain, and rewinds when the pause is over.
    fn stalled_until(&mut self, reports: &mut Reports, now: Instant) -> Option<Instant> {
        let (message, reason) = self.window.refused()?;
        let can_compare = !self.window.is_halted() && !self.waiting.is_empty();
        if self.connection.stall.is_none() && !can_compare {
            let text = format!("the broker refused a message on {:?}: {}", &*message.topic, describe(reason));
            self.connection.problem = Some(if reason == ReasonCode::NotAuthorized {
                Failure::configuration(format!(
                    "{text}; allow the bridge to publish to the remote topics of out"
                ))
            } else {
                Failure::temporary(text)
            });
            reports.push(Event::Blocked);
            self.connection.stall = Some(Stall { since: now, retry_at: now + self.backoff.next_delay(None) });
        }
        let Stall { since, retry_at } = *self.connection.stall.as_ref()?;
        let until = if can_compare { retry_at.min(since + COMPARISON_DELAY) } else { retry_at };
        if until > now {
            return Some(until);
        }
        self.waiting.retain(|entry| !entry.is_probe());
        if self.window.is_halted() {
            self.cautious_until = Some(now + CAUTION);
        } else if let Some(sample) = reports.sample() {
            self.probe_with(sample, now);
        }
        self.connection.stall = None;
        for (entry, _) in self.window.rewind().into_iter().rev().filter(|(entry, _)| !entry.is_probe()) {
            self.waiting.push_front(entry);
        }
        None
    }

    /// Appends a message from further back in the queue, whose acceptance would explain the refusals.
    fn probe_with(&mut self, sample: Arc<Message>, now: Instant) {
        let route = self.routes.for_local(&sample.topic).filter(|_| !self.translator.is_looping(&sample));
        if let Some(route) = route {
            let mut entry = Entry::new(sample, route, now);
            entry.purpose = Purpose::Probe;
            self.waiting.push_back(entry);
        }
    }

    fn send_next(
        &mut self,
        connection: &mut Connection,
        reports: &mut Reports,
        now: Instant,
    ) -> Result<Step, ClientError> {
        let Some(next) = self.waiting.front() else { return Ok(Step::Wait(None)) };
        let follows_passed =
            || !self.passed.is_empty() && self.passed_topics.contains(&key(&next.message.topic));
        if self.retained.holds(&next.message) || follows_passed() {
            let until = *self.connection.hold_until.get_or_insert(now + MAX_HOLD);
            if now < until {
                return Ok(Step::Wait(Some(until)));
            }
            self.passed_topics.insert(key(&next.message.topic));
            self.passed.extend(self.waiting.pop_front());
            return Ok(Step::Continue);
        }
        if next.purpose == Purpose::Delivery
            && let Some(rejection) = self.harmful_topics.predict(&next.message, now)
        {
            // It is only a prediction, so the message is kept whatever `on_rejected` says.
            reports.push(Event::DeadLetter(next.message.id, rejection));
            self.waiting.pop_front();
            return Ok(Step::Continue);
        }
        let is_isolated = |entry: &Entry| entry.suspicion.is_isolated() || entry.is_probe();
        let is_alone = is_isolated(next)
            || self.window.front().is_some_and(is_isolated)
            || self.cautious_until.is_some_and(|until| until > now);
        let qos = next.qos().min(connection.limits.max_qos);
        let id = self.window.next_id(qos, &connection.limits);
        let Some(id) = id.filter(|_| !is_alone || self.window.awaited().is_none()) else {
            return Ok(Step::Wait(None));
        };
        if let Some(until) = self.pacer.paused_until(now) {
            return Ok(Step::Wait(Some(until)));
        }
        let may_retain = !next.is_probe() && !self.retained.is_replaced(&next.message);
        let sending = Sending { qos, id, may_retain, age: now - next.taken_at };
        if is_isolated(next) {
            let ping = self.connection.ping.map_or_else(|| connection.client.ping(), Ok)?;
            self.connection.ping = Some(ping);
            let needs_probe =
                next.suspicion == Suspicion::NeedsProbe && self.connection.probe == Probe::Pending;
            if !connection.client.has_answered(ping)
                || (needs_probe && self.send_probe(connection, sending, now)?)
            {
                return Ok(Step::Wait(None));
            }
        }
        self.publish_next(connection, reports, sending, now)
    }

    fn publish_next(
        &mut self,
        connection: &mut Connection,
        reports: &mut Reports,
        sending: Sending,
        now: Instant,
    ) -> Result<Step, ClientError> {
        let Some(entry) = self.waiting.pop_front() else { return Ok(Step::Wait(None)) };
        if is_expired(&entry, now) {
            let rejection =
                Rejection::new("expired", "its message expiry interval passed before it could be sent");
            reports.push(Event::Skipped(entry.message.id, rejection));
            return Ok(Step::Continue);
        }
        match self.translator.outbound(&entry.message, entry.route, connection, sending) {
            Ok((packet, size)) if self.window.has_room_for(size, &connection.limits) => {
                self.pacer.charge(&connection.limits, size, now);
                match entry.purpose {
                    Purpose::Delivery if entry.message.retain && sending.qos == QoS::AtMostOnce => {
                        self.retained.record_delivered(&entry.message, false);
                    }
                    Purpose::Copy => reports.push(Event::Counted("retained_resent")),
                    _ => {}
                }
                if sending.qos == QoS::AtMostOnce {
                    reports.sent_unconfirmed(entry.message.id);
                } else {
                    self.window.push(entry, sending.id, size);
                }
                connection.client.queue(&packet)?;
            }
            Err(_) if entry.is_probe() => {}
            Err(_) if entry.is_copy() => self.retained.record_refused_copy(&entry.message.topic, reports),
            // Earlier messages are delivered before the bridge stops.
            Err(rejection) if self.window.is_empty() || !reports.stops_on_rejection() => {
                reports.reject(entry.message, rejection);
            }
            _ => {
                self.waiting.push_front(entry);
                return Ok(Step::Wait(None));
            }
        }
        Ok(Step::Continue)
    }

    /// Sends a copy of another message, and returns whether there is one. It has the QoS of the suspected message, because a
    /// broker that fails at all messages with QoS 2 needs another configuration.
    fn send_probe(
        &mut self,
        connection: &mut Connection,
        sending: Sending,
        now: Instant,
    ) -> Result<bool, ClientError> {
        let first = 1 + self.failed_probes % self.waiting.len().saturating_sub(1).max(1);
        let candidates = self.last_delivered.iter().chain(self.waiting.iter().skip(first));
        let probe = candidates.filter(|entry| !is_expired(entry, now)).find_map(|entry| {
            let sending = Sending { may_retain: false, age: now - entry.taken_at, ..sending };
            let (packet, size) =
                self.translator.outbound(&entry.message, entry.route, connection, sending).ok()?;
            Some((entry.clone(), packet, size))
        });
        let Some((mut entry, packet, size)) =
            probe.filter(|_| sending.qos != QoS::AtMostOnce && self.window.is_empty())
        else {
            return Ok(false);
        };
        connection.client.queue(&packet)?;
        self.pacer.charge(&connection.limits, size, now);
        entry.purpose = Purpose::Probe;
        self.window.push(entry, sending.id, size);
        Ok(true)
    }

    /// Prepares to send the unfinished messages again, and returns whether the connection delivered any.
    pub(crate) fn end_connection(&mut self, loss: Option<&Loss>, reports: &mut Reports) -> bool {
        self.settle(reports);
        let Progress { probe, has_delivered, .. } = std::mem::take(&mut self.connection);
        self.retained.end_connection(loss.is_some());
        self.restore_passed();
        self.waiting.retain(|entry| !entry.is_copy());
        let loss = loss.filter(|loss| loss.is_suspicious);
        for (mut entry, is_open) in
            self.window.rewind().into_iter().rev().filter(|(entry, _)| !entry.is_copy())
        {
            if entry.is_probe() {
                self.failed_probes += 1;
                if let Some(suspect) = self.waiting.front_mut() {
                    suspect.suspicion = suspect.suspicion.after_lost_probe();
                }
                continue;
            }
            if let Some(loss) = loss.filter(|_| is_open) {
                entry.suspicion = entry.suspicion.after_loss(probe);
                if entry.suspicion == Suspicion::Harmful {
                    let detail =
                        format!("it failed each time, while another message succeeded: {}", loss.failure);
                    self.harmful_topics.record_harmful(&entry.message, Instant::now());
                    reports.reject(entry.message, Rejection::new("breaks_connection", detail));
                    continue;
                }
            }
            self.waiting.push_front(entry);
        }
        has_delivered
    }
}

fn is_expired(entry: &Entry, now: Instant) -> bool {
    let lifetime = entry.message.properties.as_ref().and_then(|properties| properties.message_expiry);
    lifetime.is_some_and(|seconds| (now - entry.taken_at).as_secs() >= u64::from(seconds.max(1)))
}
