//! A connection storm: many clients connect to one node at once, while a few existing clients keep exchanging messages.
//!
//! The test asserts that every client connects, that the existing clients stay connected and lose nothing, and that
//! memory is bounded. Latencies are only printed. Set `ZWERM_STORM_CLIENTS=20000`, or whatever the file descriptor
//! limit allows, for a larger run.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use zwerm_harness::raw::{CONNACK, Connect, Connection};
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version, get, percentile, until};

/// The default number of clients in the storm, which is kept small for CI.
const CLIENTS: usize = 1_000;
/// The number of publisher and subscriber pairs that are connected before the storm.
const PAIRS: usize = 10;
/// The interval between the messages of a pair.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);
/// The number of messages of each pair whose latency is measured before the storm.
const BASELINE_MESSAGES: usize = 25;
/// The timeout for one connection attempt. After a timeout or a rejection, the client waits and retries.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
/// The base delay between attempts. Each client multiplies it by a factor from 1 to 10.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The nice value of the threads that run the storm.
const NICE: i32 = 10;
/// The timeout for connecting: an allowance per client, and a fixed part.
const TIMEOUT_PER_CLIENT: Duration = Duration::from_millis(20);
const TIMEOUT_BASE: Duration = Duration::from_secs(120);
/// The additional memory that the node may use at the peak: an allowance per client, and a fixed part.
const MEMORY_PER_CLIENT: u64 = 32 << 10;
const MEMORY_BASE: u64 = 96 << 20;

fn clients() -> Result<usize> {
    match std::env::var("ZWERM_STORM_CLIENTS") {
        Ok(number) => number.parse().context("invalid ZWERM_STORM_CLIENTS: expected a number"),
        Err(_) => Ok(CLIENTS),
    }
}

