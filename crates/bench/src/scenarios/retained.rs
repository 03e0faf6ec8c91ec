//! The retained message scenario: publishers store messages, and subscribers read them back with a wildcard
//! subscription.
//!
//! Start at [`measure`].

use std::sync::Arc;

use anyhow::Result;
use mqttbytes::QoS;

use super::parallel::{CONNECT_CONCURRENCY, in_parallel};
use super::run::Run;
use super::workers::Workers;
use crate::arguments::{Common, Retained, to_qos};
use crate::connection::Connection;
use crate::pace::Pace;
use crate::packet::Template;
use crate::publisher::Publisher;
use crate::report::{Phase, Report};
use crate::run_state::{RunState, histogram};
use crate::tally::{Tally, messages};

/// Stores retained messages, reads them back, and deletes them unless `keep` is set.
///
/// # Errors
/// Fails if the broker closes a connection.
pub(super) async fn measure(arguments: &Retained, common: &Common) -> Result<Report> {
    let Retained { topics, publishers, subscribers, qos, size, keep, .. } = *arguments;
    let run = Run::prepare(common).await?;
    let state = Arc::new(RunState::new(publishers, subscribers)?);
    let none = histogram()?;

    let cpu = run.cpu()?;
    let started = state.now();
    store(&run, arguments, &state, Template::numbered).await?;
    let storing = state.now().saturating_sub(started);
    let store_cpu = run.cpu_since(cpu)?;

    let readers = in_parallel(subscribers, CONNECT_CONCURRENCY, |number| {
        let address = run.endpoints.subscriber(number);
        let client = run.client("s", number);
        async move { Connection::open(address, &client).await }
    })
    .await?;
    let mut workers = Workers::new(&state, run.quiet);
    let cpu = run.cpu()?;
    let started = state.now();
    for mut reader in readers {
        reader.queue_subscribe(&run.topic('#'), to_qos(qos))?;
        workers.subscribe(reader, Tally::new(0, publishers), false);
    }
    workers.wait_drained(common.stall_timeout(qos)).await?;
    let reading = state.last_received().saturating_sub(started);
    let read_cpu = run.cpu_since(cpu)?;
    let delivered = state.received();
    let tallies = workers.end().await?;

    let messages = messages(qos, size, state.published(), state.expected(), &tallies, |publisher| {
        state.sent_by(publisher)
    });
    let brokers = run.brokers()?;
    if !keep {
        let clearing = Arc::new(RunState::new(publishers, subscribers)?);
        store(&run, arguments, &clearing, |topic, qos, _| Template::clearing(topic, qos)).await?;
    }
    Ok(Report {
        scenario: "retained",
        load: format!(
            "{topics} topics by {publishers} publishers, {subscribers} readers, QoS {qos}, {size} B"
        ),
        messages: Some(messages),
        phases: vec![
            Phase::new("store", "messages", u64::from(topics), storing, store_cpu, &none),
            Phase::new("read", "deliveries", delivered, reading, read_cpu, &none),
        ],
        brokers,
        bytes_per_connection: None,
        joins: None,
        per_message: None,
        ordered: false,
    })
}

/// Publishes a retained message to each topic.
async fn store(
    run: &Run,
    arguments: &Retained,
    state: &Arc<RunState>,
    template: impl Fn(&str, QoS, usize) -> Result<Template>,
) -> Result<()> {
    let Retained { topics, publishers, qos, size, inflight, .. } = *arguments;
    let mut workers = Workers::new(state, run.quiet);
    for number in 0..publishers {
        let connection = Connection::open(run.endpoints.publisher(number), &run.client("p", number)).await?;
        let share = topics / publishers + u32::from(number < topics % publishers);
        let publisher = Publisher {
            number,
            template: template(&run.topic(number), to_qos(qos), size as usize)?,
            qos: to_qos(qos),
            messages: Some(u64::from(share)),
            // There is no subscriber yet, so QoS 0 has no deliveries to wait for.
            window: if qos == 0 { 0 } else { inflight },
            pace: Pace::new(state.now(), 0.0, publishers, number),
        };
        workers.publish(publisher, connection);
    }
    workers.wait_published().await
}
