//! Scripted scenarios, each of which leads the cluster into a situation in which one safety rule is all that upholds a
//! guarantee.
//!
//! Random faults reach such a situation only in some seeds, and in different ones after every change to the code. A
//! scenario reaches it with any seed. It passes as it is, and fails when `--break` disables its rule. `script.rs` has the
//! steps that scenarios are written in. Start at [`World::run_scenario`].

mod access;
mod attempts;
mod availability;
mod delivery;
mod moves;
mod outbox;
mod paths;
mod routes;
mod script;
mod shared;
mod socketio;
mod storage;
mod streams;
mod successors;
mod suspension;

use anyhow::Context as _;
use clap::ValueEnum;

use self::suspension::{Change, Moment};
use super::World;
use crate::topology::Topology;

/// The number of nodes in a scenario, unless it needs another size.
const NODES: u64 = 3;

/// A scripted sequence of client actions and faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// A publisher's node dies before its message has left it.
    CrashBeforeCommit,
    /// A shard commits a batch, but its reply is lost.
    LostShardReply,
    /// A client connects to another node while its old connection stays open.
    Takeover,
    /// A client with a will drops its connection.
    DroppedConnection,
    /// A client closes its connection right behind a message that must be stored first.
    CloseAfterPublish,
    /// The node of a client dies while presence events have a subscriber.
    LostClient,
    /// A queue overflows while its client holds the packet IDs of QoS 2 messages.
    OverflowingQueue,
    /// A node crashes while its lagging replica still has a QoS 2 message that the queue has dropped.
    DroppedWhileSent,

    /// A client abandons a clean start at a node that was just cut off, and creates a session elsewhere.
    AbandonedCleanStart,
    /// A client sends CONNECT and a QoS 2 message to a paused node, leaves the socket open and uses another node.
    ConnectAtPausedNode,
    /// Clients give up and retry while all nodes are paused, and some leave their sockets open.
    RetriesInOnePause,
    /// The network delays a CONNECT with a QoS 2 message until its client has completed the exchange elsewhere.
    DelayedConnect,
    /// Clients send CONNECT and PUBLISH to a healthy cluster, and close their sockets at once.
    FireAndForget,
    /// A client keeps moving between the nodes of a healthy cluster, also before its CONNACK.
    QuickReconnects,

    /// A retained will cannot be stored until its client has reconnected and published its status.
    LateWill,
    /// A deposed shard leader's copy of a will reaches a node whose subscriber had left before the next leader took over.
    DeposedWill,
    /// A will with QoS 0 is stuck on the way to its subscriber while its client reconnects.
    LateQos0Will,
    /// A client subscribes while a released QoS 2 message cannot be stored as the retained value.
    UnstoredQos2,
    /// A node that was declared down returns with a message that it had routed before.
    CopyAfterLongCut,
    /// A client moves to another node while a message of its old connection waits to be routed.
    SlowTakeover,
    /// A client moves to another node while a message of its old connection crosses a long link.
    TakeoverOnLongLink,
    /// A retained message reaches its shard after the will of its connection.
    StatusAfterWill,

    /// A deposed shard leader has unsent QoS 2 copies for a member of a shared subscription, whose node then dies.
    DeposedSender,
    /// A clean session on a paused node does not confirm hundreds of messages from an outbox.
    StalledOutbox,
    /// A new shard leader sends an old outbox entry to a member whose shard has seen a thousand later ones.
    FarBehindEntry,

    /// A message is published right after a SUBACK, on a node that learns of routes late.
    SlowRoute,
    /// A persistent session sends a QoS 2 request without waiting for the SUBACK of the response's topic.
    RequestBeforeSuback,
    /// A subscription ends whose route has the same hash as another one.
    CollidingRoutes,
    /// A client subscribes on a node whose replica lacks the newest retained message.
    StaleReplica,
    /// A live message arrives while a new subscription waits for its retained message.
    LiveDuringLookup,
    /// A client subscribes on a node that cannot reach the shard leader of a retained message.
    UnreachableRetained,
    /// A client subscribes to retained messages in all shards, while the link to one shard's leader stays cut.
    ReplayAcrossCut,

    /// A persistent session subscribes again with QoS 0 while messages are on their way to its shard.
    QosDowngrade,
    /// A persistent session subscribes again with QoS 1 while the publisher's node learns of routes late.
    QosUpgrade,
    /// A persistent session removes a QoS 1 filter that overlaps a QoS 0 one, while messages are on their way.
    OverlapRemoved,
    /// A persistent session subscribes again with QoS 1 while messages are in a slow lane.
    UpgradeBehindLane,
    /// A persistent session adds a QoS 1 filter that overlaps a QoS 0 one, while messages are in a slow lane.
    OverlapBehindLane,
    /// A persistent session removes such a filter, while messages for only the other one are in a slow lane.
    RemovalBehindLane,
    /// The same, while the queue is faster than that lane.
    QueueAheadOfLane,
    /// A message matches a QoS 0 and a QoS 1 filter of a persistent session.
    OverlappingFilters,
    /// A retained QoS 0 message replaces a QoS 1 value that the subscriber's replica does not have yet.
    LaggingQueue,
    /// A retained QoS 1 message replaces a QoS 0 value that is in a slow lane.
    ValueBehindLane,
    /// The same with QoS 2, so that another node publishes the message from an outbox.
    OutboxValueBehindLane,
    /// The value in a slow lane arrives behind one of another topic, which waits for the queue.
    CrossedValues,
    /// A QoS 0 message arrives while a resumed session receives its backlog.
    ResumedBacklog,
    /// A client publishes retained messages with QoS 1, 0 and 1 in one write.
    ValueBetweenQueued,
    /// A client publishes retained messages with QoS 1 and 0 in one write, far from the subscriber's shard.
    PipelinedValues,
    /// A persistent session subscribes to a retained message.
    RetainedAtSubscribe,
    /// A node drains while a persistent session has an open QoS 2 exchange.
    DrainDuringQos2,

    /// A topic is denied to clients that are already using it.
    DeniedTopic,
    /// Another user connects with the client ID of a persistent session.
    Hijack,

    /// The reader of a stream resumes on another node.
    ResumedStream,
    /// A client reads a stream with messages on a topic that has been denied since.
    DeniedHistory,
    /// A reader resumes after its stream was deleted and created again.
    RecreatedStream,

    /// A client subscribes just after a node was suspended, while that node still has its lease.
    SubscribeAtSuspend,
    /// A topic is denied just after a node was suspended, while that node still has its lease.
    DenyAtSuspend,
    /// A client leaves a node that was just suspended and still has its lease.
    TakeoverAtSuspend,
    /// The control group changes its leader just after a node was suspended, and then a client subscribes.
    ElectionAtSuspend,
    /// A client subscribes just before a node is resumed, and that node learns of both late.
    SubscribeAtResume,
    /// A topic is denied just before a node is resumed, and that node learns of both late.
    DenyAtResume,
    /// The control group changes its leader after it has resumed a node that does not know that yet.
    ElectionAtResume,
    /// A client leaves a suspended node that is unreachable, and that is resumed afterwards.
    TakeoverBeforeResume,
    /// A client leaves a node that was just resumed, for one that still takes it for suspended.
    TakeoverAfterResume,
    /// A client publishes at a suspended node, moves to another one, and publishes there.
    SupersededInput,

    /// The link between two followers of the control group is cut.
    LinkBetweenFollowers,
    /// The link between the leaders of a shard and of the control group is cut.
    LinkToControlLeader,
    /// A follower is paused for longer than the keep alive of its client.
    PausedFollower,
    /// A single node is paused repeatedly, also for longer than the failure timeout.
    PausedSingleNode,
    /// The leader of the control group dies while all disks are slow.
    SlowElection,
    /// All disks hang for longer than the failure timeout.
    AllDisksHang,
    /// The disk of a single node hangs for longer than the keep alive of a client that it does not hear meanwhile.
    HungSingleDisk,
    /// The leader of a shard can send to its peers, but receives nothing.
    DeafLeader,
    /// A stateful firewall drops the connections that the peers open to the leader of the control group.
    FirewalledLeader,
    /// The leader of a shard can open connections, but accepts none.
    FirewalledFollower,
    /// A firewall refuses connections to the leader of the control group, as if its process had crashed.
    RefusingLeader,
    /// A follower loses its links to the other two replicas of a shard, one after the other.
    FollowerLosesShard,
    /// The leader of the control group loses its links to the other two replicas of a shard.
    LeaderLosesShard,
    /// The same, but only the connections that the leader opens are affected, so it still gets their heartbeats.
    LeaderCannotCallShard,
    /// The same, but only the connections that they open are affected, so they still get the control log.
    ShardCannotCallLeader,
    /// A node dies, so that every commit needs another node whose disk is very slow.
    SlowQuorum,
    /// Clients repeat their CONNECT while it waits for their connections on an unreachable node to close.
    RepeatedConnect,
    /// The preferred leader of some shards has a slow disk while other nodes lead them.
    SlowPreferredLeader,

    /// A follower is paused just after a shard move has begun to change the voters.
    FollowerFailsDuringMove,
    /// A shard's leader dies before it can complete a move, and the new replica has the longest log.
    LeaderFailsDuringMove,
    /// A shard's leader is paused at the start of a move, and the outgoing replica is elected.
    OutgoingReplicaLeads,

    /// A node delivers QoS 2 messages to a member of a shared subscription, and is declared down before it can confirm
    /// that.
    UnconfirmedMember,
    /// A new shard leader publishes QoS 2 messages again after the members of a shared subscription have changed.
    RepublishedOutbox,
    /// A shard publishes messages with one topic to a shared subscription whose members are chosen by topic.
    TopicAffinity,
    /// A member of a shared subscription stops acknowledging.
    HungMember,
    /// Messages are queued for two offline members of a shared subscription, and only one returns.
    OfflineMember,
    /// The node of a persistent member with a backlog of QoS 2 messages dies, and the member's session expires.
    CrashedMember,
    /// The last two members of a shared subscription leave two nodes, which redispatch their messages to each other.
    LastMembersLeave,

    /// A Socket.IO back end sends events to a room right behind a join and a leave.
    PipelinedRooms,
    /// A browser waits for admission beyond the deadline of its connection.
    SlowAdmission,
    /// A browser's attempt to recover its session is never answered, but keeps the session alive.
    UnansweredRecovery,

    /// A node loses the end of its log while the only other node that has those entries is down.
    LostLogTail,
    /// A node loses its database and its watermark, but not its journals.
    LostDatabase,
    /// A node's stores open, but the cluster cannot start from them.
    InvalidRecord,
    /// A node is restored from a snapshot of its volume.
    Rollback,
    /// A node is restored from a snapshot that predates earlier restarts, while all nodes restart.
    RollbackAcrossRestarts,
    /// A rollback goes unnoticed, and then the node that has the lost entries returns.
    UnnoticedRollback,
    /// A reader needs a message that the store has silently lost.
    LostMessageIsRead,
    /// The store has silently lost a message that no reader needs.
    LostMessageIsScrubbed,
    /// A leader that has lost messages is asked to fill a new replica.
    LostMessageIsNotCopied,
    /// A node finds damage while another one is down.
    DamageWithoutMajority,
}

