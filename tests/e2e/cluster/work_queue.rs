//! Shared subscriptions as a work queue (P13): affinity across nodes, and workers that hang or stay offline.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use futures::future::select_all;
use zwerm_harness::{Client, Cluster, Message, Options, QoS, Version};

const JOBS: usize = 60;
/// The in-flight window of the clusters in which a worker hangs.
const WINDOW: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Session {
    Clean,
    Persistent,
}

fn options(cluster: &Cluster, node: usize, id: &str, session: Session) -> Options {
    let options = Options::new(cluster.mqtt(node), id, Version::V5);
    if session == Session::Persistent { options.durable() } else { options }
}

async fn worker(options: Options, topics: &str) -> Result<Client> {
    let mut worker = Client::connect(options).await?;
    worker.subscribe(&format!("$share/workers/{topics}"), QoS::Two).await?;
    Ok(worker)
}

/// Returns the next message that any of the workers gets, with the index of that worker.
async fn next(workers: &mut [Client]) -> Result<(usize, Message)> {
    let (message, index, _) = select_all(workers.iter_mut().map(|worker| Box::pin(worker.next()))).await;
    Ok((index, message?))
}

/// Receives `count` jobs, and checks that none of them is a duplicate.
async fn distinct_jobs(workers: &mut [Client], count: usize) -> Result<BTreeSet<String>> {
    let mut jobs = BTreeSet::new();
    while jobs.len() < count {
        let job = next(workers).await?.1.text();
        ensure!(jobs.insert(job.clone()), "job {job} was delivered twice");
    }
    Ok(jobs)
}

async fn publish_jobs(cluster: &Cluster, node: usize, topic: &str, qos: QoS) -> Result<()> {
    let mut publisher =
        Client::connect(options(cluster, node, &format!("publisher-{topic}"), Session::Clean)).await?;
    publisher.publish_all(topic, (0..JOBS).map(|job| job.to_string().into_bytes()), qos).await?;
    publisher.close().await
}

/// Lets each of eight publishers send to its own topic from every node, with every QoS and both session types.
async fn check_affinity(cluster: &Cluster) -> Result<()> {
    let mut workers = Vec::new();
    for number in 0..9 {
        let session = if number % 2 == 0 { Session::Clean } else { Session::Persistent };
        workers.push(
            worker(options(cluster, 1 + number % 3, &format!("worker-{number}"), session), "jobs/+").await?,
        );
    }
    let mut chosen: BTreeMap<String, BTreeSet<usize>> = BTreeMap::new();
    for (node, session) in (1..=3).flat_map(|node| [(node, Session::Clean), (node, Session::Persistent)]) {
        for key in 0..8 {
            let mut publisher =
                Client::connect(options(cluster, node, &format!("device-{key}"), session)).await?;
            for qos in QoS::ALL {
                publisher.publish(&format!("jobs/{key}"), b"job", qos, false).await?;
                let (index, message) = next(&mut workers).await?;
                chosen.entry(message.topic).or_default().insert(index);
            }
            publisher.close().await?;
        }
    }
    ensure!(chosen.values().all(|workers| workers.len() == 1), "a key was split among workers: {chosen:?}");
    let session_types: BTreeSet<usize> = chosen.values().flatten().map(|worker| worker % 2).collect();
    ensure!(session_types.len() == 2, "both session types should get jobs: {chosen:?}");
    Ok(())
}

#[tokio::test]
async fn hash_topic_chooses_the_same_worker_on_every_node() -> Result<()> {
    let cluster = Cluster::start_with(3, &["mqtt.shared_strategy=hash_topic"]).await?;
    check_affinity(&cluster).await?;
    cluster.finish().await
}

#[tokio::test]
async fn hash_client_chooses_the_same_worker_on_every_node() -> Result<()> {
    let cluster = Cluster::start_with(3, &["mqtt.shared_strategy=hash_client"]).await?;
    check_affinity(&cluster).await?;
    cluster.finish().await
}

#[tokio::test]
async fn sticky_chooses_the_same_worker_on_every_node_and_keeps_it() -> Result<()> {
    let cluster = Cluster::start_with(3, &["mqtt.shared_strategy=sticky"]).await?;
    check_affinity(&cluster).await.context("the same worker on every node")?;
    check_joining_workers(&cluster).await.context("the same worker when others join")?;
    cluster.finish().await
}

