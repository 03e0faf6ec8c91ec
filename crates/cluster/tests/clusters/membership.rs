//! Tests of scaling out, scaling in and node loss under load. No message is lost, duplicated or reordered.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use zwerm_cluster::ack::{AckWaiter, Notifier};
use zwerm_cluster::{Cluster, LeaveError, NodeId};
use zwerm_state_machine::records::{
    Acknowledge, Claim, Enqueue, Message, Placement, Subscribe, Subscription,
};

use crate::recorder::{App, Recorded as _};
use zwerm_fixture::{NodeAddress, World, soon, until};

pub type Nodes = World<App>;

/// The number of sessions in the load, enough to spread over all shards.
const SESSIONS: usize = 8;

/// A background load in which one node continuously queues and reads messages for persistent sessions.
pub struct Load {
    stop: Arc<AtomicBool>,
    read: Arc<AtomicU64>,
    sessions: Vec<tokio::task::JoinHandle<u64>>,
}

impl Load {
    pub fn start(cluster: &Cluster) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let read = Arc::<AtomicU64>::default();
        let session = |number| {
            tokio::spawn(run_session(
                cluster.clone(),
                format!("client-{number}"),
                Arc::clone(&stop),
                Arc::clone(&read),
            ))
        };
        Self { sessions: (0..SESSIONS).map(session).collect(), stop, read }
    }

    /// Waits until more than 50 further messages have been read.
    pub async fn wait_for_progress(&self) {
        let before = self.read.load(Ordering::SeqCst);
        until("messages are read", || self.read.load(Ordering::SeqCst) > before + 50).await;
    }

    /// Stops the load and returns the total number of messages.
    pub async fn finish(self) -> u64 {
        self.stop.store(true, Ordering::SeqCst);
        let mut all = 0;
        for session in self.sessions {
            all += soon("a session ends", session).await.unwrap();
        }
        all
    }
}

