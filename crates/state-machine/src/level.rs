//! Feature levels, which let nodes of two versions run together during a rolling upgrade.
//!
//! Every command, field or RPC that an earlier version does not support belongs to a level. The control group
//! replicates the cluster's level. Its leader raises it when all members support a higher one, and it never decreases.
//! Nothing from a higher level is proposed or sent before then.
//!
//! To add a feature, append a [`Level`] to [`FEATURES`], map its commands in [`ControlCommand::required_level`] or
//! [`ShardBatch::required_level`], and add a golden file (`tests/compat`). Start at [`Levels`].

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::control::Control;
use crate::limits::MAX_NODES;
use crate::records::control_command::Command;
use crate::records::{
    Bootstrap, ControlCommand, Delay, Deliver, Enqueue, Join, Message, Node, NodeLevel, NodeUp, RaiseLevel,
    Refusal, Release, Retain, SetAccess, SetReplicas, ShardBatch, ShardCommand, access_change, set_connector,
    shard_command,
};

/// A feature level, starting at 1.
pub type Level = u32;

/// The oldest feature level that this version supports.
pub const OLDEST: Level = 1;

/// The newest feature level that this version supports.
pub const NEWEST: Level = 7;

/// The features that each level introduced, in order. Levels up to 6 are released, and must not change.
pub const FEATURES: &[(Level, &str)] = &[
    (1, "everything that predates feature levels"),
    (
        2,
        "configurable replication factor: `SetReplicas`, `Bootstrap.replicas`; feature levels: `RaiseLevel`, \
         `Bootstrap.level`; linearizable reads on any replica: `ReadIndex`",
    ),
    (
        3,
        "ordered takeovers: `Claim.wait_for_previous`, `Claim.ended`, `Claimed.waits`; resume-only claims: \
         `Claim.continues`; versions and publishers of superseded retained messages: `Retain.track_superseded`, \
         `Message.version`; cluster time: `Grant.now_ms`; access control and bans: `SetAccess`; client ID ownership: \
         `Claim.user`; requests between gateways: `Relay`; replacing the payload of a will: `Release.will_payload`; \
         the placement version in Raft calls: `RaftCall.placement`; the publish time of forwarded messages: \
         `ForwardBatch.taken_ms`; locating Socket.IO sockets by ID, without routes: `Subscription.implied`; streamed \
         shard batches: `Batches`; out-of-line retained payloads: `Retain.out_of_line`",
    ),
    (
        4,
        "storage faults: `Node.damaged`, `Node.full`; rebuilding a damaged node: `Join.rebuild`; detecting \
         rollbacks: `SyncProgress`; trimming queues on a full disk: `Trim`; shared subscriptions as work queues: \
         `Route.connected`, `Enqueue.members`, `Enqueue.redispatched`, `Reassign`, and chosen members in forwarded \
         records; the login of a migrating socket: `MovedSocket.credentials`, `MovedSocket.by_service`; verifying \
         names after the last user is deleted: `AccessSettings.refuses_unverified_names`; releasing the client IDs of \
         deleted users: `Disown`, `ClientRecord.disowned`; a shorter expiry for existing sessions: `LimitExpiry`; \
         route rounds: `RouteBatch`, `Heartbeat.awaited`, reports and announcements on the lease stream; \
         slow Socket.IO requests at another node: `RelayRequest.ACTIVITY`; ordered Socket.IO commands: \
         `RelayRequest.COMMAND`, and callback replies that reach a socket's shard without a route; the age of stored \
         messages: `Message.received_ms`; the user of stored messages: `Message.user`; queued QoS 0 messages: \
         `Subscription.queues_qos0`, `ShardRoute.queues_qos0`; batched lookups of retained messages: `Lookups`; \
         presence events: `Presence`, `Claim.silent`; \
         compact routes: `CompactChanges`, `CompactRoutesRecord`; \
         availability zones: `Node.zone`; \
         connectors: `SetConnector`; API tokens and dashboard sessions: `SetCredentials`; streamed and paced \
         calls: `Proposals`, `ReadIndices`, `RaftCall.pace_ms`",
    ),
    (
        5,
        "suspended nodes: `Suspend`, `Resume`, `DeferKick`, `Heartbeat.condition`, `Probe`; dead letters and \
         drop counts of connectors: `Message.moved`, `ListQueued`, `RemoveQueued`, `CountDrops`; message IDs in \
         backups: `KeptIds`; limits and mount points of roles: `AccessRole.limits`, `AccessRole.mount_point`",
    ),
    (
        6,
        "refusing stale claims, and ordering a connection after the outbox entries of its predecessor: `Claim.arrived_ms`, \
         `Claim.uncertainty_ms`, `Claimed.unpublished`, `CheckOutbox`, `OutboxPending`; \
         QoS 2 messages in flight: `Claim.qos2_window`; \
         fencing the messages of dead incarnations: `Enqueue.incarnation`, `Delay.incarnation`, \
         `ForwardBatch.routed_by`; publishing past unconfirmed outbox entries: `OutboxProgress`; what a bridge \
         remembers about retained messages: `SaveCheckpoint`, `Connector.checkpoint`; properties in the size of queued \
         messages: `Properties.is_counted`; the limit `max_tenant_connections` in `AccessRole.limits`; changes by an \
         administrator: `ShardCommand.unsubscribe_offline`, `CancelDelayed`; streams: `StreamSettings`, \
         `QueueFull.ROLL_OVER`, `TrimStream`, `ListQueued.with_details`, `DeliverRequest.session`; the same \
         destinations for every copy of a will: `PinRoute`, and acknowledgments of forwarded QoS 0 outbox messages",
    ),
    (
        7,
        "memory budgets: `Node.memory`, `Claim.requires_session`, `Retain.max_superseded`; `RaftCall.cached`; \
         filters that stay queued with QoS 0: `Subscription.is_kept`, `Subscribe.only_keeps`; the order between a \
         mailbox and a queue: `Resumed.queue_end`, `Subscribed.queue_end`, `Retained.changes_path`, \
         `Message.follows_mailbox`; \
         times in streams that never decrease: `ShardBatch.orders_streams`, `StreamTimes`, `TrimStream.before_ms`; \
         telling a leader's broken links from failed nodes: `NodeCondition.inactive_probers`; \
         elections during a shard move: `Moved.voters_index`, `Placement.voters_index`; redirecting a move whose new \
         replica is on a leaving node; flushing the lanes before a subscription switches to its queue: `Flush`, and \
         forwarded records without a target",
    ),
];

