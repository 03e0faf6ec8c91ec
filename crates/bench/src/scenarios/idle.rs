//! Idle background load: connections without traffic, and filters that match no message.
//!
//! Start at [`Idle::open`].

use std::time::Instant;

use anyhow::Result;
use mqttbytes::QoS;

use super::connect::{WARM_UP, close, open};
use super::parallel::{CONNECT_CONCURRENCY, in_parallel};
use super::run::Run;
use crate::arguments::Traffic;
use crate::connection::Connection;
use crate::report::Phase;
use crate::run_state::histogram;

/// The number of connections that hold the filters. It is small, so that the cost of connections is not attributed to
/// the filters.
const FILTER_CONNECTIONS: u32 = 10;

/// The number of filters per SUBSCRIBE.
const FILTERS_PER_SUBSCRIBE: u32 = 500;

/// The idle connections, and the measurements of setting them up.
#[derive(Debug)]
pub(super) struct Idle {
    connections: Vec<Connection>,
    /// The phases `idle` and `filters`, if they were requested.
    pub(super) phases: Vec<Phase>,
}

impl Idle {
    /// Opens the requested idle connections and subscribes to the idle filters.
    ///
    /// # Errors
    /// Fails if the broker rejects a connection or a filter.
    pub(super) async fn open(run: &Run, traffic: &Traffic) -> Result<Self> {
        let mut idle = Self { connections: Vec::new(), phases: Vec::new() };
        if traffic.idle_connections > 0 {
            idle.connect(run, traffic.idle_connections).await?;
        }
        if traffic.idle_filters > 0 {
            idle.subscribe(run, traffic.idle_filters, traffic.qos()).await?;
        }
        Ok(idle)
    }

    /// Closes the connections.
    ///
    /// # Errors
    /// Fails if the broker has broken one of them.
    pub(super) async fn close(self) -> Result<()> {
        close(self.connections, CONNECT_CONCURRENCY).await
    }

    async fn connect(&mut self, run: &Run, count: u32) -> Result<()> {
        let opened = |count, kind| async move {
            let opened = open(run, kind, count, CONNECT_CONCURRENCY, false).await?;
            anyhow::Ok(opened.into_iter().map(|(connection, _)| connection).collect::<Vec<Connection>>())
        };
        close(opened(WARM_UP, "w").await?, CONNECT_CONCURRENCY).await?;
        let resident = run.settled_resident().await?;
        let cpu = run.cpu()?;
        let started = Instant::now();
        self.connections.extend(opened(count, "i").await?);
        let time = started.elapsed();
        let cpu = run.cpu_since(cpu)?;
        let phase = Phase::new("idle", "connections", u64::from(count), time, cpu, &histogram()?);
        self.phases.push(phase.with_memory(resident, run.settled_resident().await?));
        Ok(())
    }

    async fn subscribe(&mut self, run: &Run, count: u32, qos: QoS) -> Result<()> {
        let holders = FILTER_CONNECTIONS.min(count);
        let connections = open(run, "f", holders, CONNECT_CONCURRENCY, false).await?;
        let mut connections = connections.into_iter().map(|(connection, _)| connection);
        let resident = run.settled_resident().await?;
        let cpu = run.cpu()?;
        let started = Instant::now();
        let held = in_parallel(holders, holders, |number| {
            let run = run.clone();
            let connection = connections.next();
            async move {
                let Some(mut connection) = connection else { return Ok(None) };
                for filters in filter_batches(count, holders, number) {
                    let filters = filters.map(|filter| run.topic(format_args!("f/{filter:08}")));
                    connection.subscribe_all(filters, qos).await?;
                }
                Ok(Some(connection))
            }
        })
        .await?;
        let time = started.elapsed();
        let cpu = run.cpu_since(cpu)?;
        self.connections.extend(held.into_iter().flatten());
        let phase = Phase::new("filters", "filters", u64::from(count), time, cpu, &histogram()?);
        self.phases.push(phase.with_memory(resident, run.settled_resident().await?));
        Ok(())
    }
}

/// Returns the filter numbers of holder `number`, in groups of one SUBSCRIBE each.
fn filter_batches(count: u32, holders: u32, number: u32) -> impl Iterator<Item = impl Iterator<Item = u32>> {
    let share = count / holders + u32::from(number < count % holders);
    let first = number * (count / holders) + number.min(count % holders);
    let starts = (first..first + share).step_by(FILTERS_PER_SUBSCRIBE as usize);
    starts.map(move |start| start..(start + FILTERS_PER_SUBSCRIBE).min(first + share))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_filter_is_subscribed_to_once() {
        for (count, holders) in [(1, 1), (7, 7), (1_003, 10), (20_000, 10)] {
            let all: Vec<u32> =
                (0..holders).flat_map(|number| filter_batches(count, holders, number).flatten()).collect();
            assert_eq!(all, (0..count).collect::<Vec<u32>>());
            let largest = (0..holders)
                .flat_map(|number| filter_batches(count, holders, number).map(Iterator::count))
                .max();
            assert_eq!(largest, Some((count.div_ceil(holders) as usize).min(FILTERS_PER_SUBSCRIBE as usize)));
        }
    }
}
