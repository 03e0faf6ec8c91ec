//! Message tracing: records of what happens to selected messages and clients on this node.
//!
//! While no trace runs, each place that can produce a record costs one relaxed load. While one does, every message is
//! compared with the selections. A trace never delays a message: records that do not fit are counted and dropped.
//! Start at [`Tracer`].

mod parent;
mod record;
mod selection;
mod tracer;

pub use self::parent::TraceParent;
pub(crate) use self::record::{Observation, Path, TracedClient};
pub use self::record::{Record, Step};
pub use self::selection::Selection;
pub use self::tracer::{Excess, Trace, Tracer};
