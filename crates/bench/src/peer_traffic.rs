//! The traffic between zwerm nodes, which is read from their Prometheus metrics. Start at [`PeerTraffic::scrape`].

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use serde::Serialize;

use crate::metrics::{sample, scrape};

/// What all nodes together sent to each other.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct PeerTraffic {
    /// The requests, responses and stream items.
    pub calls: f64,
    /// Their size in bytes.
    pub bytes: f64,
    /// The writes to connections. One write can carry several calls.
    pub writes: f64,
    /// The calls and bytes of each kind.
    pub kinds: BTreeMap<String, PeerCalls>,
}

/// The traffic of one kind of call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct PeerCalls {
    /// The requests, responses and stream items.
    pub calls: f64,
    /// Their size in bytes.
    pub bytes: f64,
}

impl PeerTraffic {
    /// Sums the counters of the nodes. Returns `None` if there are no addresses.
    ///
    /// # Errors
    /// Fails if an address does not serve a zwerm node's metrics over plain HTTP.
    pub(crate) async fn scrape(nodes: &[SocketAddr]) -> Result<Option<Self>> {
        let mut total = Self::default();
        for node in nodes {
            let has_counters = total.add(&scrape(*node).await?);
            ensure!(
                has_counters,
                "{node} exports no zwerm_peer_* metrics: expected the HTTP address of a zwerm node"
            );
        }
        Ok((!nodes.is_empty()).then_some(total))
    }

    /// Adds the counters of one node, and returns whether it has them.
    fn add(&mut self, metrics: &str) -> bool {
        let mut has_counters = false;
        for (name, kind, value) in metrics.lines().filter_map(sample) {
            match name {
                "zwerm_peer_calls_total" => {
                    self.calls += value;
                    self.kinds.entry(kind.to_owned()).or_default().calls += value;
                }
                "zwerm_peer_sent_bytes_total" => {
                    self.bytes += value;
                    self.kinds.entry(kind.to_owned()).or_default().bytes += value;
                }
                "zwerm_peer_writes_total" => self.writes += value,
                _ => continue,
            }
            has_counters = true;
        }
        has_counters
    }

    /// Returns the increase since `before` for each of `count` operations. Kinds without calls are omitted.
    pub(crate) fn per_operation(&self, before: &Self, count: u32) -> Self {
        let each = |now: f64, before: f64| (now - before).max(0.0) / f64::from(count.max(1));
        let kinds = self.kinds.iter().map(|(kind, now)| {
            let before = before.kinds.get(kind).copied().unwrap_or_default();
            (
                kind.clone(),
                PeerCalls { calls: each(now.calls, before.calls), bytes: each(now.bytes, before.bytes) },
            )
        });
        Self {
            calls: each(self.calls, before.calls),
            bytes: each(self.bytes, before.bytes),
            writes: each(self.writes, before.writes),
            kinds: kinds.filter(|(_, sent)| sent.calls > 0.0).collect(),
        }
    }
}

impl fmt::Display for PeerTraffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { calls, bytes, writes, kinds } = self;
        writeln!(f, "peers      {calls:.3} calls, {bytes:.0} bytes and {writes:.3} writes per join")?;
        kinds.iter().try_for_each(|(kind, PeerCalls { calls, bytes })| {
            writeln!(f, "           {}: {calls:.3} calls, {bytes:.0} bytes", kind.escape_debug())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metrics(raft_calls: u32) -> String {
        format!(
            "# HELP zwerm_peer_calls_total Total requests 7\nzwerm_peer_calls_total{{kind=\"raft\"}} {raft_calls}\n\
             zwerm_peer_calls_total{{kind=\"forward\"}} 5\nzwerm_peer_sent_bytes_total{{kind=\"raft\"}} {}\n\
             zwerm_peer_writes_total {}\nzwerm_connections 9\n",
            raft_calls * 100,
            raft_calls / 2,
        )
    }

    #[test]
    fn the_increase_of_all_nodes_is_divided_by_the_operations() {
        let mut before = PeerTraffic::default();
        let mut after = PeerTraffic::default();
        assert!(before.add(&metrics(10)) && before.add(&metrics(20)));
        assert!(after.add(&metrics(30)) && after.add(&metrics(40)));
        assert_eq!(
            after.per_operation(&before, 10).to_string(),
            "peers      4.000 calls, 400 bytes and 2.000 writes per join\n           raft: 4.000 calls, 400 bytes\n"
        );
        assert!(!after.add("zwerm_connections 9\n"));
    }
}
