//! The Engine.IO heartbeat timer, which schedules pings and detects dead clients.
//!
//! Start at [`Heartbeat::tick`].

use std::time::{Duration, Instant};

use super::packet::Revision;

/// The heartbeat state of one connection.
#[derive(Debug)]
pub(super) struct Heartbeat {
    /// The ping interval.
    interval: Duration,
    /// The ping timeout.
    timeout: Duration,
    state: State,
}

#[derive(Debug, Clone, Copy)]
enum State {
    /// The server sends the next ping at this time.
    Idle(Instant),
    /// A ping is outstanding and times out at this time.
    AwaitingPong(Instant),
    /// The client sends the pings (revision 3), and times out at this time.
    AwaitingPing(Instant),
}

/// The action that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HeartbeatAction {
    /// Nothing.
    Wait,
    /// Send a ping.
    Ping,
    /// The client has timed out.
    TimedOut,
}

impl Heartbeat {
    pub(super) fn new(revision: Revision, interval: Duration, timeout: Duration, now: Instant) -> Self {
        let state = match revision {
            Revision::Three => State::AwaitingPing(now + interval + timeout),
            Revision::Four => State::Idle(now + interval),
        };
        Self { interval, timeout, state }
    }

    /// Returns when to call [`tick`](Self::tick) next.
    pub(super) fn deadline(&self) -> Instant {
        let (State::Idle(at) | State::AwaitingPong(at) | State::AwaitingPing(at)) = self.state;
        at
    }

    pub(super) fn tick(&self, now: Instant) -> HeartbeatAction {
        match self.state {
            _ if now < self.deadline() => HeartbeatAction::Wait,
            State::Idle(_) => HeartbeatAction::Ping,
            State::AwaitingPong(_) | State::AwaitingPing(_) => HeartbeatAction::TimedOut,
        }
    }

    /// Returns when the timeout began, or `None` if the deadline is only that of the next ping.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        match self.state {
            State::Idle(_) => None,
            State::AwaitingPong(until) => until.checked_sub(self.timeout),
            State::AwaitingPing(until) => until.checked_sub(self.interval + self.timeout),
        }
    }

    /// Returns whether a ping is outstanding.
    pub(super) fn is_awaiting_pong(&self) -> bool {
        matches!(self.state, State::AwaitingPong(_))
    }

    pub(super) fn record_ping(&mut self, now: Instant) {
        self.state = State::AwaitingPong(now + self.timeout);
    }

    pub(super) fn record_pong(&mut self, now: Instant) {
        self.state = State::Idle(now + self.interval);
    }

    /// Extends the timeout because the client sent or accepted data. Its pong may be queued behind that data.
    pub(super) fn record_activity(&mut self, now: Instant) {
        match &mut self.state {
            State::Idle(_) => {}
            State::AwaitingPong(until) => *until = now + self.timeout,
            State::AwaitingPing(until) => *until = now + self.interval + self.timeout,
        }
    }
}
