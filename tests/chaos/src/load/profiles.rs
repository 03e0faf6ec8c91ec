//! The kinds of impatient clients: devices that behave like common libraries and firmware, the members of a shared
//! subscription, and a subscriber whose queue overflows. Start at `ALL`.

use std::ops::RangeInclusive;
use std::time::Duration;

use zwerm_harness::{QoS, Version};

use super::SESSION_EXPIRY_SECS;
use crate::raw_client::RawOptions;

/// The topic of the QoS 2 messages that the workers share, and that overflow the small queue.
pub(super) const JOB_TOPIC: &str = "jobs/j";

/// The behavior of an impatient client.
#[derive(Debug, Clone)]
pub(super) struct Profile {
    pub(super) options: RawOptions,
    /// How long it waits for the CONNACK or any later packet before it tries another node.
    pub(super) timeout: Duration,
    /// The QoS of its readings, if it is a device. A device also has a retained will, and publishes a retained message on
    /// the same topic once per connection.
    pub(super) readings: Option<QoS>,
    /// Whether it publishes new messages before the CONNACK.
    pub(super) publishes_early: bool,
    /// Whether it sometimes replaces its persistent session with a clean start.
    pub(super) resets: bool,
    /// How long it is busy with each message that it receives.
    pub(super) work: Duration,
    /// How long it keeps a connection. With `None`, it leaves only a node that fails.
    pub(super) online_ms: Option<RangeInclusive<u64>>,
    /// How long it waits before it replaces an accepted connection.
    pub(super) offline_ms: RangeInclusive<u64>,
}

/// The prefix of the client IDs, the number of clients and the behavior of each kind.
pub(super) const ALL: [(&str, u16, Profile); 7] = [
    ("paho", 3, PAHO),
    ("paho5", 3, PAHO_5),
    ("mqttjs", 2, MQTT_JS),
    ("esp", 6, ESP),
    ("worker", 1, WORKER),
    ("expiring-worker", 2, EXPIRING_WORKER),
    ("overflowing", 1, OVERFLOWING),
];

/// A persistent session that publishes with QoS 2 before the CONNACK.
const PAHO: Profile = Profile {
    options: RawOptions {
        version: Version::V311,
        expiry: u32::MAX,
        packet_ids: 3,
        receive_maximum: None,
        has_small_queue: false,
        filter: "chaos/beat/a",
    },
    timeout: Duration::from_secs(2),
    readings: Some(QoS::Two),
    publishes_early: true,
    resets: false,
    work: Duration::ZERO,
    online_ms: Some(2_000..=6_000),
    offline_ms: 0..=0,
};

/// Paho uses Clean Start for the first connection of a process.
const PAHO_5: Profile = Profile {
    options: RawOptions { version: Version::V5, expiry: SESSION_EXPIRY_SECS, ..PAHO.options },
    resets: true,
    ..PAHO
};

const MQTT_JS: Profile = Profile {
    options: RawOptions { version: Version::V5, expiry: 0, ..PAHO.options },
    timeout: Duration::from_secs(3),
    readings: Some(QoS::One),
    offline_ms: 0..=1_000,
    ..PAHO
};

/// Firmware stays with its node, and announces itself after the CONNACK.
const ESP: Profile = Profile {
    options: RawOptions { expiry: 0, packet_ids: 1, ..PAHO.options },
    timeout: Duration::from_secs(1),
    readings: Some(QoS::One),
    publishes_early: false,
    online_ms: Some(5_000..=30_000),
    ..PAHO
};

/// The member that remains, and must get whatever the others cannot have been sent.
const WORKER: Profile = Profile {
    options: RawOptions { receive_maximum: Some(16), filter: "$share/workers/jobs/+", ..PAHO_5.options },
    timeout: Duration::from_secs(5),
    readings: None,
    online_ms: None,
    ..PAHO
};

/// A slow member that is often offline for longer than its session lasts.
const EXPIRING_WORKER: Profile = Profile {
    options: RawOptions { expiry: 2, receive_maximum: Some(1), ..WORKER.options },
    work: Duration::from_millis(300),
    online_ms: Some(5_000..=15_000),
    offline_ms: 0..=6_000,
    ..WORKER
};

/// A subscriber that is slower than its publisher, so that its queue overflows with QoS 2 messages in flight.
const OVERFLOWING: Profile = Profile {
    options: RawOptions {
        receive_maximum: Some(5),
        has_small_queue: true,
        filter: JOB_TOPIC,
        ..PAHO_5.options
    },
    offline_ms: 0..=4_000,
    ..EXPIRING_WORKER
};
