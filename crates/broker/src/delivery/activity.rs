//! What a connection reports about itself, so that operators can inspect it without involving its task.
//!
//! Only that task writes the counters, once per turn. Start at [`Activity`].

use std::ops::RangeInclusive;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use zwerm_wire::{Protocol, ReasonCode};

use crate::access::AclDenial;

/// The minimum time between two checkpoints, so that frequent requests do not make the rates noisy.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);
/// The ages of a checkpoint that give a meaningful and recent rate.
const RATE_INTERVALS: RangeInclusive<Duration> = Duration::from_millis(400)..=Duration::from_secs(60);
/// The number of filter notes that a connection keeps. The oldest is dropped for a new one.
const MAX_FILTER_NOTES: usize = 16;

/// The protocol of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientProtocol {
    /// A version of MQTT.
    Mqtt(Protocol),
    /// Socket.IO over this revision of Engine.IO.
    SocketIo(u8),
}

/// How a client is connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// Plain TCP.
    Tcp,
    /// TLS.
    Tls,
    /// A Unix socket.
    Unix,
    /// WebSocket.
    WebSocket,
    /// WebSocket over TLS.
    SecureWebSocket,
    /// HTTP long-polling.
    Polling,
}

/// What is known about a connection when it is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// The protocol.
    pub protocol: ClientProtocol,
    /// The transport.
    pub transport: Transport,
    /// The client's port, or 0 if it is unknown.
    pub port: u16,
    /// The keep alive in seconds, or 0 for none.
    pub keep_alive: u16,
    /// The size of the in-flight window, or 0 if the protocol has none.
    pub window: u16,
    /// How long the session outlives the connection, in seconds.
    pub session_expiry: u32,
}

impl ConnectionInfo {
    /// Returns the name of the protocol and its version.
    #[must_use]
    pub fn version(&self) -> &'static str {
        match self.protocol {
            ClientProtocol::Mqtt(Protocol::V31) => "MQTT 3.1",
            ClientProtocol::Mqtt(Protocol::V311) => "MQTT 3.1.1",
            ClientProtocol::Mqtt(Protocol::V5) => "MQTT 5.0",
            ClientProtocol::SocketIo(3) => "Socket.IO (Engine.IO 3)",
            ClientProtocol::SocketIo(_) => "Socket.IO (Engine.IO 4)",
        }
    }
}

impl Transport {
    /// Returns the name of the transport.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Tls => "tls",
            Self::Unix => "unix",
            Self::WebSocket => "websocket",
            Self::SecureWebSocket => "websocket+tls",
            Self::Polling => "polling",
        }
    }
}

/// What a connection did in one turn, and its state afterwards.
#[derive(Debug, Clone, Copy, Default)]
pub struct Turn {
    /// The messages that the client published.
    pub received: u64,
    /// The messages that were sent to the client.
    pub sent: u64,
    /// The sent messages whose exchange the client completed.
    pub acknowledged: u64,
    /// The sent messages that are not acknowledged.
    pub in_flight: u16,
    /// Whether the output buffer is full.
    pub is_write_blocked: bool,
}

/// Why a message for a connected client was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DropReason {
    /// The mailbox was full, and the message had QoS 0.
    QueueFull,
    /// It expired while it was queued.
    Expired,
    /// It exceeds the maximum packet size of the client.
    TooLarge,
    /// It cannot be encoded as a packet.
    Unencodable,
    /// It left a stream before the client's reader reached it.
    StreamGap,
}

impl DropReason {
    /// Returns the label used in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::QueueFull => "queue_full",
            Self::Expired => "expired",
            Self::TooLarge => "too_large",
            Self::Unencodable => "unencodable",
            Self::StreamGap => "stream_gap",
        }
    }

    /// Returns the label, followed by its meaning.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::QueueFull => "queue_full: the mailbox was full, so QoS 0 messages were dropped",
            Self::Expired => "expired: the message expired before it could be sent",
            Self::TooLarge => "too_large: the message exceeds the maximum packet size of the client",
            Self::Unencodable => "unencodable: the message cannot be encoded as a packet",
            Self::StreamGap => {
                "stream_gap: messages were removed from a stream before the client had read them"
            }
        }
    }
}

