//! `connector test` for a bridge.
//!
//! It uses a clean session with its own client ID, so that the running bridge keeps its connection and its messages.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use zwerm_connector::{Context, Failure, Message, TestReport};
use zwerm_mqtt_client::ClientError;
use zwerm_wire::{Packet, Protocol, QoS, RetainHandling};

use crate::connection::{Connection, Loss, QOS1_IDS, describe, packet_id};
use crate::dialer::{Dialer, other_client_id};
use crate::limits::Profile;
use crate::settings::Settings;
use crate::subscriptions::Subscriptions;
use crate::translate::{Sending, Translator};
use crate::transport;

/// The longest wait for the answers to the message and the subscriptions.
const MAX_WAIT: Duration = Duration::from_secs(15);

/// Connects, sends the message and subscribes.
pub(crate) async fn run(
    settings: &Settings,
    context: &Context,
    message: &Message,
) -> Result<TestReport, Failure> {
    if settings.credentials.is_iot_hub || settings.profile == Some(Profile::AzureEventGrid) {
        return check_transport(settings, context).await;
    }
    let client_id = other_client_id(settings, context, "test");
    let note = format!("the test uses the client ID {client_id}, so that it does not disturb the bridge");
    let dialed = Dialer::temporary(settings, context, client_id).dial().await;
    let mut connection =
        dialed.map_err(|failure| Failure { message: format!("{failure} ({note})"), ..failure })?;
    let mut report = TestReport::default();
    report.steps.push(format!("Connected to {}; {note}.", connection.describe(settings)));
    if settings.routes.check_separation().is_err() && connection.version.bridge_bit {
        let warning = "The remote patterns of in and out overlap. If the broker accepts the bridge bit but ignores it, \
                       each outbound message comes back once.";
        report.warnings.push(warning.to_owned());
    }
    let steps = async {
        publish(settings, context, &mut connection, message, &mut report).await?;
        subscribe(settings, &mut connection, &mut report).await
    };
    let limit = settings.ack_timeout.min(MAX_WAIT);
    let result = timeout(limit, steps).await;
    connection.close().await;
    result
        .map_err(|_| Failure::temporary(format!("the broker sent no acknowledgment within {limit:?}")))??;
    Ok(report)
}

/// Azure allows one connection for each identity, so a CONNECT would either fail or end the bridge's connection.
async fn check_transport(settings: &Settings, context: &Context) -> Result<TestReport, Failure> {
    let address = &settings.addresses[0];
    settings.credentials.password(&context.secrets, &address.host).await?;
    let opened = transport::open(settings, &context.secrets, address).await;
    opened.map_err(|failure| Failure { message: format!("{address}: {failure}"), ..failure })?;
    let warning = "The test did not log in or send a message, because Azure allows a client only one connection. The \
                   state of the connector shows whether the credentials work.";
    Ok(TestReport {
        steps: vec![format!("Read the credentials and opened a connection to {address}.")],
        warnings: vec![warning.to_owned()],
    })
}

fn lost(error: ClientError) -> Failure {
    Loss::from(error).failure
}

async fn publish(
    settings: &Settings,
    context: &Context,
    connection: &mut Connection,
    message: &Message,
    report: &mut TestReport,
) -> Result<(), Failure> {
    if settings.routes.outbound.is_empty() {
        return Ok(());
    }
    let topic = &*message.topic;
    let route = settings.routes.for_local(&message.topic);
    let route = route
        .ok_or_else(|| Failure::configuration(format!("no entry of out matches the topic {topic:?}")))?;
    let qos = connection.limits.max_qos.min(QoS::AtLeastOnce);
    let sending = Sending { qos, id: packet_id(*QOS1_IDS.start()), may_retain: false, age: Duration::ZERO };
    let unsendable =
        |rejection| Failure::configuration(format!("cannot send a message on {topic:?}: {rejection}"));
    let remote_topic = route.remote_topic(message).map_err(unsendable)?;
    let translator = Translator::new(&context.cluster_id);
    let (packet, _) = translator.outbound(message, route, connection, sending).map_err(unsendable)?;
    connection.client.queue(&packet).map_err(lost)?;
    if qos != QoS::AtMostOnce {
        let Packet::PubAck(ack) = connection.client.receive().await.map_err(lost)? else {
            return Err(lost(ClientError::Unexpected("a packet other than PUBACK")));
        };
        if ack.reason.is_error() {
            let remote_topic = &*remote_topic;
            let reason = describe(ack.reason);
            return Err(Failure::configuration(format!(
                "the broker refused a message on {remote_topic:?}: {reason}"
            )));
        }
    }
    report.steps.push(format!("Published a message to {:?} with QoS {}.", &*remote_topic, qos as u8));
    if connection.version.protocol != Protocol::V5 {
        let warning = "Over MQTT 3.x, a broker may acknowledge a message that its access rules deny. Check with a subscriber \
                       that the message has arrived.";
        report.warnings.push(warning.to_owned());
    }
    Ok(())
}

async fn subscribe(
    settings: &Settings,
    connection: &mut Connection,
    report: &mut TestReport,
) -> Result<(), Failure> {
    if settings.routes.inbound.is_empty() {
        return Ok(());
    }
    let mut subscriptions =
        Subscriptions::new(&settings.routes, connection, Vec::new(), |_| RetainHandling::DoNotSend);
    subscriptions.request(connection, Instant::now()).map_err(lost)?;
    while subscriptions.is_waiting() {
        if let Packet::SubAck(suback) = connection.client.receive().await.map_err(lost)? {
            subscriptions.acknowledge(&suback, Instant::now()).map_err(lost)?;
        }
    }
    if let Some(failure) = subscriptions.problem() {
        return Err(failure.clone());
    }
    report.steps.push("The broker accepted the filters of in.".to_owned());
    if subscriptions.is_downgraded() {
        report.warnings.push("The broker granted only QoS 0, so inbound messages can be lost.".to_owned());
    }
    Ok(())
}
