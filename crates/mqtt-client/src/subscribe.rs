//! `zwerm sub`: subscribes to topic filters and prints the messages.
//!
//! A QoS 2 message is printed on PUBREL, so that it is printed exactly once. Start at [`run`]. `receive` is the part
//! that is independent of the command line.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::num::NonZeroU16;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::{Args, ValueEnum};
use jiff::ZonedDateTime;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep_until, timeout_at};
use zwerm_terminal::{TerminationSignals, UsageError, note};
use zwerm_wire::{
    Ack, ConnAck, Packet, PacketId, Protocol, Publish, QoS, ReasonCode, RetainHandling, SubAck, Subscribe,
    SubscribeFilter, SubscribeOptions, TopicFilter, TopicName, Unsubscribe,
};

use super::arguments::{ConnectArguments, qos};
use super::client::{Client, ClientError, describe_reason};
use super::format::Format;
use super::reconnect::Dialer;
use super::removal::Remover;
use super::unsupported;

/// A live message ends `--remove-retained --retained-only` only after this long without progress. The deletions come back as
/// live messages, which on some brokers, or in large numbers, overtake the rest of a retained tree.
const REMOVAL_IDLE_TIME: Duration = Duration::from_secs(2);
/// How long an exiting subscriber waits for the next acknowledgment of a deletion.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The beginning of the filters that read zwerm's streams.
const STREAM_PREFIX: &str = "$SYS/stream/";

const EXAMPLES: &str = "\
Examples:
  zwerm sub -t 'sensors/#' -v                       all messages under sensors/, with their topics
  zwerm sub -p 1884 -t a -t b -q 2                  two topics on node 2
  zwerm sub -h node-1,node-2,node-3 -t 'sensors/#'  move to another node when the connection is lost
  zwerm sub -t 'sensors/#' -F '%I %t %p'            with timestamps; %j prints JSON
  zwerm sub -t sensors/1/temp -C 1 -W 5             wait up to five seconds for one message
  zwerm sub -t '$share/workers/jobs' -q 1           share the work with other subscribers
  zwerm sub -t 'jobs/#' -q 1 -c -i worker-1         keep a persistent session while offline
  zwerm sub -U 'jobs/#' -c -i worker-1 -E           remove a subscription from that session
  zwerm sub -t 'old/#' --remove-retained -W 5       delete the retained messages under old/";

/// Arguments of `zwerm sub`.
#[derive(Debug, Args)]
#[command(after_help = format!("{EXAMPLES}\n\n{}", unsupported::HELP), args_override_self = true)]
#[command(version, disable_help_flag = true, disable_version_flag = true)]
pub struct Arguments {
    /// Topic filter to subscribe to; may be repeated
    #[arg(short = 't', long = "topic", required_unless_present_any = ["url", "unsubscribe"], value_name = "FILTER", allow_hyphen_values = true)]
    topics: Vec<String>,
    /// Topic filter to unsubscribe from, after subscribing; may be repeated
    #[arg(short = 'U', long, value_name = "FILTER", allow_hyphen_values = true)]
    unsubscribe: Vec<String>,
    /// Do not print messages that match this filter; may be repeated
    #[arg(short = 'T', long, value_name = "FILTER", allow_hyphen_values = true)]
    filter_out: Vec<String>,
    /// Maximum QoS of the subscriptions: 0, 1 or 2
    #[arg(short = 'q', long, default_value = "0", value_parser = qos)]
    qos: QoS,
    /// Print the topic before each payload
    #[arg(short = 'v', long)]
    verbose: bool,
    /// Output format as in mosquitto_sub, such as '%t %p' or '@H:@M:@S %j'
    #[arg(short = 'F', value_name = "FORMAT", allow_hyphen_values = true, value_parser = Format::parse)]
    format: Option<Format>,
    /// Indent the JSON of %j and %J
    #[arg(long)]
    pretty: bool,
    /// Print a random sample of this percentage of the messages; -C also counts the others
    #[arg(long, value_name = "PERCENT", default_value = "100", value_parser = percentage)]
    random_filter: f64,
    /// Do not print a newline after each message
    #[arg(short = 'N')]
    no_line_feed: bool,
    /// Exit after this many messages
    #[arg(short = 'C', value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Exit after this many seconds; fail if the count of -C was not reached
    #[arg(short = 'W', value_name = "SECONDS")]
    timeout: Option<u64>,
    /// Exit as soon as -t and -U are acknowledged
    #[arg(short = 'E')]
    end_when_subscribed: bool,
    /// Has no effect, as in mosquitto_sub; use -D CONNECT receive-maximum to limit the messages in flight
    #[arg(short = 'M', value_name = "COUNT")]
    _max_inflight: Option<u16>,
    /// Do not print retained messages
    #[arg(short = 'R', conflicts_with = "retained_only")]
    no_retained: bool,
    /// Print only retained messages, and exit at the first message that is not retained
    #[arg(long)]
    retained_only: bool,
    /// Delete each retained message that arrives, unless it matches -T; --retained-only then waits until none has arrived for 2 s
    #[arg(long)]
    remove_retained: bool,
    /// Preserve the retain flag as the publisher set it (MQTT 5.0)
    #[arg(long)]
    retain_as_published: bool,
    /// When the broker should send retained messages (MQTT 5.0)
    #[arg(long, value_enum, default_value = "always")]
    retain_handling: Handling,
    #[command(flatten)]
    connect: ConnectArguments,
}

