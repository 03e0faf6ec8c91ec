//! Tests that retained messages are linearizable on every node.

use std::collections::BTreeMap;
use std::iter;
use std::sync::Arc;

use tokio::sync::mpsc;
use zwerm_cluster::ack::{AckWaiter, Notifier};
use zwerm_cluster::{CaughtUp, Found, NodeId};
use zwerm_state_machine::records::{Message, Retain};
use zwerm_wire::TopicFilter;

use crate::lanes::forward;
use crate::recorder::{App, Recorded as _};
use zwerm_fixture::{World, soon, until};

fn message(topic: &str, payload: &str) -> Retain {
    let message = Message {
        topic: topic.to_owned(),
        payload: payload.to_owned().into(),
        retain: true,
        ..Message::default()
    };
    Retain { message: Some(message), ..Retain::default() }
}

/// Stores a retained message and waits until it is committed.
pub async fn retain(world: &World<App>, node: NodeId, topic: &str, payload: &str) {
    let notifier = Notifier::new();
    let cluster = world.cluster(node);
    let waiter = AckWaiter::new(notifier.clone());
    cluster.shards.retain(topic, || message(topic, payload), || waiter.guard()).unwrap();
    soon("the message is committed", notifier.wait()).await;
    assert!(waiter.is_complete() && !waiter.has_failed());
}

/// Stores `topics` retained messages of 2,000 bytes each.
async fn retain_many(world: &World<App>, prefix: &str, topics: usize) {
    let waiter = AckWaiter::new(Notifier::new());
    let last = waiter.guard();
    for number in 0..topics {
        let topic = format!("{prefix}/{number}");
        let cluster = world.cluster(1);
        soon("the queue has capacity", cluster.shards.wait_retain(&topic)).await;
        cluster.shards.retain(&topic, || message(&topic, &"v".repeat(2_000)), || waiter.guard()).unwrap();
    }
    drop(last);
    until("all messages are committed", || waiter.is_complete()).await;
}

/// Returns the matching topics and payloads, sorted by topic. Asserts that a batched lookup, the node's own
/// replicas and the leaders' streams all agree.
pub async fn read(world: &World<App>, node: NodeId, filter: &str) -> Vec<(String, String)> {
    let filter = TopicFilter::new(filter).unwrap();
    let retained = &world.cluster(node).data.retained;
    let found = soon("a lookup", retained.look_up(std::slice::from_ref(&filter))).await.remove(0);
    let mut results = Vec::new();
    for found in [found, Found::default()] {
        let caught_up = soon("replicas catch up", retained.catch_up(iter::once((&filter, &found)))).await;
        results.push(read_as_of(world, node, &filter, found, &caught_up).await);
    }
    let streamed = read_as_of(world, node, &filter, Found::default(), &CaughtUp::default()).await;
    assert!(results.iter().all(|result| *result == streamed), "{filter} on node {node}");
    streamed
}

