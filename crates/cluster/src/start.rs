//! Startup of the cluster layer: constructs the components layer by layer and spawns their tasks.
//!
//! Start at [`Cluster::start`].

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use zwerm_control::{
    Addresses, Admission, Barrier, Bootstrap, BootstrapConfig, Clock, ControlReplica, ControlView,
    FeatureGate, GrantTargets, GroupOpener, Groups, HeartbeatTable, Lease, LeaseGrantor, LeaseRenewer,
    LivenessLog, Membership, NodeContext, NodeInfoSource, ProposalRouter, RaftTransport, Rebuild,
    RollbackDetector, RouteClient, RoutePublisher, RouteWatermarks, SymptomMonitor, Symptoms, Volume,
    await_departure, check, load, persist_level, reconcile_members, rejoin_when_fenced, until_next,
    yield_while_damaged, yield_while_draining, yield_while_full, yield_without_lease,
};
use zwerm_lanes::{InDoubtDeliveries, InDoubtResolver, Inbound, InboundState, LaneBarrier, Lanes};
use zwerm_peers::{CallerCheck, Dial, Incoming, LocalNode, Peers, serve};
use zwerm_raft::{Health, Host};
use zwerm_runtime::{MemoryShare, Tasks, Watchdog};
use zwerm_shards::{
    Auditor, Batches, Exclusives, LeaderTasks, LocalRetained, LookupServer, OutboxMessage, QueueServer,
    Queues, ReadIndex, ReadIndexClient, RemoteQueues, ReplicaOpener, ReplicaReconciler, Replicas, Retained,
    RoutedShards, Shards, Takeovers,
};
use zwerm_state_machine::Control;
use zwerm_state_machine::level::level_from_wire;
use zwerm_store::Stores;

use crate::backup::{BackupCoordinator, BackupServer};
use crate::cluster::{BrokerCallbacks, Cluster, ClusterParts};
use crate::config::{Config, RaftConfig};
use crate::data::ClusterData;
use crate::error::StartError;
use crate::inspections::Inspections;
use crate::relays::Relays;
use crate::scrub::Scrub;
use crate::service::{ControlCalls, LaneCalls, Service, ShardCalls};

/// The maximum number of outbox messages queued for the broker.
const OUTBOX_CAPACITY: usize = 1_024;

