//! A running `zwerm sub`: handles the broker's packets, and prints the messages.
//!
//! A broker forgets a message once it is acknowledged, so each is printed first, and those after the end of the run are left in the
//! session. The packet ID of a QoS 2 message is kept until PUBREL, so that it is printed once. Start at [`Subscriber::receive`].

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::num::NonZeroU16;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use jiff::ZonedDateTime;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep_until, timeout_at};
use zwerm_terminal::note;
use zwerm_wire::{
    Ack, ConnAck, Packet, PacketId, Protocol, Publish, QoS, ReasonCode, SubAck, Subscribe, TopicFilter,
    TopicName, Unsubscribe,
};

use super::client::{Client, ClientError, describe_reason};
use super::format::Format;
use super::removal::Remover;
use super::stream_gap::{self, STREAM_PREFIX};

/// A live message ends `--remove-retained --retained-only` only after this long without progress. The deletions come back as
/// live messages, which on some brokers, or in large numbers, overtake the rest of a retained tree.
const REMOVAL_IDLE_TIME: Duration = Duration::from_secs(2);
/// How long an exiting subscriber waits for the next acknowledgment of a deletion.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an exiting subscriber waits for the last PUBRELs, and again for the broker to close the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The subscriptions, and the options that select messages and end the run.
#[derive(Debug)]
pub(super) struct SubscriberOptions {
    pub(super) subscribe: Subscribe,
    pub(super) unsubscribe: Unsubscribe,
    pub(super) remove_retained: bool,
    pub(super) filter_out: Vec<TopicFilter>,
    pub(super) count: Option<u64>,
    pub(super) end_when_subscribed: bool,
    pub(super) no_retained: bool,
    pub(super) retained_only: bool,
}

/// How a message is printed.
#[derive(Debug)]
pub(super) struct Printer<W> {
    pub(super) out: W,
    pub(super) verbose: bool,
    /// The output format, which takes precedence over `verbose`.
    pub(super) format: Option<Format>,
    pub(super) line_feed: bool,
    /// The probability that a message is printed.
    pub(super) probability: f64,
    /// Whether to omit the error for a message that cannot be formatted.
    pub(super) quiet: bool,
}

impl<W: Write> Printer<W> {
    fn message(&mut self, topic: &TopicName, publish: &Publish) -> io::Result<()> {
        if rand::random::<f64>() >= self.probability {
            return Ok(());
        }
        let mut line = match &self.format {
            Some(format) => match format.line(topic, publish, &ZonedDateTime::now()) {
                Ok(line) => line,
                Err(_) if self.quiet => return Ok(()),
                Err(error) => return writeln!(io::stderr(), "zwerm: {error}"),
            },
            None if self.verbose => [topic.as_bytes(), b" ", &publish.payload].concat(),
            None => publish.payload.to_vec(),
        };
        if self.line_feed {
            line.push(b'\n');
        }
        self.out.write_all(&line)?;
        self.out.flush()
    }
}

/// Describes the filters that a SUBACK or UNSUBACK rejects.
fn rejections<'a>(
    request: &str,
    filters: impl Iterator<Item = &'a TopicFilter>,
    answer: &SubAck,
) -> impl Iterator<Item = String> {
    let reason_string = answer.properties.as_ref().and_then(|properties| properties.reason_string.as_deref());
    filters.zip(&answer.reasons).filter(|(_, reason)| reason.is_error()).map(move |(filter, reason)| {
        format!(
            "the broker rejected the {request} {}: {}",
            filter.as_str(),
            describe_reason(*reason, reason_string)
        )
    })
}

/// A running subscriber.
#[derive(Debug)]
pub(super) struct Subscriber<S, W> {
    client: Client<S>,
    settings: SubscriberOptions,
    pub(super) print: Printer<W>,
    /// The number of messages that count toward `-C`.
    received: u64,
    /// The number of SUBSCRIBE and UNSUBSCRIBE packets that are not acknowledged yet.
    pending_requests: u8,
    remover: Option<Remover>,
    /// When the last retained message or acknowledgment of a deletion arrived.
    last_progress: Instant,
    ends_when_idle: bool,
    /// The QoS 2 messages that are waiting for PUBREL.
    unreleased: BTreeSet<PacketId>,
    aliases: BTreeMap<NonZeroU16, TopicName>,
    ended: bool,
    is_output_closed: bool,
    /// The first reason why messages may be missing from the output.
    shortfall: Option<&'static str>,
    /// The gap in a stream that SUBACK has reported, and that its first message repeats.
    announced_gap: Option<String>,
}

