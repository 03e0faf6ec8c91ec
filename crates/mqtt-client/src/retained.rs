//! `zwerm import retained`: copies retained messages from any MQTT broker to another.
//!
//! Start at [`run`]. [`copy`] is the part that is independent of the command line.

use std::io::{self, Write as _};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep_until};
use zwerm_terminal::UsageError;
use zwerm_wire::{
    Ack, ConnAck, Connect, ConnectProperties, Packet, PacketId, Protocol, Publish, QoS, Subscribe,
    SubscribeFilter, SubscribeOptions, TopicFilter,
};

use super::arguments::{Version, open};
use super::client::{Client, ClientError, Stream, describe_reason};
use super::publish::{MAX_OUTPUT_BYTES, Outgoing};
use super::socket::SocketArguments;
use super::tls::TlsArguments;
use super::url::Url;

/// The copy is considered complete when no retained message arrives for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

const EXAMPLES: &str = "\
Examples:
  zwerm import retained mqtt://old.example -u anna -P secret
  zwerm import retained mqtts://old.example/home/# --cafile ca.pem --to mqtt://root:secret@127.0.0.1:1884

The source broker is not modified. Run the command again to import messages that it retains later.";

/// Arguments of `zwerm import retained`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    // This is not a doc comment, because rustdoc would treat the brackets as links.
    #[arg(
        value_name = "URL",
        value_parser = broker,
        help = "URL of the source broker: mqtt(s)://[USER[:PASSWORD]@]HOST[:PORT][/FILTER]"
    )]
    from: Url,
    /// User name for the source broker
    #[arg(short = 'u', long, value_name = "NAME")]
    username: Option<String>,
    /// Password for the source broker
    #[arg(short = 'P', long = "pw", value_name = "PASSWORD", requires = "username")]
    password: Option<String>,
    /// MQTT protocol version for the source broker
    #[arg(short = 'V', long = "protocol-version", value_enum, default_value = "5")]
    version: Version,
    /// URL of the destination broker, with a user that may publish to all the topics
    #[arg(long, value_name = "URL", value_parser = broker, default_value = "mqtt://127.0.0.1:1883")]
    to: Url,
    #[command(flatten)]
    tls: TlsArguments,
}

/// Parses a broker URL. The filter defaults to `#`.
fn broker(text: &str) -> Result<Url, String> {
    let has_filter = text.split_once("://").is_some_and(|(_, rest)| rest.trim_end_matches('/').contains('/'));
    if has_filter { text.parse() } else { format!("{}/#", text.trim_end_matches('/')).parse() }
}

/// Copies all matching retained messages.
///
/// # Errors
/// Fails if either broker is unreachable or rejects an operation.
pub async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let Arguments { mut from, username, password, version, to, tls } = arguments;
    if username.is_some() {
        (from.username, from.password) = (username, password);
    }
    let filter = TopicFilter::new(from.topic.clone())
        .map_err(|error| UsageError(format!("invalid topic filter {:?}: {error}", from.topic)))?;
    let (source, _) = connect(&from, version.protocol(), &tls).await?;
    let (target, connack) = connect(&to, Protocol::V5, &tls).await?;
    let copied = copy(source, filter, target, &connack).await?;
    let count =
        if copied == 1 { "1 retained message".to_owned() } else { format!("{copied} retained messages") };
    Ok(writeln!(io::stdout(), "copied {count} to the destination broker")?)
}

async fn connect(
    url: &Url,
    protocol: Protocol,
    tls: &TlsArguments,
) -> anyhow::Result<(Client<Box<dyn Stream>>, ConnAck)> {
    let connect = Connect {
        protocol,
        bridge: false,
        clean_start: true,
        keep_alive: 60,
        // MQTT 3.1 limits a client ID to 23 characters.
        client_id: format!("zwerm-import-{:08x}", rand::random::<u32>()).into(),
        will: None,
        username: url.username.clone().map(Into::into),
        password: url.password.clone().map(Into::into),
        properties: ConnectProperties::default(),
    };
    let connector = if url.tls { Some(tls.connector()?) } else { None };
    let port = url.port.unwrap_or(if url.tls { 8883 } else { 1883 });
    open(&SocketArguments::default(), &url.host, port, connector, None, connect).await
}

