//! The connect scenario: measures the connect rate, the connect latency, and the broker's memory per idle connection.
//!
//! Start at [`measure`].

use std::time::Instant;

use anyhow::{Result, bail};
use mqttbytes::QoS;

use super::parallel::in_parallel;
use super::progress::Progress;
use super::run::Run;
use crate::arguments::{Common, Connect};
use crate::connection::{Connection, with_timeout};
use crate::packet::{Frame, Template};
use crate::report::{Phase, Report};
use crate::run_state::histogram;
use crate::stamp::Stamp;

/// The number of warm-up connections, which keep the broker's one-time allocations out of the measurement.
pub(super) const WARM_UP: u32 = 10;

/// The payload size in bytes of the message that each connection gets with `--receive`.
const SIZE: usize = 256;

/// Opens all connections, measures the broker, and closes them.
///
/// # Errors
/// Fails if the broker rejects a connection.
pub(super) async fn measure(arguments: &Connect, common: &Common) -> Result<Report> {
    let Connect { connections, at_once, receive, .. } = *arguments;
    let subscribe = arguments.subscribe || receive;
    let run = Run::prepare(common).await?;
    let mut warm = open(&run, "w", WARM_UP, at_once, subscribe).await?;
    if receive {
        deliver_to_each(&run, "w", warm.iter_mut().map(|(connection, _)| connection)).await?;
    }
    for (connection, _) in warm {
        connection.close().await?;
    }

    let resident = run.resident()?;
    let cpu = run.cpu()?;
    let started = Instant::now();
    let mut opened = open(&run, "c", connections, at_once, subscribe).await?;
    let time = started.elapsed();
    let cpu = run.cpu_since(cpu)?;
    if receive {
        deliver_to_each(&run, "c", opened.iter_mut().map(|(connection, _)| connection)).await?;
    }
    let grown = run.resident()?.zip(resident).map(|(now, before)| now.saturating_sub(before));
    let mut latency = histogram()?;
    opened.iter().for_each(|(_, micros)| latency.saturating_record(*micros));
    let brokers = run.brokers()?;
    close(opened.into_iter().map(|(connection, _)| connection).collect(), at_once).await?;
    Ok(Report {
        scenario: "connect",
        load: format!(
            "{connections} connections, {at_once} opened at a time{}",
            if receive {
                ", each subscribes and receives a message"
            } else if subscribe {
                ", each subscribes"
            } else {
                ""
            }
        ),
        messages: None,
        phases: vec![Phase::new("connect", "connections", u64::from(connections), time, cpu, &latency)],
        brokers,
        bytes_per_connection: grown.map(|bytes| bytes / u64::from(connections)),
        joins: None,
        per_message: None,
        ordered: true,
    })
}

/// Opens connections, and returns each with its latency in microseconds.
pub(super) async fn open(
    run: &Run,
    kind: &str,
    count: u32,
    at_once: u32,
    subscribe: bool,
) -> Result<Vec<(Connection, u64)>> {
    let mut progress = Progress::new(run.quiet);
    in_parallel(count, at_once, |number| {
        progress.update(|| format!("{number} connections opened"));
        let address = run.endpoints.subscriber(number);
        let client = run.client(kind, number);
        let topic = run.topic(format_args!("{kind}/{number}"));
        async move {
            let started = Instant::now();
            let mut connection = Connection::open(address, &client).await?;
            if subscribe {
                connection.subscribe(&topic, QoS::AtLeastOnce).await?;
            }
            let micros = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
            Ok((connection, micros))
        }
    })
    .await
}

/// Closes connections, the last first.
pub(super) async fn close(mut connections: Vec<Connection>, at_once: u32) -> Result<()> {
    let count = u32::try_from(connections.len())?;
    in_parallel(count, at_once, |_| {
        let last = connections.pop();
        async move { if let Some(connection) = last { connection.close().await } else { Ok(()) } }
    })
    .await?;
    Ok(())
}

/// Publishes a message to each connection and waits for it.
async fn deliver_to_each(
    run: &Run,
    kind: &str,
    connections: impl Iterator<Item = &mut Connection>,
) -> Result<()> {
    let mut publisher = Connection::open(run.endpoints.publisher(0), &run.client("p", 0)).await?;
    for (number, connection) in (0..).zip(connections) {
        let topic = run.topic(format_args!("{kind}/{number}"));
        let stamp = Stamp { publisher: 0, sequence: number, sent: std::time::Duration::ZERO };
        Template::new(&topic, QoS::AtMostOnce, false, SIZE)?.write(&mut publisher.output, 0, stamp);
        publisher.flush().await?;
        with_timeout(async {
            loop {
                if let Some(frame) = connection.input.next()? {
                    match frame {
                        Frame::Publish { .. } => return Ok(()),
                        other => bail!("expected PUBLISH, received {other:?}"),
                    }
                }
                connection.ready().await?;
                connection.try_read()?;
            }
        })
        .await?;
    }
    publisher.close().await
}
