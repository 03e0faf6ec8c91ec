//! The documented rules of each MQTT service, with their sources.

use zwerm_wire::Protocol::{V5, V31, V311};
use zwerm_wire::QoS;

use super::rules::{Authentication, NONE, Rules};

/// The host name of every service, and the only registered device, user and password.
pub(crate) const HOST: &str = "localhost";
pub(crate) const DEVICE: &str = "site-4";
pub(crate) const DEVICE_KEY: &[u8] = b"the symmetric key of the device.";
pub(crate) const USER: &str = "zwerm";
pub(crate) const PASSWORD: &str = "correct horse";

const UNRESTRICTED: Rules = Rules {
    uses_tls: true,
    requires_sni: false,
    alpn: None,
    authentication: Authentication::Password,
    protocols: &[(V311, false), (V5, false)],
    is_valid_client_id: |_, _| true,
    max_keep_alive_s: NONE,
    max_qos: QoS::ExactlyOnce,
    max_retained_bytes: |_| Some(NONE),
    max_will_delay_s: NONE,
    allows_topic: |_| true,
    allows_filter: |_| true,
    max_topic_levels: NONE,
    max_topic_bytes: NONE,
    max_payload_bytes: NONE,
    max_packet_bytes: NONE,
    max_user_property_bytes: NONE,
    max_property_bytes: NONE,
    allows_other_user_properties: true,
    max_subscriptions: NONE,
    max_filters_per_subscribe: NONE,
    max_inflight: NONE,
    max_messages_per_s: NONE,
    max_bytes_per_s: NONE,
    max_subscribes_per_s: NONE,
    max_connects_per_s: NONE,
};

/// AWS IoT Core on port 8883. Data beyond 512 KiB per second is only delayed, so that is not a rule.
/// The quota of one retained message per second and topic is not enforced, because the bridge does not pace by topic.
pub(crate) const AWS: Rules = Rules {
    // https://docs.aws.amazon.com/iot/latest/developerguide/mqtt.html
    requires_sni: true,
    authentication: Authentication::Certificate,
    max_qos: QoS::AtLeastOnce,
    // https://docs.aws.amazon.com/general/latest/gr/iot-core.html#message-broker-limits
    is_valid_client_id: |id, _| id.len() <= 128 && !id.starts_with('$'),
    max_keep_alive_s: 1_200,
    allows_topic: |topic| !topic.starts_with('$') || topic.starts_with("$aws/"),
    allows_filter: |filter| !filter.starts_with('$') || filter.starts_with("$aws/"),
    max_topic_levels: 8,
    max_topic_bytes: 256,
    max_payload_bytes: 128 << 10,
    max_packet_bytes: 146 << 10,
    max_user_property_bytes: 8 << 10,
    // This is the quota for correlation data. Those for the content type and the response topic are unconfirmed.
    max_property_bytes: 8 << 10,
    max_subscriptions: 50,
    max_filters_per_subscribe: 8,
    max_inflight: 100,
    max_messages_per_s: 100,
    max_connects_per_s: 1,
    ..UNRESTRICTED
};

/// AWS IoT Core on port 443: <https://docs.aws.amazon.com/iot/latest/developerguide/protocols.html>.
pub(crate) const AWS_443: Rules = Rules { alpn: Some(b"x-amzn-mqtt-ca"), ..AWS };

/// Azure IoT Hub in the tier S1, for a device with a symmetric key.
pub(crate) const IOT_HUB: Rules = Rules {
    // https://learn.microsoft.com/azure/iot/iot-mqtt-connect-to-iot-hub
    authentication: Authentication::SharedAccessSignature,
    protocols: &[(V311, false)],
    is_valid_client_id: |id, _| id == DEVICE,
    max_keep_alive_s: 1_177,
    max_qos: QoS::AtLeastOnce,
    allows_topic: |topic| {
        let property_bag = topic.strip_prefix(&format!("devices/{DEVICE}/messages/events/"));
        let is_encoded = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.!~*'()%=&$".contains(&byte);
        property_bag.is_some_and(|bag| bag.bytes().all(is_encoded))
    },
    // These are all the filters that exist, so the limit of five subscriptions cannot be reached.
    allows_filter: |filter| {
        let others =
            ["$iothub/methods/POST/#", "$iothub/twin/res/#", "$iothub/twin/PATCH/properties/desired/#"];
        filter == format!("devices/{DEVICE}/messages/devicebound/#") || others.contains(&filter)
    },
    // https://learn.microsoft.com/azure/iot-hub/iot-hub-devguide-quotas-throttling
    max_packet_bytes: 256 << 10,
    max_messages_per_s: 100,
    ..UNRESTRICTED
};

/// The MQTT broker of Azure Event Grid, as documented in July 2025.
pub(crate) const EVENT_GRID: Rules = Rules {
    // https://learn.microsoft.com/azure/event-grid/mqtt-support
    authentication: Authentication::NamedCertificate,
    is_valid_client_id: |id, _| !id.is_empty(),
    max_keep_alive_s: 1_160,
    max_qos: QoS::AtLeastOnce,
    max_will_delay_s: 300,
    allows_filter: |filter| !filter.starts_with("$share/"),
    allows_other_user_properties: false,
    max_packet_bytes: 512 << 10,
    // https://learn.microsoft.com/azure/event-grid/quotas-limits. The page above rules out RETAIN with MQTT 3.1.1.
    max_retained_bytes: |protocol| (protocol == V5).then_some(64 << 10),
    max_topic_levels: 15,
    max_topic_bytes: 256,
    max_user_property_bytes: 32 << 10,
    max_property_bytes: 256,
    max_subscriptions: 50,
    max_filters_per_subscribe: 10,
    max_inflight: 1_000,
    max_messages_per_s: 1_000,
    max_bytes_per_s: 1_000_000,
    max_subscribes_per_s: 5,
    max_connects_per_s: 1,
    ..UNRESTRICTED
};

/// A telemetry channel of IBM MQ 9, with TLS and JAAS. The topics are in <https://www.ibm.com/docs/en/ibm-mq>.
pub(crate) const IBM_MQ: Rules = Rules {
    // "DEFINE CHANNEL (MQTT)", parameter PROTOCOL. "MQ Telemetry Transport format and protocol" in 10.0 has the same versions.
    protocols: &[(V31, false), (V311, false)],
    // "Client identifier" in 9.2, and "Rules for naming IBM MQ objects" in 9.4
    max_topic_bytes: 10_240,
    is_valid_client_id: |id, _| {
        (1..=23).contains(&id.len())
            && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._/%".contains(&byte))
    },
    // The troubleshooting topic on unexpected disconnections: using a topic without authority closes the connection.
    allows_topic: |topic| topic.starts_with(DEVICE),
    allows_filter: |filter| filter.starts_with(DEVICE),
    ..UNRESTRICTED
};

/// RSMB 1.3 with a password file. See `MQTTProtocol_handleConnects` in <https://github.com/MichalFoksa/rsmb>.
pub(crate) const RSMB: Rules = Rules {
    uses_tls: false,
    protocols: &[(V31, false), (V31, true), (V311, false)],
    is_valid_client_id: |id, protocol| !id.is_empty() && (protocol != V31 || id.len() <= 23),
    ..UNRESTRICTED
};