impl Cluster {
    /// Starts the cluster layer from the state on the volume, or begins bootstrapping or joining. It does not wait for
    /// a quorum. The receiver yields the outbox messages of the shards that this node leads.
    ///
    /// # Errors
    /// Fails if the volume cannot be read, its feature level is unsupported, or Raft does not start.
    pub async fn start(
        mut config: Config,
        stores: Stores,
        dial: Arc<dyn Dial>,
        incoming: Incoming,
        local: Arc<dyn BrokerCallbacks>,
    ) -> Result<(Self, mpsc::Receiver<OutboxMessage>), StartError> {
        let known = load(stores.state.as_ref())?;
        if let Some(formation) = &known {
            check(config.levels, level_from_wire(formation.level))?;
        }
        config.raft.watchdog = Watchdog::default();
        let health = Health::default();
        let stores = health.observe(stores);
        let base = BaseServices::new(&config, stores.clone(), health, dial).await?;
        if let Some(formation) = known {
            base.membership.adopt(formation);
        }
        let control_plane = base.control_plane(&config);
        let forwarding = base.forwarding(&config, Arc::<dyn BrokerCallbacks>::clone(&local));
        let shard_services = base.shard_services(&config, &control_plane, &local);
        let (outbox, messages) = mpsc::channel(OUTBOX_CAPACITY);
        base.spawn_control_tasks(&config, &control_plane, &local);
        let relays = Arc::new(Relays::new(base.ctx.clone(), base.peers.clone()));
        let inspections = Arc::new(Inspections::new(base.peers.clone()));
        let backups =
            base.serve(incoming, &relays, &inspections, &control_plane, &forwarding, &shard_services);
        let replica = base.control_replica(&control_plane, &forwarding.lanes, local);
        base.spawn_replicas(&config, &control_plane, replica, &shard_services, outbox);
        let scrub = base.scrub(&config, stores, &shard_services);
        let traffic = base.peers.traffic();
        let BaseServices { ctx, tasks, membership, groups, proposals, broken, leaving, health, .. } = base;
        let ShardServices { shards, replicas, takeovers, exclusives, queues, retained, routed, .. } =
            shard_services;
        let data = ClusterData {
            own: Arc::clone(&ctx.own),
            control: Arc::clone(&ctx.control),
            lease: Arc::clone(&control_plane.lease),
            shards: Arc::clone(&shards),
            replicas: Arc::clone(&replicas),
            takeovers,
            queues,
            retained: Arc::new(retained),
            clock: Arc::clone(&ctx.clock),
            membership: Arc::clone(&membership),
            proposals: Arc::clone(&proposals),
            tasks: tasks.clone(),
        };
        let cluster = Self(Arc::new(ClusterParts {
            own: Arc::clone(&ctx.own),
            control: Arc::clone(&ctx.control),
            lease: control_plane.lease,
            routes: control_plane.routes,
            lanes: forwarding.lanes,
            lane_barrier: forwarding.barrier,
            in_doubt: forwarding.in_doubt,
            shards,
            replicas,
            exclusives,
            data,
            routed,
            relays,
            inspections,
            traffic,
            ctx,
            health,
            scrub,
            symptoms: control_plane.symptoms,
            rebuild: control_plane.rebuild,
            has_shards: AtomicBool::new(false),
            membership,
            bootstrap: control_plane.bootstrap,
            groups,
            proposals,
            inbound: forwarding.inbound,
            backups,
            feature_gate: control_plane.feature_gate,
            heartbeat: config.raft.heartbeat,
            tasks,
            watchdog: config.raft.watchdog.clone(),
            leaving,
            broken,
        }));
        Ok((cluster, messages))
    }
}

/// Runs an essential task that is no longer needed once the node leaves.
async fn until_leaving(leaving: CancellationToken, task: impl Future<Output = ()>) {
    if leaving.run_until_cancelled(task).await.is_none() {
        std::future::pending().await
    }
}

/// The base services that all other components depend on.
struct BaseServices {
    ctx: NodeContext,
    tasks: Tasks,
    volume: Volume,
    health: Health,
    rollbacks: Arc<RollbackDetector>,
    peers: Peers,
    cluster_id: Arc<OnceLock<String>>,
    membership: Arc<Membership>,
    heartbeats: Arc<HeartbeatTable>,
    groups: Arc<Groups>,
    proposals: Arc<ProposalRouter>,
    broken: CancellationToken,
    leaving: CancellationToken,
}

/// The components for membership, leases and routes.
struct ControlPlane {
    feature_gate: FeatureGate,
    node_info: Arc<NodeInfoSource>,
    bootstrap: Arc<Bootstrap>,
    admission: Arc<Admission>,
    rebuild: Arc<Rebuild>,
    grantor: Arc<LeaseGrantor>,
    lease: Arc<Lease>,
    symptoms: Arc<Symptoms>,
    watermarks: Arc<RouteWatermarks>,
    routes: RouteClient,
    barrier: Barrier,
}

/// The components that forward messages to and from other nodes.
struct Forwarding {
    callbacks: Arc<dyn Inbound>,
    inbound: Arc<InboundState>,
    lanes: Arc<Lanes>,
    barrier: LaneBarrier,
    in_doubt: Arc<InDoubtDeliveries>,
}

/// The components for replicated client state.
struct ShardServices {
    shards: Arc<Shards>,
    replicas: Arc<Replicas>,
    takeovers: Arc<Takeovers>,
    exclusives: Arc<Exclusives>,
    queues: Arc<Queues>,
    read_index: Arc<ReadIndex>,
    auditor: Arc<Auditor>,
    local_retained: Arc<LocalRetained>,
    lookups: Arc<LookupServer>,
    retained: Retained,
    routed: RoutedShards,
}