/// The values of `--retain-handling`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Handling {
    /// On every subscribe
    Always,
    /// Only if the subscription is new
    New,
    /// Never
    Never,
}

fn percentage(text: &str) -> Result<f64, &'static str> {
    let percent = text.parse::<f64>().ok().filter(|percent| *percent > 0.0 && *percent <= 100.0);
    percent.ok_or("expected a percentage above 0 and up to 100")
}

fn filter(flag: &str, text: &str) -> Result<TopicFilter, UsageError> {
    TopicFilter::new(text).map_err(|error| UsageError(format!("{flag} {text:?}: {error}")))
}

impl Arguments {
    /// Returns whether `--quiet` was given.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.connect.quiet
    }

    fn subscriber_options(&self) -> anyhow::Result<SubscriberOptions> {
        let properties = self.connect.properties()?;
        if self.connect.protocol() != Protocol::V5
            && (self.retain_as_published || self.retain_handling != Handling::Always)
        {
            bail!(UsageError(
                "--retain-as-published and --retain-handling require MQTT 5.0; use -V 5".into()
            ));
        }
        let options = SubscribeOptions {
            qos: self.qos,
            no_local: false,
            retain_as_published: self.retain_as_published,
            retain_handling: match self.retain_handling {
                Handling::Always => RetainHandling::Send,
                Handling::New => RetainHandling::SendIfNew,
                Handling::Never => RetainHandling::DoNotSend,
            },
        };
        let filters = self.connect.topic().into_iter().chain(self.topics.iter().map(String::as_str));
        let filters = filters.map(|topic| Ok(SubscribeFilter { filter: filter("-t", topic)?, options }));
        Ok(SubscriberOptions {
            subscribe: Subscribe {
                packet_id: PacketId::MIN,
                subscription_id: properties.subscription_id,
                user: properties.subscribe_user,
                filters: filters.collect::<Result<_, UsageError>>()?,
            },
            unsubscribe: Unsubscribe {
                packet_id: PacketId::MIN.saturating_add(1),
                user: properties.unsubscribe_user,
                filters: self.unsubscribe.iter().map(|text| filter("-U", text)).collect::<Result<_, _>>()?,
            },
            remove_retained: self.remove_retained,
            filter_out: self.filter_out.iter().map(|text| filter("-T", text)).collect::<Result<_, _>>()?,
            count: self.count,
            end_when_subscribed: self.end_when_subscribed,
            no_retained: self.no_retained,
            retained_only: self.retained_only,
        })
    }
}

