//! Lists, describes and disconnects clients. It combines their entries in the registry with what their nodes know.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures::future::join_all;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use zwerm_access::Mount;
use zwerm_admin::ControlError;
use zwerm_api_types::{
    ClientDetail, ClientProtocol, ClientRow, ClientsQuery, Disconnected, Missing, NodeId, NodeRef, Page,
};
use zwerm_broker::user_hash;
use zwerm_state_machine::Control;

use crate::connections::{Connections, LiveClient};
use crate::key::Key;
use crate::local::Local;
use crate::query::{Query, ask, down_nodes};
use crate::registry::{Registered, ScanClients, StoredClient, lookup, protocol_of, unknown_client};
use crate::replicas::{Coverage, lost_quorum, read_run, shard_of};
use crate::run::{End, Keyed, Limits, MAX_PAGE_SIZE, MAX_SCANNED, Run, json_len, page_size};
use crate::subscriptions::stored_subscriptions;
use crate::topics::parse_network;

const LIST: &str = "clients";

/// The number of scans for one page, if only their nodes can tell whether connected clients satisfy the conditions.
const MAX_ROUNDS: usize = 5;

/// The limits of one query for connections, which keep its reply well below the maximum size.
const MAX_CHUNK_CLIENTS: usize = 250;
const MAX_CHUNK_ID_BYTES: usize = 128 * 1024;

impl Keyed for ClientRow {
    fn key(&self) -> Key {
        Key::new([&*self.id])
    }
}

/// Lists clients in the order of their IDs.
pub(crate) async fn clients(
    local: &Arc<Local>,
    query: ClientsQuery,
) -> Result<Page<ClientRow>, ControlError> {
    let size = page_size(query.limit);
    let control = local.cluster.control.state();
    let mut scan = first_scan(&control, &query, local.cluster.now_ms())?;
    let network = query.address.as_deref().map(parse_network).transpose()?;
    let is_stale = lost_quorum(local).is_some();
    if is_stale {
        scan.connected = None;
    }
    let depends_on_owners = query.user.is_some() || network.is_some() || scan.min_queued > 0;
    if depends_on_owners {
        scan.limits = Limits { items: MAX_PAGE_SIZE as usize, scanned: MAX_SCANNED / MAX_ROUNDS };
    }
    let mut coverage = Coverage::default();
    coverage.add_missing(down_nodes(local));
    let mut rows = Run { items: Vec::new(), end: End::Complete };
    for _ in 0..if depends_on_owners { MAX_ROUNDS } else { 1 } {
        let mut candidates = read_run(local, scan.clone(), &mut coverage).await;
        candidates.truncate(scan.limits.items);
        scan.after = candidates.horizon();
        rows.end = scan.after.clone().map_or(End::Complete, End::Scanned);
        let mut connections = connections(local, &candidates.items, &mut coverage).await;
        rows.items.extend(candidates.items.into_iter().filter_map(|client| {
            let live = connections.remove(&client.id);
            if network.is_some_and(|network| !is_from(live.as_ref(), network)) {
                return None;
            }
            let client = if is_stale && live.is_none() {
                without_connection(client, &coverage.missing)?
            } else {
                client
            };
            selected_row(&control, &query, client, live)
        }));
        if scan.after.is_none() || rows.items.len() > size {
            break;
        }
    }
    let (items, next) = rows.into_page(size);
    Ok(coverage.page(LIST, items, next))
}

fn is_from(live: Option<&LiveClient>, network: IpNet) -> bool {
    let Some(text) = live.and_then(|live| live.connection.address.as_ref()) else { return false };
    let address = text.parse::<SocketAddr>().map(|address| address.ip()).or_else(|_| text.parse::<IpAddr>());
    address.is_ok_and(|address| network.contains(&address))
}

/// Corrects the entry of a client whose node has no connection for it, which a shard without a quorum cannot record.
/// Returns `None` if the session has ended with the connection.
fn without_connection(client: Registered, missing: &[Missing]) -> Option<Registered> {
    let is_unknown = missing.iter().any(|missing| missing.node == Some(client.node));
    if !client.connected || is_unknown || protocol_of(&client.id) == ClientProtocol::Connector {
        return Some(client);
    }
    client.persistent.then_some(Registered { connected: false, ..client })
}

