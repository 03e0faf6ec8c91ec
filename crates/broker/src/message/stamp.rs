//! What a message's record says about the circumstances of its publication.

use bytestring::ByteString;
use zwerm_cluster::Cluster;

/// A longer user name is not recorded, because a client could otherwise inflate each of its messages by 64 KiB.
const MAX_USER_BYTES: usize = 256;

/// The time and the user to store a message with. They are not part of every message, because few are stored.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Stamp<'a> {
    pub(crate) now_ms: u64,
    /// Empty if there is none to record.
    pub(crate) user: &'a str,
}

impl<'a> Stamp<'a> {
    /// Creates the stamp for a message that this user publishes now.
    pub(crate) fn new(cluster: &Cluster, user: Option<&'a ByteString>) -> Self {
        let user = user.filter(|user| user.len() <= MAX_USER_BYTES);
        Self { now_ms: cluster.now_ms(), user: user.map_or("", |user| user) }
    }
}