/// Prints messages until the count is reached, the timeout expires or a signal arrives.
///
/// # Errors
/// Fails if the connection fails for good, all subscriptions are rejected, or the requested number of messages does not arrive in
/// time.
pub async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let settings = arguments.subscriber_options()?;
    let reads_stream =
        settings.subscribe.filters.iter().any(|it| it.filter.as_str().starts_with(STREAM_PREFIX));
    let connect = arguments.connect.connect("sub", &arguments.connect.properties()?)?;
    let timeout = arguments.timeout.map(Duration::from_secs);
    let deadline = timeout.map(|timeout| Instant::now() + timeout);
    let mut signals = TerminationSignals::listen()?;
    let mut dialer = Dialer::new(&arguments.connect, connect);
    let (client, connack) = dialer.open().await?;
    let print = Printer {
        out: io::stdout(),
        verbose: arguments.verbose,
        format: if arguments.pretty { arguments.format.map(Format::pretty) } else { arguments.format },
        probability: arguments.random_filter / 100.0,
        quiet: arguments.connect.quiet,
        line_feed: !arguments.no_line_feed,
    };
    let mut subscriber = Subscriber::new(client, &connack, settings, print)?;
    let mut is_timed_out = false;
    let mut is_connected = true;
    // `receive` is cancel-safe.
    let receive = async {
        while let Err(error) = subscriber.receive().await {
            // Another connection would begin the retained messages again.
            if arguments.retained_only || arguments.remove_retained {
                return Err(error);
            }
            if reads_stream && error.is::<ClientError>() {
                bail!(
                    "{error:#}; reconnecting would repeat or skip messages of the stream, so subscribe again from a time, \
                     or from the last zwerm-id, which -V 5 -F '%P %p' prints"
                );
            }
            is_connected = false;
            let (client, connack) = dialer.reopen(error).await?;
            is_connected = true;
            subscriber.resume(client, &connack)?;
        }
        Ok(())
    };
    tokio::select! {
        done = receive => done?,
        // An interrupted command must not go on deleting.
        _ = signals.next() => subscriber.remover = None,
        () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => is_timed_out = true,
    }
    if !is_connected {
        ensure!(!is_timed_out, "timed out while reconnecting");
        return Ok(());
    }
    let seen = subscriber.received;
    tokio::select! {
        done = subscriber.finish() => done?,
        _ = signals.next() => {}
    }
    if is_timed_out && let Some(count) = arguments.count {
        let seconds = timeout.unwrap_or_default().as_secs();
        bail!("timed out: received {seen} of {count} messages within {seconds} s");
    }
    Ok(())
}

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
    /// QoS 2 messages that are waiting for PUBREL.
    awaiting_pubrel: BTreeMap<PacketId, (TopicName, Publish)>,
    aliases: BTreeMap<NonZeroU16, TopicName>,
    ended: bool,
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
            awaiting_pubrel: BTreeMap::new(),
            aliases: BTreeMap::new(),
            ended: false,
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
    fn resume(&mut self, client: Client<S>, connack: &ConnAck) -> anyhow::Result<()> {
        self.client = client;
        self.aliases.clear();
        if !connack.session_present {
            // Their PUBREL will never come.
            for (topic, publish) in std::mem::take(&mut self.awaiting_pubrel).into_values() {
                self.show(&topic, &publish)?;
            }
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
        let removed = self.remover.map_or(Ok(()), Remover::into_result);
        let disconnected = self.client.finish().await;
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
                    if !self.print.quiet {
                        note(&problem);
                    }
                }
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
            (Packet::Publish(publish), _) => self.handle_publish(publish)?,
            (Packet::PubRel(release), _) => self.handle_pubrel(release.packet_id)?,
            (Packet::PubAck(ack), Some(remover)) => {
                remover.handle_ack(&ack, &mut self.client)?;
                self.last_progress = Instant::now();
            }
            _ => bail!(ClientError::Unexpected("an unexpected packet")),
        }
        Ok(())
    }

    fn complete_request(&mut self) {
        self.pending_requests = self.pending_requests.saturating_sub(1);
        self.ended |= self.settings.end_when_subscribed && self.pending_requests == 0;
    }

    fn handle_publish(&mut self, publish: Publish) -> anyhow::Result<()> {
        let topic = self.topic(&publish)?;
        match (publish.qos, publish.packet_id) {
            (QoS::ExactlyOnce, Some(id)) => {
                // A retransmission overwrites the same entry.
                self.awaiting_pubrel.insert(id, (topic, publish));
                self.client.queue(&Packet::PubRec(Ack::success(id)))?;
            }
            (_, id) => {
                self.show(&topic, &publish)?;
                if let Some(id) = id {
                    self.client.queue(&Packet::PubAck(Ack::success(id)))?;
                }
            }
        }
        Ok(())
    }

    fn handle_pubrel(&mut self, id: PacketId) -> anyhow::Result<()> {
        let mut complete = Ack::success(id);
        match self.awaiting_pubrel.remove(&id) {
            Some((topic, publish)) => self.show(&topic, &publish)?,
            None if self.client.protocol() == Protocol::V5 => {
                complete.reason = ReasonCode::PacketIdentifierNotFound
            }
            None => {}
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

    fn show(&mut self, topic: &TopicName, publish: &Publish) -> anyhow::Result<()> {
        if self.settings.retained_only && !publish.retain {
            self.ends_when_idle = true;
            self.ended |= self.remover.is_none();
            return Ok(());
        }
        if publish.retain && !self.ended {
            self.last_progress = Instant::now();
        }
        if self.ended || self.settings.filter_out.iter().any(|filter| filter.matches(topic)) {
            return Ok(());
        }
        // With --retain-as-published, each deletion comes back as an empty message with the retain flag.
        if publish.retain
            && !publish.payload.is_empty()
            && let Some(remover) = &mut self.remover
        {
            remover.remove(topic, &mut self.client)?;
        }
        if self.settings.no_retained && publish.retain {
            return Ok(());
        }
        match self.print.message(topic, publish) {
            Ok(()) => self.received += 1,
            // The reader has closed the pipe, as `head -1` does.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => self.ended = true,
            Err(error) => return Err(error).context("cannot write to standard output"),
        }
        self.ended |= self.settings.count.is_some_and(|count| self.received >= count);
        Ok(())
    }
}
