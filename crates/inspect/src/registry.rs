//! Reads the client registry of the shards, which has an entry for each connected client and each persistent session.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zwerm_access::ClientKind;
use zwerm_admin::ControlError;
use zwerm_api_types::{ClientProtocol, NodeId};
use zwerm_state_machine::{Entry, Session, Shard};

use crate::key::Key;
use crate::local::Local;
use crate::replicas::{Coverage, ShardRead, Snapshots, page_catch_up, read_one};
use crate::run::{Keyed, Limits, Run, merge_sorted};

/// The size of a [`Registered`] as JSON, without its ID.
const MAX_FIXED_JSON_BYTES: usize = 320;

/// What its shard knows about a client.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Registered {
    pub(crate) id: String,
    /// The node that holds, or last held, the connection.
    pub(crate) node: NodeId,
    pub(crate) connected: bool,
    pub(crate) persistent: bool,
    /// Whether the shard records the user that the client ID belongs to.
    pub(crate) has_user: bool,
    pub(crate) disconnected_ms: Option<u64>,
    pub(crate) expires_ms: Option<u64>,
    /// The number of subscriptions, or `None` if the shard does not store the session.
    pub(crate) subscriptions: Option<u64>,
    pub(crate) queued_messages: u64,
    pub(crate) queued_bytes: u64,
}

impl Registered {
    fn new(id: &str, entry: &Entry, session: Option<&Session>) -> Self {
        Self {
            id: id.to_owned(),
            node: NodeId(entry.owner.node),
            connected: entry.owner.connected,
            persistent: entry.is_durable(),
            has_user: entry.user().is_some(),
            disconnected_ms: (!entry.owner.connected).then_some(entry.disconnected_at_ms),
            expires_ms: entry.session_expires_ms(),
            subscriptions: session.map(|session| session.subscription_count() as u64),
            queued_messages: session.map_or(0, Session::queued_messages),
            queued_bytes: session.map_or(0, Session::queued_bytes),
        }
    }
}

impl Keyed for Registered {
    fn max_json_len(&self) -> usize {
        // Six bytes are the longest escape for one byte of the ID.
        6 * self.id.len() + MAX_FIXED_JSON_BYTES
    }

    fn key(&self) -> Key {
        Key::new([&*self.id])
    }
}

pub(crate) fn protocol_of(client_id: &str) -> ClientProtocol {
    match ClientKind::of(client_id) {
        ClientKind::Mqtt | ClientKind::Mounted => ClientProtocol::Mqtt,
        ClientKind::Connector => ClientProtocol::Connector,
        ClientKind::TransientSocket | ClientKind::RecoverableSocket => ClientProtocol::Socketio,
    }
}

/// Returns the entries of all replicas from a client ID on, in order, each with its shard.
pub(crate) fn entries<'a>(
    snapshots: &'a Snapshots,
    from: Bound<&'a str>,
) -> impl Iterator<Item = (&'a str, (&'a Entry, &'a Shard))> {
    let of_shard =
        move |state: &'a Shard| state.entries_starting_at(from).map(move |(id, entry)| (id, (entry, state)));
    merge_sorted(snapshots.states().map(of_shard))
}

/// Lists the clients that satisfy all conditions, or may do so depending on their connection.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ScanClients {
    pub(crate) prefix: String,
    /// A part of the ID, in lower case.
    pub(crate) contains: Option<String>,
    pub(crate) node: Option<NodeId>,
    pub(crate) connected: Option<bool>,
    /// The latest time at which the client may have disconnected.
    pub(crate) offline_by_ms: Option<u64>,
    pub(crate) persistent: Option<bool>,
    pub(crate) protocol: Option<ClientProtocol>,
    pub(crate) user_hash: Option<u64>,
    pub(crate) min_queued: u64,
    pub(crate) after: Option<Key>,
    pub(crate) limits: Limits,
}

impl ScanClients {
    fn matches_id(&self, id: &str) -> bool {
        self.contains.as_ref().is_none_or(|part| id.to_lowercase().contains(part))
    }

    /// A time of 0 is unknown, and must not make a session look old.
    fn matches_absence(&self, disconnected_ms: Option<u64>) -> bool {
        self.offline_by_ms
            .is_none_or(|latest| disconnected_ms.is_some_and(|at_ms| (1..=latest).contains(&at_ms)))
    }

