//! The command-line arguments of `zwerm bench`. Start at [`Arguments`].

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand, ValueEnum};
use mqttbytes::QoS;

const EXAMPLES: &str = "\
Examples:
  zwerm bench pub-sub                            one pair on localhost:1883, QoS 0, for five seconds
  zwerm bench pub-sub --pairs 50 -q 1            fifty pairs, QoS 1
  zwerm bench pub-sub --rate 20000 --seconds 30  latency at a fixed rate
  zwerm bench steady commands --durable          4,000 devices, one message at a time
  zwerm bench fan-out --publish-to n1:1883 --subscribe-to n2:1883,n3:1883
  zwerm bench durable -e n1:1883,n2:1883 --messages 100000 --json

Every message carries a publisher ID, a sequence number and a timestamp. Lost, duplicate and out-of-order messages
are always counted. The exit code is 1 if a QoS 1 or 2 message was lost or out of order, or a QoS 2 message was
duplicated.
CPU and memory are measured for --broker-pid, or for the processes that listen on the loopback endpoints.";

/// Benchmark any MQTT broker
#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    /// The scenario to run.
    #[command(subcommand)]
    pub scenario: Scenario,
    /// The options that all scenarios share.
    #[command(flatten)]
    pub common: Common,
}

/// The benchmark scenarios.
#[derive(Debug, Clone, Subcommand)]
pub enum Scenario {
    /// Run pairs of one publisher and one subscriber
    #[command(after_help = "Examples:\n  zwerm bench pub-sub --pairs 50 -q 2 -s 256 --messages 10000\n  \
                            zwerm bench pub-sub --pairs 10 --idle-connections 15000\n  \
                            zwerm bench pub-sub --pairs 10 --idle-filters 1000000")]
    PubSub(PubSub),
    /// Send from a few publishers to many subscribers
    #[command(after_help = "Examples:\n  zwerm bench fan-out --subscribers 1000 --messages 1000")]
    FanOut(FanOut),
    /// Send from many publishers to a few subscribers
    #[command(after_help = "Examples:\n  zwerm bench fan-in --publishers 1000 -q 1 --rate 50000")]
    FanIn(FanIn),
    /// Send to one shared subscription with many members
    #[command(after_help = "Examples:\n  zwerm bench shared --publishers 50 --subscribers 10 -q 1")]
    Shared(Shared),
    /// Measure the connect rate and the memory per idle connection
    #[command(after_help = "Examples:\n  zwerm bench connect --connections 10000 --at-once 100\n  \
                            zwerm bench connect --connections 2000 --subscribe")]
    Connect(Connect),
    /// Store retained messages, then read them with a wildcard subscription
    #[command(after_help = "Examples:\n  zwerm bench retained --topics 100000 -q 1")]
    Retained(Retained),
    /// Queue messages for offline persistent sessions, then consume them
    #[command(
        after_help = "Examples:\n  zwerm bench durable --publishers 8 --messages 100000 --sessions 4\n  \
                            zwerm bench durable --online -q 2\n\n\
                            To test what survives a broker crash:\n  zwerm bench durable --leave night\n  \
                            kill -9 PID; start it again\n  zwerm bench durable --take night"
    )]
    Durable(Durable),
    /// Repeatedly connect, subscribe, publish to oneself and disconnect
    #[command(after_help = "Examples:\n  zwerm bench churn --clients 50 --seconds 10\n  \
                            zwerm bench churn --clients 10 --durable -q 1")]
    Churn(Churn),
    /// Let a fleet of devices connect, subscribe and report their status
    #[command(
        after_help = "Each device connects with a retained will, subscribes to cmnd/ID/# and config/ID, and \
                            publishes a retained\nstatus with QoS 1. A sample of the devices must then receive a \
                            command through another node.\n\n\
                            Examples:\n  zwerm bench fleet --devices 15000 --pairs 10\n  \
                            zwerm bench fleet --devices 200000 --durable --offline\n  \
                            zwerm bench fleet -e n1:1883,n2:1883,n3:1883 --metrics n1:8080,n2:8080,n3:8080"
    )]
    Fleet(Fleet),
    /// Let connected devices exchange single messages at a fixed rate, and report the cost of each
    #[command(after_help = "Latency is measured from when a message was due. Costs are per delivery.\n\n\
                            Examples:\n  zwerm bench steady telemetry --devices 10000 --rate 5000\n  \
                            zwerm bench steady commands --durable -e n1,n2,n3 --metrics n1,n2,n3\n  \
                            zwerm bench steady state -q 2 -e n1:8883 --cafile ca.pem\n  \
                            zwerm bench steady commands --durable --churn 20 --seconds 3600")]
    Steady(Steady),
}

