//! Detects a remote broker that keeps the connection open, but does not acknowledge a packet.
//!
//! On a slow link, a packet can take a long time to arrive. Half of the timeout therefore starts only when the broker has
//! answered a PINGREQ that was sent after the packet. If it does not answer that either, the keep alive ends the connection.

use std::time::Duration;

use tokio::time::Instant;
use zwerm_connector::Failure;

use crate::connection::{Connection, Loss};

/// What the bridge is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaited {
    Subscription,
    Unsubscription,
    State,
    /// The oldest unacknowledged message. The number changes when another message becomes the oldest.
    Message(u64),
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Waiting(Instant),
    Pinged(u64),
    Answered(Instant),
}

/// The timer for one acknowledgment at a time.
#[derive(Debug)]
pub(crate) struct Watchdog {
    timeout: Duration,
    watched: Option<(Awaited, Phase)>,
}

impl Watchdog {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { timeout, watched: None }
    }

    /// Advances the timer, and returns when to call again.
    pub(crate) fn check(
        &mut self,
        awaited: Option<Awaited>,
        connection: &mut Connection,
        now: Instant,
    ) -> Result<Option<Instant>, Loss> {
        let previous = self.watched.take().filter(|(watched, _)| Some(*watched) == awaited);
        let Some(awaited) = awaited else { return Ok(None) };
        let client = &mut connection.client;
        let phase = match previous.map(|(_, phase)| phase) {
            None => Phase::Waiting(now + self.timeout / 2),
            Some(Phase::Waiting(until)) if until <= now => Phase::Pinged(client.ping()?),
            Some(Phase::Pinged(ping)) if client.has_answered(ping) => Phase::Answered(now + self.timeout / 2),
            Some(Phase::Answered(until)) if until <= now => return Err(self.expire(awaited)),
            Some(phase) => phase,
        };
        self.watched = Some((awaited, phase));
        Ok(match phase {
            Phase::Waiting(until) | Phase::Answered(until) => Some(until),
            Phase::Pinged(_) => None,
        })
    }

    fn expire(&self, awaited: Awaited) -> Loss {
        let (subject, remedy) = match awaited {
            Awaited::Subscription => ("SUBSCRIBE", "check the permissions for the filters of in"),
            Awaited::Unsubscription => {
                ("UNSUBSCRIBE", "change client_id to leave the removed filters behind")
            }
            Awaited::State => ("the message on state_topic", "check the permissions for that topic"),
            Awaited::Message(_) => ("a message", "if it does not support QoS 2, set max_qos = 1"),
        };
        let message = format!("the broker did not acknowledge {subject} within {:?}; {remedy}", self.timeout);
        Loss { failure: Failure::temporary(message), is_suspicious: matches!(awaited, Awaited::Message(_)) }
    }
}
