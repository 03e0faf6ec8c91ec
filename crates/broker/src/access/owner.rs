//! Client ID ownership. The shard records which user a client ID belongs to, so that another user cannot take over its
//! session.
//!
//! Start at [`claim_owner`] and [`release_client_ids`].

use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tokio::sync::oneshot;
use tokio::time::timeout;
use zwerm_access::{ClientIds, Settings};
use zwerm_cluster::Cluster;
use zwerm_runtime::Tasks;

/// How long the deletion of a user waits for the shards to release the client IDs. They are released later if it takes longer.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The user that a claim names as the owner of a client ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ClaimOwner {
    /// A hash of the user name, or 0 for no user.
    pub(crate) user: u64,
    /// Whether ownership is disabled, so that any user may take the client ID.
    pub(crate) ignore_owner: bool,
}

/// Returns the owner to record for a client with this user name.
pub(crate) fn claim_owner(user: Option<&str>, settings: Settings) -> ClaimOwner {
    if settings.client_ids == ClientIds::Free {
        return ClaimOwner { user: 0, ignore_owner: true };
    }
    ClaimOwner { user: user.map_or(0, user_hash), ignore_owner: false }
}

/// Lets other users take the client IDs of deleted users.
pub(crate) async fn release_client_ids(cluster: &Cluster, tasks: &Tasks, users: &[String]) {
    if users.is_empty() {
        return;
    }
    let users: Vec<u64> = users.iter().map(|user| user_hash(user)).collect();
    let cluster = cluster.clone();
    let (done, released) = oneshot::channel::<()>();
    tasks.spawn("release of client IDs", async move {
        if let Err(error) = cluster.shards.disown(&users).await {
            tracing::warn!(
                %error,
                "failed to release the client IDs of deleted users; delete their sessions to release them"
            );
        }
        drop(done);
    });
    // The users are deleted either way, so this is not an error. Their client IDs only stay reserved for longer.
    if timeout(RELEASE_TIMEOUT, released).await.is_err() {
        tracing::warn!(
            "timed out waiting for the shards to release the client IDs of deleted users; still trying, but if this node \
             stops first, delete their sessions to release them"
        );
    }
}

/// Hashes a user name. The hash is cryptographic because users choose their names and could otherwise craft a
/// collision.
#[must_use]
pub fn user_hash(user: &str) -> u64 {
    let hash = Sha256::digest(user);
    let first = hash.first_chunk().copied().unwrap_or_default();
    // 0 is reserved for "no user".
    u64::from_le_bytes(first).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_hash_is_stable() {
        let owned = Settings::default();
        let free = Settings { client_ids: ClientIds::Free, ..owned };
        // The first eight bytes of `printf anna | sha256sum`, in little-endian order.
        let anna = ClaimOwner { user: 0xced0_9678_559b_5755, ignore_owner: false };
        for (user, settings, owner) in [
            (Some("anna"), owned, anna),
            (None, owned, ClaimOwner::default()),
            (Some("anna"), free, ClaimOwner { user: 0, ignore_owner: true }),
        ] {
            assert_eq!(claim_owner(user, settings), owner);
        }
    }
}