impl BaseServices {
    async fn new(
        config: &Config,
        stores: Stores,
        health: Health,
        dial: Arc<dyn Dial>,
    ) -> Result<Self, StartError> {
        let own = Arc::new(LocalNode::new(config.id, config.name.clone(), config.start));
        let clock = Arc::new(Clock::new(Arc::clone(&config.clock)));
        let ctx = NodeContext { own, control: Arc::<ControlView>::default(), clock };
        let cluster_id: Arc<OnceLock<String>> = Arc::default();
        let peers = Peers::new(config.id, config.levels.newest, Arc::clone(&cluster_id), dial)
            .with_payload_cache(config.memory.share(MemoryShare::Payloads));
        let first_heartbeat = until_next(config.raft.heartbeat, (config.clock)());
        let raft = RaftConfig { first_heartbeat, health: health.clone(), ..config.raft.clone() };
        let rollbacks = Arc::new(RollbackDetector::new(Arc::clone(&stores.log), health.clone()));
        let network =
            Arc::new(RaftTransport::new(peers.clone(), Arc::clone(&ctx.control), Arc::clone(&rollbacks)));
        let host = Host::start(config.id, raft, stores.clone(), network).await?;
        let disk_work = config.raft.disk_work.clone();
        let max_unwritten_bytes = config.max_unwritten_bytes;
        let volume = Volume { engine: stores.state, disk_work, max_unwritten_bytes };
        let id = Arc::clone(&cluster_id);
        let membership = Membership::new(ctx.clone(), config.levels, peers.clone(), volume.clone(), id);
        let membership = Arc::new(membership);
        let heartbeats = Arc::<HeartbeatTable>::default();
        let newest = config.levels.newest;
        let poll_interval = config.lease.ttl;
        let (groups, rounds) = Groups::new(ctx.clone(), host, newest, Arc::clone(&heartbeats), poll_interval);
        let groups = Arc::new(groups);
        let member = Arc::clone(&membership);
        let led = Arc::clone(&groups);
        let proposals = Arc::new(ProposalRouter::new(ctx.clone(), member, led, peers.clone()));
        let tasks = Tasks::new(config.raft.watchdog.clone());
        let broken = CancellationToken::new();
        let leaving = CancellationToken::new();
        let led = Arc::clone(&groups);
        tasks.spawn_essential("route rounds", async move { led.run_route_rounds(rounds).await });
        Ok(Self {
            ctx,
            tasks,
            volume,
            health,
            rollbacks,
            peers,
            cluster_id,
            membership,
            heartbeats,
            groups,
            proposals,
            broken,
            leaving,
        })
    }

