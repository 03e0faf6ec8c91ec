//! The connection options that `zwerm pub` and `zwerm sub` share: broker address, credentials, session and will.
//!
//! This module also opens the connection. Start at [`ConnectArguments::open`].

use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use bytestring::ByteString;
use clap::{ArgAction, Args, ValueEnum};
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;
use zwerm_terminal::UsageError;
use zwerm_wire::{ConnAck, Connect, Protocol, QoS, TopicName, Will};

use super::client::{Client, Stream};
use super::properties::Properties;
use super::socket::SocketArguments;
use super::tls::TlsArguments;
use super::tracer::PacketTracer;
use super::unsupported::UnsupportedArguments;
use super::url::{Url, without_brackets};

/// The timeout for connecting and receiving CONNACK.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The options for connecting to a broker.
#[derive(Debug, Args)]
pub(super) struct ConnectArguments {
    /// Host of the broker, or several nodes to try in turn, as in a,b,c:1884 [default: 127.0.0.1]
    #[arg(short = 'h', long, value_name = "HOST")]
    host: Option<String>,
    /// Port of the broker [default: 1883, or 8883 with TLS]
    #[arg(short = 'p', long)]
    port: Option<u16>,
    // This is not a doc comment, because rustdoc would treat the brackets as links.
    #[arg(
        short = 'L',
        long,
        value_name = "URL",
        help = "Broker, credentials and topic as a URL: mqtt(s)://[USER[:PASSWORD]@]HOST[:PORT]/TOPIC"
    )]
    url: Option<Url>,
    #[command(flatten)]
    socket: SocketArguments,
    /// Client ID [default: random]
    #[arg(short = 'i', long = "id", value_name = "ID", allow_hyphen_values = true)]
    id: Option<String>,
    /// Use this prefix and the process ID as the client ID
    #[arg(short = 'I', long, value_name = "PREFIX", conflicts_with_all = ["id", "keep_session"], allow_hyphen_values = true)]
    id_prefix: Option<String>,
    /// User name
    #[arg(short = 'u', long, value_name = "NAME", allow_hyphen_values = true)]
    username: Option<String>,
    /// Password
    #[arg(short = 'P', long = "pw", value_name = "PASSWORD", allow_hyphen_values = true)]
    password: Option<String>,
    /// MQTT protocol version
    #[arg(short = 'V', long = "protocol-version", value_enum, default_value = "5")]
    version: Version,
    /// Keep alive interval in seconds; 0 disables it
    #[arg(short = 'k', long, default_value_t = 60, value_name = "SECONDS")]
    keepalive: u16,
    /// Use a persistent session, which is kept after disconnecting; requires --id
    #[arg(short = 'c', long = "disable-clean-session", requires = "id")]
    keep_session: bool,
    /// Session expiry interval in seconds, or -1 for unlimited (MQTT 5.0) [default: 0, or unlimited with -c]
    #[arg(short = 'x', long, value_name = "SECONDS", value_parser = expiry, allow_negative_numbers = true)]
    session_expiry_interval: Option<u32>,
    /// Topic of the will
    #[arg(long, value_name = "TOPIC")]
    will_topic: Option<String>,
    /// Payload of the will
    #[arg(long, value_name = "PAYLOAD", allow_hyphen_values = true, requires = "will_topic")]
    will_payload: Option<String>,
    /// QoS of the will
    #[arg(long, value_name = "QOS", default_value = "0", value_parser = qos, requires = "will_topic")]
    will_qos: QoS,
    /// Retain the will
    #[arg(long, requires = "will_topic")]
    will_retain: bool,
    /// Set an MQTT 5.0 property, as in -D PUBLISH content-type text/plain or -D CONNECT user-property NAME VALUE
    #[arg(short = 'D', long = "property", num_args = 3..=4, allow_negative_numbers = true, value_names = ["PACKET", "PROPERTY", "VALUE"], action = ArgAction::Append)]
    properties: Vec<String>,
    #[command(flatten)]
    tls: TlsArguments,
    #[command(flatten)]
    unsupported: UnsupportedArguments,
    /// Exit when the connection is lost; by default, sub and pub -l connect again
    #[arg(long)]
    pub(super) no_reconnect: bool,
    /// Print no errors, except for invalid usage
    #[arg(long)]
    pub(super) quiet: bool,
    /// Print each packet that is sent or received
    #[arg(short = 'd', long)]
    debug: bool,
    /// Print version
    #[arg(long = "version", action = ArgAction::Version)]
    print_version: Option<bool>,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// A protocol version on the command line.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Version {
    /// MQTT 5.0
    #[value(name = "5", alias = "mqttv5")]
    V5,
    /// MQTT 3.1.1
    #[value(name = "311", alias = "mqttv311")]
    V311,
    /// MQTT 3.1
    #[value(name = "31", alias = "mqttv31")]
    V31,
}

