//! Backups: one consistent archive of the whole cluster, and a new cluster from it.
//!
//! The node that is asked ([`gather`]) has the leaders of all shards hold still, take their states, and go on
//! ([`serve`]); then it reads these states and what they name, shard by shard, and writes the archive ([`archive`]) to
//! whoever asked. [`restore()`] writes the volume of one node from it, without a cluster. Start at
//! [`Cluster::backup`](crate::Cluster::backup), [`inspect`] and [`restore()`]. A [`Draft`] makes an archive of what another
//! broker kept, and [`recover`] makes one from the data directories of stopped nodes.
//!
//! # Why all shards hold still
//!
//! What goes from one shard to another, from the outbox of A to the queues of B, must be in both or in neither as it was at
//! one moment. States taken one after the other would not do, in whatever order: had B been read before a message came, and A
//! after that was noted, it would be in neither; had A been read before a client's PUBREL, and B after the message came, A
//! would send it again under another place in its outbox, which B does not know.
//!
//! So each leader closes a gate before its shard, waits for what is under way, and says so. When *all* have said so each takes
//! its state (a clone, O(1)), makes sure that it leads still and that nothing was applied since, and opens the gate: two
//! seconds at most, whatever becomes of who asked. Between the last that said "held" and the first that took its state lies a
//! moment at which every shard stood where its clone does. If a leader changed, or a proposal came through after all, it is
//! tried again.
//!
//! Messages are in the engine, and the shards go on to forget them: those with smaller numbers than the next one at the cut
//! are kept while the stream of the backup lives ([`Pin`](zwerm_shards::Pin)).
//!
//! # What a restored cluster knows of the old one
//!
//! Its nodes, as removed ones: so the leaders of the shards end what they owned, wills fire, and nothing in the running
//! cluster knows of backups. The routes of shards are taken from the shards, not from control, which was read at another
//! moment: they must be there before a shard publishes what is in its outbox.

mod archive;
mod draft;
mod format;
mod gather;
mod group;
pub mod recover;
mod restore;
mod serve;

pub use archive::{Summary, inspect};
pub use draft::Draft;
pub use format::ArchiveError;
pub(crate) use gather::Backups;
pub use gather::{Backup, BackupError};
pub use restore::{Seed, restore};
pub(crate) use serve::BackupServer;

/// The contract of the file, compiled from proto/archive.proto.
#[allow(
    missing_docs,
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    unreachable_pub,
    unused_qualifications,
    reason = "generated from proto/archive.proto, documented there"
)]
pub(crate) mod proto {
    include!("../generated/zwerm.archive.v1.rs");
}

/// Bytes of a part of a state, and of a page of messages, about.
const PAGE_BYTES: usize = 1 << 20;
