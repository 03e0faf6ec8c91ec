//! The snapshot format of the control group: a head, followed by the nodes, the route progress of shards, the access
//! policy, the API credentials, the connectors and the routes. Start at [`Control::encode_snapshot`].

use std::sync::Arc;

use zwerm_routing::{CompactRoute, Destination, Interest, RouteTable};
use zwerm_wire::TopicFilter;

use crate::access::Access;
use crate::connectors::Connectors;
use crate::control::{Cluster, Control, Member, RouteProgress};
use crate::credentials::Credentials;
use crate::level::{level_to_wire, replicas_to_wire};
use crate::records::control_record::Record;
use crate::records::{
    CompactRoutesRecord, ControlHead, ControlRecord, NodeRecord, PublishedRecord, RemovedRecord, Route,
    RouteRecord, ShardRoute, ShardRouteRecord,
};
use crate::route_changes::{connected_members, route_interest, shard_route_interest};
use crate::snapshot::{self, Kind, SnapshotError, Writer};
use crate::suspension::SuspensionState;

const CONTROL: Kind = Kind { magic: *b"ZWCT", format: 1 };
const NO_ROUTE: SnapshotError = SnapshotError::Damaged("route record without a route");
/// The maximum size of the compact routes in one record.
const COMPACT_RECORD_BYTES: usize = 4_096 * CompactRoute::BYTES;

impl Control {
    /// Encodes the whole state. Equal states produce equal bytes.
    #[must_use]
    pub fn encode_snapshot(&self) -> Vec<u8> {
        snapshot::collect(|out| self.write_snapshot(out))
    }

