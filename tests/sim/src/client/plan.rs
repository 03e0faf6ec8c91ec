//! The configuration of a client: its protocol, what it subscribes to and publishes, and its periodic behavior.
//!
//! Start at [`Plan`].

use std::num::NonZeroU16;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use zwerm_oracle::RetainedRead;
use zwerm_wire::{Protocol, QoS};

use super::{ChangePlan, Impatience};

/// The user whose role limits the queues of its sessions, and that limit.
pub(crate) const SMALL_QUEUE_USER: &str = "meter";
pub(crate) const SMALL_QUEUE_MESSAGES: u16 = 12;

/// A half-open range of milliseconds.
pub(crate) type MsRange = (u64, u64);

/// The configuration of a client, which is fixed before it starts.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) protocol: Protocol,
    pub(crate) username: Option<&'static str>,
    pub(crate) clean: bool,
    /// The session expiry in seconds, or 0 for a clean session.
    pub(crate) expiry_s: u32,
    pub(crate) start_within_ms: u64,
    pub(crate) subscriptions: Vec<SubscriptionPlan>,
    /// How it keeps changing its subscriptions, in which case `subscriptions` is empty.
    pub(crate) changes: Option<ChangePlan>,
    pub(crate) publishing: Option<PublishPlan>,
    /// The maximum number of its own QoS 1 and 2 messages in flight.
    pub(crate) max_inflight: usize,
    pub(crate) will_delay_s: Option<u32>,
    pub(crate) will_qos: QoS,
    /// The topic on which its will is retained, and on which it publishes a retained message on every connection.
    pub(crate) status_topic: Option<Arc<str>>,
    /// Whether the client responds on `a/x` to each message on `q/x`.
    pub(crate) responds: bool,
    /// The Receive Maximum that it announces with MQTT 5.
    pub(crate) receive_maximum: Option<NonZeroU16>,
    pub(crate) behavior: Behavior,
    /// Why the client never gives up on a connection. Other clients reconnect if a response is late.
    pub(crate) patience: Option<Patience>,
    pub(crate) impatience: Option<Impatience>,
}

impl Plan {
    /// Returns an MQTT 5 client with a clean session that connects at once and does nothing by itself.
    pub(crate) fn clean() -> Self {
        Self {
            protocol: Protocol::V5,
            username: None,
            clean: true,
            expiry_s: 0,
            start_within_ms: 0,
            subscriptions: Vec::new(),
            changes: None,
            publishing: None,
            max_inflight: 8,
            will_delay_s: None,
            will_qos: QoS::AtLeastOnce,
            status_topic: None,
            responds: false,
            receive_maximum: None,
            behavior: Behavior::StaysConnected,
            patience: None,
            impatience: None,
        }
    }

    /// Like [`clean`](Self::clean), but with a persistent session.
    pub(crate) fn persistent() -> Self {
        Self { clean: false, expiry_s: 3_600, ..Self::clean() }
    }

    /// Logs in as the user whose queue holds only [`SMALL_QUEUE_MESSAGES`].
    pub(crate) fn with_small_queue(self) -> Self {
        Self { username: Some(SMALL_QUEUE_USER), ..self }
    }

    /// Adds a subscription that asks for no retained messages.
    pub(crate) fn subscribed(mut self, filter: &str, qos: QoS) -> Self {
        self.subscriptions.push(SubscriptionPlan {
            filter: filter.into(),
            qos,
            retained: RetainedRead::Never,
        });
        self
    }
}

/// The part of a client in the check of P15.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Patience {
    /// Its requests must be answered in time. It awaits all answers before its periodic behavior, and subscribes on
    /// every connection.
    Probe,
    /// Its connection must survive a short interruption.
    Witness,
}

/// A subscription that a client wants to have.
#[derive(Debug, Clone)]
pub(crate) struct SubscriptionPlan {
    pub(crate) filter: Arc<str>,
    pub(crate) qos: QoS,
    pub(crate) retained: RetainedRead,
}

impl SubscriptionPlan {
    /// Returns whether only one client can hold the subscription at a time, so that it may never be granted.
    pub(crate) fn is_exclusive(&self) -> bool {
        self.filter.starts_with("$exclusive/")
    }
}

/// What a client publishes, and how often.
#[derive(Debug, Clone)]
pub(crate) struct PublishPlan {
    pub(crate) topics: Vec<&'static str>,
    pub(crate) qos: Vec<QoS>,
    pub(crate) every_ms: MsRange,
    pub(crate) retain_percent: u64,
    /// The percentage of retained messages that are deletions.
    pub(crate) delete_percent: u64,
}

/// What a client does periodically.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Behavior {
    /// It does nothing.
    StaysConnected,
    /// It stays connected, but acknowledges no message.
    Hangs,
    /// It opens a new connection without closing the old one, and keeps reading both.
    TakesOver { every_ms: MsRange },
    /// It sends DISCONNECT and reconnects later.
    Disconnects { every_ms: MsRange, offline_ms: MsRange },
    /// It drops its connection and reconnects later.
    DropsConnection { every_ms: MsRange, offline_ms: MsRange },
    /// It sends a few packets, disconnects without waiting for their acknowledgments, and reconnects soon.
    DisconnectsEarly { every_ms: MsRange, offline_ms: MsRange },
    /// It unsubscribes, and subscribes again.
    Resubscribes { every_ms: MsRange },
}

/// Returns the payload of a message: its number, followed by `padding` bytes.
pub(crate) fn payload(message: u64, padding: u64) -> Bytes {
    let mut payload = BytesMut::new();
    payload.put_u64(message);
    payload.put_bytes(b'.', usize::try_from(padding).unwrap_or_default());
    payload.freeze()
}

/// Returns the message number in a payload, or `None` if the payload is too short.
pub(crate) fn message_number(payload: &[u8]) -> Option<u64> {
    payload.first_chunk().map(|number| u64::from_be_bytes(*number))
}