/// The level at which nodes report that their memory is full, and send a large payload to each other only once.
pub const MEMORY_BUDGETS: Level = 7;

/// The level at which a shard can go on queuing the messages of a subscription with QoS 0.
pub const KEPT_FILTERS: Level = 7;

/// The level at which a node can wait for the messages that are in the lanes to it.
pub const FLUSHED_LANES: Level = 7;

/// The level at which the times of a stream's messages never decrease.
pub const ORDERED_STREAMS: Level = 7;

/// The level at which heartbeats name the nodes that are suspended or down, but whose probes arrive.
pub const INACTIVE_PROBERS: Level = 7;

/// The level at which a placement records where its voters entered the shard's log, and a move can keep a leaving node.
pub const RESILIENT_MOVES: Level = 7;

/// The level at which the replication factor becomes a cluster setting.
pub const REPLICAS: Level = 2;

/// The level at which leaders serve a read index, for linearizable reads on any replica.
pub const READ_INDEX: Level = 2;

/// The level at which a connection starts only after its predecessor has closed.
pub const ORDERED_TAKEOVER: Level = 3;

/// The level at which a claim can require an existing session.
pub const RESUME_ONLY: Level = 3;

/// The level at which shards track the publishers of superseded retained messages.
pub const SUPERSEDED_RETAINED: Level = 3;

/// The level at which all nodes follow the clock of the control group's leader.
pub const CLUSTER_TIME: Level = 3;

/// The level at which the control group replicates the access policy.
pub const ACCESS: Level = 3;