    fn control_plane(&self, config: &Config) -> ControlPlane {
        let Self { ctx, tasks, peers, membership, heartbeats, groups, proposals, .. } = self;
        let feature_gate = FeatureGate::new(config.levels, self.broken.clone());
        let addresses = Addresses {
            cluster: config.cluster_addr.clone(),
            mqtt: config.mqtt_addr.clone(),
            http: config.http_addr.clone(),
            zone: config.zone.clone(),
        };
        let node_info =
            Arc::new(NodeInfoSource::new(ctx.clone(), Arc::clone(membership), addresses, config.levels));
        let bootstrap_config = BootstrapConfig {
            peers: config.peers.clone(),
            nodes: config.bootstrap_expect,
            shards: config.shards,
            replicas: config.replicas,
        };
        let bootstrap = Arc::new(Bootstrap::new(
            ctx.clone(),
            Arc::clone(&node_info),
            Arc::clone(membership),
            peers.clone(),
            Arc::clone(&self.rollbacks),
            feature_gate.clone(),
            bootstrap_config,
        ));
        let member = Arc::clone(membership);
        let led = Arc::clone(groups);
        let admission =
            Arc::new(Admission::new(ctx.clone(), member, led, peers.clone(), Arc::clone(&bootstrap)));
        let rebuild = Arc::new(Rebuild::new(
            ctx.clone(),
            Arc::clone(&node_info),
            Arc::clone(&admission),
            self.health.clone(),
        ));
        let led = Arc::clone(groups);
        let reported = Arc::clone(heartbeats);
        let grantor =
            Arc::new(LeaseGrantor::new(ctx.clone(), Arc::clone(membership), led, reported, config.lease));
        let (routes, route_queue) = RouteClient::new(Arc::clone(&ctx.own));
        let publisher = RoutePublisher::new(ctx.clone(), Arc::clone(proposals), config.lease.interval);
        let control = Arc::clone(&ctx.control);
        tasks.spawn_essential("route publisher", async move {
            control.upgraded().await;
            publisher.run(route_queue).await
        });
        let barrier = Barrier::new(Arc::clone(&ctx.control));
        let lease = Arc::default();
        let symptoms = Arc::new(Symptoms::new(groups.host.clone(), config.lease));
        let monitor =
            SymptomMonitor::new(ctx.clone(), peers.clone(), Arc::clone(&lease), Arc::clone(&symptoms));
        tasks.spawn_essential("symptom monitor", monitor.run());
        let watermarks = Arc::default();
        ControlPlane {
            feature_gate,
            node_info,
            bootstrap,
            admission,
            rebuild,
            grantor,
            lease,
            symptoms,
            watermarks,
            routes,
            barrier,
        }
    }

    fn forwarding(&self, config: &Config, callbacks: Arc<dyn Inbound>) -> Forwarding {
        let Self { ctx, tasks, peers, .. } = self;
        let in_doubt = Arc::<InDoubtDeliveries>::default();
        let lanes = Lanes::new(ctx, config.lanes, Arc::clone(&in_doubt), peers.clone(), tasks.clone());
        let lanes = Arc::new(lanes);
        let inbound = Arc::new(InboundState::new(config.memory.clone()));
        let to = Arc::clone(&lanes);
        let back = Arc::clone(&callbacks);
        let resolver = InDoubtResolver::new(ctx.clone(), peers.clone(), to, Arc::clone(&in_doubt), back);
        tasks.spawn_essential("resolver of deliveries in doubt", async move { resolver.run().await });
        let barrier = LaneBarrier::start(ctx.clone(), peers.clone(), tasks);
        Forwarding { callbacks, inbound, lanes, barrier, in_doubt }
    }

