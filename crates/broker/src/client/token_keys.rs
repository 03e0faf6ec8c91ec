//! Disconnects clients whose token was signed with a key that is no longer trusted.
//!
//! The gateway owns the keys and answers through [`TokenKeys`]. A client is checked once it is registered, and all clients are checked
//! after the keys change, so a login that overlaps a change is not missed. Start at [`disconnect_all_withdrawn`].

use std::fmt::Debug;

use tokio::task::yield_now;
use zwerm_wire::ReasonCode;

use super::clients::Clients;
use crate::access::Grant;
use crate::delivery::Mailbox;

/// The number of clients that are checked before other tasks get a turn.
const BATCH_SIZE: usize = 1_000;

/// The keys that currently verify tokens on this node.
pub trait TokenKeys: Debug + Send + Sync {
    /// Whether the grant came from a token whose key is no longer among them.
    fn is_withdrawn(&self, grant: &Grant) -> bool;
}

/// Returns whether the client was disconnected. The reason is that of an expired token, so that the client returns with a new one.
pub(super) fn disconnect_if_withdrawn(keys: &dyn TokenKeys, mailbox: &Mailbox) -> bool {
    let Some(grant) = &mailbox.permissions().identity().token else { return false };
    keys.is_withdrawn(grant) && mailbox.kick(ReasonCode::MaximumConnectTime)
}

/// Checks all clients of this node, and returns how many were disconnected.
pub(crate) async fn disconnect_all_withdrawn(keys: &dyn TokenKeys, clients: &Clients) -> usize {
    let mut disconnected = 0;
    for batch in clients.live().chunks(BATCH_SIZE) {
        disconnected += batch.iter().filter(|mailbox| disconnect_if_withdrawn(keys, mailbox)).count();
        yield_now().await;
    }
    disconnected
}