/// The level at which gateways relay requests to each other.
pub const RELAY: Level = 3;

/// The level at which a closing connection can replace the payload of its will.
pub const WILL_OVERRIDE: Level = 3;

/// The level at which every node locates a Socket.IO socket by its ID.
pub const IMPLIED_ROUTES: Level = 3;

/// The level at which a node may store its Raft log where 0.1.0 does not look for it. No 0.1.0 node is in the cluster
/// by then.
pub const LOG_OUT_OF_LINE: Level = 3;

/// The level at which batches are sent to shard leaders over a stream.
pub const BATCHES: Level = 3;

/// The level at which control commands and read index requests are sent over streams, and batches can be paced.
pub const STREAMED_CALLS: Level = 4;

/// The level at which retained payloads may be stored outside the state machine, like queued messages.
pub const RETAINED_OUT_OF_LINE: Level = 3;

/// The level at which nodes report damaged or full storage, and damaged nodes are rebuilt.
pub const STORAGE_FAULTS: Level = 4;

/// The level at which routes list the members of shared subscriptions, and unsent messages move between members.
pub const WORK_QUEUES: Level = 4;
/// The level at which the policy can require verified user names even if it has no users.
pub const VERIFIED_NAMES: Level = 4;

/// The level at which the client IDs of deleted users are released.
pub const DISOWN: Level = 4;
/// The level at which the maximum session expiry also applies to existing sessions.
pub const LIMIT_EXPIRY: Level = 4;

/// The level at which a gateway reports the progress of a slow request to the node that has its connection.
pub const RELAY_ACTIVITY: Level = 4;
/// The level at which Socket.IO sockets confirm commands, and replies reach their shards without a route.
pub const SOCKET_ORDER: Level = 4;

/// The level at which retained messages are looked up in batches.
pub const RETAINED_LOOKUPS: Level = 4;

/// The level at which route changes share log entries, and the lease stream carries the route barrier.
pub const ROUTE_ROUNDS: Level = 4;

/// The level at which shards publish presence events.
pub const PRESENCE: Level = 4;

/// The level at which queued and retained messages record when they were stored.
pub const RECEIVED_TIME: Level = 4;

/// The level at which the control group replicates API tokens and dashboard sessions.
pub const API_TOKENS: Level = 4;

/// The level at which persistent sessions can queue QoS 0 messages.
pub const QUEUED_QOS0: Level = 4;

/// The level at which stored messages record the user name of their publisher.
pub const MESSAGE_USER: Level = 4;

/// The level at which the control group replicates the definitions of connectors.
pub const CONNECTORS: Level = 4;

/// The level at which the control group replicates the zones of nodes.
pub const ZONES: Level = 4;

/// The level at which most routes are stored and replicated as hashes of their filters.
pub const COMPACT_ROUTES: Level = 4;

/// The level at which a faulty node is suspended before it is declared down.
pub const SUSPENSION: Level = 5;

/// The level at which messages can move between the queues of a connector, and their drops are counted.
pub const DEAD_LETTERS: Level = 5;

/// Bans on names that are stored in abbreviated form (`BanTarget::stored_name`).
pub const ABBREVIATED_BANS: Level = 5;

/// The level at which roles can have limits and a mount point, which an older node would not enforce.
pub const ROLE_SETTINGS: Level = 5;
/// The level at which a claim describes its connection: when its CONNECT arrived, and its window for QoS 2.
pub const DATED_CLAIMS: Level = 6;
/// The level at which shards reject the messages that a dead incarnation has routed.
pub const FENCED_MESSAGES: Level = 6;
/// The level at which outbox entries are removed in any order.
pub const OUTBOX_PROGRESS: Level = 6;
/// The level at which the route of a will is committed before it is sent, and nodes acknowledge a will with QoS 0.
pub const PINNED_ROUTES: Level = 6;
/// The level at which a connector can save a checkpoint.
pub const CHECKPOINTS: Level = 6;
/// The level at which the properties of a message count toward the limits of queues.
pub const COUNTED_PROPERTIES: Level = 6;
/// The level at which a role can limit the connections of a mount point.
pub const TENANT_LIMIT: Level = 6;
/// The level at which an administrator can remove a subscription of an offline session, and cancel delayed messages.
pub const ADMIN_REMOVALS: Level = 6;
/// The level at which a connector can be a stream.
pub const STREAMS: Level = 6;

