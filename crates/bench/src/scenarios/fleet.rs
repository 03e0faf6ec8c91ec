//! The fleet scenario: many devices join as typical firmware does, which is what a broker faces after an outage.
//!
//! A device connects with a retained will, subscribes to two filters of its own, and publishes its retained status.
//! Afterward, a sample of the devices must receive a command through another node. Start at [`measure`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use mqttbytes::QoS;
use mqttbytes::v4::LastWill;
use tokio::time::timeout;

use super::bystanders::Bystanders;
use super::parallel::in_parallel;
use super::progress::Progress;
use super::run::Run;
use crate::arguments::{Common, Fleet};
use crate::connection::{Client, Connection};
use crate::endpoints::addresses;
use crate::metrics::METRICS_PORT;
use crate::peer_traffic::PeerTraffic;
use crate::report::{Joins, Messages, Phase, Report};
use crate::run_state::histogram;

/// The maximum number of devices that are sent a command.
const SAMPLE_SIZE: u32 = 50;

/// The payload of a command.
const COMMAND: &[u8] = b"toggle";

/// Lets the devices join, verifies a sample of them, and removes what they have stored.
///
/// # Errors
/// Fails if the broker rejects a device or closes a connection.
pub(super) async fn measure(arguments: &Fleet, common: &Common) -> Result<Report> {
    let Fleet { devices, at_once, durable, offline, pairs, keep, .. } = *arguments;
    let metrics = addresses(&arguments.metrics, METRICS_PORT).await?;
    let run = Arc::new(Run::prepare(common).await?);
    let device = |number| Device { run: Arc::clone(&run), number, durable };
    let mut bystanders = if pairs > 0 { Some(Bystanders::start(&run, pairs).await?) } else { None };

    let resident = run.settled_resident().await?;
    let traffic_before = PeerTraffic::scrape(&metrics).await?;
    bystanders.iter_mut().for_each(Bystanders::begin_load);
    let cpu = run.cpu()?;
    let started = Instant::now();
    let mut progress = Progress::new(run.quiet);
    let mut joined = in_parallel(devices, at_once, |number| {
        progress.update(|| format!("{number} of {devices} devices have started to join"));
        device(number).join(offline)
    })
    .await?;
    let time = started.elapsed();
    let cpu = run.cpu_since(cpu)?;
    drop(progress);
    let latencies = if let Some(bystanders) = bystanders { bystanders.finish().await? } else { Vec::new() };
    let traffic = PeerTraffic::scrape(&metrics).await?.zip(traffic_before);
    let mut latency = histogram()?;
    joined.iter().for_each(|device| latency.saturating_record(device.micros));
    let phase = Phase::new("join", "devices", u64::from(devices), time, cpu, &latency);
    let phase = phase.with_memory(resident, run.settled_resident().await?);
    let brokers = run.brokers()?;

    let messages = verify_sample(&mut joined, device, common.stall_timeout(1)).await?;
    let joins = Joins {
        refused: joined.iter().map(|device| device.refused).sum(),
        peer_traffic: traffic.map(|(after, before)| after.per_operation(&before, devices)),
    };
    in_parallel(devices, at_once, |number| {
        device(number).leave(joined[number as usize].connection.take(), keep)
    })
    .await?;
    Ok(Report {
        scenario: "fleet",
        load: format!(
            "{devices} devices with {} sessions, {at_once} joining at a time{}",
            if durable { "persistent" } else { "clean" },
            if offline { ", then offline" } else { "" },
        ),
        messages: Some(messages),
        phases: std::iter::once(phase).chain(latencies).collect(),
        brokers,
        bytes_per_connection: None,
        joins: Some(joins),
        per_message: None,
        ordered: true,
    })
}

/// Sends a command to each device of a sample, and counts those that arrive within `patience`.
async fn verify_sample(
    joined: &mut [Joined],
    device: impl Fn(u32) -> Device,
    patience: Duration,
) -> Result<Messages> {
    let numbers = sample(u32::try_from(joined.len())?);
    let count = u32::try_from(numbers.len())?;
    let outcomes = in_parallel(count, count, |index| {
        let number = numbers[index as usize];
        device(number).command(joined[number as usize].connection.take(), patience)
    })
    .await?;
    let published = u64::from(count);
    let size = u32::try_from(COMMAND.len())?;
    let mut messages = Messages { qos: 1, size, published, expected: published, ..Messages::default() };
    for (number, (connection, payload)) in numbers.into_iter().zip(outcomes) {
        joined[number as usize].connection = Some(connection);
        messages.delivered += u64::from(payload.as_deref() == Some(COMMAND));
        messages.strange += u64::from(payload.is_some_and(|payload| payload != COMMAND));
    }
    Ok(Messages { lost: published - messages.delivered, ..messages })
}

