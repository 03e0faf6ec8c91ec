//! The interface between a Raft group and the state machine that it replicates.

use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use zwerm_store::{PartFinder, no_parts};

use crate::NodeId;

/// A deterministic state machine: the same commands in the same order produce the same state and replies on every node.
/// One task owns it, and its methods may block only on computation and, for records, on the engine.
///
/// A machine may store part of its state outside the snapshot, as *records* in the host's engine; see [`Records`].
pub trait Machine: Send + Sync + 'static {
    /// Executes the command of log entry `index` and returns the reply for its proposer.
    fn apply(&mut self, index: u64, command: Bytes) -> Bytes;

    /// Returns the nodes at which a reader waits for the commands since the last call of [`applied`](Self::applied), or
    /// `None` if any node may. The other followers apply them with the next append, for a linearizable read, or after
    /// 200 ms.
    fn waiting_nodes(&mut self) -> Option<Vec<NodeId>> {
        None
    }

    /// Called after each batch, when all entries up to `index` are applied, including those without a command. The
    /// machine must either commit the batch's records (no sync is needed) or keep them readable until
    /// [`write_records`](Self::write_records), and then publish its views. The proposers get their replies afterward.
    ///
    /// # Errors
    /// Fails if the records cannot be written. The group then stops on this node without replying, so the proposers do
    /// not learn the outcome.
    fn applied(&mut self, index: u64) -> Result<(), String>;

    /// Returns `true` if applying a command of this size, or with 0 the next call of [`applied`](Self::applied), is likely to
    /// write to the engine. That call then runs on a blocking thread, so that a stalled disk cannot stop the runtime.
    fn may_write(&self, _command_bytes: usize) -> bool {
        false
    }

    /// Returns `true` if enough records are buffered that they should be committed. It is called after the replies of a
    /// batch are sent, so proposers do not wait for the write.
    fn should_write_records(&self) -> bool {
        false
    }

    /// Commits all buffered records. It is called when there are [many](Self::should_write_records), and before a snapshot is
    /// built or installed, because the log is then purged. It runs on a blocking thread. No sync is needed.
    ///
    /// # Errors
    /// Fails if the records cannot be written. No snapshot is made, and the group stops on this node.
    fn write_records(&mut self) -> Result<(), String> {
        Ok(())
    }

    /// Captures a cheap view of the current state. The returned function serializes it on another thread.
    fn snapshot(&self) -> SnapshotEncoder;

    /// Replaces the state with a snapshot that covers the log up to `index`. The snapshot's records are already in the
    /// engine, and the host uses [`record_filter`](Self::record_filter) to delete the others.
    ///
    /// # Errors
    /// Fails if the snapshot is invalid or cannot be read. The group then stops on this node.
    fn restore(&mut self, snapshot: &mut dyn io::Read, index: u64) -> Result<(), String>;

    /// Returns a function that finds the parts of a command that are also stored in records. The log stores them as
    /// separate values, so that the engine can deduplicate them.
    fn parts(&self) -> PartFinder {
        no_parts
    }

    /// Describes the machine's records, or returns `None` if it has none. Called when the group is opened.
    fn records(&self) -> Option<Records> {
        None
    }

    /// Returns a predicate that is `true` for a record that the current state refers to, or that comes from a later log
    /// entry. After restoring another node's snapshot, the host deletes all other records in the range. The predicate
    /// runs on another thread.
    fn record_filter(&self) -> RecordFilter {
        Box::new(|_, _| true)
    }
}

/// Serializes a state, and passes the bytes to its argument in pieces of any size. It returns a header of at most 64 KiB,
/// which overwrites the first bytes, so that a format can begin with a checksum of what follows. The header may be empty.
pub type SnapshotEncoder = Box<dyn FnOnce(&mut dyn FnMut(&[u8])) -> Vec<u8> + Send>;

/// A predicate on a record's key and value that is `true` if the state refers to any part of it.
pub type RecordFilter = Box<dyn Fn(&[u8], &[u8]) -> bool + Send>;

/// The range of engine keys in which a machine stores records, and how much of it this node already has.
///
/// Before a snapshot is sent to another node, the records that are then in the sender's range are sent. Both nodes keep
/// applying entries in the meantime, which is safe because records obey three rules:
///
/// 1. A record is created by exactly one log entry, from the contents of that entry alone, under a key greater than
///    those of all earlier entries.
/// 2. After that it only loses parts, and only parts that no later state can refer to. It is deleted with its last
///    part.
/// 3. If a reader's state refers to a part that the record lacks, the reader assumes that it was *deleted by an entry
///    that is not yet applied locally*, and waits for that entry.
///
/// So any version of a record, written by any node at any time, contains everything that the newest committed state
/// refers to, and one version may replace another.
///
/// The rules also make crashes safe. The engine keeps commits in order, and a machine commits records only after the
/// group has committed their entries. After a restart from the last snapshot, the engine may have records of entries
/// that will be reapplied, which are rewritten identically. It may also lack parts that such entries will delete again
/// (rule 3). Neither case needs the entry in this node's own log: openraft applies only entries that a quorum has on
/// disk, so any future leader has them.
#[derive(Clone)]
pub struct Records {
    /// All keys of the machine's records.
    pub keys: Range<Vec<u8>>,
    /// Returns the smallest key that an entry not yet applied here can create. Records before it need not be sent to
    /// this node. It is called at any time from any thread, so it should read the published view.
    pub next: Arc<dyn Fn() -> Vec<u8> + Send + Sync>,
    /// Checked before records are sent, so that a hole in this node's storage is not copied.
    pub is_complete: CompletenessCheck,
}

/// Whether the engine has everything that the machine's state refers to, from a key on.
///
/// The sender checks this, because the receiver of a snapshot cannot tell a lost record from one that a later entry deleted
/// until it has applied that entry, and by then it counts as a replica.
pub type CompletenessCheck = Arc<dyn Fn(&[u8], CommandReader) -> BoxFuture<'static, bool> + Send + Sync>;

/// Reads a page of this node's log from an index on, including entries that are not known to be committed. The page has
/// one item per entry, which is `None` for an entry without a command. It is empty if the log lacks that index.
pub type CommandReader = Box<dyn Fn(u64) -> BoxFuture<'static, io::Result<Vec<Option<Bytes>>>> + Send + Sync>;

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Records").field("keys", &self.keys).finish_non_exhaustive()
    }
}
