//! Converts latency histograms to the Prometheus format.

use zwerm_admin::Buckets;
use zwerm_runtime::HistogramSnapshot;

/// Returns the buckets of a histogram in seconds.
pub(super) fn buckets(snapshot: &HistogramSnapshot) -> Buckets {
    Buckets {
        cumulative: snapshot.cumulative().map(|(bound, count)| (bound.as_secs_f64(), count)).collect(),
        count: snapshot.count(),
        sum: snapshot.sum_us as f64 / 1e6,
    }
}