impl Version {
    pub(super) fn protocol(self) -> Protocol {
        match self {
            Self::V5 => Protocol::V5,
            Self::V311 => Protocol::V311,
            Self::V31 => Protocol::V31,
        }
    }
}

/// Parses a QoS level.
pub(super) fn qos(text: &str) -> Result<QoS, String> {
    match text {
        "0" => Ok(QoS::AtMostOnce),
        "1" => Ok(QoS::AtLeastOnce),
        "2" => Ok(QoS::ExactlyOnce),
        _ => Err("expected QoS 0, 1 or 2".to_owned()),
    }
}

fn expiry(text: &str) -> Result<u32, &'static str> {
    match text {
        "-1" | "∞" => Ok(u32::MAX),
        _ => text.parse().map_err(|_| "expected 0 to 4294967295 seconds, or -1 for unlimited"),
    }
}

impl ConnectArguments {
    /// Returns the topic from the URL, if one was given.
    pub(super) fn topic(&self) -> Option<&str> {
        self.url.as_ref().map(|url| url.topic.as_str())
    }

    /// Returns the protocol version.
    pub(super) fn protocol(&self) -> Protocol {
        self.version.protocol()
    }

    /// Parses the MQTT 5.0 properties. It is a usage error to set any with another protocol version.
    pub(super) fn properties(&self) -> Result<Properties, UsageError> {
        if self.protocol() != Protocol::V5 && !self.properties.is_empty() {
            return Err(UsageError("properties require MQTT 5.0; use -V 5".to_owned()));
        }
        Properties::parse(&self.properties)
    }

    /// Builds the CONNECT packet. `program` becomes part of the generated client ID if `--id` is not given.
    pub(super) fn connect(&self, program: &str, properties: &Properties) -> Result<Connect, UsageError> {
        self.unsupported.check()?;
        let id = match (&self.id, &self.id_prefix) {
            (Some(id), _) => id.clone(),
            (None, Some(prefix)) => format!("{prefix}{}", std::process::id()),
            // MQTT 3.1 limits a client ID to 23 characters.
            (None, None) => format!("zwerm-{program}-{:08x}", rand::random::<u32>()),
        };
        let url = |part: fn(&Url) -> Option<String>| {
            self.url.as_ref().filter(|_| self.username.is_none()).and_then(part)
        };
        let username = self.username.clone().or(url(|url| url.username.clone()));
        if self.password.is_some() && username.is_none() && self.protocol() != Protocol::V5 {
            return Err(UsageError(
                "a password without a user name requires MQTT 5.0; add -u, or use -V 5".to_owned(),
            ));
        }
        let mut connect_properties = properties.connect.clone();
        match self.session_expiry_interval {
            Some(_) if self.protocol() != Protocol::V5 => self.warn("-x has no effect without MQTT 5.0"),
            Some(seconds) => connect_properties.session_expiry = Some(seconds),
            None => {}
        }
        if self.keep_session && self.protocol() == Protocol::V5 {
            connect_properties.session_expiry.get_or_insert(u32::MAX);
        }
        Ok(Connect {
            protocol: self.protocol(),
            bridge: false,
            clean_start: !self.keep_session,
            keep_alive: self.keepalive,
            client_id: id.into(),
            will: self.will(properties)?,
            username: username.map(ByteString::from),
            password: self.password.clone().or(url(|url| url.password.clone())).map(Bytes::from),
            properties: connect_properties,
        })
    }

