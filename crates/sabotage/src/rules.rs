//! The safety rules that the simulation can disable. Start at [`Rule`].

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A safety rule that can be disabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Rule {
    /// A message is acknowledged only after every destination has accepted it (P1).
    AcknowledgeWhenSafe = 1,
    /// A batch that a shard has applied is not applied again (P2).
    ApplyOnce,
    /// The previous connection is closed when a newer one takes over its client ID (P3).
    OneOwner,
    /// A subscription is acknowledged only after every node routes it (P4).
    RouteBarrier,
    /// A will is published once (P6).
    WillOnce,
    /// A QoS 2 message for a shared subscription that a failed node may have delivered is not redispatched until its
    /// outcome is known (P2).
    SettleBeforeAnother,
    /// A QoS 2 message that is republished from an outbox goes to the members that were picked the first time (P2).
    PickOnce,
    /// Packets that a client sent before its connection ended still take effect (P9).
    LastPacketCounts,
    /// Cached ACL decisions are reevaluated when the rules change (P11).
    JudgeAnew,
    /// A client ID belongs to the user who used it first (P11).
    OwnedByUser,
    /// A store that ends below its watermark is damaged (P12).
    Watermark,
    /// A database that seems new is not created over journals that hold data (P12).
    KeepOrphanedJournals,
    /// A node that is behind what it has reported to its peers was rolled back (P12).
    SyncProgress,
    /// A node was rolled back if the control group has recorded a later incarnation of it (P12).
    LaterIncarnation,
    /// A node whose committed entries are contradicted stops (P12).
    Divergence,
    /// A message that the state still refers to, but that a reader cannot find, counts as damage (P12).
    MissingMessage,
    /// A leader sends no snapshot whose messages it does not have (P12).
    SendCompleteSnapshots,
    /// The scrub reads all stored data (P12).
    Scrub,
    /// A node discards its data only while its groups have a healthy majority without it (P12).
    RebuildNeedsMajority,
    /// Every node chooses the same member of a shared subscription for a topic or a publisher (P13).
    Affinity,
    /// Busy and offline members of a shared subscription give up their unsent messages (P13).
    Rebalance,
    /// What a Socket.IO back end publishes after a `join` or `leave` waits until that has taken effect (P9).
    RoomsBeforeEvents,
    /// A shard publishes a `disconnected` event for each connection of a failed node (P14).
    ReportLostClients,
    /// The route barrier skips no node that is up (P4).
    BarrierCoversAllNodes,
    /// Removing a compact route leaves the routes of other filters with the same hash (P4).
    CountEqualRoutes,
    /// Retained messages are looked up in a replica that has applied a current read index (P5).
    FreshLookup,
    /// A shard that a node refuses to search is requested again, and does not count as empty (P5).
    RetryRefusedLookup,
    /// Redispatched messages are accepted in any order, so that two nodes never wait for each other.
    RedispatchInAnyOrder,
    /// Silence counts only while the leader runs and has a quorum, and never against the leader itself (P15).
    ObservedSilence,
    /// The route barrier skips a suspended node only once its lease has expired (P4).
    SkipOnlyExpired,
    /// A suspended node accepts a lease only after it has applied its resumption (P4, P11).
    ApplyResumeBeforeLease,
    /// The takeover of a client on a suspended node is committed, and does not rely on a local view (P3).
    RecordDeferredKick,
    /// A suspended node closes the connections that were taken over before it resumes (P3).
    KickBeforeResume,
    /// One end of a broken link is suspended (P15).
    SuspendBrokenLink,
    /// A node without a lease transfers the groups that it leads (P7, P15).
    YieldWithoutLease,
    /// A message is authorized only once the lease has been valid after its arrival (P11).
    AuthorizeWithLease,
    /// A message is routed only once the lease has been valid after its arrival (P4).
    RouteWithLease,
    /// The unrouted input of a connection that was taken over while its node had no lease is dropped (P9).
    DiscardSupersededInput,
    /// A replay of retained messages ends only when every shard has been read (P5).
    CompleteReplay,
    /// The timers of a connection count neither a pause of its node nor time without a lease (P15).
    TimersNeedLease,
    /// Elections are delayed while syncs are slow (P15).
    DelayElections,
    /// A follower answers heartbeats without waiting for its disk (P15).
    HeartbeatsBypassDisk,
    /// A node sends no Raft calls to a peer that does not answer, so that a leader that hears nobody is replaced (P15).
    StopCallsToUnreachable,
    /// A shard returns to its preferred leader only if that node's disk is fast (P15).
    TestSuccessorDisk,
    /// A leader of the control group that most nodes cannot reach hands over, instead of suspending them (P15).
    YieldWhenUnreachable,
    /// A node whose links alone keep two others suspended is suspended in their place (P15).
    SuspendObstacle,
    /// A leader of the control group whose links alone keep two nodes suspended hands over (P15).
    YieldAsObstacle,
    /// A voter that a shard move has removed receives the log until its node deletes the replica (P15).
    FeedOutgoingReplica,
    /// A replica that a shard move has added can be elected before the move completes (P15).
    ElectIncomingReplica,
    /// A leader that is to lose its vote does not hand over to a voter that has just failed (P15).
    TransferToLiveVoter,
    /// A node that sends probes is not taken for crashed, even if its address refuses connections (P15).
    ProbeProvesLife,
    /// A proposal is not repeated while a slow disk may still be committing it.
    AwaitSlowCommit,
    /// A client's earlier CONNECT attempts do not take over from its last one (P15).
    LastConnectWins,
    /// A suspended node that the log cannot reach hands over its shards as soon as a probe tells it so (P15).
    LearnSuspensionFromProbes,
    /// A shard refuses a late claim whose CONNECT is older than that of the client's newest connection (P9).
    RefuseStaleClaim,
    /// The QoS 2 packets of a persistent connection that its client closed before CONNACK are ignored (P2).
    IgnoreAbandonedQos2,
    /// A client's message waits until the will of its previous connection on that topic is published (P9).
    HoldBehindOutbox,
    /// All leaders of a shard send a will to the same nodes and shards, so a late copy is a duplicate (P9).
    PinRoute,
    /// A will with QoS 0 stays in the outbox until the nodes of its subscribers have it (P9).
    ConfirmQos0Will,
    /// The PUBCOMP of a retained message waits until the message is stored (P5).
    StoreBeforeComplete,
    /// Messages that a node routed before it was declared down are not delivered afterward (P9).
    FenceDeadIncarnation,
    /// A superseded connection that does not close in time routes nothing more (P9).
    FenceSlowTakeover,
    /// A QoS 2 outbox message counts as unsent only if no other leader can have sent it (P2).
    ProveSoleSender,
    /// An outbox keeps publishing past the entries that a subscriber delays (P15).
    PassStalledOutbox,
    /// An outbox entry that its destination would take for a duplicate is sent to a shared subscription without its
    /// position (P1).
    RedispatchFarBehind,
    /// After a crash, only the messages in a client's window count as possibly sent (P13).
    BoundPossiblySent,
    /// A queue that drops a QoS 2 message in flight still releases its packet ID (P2).
    ReleaseDroppedQos2,
    /// An owner sends only those QoS 2 messages that a full queue can no longer drop (P2).
    SendOnlySparedQos2,
    /// A retained will is not replaced by a message of its own connection (P9).
    WillIsNewest,
    /// A connection that has ended waits until its routed messages are accepted (P9).
    AwaitRoutedMessages,
    /// A persistent session's QoS 2 message waits until its earlier SUBSCRIBE is in effect (P9).
    SubscribeBeforeQos2,
    /// Live messages wait behind the retained messages of a new subscription (P5).
    RetainedBeforeLive,
    /// A reader cannot resume in a later stream with the same name (P17).
    RejectForeignStreamIds,
    /// A reader that resumes by ID gets the very next message (P17).
    ResumeStreamExactly,
    /// Each message of a stream is checked against the ACL of its reader (P11).
    AuthorizeStreamMessages,
    /// A queued filter stays queued when it is subscribed again with QoS 0.
    KeepQueuing,
    /// The mailbox delivers a filter's messages until every node routes them to the queue.
    SwitchAfterRoute,
    /// The mailbox also delivers what was still in a lane by then.
    FlushLanes,
    /// The queue waits while subscriptions switch to it.
    HoldQueueForSwitch,
    /// The QoS 0 subscriptions that overlap a queued filter move to the queue before that filter is removed.
    QueueOverlapping,
    /// The mailbox skips a message that another subscription of the session queues.
    SkipQueuedCopies,
    /// A retained QoS 0 message waits for the older values of its topic in the queue.
    RetainedAfterQueue,
    /// A queued retained message waits for the previous value of its topic in a lane.
    ValueAfterLanes,
    /// What the queue waits for passes the values of other topics that wait in the mailbox, and does not release them.
    PassWaitingValues,
    /// A resumed session gets its backlog before the contents of its mailbox.
    BacklogFirst,
    /// A queued message waits for an older one of its topic in the mailbox.
    OlderValueFirst,
    /// A retained QoS 0 message is routed after its publisher's earlier values of the topic are queued.
    RouteValuesInOrder,
    /// A persistent session gets a SUBACK before the messages that match it.
    SubackFirst,
    /// A planned stop lets the open QoS 2 exchanges of a persistent session finish.
    FinishQos2OnDrain,
}

