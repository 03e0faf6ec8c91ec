//! `zwerm pub`: publishes messages and exits once all of them are acknowledged.
//!
//! Start at [`run`]. [`send`] is the part that is independent of the command line.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use clap::Args;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, Stdin, stdin};
use zwerm_terminal::UsageError;
use zwerm_wire::{
    Ack, ConnAck, MessageProperties, Packet, PacketId, Protocol, Publish, QoS, ReasonCode, TopicName,
};

use super::arguments::{ConnectArguments, qos};
use super::client::{Client, ClientError, describe_reason};
use super::reconnect::Dialer;
use super::source::Source;
use super::unconfirmed::Unconfirmed;
use super::unsupported;

/// The maximum number of QoS 1 and 2 messages in flight, unless the broker's Receive Maximum is lower.
const MAX_INFLIGHT: u16 = 1_000;
/// The default for QoS 2 with MQTT 3.x, which cannot announce a limit. Mosquitto acknowledges any further message, and drops it.
const V3_QOS2_INFLIGHT: u16 = 20;
/// The size of the output buffer, in bytes, at which no further message is encoded.
pub(super) const MAX_OUTPUT_BYTES: usize = 256 << 10;
/// How often a message is sent again. An MQTT 3.x broker can reject it only by closing the connection.
const MAX_RETRIES: u32 = 10;

const EXAMPLES: &str = "\
Examples:
  zwerm pub -t sensors/1/temp -m 21.5 -q 1          one message, acknowledged
  zwerm pub -p 1884 -t door/state -m open -r        a retained message, on node 2
  zwerm pub -t sensors/1/temp -n -r                 delete the retained message
  tail -f readings.csv | zwerm pub -t readings -l -q 1
  zwerm pub -t jobs -f job.json -D PUBLISH content-type application/json -D PUBLISH response-topic jobs/done
  zwerm pub -L mqtts://anna:secret@broker.example/jobs -m 7 --cafile ca.pem
  zwerm pub -t tick -m x --repeat 10 --repeat-delay 0.5";

/// Arguments of `zwerm pub`.
#[derive(Debug, Args)]
#[command(after_help = format!("{EXAMPLES}\n\n{}", unsupported::HELP), args_override_self = true)]
#[command(version, disable_help_flag = true, disable_version_flag = true)]
pub struct Arguments {
    /// Topic to publish to
    #[arg(short = 't', long, required_unless_present = "url", allow_hyphen_values = true)]
    topic: Option<String>,
    /// QoS: 0, 1 or 2
    #[arg(short = 'q', long, default_value = "0", value_parser = qos)]
    qos: QoS,
    /// Set the retain flag, so that the broker keeps the message for future subscribers
    #[arg(short = 'r', long)]
    retain: bool,
    #[command(flatten)]
    what: PayloadArguments,
    /// Send the message this many times
    #[arg(long, default_value_t = 1, value_name = "TIMES", conflicts_with = "stdin_line")]
    repeat: u32,
    /// Seconds between repetitions
    #[arg(long, default_value_t = 0.0, value_name = "SECONDS", value_parser = seconds)]
    repeat_delay: f64,
    /// Maximum number of QoS 1 and 2 messages in flight; 0 for as many as the broker allows, up to 1000, or 20 for QoS 2 with MQTT 3.x
    #[arg(short = 'M', default_value_t = 0, value_name = "COUNT")]
    max_inflight: u16,
    #[command(flatten)]
    connect: ConnectArguments,
}

/// Where the payload comes from.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct PayloadArguments {
    /// Send this text as the payload
    #[arg(short = 'm', long, value_name = "PAYLOAD", allow_hyphen_values = true)]
    message: Option<OsString>,
    /// Send the contents of a file as the payload
    #[arg(short = 'f', long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Send an empty payload; with -r, this deletes the retained message
    #[arg(short = 'n', long)]
    null_message: bool,
    /// Send all of standard input as one message
    #[arg(short = 's', long)]
    stdin_file: bool,
    /// Send each line of standard input as a separate message
    #[arg(short = 'l', long)]
    stdin_line: bool,
}