/// The messages of one connection that were dropped for one reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drops {
    /// The reason.
    pub reason: DropReason,
    /// The number of messages.
    pub count: u64,
    /// When the last one was dropped.
    pub last_at: Instant,
    /// The topic of the last one, truncated if it is long.
    pub last_topic: String,
}

/// How a subscription gave the client less than it may expect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FilterOutcome {
    /// It was rejected for another reason than the ACL.
    Rejected(ReasonCode),
    /// It got no retained messages, because it is shared or has Retain Handling 2.
    NoRetained,
}

/// The outcome of the latest SUBSCRIBE with one filter.
#[derive(Debug, Clone)]
pub struct FilterNote {
    /// When the client subscribed.
    pub at: Instant,
    /// The filter, truncated if it is long.
    pub filter: String,
    /// The outcome.
    pub outcome: FilterOutcome,
}

/// Messages per second.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct MessageRates {
    /// From the client.
    pub received: f64,
    /// To the client.
    pub sent: f64,
    /// Acknowledged by the client.
    pub acknowledged: f64,
    /// Whether they are averaged over at most the last minute.
    pub is_recent: bool,
}

/// The totals at some time.
type Checkpoint = (Instant, Turn);

/// The state that only connections with drops or filter notes, or ones that were inspected, need.
#[derive(Debug, Default)]
struct Details {
    drops: Vec<Drops>,
    filter_notes: Vec<FilterNote>,
    /// The last two checkpoints, the older one first.
    checkpoints: [Option<Checkpoint>; 2],
}

/// The reported state of one connection.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    info: OnceLock<ConnectionInfo>,
    received: AtomicU64,
    sent: AtomicU64,
    acknowledged: AtomicU64,
    in_flight: AtomicU16,
    is_write_blocked: AtomicBool,
    /// Whether a connection that began with long-polling has a WebSocket now.
    is_upgraded: AtomicBool,
    details: Mutex<Option<Box<Details>>>,
}

impl Activity {
    pub(crate) fn describe(&self, info: ConnectionInfo) {
        self.info.get_or_init(|| info);
    }

    pub(crate) fn mark_upgraded(&self) {
        self.is_upgraded.store(true, Relaxed);
    }

    /// Returns `None` until the gateway has described the connection, and for the broker's own temporary clients.
    pub(crate) fn info(&self) -> Option<ConnectionInfo> {
        let info = *self.info.get()?;
        let is_upgraded = info.transport == Transport::Polling && self.is_upgraded.load(Relaxed);
        Some(if is_upgraded { ConnectionInfo { transport: Transport::WebSocket, ..info } } else { info })
    }

    #[inline(always)]
    pub(crate) fn report(&self, turn: Turn) {
        // There is only one writer, so the counters need no atomic addition.
        self.received.store(self.received.load(Relaxed).wrapping_add(turn.received), Relaxed);
        self.sent.store(self.sent.load(Relaxed).wrapping_add(turn.sent), Relaxed);
        self.acknowledged.store(self.acknowledged.load(Relaxed).wrapping_add(turn.acknowledged), Relaxed);
        self.in_flight.store(turn.in_flight, Relaxed);
        self.is_write_blocked.store(turn.is_write_blocked, Relaxed);
    }

    /// Returns the sum of all turns, with the state after the last one.
    pub(crate) fn totals(&self) -> Turn {
        Turn {
            received: self.received.load(Relaxed),
            sent: self.sent.load(Relaxed),
            acknowledged: self.acknowledged.load(Relaxed),
            in_flight: self.in_flight.load(Relaxed),
            is_write_blocked: self.is_write_blocked.load(Relaxed),
        }
    }

