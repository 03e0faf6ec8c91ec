//! What the tasks of a node need beyond Tokio: supervision, backoff and latency histograms. Start at [`Tasks`].

mod backoff;
mod histogram;
mod tasks;
mod watchdog;

pub use backoff::Backoff;
pub use histogram::{Histogram, HistogramSnapshot};
pub use tasks::Tasks;
pub use watchdog::{PanicGuard, Watchdog};