fn seconds(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.0..=86_400.0).contains(&seconds) => Ok(seconds),
        _ => Err("expected a number of seconds from 0 to 86400".to_owned()),
    }
}

impl Arguments {
    /// Returns whether `--quiet` was given.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.connect.quiet
    }

    async fn source(&self) -> anyhow::Result<Source<Stdin>> {
        let payload = if self.what.stdin_line {
            return Ok(Source::lines(stdin()));
        } else if let Some(message) = &self.what.message {
            message.clone().into_encoded_bytes().into()
        } else if let Some(file) = &self.what.file {
            let read = tokio::fs::read(file).await;
            read.with_context(|| format!("cannot read {}", file.display()))?.into()
        } else if self.what.stdin_file {
            let mut input = Vec::new();
            stdin().read_to_end(&mut input).await.context("cannot read standard input")?;
            input.into()
        } else {
            Bytes::new()
        };
        Ok(Source::repeated(payload, self.repeat, Duration::from_secs_f64(self.repeat_delay)))
    }
}

/// Runs `zwerm pub`.
///
/// # Errors
/// Fails unless every message was sent and, with QoS 1 or 2, acknowledged. With `-l`, it also fails if a QoS 0 line may be lost.
pub async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let topic = arguments.topic.as_deref().or(arguments.connect.topic()).unwrap_or_default();
    let topic =
        TopicName::new(topic.to_owned()).map_err(|error| UsageError(format!("-t {topic:?}: {error}")))?;
    let properties = arguments.connect.properties()?;
    let connect = arguments.connect.connect("pub", &properties)?;
    let template = Template {
        topic,
        qos: arguments.qos,
        retain: arguments.retain,
        properties: properties.publish,
        topic_alias: properties.topic_alias,
        max_inflight: NonZeroU16::new(arguments.max_inflight),
    };
    let mut source = arguments.source().await?;
    let mut dialer = Dialer::new(&arguments.connect, connect);
    let opened = dialer.open().await?;
    let reopen =
        async |error| if arguments.what.stdin_line { dialer.reopen(error).await } else { Err(error) };
    send(opened, reopen, &template, &mut source).await
}

/// What all messages of one run have in common.
#[derive(Debug)]
pub(super) struct Template {
    pub(super) topic: TopicName,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    pub(super) properties: Option<MessageProperties>,
    pub(super) topic_alias: Option<NonZeroU16>,
    pub(super) max_inflight: Option<NonZeroU16>,
}

impl Template {
    fn check_supported(&self, connack: &ConnAck) -> anyhow::Result<()> {
        let highest = connack.properties.maximum_qos.unwrap_or(QoS::ExactlyOnce);
        if self.qos > highest {
            bail!("the broker's maximum QoS is {}; use a lower -q", highest as u8);
        }
        let aliases = connack.properties.topic_alias_maximum.unwrap_or(0);
        if self.topic_alias.is_some_and(|alias| alias.get() > aliases) {
            bail!("the broker's Topic Alias Maximum is {aliases}; lower or omit topic-alias");
        }
        if self.retain && connack.properties.retain_available == Some(false) {
            bail!("the broker does not support retained messages; omit -r");
        }
        Ok(())
    }

    fn message(&self, payload: Bytes, packet_id: Option<PacketId>, dup: bool) -> Packet {
        Packet::Publish(Publish {
            dup,
            qos: self.qos,
            retain: self.retain,
            packet_id,
            topic: Some(self.topic.clone()),
            topic_alias: self.topic_alias,
            subscription_ids: Vec::new(),
            properties: self.properties.clone().map(Box::new),
            payload,
        })
    }
}