/// The default replication factor of shards.
pub const DEFAULT_REPLICAS: u32 = 3;

/// The valid replication factors. An even number adds no fault tolerance.
pub const REPLICA_CHOICES: [u32; 4] = [1, 3, 5, 7];

/// Decodes a level field. Versions without feature levels left it at 0, which means level 1.
#[must_use]
pub fn level_from_wire(level: u32) -> Level {
    level.max(1)
}

/// Encodes a level field. Level 1 becomes 0, as versions without feature levels wrote it.
#[must_use]
pub fn level_to_wire(level: Level) -> u32 {
    if level > 1 { level } else { 0 }
}

/// Decodes a replication factor. Versions in which it was fixed left it at 0, which means the default.
#[must_use]
pub fn replicas_from_wire(replicas: u32) -> u32 {
    if replicas == 0 { DEFAULT_REPLICAS } else { replicas }
}

/// Encodes a replication factor. The default becomes 0.
#[must_use]
pub fn replicas_to_wire(replicas: u32) -> u32 {
    if replicas == DEFAULT_REPLICAS { 0 } else { replicas }
}

/// The range of feature levels that a node supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Levels {
    /// The oldest supported level.
    pub oldest: Level,
    /// The newest supported level.
    pub newest: Level,
}

impl Levels {
    /// Returns the levels that this version supports, optionally capped at `newest`. A cap keeps the cluster at that
    /// level, so that a rollback to an older version remains possible.
    #[must_use]
    pub fn up_to(newest: Option<Level>) -> Self {
        Self { oldest: OLDEST, newest: newest.unwrap_or(NEWEST).clamp(OLDEST, NEWEST) }
    }

    /// Returns whether `level` is in the range.
    #[must_use]
    pub fn supports(self, level: Level) -> bool {
        (self.oldest..=self.newest).contains(&level)
    }
}

impl From<Command> for ControlCommand {
    /// Wraps a command for proposal. The leader fills in the other fields.
    fn from(command: Command) -> Self {
        Self { command: Some(command), ..Self::default() }
    }
}

impl ControlCommand {
    /// Returns the level that the command's contents require, or `None` if this version does not recognize it.
    #[must_use]
    pub fn required_level(&self) -> Option<Level> {
        Some(match self.command.as_ref()? {
            Command::NodeUp(NodeUp { node: Some(node) }) | Command::Join(Join { node: Some(node), .. })
                if node.memory != 0 =>
            {
                MEMORY_BUDGETS
            }
            Command::NodeUp(NodeUp { node: Some(node) }) | Command::Join(Join { node: Some(node), .. })
                if !node.zone.is_empty() =>
            {
                ZONES
            }
            Command::Bootstrap(Bootstrap { replicas, level, .. }) => {
                let replicas = if *replicas == 0 { OLDEST } else { REPLICAS };
                level_from_wire(*level).max(replicas)
            }
            Command::RaiseLevel(RaiseLevel { level, .. }) => level_from_wire(*level).max(REPLICAS),
            Command::SetReplicas(_) => REPLICAS,
            Command::Moved(moved) if moved.voters_index != 0 => RESILIENT_MOVES,
            Command::SetAccess(set) => set.required_level(),
            Command::RouteBatch(_) => ROUTE_ROUNDS,
            Command::Suspend(_) | Command::Resume(_) | Command::DeferKick(_) => SUSPENSION,
            Command::SetCredentials(_) => API_TOKENS,
            Command::SetConnector(set)
                if matches!(set.change, Some(set_connector::Change::Checkpoint(_))) =>
            {
                CHECKPOINTS
            }
            Command::SetConnector(set) if matches!(&set.change, Some(set_connector::Change::Put(put)) if put.stream.is_some()) => {
                STREAMS
            }
            Command::SetConnector(_) => CONNECTORS,
            Command::Join(join) if join.rebuild => STORAGE_FAULTS,
            Command::NodeUp(up) if up.node.as_ref().is_some_and(|node| node.damaged || node.full) => {
                STORAGE_FAULTS
            }
            Command::Routes(routes) if routes.compact.is_some() => COMPACT_ROUTES,
            Command::ShardRoutes(routes) if routes.compact.is_some() => COMPACT_ROUTES,
            Command::Routes(routes) if routes.set.iter().any(|route| !route.connected.is_empty()) => {
                WORK_QUEUES
            }
            Command::NodeUp(_)
            | Command::NodeDown(_)
            | Command::Routes(_)
            | Command::ShardRoutes(_)
            | Command::Join(_)
            | Command::Leave(_)
            | Command::Removed(_)
            | Command::Move(_)
            | Command::Moved(_) => 1,
        })
    }
}