impl Scenario {
    /// Returns whether it is a storage fault. Those run under the seed's workload, and all others bring their own
    /// clients.
    pub(crate) fn is_storage_fault(self) -> bool {
        matches!(
            self,
            Self::LostLogTail
                | Self::LostDatabase
                | Self::InvalidRecord
                | Self::Rollback
                | Self::RollbackAcrossRestarts
                | Self::UnnoticedRollback
                | Self::LostMessageIsRead
                | Self::LostMessageIsScrubbed
                | Self::LostMessageIsNotCopied
                | Self::DamageWithoutMajority
        )
    }

    /// Returns whether acknowledged messages survive the scenario, so that the oracle applies.
    pub(super) fn is_survivable(self) -> bool {
        self != Self::UnnoticedRollback
    }

    pub(super) fn has_browsers(self) -> bool {
        matches!(self, Self::PipelinedRooms | Self::SlowAdmission | Self::UnansweredRecovery)
    }

    pub(super) fn has_streams(self) -> bool {
        matches!(self, Self::ResumedStream | Self::DeniedHistory | Self::RecreatedStream)
    }

    pub(super) fn topology(self) -> Topology {
        let plain = Topology::plain(NODES);
        match self {
            Self::PausedSingleNode | Self::HungSingleDisk | Self::OverflowingQueue => Topology::plain(1),
            Self::FollowerLosesShard
            | Self::LeaderLosesShard
            | Self::LeaderCannotCallShard
            | Self::ShardCannotCallLeader
            | Self::FollowerFailsDuringMove
            | Self::LeaderFailsDuringMove
            | Self::OutgoingReplicaLeads => Topology { shards: 8, ..Topology::plain(5) },
            _ => plain,
        }
    }
}

