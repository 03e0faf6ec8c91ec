//! Counts the calls and writes that connecting clients cost nine nodes.
//!
//! Unlike the other tests, these have a paused clock and simulated syncs, so their counts and times do not depend on
//! the machine.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};
use zwerm_cluster::{Cluster, Config, GroupId, LeaseConfig, NodeId, RaftConfig, Role};
use zwerm_raft::DiskWork;
use zwerm_state_machine::records::{Claim, Enqueue, Message, Retain, shard_command::Command};
use zwerm_store::{MemoryEngine, Stores};

use crate::recorder::{App, Recorded as _, parts};
use zwerm_fixture::{Node, World, address, config, soon};

const NODES: u64 = 9;
const SYNC: Duration = Duration::from_millis(10);
/// The number of devices that join each node at a time.
const CONCURRENCY: u64 = 100;

async fn start() -> World<App> {
    let mut world = World::new(NODES);
    let began = Instant::now();
    for node in 1..=NODES {
        let config = Config {
            shards: 16,
            raft: RaftConfig { disk_work: DiskWork::Inline(Arc::new(|| SYNC)), ..RaftConfig::default() },
            lease: LeaseConfig::default(),
            clock: Arc::new(move || 1_000_000 + u64::try_from(began.elapsed().as_millis()).unwrap()),
            ..config(node, 1, NODES)
        };
        let dial = Arc::new(world.net.dialer(&address(node)));
        let incoming = world.net.listen(&address(node));
        let (callbacks, app) = parts();
        let stores = Stores::single(Arc::new(MemoryEngine::new()));
        let (cluster, outbox) = Cluster::start(config, stores, dial, incoming, callbacks).await.unwrap();
        world.nodes.insert(node, Node { app: app(&cluster, outbox), cluster });
    }
    world.ready().await;
    world
}

/// Claims a new client ID and stores a retained message, with `pause` before each step.
async fn join(cluster: &Cluster, client_id: String, pause: Duration) {
    sleep(pause).await;
    let node = cluster.own.id;
    let incarnation = cluster.own.incarnation();
    let claim = Claim { client_id: client_id.clone(), node, incarnation, ..Claim::default() };
    let claimed = cluster.shards.claim(claim).await.unwrap();
    assert_eq!(claimed.previous, None, "the claim of {client_id} took effect twice");
    sleep(pause).await;
    let topic = format!("status/{client_id}");
    let shard = cluster.shards.client(cluster.shard_of(&topic).unwrap()).unwrap();
    let message = Message { topic, publisher: client_id, payload: "online".into(), ..Message::default() };
    shard.submit(Command::Retain(Retain { message: Some(message), ..Retain::default() })).await.unwrap();
}

/// Lets `CONCURRENCY` devices at a time join each node, `rounds` times. After the first round, they are out of step.
async fn storm(clusters: &[Cluster], name: &str, rounds: u64) {
    let devices = |cluster: Cluster, name: String, slot: u64| async move {
        for round in 0..rounds {
            let pause = Duration::from_millis(round * (slot * 37 + cluster.own.id * 11) % 61);
            join(&cluster, format!("{name}-{}-{slot}-{round}", cluster.own.id), pause).await;
        }
    };
    let slots = clusters.iter().flat_map(|cluster| (0..CONCURRENCY).map(move |slot| (cluster, slot)));
    let tasks = slots.map(|(cluster, slot)| tokio::spawn(devices(cluster.clone(), name.to_owned(), slot)));
    soon("all devices join", join_all(tasks)).await.into_iter().for_each(Result::unwrap);
}

/// Returns the Raft calls, all calls, and the writes of these nodes.
fn counts(clusters: &[Cluster]) -> [u64; 3] {
    clusters.iter().map(|cluster| cluster.traffic.snapshot()).fold([0; 3], |[raft, calls, writes], sent| {
        let own = sent.kinds.iter().find(|kind| kind.kind == "raft").unwrap().calls;
        [raft + own, calls + sent.calls(), writes + sent.writes]
    })
}

