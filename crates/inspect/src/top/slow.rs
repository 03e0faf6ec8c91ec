//! Ranks the subscribers for which messages wait, in persistent queues, mailboxes or streams, and says why they wait.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use zwerm_api_types::{Missing, SlowClient};
use zwerm_broker::{LiveConnection, MessageRates, Turn};

use crate::backlogs::largest_queues;
use crate::connections::RATE_MEASUREMENT;
use crate::leading::Leading;
use crate::local::Local;
use crate::query::{Query, ask_all};
use crate::stream_readers;

/// Asks a node for its connections with the largest mailboxes, and for those of some other clients.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SaturatedClients {
    limit: usize,
    /// The connected clients with the largest persistent queues.
    also: Vec<String>,
}

impl Query for SaturatedClients {
    const NAME: &'static str = "saturated_clients";
    /// Only the messages in mailboxes and the lag in streams are counted.
    type Reply = Vec<SlowClient>;

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        let mut connections = local.broker.saturated_connections();
        connections.retain(|connection| !self.also.iter().any(|id| connection.client_id() == id.as_str()));
        connections.sort_by_cached_key(|connection| Reverse(connection.backlog().messages));
        connections.truncate(self.limit);
        connections.extend(self.also.iter().filter_map(|id| local.broker.connection(id)));
        let unmeasured = connections.iter().filter(|connection| !connection.rates(true).is_recent).count();
        if unmeasured > 0 {
            tokio::time::sleep(RATE_MEASUREMENT).await;
        }
        let rows = connections.iter().map(|connection| {
            let backlog = connection.backlog();
            SlowClient {
                client_id: connection.client_id().to_string(),
                node: Some(local.name().to_owned()),
                queued_messages: backlog.messages as u64,
                queued_bytes: backlog.bytes as u64,
                oldest_ms: None,
                cause: cause(connection),
            }
        });
        let readers = stream_readers::of_node(local).into_iter().filter(|reader| reader.lag_messages > 0);
        let now_ms = local.cluster.now_ms();
        let readers = readers.take(self.limit).map(|reader| SlowClient {
            cause: format!("lags in the stream {}, by messages of any topic", reader.stream),
            client_id: reader.client_id,
            node: Some(reader.node.name),
            queued_messages: reader.lag_messages,
            queued_bytes: 0,
            oldest_ms: Some(now_ms.saturating_sub(reader.lag_ms)),
        });
        Leading::take(rows.chain(readers), usize::MAX).items
    }
}

fn cause(connection: &LiveConnection) -> String {
    describe(connection.totals(), connection.rates(false), connection.info().map_or(0, |info| info.window))
}

fn describe(totals: Turn, rates: MessageRates, window: u16) -> String {
    // QoS 0 messages keep flowing to a client that acknowledges nothing.
    let awaits_acks = totals.in_flight > 0 && !totals.is_write_blocked;
    let rate = if awaits_acks { rates.acknowledged } else { rates.sent };
    let pace = if rate < 0.5 { "stalled".to_owned() } else { format!("takes {rate:.0}/s") };
    if totals.is_write_blocked {
        format!("does not read fast enough; {pace}")
    } else if window > 0 && totals.in_flight >= window {
        format!("in-flight window of {window} is full; {pace}")
    } else if rate < 0.5 {
        "has not acknowledged its messages".to_owned()
    } else {
        format!("catching up; {pace}")
    }
}

/// Returns the clients with the most waiting messages, in descending order.
pub(super) async fn rank(local: &Arc<Local>, limit: usize) -> (Vec<SlowClient>, Vec<Missing>) {
    let (stored, mut missing) = largest_queues(local, limit).await;
    let connected = stored.iter().filter(|row| row.node.is_some()).map(|row| row.client_id.clone());
    let also = Leading::take(connected, limit).items;
    let gathered = ask_all(local, SaturatedClients { limit, also }).await;
    missing.retain(|known| gathered.missing.iter().all(|other| other.name != known.name));
    missing.extend(gathered.missing);
    (merge(stored, gathered.replies.into_iter().flat_map(|(_, rows)| rows), limit), missing)
}

fn merge(stored: Vec<SlowClient>, live: impl Iterator<Item = SlowClient>, limit: usize) -> Vec<SlowClient> {
    let mut rows: BTreeMap<_, _> = stored.into_iter().map(|row| (row.client_id.clone(), row)).collect();
    for mut row in live {
        if let Some(stored) = rows.get(&row.client_id) {
            row.queued_messages += stored.queued_messages;
            row.queued_bytes += stored.queued_bytes;
            row.oldest_ms = row.oldest_ms.into_iter().chain(stored.oldest_ms).min();
        }
        rows.insert(row.client_id.clone(), row);
    }
    let mut rows: Vec<_> = rows.into_values().filter(|row| row.queued_messages > 0).collect();
    rows.sort_by_key(|row| Reverse(row.queued_messages));
    rows.truncate(limit);
    for row in rows.iter_mut().filter(|row| row.cause.is_empty()) {
        "its node did not report the connection".clone_into(&mut row.cause);
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(client_id: &str, queued_messages: u64, cause: &str) -> SlowClient {
        let client_id = client_id.to_owned();
        let cause = cause.to_owned();
        SlowClient { client_id, node: None, queued_messages, queued_bytes: 0, oldest_ms: None, cause }
    }

    #[test]
    fn only_acknowledgments_count_as_catching_up() {
        let totals = Turn { in_flight: 5, ..Turn::default() };
        let rates = |acknowledged| MessageRates { sent: 10.0, acknowledged, ..MessageRates::default() };
        assert_eq!(describe(totals, rates(0.0), 100), "has not acknowledged its messages");
        assert_eq!(describe(totals, rates(4.0), 100), "catching up; takes 4/s");
    }

    #[test]
    fn a_mailbox_adds_to_the_persistent_queue_of_its_client() {
        let stored = vec![row("away", 7, "offline"), row("both", 5, "")];
        let live = [row("both", 4, "stalled"), row("clean", 8, "stalled"), row("idle", 0, "stalled")];
        let expected = [row("both", 9, "stalled"), row("clean", 8, "stalled"), row("away", 7, "offline")];
        assert_eq!(merge(stored, live.into_iter(), 10), expected);
    }
}
