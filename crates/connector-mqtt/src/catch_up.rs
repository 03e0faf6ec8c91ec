//! Detects that the remote broker has sent everything that it had queued for the bridge.
//!
//! MQTT does not mark the end of a backlog. A PINGRESP follows all that the broker has written, so a message can remain only
//! behind a full in-flight window. The window is at least as large as the most messages that were ever unacknowledged at a
//! PINGRESP. If there are fewer, or none, nothing remains. No timeout is involved, so the speed of the link does not matter.

use std::time::Duration;

use tokio::time::Instant;
use zwerm_mqtt_client::{Client, ClientError, Stream};

use crate::connection::Connection;

/// The delay before a PINGREQ that must follow stored messages, because some brokers read their storage in the background.
pub(crate) const CHECK_DELAY: Duration = Duration::from_millis(250);

/// The inbound messages with QoS 1 or 2 of one connection.
pub(crate) struct CatchUp {
    unacknowledged: usize,
    /// A lower bound on the broker's window.
    window: usize,
    check_at: Instant,
    /// The PINGREQ in flight, and the number of messages that the broker will consider unacknowledged when it answers.
    round_trip: Option<(u64, usize)>,
}

impl CatchUp {
    pub(crate) fn new(now: Instant) -> Self {
        Self { unacknowledged: 0, window: 0, check_at: now + CHECK_DELAY, round_trip: None }
    }

    /// Delays the next check, because the broker has been asked for stored messages.
    pub(crate) fn delay(&mut self, now: Instant) {
        self.check_at = now + CHECK_DELAY;
    }

    pub(crate) fn record_received(&mut self, client: &Client<Box<dyn Stream>>) {
        self.unacknowledged += 1;
        if let Some((ping, in_flight)) = &mut self.round_trip {
            *in_flight += usize::from(!client.has_answered(*ping));
        }
    }

    /// Records PUBACK or PUBCOMP packets. The latter may belong to an earlier connection.
    pub(crate) fn record_acknowledged(&mut self, count: usize) {
        self.unacknowledged = self.unacknowledged.saturating_sub(count);
    }

    /// Returns true when all that was queued before the first of these calls has arrived. The next call starts over.
    pub(crate) fn check(&mut self, connection: &mut Connection, now: Instant) -> Result<bool, ClientError> {
        if let Some((_, in_flight)) =
            self.round_trip.take_if(|(ping, _)| connection.client.has_answered(*ping))
        {
            if in_flight < self.window.max(1) {
                return Ok(true);
            }
            self.window = in_flight;
            self.delay(now);
        }
        if self.round_trip.is_none() && now >= self.check_at {
            self.round_trip = Some((connection.client.ping()?, self.unacknowledged));
        }
        Ok(false)
    }

    /// Returns when to check again if no packet arrives.
    pub(crate) fn check_at(&self) -> Option<Instant> {
        self.round_trip.is_none().then_some(self.check_at)
    }
}