    fn will(&self, properties: &Properties) -> Result<Option<Will>, UsageError> {
        let Some(topic) = &self.will_topic else { return Ok(None) };
        let topic = TopicName::new(topic.clone())
            .map_err(|error| UsageError(format!("--will-topic {topic:?}: {error}")))?;
        Ok(Some(Will {
            topic,
            payload: self.will_payload.clone().unwrap_or_default().into(),
            qos: self.will_qos,
            retain: self.will_retain,
            delay: properties.will_delay,
            properties: properties.will.clone().map(Box::new),
        }))
    }

    /// Returns at least one host, and its port if it has its own.
    pub(super) fn nodes(&self) -> Vec<Node<'_>> {
        let hosts = self.host.as_deref().or(self.url.as_ref().map(|url| url.host.as_str()));
        hosts.unwrap_or("127.0.0.1").split(',').map(split_port).collect()
    }

    /// Connects and waits for a successful CONNACK.
    pub(super) async fn open(
        &self,
        (host, port): Node<'_>,
        connect: Connect,
    ) -> anyhow::Result<(Client<Box<dyn Stream>>, ConnAck)> {
        let url = self.url.as_ref();
        let with_tls = self.tls.is_enabled() || url.is_some_and(|url| url.tls);
        let port =
            port.or(self.port).or(url.and_then(|url| url.port)).unwrap_or(if with_tls { 8883 } else { 1883 });
        let tls = if with_tls { Some(self.tls.connector()?) } else { None };
        let tracer = self.debug.then(|| PacketTracer { id: connect.client_id.to_string() });
        let (mut client, connack) = open(&self.socket, host, port, tls, tracer, connect).await?;
        if let Some(disconnect) = self.properties()?.disconnect {
            *client.disconnect = disconnect;
        }
        Ok((client, connack))
    }
}

/// A host, and perhaps a port.
type Node<'a> = (&'a str, Option<u16>);

/// An IPv6 address needs brackets to have a port.
fn split_port(node: &str) -> Node<'_> {
    let parts = node.rsplit_once(':').filter(|(host, _)| host.ends_with(']') || !host.contains(':'));
    parts.and_then(|(host, port)| Some((host, Some(port.parse().ok()?)))).unwrap_or((node, None))
}

/// Connects to a host and port, and waits for a successful CONNACK.
pub(super) async fn open(
    socket: &SocketArguments,
    host: &str,
    port: u16,
    tls: Option<TlsConnector>,
    tracer: Option<PacketTracer>,
    connect: Connect,
) -> anyhow::Result<(Client<Box<dyn Stream>>, ConnAck)> {
    let address = socket.describe(host, port);
    let opening = async {
        let stream = socket.open(host, port).await?;
        let stream: Box<dyn Stream> = match tls {
            Some(tls) => {
                let name = ServerName::try_from(without_brackets(host).to_owned())?;
                Box::new(
                    tls.connect(name, stream)
                        .await
                        .with_context(|| format!("TLS handshake with {address} failed"))?,
                )
            }
            None => stream,
        };
        Client::connect(stream, connect, tracer)
            .await
            .with_context(|| format!("MQTT handshake with {address} failed"))
    };
    match tokio::time::timeout(CONNECT_TIMEOUT, opening).await {
        Ok(opened) => opened,
        Err(_) => anyhow::bail!("connecting to {address} timed out after {CONNECT_TIMEOUT:?}"),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_node_can_have_its_own_port() {
        assert_eq!(
            ["a", "a:1884", "::1", "[::1]", "[::1]:1884"].map(super::split_port),
            [("a", None), ("a", Some(1884)), ("::1", None), ("[::1]", None), ("[::1]", Some(1884))]
        );
    }
}