/// Subscribes at `source` and republishes its retained messages at `target`. Returns the number of messages copied.
pub(super) async fn copy<S, T>(
    mut source: Client<S>,
    filter: TopicFilter,
    mut target: Client<T>,
    connack: &ConnAck,
) -> anyhow::Result<u64>
where
    S: AsyncRead + AsyncWrite,
    T: AsyncRead + AsyncWrite,
{
    ensure!(
        connack.properties.retain_available != Some(false),
        "the destination broker does not support retained messages"
    );
    let options = SubscribeOptions { qos: QoS::ExactlyOnce, ..SubscribeOptions::default() };
    source.queue(&Packet::Subscribe(Subscribe {
        packet_id: PacketId::MIN,
        subscription_id: None,
        user: Vec::new(),
        filters: vec![SubscribeFilter { filter, options }],
    }))?;
    let mut outgoing = Outgoing::new(connack);
    // `last` is the time of the SUBACK or the latest retained message, and is `None` until the SUBACK arrives.
    let mut last = None;
    let mut copied = 0;
    loop {
        let is_idle = last.is_some_and(|last: Instant| last.elapsed() >= IDLE_TIMEOUT);
        if is_idle && outgoing.is_done() {
            break;
        }
        let can_send = !is_idle && outgoing.has_capacity() && target.queued() < MAX_OUTPUT_BYTES;
        tokio::select! {
            packet = target.step() => if let Some(packet) = packet.context("destination broker")? {
                outgoing.handle_ack(packet, &mut target).context("destination broker")?;
            },
            packet = source.step(), if can_send => match packet.context("source broker")? {
                None => {}
                Some(Packet::SubAck(answer)) => {
                    if let Some(reason) = answer.reasons.iter().find(|reason| reason.is_error()) {
                        bail!("the source broker rejected the subscription: {}", describe_reason(*reason, None));
                    }
                    last = Some(Instant::now());
                }
                Some(Packet::Publish(publish)) => {
                    acknowledge(&publish, &mut source)?;
                    // Messages without the retain flag are live traffic, and are not copied.
                    if publish.retain {
                        last = last.map(|_| Instant::now());
                        copied += 1;
                        let packet_id = (publish.qos != QoS::AtMostOnce).then(|| outgoing.begin(publish.qos));
                        let publish = Publish { dup: false, packet_id, subscription_ids: Vec::new(), ..publish };
                        target.queue(&Packet::Publish(publish)).context("destination broker")?;
                    }
                }
                Some(Packet::PubRel(release)) => {
                    source.queue(&Packet::PubComp(Ack::success(release.packet_id)))?;
                }
                Some(_) => return Err(ClientError::Unexpected("an unexpected packet").into()),
            },
            () = sleep_until(last.unwrap_or_else(Instant::now) + IDLE_TIMEOUT), if last.is_some() && !is_idle => {}
        }
    }
    let _ = source.finish().await;
    target.finish().await.context("destination broker")?;
    Ok(copied)
}

/// Acknowledges a message. A QoS 2 message is copied without waiting for PUBREL, because retaining it twice is
/// harmless.
fn acknowledge<S: AsyncRead + AsyncWrite>(
    publish: &Publish,
    source: &mut Client<S>,
) -> Result<(), ClientError> {
    match (publish.qos, publish.packet_id) {
        (QoS::ExactlyOnce, Some(id)) => source.queue(&Packet::PubRec(Ack::success(id))),
        (_, Some(id)) => source.queue(&Packet::PubAck(Ack::success(id))),
        (_, None) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_in_the_url_is_optional() {
        let topic = |text| broker(text).map(|url| (url.host, url.port, url.topic));
        let all = |host: &str, port| Ok((host.to_owned(), port, "#".to_owned()));
        assert_eq!(topic("mqtt://old:1884"), all("old", Some(1884)));
        assert_eq!(topic("mqtt://old/"), all("old", None));
        assert_eq!(topic("mqtts://a:b@old/home/#"), Ok(("old".to_owned(), None, "home/#".to_owned())));
        assert!(topic("old").is_err());
    }
}
