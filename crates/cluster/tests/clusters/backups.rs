//! Tests of online backups: an archive is a consistent snapshot, and a new cluster can be restored from it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use zwerm_cluster::ack::{AckWaiter, Notifier};
use zwerm_cluster::{
    ArchiveError, Backup, NodeId, OutboxMessage, QueuedMessage, Seed, Summary, inspect, restore,
};
use zwerm_state_machine::records::{Claim, Claimed, Complete, Enqueue, Message, Origin, Receive};
use zwerm_store::Stores;

use crate::owners;
use crate::queues::{
    CLIENT, Cluster, acknowledge, assert_complete, claim, leader, publish, shard, split_by_replica,
    subscribed, take,
};
use crate::recorder::Recorded as _;
use zwerm_fixture::Disk;
use zwerm_fixture::{address, soon, until};

/// Enough messages to exceed what can be in flight between nodes. Every tenth is 100 kB.
const MESSAGES: u64 = 2_000;

async fn begin(world: &Cluster, node: NodeId) -> Backup {
    soon("a backup begins", world.cluster(node).backup("test")).await.unwrap()
}

async fn read(mut backup: Backup) -> Vec<u8> {
    let whole = async {
        let mut bytes = Vec::new();
        while let Some(chunk) = backup.next().await {
            bytes.extend_from_slice(&chunk);
        }
        bytes
    };
    soon("the archive is read", whole).await
}

async fn wait_disks_empty(world: &Cluster) {
    until("no disk has a message", || world.disks.values().all(|disk| disk.messages() == 0)).await;
}