impl SetAccess {
    /// Returns the level that its changes need.
    #[must_use]
    pub fn required_level(&self) -> Level {
        let levels = self.changes.iter().map(|change| match &change.change {
            Some(access_change::Change::Settings(settings)) if settings.refuses_unverified_names => {
                VERIFIED_NAMES
            }
            Some(access_change::Change::Role(role)) if role.limits.contains("max_tenant_connections") => {
                TENANT_LIMIT
            }
            Some(access_change::Change::Role(role))
                if !role.mount_point.is_empty() || !role.limits.is_empty() =>
            {
                ROLE_SETTINGS
            }
            _ => ACCESS,
        });
        levels.max().unwrap_or(ACCESS)
    }
}

impl ShardBatch {
    /// Returns the level that the batch's contents require, or `None` if this version does not recognize one of its
    /// commands.
    #[must_use]
    pub fn required_level(&self) -> Option<Level> {
        let needs = |command: &ShardCommand| match command.command.as_ref()? {
            shard_command::Command::Retain(Retain { max_superseded: 1.., .. }) => Some(MEMORY_BUDGETS),
            shard_command::Command::Claim(claim) if claim.requires_session => Some(MEMORY_BUDGETS),
            shard_command::Command::Subscribe(subscribe)
                if subscribe.only_keeps || subscribe.subscriptions.iter().any(|one| one.is_kept) =>
            {
                Some(KEPT_FILTERS)
            }
            shard_command::Command::Enqueue(Enqueue {
                message: Some(Message { follows_mailbox: true, .. }),
                ..
            }) => Some(FLUSHED_LANES),
            any if any.queued_properties().is_some_and(|properties| properties.is_counted) => {
                Some(COUNTED_PROPERTIES)
            }
            shard_command::Command::Claim(claim)
                if claim.arrived_ms > 0 || claim.uncertainty_ms > 0 || claim.qos2_window > 0 =>
            {
                Some(DATED_CLAIMS)
            }
            shard_command::Command::UnsubscribeOffline(_) | shard_command::Command::CancelDelayed(_) => {
                Some(ADMIN_REMOVALS)
            }
            shard_command::Command::CheckOutbox(_) => Some(DATED_CLAIMS),
            shard_command::Command::Claim(claim) if claim.queue.is_some_and(|limit| limit.is_stream()) => {
                Some(STREAMS)
            }
            shard_command::Command::ListQueued(list) if list.with_details => Some(STREAMS),
            shard_command::Command::TrimStream(trim) if trim.before_ms > 0 => Some(ORDERED_STREAMS),
            shard_command::Command::TrimStream(_) => Some(STREAMS),
            shard_command::Command::Enqueue(Enqueue { incarnation: 1.., .. })
            | shard_command::Command::Delay(Delay { incarnation: 1.., .. }) => Some(FENCED_MESSAGES),
            shard_command::Command::OutboxProgress(_) => Some(OUTBOX_PROGRESS),
            shard_command::Command::PinRoute(_) => Some(PINNED_ROUTES),
            shard_command::Command::Deliver(Deliver {
                message: Some(Message { moved: Some(_), .. }),
                ..
            })
            | shard_command::Command::ListQueued(_)
            | shard_command::Command::RemoveQueued(_)
            | shard_command::Command::CountDrops(_) => Some(DEAD_LETTERS),
            shard_command::Command::Claim(claim) if claim.silent || !claim.presence.is_empty() => {
                Some(PRESENCE)
            }
            shard_command::Command::Release(release) if release.presence.is_some() => Some(PRESENCE),
            shard_command::Command::OwnerLost(lost) if lost.presence.is_some() => Some(PRESENCE),
            shard_command::Command::Claim(claim) if claim.user != 0 || claim.ignore_owner => Some(ACCESS),
            shard_command::Command::Claim(claim) if claim.wait_for_previous => Some(ORDERED_TAKEOVER),
            shard_command::Command::Claim(claim) if claim.continues => Some(RESUME_ONLY),
            shard_command::Command::Enqueue(Enqueue { message: Some(message), .. })
            | shard_command::Command::Deliver(Deliver { message: Some(message), .. })
            | shard_command::Command::Retain(Retain { message: Some(message), .. })
                if message.received_ms > 0 =>
            {
                Some(RECEIVED_TIME)
            }
            shard_command::Command::Retain(Retain { out_of_line: true, .. }) => Some(RETAINED_OUT_OF_LINE),
            shard_command::Command::Retain(Retain { track_superseded: true, .. }) => {
                Some(SUPERSEDED_RETAINED)
            }
            shard_command::Command::Enqueue(enqueue)
                if enqueue.redispatched || !enqueue.members.is_empty() =>
            {
                Some(WORK_QUEUES)
            }
            shard_command::Command::Reassign(_) => Some(WORK_QUEUES),
            shard_command::Command::Enqueue(Enqueue {
                message: Some(Message { version: 1.., .. }), ..
            })
            | shard_command::Command::Deliver(Deliver {
                message: Some(Message { version: 1.., .. }), ..
            }) => Some(SUPERSEDED_RETAINED),
            shard_command::Command::Release(Release { will_payload: Some(_), .. }) => Some(WILL_OVERRIDE),
            shard_command::Command::Subscribe(subscribe)
                if subscribe.subscriptions.iter().any(|subscription| subscription.queues_qos0) =>
            {
                Some(QUEUED_QOS0)
            }
            shard_command::Command::Subscribe(subscribe)
                if subscribe.subscriptions.iter().any(|subscription| subscription.implied) =>
            {
                Some(IMPLIED_ROUTES)
            }
            shard_command::Command::Trim(_) => Some(STORAGE_FAULTS),
            shard_command::Command::Disown(_) => Some(DISOWN),
            shard_command::Command::LimitExpiry(_) => Some(LIMIT_EXPIRY),
            _ => Some(1),
        };
        let of_batch = if self.orders_streams { ORDERED_STREAMS } else { 1 };
        self.commands.iter().try_fold(of_batch, |max, command| Some(needs(command)?.max(max)))
    }
}

