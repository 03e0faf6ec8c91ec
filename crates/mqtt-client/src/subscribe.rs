//! `zwerm sub`: subscribes to topic filters and prints the messages.
//!
//! This is the command line, and how a run ends. `subscriber.rs` handles the packets. Start at [`run`].

use std::io;
use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::{Args, ValueEnum};
use tokio::time::{Instant, sleep_until};
use zwerm_terminal::{TerminationSignals, UsageError};
use zwerm_wire::{
    PacketId, Protocol, QoS, RetainHandling, Subscribe, SubscribeFilter, SubscribeOptions, TopicFilter,
    Unsubscribe,
};

use super::arguments::{ConnectArguments, qos};
use super::client::ClientError;
use super::forced_exit;
use super::format::Format;
use super::reconnect::Dialer;
use super::stream_gap::STREAM_PREFIX;
use super::subscriber::{Printer, Subscriber, SubscriberOptions};
use super::unsupported;

/// A longer timeout makes no difference.
const MAX_TIMEOUT: Duration = Duration::from_secs(1 << 32);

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
/// time. Unless that number or a signal ends it, it also fails if a subscription was rejected, or messages may have been missed.
pub async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let settings = arguments.subscriber_options()?;
    let reads_stream =
        settings.subscribe.filters.iter().any(|it| it.filter.as_str().starts_with(STREAM_PREFIX));
    let connect = arguments.connect.connect("sub", &arguments.connect.properties()?)?;
    let timeout = arguments.timeout.map(Duration::from_secs);
    // The timer adds to a deadline, so a timeout must not even come near the end of time.
    let deadline = timeout.map(|timeout| Instant::now() + timeout.min(MAX_TIMEOUT));
    let timed_out = || sleep_until(deadline.unwrap_or_else(Instant::now));
    // `-W 0` connects, and leaves at once.
    let has_time = timeout.is_some_and(|timeout| !timeout.is_zero());
    let mut signals = TerminationSignals::listen()?;
    forced_exit::watch_signals()?;
    let mut dialer = Dialer::new(&arguments.connect, connect);
    let (client, connack) = tokio::select! {
        opened = dialer.open() => opened?,
        _ = signals.next() => return Ok(()),
        () = timed_out(), if has_time => bail!("timed out while connecting"),
    };
    let print = Printer {
        out: io::stdout(),
        verbose: arguments.verbose,
        format: if arguments.pretty { arguments.format.map(Format::pretty) } else { arguments.format },
        probability: arguments.random_filter / 100.0,
        quiet: arguments.connect.quiet,
        line_feed: !arguments.no_line_feed,
    };
    let mut subscriber = Subscriber::new(client, &connack, settings, print)?;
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
    let ending = tokio::select! {
        done = receive => done.map(|()| Ending::Complete)?,
        _ = signals.next() => Ending::Signal,
        () = timed_out(), if deadline.is_some() => Ending::Timeout,
    };
    if matches!(ending, Ending::Signal) {
        subscriber.stop_deleting();
    }
    let outcome = match (ending, arguments.count) {
        (Ending::Signal, _) => Ok(()),
        _ if subscriber.is_satisfied() => Ok(()),
        (Ending::Timeout, _) if !is_connected => Err(anyhow!("timed out while reconnecting")),
        (Ending::Timeout, Some(count)) => {
            let (seen, seconds) = (subscriber.received(), timeout.unwrap_or_default().as_secs());
            Err(anyhow!("timed out: received {seen} of {count} messages within {seconds} s"))
        }
        (Ending::Timeout, None) if has_time && subscriber.has_pending_requests() => {
            Err(anyhow!("timed out before the broker acknowledged -t and -U"))
        }
        _ => subscriber.check_complete(),
    };
    if is_connected {
        tokio::select! {
            done = subscriber.finish() => done?,
            _ = signals.next() => {}
        }
    }
    outcome
}

/// Why a run ends, other than by an error.
#[derive(Debug, Clone, Copy)]
enum Ending {
    /// A flag such as `-C` or `-E` is satisfied, or the output was closed.
    Complete,
    Signal,
    Timeout,
}