impl<S: AsyncRead + AsyncWrite, W: Write> Subscriber<S, W> {
    /// Creates a subscriber and queues its SUBSCRIBE and UNSUBSCRIBE.
    pub(super) fn new(
        client: Client<S>,
        connack: &ConnAck,
        settings: SubscriberOptions,
        print: Printer<W>,
    ) -> anyhow::Result<Self> {
        let mut subscriber = Self {
            client,
            remover: settings.remove_retained.then(|| Remover::new(connack)).transpose()?,
            settings,
            print,
            received: 0,
            pending_requests: 0,
            last_progress: Instant::now(),
            ends_when_idle: false,
            unreleased: BTreeSet::new(),
            aliases: BTreeMap::new(),
            ended: false,
            is_output_closed: false,
            shortfall: None,
            announced_gap: None,
        };
        subscriber.queue_requests()?;
        Ok(subscriber)
    }

    fn queue_requests(&mut self) -> Result<(), ClientError> {
        self.pending_requests = 0;
        if !self.settings.subscribe.filters.is_empty() {
            self.client.queue(&Packet::Subscribe(self.settings.subscribe.clone()))?;
            self.pending_requests += 1;
        }
        if !self.settings.unsubscribe.filters.is_empty() {
            self.client.queue(&Packet::Unsubscribe(self.settings.unsubscribe.clone()))?;
            self.pending_requests += 1;
        }
        Ok(())
    }

    /// Continues on another connection, and subscribes again unless the broker has kept the subscriptions.
    pub(super) fn resume(&mut self, client: Client<S>, connack: &ConnAck) -> anyhow::Result<()> {
        self.client = client;
        self.aliases.clear();
        let filters = &self.settings.subscribe.filters;
        let was_queued =
            connack.session_present && filters.iter().all(|filter| filter.options.qos != QoS::AtMostOnce);
        if !was_queued && self.pending_requests == 0 {
            self.shortfall.get_or_insert(
                "messages may have been missed while reconnecting; use -c, -i and -q 1 to have them queued",
            );
        }
        if !connack.session_present {
            self.unreleased.clear();
        }
        if !connack.session_present || self.pending_requests > 0 {
            self.queue_requests()?;
        }
        Ok(())
    }

    /// Prints messages until an exit condition is met. It is cancel-safe, because each packet is handled without
    /// awaiting.
    pub(super) async fn receive(&mut self) -> anyhow::Result<()> {
        while !self.ended {
            let may_end = self.ends_when_idle && !self.is_removing();
            tokio::select! {
                biased;
                packet = self.client.receive() => self.handle_packet(packet?)?,
                () = sleep_until(self.last_progress + REMOVAL_IDLE_TIME), if may_end => self.ended = true,
            }
        }
        Ok(())
    }

    /// Abandons the deletions of `--remove-retained`, because an interrupted command must not go on deleting.
    pub(super) fn stop_deleting(&mut self) {
        self.remover = None;
    }

    /// Returns the number of messages that count toward `-C`.
    pub(super) fn received(&self) -> u64 {
        self.received
    }

    /// Returns whether the user wants no more messages, because `-C` is reached or the output was closed.
    pub(super) fn is_satisfied(&self) -> bool {
        self.is_output_closed || self.settings.count.is_some_and(|count| self.received >= count)
    }

    pub(super) fn has_pending_requests(&self) -> bool {
        self.pending_requests > 0
    }

    /// Fails if messages may be missing from the output.
    pub(super) fn check_complete(&self) -> anyhow::Result<()> {
        self.shortfall.map_or(Ok(()), |shortfall| bail!(shortfall))
    }

    fn is_removing(&self) -> bool {
        self.remover.as_ref().is_some_and(|remover| !remover.is_done())
    }

    /// Completes the deletions of `--remove-retained`, and disconnects.
    pub(super) async fn finish(mut self) -> anyhow::Result<()> {
        self.ended = true;
        // Messages are still acknowledged, because the broker may hold back a deletion until it can deliver it.
        while self.is_removing() {
            let packet = timeout_at(self.last_progress + REMOVAL_TIMEOUT, self.client.receive()).await.ok();
            self.handle_packet(
                packet.context("the broker did not acknowledge all deletions; run the command again")??,
            )?;
        }
        // Otherwise the session's next connection would begin with their PUBRELs, which some libraries take for an error.
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while !self.unreleased.is_empty()
            && let Ok(Ok(packet)) = timeout_at(deadline, self.client.receive()).await
        {
            self.handle_packet(packet)?;
        }
        let removed = self.remover.map_or(Ok(()), Remover::into_result);
        let disconnected = self.client.close_within(CLOSE_TIMEOUT).await;
        removed?;
        Ok(disconnected?)
    }