    /// Counts dropped messages, and returns whether they are the first for this reason.
    pub(crate) fn record_drops(&self, reason: DropReason, count: u64, last_topic: &str) -> bool {
        let last_at = Instant::now();
        let last_topic = AclDenial::truncate(last_topic);
        let mut details = self.details.lock();
        let all = &mut details.get_or_insert_default().drops;
        let Some(drops) = all.iter_mut().find(|drops| drops.reason == reason) else {
            all.push(Drops { reason, count, last_at, last_topic: last_topic.to_owned() });
            return true;
        };
        drops.count += count;
        drops.last_at = last_at;
        last_topic.clone_into(&mut drops.last_topic);
        false
    }

    /// Replaces the note about a filter. `None` stands for an ordinary subscription, which needs none.
    pub(crate) fn note_filter(&self, filter: &str, outcome: Option<FilterOutcome>) {
        let mut details = self.details.lock();
        if details.is_none() && outcome.is_none() {
            return;
        }
        let filter = AclDenial::truncate(filter);
        let notes = &mut details.get_or_insert_default().filter_notes;
        notes.retain(|note| note.filter != filter);
        if let Some(outcome) = outcome {
            if notes.len() == MAX_FILTER_NOTES {
                notes.remove(0);
            }
            notes.push(FilterNote { at: Instant::now(), filter: filter.to_owned(), outcome });
        }
    }

    pub(crate) fn filter_notes(&self) -> Vec<FilterNote> {
        self.details.lock().as_ref().map(|details| details.filter_notes.clone()).unwrap_or_default()
    }

    pub(crate) fn drops(&self) -> Vec<Drops> {
        self.details.lock().as_ref().map(|details| details.drops.clone()).unwrap_or_default()
    }

    /// Returns the rates since a recent measurement, or else since the client connected at `since`. Measuring only on
    /// request keeps the clock off the publish path. With `keep`, this measurement is a starting point for later ones.
    pub(crate) fn rates(&self, since: Instant, keep: bool) -> MessageRates {
        let now = Instant::now();
        let totals = self.totals();
        let mut details = self.details.lock();
        if keep {
            let checkpoints = &mut details.get_or_insert_default().checkpoints;
            if checkpoints[1].is_none_or(|(at, ..)| now - at >= CHECKPOINT_INTERVAL) {
                *checkpoints = [checkpoints[1], Some((now, totals))];
            }
        }
        let mut checkpoints = details.iter().flat_map(|details| details.checkpoints).flatten();
        let recent = checkpoints.find(|(at, ..)| RATE_INTERVALS.contains(&(now - *at)));
        let (from, then) = recent.unwrap_or((since, Turn::default()));
        let seconds = (now - from).as_secs_f64().max(0.1);
        let rate = |now: u64, then: u64| now.saturating_sub(then) as f64 / seconds;
        MessageRates {
            received: rate(totals.received, then.received),
            sent: rate(totals.sent, then.sent),
            acknowledged: rate(totals.acknowledged, then.acknowledged),
            is_recent: now - from <= *RATE_INTERVALS.end(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rates_are_recent_once_they_have_been_measured() {
        let activity = Activity::default();
        let since = Instant::now();
        activity.report(Turn { sent: 1_000, ..Turn::default() });
        tokio::time::advance(Duration::from_secs(100)).await;
        assert_eq!(
            activity.rates(since, true),
            MessageRates { received: 0.0, sent: 10.0, acknowledged: 0.0, is_recent: false }
        );
        activity.report(Turn { received: 5, sent: 10, acknowledged: 15, ..Turn::default() });
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(
            activity.rates(since, true),
            MessageRates { received: 1.0, sent: 2.0, acknowledged: 3.0, is_recent: true }
        );
    }

    #[test]
    fn drops_are_counted_by_reason() {
        let activity = Activity::default();
        assert!(activity.record_drops(DropReason::QueueFull, 3, "a"));
        assert!(!activity.record_drops(DropReason::QueueFull, 2, "b"));
        assert!(activity.record_drops(DropReason::Expired, 1, "c"));
        let drops: Vec<_> =
            activity.drops().into_iter().map(|drops| (drops.count, drops.last_topic)).collect();
        assert_eq!(drops, [(5, "b".to_owned()), (1, "c".to_owned())]);
    }
}
