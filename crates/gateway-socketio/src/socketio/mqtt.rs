//! The namespace `/mqtt`, in which a Socket.IO client publishes and subscribes like an MQTT client.
//!
//! Start at [`run`].

use std::num::NonZeroU32;

use tokio::time::Instant;
use zwerm_access::strip_delay_prefix;
use zwerm_broker::{Delivery, EventKind};
use zwerm_socketio::event::{Arguments, CommandError, MqttCommand, MqttOptions, PayloadFormat};
use zwerm_socketio::packet::{Event, quoted};
use zwerm_wire::{QoS, TopicFilter, TopicName};

use super::attachment::subscribe_filter;
use super::command::{Change, Outcome, subscribe, unsubscribe};
use super::publish::{SocketPublish, arguments_of};
use super::socket::{AckMode, Socket};

/// Topic prefixes that are denied regardless of the ACL rules, so that this namespace cannot reach into the others.
/// The topics of presence events are denied too.
const RESERVED_PREFIXES: [&str; 2] = ["$io/", "$SYS/"];

/// The subscription identifier that marks subscriptions whose payloads are always delivered as strings.
const TEXT: NonZeroU32 = NonZeroU32::MIN;

/// Converts a delivery to a `message` event.
pub(super) fn event(delivery: &Delivery) -> Event {
    let message = &delivery.message;
    let is_text = delivery.subscription_ids.contains(&TEXT);
    let value = if is_text {
        Arguments::from_payload(message.payload(), Some("text/plain"))
    } else {
        arguments_of(delivery)
    };
    let options = format!("{{\"qos\":{},\"retain\":{}}}", delivery.qos as u8, delivery.retain);
    let arguments = value.between(&quoted(message.topic()), &options);
    Event { name: "message".to_owned(), arguments, ack: None }
}

fn is_reserved(topic: &str) -> bool {
    RESERVED_PREFIXES.iter().any(|prefix| topic.starts_with(prefix)) || EventKind::of_topic(topic).is_some()
}

fn qos(options: MqttOptions) -> QoS {
    if options.qos == 0 { QoS::AtMostOnce } else { QoS::AtLeastOnce }
}

/// Executes a subscribe, unsubscribe or publish event.
pub(super) fn run(socket: &mut Socket, event: &Event, now: Instant) -> Result<Outcome, CommandError> {
    match MqttCommand::parse(&event.name, &event.arguments)? {
        MqttCommand::Subscribe(filters, options) => {
            let filters = filters.into_iter().map(filter).collect::<Result<Vec<_>, _>>()?;
            let filters = filters.into_iter().map(|filter| subscribe_filter(filter, qos(options))).collect();
            let identifier = (options.kind == PayloadFormat::Text).then_some(TEXT);
            Ok(Outcome::Pending(subscribe(socket, filters, identifier, Change::Filters, event.ack)))
        }
        MqttCommand::Unsubscribe(filters) => {
            let filters = filters.into_iter().map(filter).collect::<Result<Vec<_>, _>>()?;
            Ok(Outcome::Pending(unsubscribe(socket, filters, Change::Filters, event.ack)))
        }
        MqttCommand::Publish(topic, payload, options) => {
            let topic = TopicName::new(topic).map_err(|_| CommandError("invalid topic name"))?;
            if is_reserved(strip_delay_prefix(&topic)) {
                return Err(CommandError("not authorized"));
            }
            let publish = SocketPublish {
                qos: qos(options),
                retain: options.retain,
                ..SocketPublish::new(topic, payload)
            };
            // QoS 0 gets no result from the broker, so it is acknowledged immediately.
            let is_accepted = options.qos > 0;
            socket.submit(publish, event.ack.filter(|_| is_accepted).map(AckMode::WithResult), now);
            Ok(if is_accepted { Outcome::Accepted } else { Outcome::Done })
        }
    }
}

fn filter(text: String) -> Result<TopicFilter, CommandError> {
    let filter = TopicFilter::new(text).map_err(|_| CommandError("invalid topic filter"))?;
    let is_denied = is_reserved(filter.parts().filter) || EventKind::of_filter(&filter).next().is_some();
    if is_denied { Err(CommandError("not authorized")) } else { Ok(filter) }
}