    fn may_match(&self, id: &str, entry: &Entry, state: &Shard) -> bool {
        let connected = entry.owner.connected;
        let queued = || state.session_of(entry).map_or(0, Session::queued_messages);
        self.node.is_none_or(|node| node.0 == entry.owner.node)
            && self.matches_id(id)
            && self.matches_absence((!connected).then_some(entry.disconnected_at_ms))
            && self.connected.is_none_or(|wanted| wanted == connected)
            && self.persistent.is_none_or(|wanted| wanted == entry.is_durable())
            && self.protocol.is_none_or(|wanted| wanted == protocol_of(id))
            && self.user_hash.is_none_or(|wanted| entry.user().map_or(connected, |user| user == wanted))
            && (self.min_queued == 0 || connected || queued() >= self.min_queued)
    }

    fn run(&self, snapshots: &Snapshots) -> Run<Registered> {
        let after = self.after.as_ref().map(|key| key.part(0)).filter(|after| *after >= &*self.prefix);
        let from = after.map_or(Bound::Included(&*self.prefix), Bound::Excluded);
        Run::scan(
            entries(snapshots, from).take_while(|(id, _)| id.starts_with(&self.prefix)),
            snapshots.limits(self.limits),
            |(id, _)| Key::new([*id]),
            |(id, (entry, state))| {
                self.may_match(id, entry, state).then(|| Registered::new(id, entry, state.session_of(entry)))
            },
        )
    }
}

impl ShardRead for ScanClients {
    const NAME: &'static str = "scan_clients";
    type Reply = Run<Registered>;

    fn catch_up(&self) -> Duration {
        page_catch_up(self.after.as_ref())
    }

    async fn read(self, snapshots: Snapshots) -> Result<Self::Reply, String> {
        snapshots.scan(move |snapshots| self.run(snapshots)).await
    }
}

/// Reads the entry of one client.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReadClient {
    client_id: String,
}

/// The answer to [`ReadClient`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredClient {
    pub(crate) client: Registered,
    pub(crate) will_topic: Option<String>,
    pub(crate) queue_limit_messages: Option<u64>,
    pub(crate) queue_limit_bytes: Option<u64>,
}

impl ShardRead for ReadClient {
    const NAME: &'static str = "read_client";
    type Reply = Option<StoredClient>;

    async fn read(self, snapshots: Snapshots) -> Result<Self::Reply, String> {
        Ok(snapshots.states().find_map(|state| {
            let entry = state.owner(&self.client_id)?;
            let session = state.session_of(entry);
            let limit = session.map(Session::queue_limit).unwrap_or_default();
            Some(StoredClient {
                client: Registered::new(&self.client_id, entry, session),
                will_topic: entry.will().and_then(|will| will.message).map(|will| will.topic),
                queue_limit_messages: Some(limit.messages).filter(|limit| *limit > 0),
                queue_limit_bytes: Some(limit.bytes).filter(|limit| *limit > 0),
            })
        }))
    }
}

/// Returns the entry of a client, or fails if it has none.
pub(crate) async fn lookup(local: &Arc<Local>, client_id: &str) -> Result<StoredClient, ControlError> {
    let read = ReadClient { client_id: client_id.to_owned() };
    read_one(local, client_id, read, &mut Coverage::default()).await?.ok_or_else(|| unknown_client(client_id))
}

pub(crate) fn unknown_client(client_id: &str) -> ControlError {
    ControlError::NotFound(format!(
        "the client {client_id:?} is not connected and has no persistent session; check its ID"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::json_len;

    #[test]
    fn the_size_bound_holds_for_the_largest_values() {
        let largest = Registered {
            id: "\u{1}".repeat(100),
            node: NodeId(u64::MAX),
            connected: false,
            persistent: false,
            has_user: false,
            disconnected_ms: Some(u64::MAX),
            expires_ms: Some(u64::MAX),
            subscriptions: Some(u64::MAX),
            queued_messages: u64::MAX,
            queued_bytes: u64::MAX,
        };
        assert!(json_len(&largest) <= largest.max_json_len());
    }
}