/// Sends every payload of `source`, waits for all acknowledgments and disconnects. After a failure, it continues on the
/// connection that `reopen` returns, unless nothing is left to send.
pub(super) async fn send<S, R>(
    (mut client, mut connack): (Client<S>, ConnAck),
    mut reopen: impl AsyncFnMut(anyhow::Error) -> anyhow::Result<(Client<S>, ConnAck)>,
    template: &Template,
    source: &mut Source<R>,
) -> anyhow::Result<()>
where
    S: AsyncRead + AsyncWrite,
    R: AsyncRead + Unpin,
{
    let mut publisher = Publisher {
        template,
        outgoing: Outgoing::new(&connack),
        sent: VecDeque::new(),
        retries: 0,
        unconfirmed: Unconfirmed::default(),
    };
    loop {
        publisher.resume(&mut client, &connack)?;
        let error = match publisher.send_all(&mut client, source).await {
            Ok(()) => break client.finish().await?,
            Err(error) if publisher.retries >= MAX_RETRIES => {
                return Err(error.context(format!("a message was not acknowledged in {MAX_RETRIES} retries")));
            }
            Err(error) => error,
        };
        publisher.unconfirmed.abandon(&client);
        tokio::select! {
            // An error that another connection would not cure is reported in any case.
            biased;
            opened = reopen(error) => (client, connack) = opened?,
            read = source.exhausted(), if publisher.sent.is_empty() => break read.context("cannot read standard input")?,
        }
    }
    publisher.unconfirmed.into_result()
}

/// The state of a run that outlives its connections.
struct Publisher<'a> {
    template: &'a Template,
    outgoing: Outgoing,
    /// The messages in flight, oldest first.
    sent: VecDeque<(PacketId, Bytes)>,
    /// How often they were sent again since the last acknowledgment.
    retries: u32,
    unconfirmed: Unconfirmed,
}

impl Publisher<'_> {
    /// Adopts the limits of a connection, and repeats what the previous one has left in flight.
    fn resume<S: AsyncRead + AsyncWrite>(
        &mut self,
        client: &mut Client<S>,
        connack: &ConnAck,
    ) -> anyhow::Result<()> {
        self.template.check_supported(connack)?;
        let has_hidden_limit = client.protocol() != Protocol::V5 && self.template.qos == QoS::ExactlyOnce;
        let default = if has_hidden_limit { V3_QOS2_INFLIGHT } else { u16::MAX };
        self.outgoing.window =
            send_window(connack).min(self.template.max_inflight.map_or(default, NonZeroU16::get));
        ensure!(
            self.sent.is_empty() || connack.session_present || self.template.qos != QoS::ExactlyOnce,
            "the session has ended with {} QoS 2 messages in flight, which may not have arrived; keep it with -c and -i",
            self.sent.len()
        );
        self.outgoing.has_repeated = !self.sent.is_empty();
        self.retries += u32::from(self.outgoing.has_repeated);
        for (id, payload) in &self.sent {
            client.queue(&match self.outgoing.inflight.get(id) {
                Some(ExpectedAck::Complete) => Packet::PubRel(Ack::success(*id)),
                _ => self.template.message(payload.clone(), Some(*id), connack.session_present),
            })?;
        }
        Ok(())
    }

    async fn send_all<S, R>(&mut self, client: &mut Client<S>, source: &mut Source<R>) -> anyhow::Result<()>
    where
        S: AsyncRead + AsyncWrite,
        R: AsyncRead + Unpin,
    {
        let Self { template, outgoing, sent, retries, unconfirmed } = self;
        // A single message takes the same packets as with mosquitto_pub.
        let needs_pings = template.qos == QoS::AtMostOnce && matches!(source, Source::Lines { .. });
        let mut exhausted = false;
        while !unconfirmed.confirm(client)? || !exhausted || !outgoing.is_done() {
            let can_send = !exhausted && outgoing.has_capacity() && client.queued() < MAX_OUTPUT_BYTES;
            tokio::select! {
                packet = client.step() => if let Some(packet) = packet? {
                    if let Packet::PubAck(ack) | Packet::PubComp(ack) = &packet
                        && let Some(at) = sent.iter().position(|(id, _)| *id == ack.packet_id)
                    {
                        sent.remove(at);
                    }
                    *retries = 0;
                    outgoing.handle_ack(packet, client)?;
                },
                payload = source.next(), if can_send => match payload.context("cannot read standard input")? {
                    Some(payload) => {
                        let id = (template.qos != QoS::AtMostOnce).then(|| outgoing.begin(template.qos));
                        sent.extend(id.map(|id| (id, payload.clone())));
                        client.queue(&template.message(payload, id, false))?;
                        if needs_pings {
                            unconfirmed.add();
                        }
                    }
                    None => exhausted = true,
                },
            }
        }
        Ok(())
    }
}