fn first_scan(control: &Control, query: &ClientsQuery, now_ms: u64) -> Result<ScanClients, ControlError> {
    Ok(ScanClients {
        prefix: query.prefix.clone().unwrap_or_default(),
        contains: query.contains.as_deref().map(str::to_lowercase),
        node: query.node.as_deref().map(|node| find_node(control, node)).transpose()?,
        connected: query.connected,
        offline_by_ms: query
            .min_offline_s
            .map(|seconds| now_ms.saturating_sub(seconds.saturating_mul(1_000))),
        persistent: query.persistent,
        protocol: query.protocol,
        user_hash: query.user.as_deref().map(user_hash),
        min_queued: query.min_queued.unwrap_or_default(),
        after: Key::from_cursor(LIST, query.after.as_deref())?,
        limits: Limits::for_page(page_size(query.limit)),
    })
}

fn find_node(control: &Control, name_or_id: &str) -> Result<NodeId, ControlError> {
    let by_id = || control.nodes().find(|node| NodeId(node.id).to_string() == name_or_id);
    let node = control.nodes().find(|node| node.name == name_or_id).or_else(by_id);
    node.map(|node| NodeId(node.id)).ok_or_else(|| {
        ControlError::Invalid(format!("unknown node {name_or_id:?}: use a name or ID from `zwerm status`"))
    })
}

/// Returns the row of a client if it also satisfies the conditions that depend on its connection.
fn selected_row(
    control: &Control,
    query: &ClientsQuery,
    client: Registered,
    live: Option<LiveClient>,
) -> Option<ClientRow> {
    if query.connected.is_some_and(|wanted| wanted != client.connected) {
        return None;
    }
    // A stream never connects, so it would be taken for an abandoned session.
    let is_connector = protocol_of(&client.id) == ClientProtocol::Connector;
    if is_connector && query.min_offline_s.is_some() && query.protocol.is_none() {
        return None;
    }
    let live_user = live.as_ref().and_then(|live| live.connection.user.as_ref());
    if query.user.is_some() && !client.has_user && live_user != query.user.as_ref() {
        return None;
    }
    let mut row = row(control, client, live);
    row.connection = row.connection.filter(|_| query.detail == Some(true));
    (row.queued_messages >= query.min_queued.unwrap_or_default()).then_some(row)
}

fn row(control: &Control, client: Registered, live: Option<LiveClient>) -> ClientRow {
    let subscription_count = client.subscriptions.or(live.as_ref().map(|live| live.subscription_count));
    let connection = live.map(|live| live.connection);
    let (mailbox_messages, mailbox_bytes) =
        connection.as_ref().map_or((0, 0), |live| (live.mailbox_messages, live.mailbox_bytes));
    ClientRow {
        protocol: protocol_of(&client.id),
        mount_point: Mount::split_client_id(&client.id).0.map(|mount| mount.as_str().to_owned()),
        id: client.id,
        node: control.node(client.node.0).map(|node| NodeRef { id: client.node, name: node.name.clone() }),
        connected: client.connected,
        since_ms: connection.as_ref().map(|live| live.connected_ms).or(client.disconnected_ms),
        persistent: client.persistent,
        expires_ms: client.expires_ms,
        subscription_count,
        queued_messages: client.queued_messages + mailbox_messages,
        queued_bytes: client.queued_bytes + mailbox_bytes,
        connection,
    }
}

/// Asks the nodes of the connected clients for their connections, and returns those by client ID.
async fn connections(
    local: &Arc<Local>,
    clients: &[Registered],
    coverage: &mut Coverage,
) -> HashMap<String, LiveClient> {
    let is_missing = |node: NodeId| coverage.missing.iter().any(|missing| missing.node == Some(node));
    let mut by_node = BTreeMap::<NodeId, Vec<&str>>::new();
    for client in clients.iter().filter(|client| client.connected && !is_missing(client.node)) {
        by_node.entry(client.node).or_default().push(&client.id);
    }
    let mut found = HashMap::new();
    for (live, missing) in join_all(by_node.iter().map(|(node, ids)| connections_of(local, *node, ids))).await
    {
        found.extend(live.into_iter().map(|live| (live.client_id.clone(), live)));
        coverage.add_missing(missing);
    }
    found
}

