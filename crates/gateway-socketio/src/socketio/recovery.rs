//! Connection state recovery: a reconnecting client misses no events, because its session is persistent and events stay
//! queued until they are confirmed.
//!
//! Socket.IO has no delivery acknowledgments, but a pong proves that everything sent before its ping has arrived.
//! Clients also remember the last argument of the last event as their offset, and send it when they reconnect. Start at
//! [`Recovery`].

use std::collections::VecDeque;
use std::num::NonZeroU16;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;
use zwerm_broker::recoverable_socket;
use zwerm_socketio::engine::Engine;
use zwerm_socketio::packet::Namespace;
use zwerm_wire::PacketId;

/// The number of unconfirmed events at which sending pauses.
const MAX_UNCONFIRMED: usize = 256;

/// The number of unconfirmed events, or the delay, after which a ping is sent.
const PING_AFTER: (usize, Duration) = (MAX_UNCONFIRMED / 2, Duration::from_secs(1));

/// Generates the secret ID with which a client recovers its session. Only that client receives it.
pub(super) fn new_pid() -> String {
    URL_SAFE_NO_PAD.encode(rand::random::<[u8; 16]>())
}

/// Derives the socket ID from the secret `pid` with a one-way hash, so that any node can compute it. A different user
/// or namespace yields a different socket.
pub(super) fn socket_id(pid: &str, namespace: &Namespace, user: &str) -> String {
    let mut hash = Sha256::new();
    for part in [pid, namespace.as_str(), user] {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    recoverable_socket(&hash.finalize().into())
}

/// Tracks which events of the persistent queue a client has received.
#[derive(Debug)]
pub(super) struct Recovery {
    /// The offset that the client reported, or `None` if there is none or deduplication is finished.
    seen: Option<PacketId>,
    /// The last event that came from the queue.
    last: Option<PacketId>,
    /// The unconfirmed events, each with the number of pings sent before it.
    sent: VecDeque<(u64, PacketId)>,
    /// The start of the current wait for a confirmation.
    since: Option<Instant>,
}

impl Recovery {
    /// Starts from the offset that a reconnecting client sent.
    pub(super) fn new(offset: Option<&str>) -> Self {
        Self::after(offset.and_then(|offset| offset.parse().ok()).unwrap_or_default())
    }

    /// Starts after the event at this [position](Self::position).
    pub(super) fn after(position: u16) -> Self {
        let seen = PacketId::new(position);
        Self { seen, last: seen, sent: VecDeque::new(), since: None }
    }

    /// Returns how many more events may be sent.
    pub(super) fn capacity(&self) -> usize {
        MAX_UNCONFIRMED - self.sent.len()
    }

    /// Returns whether the client already has an event. Queued events are numbered sequentially, with wraparound.
    pub(super) fn is_duplicate(&mut self, event: PacketId) -> bool {
        const NUMBERS: u16 = u16::MAX;
        let Some(seen) = self.seen else { return false };
        let seen = NonZeroU16::from(seen).get() - 1;
        let event = NonZeroU16::from(event).get() - 1;
        let ahead = (u32::from(event) + u32::from(NUMBERS) - u32::from(seen)) % u32::from(NUMBERS);
        let has = ahead == 0 || ahead > u32::from(NUMBERS) / 2;
        if !has {
            self.seen = None;
        }
        has
    }

    /// Returns the position of the last event that came from the queue, or 0 if there was none.
    pub(super) fn position(&self) -> u16 {
        self.last.map_or(0, |last| NonZeroU16::from(last).get())
    }

    /// Returns the offset to send with an event, which is the position of the latest event from the queue.
    pub(super) fn offset(&mut self, event: Option<PacketId>) -> String {
        self.last = event.or(self.last);
        self.position().to_string()
    }

    /// Records that an event from the queue was sent.
    pub(super) fn sent(&mut self, event: PacketId, engine: &Engine, now: Instant) {
        self.sent.push_back((engine.pings_sent(), event));
        self.since.get_or_insert(now);
    }

    /// Takes the next event that a pong has confirmed.
    pub(super) fn next_confirmed(&mut self, engine: &Engine) -> Option<PacketId> {
        let (_, event) = self.sent.pop_front_if(|(ping, _)| *ping < engine.pings_answered())?;
        if self.sent.is_empty() {
            self.since = None;
        }
        Some(event)
    }

    /// Returns when to send a ping to confirm the outstanding events.
    pub(super) fn ping_at(&self) -> Option<Instant> {
        let since = self.since?;
        Some(if self.sent.len() >= PING_AFTER.0 { since } else { since + PING_AFTER.1 })
    }

    /// Records that a ping was sent.
    pub(super) fn record_ping(&mut self, now: Instant) {
        if let Some(since) = &mut self.since {
            *since = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use zwerm_socketio::engine::{EngineConfig, Packet, Revision};

    fn id(number: u16) -> PacketId {
        PacketId::new(number).unwrap()
    }

    #[test]
    fn socket_id_is_derived_from_the_pid() {
        let main = Namespace::main();
        let chat = Namespace::new("/chat").unwrap();
        let pid = new_pid();
        let ids =
            [socket_id(&pid, &main, "anna"), socket_id(&pid, &chat, "anna"), socket_id(&pid, &main, "ben")];
        assert_eq!(ids[0], socket_id(&pid, &main, "anna"));
        assert!(ids[0] != ids[1] && ids[0] != ids[2]);
        assert!(ids.iter().all(|id| zwerm_access::ClientKind::of(id).is_socket()));
    }

    #[test]
    fn only_events_after_the_offset_are_resent() {
        for (offset, received, missed) in [
            (Some("5"), vec![4, 5], vec![6, 7, 5]),
            (Some("5"), vec![], vec![6]),
            (Some("2"), vec![65_534, 65_535, 1, 2], vec![3]),
            (Some("65535"), vec![65_535], vec![1]),
            (Some("0"), vec![], vec![1]),
            (Some("rain"), vec![], vec![1]),
            (None, vec![], vec![1]),
        ] {
            let mut recovery = Recovery::new(offset);
            assert!(received.iter().all(|event| recovery.is_duplicate(id(*event))), "{offset:?}");
            assert!(!missed.iter().any(|event| recovery.is_duplicate(id(*event))), "{offset:?}");
        }
    }

    #[test]
    fn pong_confirms_events_sent_before_its_ping() {
        let now = Instant::now();
        let second = Duration::from_secs(1);
        let terms = EngineConfig {
            revision: Revision::Four,
            interval: 9 * second,
            timeout: 9 * second,
            supports_binary: true,
        };
        let mut engine = Engine::new(terms, true, "{}".into(), now.into_std());
        let mut recovery = Recovery::new(None);
        assert_eq!((recovery.offset(None).as_str(), recovery.ping_at()), ("0", None));
        recovery.sent(id(1), &engine, now);
        assert_eq!(recovery.ping_at(), Some(now + second));
        engine.ping(now.into_std());
        recovery.sent(id(2), &engine, now);
        assert_eq!(recovery.next_confirmed(&engine), None);
        engine.receive(Packet::Pong("".into()), now.into_std());
        assert_eq!((recovery.next_confirmed(&engine), recovery.next_confirmed(&engine)), (Some(id(1)), None));
        assert_eq!(recovery.offset(Some(id(2))), "2");
        assert_eq!(recovery.offset(None), "2");
        (3..=200).for_each(|event| recovery.sent(id(event), &engine, now));
        assert!(recovery.ping_at() == Some(now) && recovery.capacity() == MAX_UNCONFIRMED - 199);
    }
}