/// Returns the mean time of 20 persistent messages that are sent one at a time.
async fn message_time(cluster: &Cluster) -> Duration {
    let began = Instant::now();
    let shard = cluster.shards.client(0).unwrap();
    for _ in 0..20 {
        let message = Some(Message { topic: "steady".to_owned(), ..Message::default() });
        shard.submit(Command::Enqueue(Enqueue { message, ..Enqueue::default() })).await.unwrap();
    }
    began.elapsed() / 20
}

#[tokio::test(start_paused = true)]
async fn a_fleet_shares_appends_and_delays_neither_messages_nor_a_failover() {
    let mut world = start().await;
    let mut clusters: Vec<Cluster> = world.nodes.values().map(|node| node.cluster.clone()).collect();
    storm(&clusters, "first", 1).await;

    let before = counts(&clusters);
    storm(&clusters, "counted", 4).await;
    let after = counts(&clusters);
    let joins = 4 * CONCURRENCY * NODES;
    let [raft, calls, writes] = [0, 1, 2].map(|index| (after[index] - before[index]) * 100 / joins);
    println!("per 100 joins: {raft} Raft calls, {calls} calls and replies, {writes} writes");
    assert!(raft <= 30 && calls <= 200 && writes <= 150, "{raft} {calls} {writes}");

    let ((), busy) = tokio::join!(storm(&clusters, "busy", 2), message_time(&clusters[0]));
    println!("a message takes {busy:?} during the storm");
    assert!(busy <= 3 * SYNC, "{busy:?}");

    let leads = |node: &NodeId| {
        let groups = world.cluster(*node).status().groups;
        groups.iter().any(|group| group.id != GroupId(0) && group.state == Role::Leader)
    };
    let victim = (1..=NODES).rev().find(leads).unwrap();
    clusters.retain(|cluster| cluster.own.id != victim);
    let kill = async {
        sleep(10 * SYNC).await;
        world.kill(victim).await;
    };
    tokio::join!(storm(&clusters, "failover", 2), kill);

    sleep(Duration::from_secs(2)).await;
    let mut times = Vec::new();
    for device in 0..21 {
        let began = Instant::now();
        join(&clusters[0], format!("alone-{device}"), Duration::ZERO).await;
        times.push(began.elapsed() / 2);
    }
    // The median ignores the few commands that wait because their shard is returning to its preferred leader.
    times.sort();
    let idle = times[times.len() / 2];
    println!("a command takes {idle:?} afterward");
    assert!(idle <= 2 * SYNC, "{idle:?}");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_node_does_not_get_each_takeover_from_every_other_node() {
    const CLIENTS: usize = 400;
    let world = start().await;
    world.recorder(1).lingers.store(true, Ordering::SeqCst);
    let incarnation = world.cluster(1).own.incarnation();
    let takeovers = &world.cluster(2).data.takeovers;
    let all = (0..CLIENTS).map(|client| takeovers.close_connection(1, incarnation, &client.to_string(), 7));
    soon("the takeovers complete", join_all(all)).await;
    let calls = world.recorder(1).kicks.lock().len();
    assert!((CLIENTS..2 * CLIENTS).contains(&calls), "{calls}");
    world.stop().await;
}

/// With a real clock, a slow machine could suspend the node first, which ends the takeovers without a call.
#[tokio::test(start_paused = true)]
async fn more_takeovers_than_permits_complete_around_a_broken_link() {
    const CLIENTS: usize = 400;
    let world = start().await;
    world.net.stall(&address(1), &address(2));
    let incarnation = world.cluster(1).own.incarnation();
    let takeovers = &world.cluster(2).data.takeovers;
    let all = (0..CLIENTS).map(|client| takeovers.close_connection(1, incarnation, &client.to_string(), 7));
    soon("the takeovers complete", join_all(all)).await;
    let kicked: BTreeSet<_> = world.recorder(1).kicks.lock().iter().cloned().collect();
    assert_eq!(kicked.len(), CLIENTS);
    world.net.heal(&address(1), &address(2));
    world.stop().await;
}
