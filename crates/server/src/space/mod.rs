//! Disk space: measures the volume of the data directory, and keeps the node running when it fills.
//!
//! The monitor only sets the node's `full` flag. The cluster and the broker derive from it what is rejected. Start at
//! [`Monitor`].

mod compaction;
mod levels;
mod monitor;
mod report;
mod sizing;
mod volume;

pub(crate) use self::monitor::{Monitor, Reading};
pub(crate) use self::report::{describe, space_status};
pub(crate) use self::sizing::Sizing;
pub(crate) use self::volume::volume_size;