impl Rule {
    /// All rules.
    pub const ALL: [Self; 89] = [
        Self::AcknowledgeWhenSafe,
        Self::ApplyOnce,
        Self::OneOwner,
        Self::RouteBarrier,
        Self::WillOnce,
        Self::SettleBeforeAnother,
        Self::PickOnce,
        Self::LastPacketCounts,
        Self::JudgeAnew,
        Self::OwnedByUser,
        Self::Watermark,
        Self::KeepOrphanedJournals,
        Self::SyncProgress,
        Self::LaterIncarnation,
        Self::Divergence,
        Self::MissingMessage,
        Self::SendCompleteSnapshots,
        Self::Scrub,
        Self::RebuildNeedsMajority,
        Self::Affinity,
        Self::Rebalance,
        Self::RoomsBeforeEvents,
        Self::ReportLostClients,
        Self::BarrierCoversAllNodes,
        Self::CountEqualRoutes,
        Self::FreshLookup,
        Self::RetryRefusedLookup,
        Self::RedispatchInAnyOrder,
        Self::ObservedSilence,
        Self::SkipOnlyExpired,
        Self::ApplyResumeBeforeLease,
        Self::RecordDeferredKick,
        Self::KickBeforeResume,
        Self::SuspendBrokenLink,
        Self::YieldWithoutLease,
        Self::AuthorizeWithLease,
        Self::RouteWithLease,
        Self::DiscardSupersededInput,
        Self::CompleteReplay,
        Self::TimersNeedLease,
        Self::DelayElections,
        Self::HeartbeatsBypassDisk,
        Self::StopCallsToUnreachable,
        Self::TestSuccessorDisk,
        Self::YieldWhenUnreachable,
        Self::SuspendObstacle,
        Self::YieldAsObstacle,
        Self::FeedOutgoingReplica,
        Self::ElectIncomingReplica,
        Self::TransferToLiveVoter,
        Self::ProbeProvesLife,
        Self::AwaitSlowCommit,
        Self::LastConnectWins,
        Self::LearnSuspensionFromProbes,
        Self::RefuseStaleClaim,
        Self::IgnoreAbandonedQos2,
        Self::HoldBehindOutbox,
        Self::PinRoute,
        Self::ConfirmQos0Will,
        Self::StoreBeforeComplete,
        Self::FenceDeadIncarnation,
        Self::FenceSlowTakeover,
        Self::ProveSoleSender,
        Self::PassStalledOutbox,
        Self::RedispatchFarBehind,
        Self::BoundPossiblySent,
        Self::ReleaseDroppedQos2,
        Self::SendOnlySparedQos2,
        Self::WillIsNewest,
        Self::AwaitRoutedMessages,
        Self::SubscribeBeforeQos2,
        Self::RetainedBeforeLive,
        Self::RejectForeignStreamIds,
        Self::ResumeStreamExactly,
        Self::AuthorizeStreamMessages,
        Self::KeepQueuing,
        Self::SwitchAfterRoute,
        Self::FlushLanes,
        Self::HoldQueueForSwitch,
        Self::QueueOverlapping,
        Self::SkipQueuedCopies,
        Self::RetainedAfterQueue,
        Self::ValueAfterLanes,
        Self::PassWaitingValues,
        Self::BacklogFirst,
        Self::OlderValueFirst,
        Self::RouteValuesInOrder,
        Self::SubackFirst,
        Self::FinishQos2OnDrain,
    ];

    /// Returns the rule with this name, as [`Debug`](std::fmt::Debug) writes it.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|rule| format!("{rule:?}") == name)
    }
}

static BROKEN: [AtomicBool; 256] = [const { AtomicBool::new(false) }; 256];

/// Disables a rule for the whole process.
pub fn break_rule(rule: Rule) {
    BROKEN[rule as usize].store(true, Ordering::Relaxed);
}

/// Returns whether a rule is disabled.
#[must_use]
pub fn is_broken(rule: Rule) -> bool {
    BROKEN[rule as usize].load(Ordering::Relaxed)
}

static ROUTE_HASH_MASK: AtomicU64 = AtomicU64::new(u64::MAX);

/// Keeps only the bits of `mask` in the hashes of routes, for the whole process. This is no bug: the broker must keep its
/// guarantees however many filters collide.
pub fn shorten_route_hashes(mask: u64) {
    ROUTE_HASH_MASK.store(mask, Ordering::Relaxed);
}

/// Returns the bits that the hashes of routes keep.
#[must_use]
pub fn route_hash_mask() -> u64 {
    ROUTE_HASH_MASK.load(Ordering::Relaxed)
}