/// The options for the broker's addresses and for the report.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Broker and report")]
pub struct Common {
    /// Broker nodes; clients are distributed round-robin [default: 127.0.0.1:1883]
    #[arg(short, long, global = true, value_name = "HOST:PORT", value_delimiter = ',')]
    pub endpoint: Vec<String>,
    /// Nodes for publishers only [default: --endpoint]
    #[arg(long, global = true, value_name = "HOST:PORT", value_delimiter = ',')]
    pub publish_to: Vec<String>,
    /// Nodes for subscribers only [default: --endpoint, offset by one node from the publishers]
    #[arg(long, global = true, value_name = "HOST:PORT", value_delimiter = ',')]
    pub subscribe_to: Vec<String>,
    /// PEM file of the CAs to trust; enables TLS, and makes 8883 the default port
    #[arg(long, global = true, value_name = "FILE")]
    pub cafile: Option<PathBuf>,
    /// User name
    #[arg(short, long, global = true, value_name = "NAME")]
    pub username: Option<String>,
    /// Password
    #[arg(short = 'P', long = "pw", global = true, value_name = "PASSWORD", requires = "username")]
    pub password: Option<String>,
    /// Broker process whose CPU and memory to measure; can be repeated
    #[arg(long, global = true, value_name = "PID", value_delimiter = ',')]
    pub broker_pid: Vec<u32>,
    /// Number of load generator threads
    #[arg(long, global = true, default_value_t = 1, value_name = "N")]
    pub threads: usize,
    /// Stall timeout, after which missing messages count as lost [default: 2 with QoS 0, otherwise 10]
    #[arg(long, global = true, value_name = "SECONDS")]
    pub patience: Option<u64>,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// Do not print progress to standard error
    #[arg(long, global = true)]
    pub quiet: bool,
}

impl Common {
    /// Returns the stall timeout, after which missing messages count as lost.
    pub(crate) fn stall_timeout(&self, qos: u8) -> Duration {
        Duration::from_secs(self.patience.unwrap_or(if qos == 0 { 2 } else { 10 }))
    }

    /// Returns the user name and password, if any.
    pub(crate) fn login(&self) -> Option<(String, String)> {
        Some((self.username.clone()?, self.password.clone().unwrap_or_default()))
    }
}

/// The options for message size, rate and duration.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Load")]
pub struct Traffic {
    /// QoS of publishers and subscribers
    #[arg(short, long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub qos: u8,
    /// Payload size in bytes, at least 16
    #[arg(short, long, default_value_t = 64, value_name = "BYTES")]
    pub size: u32,
    /// Total messages per second of all publishers; 0 for unlimited
    #[arg(short, long, default_value_t = 0.0, value_name = "N")]
    pub rate: f64,
    /// In-flight messages per publisher: unacknowledged with QoS 1 and 2, undelivered with QoS 0 (where 0 is unlimited)
    /// [default: 100; with QoS 0, 1000 divided by the publishers per subscriber]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u64).range(0..65_535))]
    pub inflight: Option<u64>,
    /// Messages per publisher, instead of --seconds
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=u64::from(u32::MAX)))]
    pub messages: Option<u64>,
    /// How long to publish after the warm-up
    #[arg(long, default_value_t = 5.0, value_name = "SECONDS", conflicts_with = "messages")]
    pub seconds: f64,
    /// How long to publish before measuring; these messages are verified too [default: 1, or 0 with --messages]
    #[arg(short, long, value_name = "SECONDS")]
    pub warm_up: Option<f64>,
    /// Additional idle connections; opened before the load and reported as the phase `idle`
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub idle_connections: u32,
    /// Additional topic filters that match no message, on ten connections; subscribed before the load with its QoS, 500
    /// at a time, and reported as the phase `filters`
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = clap::value_parser!(u32).range(..=99_999_999))]
    pub idle_filters: u32,
}

