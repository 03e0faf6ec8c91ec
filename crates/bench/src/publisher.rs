//! A publisher that sends stamped messages, as fast as its window allows or at a fixed rate.
//!
//! With QoS 1 and 2 the window limits unacknowledged messages. With QoS 0 it limits messages that the subscribers have
//! not received yet. Start at [`Publisher::run`].

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use mqttbytes::QoS;
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::sleep_until;

use crate::connection::Connection;
use crate::pace::Pace;
use crate::packet::{Ack, Frame, Template};
use crate::run_state::{RunState, Stage};
use crate::stamp::Stamp;

/// The target size of one write in bytes.
const BATCH: usize = 32 << 10;

/// The tolerance for late sends, which allows for timer resolution and scheduling delays. A message that is later than
/// this was delayed by backpressure. It is stamped with its scheduled time, so that the delay counts as latency
/// (avoiding coordinated omission).
const LATE_SEND_TOLERANCE: Duration = Duration::from_millis(10);

/// The settings of one publisher.
#[derive(Debug, Clone)]
pub(crate) struct Publisher {
    /// Its number, which is in every payload.
    pub(crate) number: u32,
    /// The packet to send.
    pub(crate) template: Template,
    /// The QoS of its messages.
    pub(crate) qos: QoS,
    /// The number of messages, or `None` to send until the publishing stage ends.
    pub(crate) messages: Option<u64>,
    /// The in-flight limit, which must be below 65,535. With QoS 0, a limit of 0 means unlimited.
    pub(crate) window: u64,
    /// The send schedule.
    pub(crate) pace: Pace,
}

/// A publisher's message counters.
#[derive(Debug)]
struct Progress {
    sent: u64,
    done: u64,
    /// The total number of messages to send.
    limit: u64,
}

impl Publisher {
    /// Sends all messages and waits for the last acknowledgment.
    ///
    /// # Errors
    /// Fails if the connection closes.
    pub(crate) async fn run(self, mut connection: Connection, state: &RunState) -> Result<()> {
        let mut stages = state.stages();
        let limit = self.messages.unwrap_or(u64::MAX).min(u64::from(u32::MAX));
        let mut progress = Progress { sent: 0, done: 0, limit };
        loop {
            if *stages.borrow_and_update() != Stage::Publishing {
                progress.limit = progress.sent;
            }
            self.fill(&mut connection, &mut progress, state);
            connection.try_flush()?;
            if connection.is_flushed() && progress.sent == progress.limit && self.is_fully_acked(&progress) {
                return connection.close().await;
            }
            self.wait(&connection, &progress, state, &mut stages).await?;
            while connection.try_read()? {
                self.handle_acks(&mut connection, &mut progress)?;
            }
        }
    }

    fn is_fully_acked(&self, progress: &Progress) -> bool {
        self.qos == QoS::AtMostOnce || progress.done == progress.sent
    }

    /// Returns the total number of messages that the schedule and the window allow by `now`.
    fn allowed(&self, progress: &Progress, state: &RunState, now: Duration) -> u64 {
        let due = self.pace.due(now).unwrap_or(u64::MAX);
        let arrived = match self.qos {
            QoS::AtMostOnce if self.window == 0 => return due.min(progress.limit),
            QoS::AtMostOnce => state.arrived(self.number),
            QoS::AtLeastOnce | QoS::ExactlyOnce => progress.done,
        };
        due.min(progress.limit).min(arrived + self.window)
    }

    /// Appends a batch of messages if the output buffer is empty.
    fn fill(&self, connection: &mut Connection, progress: &mut Progress, state: &RunState) {
        if !connection.is_flushed() {
            return;
        }
        let now = state.now();
        let batch = (BATCH / self.template.len()).max(1) as u64;
        let upto = self.allowed(progress, state, now).min(progress.sent + batch);
        if upto <= progress.sent {
            return;
        }
        state.sent(self.number, upto);
        for sequence in progress.sent..upto {
            let due = self.pace.time(sequence);
            let is_late = self.pace.due(now).is_some() && due + LATE_SEND_TOLERANCE < now;
            let sent = if is_late { due } else { now };
            // This always fits, because `limit` is at most `u32::MAX`.
            let sequence = u32::try_from(sequence).unwrap_or(u32::MAX);
            let stamp = Stamp { publisher: self.number, sequence, sent };
            self.template.write(&mut connection.output, packet_id(sequence), stamp);
        }
        progress.sent = upto;
    }

    /// Waits until the publisher can make progress.
    async fn wait(
        &self,
        connection: &Connection,
        progress: &Progress,
        state: &RunState,
        stages: &mut watch::Receiver<Stage>,
    ) -> Result<()> {
        let now = state.now();
        let unlimited = self.allowed(progress, state, Duration::MAX);
        if connection.is_flushed() && self.allowed(progress, state, now) > progress.sent {
            yield_now().await;
            return Ok(());
        }
        let idle = connection.is_flushed() && progress.sent < progress.limit;
        let timed = idle && unlimited > progress.sent;
        let credit = idle && !timed && self.qos == QoS::AtMostOnce;
        // Wait until half the window is free, so that each wake-up sends a whole batch.
        let wanted = (progress.sent + self.window / 2 + 1).saturating_sub(self.window);
        tokio::select! {
            ready = connection.ready() => ready.context("publisher connection failed"),
            _ = stages.changed() => Ok(()),
            () = sleep_until(state.instant(self.pace.time(progress.sent))), if timed => Ok(()),
            () = state.wait_for_delivery(self.number, wanted), if credit => Ok(()),
        }
    }

    fn handle_acks(&self, connection: &mut Connection, progress: &mut Progress) -> Result<()> {
        let Connection { input, output, .. } = connection;
        while let Some(frame) = input.next()? {
            match frame {
                Frame::Ack(Ack::Publish | Ack::Complete, _) => progress.done += 1,
                Frame::Ack(Ack::Received, id) => Ack::Release.write(output, id),
                other => bail!("a publisher received an unexpected packet: {other:?}"),
            }
        }
        Ok(())
    }
}

/// Returns a packet identifier that is not in flight, because the window is smaller than the identifier range.
pub(crate) fn packet_id(sequence: u32) -> u16 {
    u16::try_from(sequence % 65_535 + 1).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::packet_id;

    #[test]
    fn packet_identifiers_wrap_around_and_are_never_zero() {
        assert_eq!([0, 65_534, 65_535, 65_536].map(packet_id), [1, 65_535, 1, 2]);
    }
}