/// Acknowledges the whole queue and waits until every replica has applied that.
async fn empty(world: &Cluster, node: NodeId, epoch: u64, upto: u64) {
    for positions in (1..=upto).collect::<Vec<_>>().chunks(500) {
        assert_eq!(acknowledge(world, node, epoch, positions.to_vec()).await.refusal(), None);
    }
    let shard = shard(world);
    let views = || world.nodes.values().filter_map(|node| node.cluster.replicas.get(shard));
    until("the queue is empty", || views().all(|view| view.state().queued_messages() == 0)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_acked_during_a_backup_are_archived_and_then_deleted() {
    let world = Cluster::formed_of(5).await;
    let (hosts, others) = split_by_replica(&world).await;
    let epoch = subscribed(&world, hosts[0]).await;
    publish(&world, 1, 0..MESSAGES).await;
    let backup = begin(&world, others[0]).await;
    // The backup is not being read yet.
    publish(&world, 1, MESSAGES..MESSAGES + 10).await;
    empty(&world, hosts[0], epoch, MESSAGES + 10).await;
    let leader = leader(&world, hosts[0]).await;
    assert!(world.disks[&leader].messages() > 0, "the leader must keep the messages that the backup needs");
    let bytes = read(backup).await;
    let summary = inspect(&bytes[..]).unwrap();
    let counts = (summary.queued, summary.messages, summary.sessions, summary.connected);
    assert_eq!(counts, (MESSAGES, MESSAGES, 1, 1), "the archive must reflect the start of the backup");
    assert_eq!((summary.shards, summary.bytes, summary.nodes.len()), (4, bytes.len() as u64, 5));
    wait_disks_empty(&world).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_pinned_by_a_backup_are_deleted_after_a_leader_crash() {
    let mut world = Cluster::new(3);
    world.snapshot_entries = 40;
    for node in 1..=3 {
        world.start(node).await;
    }
    world.ready().await;
    let requester = leader(&world, 1).await;
    let epoch = subscribed(&world, requester).await;
    publish(&world, requester, 0..MESSAGES).await;
    let backup = begin(&world, requester % 3 + 1).await;
    let victim = leader(&world, requester).await;
    empty(&world, requester, epoch, MESSAGES).await;
    assert!(world.disks[&victim].messages() > 0);
    // Force a snapshot that refers to none of the messages, so that no entry replayed after the restart deletes them.
    let group = |world: &Cluster| {
        let groups = world.cluster(victim).status().groups;
        groups.into_iter().find(|group| group.id.0 == shard(world) + 1).unwrap()
    };
    let emptied = group(&world).applied;
    let mut position = MESSAGES;
    while group(&world).snapshot <= emptied {
        publish(&world, requester, position..position + 1).await;
        position += 1;
        acknowledge(&world, requester, epoch, vec![position]).await;
    }
    world.kill(victim).await;
    assert!(world.disks[&victim].messages() > 0, "the messages must still be on disk");
    drop(backup);
    world.start(victim).await;
    world.ready().await;
    wait_disks_empty(&world).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_backups_are_serialized_and_an_unread_one_blocks_nothing() {
    let world = Cluster::formed_of(3).await;
    let epoch = subscribed(&world, 1).await;
    publish(&world, 1, 0..MESSAGES).await;
    let first = begin(&world, 1).await;
    let (first, second) = tokio::join!(read(first), async { read(begin(&world, 2).await).await });
    for bytes in [first, second] {
        assert_eq!(inspect(&bytes[..]).unwrap().queued, MESSAGES);
    }
    let unread = begin(&world, 3).await;
    publish(&world, 2, MESSAGES..MESSAGES + 10).await;
    drop(unread);
    empty(&world, 1, epoch, MESSAGES + 10).await;
    wait_disks_empty(&world).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_is_marked_unfinished_when_a_leader_fails() {
    let mut world = Cluster::formed_of(3).await;
    subscribed(&world, 1).await;
    publish(&world, 1, 0..MESSAGES).await;
    let shard_leader = leader(&world, 1).await;
    let requester = shard_leader % 3 + 1;
    let backup = begin(&world, requester).await;
    world.kill(shard_leader).await;
    let bytes = read(backup).await;
    let error = inspect(&bytes[..]).unwrap_err();
    assert!(matches!(error, ArchiveError::Unfinished { .. }), "{error}");
    world.stop().await;
}

/// The requesting node has no replica of many shards, and the other replicas still name the failed node as their leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_finds_the_new_leaders_right_after_a_node_has_failed() {
    let mut world = Cluster::new(6);
    world.shards = 48;
    for node in 1..=6 {
        world.start(node).await;
    }
    world.ready().await;
    subscribed(&world, 1).await;
    publish(&world, 1, 0..10).await;
    world.kill(6).await;
    let summary = inspect(&read(begin(&world, 1).await).await[..]).unwrap();
    assert_eq!((summary.shards, summary.queued), (48, 10));
    world.stop().await;
}

/// Starts a new cluster for nodes 4 to 6, whose first node is restored from the archive.
async fn restored(bytes: &[u8]) -> (Cluster, Summary) {
    let mut world = Cluster::new(6);
    let disk = Arc::new(Disk::default());
    let stores = Stores::single(Arc::<Disk>::clone(&disk));
    let now_ms = world_clock();
    let seed = Seed { node: 4, cluster_id: "restored".to_owned(), now_ms };
    let summary = restore(bytes, &seed, &stores).unwrap();
    // The crash checks that the restore has synced everything.
    disk.crash();
    world.disks.insert(4, disk);
    world.start(4).await;
    world.ready().await;
    (world, summary)
}

fn world_clock() -> u64 {
    (zwerm_fixture::config(1, 1, 1).clock)()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_cluster_has_the_queues_publishes_wills_and_scales_out() {
    let world = Cluster::formed_of(3).await;
    subscribed(&world, 1).await;
    for (node, client) in [(1, "x"), (2, "y"), (3, "z")] {
        owners::claim(&world, node, client, Some(client)).await;
    }
    publish(&world, 1, 0..MESSAGES).await;
    let bytes = read(begin(&world, 2).await).await;
    // Later messages are not in the archive.
    publish(&world, 1, MESSAGES..MESSAGES + 10).await;
    world.stop().await;

    let (mut world, summary) = restored(&bytes).await;
    assert_eq!((summary.queued, summary.clients, summary.connected), (MESSAGES, 4, 4));
    assert_eq!(world.cluster(4).data.cluster_id().await, "restored");
    let known: BTreeSet<NodeId> = world.cluster(4).status().nodes.iter().map(|node| node.id).collect();
    assert_eq!(known, [4].into());
    let mut wills = Vec::new();
    until("the wills fire and are published", || {
        owners::take_wills(&world, &mut wills);
        wills.len() >= 3 && owners::outboxes_are_empty(&world)
    })
    .await;
    wills.sort_unstable();
    assert_eq!(wills, ["x", "y", "z"]);
    for node in [5, 6] {
        world.start(node).await;
    }
    world.ready().await;
    let shard = shard(&world);
    until("three nodes vote in the shard", || {
        let control = world.cluster(4).control.state();
        control.placement_of(shard).is_some_and(|placement| placement.voters.len() == 3)
    })
    .await;
    // The cluster must work without the restored node.
    world.kill(4).await;
    for node in [5, 6] {
        let epoch = claim(&world, node).await;
        let count = usize::try_from(MESSAGES).unwrap();
        assert_complete(&take(&world, node, epoch, count).await, MESSAGES);
    }
    publish(&world, 5, MESSAGES..MESSAGES + 10).await;
    let epoch = claim(&world, 6).await;
    assert_complete(&take(&world, 6, epoch, usize::try_from(MESSAGES + 10).unwrap()).await, MESSAGES + 10);
    world.stop().await;
}

/// Claims a client ID for a node, with a persistent session.
async fn claim_as(world: &Cluster, node: NodeId, client: &str) -> Claimed {
    let claim = Claim {
        client_id: client.to_owned(),
        node,
        incarnation: world.cluster(node).own.incarnation(),
        expiry_s: 3_600,
        ..Claim::default()
    };
    soon("a claim", world.cluster(node).shards.claim(claim)).await.unwrap()
}

/// Runs a complete QoS 2 exchange of a persistent publisher, which leaves the message in its shard's outbox.
async fn publish_qos2(world: &Cluster, node: NodeId, client: &str, epoch: u64, id: u32, payload: String) {
    let message = Message { topic: "t".to_owned(), payload: payload.into(), qos: 2, ..Message::default() };
    let client_id = client.to_owned();
    let receive = || Receive { client_id, epoch, packet_id: id, message: Some(message) };
    let cluster = world.cluster(node);
    let waiter = AckWaiter::new(Notifier::new());
    cluster.shards.receive(cluster.shard_of(client).unwrap(), receive, || waiter.guard()).unwrap();
    until("PUBREC", || waiter.is_complete()).await;
    assert_eq!(waiter.refusal(), None);
    complete(world, node, client, epoch, id).await;
}

async fn complete(world: &Cluster, node: NodeId, client: &str, epoch: u64, id: u32) {
    let complete = || Complete { client_id: client.to_owned(), epoch, packet_id: id };
    let cluster = world.cluster(node);
    let waiter = AckWaiter::new(Notifier::new());
    cluster.shards.complete(cluster.shard_of(client).unwrap(), complete, || waiter.guard()).unwrap();
    until("PUBCOMP", || waiter.is_complete()).await;
}

/// Acts as the broker: moves messages from the outboxes to the subscriber's shard.
async fn publish_outboxes(world: &Cluster) {
    for node in world.nodes.values() {
        loop {
            let next = node.app.outbox.lock().try_recv();
            let Ok(OutboxMessage { message, origin, published, .. }) = next else { break };
            let origin = Some(Origin { shard: origin.shard, sequence: origin.sequence });
            let message = Some(Message::clone(&message));
            let enqueue = || Enqueue { message, plain: true, origin, ..Enqueue::default() };
            let waiter = AckWaiter::new(Notifier::new());
            node.cluster.shards.enqueue(shard(world), enqueue, || waiter.guard()).unwrap();
            until("a message of an outbox is queued", || waiter.is_complete()).await;
            let _ = published.send(());
        }
    }
}

fn leader_of(world: &Cluster, client: &str) -> Option<NodeId> {
    let shard = world.cluster(1).shard_of(client)?;
    world.cluster(1).status().groups.into_iter().find(|group| group.id.0 == shard + 1)?.leader
}

/// Restores the archive, drains the outboxes and returns the queued payloads. Also checks that new messages are queued.
async fn queue_after_restore(bytes: &[u8], publisher: &str) -> Vec<String> {
    const FRESH: u32 = 3;
    let (world, _) = restored(bytes).await;
    let claimed = claim_as(&world, 4, publisher).await;
    for id in claimed.resumed.unwrap().received {
        complete(&world, 4, publisher, claimed.epoch, id).await;
    }
    for number in 0..FRESH {
        publish_qos2(&world, 4, publisher, claimed.epoch, 1_001 + number, format!("fresh {number}")).await;
    }
    let empty = async {
        while !owners::outboxes_are_empty(&world) {
            publish_outboxes(&world).await;
            tokio::task::yield_now().await;
        }
    };
    soon("the outboxes are empty", empty).await;
    let epoch = claim(&world, 4).await;
    let view = world.cluster(4).replicas.get(shard(&world)).unwrap();
    let count = usize::try_from(view.state().queued_messages()).unwrap();
    let taken = take(&world, 4, epoch, count).await;
    let text = |queued: &QueuedMessage| String::from_utf8(queued.message.payload.to_vec()).unwrap();
    let mut seen: Vec<String> = taken.iter().map(text).collect();
    for number in (0..FRESH).rev() {
        assert_eq!(
            seen.pop(),
            Some(format!("fresh {number}")),
            "a message published after the restore was dropped as a duplicate"
        );
    }
    world.stop().await;
    seen
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_is_consistent_across_shards_despite_delayed_links() {
    const BACKUPS: usize = 6;
    let world = Cluster::formed_of(3).await;
    subscribed(&world, 1).await;
    let mut found = None;
    until("a publisher whose shard another node leads", || {
        let other = (0..20).map(|number| format!("p{number}")).find_map(|publisher| {
            let from = leader_of(&world, &publisher)?;
            let to = leader_of(&world, CLIENT)?;
            (from != to).then_some((publisher, from, to))
        });
        found = other;
        found.is_some()
    })
    .await;
    let (publisher, from, to) = found.unwrap();
    let requester = (1..=3).find(|node| ![from, to].contains(node)).unwrap();
    let epoch = claim_as(&world, from, &publisher).await.epoch;
    let acknowledged = AtomicUsize::new(0);
    let stop = AtomicBool::new(false);
    let load = async {
        for number in (0_u32..).take_while(|_| !stop.load(Ordering::SeqCst)) {
            publish_qos2(&world, from, &publisher, epoch, number % 1_000 + 1, number.to_string()).await;
            acknowledged.fetch_add(1, Ordering::SeqCst);
        }
    };
    let pump = async {
        while !stop.load(Ordering::SeqCst) {
            publish_outboxes(&world).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let backups = async {
        let mut taken = Vec::new();
        while taken.len() < BACKUPS {
            let before = acknowledged.load(Ordering::SeqCst);
            let ended = AtomicBool::new(false);
            let backup = async {
                let bytes = read(begin(&world, requester).await).await;
                ended.store(true, Ordering::SeqCst);
                bytes
            };
            // The link from the requesting node to one of the leaders works only intermittently.
            let flaky_link = async {
                while !ended.load(Ordering::SeqCst) {
                    let one = address(requester);
                    let other = address(if taken.len() % 2 == 0 { from } else { to });
                    world.net.stall(&one, &other);
                    tokio::time::sleep(Duration::from_millis(60)).await;
                    world.net.heal(&one, &other);
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            };
            let (bytes, ()) = tokio::join!(backup, flaky_link);
            taken.push((before, bytes));
        }
        stop.store(true, Ordering::SeqCst);
        taken
    };
    let ((), (), taken) = tokio::join!(load, pump, backups);
    world.stop().await;
    for (before, bytes) in taken {
        let seen = queue_after_restore(&bytes, &publisher).await;
        let expected: Vec<String> = (0..seen.len()).map(|number| number.to_string()).collect();
        assert_eq!(seen, expected, "each message must appear once and in order");
        assert!(seen.len() >= before, "only {} of {before} acknowledged messages were restored", seen.len());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_or_corrupt_archive_is_rejected() {
    let world = Cluster::formed_of(3).await;
    subscribed(&world, 1).await;
    publish(&world, 1, 0..30).await;
    let bytes = read(begin(&world, 1).await).await;
    world.stop().await;
    let summary = inspect(&bytes[..]).unwrap();
    assert_eq!((summary.messages, summary.queued), (30, 30));
    let cuts = (0..40).map(|cut| cut * bytes.len() / 40);
    for cut in cuts {
        let mut flipped = bytes.clone();
        flipped[cut] ^= 0x10;
        let short = inspect(&bytes[..cut]).unwrap_err();
        let flipped = inspect(&flipped[..]).unwrap_err();
        assert!(matches!(short, ArchiveError::Truncated { .. } | ArchiveError::NotAnArchive), "{short}");
        assert!(!matches!(flipped, ArchiveError::Read(_) | ArchiveError::Store(_)), "{flipped}");
    }
    let stores = Stores::single(Arc::new(Disk::default()));
    let seed = Seed { node: 9, cluster_id: "n".to_owned(), now_ms: world_clock() };
    let error = restore(&bytes[..bytes.len() - 1], &seed, &stores).unwrap_err();
    assert!(matches!(error, ArchiveError::Truncated { .. }), "{error}");
}