impl Traffic {
    pub(crate) fn qos(&self) -> QoS {
        to_qos(self.qos)
    }

    /// Returns the in-flight limit per publisher, given `fan_in` publishers per subscriber.
    ///
    /// # Errors
    /// Fails if the limit is 0 with QoS 1 or 2.
    pub(crate) fn window(&self, fan_in: u32) -> Result<u64> {
        let default = if self.qos == 0 { (1_000 / u64::from(fan_in.max(1))).max(1) } else { 100 };
        let window = self.inflight.unwrap_or(default);
        ensure!(self.qos == 0 || window > 0, "--inflight must be at least 1 with QoS {}", self.qos);
        Ok(window)
    }

    /// Returns the duration of the warm-up.
    ///
    /// # Errors
    /// Fails if `--rate` or `--warm-up` is invalid.
    pub(crate) fn warm_up(&self) -> Result<Duration> {
        ensure!(self.rate >= 0.0 && self.rate.is_finite(), "--rate must be a non-negative number");
        let seconds = self.warm_up.unwrap_or(if self.messages.is_some() { 0.0 } else { 1.0 });
        time(seconds, "--warm-up")
    }

    /// Returns how long to publish, or `None` if the number of messages is fixed.
    ///
    /// # Errors
    /// Fails if `--seconds` is invalid.
    pub(crate) fn time(&self) -> Result<Option<Duration>> {
        if self.messages.is_some() {
            return Ok(None);
        }
        ensure!(self.seconds > 0.0, "--seconds must be greater than 0");
        time(self.seconds, "--seconds").map(Some)
    }
}

/// Converts a number to a QoS.
pub(crate) fn to_qos(qos: u8) -> QoS {
    match qos {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}

/// Converts the value of a flag from seconds to a duration.
pub(crate) fn time(seconds: f64, flag: &str) -> Result<Duration> {
    Duration::try_from_secs_f64(seconds).with_context(|| format!("invalid duration for {flag}: {seconds}"))
}

/// The arguments of `pub-sub`.
#[derive(Debug, Clone, Args)]
pub struct PubSub {
    /// Number of publisher and subscriber pairs
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub pairs: u32,
    #[command(flatten)]
    pub traffic: Traffic,
}

/// The arguments of `fan-out`.
#[derive(Debug, Clone, Args)]
pub struct FanOut {
    /// Number of publishers
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub publishers: u32,
    /// Number of subscribers; each receives every message
    #[arg(long, default_value_t = 100, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub subscribers: u32,
    #[command(flatten)]
    pub traffic: Traffic,
}

/// The arguments of `fan-in`.
#[derive(Debug, Clone, Args)]
pub struct FanIn {
    /// Number of publishers
    #[arg(long, default_value_t = 100, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub publishers: u32,
    /// Number of subscribers; each receives every message
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub subscribers: u32,
    #[command(flatten)]
    pub traffic: Traffic,
}

/// The arguments of `shared`.
#[derive(Debug, Clone, Args)]
pub struct Shared {
    /// Number of publishers
    #[arg(long, default_value_t = 10, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub publishers: u32,
    /// Number of members of the shared subscription
    #[arg(long, default_value_t = 10, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub subscribers: u32,
    #[command(flatten)]
    pub traffic: Traffic,
}

/// The arguments of `connect`.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Load")]
pub struct Connect {
    /// Number of connections to open and keep open
    #[arg(short, long, default_value_t = 1_000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub connections: u32,
    /// Number of concurrent connection attempts
    #[arg(long, default_value_t = 50, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub at_once: u32,
    /// Subscribe each connection to its own topic before counting it
    #[arg(long)]
    pub subscribe: bool,
    /// Also deliver one message to each connection (implies --subscribe)
    #[arg(long)]
    pub receive: bool,
}

/// The arguments of `retained`.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Load")]
pub struct Retained {
    /// Number of topics, each with one retained message
    #[arg(long, default_value_t = 10_000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=99_999_999))]
    pub topics: u32,
    /// Number of publishers that store the messages
    #[arg(long, default_value_t = 4, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub publishers: u32,
    /// Number of subscribers that read them concurrently
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub subscribers: u32,
    /// QoS of publishers and subscribers
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub qos: u8,
    /// Payload size in bytes, at least 16
    #[arg(short, long, default_value_t = 64, value_name = "BYTES")]
    pub size: u32,
    /// In-flight messages per publisher
    #[arg(short, long, default_value_t = 100, value_name = "N", value_parser = clap::value_parser!(u64).range(1..65_535))]
    pub inflight: u64,
    /// Do not delete the retained messages afterward
    #[arg(long)]
    pub keep: bool,
}

/// The arguments of `durable`.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Load")]
pub struct Durable {
    /// Number of publishers
    #[arg(long, default_value_t = 4, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub publishers: u32,
    /// Number of persistent sessions; each receives every message
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub sessions: u32,
    /// Messages per publisher
    #[arg(short, long, default_value_t = 10_000, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=u64::from(u32::MAX)))]
    pub messages: u64,
    /// QoS of publishers and subscribers
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    pub qos: u8,
    /// Payload size in bytes, at least 16
    #[arg(short, long, default_value_t = 64, value_name = "BYTES")]
    pub size: u32,
    /// In-flight messages per publisher
    #[arg(short, long, default_value_t = 500, value_name = "N", value_parser = clap::value_parser!(u64).range(1..65_535))]
    pub inflight: u64,
    /// Keep the sessions online while the messages are published
    #[arg(long)]
    pub online: bool,
    /// Only enqueue the messages, under a name for a later --take
    #[arg(long, value_name = "NAME", value_parser = plain_name, conflicts_with_all = ["online", "take"])]
    pub leave: Option<String>,
    /// Only consume the messages of an earlier --leave with the same options
    #[arg(long, value_name = "NAME", value_parser = plain_name, conflicts_with = "online")]
    pub take: Option<String>,
}

/// Validates a name for use in topics and client IDs.
fn plain_name(name: &str) -> Result<String, &'static str> {
    let is_plain =
        !name.is_empty() && name.len() <= 32 && name.chars().all(|letter| letter.is_ascii_alphanumeric());
    if is_plain { Ok(name.to_owned()) } else { Err("expected 1 to 32 ASCII letters and digits") }
}