impl Node {
    /// Returns the newest level that the node last reported as supported.
    #[must_use]
    pub fn max_level(&self) -> Level {
        level_from_wire(self.newest_level)
    }
}

impl Control {
    /// Returns the cluster's feature level.
    #[must_use]
    pub fn level(&self) -> Level {
        self.cluster.as_ref().map_or(1, |cluster| cluster.level)
    }

    /// Returns the target replication factor, which applies if there are enough nodes.
    #[must_use]
    pub fn replicas(&self) -> u32 {
        self.cluster.as_ref().map_or(DEFAULT_REPLICAS, |cluster| cluster.replicas)
    }

    /// Returns the members that block an upgrade to `level`. Permanently down nodes are ignored.
    pub fn blocking_nodes(&self, level: Level) -> impl Iterator<Item = &Node> {
        self.counted_nodes().filter(move |node| node.max_level() < level)
    }

    /// Returns the command that raises the level, up to `max`, if all members support a higher one.
    #[must_use]
    pub fn next_level(&self, max: Level) -> Option<RaiseLevel> {
        let level = self.counted_nodes().map(Node::max_level).min()?.min(max);
        let nodes = self.nodes().map(|node| NodeLevel {
            id: node.id,
            incarnation: node.incarnation,
            newest_level: node.max_level(),
        });
        (level > self.level()).then(|| RaiseLevel { level, nodes: nodes.collect() })
    }

