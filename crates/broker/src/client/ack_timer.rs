//! Measures the time from reading a PUBLISH until its acknowledgment is ready.
//!
//! The messages of one QoS that arrive in one turn are timed together, by the last of them, so the clock is read once
//! per batch of acknowledgments and not per message. Start at [`AckTimer`].

use std::collections::VecDeque;

use tokio::time::Instant;
use zwerm_runtime::Histogram;
use zwerm_wire::{PacketId, QoS};

/// The number of batches that are timed at once. Beyond it, the oldest is not measured.
const MAX_BATCHES: usize = 1_024;

/// Messages of one QoS that were read at the same time.
#[derive(Debug, Clone, Copy)]
struct Batch {
    read_at: Instant,
    count: u32,
    last: PacketId,
}

/// The unacknowledged messages of one QoS, which are acknowledged in order.
#[derive(Debug, Default)]
struct Unacknowledged {
    /// The batch of the current turn.
    open: Option<Batch>,
    /// The batches of earlier turns, oldest first. It allocates only if an acknowledgment takes more than one turn.
    waiting: VecDeque<Batch>,
}

/// The timer of one publisher.
#[derive(Debug, Default)]
pub(super) struct AckTimer([Unacknowledged; 2]);

impl AckTimer {
    /// Adds a message with QoS 1 or 2 to the batch of this turn.
    #[inline(always)]
    pub(super) fn start(&mut self, qos: QoS, packet_id: PacketId, now: Instant) {
        match &mut self.0[usize::from(qos == QoS::ExactlyOnce)].open {
            Some(batch) => {
                batch.count = batch.count.wrapping_add(1);
                batch.last = packet_id;
            }
            open => *open = Some(Batch { read_at: now, count: 1, last: packet_id }),
        }
    }

    /// Returns whether any message is being timed.
    #[inline(always)]
    pub(super) fn is_running(&self) -> bool {
        let [at_least_once, exactly_once] = &self.0;
        at_least_once.is_running() || exactly_once.is_running()
    }

    /// Ends the turn, and records the batches that these acknowledgments complete.
    pub(super) fn finish(
        &mut self,
        accepted: &(impl Iterator<Item = PacketId> + Clone),
        into: &[Histogram; 2],
    ) {
        let [at_least_once, exactly_once] = &mut self.0;
        at_least_once.finish(accepted.clone(), &into[0]);
        if exactly_once.is_running() {
            exactly_once.finish(accepted.clone(), &into[1]);
        }
    }
}

impl Unacknowledged {
    #[inline(always)]
    fn is_running(&self) -> bool {
        self.open.is_some() || !self.waiting.is_empty()
    }

    fn finish(&mut self, mut accepted: impl Iterator<Item = PacketId>, histogram: &Histogram) {
        let mut now = None;
        while let Some(batch) = self.waiting.front().or(self.open.as_ref()).copied()
            && accepted.any(|packet_id| packet_id == batch.last)
        {
            histogram.record(*now.get_or_insert_with(Instant::now) - batch.read_at, batch.count.into());
            if self.waiting.pop_front().is_none() {
                self.open = None;
            }
        }
        if let Some(batch) = self.open.take() {
            if self.waiting.len() == MAX_BATCHES {
                self.waiting.pop_front();
            }
            self.waiting.push_back(batch);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_message_is_recorded_once_with_the_wait_of_its_turn() {
        let mut timer = AckTimer::default();
        let histograms = <[Histogram; 2]>::default();
        let ids = |ids: &[u16]| ids.iter().map(|id| PacketId::new(*id).unwrap()).collect::<Vec<_>>();
        let turns: [(&[u16], &[u16], &[u16]); 4] =
            [(&[1, 2], &[3], &[]), (&[4], &[], &[1]), (&[5], &[], &[2, 4, 5]), (&[], &[], &[3])];
        for (at_least_once, exactly_once, accepted) in turns {
            for (qos, published) in [(QoS::AtLeastOnce, at_least_once), (QoS::ExactlyOnce, exactly_once)] {
                ids(published).into_iter().for_each(|id| timer.start(qos, id, Instant::now()));
            }
            timer.finish(&ids(accepted).into_iter(), &histograms);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        let totals = histograms.each_ref().map(Histogram::snapshot).map(|seen| (seen.count(), seen.sum_us));
        assert_eq!(totals, [(4, 5_000_000), (1, 3_000_000)]);
    }
}