    /// Passes the bytes of [`encode_snapshot`](Self::encode_snapshot) to `out` in pieces. Returns the header, which must
    /// overwrite the first bytes, because it contains their checksum.
    pub fn write_snapshot(&self, out: &mut dyn FnMut(&[u8])) -> Vec<u8> {
        let mut writer = Writer::new(CONTROL, out);
        let mut push = |record| writer.push(&ControlRecord { record: Some(record) });
        push(Record::Head(ControlHead {
            cluster_id: self.cluster_id().unwrap_or_default().to_owned(),
            shards: self.shards(),
            placement: self.placement().to_vec(),
            generation: self.routes.generation(),
            // Defaults are omitted, so that the bytes match those of versions without feature levels.
            level: level_to_wire(self.level()),
            replicas: replicas_to_wire(self.replicas()),
        }));
        for member in self.nodes.values() {
            push(Record::Node(node_record(member)));
        }
        for &id in &self.removed {
            push(Record::Removed(RemovedRecord { id }));
        }
        for (&shard, &RouteProgress { commands, version, started }) in &self.published {
            push(Record::Published(PublishedRecord { shard, commands, version, begun: started }));
        }
        self.access
            .records()
            .chain(self.credentials.records())
            .chain(self.connectors.records())
            .for_each(&mut push);
        for destination in self.routes.destinations() {
            for (filter, interest) in self.routes.routes_of(destination) {
                push(route_record(&self.routes, destination, filter, interest));
            }
        }
        for (destination, routes) in self.routes.encode_compact() {
            routes.chunks(COMPACT_RECORD_BYTES).for_each(|routes| push(compact_record(destination, routes)));
        }
        writer.finish()
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// Returns a [`SnapshotError`] if the bytes are invalid. They are never trusted.
    pub fn decode_snapshot(mut bytes: &[u8]) -> Result<Self, SnapshotError> {
        Self::read_snapshot(&mut bytes)
    }

    /// Decodes a snapshot while it is being read.
    ///
    /// # Errors
    /// Returns a [`SnapshotError`] if the bytes are invalid or cannot be read.
    pub fn read_snapshot(bytes: &mut dyn std::io::Read) -> Result<Self, SnapshotError> {
        let mut control = Self::new();
        let mut generation = 0;
        let mut routes = Vec::new();
        let mut compact = Vec::new();
        let mut access = Access::default();
        let mut credentials = Credentials::default();
        let mut connectors = Connectors::default();
        for record in snapshot::read::<ControlRecord>(CONTROL, bytes)? {
            match record?.record {
                Some(Record::Head(head)) => {
                    generation = head.generation;
                    let cluster = Cluster::new(head.cluster_id, head.placement, head.level, head.replicas);
                    control.cluster = (!cluster.id.is_empty()).then(|| Arc::new(cluster));
                }
                Some(Record::Node(record)) => {
                    let member = member(record)?;
                    control.nodes.insert(member.node.id, Arc::new(member));
                }
                Some(Record::Removed(RemovedRecord { id })) => control.removed.push_back(id),
                Some(Record::Published(PublishedRecord { shard, commands, version, begun: started })) => {
                    control.published.insert(shard, RouteProgress { commands, version, started });
                }
                Some(Record::Route(RouteRecord { node, route })) => {
                    let route = route.ok_or(NO_ROUTE)?;
                    let interest = route_interest(&route);
                    let connected = connected_members(&route);
                    routes.push((Destination::Node(node), filter(&route.filter)?, interest, connected));
                }
                Some(Record::ShardRoute(ShardRouteRecord { shard, route })) => {
                    let route = route.ok_or(NO_ROUTE)?;
                    let interest = shard_route_interest(&route);
                    routes.push((Destination::Shard(shard), filter(&route.filter)?, interest, Vec::new()));
                }
                Some(Record::CompactRoutes(record)) => compact.push(record),
                Some(Record::Access(head)) => access = Access::from_head(&head),
                Some(Record::AccessRole(role)) => {
                    access
                        .restore_role(&role)
                        .ok_or(SnapshotError::Damaged("invalid ACL rule, limit or mount point"))?;
                }
                Some(Record::AccessUser(user)) => access.restore_user(&user),
                Some(Record::AccessBan(ban)) => {
                    access.restore_ban(&ban).ok_or(SnapshotError::Damaged("ban without a valid target"))?;
                }
                Some(Record::AccessChanged(change)) => access.restore_change(change),
                Some(Record::Credentials(head)) => credentials.restore_head(&head),
                Some(Record::ApiToken(token)) => credentials.insert_token(&token),
                Some(Record::DashboardSession(session)) => credentials.insert_session(session),
                Some(Record::Connectors(head)) => connectors.restore_head(&head),
                Some(Record::Connector(connector)) => connectors.restore_connector(connector),
                Some(Record::ConnectorReport(report)) => connectors.restore_report(report),
                None => return Err(SnapshotError::Damaged("unknown record type")),
            }
        }
        control.routes = RouteTable::restore(generation, routes);
        control.restore_compact_routes(compact)?;
        control.access = Arc::new(access);
        control.credentials = Arc::new(credentials);
        control.connectors = Arc::new(connectors);
        Ok(control)
    }

    fn restore_compact_routes(&mut self, records: Vec<CompactRoutesRecord>) -> Result<(), SnapshotError> {
        let mut is_valid = records.is_empty();
        if let Some(key) = self.route_key() {
            is_valid = true;
            // Decoding one record at a time avoids another copy of all routes.
            let routes = records.into_iter().flat_map(|CompactRoutesRecord { shard, node, routes }| {
                let routes = CompactRoute::decode_all(&routes);
                is_valid &= routes.is_some();
                let destination = shard.map_or(Destination::Node(node), Destination::Shard);
                routes.into_iter().flatten().map(move |route| (destination, route))
            });
            self.routes.restore_compact(key, routes);
        }
        if is_valid { Ok(()) } else { Err(SnapshotError::Damaged("invalid compact route")) }
    }

    /// Returns a hash of the whole state, for detecting divergent replicas. It costs as much as a snapshot.
    #[must_use]
    pub fn digest(&self) -> u64 {
        snapshot::checksum(&self.write_snapshot(&mut |_| ()))
    }
}

fn node_record(member: &Member) -> NodeRecord {
    NodeRecord {
        node: Some(member.node.clone()),
        routes_version: member.routes_version,
        lost: member.lost,
        removing: member.removing,
        suspension_version: member.suspension.version,
        suspension: member.suspension.current,
        deferred_kicks: member.suspension.kicks.iter().cloned().collect(),
        instability: member.instability,
    }
}

fn member(record: NodeRecord) -> Result<Member, SnapshotError> {
    Ok(Member {
        node: record.node.ok_or(SnapshotError::Damaged("node record without a node"))?,
        routes_version: record.routes_version,
        lost: record.lost,
        removing: record.removing,
        suspension: SuspensionState::restore(
            record.suspension_version,
            record.suspension,
            record.deferred_kicks,
        ),
        instability: record.instability,
    })
}

fn route_record(
    table: &RouteTable,
    destination: Destination,
    filter: &TopicFilter,
    interest: Interest,
) -> Record {
    match destination {
        Destination::Node(node) => {
            let route = Route::new(filter, interest, table.connected(destination, filter));
            Record::Route(RouteRecord { node, route: Some(route) })
        }
        Destination::Shard(shard) => {
            let Interest { members, since, online, queues_qos0, .. } = interest;
            let route =
                Some(ShardRoute { filter: filter.as_str().to_owned(), members, since, online, queues_qos0 });
            Record::ShardRoute(ShardRouteRecord { shard, route })
        }
    }
}

fn compact_record(destination: Destination, routes: &[u8]) -> Record {
    let (shard, node) = match destination {
        Destination::Node(node) => (None, node),
        Destination::Shard(shard) => (Some(shard), 0),
    };
    Record::CompactRoutes(CompactRoutesRecord { shard, node, routes: bytes::Bytes::copy_from_slice(routes) })
}

fn filter(text: &str) -> Result<TopicFilter, SnapshotError> {
    TopicFilter::new(text.to_owned())
        .map_err(|_| SnapshotError::Damaged("route with an invalid topic filter"))
}