/// The arguments of `churn`.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Load")]
pub struct Churn {
    /// Number of concurrent clients
    #[arg(short, long, default_value_t = 20, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub clients: u32,
    /// QoS of the message that each client sends to itself
    #[arg(short, long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub qos: u8,
    /// Use persistent sessions, which keep their subscriptions across connections
    #[arg(long)]
    pub durable: bool,
    /// Connections per client, instead of --seconds
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=u64::from(u32::MAX)))]
    pub messages: Option<u64>,
    /// How long to run
    #[arg(long, default_value_t = 5.0, value_name = "SECONDS", conflicts_with = "messages")]
    pub seconds: f64,
}

/// The arguments of `fleet`.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Load")]
pub struct Fleet {
    /// Number of devices
    #[arg(short, long, default_value_t = 10_000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub devices: u32,
    /// Number of devices that join concurrently
    #[arg(long, default_value_t = 500, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub at_once: u32,
    /// Use persistent sessions
    #[arg(long)]
    pub durable: bool,
    /// Disconnect each device after it has joined; its command is then queued in its session
    #[arg(long, requires = "durable")]
    pub offline: bool,
    /// Number of other publisher and subscriber pairs, whose latency is measured before and during the joins; each
    /// exchanges 100 QoS 1 messages per second
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = clap::value_parser!(u32).range(..=1_000))]
    pub pairs: u32,
    /// Plain HTTP addresses of all zwerm nodes, whose metrics give the traffic between nodes per join
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub metrics: Vec<String>,
    /// Do not delete the retained messages and the sessions afterward
    #[arg(long)]
    pub keep: bool,
}

