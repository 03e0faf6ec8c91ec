//! What one message costs the broker, from the counters of the operating system and of zwerm. Start at [`Usage::read`].

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Serialize;

use crate::metrics::{sample, scrape};
use crate::process::{context_switches, written_bytes};

/// The costs of one delivery, summed over all nodes. A figure is `None` if it was not measured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Costs {
    /// The user and system CPU time.
    pub cpu_microseconds: Option<f64>,
    /// The bytes written to storage.
    pub disk_bytes: Option<f64>,
    /// The context switches of all threads that are alive at the end.
    pub wake_ups: Option<f64>,
    /// The disk syncs.
    pub syncs: Option<f64>,
    /// The entries that were proposed to the shards' Raft logs. Each is one batch of commands.
    pub raft_entries: Option<f64>,
    /// The Raft requests between nodes, without their replies.
    pub raft_calls: Option<f64>,
    /// The writes to connections between nodes.
    pub peer_writes: Option<f64>,
}

/// The broker's counters at one moment.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    disk_bytes: Option<u64>,
    /// The context switches by thread ID. Their sum would decrease when a thread exits.
    switches: BTreeMap<u32, u64>,
    /// The metrics of all nodes.
    metrics: String,
}

impl Usage {
    /// Reads the counters of the processes `pids`, and the metrics at `nodes`.
    ///
    /// # Errors
    /// Fails if an address does not serve metrics over plain HTTP.
    pub(crate) async fn read(pids: &[u32], nodes: &[SocketAddr]) -> Result<Self> {
        let disk_bytes = if pids.is_empty() { None } else { pids.iter().copied().map(written_bytes).sum() };
        let switches = pids.iter().copied().flat_map(context_switches).collect();
        let mut metrics = String::new();
        for node in nodes {
            metrics += &scrape(*node).await?;
        }
        Ok(Self { disk_bytes, switches, metrics })
    }

    /// Checks that the metrics of `scraped` nodes cover their cluster.
    ///
    /// # Errors
    /// Fails if more nodes are up, whose work would be missing from the costs.
    #[expect(clippy::cast_precision_loss, reason = "a number of nodes is small")]
    pub(crate) fn check_nodes(&self, scraped: usize) -> Result<()> {
        let up = self.values("zwerm_cluster_nodes_up", "").next().unwrap_or(0.0);
        ensure!(
            up <= scraped as f64,
            "--metrics names {scraped} of the {up} nodes that are up; list all of them"
        );
        Ok(())
    }

    /// Divides `cpu`, and the increase of each counter since `before`, by the number of deliveries.
    #[expect(clippy::cast_precision_loss, reason = "averages for people")]
    pub(crate) fn costs_since(&self, before: &Self, cpu: Option<Duration>, deliveries: u64) -> Costs {
        if deliveries == 0 {
            return Costs::default();
        }
        let each = |total: f64| total.max(0.0) / deliveries as f64;
        let metric = |name, kind| Some(each(self.sum(name, kind)? - before.sum(name, kind).unwrap_or(0.0)));
        let switches = self
            .switches
            .iter()
            .map(|(thread, now)| now.saturating_sub(before.switches.get(thread).copied().unwrap_or(0)));
        Costs {
            cpu_microseconds: cpu.map(|cpu| each(cpu.as_secs_f64() * 1e6)),
            disk_bytes: self
                .disk_bytes
                .zip(before.disk_bytes)
                .map(|(now, before)| each(now as f64 - before as f64)),
            wake_ups: (!self.switches.is_empty()).then(|| each(switches.sum::<u64>() as f64)),
            syncs: metric("zwerm_disk_sync_seconds_count", ""),
            raft_entries: metric("zwerm_shard_batches_total", ""),
            raft_calls: metric("zwerm_peer_calls_total", "raft"),
            peer_writes: metric("zwerm_peer_writes_total", ""),
        }
    }

    /// Sums the samples of a metric that have this label `kind`, or returns `None` if there are none.
    fn sum(&self, metric: &str, of_kind: &str) -> Option<f64> {
        self.values(metric, of_kind).reduce(|sum, value| sum + value)
    }

    fn values(&self, metric: &str, of_kind: &str) -> impl Iterator<Item = f64> {
        let samples = self.metrics.lines().filter_map(sample);
        samples.filter_map(move |(name, kind, value)| (name == metric && kind == of_kind).then_some(value))
    }
}

impl fmt::Display for Costs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut line = |title: &str, figures: &[(Option<f64>, usize, &str)]| {
            let known: Vec<String> = figures
                .iter()
                .filter_map(|&(value, decimals, unit)| Some(format!("{:.decimals$} {unit}", value?)))
                .collect();
            if known.is_empty() {
                Ok(())
            } else {
                writeln!(f, "{title:<10} {} per message", known.join(", "))
            }
        };
        line(
            "cost",
            &[
                (self.cpu_microseconds, 1, "us of cpu"),
                (self.disk_bytes, 0, "bytes to disk"),
                (self.wake_ups, 2, "wake-ups"),
            ],
        )?;
        line(
            "metrics",
            &[
                (self.syncs, 3, "syncs"),
                (self.raft_entries, 3, "Raft entries"),
                (self.raft_calls, 3, "Raft calls"),
                (self.peer_writes, 3, "peer writes"),
            ],
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(count: u64, switches: [(u32, u64); 2]) -> Usage {
        let series = [
            "zwerm_disk_sync_seconds_count{store=\"log\"}",
            "zwerm_disk_sync_seconds_count{store=\"queues\"}",
            "zwerm_peer_calls_total{kind=\"raft\"}",
            "zwerm_peer_calls_total{kind=\"raft_reply\"}",
        ];
        let metrics = series.map(|series| format!("{series} {count}\n")).concat();
        Usage { disk_bytes: Some(100 * count), switches: switches.into(), metrics }
    }

    #[test]
    fn the_increase_of_each_known_counter_is_divided_by_the_deliveries() {
        // Thread 2 exits, and thread 3 starts.
        let before = usage(10, [(1, 5), (2, 1_000)]);
        let after = usage(30, [(1, 25), (3, 10)]);
        assert_eq!(
            after.costs_since(&before, Some(Duration::from_millis(1)), 10).to_string(),
            "cost       100.0 us of cpu, 200 bytes to disk, 3.00 wake-ups per message\n\
             metrics    4.000 syncs, 2.000 Raft calls per message\n"
        );
        assert_eq!(after.costs_since(&before, None, 0), Costs::default());
    }

    #[test]
    fn the_metrics_of_part_of_a_cluster_are_rejected() {
        let usage = Usage { metrics: "zwerm_cluster_nodes_up 3\n".to_owned(), ..Usage::default() };
        assert!(usage.check_nodes(2).unwrap_err().to_string().contains("2 of the 3 nodes"));
        usage.check_nodes(3).unwrap();
        Usage::default().check_nodes(0).unwrap();
    }

    #[tokio::test]
    async fn an_unknown_broker_has_no_costs() {
        let usage = Usage::read(&[], &[]).await.unwrap();
        assert_eq!(usage.costs_since(&usage, None, 10).to_string(), "");
    }
}
