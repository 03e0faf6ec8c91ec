//! A batch of one publisher's QoS 1 and 2 messages in a lane. They are sent together, and resent together after a
//! broken stream.
//!
//! Start at [`UnackedBatch::accept`].

use bytes::Bytes;
use smallvec::SmallVec;

use crate::ack::WatermarkWriter;

/// Unacknowledged records in batch encoding. The first has a delta of 0.
#[derive(Debug)]
pub(crate) struct UnackedBatch {
    pub(crate) first: u64,
    pub(crate) count: usize,
    pub(crate) records: Bytes,
    pub(crate) routed_by: u64,
    /// The inclusive ranges not yet acknowledged on the current stream, in order.
    missing: SmallVec<(u64, u64), 1>,
    watermark: WatermarkWriter,
}

impl UnackedBatch {
    pub(crate) fn new(
        first: u64,
        count: usize,
        records: Bytes,
        watermark: WatermarkWriter,
        routed_by: u64,
    ) -> Self {
        let mut batch = Self { first, count, records, routed_by, missing: SmallVec::new(), watermark };
        batch.reset_acks();
        batch
    }

    pub(crate) fn last(&self) -> u64 {
        self.first + self.count as u64 - 1
    }

    /// Resets the acknowledgments before a resend. The peer acknowledges duplicates again.
    pub(crate) fn reset_acks(&mut self) {
        self.missing.clear();
        self.missing.push((self.first, self.last()));
    }

    /// Applies an acknowledged inclusive range. Returns true if all records are now acknowledged.
    pub(crate) fn accept(&mut self, from: u64, to: u64) -> bool {
        let before = std::mem::take(&mut self.missing);
        for (first, last) in before {
            let left = [(first, last.min(from.saturating_sub(1))), (first.max(to.saturating_add(1)), last)];
            self.missing.extend(left.into_iter().filter(|(first, last)| first <= last));
        }
        if let Some((next, _)) = self.missing.first() {
            self.watermark.advance_to(usize::try_from(next - self.first).unwrap_or_default());
        }
        self.missing.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ack::{AckWatermark, Notifier};

    #[test]
    fn the_watermark_covers_only_the_contiguous_acknowledged_prefix() {
        let (progress, watermark) = AckWatermark::new(Notifier::new());
        let mut batch = UnackedBatch::new(10, 5, Bytes::new(), watermark, 0);
        let is_accepted = || (0..5).filter(|at| progress.has_reached(*at)).count();
        for ((from, to), accepted) in
            [((12, 12), 0), ((1, 10), 1), ((14, 20), 1), ((11, 11), 3), ((30, 40), 3)]
        {
            assert!(!batch.accept(from, to));
            assert_eq!(is_accepted(), accepted);
        }
        batch.reset_acks();
        assert!(
            !batch.accept(13, 13),
            "the rest was acknowledged on an older stream, and must be acknowledged again"
        );
        assert_eq!(is_accepted(), 3);
        assert!(batch.accept(10, 14));
        drop(batch);
        assert_eq!(is_accepted(), 5);
    }
}
