//! The control plane: cluster membership, leases, feature levels, shard placement and routes.
//!
//! This state is replicated by the control group, a Raft group that every node is a member of. The crate handles no
//! messages. Start at [`NodeContext`], the context that all components share. A node bootstraps or joins through [`Bootstrap`],
//! and proposes through [`ProposalRouter`].

mod access;
mod admission;
mod barrier;
mod bootstrap;
mod clock;
mod cluster_settings;
mod connectors;
mod context;
mod credentials;
mod decommission;
mod down_nodes;
mod failure_detector;
mod groups;
mod heartbeat;
mod heartbeat_table;
mod joining;
mod leadership;
mod lease;
mod lease_grantor;
mod lease_stream;
mod levels;
mod members;
mod membership;
mod moving;
mod node_info;
mod observed_clock;
mod opening;
mod placement;
mod proposal_router;
mod quorum_health;
mod raft_calls;
mod rebuilding;
mod redundancy;
mod rejoin;
mod replica_balance;
mod rollback;
mod route_rounds;
mod route_watermarks;
mod routes;
mod safe_to_stop;
mod symptoms;
mod view;
mod volume;
mod zone_loss;
mod zones;

pub use access::{AccessError, ChangeAccess, change_access};
pub use admission::Admission;
pub use barrier::Barrier;
pub use bootstrap::{Bootstrap, BootstrapConfig};
pub use clock::{Clock, WallClock, until_next};
pub use cluster_settings::{ReplicasError, persist_level, set_replicas};
pub use connectors::{ConnectorRefusal, change_connector};
pub use context::NodeContext;
pub use credentials::{CredentialsError, change_credentials};
pub use decommission::{LeaveError, await_departure, decommission};
pub use groups::{CONTROL, Groups, ProposalError, control_request, group_of, shard_of_group};
pub use heartbeat::{GrantTargets, LeaseRenewer};
pub use heartbeat_table::HeartbeatTable;
pub use leadership::{
    is_reliable_successor, step_down, yield_while_damaged, yield_while_draining, yield_while_full,
    yield_without_lease,
};
pub use lease::{Lease, LeaseConfig};
pub use lease_grantor::LeaseGrantor;
pub use lease_stream::serve_lease_stream;
pub use levels::{FeatureGate, LevelError, blocking_nodes, check, describe_outdated};
pub use members::reconcile_members;
pub use membership::{Membership, encode_record, load};
pub use moving::move_shard;
pub use node_info::{Addresses, NodeInfoSource};
pub use opening::{GroupOpener, InitialRole, LivenessLog};
pub use placement::shard_of;
pub use proposal_router::ProposalRouter;
pub use quorum_health::{QuorumHealth, quorum_health};
pub use raft_calls::RaftTransport;
pub use rebuilding::{Rebuild, RebuildError, RebuildRequest, request_rebuild};
pub use redundancy::{is_replacing, under_replicated_shards};
pub use rejoin::rejoin_when_fenced;
pub use rollback::RollbackDetector;
pub use route_rounds::RoundQueue;
pub use route_watermarks::RouteWatermarks;
pub use routes::{RouteClient, RoutePermit, RoutePublisher, RouteQueue, Routed, chunk_len};
pub use safe_to_stop::wait_safe_to_stop;
pub use symptoms::{Pause, SymptomMonitor, Symptoms};
pub use view::{ControlReplica, ControlView, OnControl, can_take_over};
pub use volume::Volume;
pub use zone_loss::{ZoneLoss, zone_losses};