/// Returns the numbers of distinct devices, from the first to join to the last. Their distance varies, because a fixed
/// one could put them all on the same node.
fn sample(devices: u32) -> Vec<u32> {
    let count = devices.min(SAMPLE_SIZE);
    let stride = devices / count.max(1);
    let scatter = |index: u32| index.wrapping_mul(2_654_435_761) >> 16;
    (0..count).map(|index| index * stride + scatter(index) % stride).collect()
}

/// The outcome of one device's join.
struct Joined {
    /// The connection, unless the device is offline.
    connection: Option<Connection>,
    /// The time from the first attempt to the acknowledgment of the status.
    micros: u64,
    refused: u64,
}

/// One device of the fleet.
struct Device {
    run: Arc<Run>,
    number: u32,
    durable: bool,
}

impl Device {
    fn client(&self) -> Client {
        Client { durable: self.durable, ..self.run.client("d", self.number) }
    }

    fn status_topic(&self) -> String {
        format!("tele/{}/status", self.client().id)
    }

    /// Connects to the node that is `hops` after the device's own. Also returns the number of rejected attempts.
    async fn connect(&self, client: &Client, hops: u32) -> Result<(Connection, u64)> {
        Connection::open_with_retries(self.run.endpoints.subscriber(self.number + hops), client).await
    }

    async fn join(self, offline: bool) -> Result<Joined> {
        let started = Instant::now();
        let status = self.status_topic();
        let client =
            Client { will: Some(LastWill::new(&status, "offline", QoS::AtLeastOnce, true)), ..self.client() };
        let (mut connection, refused) = self.connect(&client, 0).await?;
        let filters = [format!("cmnd/{}/#", client.id), format!("config/{}", client.id)];
        connection.subscribe_all(filters.into_iter(), QoS::AtLeastOnce).await?;
        connection.publish(&status, b"online", true).await?;
        let micros = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
        if offline {
            connection.close().await?;
            return Ok(Joined { connection: None, micros, refused });
        }
        Ok(Joined { connection: Some(connection), micros, refused })
    }

    /// Publishes a command on another node, and returns what the device receives. An offline device then reconnects,
    /// to a third node if there is one.
    async fn command(
        self,
        online: Option<Connection>,
        patience: Duration,
    ) -> Result<(Connection, Option<Vec<u8>>)> {
        let address = self.run.endpoints.publisher(self.number);
        let client = self.client();
        let mut sender = Connection::open(address, &self.run.client("c", self.number)).await?;
        sender.publish(&format!("cmnd/{}/power", client.id), COMMAND, false).await?;
        sender.close().await?;
        let mut connection = match online {
            Some(connection) => connection,
            None => self.connect(&client, 1).await?.0,
        };
        let received = timeout(patience, connection.receive()).await.ok().transpose();
        Ok((connection, received.with_context(|| format!("device {} failed", client.id))?))
    }

    /// Disconnects. Unless `keep` is set, it also deletes the retained status and the session.
    async fn leave(self, online: Option<Connection>, keep: bool) -> Result<()> {
        let mut clean = None;
        match online {
            Some(connection) if keep || self.durable => connection.close().await?,
            online => clean = online,
        }
        if keep {
            return Ok(());
        }
        let mut connection = match clean {
            Some(connection) => connection,
            None => self.connect(&Client { durable: false, ..self.client() }, 0).await?.0,
        };
        connection.publish(&self.status_topic(), &[], true).await?;
        connection.close().await
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_sample_has_distinct_devices_on_several_nodes() {
        for devices in [1, 7, 50, 99, 120, 9_000, 10_000, 100_000_000] {
            let numbers = sample(devices);
            assert_eq!(numbers.len(), devices.min(SAMPLE_SIZE) as usize);
            assert!(
                numbers.is_sorted_by(|one, next| one < next)
                    && numbers.iter().all(|number| *number < devices)
            );
            let nodes: BTreeSet<u32> = numbers.iter().map(|number| number % 3).collect();
            assert_eq!(nodes.len(), devices.min(3) as usize, "{devices} devices");
        }
    }
}