    /// Returns the members that must support the cluster's level.
    fn counted_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|member| !member.removing).map(|member| &member.node)
    }

    /// Raises the feature level. It relies only on state that a level 1 version has. The levels of the nodes are in the
    /// command, because such a version, or a snapshot that it wrote, has dropped them.
    pub(crate) fn raise_level(&mut self, raise: &RaiseLevel) -> Result<(), Refusal> {
        if raise.nodes.len() > MAX_NODES {
            return Err(Refusal::Limit);
        }
        if raise.level <= self.level() {
            return Err(Refusal::StaleVersion);
        }
        let reported: BTreeMap<u64, _> = raise.nodes.iter().map(|node| (node.id, node)).collect();
        for member in self.nodes.values() {
            let reported = reported.get(&member.node.id).ok_or(Refusal::StaleVersion)?;
            if reported.incarnation != member.node.incarnation {
                return Err(Refusal::StaleIncarnation);
            }
            if reported.newest_level < raise.level && !member.removing {
                return Err(Refusal::Level);
            }
        }
        let cluster = self.cluster.as_mut().map(Arc::make_mut).ok_or(Refusal::NotFormed)?;
        cluster.level = raise.level;
        for reported in reported.values() {
            if let Some(member) = self.nodes.get_mut(&reported.id).map(Arc::make_mut) {
                member.node.newest_level = reported.newest_level;
            }
        }
        Ok(())
    }

    /// Sets the replication factor.
    pub(crate) fn set_replicas(&mut self, set: &SetReplicas) -> Result<(), Refusal> {
        if self.level() < REPLICAS {
            return Err(Refusal::Level);
        }
        if !REPLICA_CHOICES.contains(&set.replicas) {
            return Err(Refusal::Invalid);
        }
        let cluster = self.cluster.as_mut().map(Arc::make_mut).ok_or(Refusal::NotFormed)?;
        cluster.replicas = set.replicas;
        Ok(())
    }

    /// Rejects a node that does not support the cluster's level, so that it can neither join nor come up. At level 1 it
    /// rejects nothing, because versions without feature levels apply the same log.
    pub(crate) fn check_level(&self, node: &Node) -> Result<(), Refusal> {
        if node.max_level() < self.level() { Err(Refusal::Level) } else { Ok(()) }
    }
}

/// Validates the initial level and replication factor of a new cluster.
pub(crate) fn check_initial_settings(form: &Bootstrap) -> Result<(), Refusal> {
    let level = level_from_wire(form.level);
    if form.replicas != 0 && (level < REPLICAS || !REPLICA_CHOICES.contains(&form.replicas)) {
        return Err(Refusal::Invalid);
    }
    if form.nodes.iter().any(|node| node.max_level() < level) { Err(Refusal::Level) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feature_table_lists_every_level() {
        let levels: Vec<Level> = FEATURES.iter().map(|(level, _)| *level).collect();
        assert_eq!(levels, (1..=NEWEST).collect::<Vec<_>>());
    }

    #[test]
    fn supported_levels_are_capped_by_the_limit_and_the_version() {
        for (held, newest) in [(None, NEWEST), (Some(1), 1), (Some(0), OLDEST), (Some(NEWEST + 5), NEWEST)] {
            assert_eq!(Levels::up_to(held), Levels { oldest: OLDEST, newest }, "{held:?}");
        }
        let levels = Levels { oldest: 2, newest: 3 };
        assert_eq!([1, 2, 3, 4].map(|level| levels.supports(level)), [false, true, true, false]);
    }
}