/// Queues, reads and acknowledges messages for one session. Panics if a message is lost, duplicated or out of order.
async fn run_session(cluster: Cluster, client_id: String, stop: Arc<AtomicBool>, all: Arc<AtomicU64>) -> u64 {
    let shard = cluster.shard_of(&client_id).unwrap();
    let claim = Claim {
        client_id: client_id.clone(),
        node: cluster.own.id,
        incarnation: cluster.own.incarnation(),
        expiry_s: 3_600,
        ..Claim::default()
    };
    let epoch = soon("a claim", cluster.shards.claim(claim)).await.unwrap().epoch;
    let subscription = Subscription { filter: client_id.clone(), qos: 1, ..Subscription::default() };
    let subscribe = Subscribe {
        client_id: client_id.clone(),
        epoch,
        subscriptions: vec![subscription],
        replay: false,
        only_keeps: false,
    };
    soon("a subscription", cluster.shards.subscribe(subscribe)).await.unwrap();
    let notifier = Notifier::new();
    let mut reader =
        cluster.data.queues.open(&client_id, zwerm_cluster::Fence::Owner(epoch), notifier.clone());
    let mut sent = 0_u64;
    let mut read = 0_u64;
    let mut position = 0;
    let waiter = AckWaiter::new(Notifier::new());
    loop {
        let ends = stop.load(Ordering::SeqCst);
        // Keep some messages in flight at all times.
        while !ends && sent < read + 16 {
            let payload = sent.to_be_bytes().to_vec().into();
            let message = Message { topic: client_id.clone(), payload, qos: 1, ..Message::default() };
            let enqueue = || Enqueue { message: Some(message), plain: true, ..Enqueue::default() };
            if cluster.shards.enqueue(shard, enqueue, || waiter.guard()).is_err() {
                soon("the queue has capacity", cluster.shards.wait_capacity(shard)).await;
                break;
            }
            sent += 1;
        }
        if ends && read == sent {
            break;
        }
        let mut taken = Vec::new();
        reader.read(position, 32, &mut taken);
        for queued in &taken {
            let number = u64::from_be_bytes(queued.message.payload.as_ref().try_into().unwrap());
            assert_eq!(number, read, "{client_id}: message lost, duplicated or out of order");
            read += 1;
            all.fetch_add(1, Ordering::SeqCst);
            position = queued.position;
        }
        if taken.is_empty() {
            soon(&format!("{client_id}: message {read} of {sent} arrives"), notifier.wait()).await;
            continue;
        }
        let done = taken.iter().map(|queued| queued.position).collect();
        let acknowledge = || Acknowledge { client_id: client_id.clone(), epoch, done, received: Vec::new() };
        cluster.shards.acknowledge(shard, acknowledge, || None).unwrap();
        // Pace the load so that it does not saturate the CPU.
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    until("all are acknowledged", || waiter.is_complete()).await;
    assert!(!waiter.has_failed(), "{client_id}: refused");
    sent
}

/// Returns the shard placement as seen by one node.
fn placement(world: &Nodes, node: NodeId) -> Vec<Placement> {
    world.cluster(node).control.state().placement().to_vec()
}

/// Waits until exactly these nodes host the shards, the preferred leaders are balanced, and the control group has the
/// expected number of voters, all of them among these nodes.
pub async fn wait_converged(world: &Nodes, members: &[NodeId]) {
    let members: BTreeSet<NodeId> = members.iter().copied().collect();
    let replicas = members.len().min(world.replicas as usize);
    let votes = (members.len().min(5) - 1) / 2 * 2 + 1;
    for &node in &members {
        let describe = || {
            let status = world.cluster(node).status();
            let led: Vec<_> =
                status.groups.iter().map(|group| (group.id.0, group.leader, group.voters.clone())).collect();
            format!("{:?} {:?} {led:?}", placement(world, node), status.not_ready())
        };
        let is_converged = || {
            let placement = placement(world, node);
            let leads =
                |node: &NodeId| placement.iter().filter(|shard| shard.voters.first() == Some(node)).count();
            let loads: Vec<usize> = members.iter().map(leads).collect();
            let even = loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1;
            let held = placement.iter().all(|shard| {
                shard.next.is_empty()
                    && shard.voters.len() == replicas
                    && shard.voters.iter().all(|node| members.contains(node))
            });
            let status = world.cluster(node).status();
            let nodes: BTreeSet<NodeId> = status.nodes.iter().map(|node| node.id).collect();
            let control = status.groups.iter().find(|group| group.id.0 == 0).unwrap();
            let voters = control.voters.len() == votes && control.voters.is_subset(&members);
            let groups = status.groups.iter().filter(|group| group.id.0 > 0).all(|group| {
                let shard = &placement[group.id.0 as usize - 1];
                shard.voters.contains(&node) && group.voters == shard.voters.iter().copied().collect()
            });
            even && held && voters && groups && nodes == members && status.not_ready().is_empty()
        };
        let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(90);
        while !is_converged() {
            assert!(tokio::time::Instant::now() < deadline, "node {node} of {members:?}: {}", describe());
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }
}

/// Waits until every shard is led by its preferred leader.
async fn wait_for_preferred_leaders(world: &Nodes, members: &[NodeId]) {
    for &node in members {
        until(&format!("node {node} sees the preferred leaders"), || {
            let placement = placement(world, node);
            let groups = world.cluster(node).status().groups;
            groups
                .iter()
                .filter(|group| group.id.0 > 0)
                .all(|group| group.leader == placement[group.id.0 as usize - 1].voters.first().copied())
        })
        .await;
    }
}

/// Decommissions a node and then stops it, as the server does.
async fn leave(world: &mut Nodes, requester: NodeId, node: NodeId) {
    soon("the leave request is committed", world.cluster(requester).leave(node)).await.unwrap();
    soon("the node has left", world.cluster(node).decommissioned()).await;
    let left = world.nodes.remove(&node).unwrap();
    soon("the node stops", left.cluster.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_scales_from_one_to_five_to_three_nodes_under_load() {
    let mut world = Nodes::new(1);
    // Make new replicas catch up from snapshots and messages, not only from the log.
    world.snapshot_entries = 60;
    world.start(1).await;
    world.ready().await;
    world.expect = 3;
    let load = Load::start(world.cluster(1));
    for node in [3, 2] {
        world.start(node).await;
    }
    wait_converged(&world, &[1, 2, 3]).await;
    for node in [4, 5] {
        world.start(node).await;
    }
    wait_converged(&world, &[1, 2, 3, 4, 5]).await;
    wait_for_preferred_leaders(&world, &[1, 2, 3, 4, 5]).await;
    leave(&mut world, 1, 2).await;
    leave(&mut world, 4, 3).await;
    wait_converged(&world, &[1, 4, 5]).await;
    wait_for_preferred_leaders(&world, &[1, 4, 5]).await;
    load.wait_for_progress().await;
    let messages = load.finish().await;
    println!("{messages} messages, in order, without loss or duplicates");
    for node in [2, 3] {
        assert!(world.cluster(1).control.state().is_removed(node));
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_leave_one_by_one_until_the_last_is_rejected() {
    let mut world = Nodes::formed().await;
    let load = Load::start(world.cluster(1));
    world.start(4).await;
    wait_converged(&world, &[1, 2, 3, 4]).await;
    load.wait_for_progress().await;
    load.finish().await;
    leave(&mut world, 1, 1).await;
    wait_converged(&world, &[2, 3, 4]).await;
    let again = Load::start(world.cluster(4));
    leave(&mut world, 4, 2).await;
    wait_converged(&world, &[3, 4]).await;
    leave(&mut world, 4, 3).await;
    wait_converged(&world, &[4]).await;
    let refused = soon("the request is rejected", world.cluster(4).leave(4)).await;
    assert_eq!(refused, Err(LeaveError::LastNode));
    again.finish().await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_node_replaces_its_predecessor_once_that_is_down() {
    let mut world = Nodes::formed().await;
    let load = Load::start(world.cluster(1));
    // A new node with the name of a live node is rejected, and the membership does not change.
    world
        .addresses
        .insert(9, NodeAddress { name: "n3".to_owned(), address: "n9".to_owned(), resolves: false });
    world.start(9).await;
    let id = format!("{:016x}", 3);
    until("the new node is rejected", || {
        let reasons = world.cluster(9).status().not_ready();
        reasons.iter().any(|reason| reason.contains("rejected this node") && reason.contains(&id))
    })
    .await;
    assert_eq!(world.cluster(1).control.state().nodes().count(), 3);
    // Once the old node has failed, the new one is admitted automatically.
    world.kill(3).await;
    wait_converged(&world, &[1, 2, 9]).await;
    assert!(world.cluster(1).control.state().is_removed(3));
    load.wait_for_progress().await;
    load.finish().await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_node_at_the_same_address_never_answers_for_its_predecessor() {
    let mut world = Nodes::formed().await;
    let load = Load::start(world.cluster(1));
    load.wait_for_progress().await;
    let mut id = 3;
    let mut other = 2;
    for new in 10..14 {
        let NodeAddress { name, address, .. } = world.address_of(id);
        world.kill(id).await;
        // Start the new node immediately, while the others still dial this address for the failed one.
        world.addresses.insert(new, NodeAddress { name, address, resolves: true });
        world.start(new).await;
        wait_converged(&world, &[1, other, new]).await;
        (id, other) = (other, new);
    }
    load.wait_for_progress().await;
    load.finish().await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_node_cannot_rejoin() {
    let mut world = Nodes::formed_of(4).await;
    let load = Load::start(world.cluster(1));
    assert_eq!(soon("refused", world.cluster(2).remove(4)).await, Err(LeaveError::NodeUp));
    assert_eq!(soon("refused", world.cluster(2).remove(77)).await, Err(LeaveError::UnknownNode(77)));
    let incarnation = world.cluster(4).own.incarnation();
    world.kill(4).await;
    until("the node is declared down", || !world.cluster(1).control.is_up(4, incarnation)).await;
    soon("the removal is committed", world.cluster(2).remove(4)).await.unwrap();
    wait_converged(&world, &[1, 2, 3]).await;
    load.wait_for_progress().await;
    load.finish().await;
    world.start(4).await;
    soon("the node learns that it was removed", world.cluster(4).decommissioned()).await;
    assert!(!world.cluster(4).lease.is_valid());
    let gone = world.nodes.remove(&4).unwrap();
    soon("the node stops", gone.cluster.stop()).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leave_is_rejected_if_too_few_nodes_would_be_up() {
    let mut world = Nodes::formed().await;
    let incarnation = world.cluster(3).own.incarnation();
    world.kill(3).await;
    until("the node is declared down", || !world.cluster(1).control.is_up(3, incarnation)).await;
    let refused = soon("refused", world.cluster(1).leave(2)).await;
    assert_eq!(refused, Err(LeaveError::TooFewUp { up: 1, stay: 2 }));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_can_restart_with_new_addresses() {
    let mut world = Nodes::formed().await;
    let moved = |node: NodeId, round: u32| NodeAddress {
        name: format!("n{node}"),
        address: format!("10.0.{round}.{node}"),
        resolves: true,
    };
    for node in [4, 5] {
        world.start(node).await;
    }
    wait_converged(&world, &[1, 2, 3, 4, 5]).await;
    let load = Load::start(world.cluster(1));
    load.wait_for_progress().await;
    load.finish().await;
    for round in [1, 2] {
        world.kill_all().await;
        for node in [5, 3, 1, 4, 2] {
            world.addresses.insert(node, moved(node, round));
            world.start(node).await;
        }
        world.ready().await;
        wait_converged(&world, &[1, 2, 3, 4, 5]).await;
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_nodes_do_not_bootstrap_next_to_an_existing_cluster() {
    let mut world = Nodes::formed().await;
    let cluster = soon("the cluster ID", world.cluster(1).data.cluster_id()).await;
    world.kill_all().await;
    // Two of the three nodes have lost their disks, and the third cannot admit them on its own.
    for (node, new) in [(2, 12), (3, 13)] {
        world.addresses.insert(
            new,
            NodeAddress { name: format!("n{node}"), address: format!("n{node}"), resolves: true },
        );
    }
    world.start(12).await;
    world.start(13).await;
    until("the empty nodes wait for bootstrap", || {
        let waiting = "waiting for nodes to form a cluster: 2 of 3 discovered";
        [12, 13].iter().all(|node| world.cluster(*node).status().not_ready() == [waiting])
    })
    .await;
    world.start(1).await;
    until("the empty nodes wait for the existing cluster", || {
        let waits = |node: &NodeId| {
            let reasons = world.cluster(*node).status().not_ready();
            reasons
                .iter()
                .any(|reason| reason.contains(&cluster) && reason.contains("has no reachable leader"))
        };
        [12, 13].iter().all(waits)
    })
    .await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_clusters_never_merge_and_report_the_conflict() {
    let mut world = Nodes::new(2);
    world.expect = 1;
    for node in [1, 2] {
        // Each node starts without peers.
        world.peers = vec![zwerm_fixture::address(node)];
        world.start(node).await;
        until("the node bootstraps its own cluster", || world.cluster(node).status().not_ready().is_empty())
            .await;
    }
    let ids = [1, 2].map(|node| world.cluster(node).status().formed);
    assert_ne!(ids[0], ids[1]);
    world.kill(2).await;
    world.peers = vec!["n1".to_owned(), "n2".to_owned()];
    world.start(2).await;
    until("the other cluster is detected", || {
        world
            .cluster(2)
            .status()
            .cluster_mismatch
            .is_some_and(|why| why.contains("node n1 belongs to cluster"))
    })
    .await;
    until("the node is still ready", || world.cluster(2).status().not_ready().is_empty()).await;
    world.start(3).await;
    until("the empty node joins neither cluster", || {
        let reasons = world.cluster(3).status().not_ready();
        reasons.iter().any(|reason| reason.contains("the peers belong to different clusters"))
    })
    .await;
    world.stop().await;
}
