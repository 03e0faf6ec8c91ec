//! Decides when a connection migrates to the node at which its WebSocket arrived.
//!
//! Clients start with long-polling, so behind a load balancer most WebSockets arrive at a node that does not own their
//! connection. That node relays the bytes until the client has received everything it was sent and no response is
//! pending, and then takes over the connection. Start at [`Migration::advance`].

use std::time::Duration;

use tokio::time::Instant;
use zwerm_runtime::Backoff;
use zwerm_socketio::engine::Engine;

/// The delay before the first attempt, because clients are busiest right after connecting. It doubles after each failed
/// attempt.
const INITIAL_DELAY: Duration = Duration::from_secs(1);

/// The maximum delay between attempts.
const MAX_DELAY: Duration = Duration::from_secs(60);

/// How long a client may take to confirm that it has received everything. Nothing is sent to it meanwhile.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// The migration schedule of one connection.
#[derive(Debug)]
pub(super) struct Migration {
    /// The time of the next attempt.
    at: Instant,
    backoff: Backoff,
    /// The deadline of the attempt in progress.
    until: Option<Instant>,
}

impl Migration {
    pub(super) fn new(now: Instant) -> Self {
        let mut backoff = Backoff::new(INITIAL_DELAY, MAX_DELAY);
        Self { at: now + backoff.next_delay(), backoff, until: None }
    }

    /// Returns the time at which the next attempt starts or the current one times out.
    pub(super) fn deadline(&self) -> Instant {
        self.until.unwrap_or(self.at)
    }

    /// Returns whether an attempt is in progress or should start.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.until.is_some() || self.at <= now
    }

    /// Advances an attempt that [is due](Self::is_due), and returns whether to migrate now. `is_idle` means that no
    /// response is pending.
    pub(super) fn advance(&mut self, is_idle: bool, engine: &mut Engine, now: Instant) -> bool {
        if is_idle && self.until.is_none_or(|until| now < until) {
            self.until.get_or_insert(now + CONFIRM_TIMEOUT);
            return engine.quiesce(now.into_std());
        }
        engine.resume();
        (self.at, self.until) = (now + self.backoff.next_delay(), None);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use zwerm_socketio::engine::{EngineConfig, Packet, Revision};

    const SECOND: Duration = Duration::from_secs(1);

    fn engine(now: Instant) -> Engine {
        let terms = EngineConfig {
            revision: Revision::Four,
            interval: 99 * SECOND,
            timeout: 99 * SECOND,
            supports_binary: true,
        };
        Engine::new(terms, true, "{}".into(), now.into_std())
    }

    #[test]
    fn migrates_when_the_client_has_confirmed_and_is_idle() {
        let now = Instant::now();
        let mut engine = engine(now);
        let mut moving = Migration::new(now);
        assert!(!moving.is_due(now) && moving.is_due(now + SECOND));
        assert!(!moving.advance(true, &mut engine, now + SECOND) && !engine.has_capacity());
        engine.receive(Packet::Pong("".into()), now.into_std());
        assert!(moving.advance(true, &mut engine, now + SECOND));
    }

    #[test]
    fn busy_or_slow_client_is_retried_with_backoff() {
        let now = Instant::now();
        let mut engine = engine(now);
        let mut moving = Migration::new(now);
        for (is_idle, at, next) in [(false, 1, 3), (true, 3, 5), (true, 5, 9), (false, 9, 17)] {
            assert!(!moving.advance(is_idle, &mut engine, now + at * SECOND));
            assert_eq!(moving.deadline(), now + next * SECOND, "{at}");
            assert_eq!(engine.has_capacity(), moving.until.is_none());
        }
        for _ in 0..9 {
            assert!(!moving.advance(false, &mut engine, now));
        }
        assert_eq!(moving.deadline(), now + MAX_DELAY);
    }
}