async fn check_joining_workers(cluster: &Cluster) -> Result<()> {
    let mut publisher = Client::connect(options(cluster, 1, "publisher", Session::Clean)).await?;
    let mut workers = Vec::new();
    for number in 0..16 {
        let session = if number % 4 == 3 { Session::Persistent } else { Session::Clean };
        workers.push(worker(options(cluster, 2, &format!("joining-{number}"), session), "jobs").await?);
        publisher.publish("jobs", b"job", QoS::One, false).await?;
        ensure!(
            next(&mut workers).await?.0 == 0,
            "the publisher changed its worker when number {number} joined"
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_hung_worker_keeps_only_its_window_and_does_not_get_the_rest_back() -> Result<()> {
    let cluster = Cluster::start_with(3, &[&format!("mqtt.max_inflight={WINDOW}")]).await?;
    // The checks use different clients and topics, and both mostly wait for the broker to notice a hung worker.
    tokio::try_join!(async { check_hung_workers(&cluster).await.context("workers that hang") }, async {
        check_recovering_worker(&cluster).await.context("a worker that recovers")
    },)?;
    cluster.finish().await
}

/// Checks that a hung worker keeps only the jobs in its window.
async fn check_hung_workers(cluster: &Cluster) -> Result<()> {
    let mut cases = Vec::new();
    for hung in [Session::Clean, Session::Persistent] {
        for (idle, node) in [(Session::Clean, 1), (Session::Clean, 2), (Session::Persistent, 3)] {
            cases.extend([(hung, idle, node, QoS::One), (hung, idle, node, QoS::Two)]);
        }
    }
    let mut running = Vec::new();
    for (case, (hung, idle, node, qos)) in cases.iter().copied().enumerate() {
        let topic = format!("jobs/{case}");
        let hung = options(cluster, 1, &format!("hung-{case}"), hung).manual_acks();
        let mut hung = [worker(hung, &topic).await?];
        // As the only worker so far, it gets all of these jobs.
        publish_jobs(cluster, 1, &topic, qos).await?;
        let held = distinct_jobs(&mut hung, WINDOW).await?;
        let idle = [worker(options(cluster, node, &format!("idle-{case}"), idle), &topic).await?];
        running.push((topic, qos, hung, held, idle));
    }
    for ((topic, qos, _hung, held, mut idle), case) in running.into_iter().zip(cases) {
        let moved = distinct_jobs(&mut idle, JOBS - WINDOW).await?;
        ensure!(moved.is_disjoint(&held), "{case:?}: a job in flight was given to another worker");
        publish_jobs(cluster, 1, &topic, qos).await?;
        distinct_jobs(&mut idle, JOBS).await?;
    }
    Ok(())
}

/// Checks that a worker that recovers does not get the jobs that it gave up.
async fn check_recovering_worker(cluster: &Cluster) -> Result<()> {
    let mut slow = worker(options(cluster, 1, "slow", Session::Persistent).manual_acks(), "jobs").await?;
    slow.subscribe("marker", QoS::One).await?;
    publish_jobs(cluster, 2, "jobs", QoS::One).await?;
    let held = [slow.next().await?, slow.next().await?];
    slow.publish("marker", b"marker", QoS::One, false).await?;
    let mut idle = [worker(options(cluster, 3, "idle", Session::Clean), "jobs").await?];
    distinct_jobs(&mut idle, JOBS - WINDOW).await?;
    for job in &held {
        slow.acknowledge(job).await?;
    }
    let next = slow.next().await?;
    ensure!(next.topic == "marker", "only the message of its own subscription should be left: {next:?}");
    Ok(())
}

/// The queues together hold more than one of them may, and nothing is dropped on the way.
#[tokio::test]
async fn the_worker_that_returns_gets_the_backlog_of_those_that_do_not() -> Result<()> {
    let cluster = Cluster::start_with(3, &[&format!("mqtt.session_queue_messages={}", JOBS - 1)]).await?;
    for (case, qos) in [QoS::One, QoS::Two].into_iter().enumerate() {
        let topic = format!("jobs/{case}");
        let options = |node| options(&cluster, node, &format!("worker-{case}-{node}"), Session::Persistent);
        for node in 1..=3 {
            worker(options(node), &topic).await?.close().await?;
        }
        publish_jobs(&cluster, 3, &topic, qos).await?;
        distinct_jobs(&mut [Client::connect(options(1)).await?], JOBS).await?;
    }
    cluster.finish().await
}