    fn shard_services(
        &self,
        config: &Config,
        control_plane: &ControlPlane,
        local: &Arc<dyn BrokerCallbacks>,
    ) -> ShardServices {
        let Self { ctx, tasks, peers, membership, groups, proposals, .. } = self;
        let member = || Arc::clone(membership);
        let shards = Arc::new(Shards::new(ctx.clone(), member(), config.memory.clone()));
        let replicas = Arc::new(Replicas::new(ctx.clone(), Arc::clone(groups)));
        let clone_replicas = || Arc::clone(&replicas);
        let connections = Arc::<dyn BrokerCallbacks>::clone(local);
        let takeovers = Arc::new(Takeovers::new(
            ctx.clone(),
            peers.clone(),
            Arc::clone(proposals),
            tasks.clone(),
            connections,
        ));
        let shard_handles = Arc::clone(&shards);
        let led = Arc::clone(groups);
        let ending = Arc::clone(&takeovers);
        let exclusives = Arc::new(Exclusives::new(member(), shard_handles, clone_replicas(), led, ending));
        let remote = Arc::new(RemoteQueues::new(
            ctx.clone(),
            clone_replicas(),
            peers.clone(),
            tasks.clone(),
            config.memory.clone(),
        ));
        let queues = Arc::new(Queues::new(member(), clone_replicas(), tasks.clone(), remote));
        let (read_index_client, mut waiting) = ReadIndexClient::new(clone_replicas());
        let read_index = Arc::new(ReadIndex::new(
            Arc::clone(&ctx.own),
            Arc::clone(groups),
            clone_replicas(),
            peers.clone(),
        ));
        let auditor = Arc::new(Auditor::new(ctx.clone(), Arc::clone(&read_index), self.health.clone()));
        let asking = Arc::clone(&read_index);
        let sweeping = Arc::clone(&exclusives);
        tasks.spawn_essential("read index", async move { asking.run(&mut waiting).await });
        tasks.spawn_essential(
            "sweeper of exclusive subscriptions",
            async move { sweeping.run_sweeper().await },
        );
        let local_retained = Arc::new(LocalRetained::new(ctx.clone(), Arc::clone(groups), clone_replicas()));
        let lookups = Arc::new(LookupServer::new(ctx.clone(), Arc::clone(groups), clone_replicas()));
        let retained = Retained::start(
            member(),
            Arc::clone(&ctx.control),
            Arc::clone(proposals),
            peers.clone(),
            Arc::clone(&local_retained),
            Arc::clone(&lookups),
            read_index_client,
            tasks,
        );
        let control = Arc::clone(&ctx.control);
        let watermarks = Arc::clone(&control_plane.watermarks);
        let routed = RoutedShards::new(control, watermarks, control_plane.barrier.clone(), tasks.clone());
        ShardServices {
            shards,
            replicas,
            takeovers,
            exclusives,
            queues,
            read_index,
            auditor,
            local_retained,
            lookups,
            retained,
            routed,
        }
    }

    /// Spawns the tasks that establish and maintain this node's membership.
    fn spawn_control_tasks(
        &self,
        config: &Config,
        control_plane: &ControlPlane,
        local: &Arc<dyn BrokerCallbacks>,
    ) {
        let Self { ctx, tasks, peers, membership, groups, leaving, .. } = self;
        let targets = GrantTargets {
            lease: Arc::clone(&control_plane.lease),
            watermarks: Arc::clone(&control_plane.watermarks),
            barrier: control_plane.barrier.clone(),
        };
        let node_info = Arc::clone(&control_plane.node_info);
        let heartbeat = LeaseRenewer::new(
            ctx.clone(),
            node_info,
            Arc::clone(&control_plane.symptoms),
            Arc::clone(groups),
            peers.clone(),
            Arc::clone(&control_plane.grantor),
            targets,
        );
        tasks.spawn_essential(
            "lease renewal",
            until_leaving(leaving.clone(), async move { heartbeat.run().await }),
        );
        let rejoining = ctx.clone();
        let local = Arc::clone(local);
        let health = self.health.clone();
        let rejoin = async move { rejoin_when_fenced(&rejoining, &health, || local.fenced()).await };
        tasks.spawn_essential("rejoining", until_leaving(leaving.clone(), rejoin));
        let bootstrap = Arc::clone(&control_plane.bootstrap);
        let grantor = Arc::clone(&control_plane.grantor);
        tasks.spawn("bootstrap", async move { bootstrap.run().await });
        let granting = async move { grantor.run().await };
        zwerm_sabotage::test_hook! {
            let granting = zwerm_sabotage::crash::inject_into("lease grantor", granting, tokio::time::sleep);
        }
        tasks.spawn_essential("lease grantor", granting);
        let reconciling = ctx.clone();
        let led = Arc::clone(groups);
        let every = config.lease.interval / 2;
        let replace_after = config.replace_after;
        tasks.spawn_essential("member reconciler", async move {
            reconcile_members(&reconciling, &led, every, replace_after).await
        });
        let gone = ctx.clone();
        let led = Arc::clone(groups);
        let departed = control_plane.bootstrap.departed().clone();
        tasks.spawn("departure", async move {
            if await_departure(&gone, &led).await {
                departed.cancel();
            }
        });
        let control = Arc::clone(&ctx.control);
        let member = Arc::clone(membership);
        tasks.spawn_essential("feature level writer", async move { persist_level(&control, &member).await });
        let draining = ctx.clone();
        let led = Arc::clone(groups);
        tasks.spawn_essential("yielding while draining", async move {
            yield_while_draining(&draining, &led).await
        });
        let damaged = ctx.clone();
        let led = Arc::clone(groups);
        let health = self.health.clone();
        tasks.spawn_essential("yielding while damaged", async move {
            yield_while_damaged(&damaged, &led, &health).await
        });
        let full = ctx.clone();
        let led = Arc::clone(groups);
        tasks.spawn_essential("yielding while full", async move { yield_while_full(&full, &led).await });
        let faulty = ctx.clone();
        let led = Arc::clone(groups);
        let lease = Arc::clone(&control_plane.lease);
        let symptoms = Arc::clone(&control_plane.symptoms);
        tasks.spawn_essential("yielding without a lease", async move {
            yield_without_lease(&faulty, &led, &lease, &symptoms).await
        });
        let rebuild = Arc::clone(&control_plane.rebuild);
        tasks.spawn("rebuild", async move { rebuild.run().await });
    }

