//! Detects when the remote broker has sent what it had stored: first the messages of the session, then the retained ones.
//!
//! The retained messages are requested only after the others, because a full queue at the broker would drop some of them. MQTT
//! marks the end of neither, so the bridge acknowledges everything, sends PINGREQ and watches what precedes the response.

use std::time::Duration;

use tokio::time::Instant;
use zwerm_mqtt_client::ClientError;
use zwerm_wire::Publish;

use crate::connection::Connection;

/// The delay before each PINGREQ, because some brokers read their storage in the background.
const CHECK_DELAY: Duration = Duration::from_millis(250);
/// The longest wait for a broker that never pauses.
const TIMEOUT: Duration = Duration::from_secs(15);
/// A broker with a backlog sends at least this many messages in a round trip. It is below the usual in-flight limits.
const BACKLOG_MESSAGES: usize = 10;

/// What the broker is sending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stored {
    /// The messages that the session has queued, after which the bridge requests the retained ones.
    Backlog,
    /// Everything that the bridge has asked for.
    Remainder,
}

/// The wait for one kind of stored messages.
pub(crate) struct CatchUp {
    pub(crate) awaited: Stored,
    /// The number of messages with QoS 1 or 2 that have arrived. After the backlog, only retained ones count.
    pub(crate) messages: usize,
    check_at: Instant,
    deadline: Instant,
    round_trip: Option<RoundTrip>,
}

/// What has arrived since a PINGREQ.
struct RoundTrip {
    ping: u64,
    messages: usize,
    has_retained: bool,
}

impl CatchUp {
    pub(crate) fn new(awaited: Stored, now: Instant) -> Self {
        Self { awaited, messages: 0, check_at: now + CHECK_DELAY, deadline: now + TIMEOUT, round_trip: None }
    }

    pub(crate) fn has_timed_out(&self, now: Instant) -> bool {
        now >= self.deadline
    }

    pub(crate) fn record(&mut self, publish: &Publish) {
        let may_be_awaited = self.awaited == Stored::Backlog || publish.retain;
        self.messages += usize::from(may_be_awaited && publish.packet_id.is_some());
        if let Some(round_trip) = &mut self.round_trip {
            round_trip.messages += 1;
            round_trip.has_retained |= publish.retain && self.awaited == Stored::Remainder;
        }
    }

    /// Returns when to check again if no packet arrives, or `None` if the wait is over.
    pub(crate) fn check(
        &mut self,
        connection: &mut Connection,
        is_all_acknowledged: bool,
        now: Instant,
    ) -> Result<Option<Instant>, ClientError> {
        if let Some(ended) = self.round_trip.take_if(|trip| connection.client.has_answered(trip.ping)) {
            if !ended.has_retained && ended.messages < BACKLOG_MESSAGES {
                return Ok(None);
            }
            self.check_at = now + CHECK_DELAY;
        }
        if self.has_timed_out(now) {
            return Ok(None);
        }
        if now < self.check_at {
            return Ok(Some(self.check_at));
        }
        if self.round_trip.is_none() && is_all_acknowledged {
            let ping = connection.client.ping()?;
            self.round_trip = Some(RoundTrip { ping, messages: 0, has_retained: false });
        }
        Ok(Some(self.deadline))
    }
}