impl World {
    /// Runs a scenario. An error describes the expectation that failed.
    pub(super) fn run_scenario(&mut self, scenario: Scenario) -> anyhow::Result<()> {
        let script: fn(&mut Self) -> anyhow::Result<()> = match scenario {
            Scenario::CrashBeforeCommit => Self::crash_before_commit,
            Scenario::LostShardReply => Self::lost_shard_reply,
            Scenario::Takeover => Self::takeover,
            Scenario::DroppedConnection => Self::dropped_connection,
            Scenario::CloseAfterPublish => Self::close_after_publish,
            Scenario::LostClient => Self::lost_client,
            Scenario::OverflowingQueue => Self::overflowing_queue,
            Scenario::DroppedWhileSent => Self::dropped_while_sent,
            Scenario::AbandonedCleanStart => Self::abandoned_clean_start,
            Scenario::ConnectAtPausedNode => Self::connect_at_paused_node,
            Scenario::RetriesInOnePause => Self::retries_in_one_pause,
            Scenario::DelayedConnect => Self::delayed_connect,
            Scenario::FireAndForget => Self::fire_and_forget,
            Scenario::QuickReconnects => Self::quick_reconnects,
            Scenario::LateWill => Self::late_will,
            Scenario::DeposedWill => Self::deposed_will,
            Scenario::LateQos0Will => Self::late_qos0_will,
            Scenario::UnstoredQos2 => Self::unstored_qos2,
            Scenario::CopyAfterLongCut => Self::copy_after_long_cut,
            Scenario::SlowTakeover => Self::slow_takeover,
            Scenario::TakeoverOnLongLink => Self::takeover_on_long_link,
            Scenario::StatusAfterWill => Self::status_after_will,
            Scenario::DeposedSender => Self::deposed_sender,
            Scenario::StalledOutbox => Self::stalled_outbox,
            Scenario::FarBehindEntry => Self::far_behind_entry,
            Scenario::SlowRoute => Self::slow_route,
            Scenario::RequestBeforeSuback => Self::request_before_suback,
            Scenario::CollidingRoutes => Self::colliding_routes,
            Scenario::LiveDuringLookup => Self::live_during_lookup,
            Scenario::StaleReplica => Self::stale_replica,
            Scenario::UnreachableRetained => Self::unreachable_retained,
            Scenario::ReplayAcrossCut => Self::replay_across_cut,
            Scenario::QosDowngrade => Self::qos_downgrade,
            Scenario::QosUpgrade => Self::qos_upgrade,
            Scenario::OverlapRemoved => Self::overlap_removed,
            Scenario::UpgradeBehindLane => Self::upgrade_behind_lane,
            Scenario::OverlapBehindLane => Self::overlap_behind_lane,
            Scenario::RemovalBehindLane => Self::removal_behind_lane,
            Scenario::QueueAheadOfLane => Self::queue_ahead_of_lane,
            Scenario::OverlappingFilters => Self::overlapping_filters,
            Scenario::LaggingQueue => Self::lagging_queue,
            Scenario::ValueBehindLane => Self::value_behind_lane,
            Scenario::OutboxValueBehindLane => Self::outbox_value_behind_lane,
            Scenario::CrossedValues => Self::crossed_values,
            Scenario::ResumedBacklog => Self::resumed_backlog,
            Scenario::ValueBetweenQueued => Self::value_between_queued,
            Scenario::PipelinedValues => Self::pipelined_values,
            Scenario::RetainedAtSubscribe => Self::retained_at_subscribe,
            Scenario::DrainDuringQos2 => Self::drain_during_qos2,
            Scenario::DeniedTopic => Self::denied_topic,
            Scenario::Hijack => Self::hijack,
            Scenario::ResumedStream => Self::resumed_stream,
            Scenario::DeniedHistory => Self::denied_history,
            Scenario::RecreatedStream => Self::recreated_stream,
            Scenario::SubscribeAtSuspend => |world| world.race(Change::Subscribe, Moment::Suspend),
            Scenario::SubscribeAtResume => |world| world.race(Change::Subscribe, Moment::Resume),
            Scenario::DenyAtSuspend => |world| world.race(Change::Deny, Moment::Suspend),
            Scenario::DenyAtResume => |world| world.race(Change::Deny, Moment::Resume),
            Scenario::ElectionAtSuspend => |world| world.race(Change::Election, Moment::Suspend),
            Scenario::ElectionAtResume => |world| world.race(Change::Election, Moment::Resume),
            Scenario::TakeoverAtSuspend => Self::takeover_at_suspend,
            Scenario::TakeoverBeforeResume => Self::takeover_before_resume,
            Scenario::TakeoverAfterResume => Self::takeover_after_resume,
            Scenario::SupersededInput => Self::superseded_input,
            Scenario::LinkBetweenFollowers => Self::link_between_followers,
            Scenario::LinkToControlLeader => Self::link_to_control_leader,
            Scenario::PausedFollower => Self::paused_follower,
            Scenario::PausedSingleNode => Self::paused_single_node,
            Scenario::SlowElection => Self::slow_election,
            Scenario::AllDisksHang => Self::all_disks_hang,
            Scenario::HungSingleDisk => Self::hung_single_disk,
            Scenario::DeafLeader => Self::deaf_leader,
            Scenario::FirewalledLeader => Self::firewalled_leader,
            Scenario::FirewalledFollower => Self::firewalled_follower,
            Scenario::RefusingLeader => Self::refusing_leader,
            Scenario::FollowerLosesShard => Self::follower_loses_shard,
            Scenario::LeaderLosesShard => |world| world.leader_loses_shard(Self::cut),
            Scenario::LeaderCannotCallShard => |world| world.leader_loses_shard(Self::stall_opened_by),
            Scenario::ShardCannotCallLeader => {
                |world| world.leader_loses_shard(|world, leader, peer| world.stall_opened_by(peer, leader))
            }
            Scenario::SlowQuorum => Self::slow_quorum,
            Scenario::RepeatedConnect => Self::repeated_connect,
            Scenario::SlowPreferredLeader => Self::slow_preferred_leader,
            Scenario::FollowerFailsDuringMove => Self::follower_fails_during_move,
            Scenario::LeaderFailsDuringMove => Self::leader_fails_during_move,
            Scenario::OutgoingReplicaLeads => Self::outgoing_replica_leads,
            Scenario::UnconfirmedMember => Self::unconfirmed_member,
            Scenario::RepublishedOutbox => Self::republished_outbox,
            Scenario::TopicAffinity => Self::topic_affinity,
            Scenario::HungMember => Self::hung_member,
            Scenario::OfflineMember => Self::offline_member,
            Scenario::CrashedMember => Self::crashed_member,
            Scenario::LastMembersLeave => Self::last_members_leave,
            Scenario::PipelinedRooms => Self::pipelined_rooms,
            Scenario::SlowAdmission => Self::slow_admission,
            Scenario::UnansweredRecovery => Self::unanswered_recovery,
            Scenario::LostLogTail => Self::lost_log_tail,
            Scenario::LostDatabase => Self::lost_database,
            Scenario::InvalidRecord => Self::invalid_record,
            Scenario::Rollback => |world| world.rollback(0, &[2]),
            Scenario::RollbackAcrossRestarts => |world| world.rollback(2, &[0, 1, 2]),
            Scenario::UnnoticedRollback => Self::unnoticed_rollback,
            Scenario::LostMessageIsRead => Self::lost_message_is_read,
            Scenario::LostMessageIsScrubbed => Self::lost_message_is_scrubbed,
            Scenario::LostMessageIsNotCopied => Self::lost_message_is_not_copied,
            Scenario::DamageWithoutMajority => Self::damage_without_majority,
        };
        if scenario.is_storage_fault() {
            return self.prepare_storage_fault().and_then(|()| script(self)).context("P12");
        }
        script(self)
    }
}