    /// Starts the storage scrub.
    fn scrub(&self, config: &Config, stores: Stores, shard_services: &ShardServices) -> Arc<Scrub> {
        let replicas = Arc::clone(&shard_services.replicas);
        let auditor = Arc::clone(&shard_services.auditor);
        let scrub = Arc::new(Scrub::new(
            self.ctx.clone(),
            config.scrub,
            stores,
            self.volume.disk_work.clone(),
            replicas,
            auditor,
        ));
        let running = Arc::clone(&scrub);
        let groups = Arc::clone(&self.groups);
        self.tasks.spawn_essential("scrub", async move {
            // While the control log is replayed, a node that joined later seems to have no replicas. It would pass the
            // first scrub, and report ready, before it has opened them.
            groups.control().await;
            running.run().await;
        });
        scrub
    }

    /// Starts the gRPC server for other nodes.
    fn serve(
        &self,
        incoming: Incoming,
        relays: &Arc<Relays>,
        inspections: &Arc<Inspections>,
        control_plane: &ControlPlane,
        forwarding: &Forwarding,
        shard_services: &ShardServices,
    ) -> BackupCoordinator {
        let Self { ctx, tasks, peers, membership, groups, proposals, .. } = self;
        let member = || Arc::clone(membership);
        let clone_replicas = || Arc::clone(&shard_services.replicas);
        let bootstrap = || Arc::clone(&control_plane.bootstrap);
        let led = || Arc::clone(groups);
        let shard_handles = Arc::clone(&shard_services.shards);
        let server = Arc::new(BackupServer::new(
            ctx.clone(),
            led(),
            self.volume.clone(),
            clone_replicas(),
            shard_handles,
            tasks.clone(),
        ));
        let lease = Arc::clone(&control_plane.lease);
        let payloads = Arc::clone(self.peers.payloads());
        tasks.spawn_essential("payload cache", async move { payloads.expire().await });
        let service = Service {
            payloads: Arc::clone(self.peers.payloads()),
            callers: CallerCheck::new(ctx.own.id, Arc::clone(&self.cluster_id)),
            control: ControlCalls {
                view: Arc::clone(&self.ctx.control),
                node_info: Arc::clone(&control_plane.node_info),
                membership: member(),
                bootstrap: bootstrap(),
                admission: Arc::clone(&control_plane.admission),
                rollbacks: Arc::clone(&self.rollbacks),
                groups: led(),
                grantor: Arc::clone(&control_plane.grantor),
                lease: Arc::clone(&lease),
                symptoms: Arc::clone(&control_plane.symptoms),
            },
            lanes: LaneCalls {
                ctx: ctx.clone(),
                inbound: Arc::clone(&forwarding.inbound),
                callbacks: Arc::clone(&forwarding.callbacks),
                outbound: Arc::clone(&forwarding.lanes),
            },
            shards: ShardCalls {
                read_index: Arc::clone(&shard_services.read_index),
                retained: Arc::clone(&shard_services.local_retained),
                lookups: Arc::clone(&shard_services.lookups),
                queues: Arc::new(QueueServer::new(led(), clone_replicas(), lease, tasks.clone())),
                takeovers: Arc::clone(&shard_services.takeovers),
                backups: Arc::clone(&server),
                tasks: tasks.clone(),
            },
            relays: Arc::clone(relays),
            inspections: Arc::clone(inspections),
        };
        tasks.spawn_service("peer server", serve(service, incoming, peers.traffic(), tasks.stopping()));
        BackupCoordinator::new(ctx.clone(), member(), Arc::clone(proposals), peers.clone(), server)
    }

