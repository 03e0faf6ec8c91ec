//! The persistent session scenario: messages are queued while the clients are offline, and consumed when they
//! reconnect.
//!
//! With `--online` the clients consume during publishing. `--leave` and `--take` each run one half, so that the broker
//! can be restarted or killed in between. Start at [`measure`].

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::parallel::{CONNECT_CONCURRENCY, in_parallel};
use super::run::Run;
use super::workers::Workers;
use crate::arguments::{Common, Durable, to_qos};
use crate::connection::{Client, Connection};
use crate::pace::Pace;
use crate::packet::Template;
use crate::publisher::Publisher;
use crate::report::{Phase, Report};
use crate::run_state::{RunState, histogram};
use crate::tally::{Tally, messages};

/// Creates the sessions, publishes, consumes, and deletes the sessions, or runs only one half of that.
///
/// # Errors
/// Fails if the broker closes a connection, or loses a session that this run created.
pub(super) async fn measure(arguments: &Durable, common: &Common) -> Result<Report> {
    let Durable { publishers, sessions, messages: each, qos, size, inflight, online, .. } = *arguments;
    let mut run = Run::prepare(common).await?;
    if let Some(name) = arguments.leave.as_ref().or(arguments.take.as_ref()) {
        run.name = format!("bench-{name}");
    }
    let state = Arc::new(RunState::new(publishers, sessions)?);
    let mut workers = Workers::new(&state, run.quiet);
    let mut phases = Vec::new();
    if arguments.take.is_none() {
        subscribe(&run, sessions, qos).await?;
    }
    if online {
        phases.extend(online_phases(&run, arguments, common.stall_timeout(qos), &mut workers).await?);
    } else if arguments.take.is_none() {
        phases.push(queue(&run, arguments, &mut workers).await?);
    } else {
        (0..publishers).for_each(|publisher| state.sent(publisher, each));
    }
    if !online && arguments.leave.is_none() {
        phases.push(take(&run, arguments, common.stall_timeout(qos), &mut workers).await?);
    }
    let tallies = workers.end().await?;
    let brokers = run.brokers()?;
    let mut counted = None;
    if arguments.leave.is_none() {
        let sent = |publisher| state.sent_by(publisher);
        counted = Some(messages(qos, size, state.published(), state.expected(), &tallies, sent));
        delete_sessions(&run, sessions).await?;
    }
    Ok(Report {
        scenario: "durable",
        load: format!(
            "{publishers} publishers of {each} messages, {sessions} sessions {}, QoS {qos}, {size} B, {inflight} in \
             flight each",
            if online { "online" } else { "away" }
        ),
        messages: counted,
        phases,
        brokers,
        bytes_per_connection: None,
        joins: None,
        per_message: None,
        ordered: true,
    })
}

/// Publishes and consumes concurrently.
async fn online_phases(
    run: &Run,
    arguments: &Durable,
    stall_timeout: Duration,
    workers: &mut Workers,
) -> Result<[Phase; 2]> {
    let state = Arc::clone(workers.state());
    resume(run, arguments, workers).await?;
    state.measure();
    let cpu = run.cpu()?;
    let started = state.now();
    publish(run, arguments, workers).await?;
    workers.wait_published().await?;
    let publishing = state.now().saturating_sub(started);
    workers.wait_drained(stall_timeout).await?;
    let delivering = state.last_received().saturating_sub(started);
    let cpu = run.cpu_since(cpu)?;
    let latency = state.latency();
    Ok([
        Phase::new("publish", "messages", state.published(), publishing, None, &histogram()?),
        Phase::new("deliver", "deliveries", state.received(), delivering, cpu, &latency),
    ])
}

/// Publishes while the sessions are offline.
async fn queue(run: &Run, arguments: &Durable, workers: &mut Workers) -> Result<Phase> {
    let state = Arc::clone(workers.state());
    let resident = run.settled_resident().await?;
    let cpu = run.cpu()?;
    let started = state.now();
    publish(run, arguments, workers).await?;
    workers.wait_published().await?;
    let time = state.now().saturating_sub(started);
    let cpu = run.cpu_since(cpu)?;
    let phase = Phase::new("queue", "messages", state.published(), time, cpu, &histogram()?);
    Ok(phase.with_memory(resident, run.settled_resident().await?))
}

/// Reconnects the sessions and consumes their queues.
async fn take(
    run: &Run,
    arguments: &Durable,
    stall_timeout: Duration,
    workers: &mut Workers,
) -> Result<Phase> {
    let state = Arc::clone(workers.state());
    let cpu = run.cpu()?;
    let started = state.now();
    resume(run, arguments, workers).await?;
    workers.wait_drained(stall_timeout).await?;
    let time = state.last_received().saturating_sub(started);
    Ok(Phase::new("take", "deliveries", state.received(), time, run.cpu_since(cpu)?, &histogram()?))
}

fn client(run: &Run, number: u32) -> Client {
    Client { durable: true, ..run.client("d", number) }
}

/// Creates the sessions and disconnects them.
async fn subscribe(run: &Run, sessions: u32, qos: u8) -> Result<()> {
    in_parallel(sessions, CONNECT_CONCURRENCY, |number| {
        let address = run.endpoints.subscriber(number);
        let client = client(run, number);
        let filter = run.topic('+');
        async move {
            let mut session = Connection::open(address, &client).await?;
            session.subscribe(&filter, to_qos(qos)).await?;
            session.close().await
        }
    })
    .await?;
    Ok(())
}

/// Reconnects the sessions and starts consuming. With `--take` a missing session is not an error, and its messages
/// count as lost.
async fn resume(run: &Run, arguments: &Durable, workers: &mut Workers) -> Result<()> {
    let sessions = arguments.sessions;
    let publishers = arguments.publishers;
    let is_take_only = arguments.take.is_some();
    let opened = in_parallel(sessions, CONNECT_CONCURRENCY, |number| {
        let address = run.endpoints.subscriber(number);
        let client = client(run, number);
        async move {
            let session = Connection::open(address, &client).await?;
            let is_present = session.session_present || is_take_only;
            ensure!(is_present, "the broker lost the persistent session of {}", client.id);
            Ok(session)
        }
    })
    .await?;
    opened.into_iter().for_each(|session| workers.subscribe(session, Tally::new(0, publishers), false));
    Ok(())
}

async fn publish(run: &Run, arguments: &Durable, workers: &mut Workers) -> Result<()> {
    let Durable { publishers, messages, qos, size, inflight, .. } = *arguments;
    for number in 0..publishers {
        let connection = Connection::open(run.endpoints.publisher(number), &run.client("p", number)).await?;
        let publisher = Publisher {
            number,
            template: Template::new(&run.topic(number), to_qos(qos), false, size as usize)?,
            qos: to_qos(qos),
            messages: Some(messages),
            window: inflight,
            pace: Pace::new(workers.state().now(), 0.0, publishers, number),
        };
        workers.publish(publisher, connection);
    }
    Ok(())
}

/// Deletes the persistent sessions by connecting with a clean session.
async fn delete_sessions(run: &Run, sessions: u32) -> Result<()> {
    in_parallel(sessions, CONNECT_CONCURRENCY, |number| {
        let address = run.endpoints.subscriber(number);
        let client = run.client("d", number);
        async move { Connection::open(address, &client).await?.close().await }
    })
    .await?;
    Ok(())
}
