//! Moves unsent messages of shared subscriptions from members that cannot take them to members that can.
//!
//! Each node samples its connections and publishes in its routes which members are busy, so that publishers pass them over. While
//! a group has a member that is not busy, its busy and offline members give up their backlog in batches. Those messages are
//! published again, like the ones that a member leaves behind when its session ends. All of this is off the path of a message.
//!
//! The workers of a connector keep their backlog, because an edit can end their group while a batch is on its way (P16).

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use tokio::time::{Duration, Instant};
use zwerm_access::ClientKind;
use zwerm_cluster::Cluster;
use zwerm_routing::{Destination, RouteTable};
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::records::Reassign;
use zwerm_wire::TopicFilter;

use crate::delivery::{LocalSessions, ReassignRequest, Redispatch, Subscriber};
use crate::subscribe::route;

/// The time between two batches. It is long enough for a member that got one to be reported as busy.
const BATCH_INTERVAL: Duration = Duration::from_millis(400);

/// With `sticky` and the hash strategies, the time for which an offline member keeps its backlog while others are ready. Workers
/// that restart together thereby get their own messages, in order.
const AFFINITY_GRACE: Duration = Duration::from_secs(5);

/// The number of offline members of one shard that give up a batch at the same time.
const MAX_OFFLINE_MEMBERS: usize = 16;

type Groups = [(TopicFilter, Vec<Arc<Subscriber>>)];

/// Rebalances until the node stops.
pub(crate) async fn rebalance(cluster: &Cluster, local: &LocalSessions) {
    let mut next_batch = Instant::now();
    let mut backlog_since = BTreeMap::new();
    loop {
        cluster.next_round().await;
        if !cluster.lease.is_valid() {
            continue;
        }
        inject_bug!(Rebalance, continue);
        let groups = local.subscriptions.listed_groups();
        publish_load(cluster, local, &groups).await;
        if Instant::now() >= next_batch {
            if !local.strategy.has_affinity() {
                relieve_busy(cluster, local, &groups);
            }
            relieve_offline(cluster, local, &mut backlog_since).await;
            next_batch = Instant::now() + BATCH_INTERVAL;
        }
    }
}

/// Samples the members on this node, and publishes the routes that are out of date.
async fn publish_load(cluster: &Cluster, local: &LocalSessions, groups: &Groups) {
    let mut published = Vec::new();
    for (filter, members) in groups {
        members.iter().for_each(|member| member.sample_load());
        let is_current = {
            let routes = cluster.control.routes();
            let listed = routes.connected(Destination::Node(cluster.own.id), filter);
            listed.iter().map(|member| member.is_busy).eq(members.iter().map(|member| member.is_busy()))
        };
        if !is_current {
            published.extend(route(cluster, &local.subscriptions, filter).await);
        }
    }
    join_all(published).await;
}

/// Takes a batch from each busy member on this node.
fn relieve_busy(cluster: &Cluster, local: &LocalSessions, groups: &Groups) {
    let routes = cluster.control.routes();
    for (filter, members) in groups {
        let mut busy = members
            .iter()
            .filter(|member| member.is_busy() && member.mailbox.permissions().kind() != ClientKind::Connector)
            .peekable();
        let Some(size) = busy.peek().and_then(|_| size_if_ready(cluster, &routes, filter)) else { continue };
        for member in busy {
            if member.is_queued() {
                member.mailbox.request_reassign(ReassignRequest { group: filter.clone(), members: size });
            } else {
                let unsent = member.mailbox.take_for_redispatch(filter, local.redispatch_queue.capacity());
                unsent
                    .into_iter()
                    .filter_map(Redispatch::from_delivery)
                    .for_each(|left| local.redispatch_queue.push(left));
            }
        }
    }
}

/// Takes a batch from offline members in the shards that this node leads. `since` tracks for how long each group has had such a
/// backlog next to a ready member.
async fn relieve_offline(
    cluster: &Cluster,
    local: &LocalSessions,
    since: &mut BTreeMap<TopicFilter, Instant>,
) {
    let now = Instant::now();
    let before = std::mem::take(since);
    let grace = if local.strategy.has_affinity() { AFFINITY_GRACE } else { Duration::ZERO };
    let mut commands = Vec::new();
    for view in cluster.replicas.led() {
        let shard = view.state();
        let routes = cluster.control.routes();
        let backlogs = shard.offline_backlogs(|filter| size_if_ready(cluster, &routes, filter));
        let backlogs =
            backlogs.filter(|(_, _, session)| ClientKind::of(session.client_id()) != ClientKind::Connector);
        for (filter, members, session) in backlogs.take(MAX_OFFLINE_MEMBERS) {
            let first_seen =
                *since.entry(filter.clone()).or_insert(before.get(filter).copied().unwrap_or(now));
            if now >= first_seen + grace {
                commands.push(Reassign {
                    client_id: session.client_id().to_owned(),
                    group: filter.to_string(),
                    members,
                    ..Reassign::default()
                });
            }
        }
    }
    // A command is refused if the client has returned or the outbox is long. The next batch takes what is still due.
    let replies = join_all(commands.into_iter().map(|command| cluster.shards.reassign(command))).await;
    local.counters.redispatched.add(replies.iter().flatten().map(|moved| moved.len() as u64).sum());
}

/// Returns the number of members of a group in the whole cluster, or `None` if none of them is connected and ready.
fn size_if_ready(cluster: &Cluster, routes: &RouteTable, filter: &TopicFilter) -> Option<u32> {
    let mut size = 0_u32;
    let mut is_ready = false;
    for destination in routes.destinations() {
        let interest = routes.interest(destination, filter);
        if !interest.only_qos0 {
            size = size.saturating_add(interest.members);
        }
        if interest.members > 0
            && matches!(destination, Destination::Node(node) if !cluster.control.is_suspended(node))
        {
            let listed = routes.connected(destination, filter);
            is_ready |= listed.is_empty() || listed.iter().any(|member| !member.is_busy);
        }
    }
    is_ready.then_some(size)
}