    /// Spawns the task that opens the Raft groups once this node belongs to a cluster.
    fn spawn_replicas(
        &self,
        config: &Config,
        control_plane: &ControlPlane,
        replica: ControlReplica,
        shard_services: &ShardServices,
        outbox: mpsc::Sender<OutboxMessage>,
    ) {
        let Self { ctx, tasks, volume, membership, groups, proposals, broken, .. } = self;
        let ShardServices { shards, replicas, takeovers, .. } = shard_services;
        let own = || Arc::clone(&ctx.own);
        let shard_handles = || Arc::clone(shards);
        let proposal_queues = || Arc::clone(proposals);
        let batches = Batches::new(
            ctx.clone(),
            proposal_queues(),
            shard_handles(),
            Arc::clone(takeovers),
            tasks.clone(),
            config.commit_interval,
        );
        let group_opener = GroupOpener::new(own(), Arc::clone(groups), tasks.clone(), broken.clone());
        let leader_tasks = LeaderTasks::new(
            ctx.clone(),
            proposal_queues(),
            Arc::clone(&shard_services.auditor),
            outbox,
            tasks.clone(),
            config.raft.heartbeat,
            config.lease.interval,
            config.session_expiry_maximum,
        );
        let feature_gate = control_plane.feature_gate.clone();
        let opener = ReplicaOpener::new(
            group_opener.clone(),
            volume.clone(),
            feature_gate,
            shard_handles(),
            leader_tasks,
        );
        let reconciler = ReplicaReconciler::new(
            ctx.clone(),
            Arc::clone(groups),
            volume.clone(),
            Arc::clone(replicas),
            opener,
            broken.clone(),
        );
        let member = Arc::clone(membership);
        let bootstrap = Arc::clone(&control_plane.bootstrap);
        let control = Arc::clone(&ctx.control);
        tasks.spawn_essential("replica reconciler", async move {
            let formation = member.formed().await;
            batches.start(formation.shards);
            bootstrap.greeted().await;
            group_opener.open_control(formation, replica).await;
            control.upgraded().await;
            reconciler.run().await;
        });
    }

    /// Builds the control group's state machine, with the callbacks that run on each new state.
    fn control_replica(
        &self,
        control_plane: &ControlPlane,
        lanes: &Arc<Lanes>,
        local: Arc<dyn BrokerCallbacks>,
    ) -> ControlReplica {
        let lanes = Arc::clone(lanes);
        let peers = self.peers.clone();
        let before = move |control: &Control, _| {
            control.nodes().for_each(|node| peers.learn(node.id, node.incarnation, &node.cluster_addr));
            lanes.reconcile(control);
        };
        let own = Arc::clone(&self.ctx.own);
        let lease = Arc::clone(&control_plane.lease);
        let known = LivenessLog::default();
        let watermarks = Arc::clone(&control_plane.watermarks);
        let after = move |control: &Control, index| {
            known.follow(control, &own);
            watermarks.follow(control, index);
            lease.follow(control, &own, |kick| local.kick(&kick.client_id, kick.epoch));
        };
        let view = Arc::clone(&self.ctx.control);
        ControlReplica::new(control_plane.feature_gate.clone(), view, Box::new(before), Box::new(after))
    }
}