/// Coordinates the existing clients with the storm.
#[derive(Default)]
struct Phase {
    /// The number of pairs that have measured their baseline.
    ready_pairs: AtomicUsize,
    has_started: AtomicBool,
    is_done: AtomicBool,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_storm_admits_every_client_and_spares_existing_ones() -> Result<()> {
    let number = clients()?;
    raise_file_limit(number)?;
    // These limits are low enough that even a small storm exceeds the rate and fills the wait queue.
    let settings = ["limits.connect_rate=500", "limits.connect_burst=100", "limits.max_handshakes=32"];
    let cluster =
        Cluster::start_with(3, &[&settings[..], &["limits.max_waiting=64", "limits.busy_jitter=1"]].concat())
            .await?;
    let address = cluster.mqtt(1);
    let pid = cluster.node(1).pid().context("the node is not running")?;
    let phase = Arc::new(Phase::default());
    let pairs = std::thread::spawn({
        let phase = Arc::clone(&phase);
        move || measure_pairs(address, &phase)
    });
    // If the thread has failed, its error is reported after the storm.
    until("the existing clients to exchange messages", DEADLINE, async || {
        (phase.ready_pairs.load(Ordering::Relaxed) == PAIRS || pairs.is_finished()).then_some(())
    })
    .await?;
    let before = resident_bytes(pid)?;
    let storm_runtime = low_priority_runtime()?;
    phase.has_started.store(true, Ordering::Relaxed);
    let started = Instant::now();
    let Storm { connected, failed_attempts, taken_over } =
        storm_runtime.spawn(storm(address, number)).await??;
    let elapsed = started.elapsed();
    let peak = resident_bytes(pid)?;
    phase.is_done.store(true, Ordering::Relaxed);
    let latencies = tokio::task::spawn_blocking(move || pairs.join()).await?;
    let (mut baseline, mut in_storm) =
        latencies.map_err(|_| anyhow!("the thread of the existing clients panicked"))??;
    let metrics = get(cluster.node(1).http(), "/metrics").await?.body;
    let counter = |name: &str| -> Result<u64> {
        let line = metrics.lines().find_map(|line| line.strip_prefix(&format!("zwerm_{name} ")));
        Ok(line.with_context(|| format!("no zwerm_{name}"))?.parse()?)
    };
    let paced = counter("accepts_paced_total")?;
    let busy = counter("connects_busy_total")?;
    let abandoned = counter("connects_given_up_total")?;
    println!(
        "storm of {number}: all connected after {:.2} s, {failed_attempts} failed attempts ({busy} rejected as busy, \
         {abandoned} abandoned in the queue), {paced} throttled accepts, {taken_over} taken over by an earlier \
         attempt; {PAIRS} existing pairs: p50 {:.1} ms, p99 {:.1} ms before, p50 {:.1} ms, p99 {:.1} ms during it; \
         the node used {} MiB before and {} MiB after it",
        elapsed.as_secs_f64(),
        milliseconds(percentile(&mut baseline, 50)),
        milliseconds(percentile(&mut baseline, 99)),
        milliseconds(percentile(&mut in_storm, 50)),
        milliseconds(percentile(&mut in_storm, 99)),
        before >> 20,
        peak >> 20,
    );
    ensure!(connected.len() == number);
    ensure!(paced > 0, "no accept was throttled: the storm was too small");
    ensure!(counter("connect_rate_limit")? == 500, "the metric must report the configured rate");
    let max = before + MEMORY_PER_CLIENT * number as u64 + MEMORY_BASE;
    ensure!(peak <= max, "the node uses {peak} B, but the limit is {max} B");
    let current = counter("sessions")?;
    ensure!(current >= number as u64, "only {current} clients are connected");
    drop(connected);
    storm_runtime.shutdown_background();
    cluster.finish().await
}

/// Returns a runtime whose threads have a low priority, because real clients do not compete with the broker for CPU.
fn low_priority_runtime() -> Result<Runtime> {
    let lower_priority = || {
        // On Linux this affects only the current thread. If it fails, the latencies are worse but the test is still
        // valid.
        let _ = rustix::process::nice(NICE);
    };
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    Ok(builder.worker_threads(2).enable_all().on_thread_start(lower_priority).build()?)
}

/// The outcome of the storm.
struct Storm {
    /// The established connections.
    connected: Vec<TcpStream>,
    /// The number of attempts that were rejected or timed out.
    failed_attempts: u64,
    /// The number of connections taken over by the same client's earlier attempt, which the kernel delivered after the
    /// client had abandoned it.
    taken_over: usize,
}

/// Connects `number` clients at once, and returns when all are connected.
async fn storm(address: SocketAddr, number: usize) -> Result<Storm> {
    // Limits concurrent SYNs to what the kernel queues. Any more would be delayed by seconds.
    let dial_slots = Arc::new(Semaphore::new(2_048));
    let mut connecting: JoinSet<_> =
        (0..number).map(|client| connect_with_retry(address, client, Arc::clone(&dial_slots))).collect();
    let time_limit = TIMEOUT_PER_CLIENT * u32::try_from(number)? + TIMEOUT_BASE;
    let mut connected = Vec::new();
    let mut failed_attempts = 0;
    let mut taken_over = 0;
    while let Some(client) = timeout(time_limit, connecting.join_next())
        .await
        .context("timed out waiting for all clients to connect")?
    {
        let (client, socket, failures) = client??;
        connected.push((client, socket));
        failed_attempts += failures;
        if connecting.is_empty() {
            let gone: Vec<_> = connected.extract_if(.., |(_, socket)| has_hung_up(socket)).collect();
            taken_over += gone.len();
            for (client, _) in gone {
                connecting.spawn(connect_with_retry(address, client, Arc::clone(&dial_slots)));
            }
        }
    }
    let connected = connected.into_iter().map(|(_, socket)| socket).collect();
    Ok(Storm { connected, failed_attempts, taken_over })
}

/// Runs all pairs on the calling thread's own runtime, so that the storm's client-side load does not distort their
/// latencies.
fn measure_pairs(address: SocketAddr, phase: &Arc<Phase>) -> Result<(Vec<Duration>, Vec<Duration>)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut pairs: JoinSet<_> =
            (0..PAIRS).map(|pair| measure_pair(address, pair, Arc::clone(phase))).collect();
        let mut before = Vec::new();
        let mut during = Vec::new();
        while let Some(pair) = pairs.join_next().await {
            let (baseline, in_storm) = pair??;
            before.extend(baseline);
            during.extend(in_storm);
        }
        Ok((before, during))
    })
}