/// Asks one node for one chunk of clients after the other, until it fails to respond.
async fn connections_of(
    local: &Arc<Local>,
    node: NodeId,
    ids: &[&str],
) -> (Vec<LiveClient>, Option<Missing>) {
    let mut found = Vec::new();
    for client_ids in chunks(ids) {
        match ask(local, node, Connections { client_ids, with_subscriptions: false }).await {
            Ok(live) => found.extend(live),
            Err(missing) => return (found, Some(missing)),
        }
    }
    (found, None)
}

fn chunks(ids: &[&str]) -> Vec<Vec<String>> {
    let mut chunks = Vec::<Vec<String>>::new();
    let mut bytes = 0;
    for id in ids {
        let size = json_len(id);
        bytes += size;
        match chunks.last_mut().filter(|chunk| chunk.len() < MAX_CHUNK_CLIENTS && bytes <= MAX_CHUNK_ID_BYTES)
        {
            Some(chunk) => chunk.push((*id).to_owned()),
            None => {
                chunks.push(vec![(*id).to_owned()]);
                bytes = size;
            }
        }
    }
    chunks
}

/// Describes one client.
pub(crate) async fn client(local: &Arc<Local>, id: String) -> Result<ClientDetail, ControlError> {
    let StoredClient { mut client, will_topic, queue_limit_messages, queue_limit_bytes } =
        lookup(local, &id).await?;
    let mut live = None;
    let mut missing = Vec::new();
    if client.connected {
        let query = Connections { client_ids: vec![id.clone()], with_subscriptions: true };
        match ask(local, client.node, query).await {
            Ok(mut found) => live = found.pop(),
            Err(node) => missing.push(node),
        }
    }
    if let Some(lost) = lost_quorum(local) {
        if live.is_none() {
            client = without_connection(client, &missing).ok_or_else(|| unknown_client(&id))?;
        }
        missing.push(lost);
    }
    let mut subscriptions = match client.subscriptions {
        Some(0) => Vec::new(),
        Some(_) => stored_subscriptions(local, &id).await?,
        None => live.as_mut().map(|live| std::mem::take(&mut live.subscriptions)).unwrap_or_default(),
    };
    subscriptions.sort_by(|one, other| one.filter.cmp(&other.filter));
    Ok(ClientDetail {
        client: row(&local.cluster.control.state(), client, live),
        shard: shard_of(local, &id)?,
        subscriptions,
        will_topic,
        queue_limit_messages,
        queue_limit_bytes,
        missing,
    })
}

/// Asks a node to close the connection of a client. The reply is whether it had one.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Disconnect {
    client_id: String,
}

impl Query for Disconnect {
    const NAME: &'static str = "disconnect";
    type Reply = bool;

    async fn answer(self, local: &Arc<Local>) -> bool {
        local.broker.disconnect(&self.client_id)
    }
}

/// Closes the connection of a client, and keeps its persistent session.
pub(crate) async fn disconnect(local: &Arc<Local>, id: String) -> Result<Disconnected, ControlError> {
    let client = lookup(local, &id).await?.client;
    let unconfirmed = |missing: Missing| {
        let advice = "the client may still be connected; retry, or delete its session";
        ControlError::Unavailable(format!("{advice}. {}", missing.message))
    };
    let was_connected = client.connected
        && ask(local, client.node, Disconnect { client_id: id.clone() }).await.map_err(unconfirmed)?;
    Ok(Disconnected { client_id: id, was_connected })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_limited_by_count_and_by_size() {
        let sizes = |ids: &[&str]| chunks(ids).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes(&["a"; 2 * MAX_CHUNK_CLIENTS + 1]), [MAX_CHUNK_CLIENTS, MAX_CHUNK_CLIENTS, 1]);
        let escaped = "\u{1}".repeat(65_535);
        assert_eq!(sizes(&["a", "b", &escaped, &escaped, "c", "d"]), [2, 1, 1, 2]);
    }
}
