//! What the tasks of a node need beyond Tokio: supervision, a memory budget, isolation of calls that may hang,
//! backoff, log rate limits and latency histograms. Start at [`Tasks`].

mod backoff;
mod connection_charge;
pub mod dns;
pub mod external;
mod histogram;
mod log_limit;
mod memory;
mod tasks;
mod watchdog;

pub use backoff::Backoff;
pub use connection_charge::ConnectionCharge;
pub use histogram::{Histogram, HistogramSnapshot};
pub use log_limit::LogLimit;
pub use memory::{MemoryBudget, MemoryShare, Watermarks};
pub use tasks::Tasks;
pub use watchdog::{PanicGuard, Watchdog};