/// The arguments of `steady`.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Load")]
pub struct Steady {
    /// Who publishes to whom
    #[arg(value_enum)]
    pub workload: Workload,
    /// Number of devices
    #[arg(short, long, default_value_t = 4_000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub devices: u32,
    /// Number of back ends
    #[arg(long, default_value_t = 4, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub back_ends: u32,
    /// Total deliveries per second
    #[arg(short, long, default_value_t = 2_000.0, value_name = "N")]
    pub rate: f64,
    /// QoS of publishers and subscribers
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub qos: u8,
    /// Payload size in bytes, at least 16
    #[arg(short, long, default_value_t = 80, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(16..))]
    pub size: u32,
    /// Unacknowledged messages per back end; a device has at most one
    #[arg(short, long, default_value_t = 100, value_name = "N", value_parser = clap::value_parser!(u64).range(1..65_535))]
    pub inflight: u64,
    /// Use persistent sessions
    #[arg(long)]
    pub durable: bool,
    /// How long to publish after the warm-up
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    pub seconds: f64,
    /// How long to publish before measuring; these messages are verified too
    #[arg(short, long, default_value_t = 2.0, value_name = "SECONDS")]
    pub warm_up: f64,
    /// Devices per second that disconnect cleanly and then reconnect to the next node; commands and broadcast need
    /// --durable and QoS 1 or 2 for this
    #[arg(long, value_name = "N")]
    pub churn: Option<f64>,
    /// How long such a device stays offline
    #[arg(long, default_value_t = 1.0, value_name = "SECONDS", requires = "churn")]
    pub away: f64,
    /// Plain HTTP addresses of all zwerm nodes, whose metrics give the syncs and the replication work per message
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub metrics: Vec<String>,
    /// Do not delete the retained messages and the sessions afterward
    #[arg(long)]
    pub keep: bool,
}

/// The workloads of `steady`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Each device publishes to its own topic, and the back ends share a subscription
    Telemetry,
    /// Like telemetry, with retained messages
    State,
    /// The back ends publish to one device after another
    Commands,
    /// One back end publishes to all devices at once
    Broadcast,
}

impl Workload {
    /// Whether the devices publish. Otherwise they receive.
    pub(crate) fn is_from_devices(self) -> bool {
        matches!(self, Self::Telemetry | Self::State)
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser};

    use super::*;

    #[derive(Debug, Parser)]
    struct Cli {
        #[command(flatten)]
        arguments: Arguments,
    }

    fn parse(line: &str) -> Result<Scenario, clap::Error> {
        Cli::try_parse_from(line.split(' ')).map(|cli| cli.arguments.scenario)
    }

    #[test]
    fn every_scenario_has_examples_that_parse() {
        Cli::command().debug_assert();
        let mut examples: Vec<String> = EXAMPLES.lines().map(str::to_owned).collect();
        for command in Cli::command().get_subcommands_mut() {
            let help = command.render_long_help().to_string();
            assert!(help.contains("Examples:"), "{} has no examples", command.get_name());
            examples.extend(help.lines().map(str::to_owned));
        }
        let typed: Vec<&str> = examples
            .iter()
            .filter_map(|line| line.trim().strip_prefix("zwerm ")?.split("   ").next())
            .collect();
        assert!(typed.len() > 10);
        for line in typed {
            assert!(parse(line.split("  ").next().unwrap()).is_ok(), "{line}");
        }
    }

    #[test]
    fn default_windows_scale_with_the_fan_in() {
        let window = |line: &str, fan_in| match parse(line).unwrap() {
            Scenario::PubSub(PubSub { traffic, .. }) => traffic.window(fan_in),
            other => panic!("{other:?}"),
        };
        assert_eq!(window("bench pub-sub", 1).unwrap(), 1_000);
        assert_eq!(window("bench pub-sub", 3_000).unwrap(), 1);
        assert_eq!(window("bench pub-sub -i 0", 1).unwrap(), 0);
        assert_eq!(window("bench pub-sub -q 1", 50).unwrap(), 100);
        assert!(window("bench pub-sub -q 1 -i 0", 1).is_err());
    }

    #[test]
    fn a_number_of_messages_needs_no_warm_up() {
        let traffic = |line: &str| match parse(line).unwrap() {
            Scenario::PubSub(PubSub { traffic, .. }) => traffic,
            other => panic!("{other:?}"),
        };
        let counted = traffic("bench pub-sub -m 10");
        assert_eq!((counted.warm_up().unwrap(), counted.time().unwrap()), (Duration::ZERO, None));
        let timed = traffic("bench pub-sub --seconds 2");
        assert_eq!(timed.warm_up().unwrap(), Duration::from_secs(1));
        assert_eq!(timed.time().unwrap(), Some(Duration::from_secs(2)));
        assert!(parse("bench pub-sub -m 1 --seconds 2").is_err());
    }
}
