//! `zwerm sub`: subscribes to topic filters and prints the messages.
//!
//! A QoS 2 message is printed on PUBREL, so that it is printed exactly once. Start at [`run`]. `receive` is the part
//! that is independent of the command line.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::num::NonZeroU16;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::{Args, ValueEnum};
use jiff::ZonedDateTime;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep_until};
use zwerm_terminal::{TerminationSignals, UsageError};
use zwerm_wire::{
    Ack, Packet, PacketId, Protocol, Publish, QoS, ReasonCode, RetainHandling, SubAck, Subscribe,
    SubscribeFilter, SubscribeOptions, TopicFilter, TopicName,
};

use super::arguments::{ConnectArguments, qos};
use super::client::{Client, ClientError, describe_reason};
use super::format::Format;

const EXAMPLES: &str = "\
Examples:
  zwerm sub -t 'sensors/#' -v                       all messages under sensors/, with their topics
  zwerm sub -p 1884 -t a -t b -q 2                  two topics on node 2
  zwerm sub -t 'sensors/#' -F '%I %t %p'            with timestamps; %j prints JSON
  zwerm sub -t sensors/1/temp -C 1 -W 5             wait up to five seconds for one message
  zwerm sub -t '$share/workers/jobs' -q 1           share the work with other subscribers
  zwerm sub -t 'jobs/#' -q 1 -c -i worker-1         keep a persistent session while offline";

/// Arguments of `zwerm sub`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, disable_help_flag = true)]
pub struct Arguments {
    /// Topic filter to subscribe to; may be repeated
    #[arg(short = 't', long = "topic", required_unless_present = "url", value_name = "FILTER")]
    topics: Vec<String>,
    /// Do not print messages that match this filter; may be repeated
    #[arg(short = 'T', long, value_name = "FILTER")]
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
    /// Do not print a newline after each message
    #[arg(short = 'N')]
    no_line_feed: bool,
    /// Exit after this many messages
    #[arg(short = 'C', value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Exit after this many seconds; fail if the count of -C was not reached
    #[arg(short = 'W', value_name = "SECONDS")]
    timeout: Option<u64>,
    /// Exit as soon as the subscriptions are acknowledged
    #[arg(short = 'E', conflicts_with_all = ["count", "retained_only"])]
    end_when_subscribed: bool,
    /// Do not print retained messages
    #[arg(short = 'R', conflicts_with = "retained_only")]
    no_retained: bool,
    /// Print only retained messages, and exit at the first message that is not retained
    #[arg(long)]
    retained_only: bool,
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

fn filter(flag: &str, text: &str) -> Result<TopicFilter, UsageError> {
    TopicFilter::new(text).map_err(|error| UsageError(format!("{flag} {text:?}: {error}")))
}

impl Arguments {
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
/// Fails if the connection fails, a subscription is rejected, or the requested number of messages does not arrive in
/// time.
pub async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let settings = arguments.subscriber_options()?;
    let connect = arguments.connect.connect("sub", &arguments.connect.properties()?)?;
    let timeout = arguments.timeout.map(Duration::from_secs);
    let deadline = timeout.map(|timeout| Instant::now() + timeout);
    let mut signals = TerminationSignals::listen()?;
    let (client, _) = arguments.connect.open(connect).await?;
    let print = Printer {
        out: io::stdout(),
        verbose: arguments.verbose,
        format: arguments.format,
        line_feed: !arguments.no_line_feed,
    };
    let mut subscriber = Subscriber::new(client, settings, print)?;
    // `receive` is cancel-safe.
    tokio::select! {
        done = subscriber.receive() => done?,
        _ = signals.next() => {}
        () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
            if let Some(count) = arguments.count {
                let seconds = timeout.unwrap_or_default().as_secs();
                let seen = subscriber.printed;
                subscriber.client.finish().await?;
                bail!("timed out: received {seen} of {count} messages within {seconds} s");
            }
        }
    }
    Ok(subscriber.client.finish().await?)
}

/// The subscriptions, and the options that select messages and end the run.
#[derive(Debug)]
pub(super) struct SubscriberOptions {
    pub(super) subscribe: Subscribe,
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
}

impl<W: Write> Printer<W> {
    fn message(&mut self, topic: &TopicName, publish: &Publish) -> io::Result<()> {
        let mut line = match &self.format {
            Some(format) => match format.line(topic, publish, &ZonedDateTime::now()) {
                Ok(line) => line,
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

/// A running subscriber.
#[derive(Debug)]
pub(super) struct Subscriber<S, W> {
    pub(super) client: Client<S>,
    settings: SubscriberOptions,
    pub(super) print: Printer<W>,
    pub(super) printed: u64,
    /// QoS 2 messages that are waiting for PUBREL.
    awaiting_pubrel: BTreeMap<PacketId, (TopicName, Publish)>,
    aliases: BTreeMap<NonZeroU16, TopicName>,
    ended: bool,
}

impl<S: AsyncRead + AsyncWrite, W: Write> Subscriber<S, W> {
    /// Creates a subscriber and queues its SUBSCRIBE.
    pub(super) fn new(
        mut client: Client<S>,
        settings: SubscriberOptions,
        print: Printer<W>,
    ) -> Result<Self, ClientError> {
        client.queue(&Packet::Subscribe(settings.subscribe.clone()))?;
        Ok(Self {
            client,
            settings,
            print,
            printed: 0,
            awaiting_pubrel: BTreeMap::new(),
            aliases: BTreeMap::new(),
            ended: false,
        })
    }

    /// Prints messages until an exit condition is met. It is cancel-safe, because each packet is handled without
    /// awaiting.
    pub(super) async fn receive(&mut self) -> anyhow::Result<()> {
        while !self.ended {
            let packet = self.client.receive().await?;
            self.handle_packet(packet)?;
        }
        Ok(())
    }

    fn handle_packet(&mut self, packet: Packet) -> anyhow::Result<()> {
        match packet {
            Packet::SubAck(suback) => self.handle_suback(&suback),
            Packet::Publish(publish) => self.handle_publish(publish),
            Packet::PubRel(release) => self.handle_pubrel(release.packet_id),
            _ => Err(ClientError::Unexpected("an unexpected packet").into()),
        }
    }

    fn handle_suback(&mut self, suback: &SubAck) -> anyhow::Result<()> {
        let reason_string =
            suback.properties.as_ref().and_then(|properties| properties.reason_string.as_deref());
        for (request, reason) in self.settings.subscribe.filters.iter().zip(&suback.reasons) {
            if reason.is_error() {
                bail!(
                    "the broker rejected the subscription to {}: {}",
                    request.filter.as_str(),
                    describe_reason(*reason, reason_string)
                );
            }
        }
        self.ended |= self.settings.end_when_subscribed;
        Ok(())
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
            self.ended = true;
        }
        let unwanted = self.ended
            || (self.settings.no_retained && publish.retain)
            || self.settings.filter_out.iter().any(|filter| filter.matches(topic));
        if unwanted {
            return Ok(());
        }
        match self.print.message(topic, publish) {
            Ok(()) => self.printed += 1,
            // The reader has closed the pipe, as `head -1` does.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => self.ended = true,
            Err(error) => return Err(error).context("cannot write to standard output"),
        }
        self.ended |= self.settings.count.is_some_and(|count| self.printed >= count);
        Ok(())
    }
}