    fn handle_packet(&mut self, packet: Packet) -> anyhow::Result<()> {
        match (packet, &mut self.remover) {
            (Packet::SubAck(answer), _) => {
                let filters = self.settings.subscribe.filters.iter().map(|request| &request.filter);
                let is_useful = !self.settings.end_when_subscribed
                    && answer.reasons.iter().any(|reason| !reason.is_error());
                for problem in rejections("subscription to", filters, &answer) {
                    ensure!(is_useful, problem);
                    self.shortfall
                        .get_or_insert("the broker rejected a subscription, so its messages are missing");
                    if !self.print.quiet {
                        note(&problem);
                    }
                }
                self.announced_gap = answer.properties.and_then(|it| stream_gap::describe(&it.user));
                self.warn(self.announced_gap.clone());
                self.complete_request();
            }
            (Packet::UnsubAck(answer), _) => {
                if let Some(problem) =
                    rejections("unsubscription from", self.settings.unsubscribe.filters.iter(), &answer)
                        .next()
                {
                    bail!(problem);
                }
                self.complete_request();
            }
            (Packet::Publish(publish), _) => self.handle_publish(&publish)?,
            (Packet::PubRel(release), _) => self.handle_pubrel(release.packet_id)?,
            (Packet::PubAck(ack), Some(remover)) => {
                remover.handle_ack(&ack, &mut self.client)?;
                self.last_progress = Instant::now();
            }
            _ => bail!(ClientError::Unexpected("an unexpected packet")),
        }
        Ok(())
    }

    fn warn(&self, warning: Option<String>) {
        if let Some(warning) = warning.filter(|_| !self.print.quiet) {
            note(&warning);
        }
    }

    fn complete_request(&mut self) {
        self.pending_requests = self.pending_requests.saturating_sub(1);
        self.ended |= self.settings.end_when_subscribed && self.pending_requests == 0;
    }

    fn handle_publish(&mut self, publish: &Publish) -> anyhow::Result<()> {
        let topic = self.topic(publish)?;
        if let Some(properties) = publish.properties.as_ref().filter(|_| topic.starts_with(STREAM_PREFIX)) {
            let announced = self.announced_gap.take();
            self.warn(stream_gap::describe(&properties.user).filter(|gap| Some(gap) != announced.as_ref()));
        }
        let qos2_id = publish.packet_id.filter(|_| publish.qos == QoS::ExactlyOnce);
        let is_repeated = qos2_id.is_some_and(|id| self.unreleased.contains(&id));
        let is_taken = is_repeated || (!self.ended && self.show(&topic, publish)?);
        // The broker may hold back a deletion until it can deliver it, so a remover acknowledges everything.
        let Some(id) = publish.packet_id.filter(|_| is_taken || self.remover.is_some()) else {
            return Ok(());
        };
        self.unreleased.extend(qos2_id);
        let ack = Ack::success(id);
        Ok(self.client.queue(&if qos2_id.is_some() { Packet::PubRec(ack) } else { Packet::PubAck(ack) })?)
    }

    fn handle_pubrel(&mut self, id: PacketId) -> anyhow::Result<()> {
        let mut complete = Ack::success(id);
        if !self.unreleased.remove(&id) && self.client.protocol() == Protocol::V5 {
            complete.reason = ReasonCode::PacketIdentifierNotFound;
        }
        Ok(self.client.queue(&Packet::PubComp(complete))?)
    }

    fn topic(&mut self, publish: &Publish) -> Result<TopicName, ClientError> {
        match (&publish.topic, publish.topic_alias) {
            (Some(topic), alias) => {
                if let Some(alias) = alias {
                    self.aliases.insert(alias, topic.clone());
                }
                Ok(topic.clone())
            }
            (None, alias) => {
                let known = alias.and_then(|alias| self.aliases.get(&alias)).cloned();
                known.ok_or(ClientError::Unexpected("an unknown topic alias"))
            }
        }
    }

    /// Prints a message unless a flag omits it. Returns false if the run has ended before this message.
    fn show(&mut self, topic: &TopicName, publish: &Publish) -> anyhow::Result<bool> {
        if self.settings.retained_only && !publish.retain {
            self.ends_when_idle = true;
            self.ended |= self.remover.is_none();
            return Ok(false);
        }
        if publish.retain {
            self.last_progress = Instant::now();
        }
        if self.settings.filter_out.iter().any(|filter| filter.matches(topic)) {
            return Ok(true);
        }
        // With --retain-as-published, each deletion comes back as an empty message with the retain flag.
        if publish.retain
            && !publish.payload.is_empty()
            && let Some(remover) = &mut self.remover
        {
            remover.remove(topic, &mut self.client)?;
        }
        if self.settings.no_retained && publish.retain {
            return Ok(true);
        }
        match self.print.message(topic, publish) {
            Ok(()) => self.received += 1,
            // The reader has closed the pipe, as `head -1` does.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => self.is_output_closed = true,
            Err(error) => return Err(error).context("cannot write to standard output"),
        }
        self.ended |= self.is_satisfied();
        Ok(!self.is_output_closed)
    }
}
