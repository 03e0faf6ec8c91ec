//! Ranks topics or publishers by tracing all published messages for a few seconds.
//!
//! Each node counts its first 5,000 messages per second exactly, so that quiet topics appear too, and samples the rest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, interval};
use zwerm_api_types::{Busy, Missing, MissingReason};
use zwerm_broker::{Excess, Selection};

use super::heavy_hitters::{Amount, HeavyHitters};
use crate::leading::Leading;
use crate::local::Local;
use crate::query::{Query, ask_all};

/// The number of names that a node keeps track of.
const TABLE_SIZE: usize = 1_024;
/// How often a node allows more messages to be counted exactly, and how many.
const EXACT: (Duration, u64) = (Duration::from_millis(100), 500);
/// The time for the query and its reply, in addition to the measurement.
const TRANSFER_TIME: Duration = Duration::from_secs(2);

/// Asks a node to measure what its clients publish.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Traffic {
    /// Whether to count by client ID instead of by topic.
    pub(super) by_publisher: bool,
    pub(super) seconds: u32,
}

impl Query for Traffic {
    const NAME: &'static str = "traffic";
    /// `None` if the node cannot start another trace.
    type Reply = Option<Vec<Busy>>;

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.seconds.into()) + TRANSFER_TIME
    }

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        let (period, exact) = EXACT;
        let selection = Selection { published_only: true, ..Selection::default() };
        let mut trace = local.broker.tracer().start(selection, exact, Excess::Sample)?;
        let ends_at = Instant::now() + Duration::from_secs(self.seconds.into());
        let mut table = HeavyHitters::new(TABLE_SIZE);
        let mut ticks = interval(period);
        let mut counted = 0;
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => if Instant::now() < ends_at { trace.allow(exact, exact) } else { break },
                Some(record) = trace.next() => {
                    let Some(message) = &record.message else { continue };
                    let name: &str = if self.by_publisher { message.publisher() } else { message.topic() };
                    let messages = u64::from(record.weight);
                    table.add(name, Amount { messages, bytes: messages * record.size as u64 });
                    counted += messages;
                }
            }
        }
        // Records that did not fit the buffer are assumed to be distributed like the others.
        let scale = (counted + trace.take_skipped()) as f64 / counted.max(1) as f64 / f64::from(self.seconds);
        let rows = table.into_sorted().into_iter().map(|(name, own)| Busy {
            name: name.to_string(),
            messages_per_s: own.messages as f64 * scale,
            bytes_per_s: own.bytes as f64 * scale,
        });
        Some(Leading::take(rows, TABLE_SIZE).items)
    }
}

/// Returns the busiest names of the whole cluster, in descending order.
pub(super) async fn rank(local: &Arc<Local>, traffic: Traffic, limit: usize) -> (Vec<Busy>, Vec<Missing>) {
    let gathered = ask_all(local, traffic).await;
    let mut sums = BTreeMap::<String, (f64, f64)>::new();
    let mut missing = gathered.missing;
    for (node, rows) in gathered.replies {
        let Some(rows) = rows else {
            let message = format!("{} already runs as many traces as it allows.", node.name);
            missing.push(Missing {
                name: node.name,
                node: Some(node.id),
                reason: MissingReason::Busy,
                message,
            });
            continue;
        };
        for row in rows {
            let sum = sums.entry(row.name).or_default();
            *sum = (sum.0 + row.messages_per_s, sum.1 + row.bytes_per_s);
        }
    }
    let rows = sums.into_iter().map(|(name, (messages_per_s, bytes_per_s))| Busy {
        name,
        messages_per_s,
        bytes_per_s,
    });
    let mut rows: Vec<_> = rows.collect();
    rows.sort_by(|one, other| other.messages_per_s.total_cmp(&one.messages_per_s));
    rows.truncate(limit);
    (rows, missing)
}