pub async fn read_as_of(
    world: &World<App>,
    node: NodeId,
    filter: &TopicFilter,
    found: Found,
    caught_up: &CaughtUp,
) -> Vec<(String, String)> {
    let (sender, mut batches) = mpsc::channel(1);
    let reading = async {
        let read = world.cluster(node).data.retained.read(filter, found, caught_up, &sender).await;
        drop(sender);
        read.unwrap();
    };
    let mut found = BTreeMap::new();
    let receiving = async {
        while let Some(batch) = batches.recv().await {
            for message in batch {
                let payload = String::from_utf8(message.payload.to_vec()).unwrap();
                assert_eq!(found.insert(message.topic.clone(), payload), None, "a topic was returned twice");
            }
        }
    };
    soon("a retained read", async { tokio::join!(reading, receiving) }).await;
    found.into_iter().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_message_is_readable_on_every_node() {
    let world = World::formed().await;
    for round in 0..30 {
        let topic = format!("t/{}", round % 7);
        let value = round.to_string();
        retain(&world, round % 3 + 1, &topic, &value).await;
        for node in 1..=3 {
            assert_eq!(read(&world, node, &topic).await, [(topic.clone(), value.clone())]);
        }
    }
    retain(&world, 1, "t/0", "").await;
    for node in 1..=3 {
        assert!(read(&world, node, "t/0").await.is_empty(), "an empty payload must delete the message");
        assert_eq!(read(&world, node, "t/+").await.len(), 6);
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_has_caught_up_is_read_without_the_others() {
    let world = World::formed().await;
    retain_many(&world, "here", 100).await;
    for node in 1..=3 {
        let filters = ["here/7", "here/+"].map(|filter| TopicFilter::new(filter).unwrap());
        // A shard is omitted while its leader is unknown or unconfirmed.
        let all = async {
            let cluster = world.cluster(node);
            let unread = Found::default();
            loop {
                let caught_up =
                    cluster.data.retained.catch_up(filters.iter().zip(iter::repeat(&unread))).await;
                if (0..cluster.control.state().shards()).all(|shard| caught_up.has(shard)) {
                    return caught_up;
                }
                tokio::task::yield_now().await;
            }
        };
        let caught_up = soon("replicas catch up", all).await;
        world.isolate(node);
        for (filter, count) in filters.iter().zip([1, 100]) {
            let read = read_as_of(&world, node, filter, Found::default(), &caught_up).await;
            assert_eq!(read.len(), count, "node {node}");
        }
        world.rejoin(node);
        world.ready().await;
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wildcard_read_streams_more_than_one_batch_from_each_shard() {
    const TOPICS: usize = 1_500;
    let world = World::formed().await;
    let notifier = Notifier::new();
    let waiter = AckWaiter::new(notifier.clone());
    // This guard is dropped last, so that the waiter cannot complete before all messages are proposed.
    let last = waiter.guard();
    for number in 0..TOPICS {
        let topic = format!("many/{number:04}");
        let cluster = world.cluster(1);
        soon("the queue has capacity", cluster.shards.wait_retain(&topic)).await;
        cluster.shards.retain(&topic, || message(&topic, "v"), || waiter.guard()).unwrap();
    }
    drop(last);
    until("all messages are committed", || waiter.is_complete()).await;
    assert!(!waiter.has_failed());
    for node in 1..=3 {
        let found = read(&world, node, "many/#").await;
        assert_eq!(found.len(), TOPICS);
        assert!(found.iter().zip(0..).all(|((topic, _), number)| *topic == format!("many/{number:04}")));
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_read_resumes_without_duplicates() {
    const TOPICS: usize = 4_000;
    let world = World::formed().await;
    retain_many(&world, "cut", TOPICS).await;
    let (sender, mut batches) = mpsc::channel(1);
    let filter = TopicFilter::new("cut/#").unwrap();
    let leaders = CaughtUp::default();
    let reading = async {
        let read = world.cluster(1).data.retained.read(&filter, Found::default(), &leaders, &sender).await;
        drop(sender);
        read.unwrap();
    };
    let mut found = BTreeMap::new();
    let cutting = async {
        while let Some(batch) = batches.recv().await {
            for message in batch {
                assert!(
                    found.insert(message.topic.clone(), ()).is_none(),
                    "{} was returned twice",
                    message.topic
                );
            }
            // Break the links repeatedly. The read must resume where it stopped in each shard.
            for other in ["n2", "n3"] {
                if found.len() % 5 == 0 {
                    world.net.cut("n1", other);
                    world.net.heal("n1", other);
                }
            }
        }
    };
    soon("the read ends", async { tokio::join!(reading, cutting) }).await;
    assert_eq!(found.len(), TOPICS);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_the_reader_cancels_remote_reads() {
    let world = World::formed().await;
    retain_many(&world, "gone", 4_000).await;
    for _ in 0..3 {
        let (sender, mut batches) = mpsc::channel(1);
        let filter = TopicFilter::new("#").unwrap();
        let leaders = CaughtUp::default();
        let reading = world.cluster(1).data.retained.read(&filter, Found::default(), &leaders, &sender);
        let leaving = async {
            batches.recv().await.unwrap();
            batches.close();
        };
        let (read, ()) = soon("the read ends early", async { tokio::join!(reading, leaving) }).await;
        read.unwrap();
    }
    // A read that was still running would keep its state alive.
    let states: Vec<_> = (1..=3)
        .flat_map(|node| world.cluster(node).replicas.all().values().cloned().collect::<Vec<_>>())
        .map(|view| Arc::downgrade(&view.state()))
        .collect();
    for number in 0..64 {
        retain(&world, 2, &format!("gone/{number}"), "new").await;
    }
    until("all reads have stopped", || states.iter().all(|state| state.upgrade().is_none())).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_readers_do_not_block_forwarding() {
    let world = World::formed().await;
    retain_many(&world, "unread", 4_000).await;
    // Drain node 1, so that it reads everything from other nodes.
    world.cluster(1).set_draining(true);
    until("other nodes lead all groups", || world.cluster(1).groups_led() == 0).await;
    let mut readers = Vec::new();
    for _ in 0..12 {
        let (sender, mut batches) = mpsc::channel(1);
        let cluster = world.cluster(1).clone();
        let reading = tokio::spawn(async move {
            let filter = TopicFilter::new("unread/#").unwrap();
            cluster.data.retained.read(&filter, Found::default(), &CaughtUp::default(), &sender).await
        });
        assert!(soon("a read begins", batches.recv()).await.is_some());
        readers.push((batches, reading));
    }
    for payload in 0..300 {
        for node in [2, 3] {
            let waiter = forward(&world, 1, node, &payload.to_string());
            until("the message is accepted", || waiter.is_complete()).await;
        }
    }
    for (batches, reading) in readers {
        drop(batches);
        soon("a read ends", reading).await.unwrap().unwrap();
    }
    world.stop().await;
}

/// Returns the number of messages that a node's replicas store out of line.
fn out_of_line_count(world: &World<App>, node: NodeId) -> u64 {
    world.cluster(node).replicas.all().values().map(|view| view.state().referenced_messages()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_payloads_are_out_of_line_and_survive_snapshots_and_restarts() {
    let mut world = World::new(3);
    world.snapshot_entries = 10;
    world.form().await;
    world.kill(3).await;
    let retained = Vec::from_iter((0..8).map(|at| (format!("large/{at}"), at.to_string().repeat(100_000))));
    for (topic, payload) in &retained {
        retain(&world, 1, topic, payload).await;
    }
    // Write until the large payloads have been purged from all Raft logs.
    for number in 0..200 {
        retain(&world, 1, &format!("small/{number}"), "v").await;
    }
    world.kill_all().await;
    world.form().await;
    for node in 1..=3 {
        until("the node has caught up", || out_of_line_count(&world, node) == 8).await;
        assert!(read(&world, node, "large/#").await == retained, "node {node}");
        for view in world.cluster(node).replicas.all().values() {
            for number in view.state().message_numbers(0) {
                assert_eq!(view.messages().load_records(vec![number], 1).await.unwrap().len(), 1);
            }
        }
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_reader_gets_the_replacements_of_unread_large_payloads() {
    let mut world = World::new(1);
    world.form().await;
    let cluster = world.cluster(1);
    let topics = (100..).map(|number| format!("slow/{number}"));
    let topics: Vec<String> = topics.filter(|topic| cluster.shard_of(topic) == Some(0)).take(7).collect();
    // Each payload fills a batch.
    let [old, new] = ["o", "n"].map(|letter| letter.repeat(300_000));
    for topic in &topics {
        retain(&world, 1, topic, &old).await;
    }
    let (sender, mut batches) = mpsc::channel(1);
    let reading = async move {
        cluster
            .data
            .retained
            .read(&TopicFilter::new("slow/#").unwrap(), Found::default(), &CaughtUp::default(), &sender)
            .await
            .unwrap();
    };
    let receiving = async {
        let mut found = batches.recv().await.unwrap();
        for (topic, payload) in topics[3..].iter().zip([new.as_str(), "", "small"]) {
            retain(&world, 1, topic, payload).await;
        }
        while let Some(batch) = batches.recv().await {
            found.extend(batch);
        }
        found.iter().map(|message| char::from(message.payload[0])).collect::<String>()
    };
    assert_eq!(soon("the read ends", async { tokio::join!(reading, receiving) }).await.1, "ooonso");
    world.stop().await;
}