/// Sends messages from one client to another, and returns their latencies before and during the storm.
async fn measure_pair(
    address: SocketAddr,
    pair: usize,
    phase: Arc<Phase>,
) -> Result<(Vec<Duration>, Vec<Duration>)> {
    let topic = format!("stayed/{pair}");
    let mut receiver =
        Client::connect(Options::new(address, &format!("receiver-{pair}"), Version::V5)).await?;
    receiver.subscribe(&topic, QoS::One).await?;
    let mut sender = Client::connect(Options::new(address, &format!("sender-{pair}"), Version::V311)).await?;
    let mut before = Vec::new();
    let mut during = Vec::new();
    let mut ticker = interval(PUBLISH_INTERVAL);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for number in 0_u64.. {
        ticker.tick().await;
        if phase.is_done.load(Ordering::Relaxed) {
            break;
        }
        let is_baseline = !phase.has_started.load(Ordering::Relaxed);
        let sent = Instant::now();
        sender
            .publish(&topic, &number.to_be_bytes(), QoS::One, false)
            .await
            .context("an existing publisher failed during the storm")?;
        let message = receiver.next().await.context("an existing subscriber failed during the storm")?;
        ensure!(message.payload.as_ref() == number.to_be_bytes(), "pair {pair} lost message {number}");
        if is_baseline { &mut before } else { &mut during }.push(sent.elapsed());
        if is_baseline && before.len() == BASELINE_MESSAGES {
            phase.ready_pairs.fetch_add(1, Ordering::Relaxed);
        }
    }
    Ok((before, during))
}

/// Retries until the client is accepted. Returns its number, its connection and the number of failed attempts.
async fn connect_with_retry(
    address: SocketAddr,
    number: usize,
    dial_slots: Arc<Semaphore>,
) -> Result<(usize, TcpStream, u64)> {
    let id = format!("storm-{number}");
    for failures in 0.. {
        // Waiting for a permit does not count toward the timeout of the attempt.
        let permit = dial_slots.acquire().await?;
        let attempt = async {
            let mut connection = Connection::open(address).await?;
            drop(permit);
            connection.send(&Connect::new(Version::V311, &id).encode()).await?;
            anyhow::Ok((connection.next().await?, connection))
        };
        if let Ok(Ok((connack, connection))) = timeout(ATTEMPT_TIMEOUT, attempt).await {
            match (connack.first_byte, &connack.body[..]) {
                (CONNACK, [0, 0]) => return Ok((number, connection.into_stream(), failures)),
                // Return code 3, Server Unavailable, is how MQTT 3.1.1 reports a busy server.
                (CONNACK, [0, 3]) => {}
                _ => bail!("{id}: unexpected response {connack:x?}"),
            }
        }
        sleep(RETRY_DELAY * u32::try_from(1 + number % 10)?).await;
    }
    bail!("out of attempts")
}

fn has_hung_up(socket: &TcpStream) -> bool {
    socket.try_read(&mut [0; 4]).is_ok_and(|read| read == 0)
}

/// Raises the open file limit to what the clients need, for this process and the nodes that it starts.
fn raise_file_limit(clients: usize) -> Result<()> {
    let needed = clients as u64 + 1_024;
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < needed) {
        let hard = limit.maximum;
        ensure!(
            hard.is_none_or(|max| max >= needed),
            "{clients} clients need {needed} open files, but the hard limit is {hard:?}"
        );
        limit.current = Some(needed);
        setrlimit(Resource::Nofile, limit)?;
    }
    Ok(())
}

/// Returns the resident memory of a process, in bytes.
fn resident_bytes(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    let kib: u64 = line.trim().trim_end_matches("kB").trim().parse()?;
    Ok(kib << 10)
}

fn milliseconds(time: Option<Duration>) -> f64 {
    time.unwrap_or_default().as_secs_f64() * 1e3
}
