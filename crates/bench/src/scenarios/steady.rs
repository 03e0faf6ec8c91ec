//! The steady scenario: connected devices and a few back ends exchange single messages at a fixed rate, so that no
//! connection offers the broker anything to batch.
//!
//! `schedule` says when each message is due, `member` names the clients and their topics, and `exchange` is the task of
//! one client. Start at [`measure`].

mod exchange;
mod member;
mod schedule;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use parking_lot::Mutex;
use tokio::signal::ctrl_c;

use self::exchange::{Exchange, Shared};
use self::member::{Fleet, Member};
use self::schedule::Schedule;
use super::parallel::in_parallel;
use super::progress::Progress;
use super::run::Run;
use super::workers::Workers;
use crate::arguments::{Common, Steady, Workload};
use crate::costs::Usage;
use crate::endpoints::addresses;
use crate::metrics::METRICS_PORT;
use crate::report::{Phase, Report};
use crate::run_state::{RunState, histogram};
use crate::tally::{Tally, messages};

/// The number of clients that join or clean up at a time. Mosquitto's listen backlog is 100.
const AT_ONCE: u32 = 90;

/// Runs the load, and deletes what it has stored, even after a failure or Ctrl-C.
///
/// # Errors
/// Fails if the arguments are invalid, or if the broker rejects a client, closes a connection or loses a session.
pub(super) async fn measure(arguments: &Steady, common: &Common) -> Result<Report> {
    let schedule = Schedule::new(arguments)?;
    let metrics = addresses(&arguments.metrics, METRICS_PORT).await?;
    // Report a wrong address before thousands of devices have connected.
    Usage::read(&[], &metrics).await?.check_nodes(metrics.len())?;
    let fleet = Arc::new(Fleet { run: Run::prepare(common).await?, arguments: arguments.clone() });
    let report =
        interruptible(run_load(&fleet, schedule, &metrics, common.stall_timeout(arguments.qos))).await;
    let cleaned = if arguments.keep { Ok(()) } else { interruptible(clean_up(&fleet)).await };
    let report = report?;
    cleaned.context("failed to delete the sessions and retained messages of the run")?;
    Ok(report)
}

async fn interruptible<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        result = work => result,
        Ok(()) = ctrl_c() => bail!("interrupted"),
    }
}

async fn run_load(
    fleet: &Arc<Fleet>,
    schedule: Schedule,
    metrics: &[SocketAddr],
    patience: Duration,
) -> Result<Report> {
    let Fleet { run, arguments } = &**fleet;
    let (shared, mut workers) = start(fleet, schedule).await?;
    let state = &shared.state;

    workers.wait_until(schedule.measured_from).await?;
    let from = state.now();
    let received = state.received();
    let cpu = run.cpu()?;
    let before = Usage::read(&run.pids(), metrics).await?;
    workers.wait_until(schedule.end).await?;
    workers.wait_delivered(schedule.deliveries(), patience.saturating_add(schedule.away)).await?;
    let cpu = run.cpu_since(cpu)?;
    let delivered = state.received() - received;
    let costs = Usage::read(&run.pids(), metrics).await?.costs_since(&before, cpu, delivered);
    let time = state.last_received().max(schedule.end).saturating_sub(from);
    let brokers = run.brokers()?;
    let tallies = workers.end().await?;

    let mut phases = vec![Phase::new("deliver", "deliveries", delivered, time, cpu, &state.latency())];
    if arguments.churn.is_some() {
        let reconnects = shared.reconnects.lock();
        phases.push(Phase::new("reconnect", "connections", reconnects.len(), time, None, &reconnects));
    }
    let sent = |source| state.sent_by(source);
    Ok(Report {
        scenario: "steady",
        load: describe(fleet),
        messages: Some(messages(
            arguments.qos,
            arguments.size,
            state.published(),
            state.expected(),
            &tallies,
            sent,
        )),
        phases,
        brokers,
        bytes_per_connection: None,
        joins: None,
        per_message: Some(costs),
        ordered: !arguments.workload.is_from_devices(),
    })
}

/// Connects and subscribes all clients, and then starts the clock and their tasks.
async fn start(fleet: &Arc<Fleet>, schedule: Schedule) -> Result<(Arc<Shared>, Workers)> {
    let Steady { workload, devices, back_ends, .. } = fleet.arguments;
    let members = (0..devices).map(|number| Member::device(fleet, number));
    let members: Vec<Member> =
        members.chain((0..back_ends).map(|number| Member::back_end(fleet, number))).collect();
    let mut progress = Progress::new(fleet.run.quiet);
    let connections = in_parallel(devices + back_ends, AT_ONCE, |index| {
        progress.update(|| format!("{index} of {} clients have started to connect", members.len()));
        let member = members[index as usize].clone();
        async move { member.connect(0).await }
    })
    .await?;

    let state = Arc::new(RunState::new(schedule.sources, schedule.copies)?);
    let mut workers = Workers::new(&state, fleet.run.quiet).with_memory_of(fleet.run.pids());
    let shared = Arc::new(Shared { state, schedule, reconnects: Mutex::new(histogram()?) });
    let new_tally = |first, sources| Arc::new(Mutex::new(Tally::new(first, sources)));
    // Separate tallies of the back ends would have gaps, and would therefore grow throughout the run.
    let of_back_ends = new_tally(0, if workload.is_from_devices() { devices } else { 0 });
    for (member, connection) in members.into_iter().zip(connections) {
        let tally = match workload {
            _ if !member.is_device => Arc::clone(&of_back_ends),
            Workload::Telemetry | Workload::State => new_tally(0, 0),
            Workload::Commands => new_tally(member.number, 1),
            Workload::Broadcast => new_tally(0, 1),
        };
        workers.spawn(Exchange::new(member, Arc::clone(&shared), tally)?.run(connection));
    }
    Ok((shared, workers))
}

async fn clean_up(fleet: &Arc<Fleet>) -> Result<()> {
    let Steady { devices, back_ends, .. } = fleet.arguments;
    // The back ends go first, so that the deletions of retained messages are not queued for them.
    in_parallel(back_ends, AT_ONCE, |number| Member::back_end(fleet, number).clean_up()).await?;
    in_parallel(devices, AT_ONCE, |number| Member::device(fleet, number).clean_up()).await?;
    Ok(())
}

fn describe(fleet: &Fleet) -> String {
    let Steady { workload, devices, back_ends, rate, qos, size, durable, churn, away, .. } = fleet.arguments;
    format!(
        "{}, {devices} devices and {back_ends} back ends with {} sessions{}, QoS {qos}, {size} B, {rate} per second{}",
        format!("{workload:?}").to_lowercase(),
        if durable { "persistent" } else { "clean" },
        if fleet.run.endpoints.tls.is_some() { " over TLS" } else { "" },
        churn.map_or_else(String::new, |churn| format!(", {churn} devices per second offline for {away} s")),
    )
}