/// Returns how many QoS 1 and 2 messages may be in flight.
pub(super) fn send_window(connack: &ConnAck) -> u16 {
    connack.properties.receive_maximum.map_or(MAX_INFLIGHT, |maximum| maximum.get().min(MAX_INFLIGHT))
}

/// The outgoing messages that are in flight.
pub(super) struct Outgoing {
    window: u16,
    next: PacketId,
    inflight: BTreeMap<PacketId, ExpectedAck>,
    /// Whether packets of an earlier connection were sent again.
    has_repeated: bool,
}

/// The next acknowledgment expected for a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpectedAck {
    /// PUBACK.
    Acknowledged,
    /// PUBREC.
    Received,
    /// PUBCOMP.
    Complete,
}

impl Outgoing {
    pub(super) fn new(connack: &ConnAck) -> Self {
        Self {
            window: send_window(connack),
            next: NonZeroU16::MIN,
            inflight: BTreeMap::new(),
            has_repeated: false,
        }
    }

    /// Returns whether every message is acknowledged.
    pub(super) fn is_done(&self) -> bool {
        self.inflight.is_empty()
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.inflight.len() < usize::from(self.window)
    }

    /// Allocates a packet ID. One is always free, because the window is smaller than the ID space.
    pub(super) fn begin(&mut self, qos: QoS) -> PacketId {
        while self.inflight.contains_key(&self.next) {
            self.next = self.next.checked_add(1).unwrap_or(PacketId::MIN);
        }
        let id = self.next;
        let expected =
            if qos == QoS::AtLeastOnce { ExpectedAck::Acknowledged } else { ExpectedAck::Received };
        self.inflight.insert(id, expected);
        self.next = id.checked_add(1).unwrap_or(PacketId::MIN);
        id
    }

    /// Handles an acknowledgment from the broker.
    pub(super) fn handle_ack<S>(&mut self, packet: Packet, client: &mut Client<S>) -> anyhow::Result<()>
    where
        S: AsyncRead + AsyncWrite,
    {
        match packet {
            Packet::PubAck(ack) => self.advance(&ack, ExpectedAck::Acknowledged, None),
            Packet::PubRec(ack) => {
                self.advance(&ack, ExpectedAck::Received, Some(ExpectedAck::Complete))?;
                Ok(client.queue(&Packet::PubRel(Ack::success(ack.packet_id)))?)
            }
            Packet::PubComp(ack) => self.advance(&ack, ExpectedAck::Complete, None),
            _ => Err(ClientError::Unexpected("a packet other than an acknowledgment").into()),
        }
    }

    fn advance(&mut self, ack: &Ack, expected: ExpectedAck, then: Option<ExpectedAck>) -> anyhow::Result<()> {
        if self.inflight.remove(&ack.packet_id) != Some(expected) {
            return Err(ClientError::Unexpected("an unexpected acknowledgment").into());
        }
        // A repeated PUBREL finds no message if the first one has arrived.
        if ack.reason.is_error() && !(self.has_repeated && ack.reason == ReasonCode::PacketIdentifierNotFound)
        {
            let reason_string =
                ack.properties.as_ref().and_then(|properties| properties.reason_string.as_deref());
            bail!("the broker rejected the message: {}", describe_reason(ack.reason, reason_string));
        }
        if let Some(then) = then {
            self.inflight.insert(ack.packet_id, then);
        }
        Ok(())
    }
}
