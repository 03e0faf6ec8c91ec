//! Describes connectors, by merging their definitions with the workers of all nodes and the queues in the shards.
//!
//! Start at [`list`]. `connectors/changes.rs` changes and tests them.

pub(crate) mod changes;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use zwerm_admin::ControlError;
use zwerm_api_types::{
    ConnectorDefinition, ConnectorRow, ConnectorState, ConnectorWorker, DeadLetterQuery, Missing, Page,
    QueueQuery, QueuedMessage, StreamReader, StreamUsage, connector_of, dead_letters_id,
};
use zwerm_broker::CONNECTOR_PREFIX;
use zwerm_connector_runtime::{ConnectorsError, LetterFilter, StoredConnector, client_id};

use crate::local::Local;
use crate::query::{Gathered, MAX_REPLY_BYTES, Query, ask_all};
use crate::queue::{queue, stored_cursor};
use crate::registry::ScanClients;
use crate::replicas::{Coverage, read_run};
use crate::run::{Limits, MAX_PAGE_SIZE, json_len, page_size};
use crate::stored_queue::whole_row;
use crate::stream_readers::{self, StreamReaders};
use crate::streams;

/// Asks a node for its workers: those of one connector, or all.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ConnectorWorkers {
    connector: Option<String>,
}

impl Query for ConnectorWorkers {
    const NAME: &'static str = "connector_workers";
    type Reply = Vec<ConnectorWorker>;

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        let mut workers = local.connectors.local_workers();
        workers.retain(|worker| self.connector.as_ref().is_none_or(|name| *name == worker.connector));
        shorten_to_fit(&mut workers);
        workers
    }
}

/// Asks a node how many QoS 0 messages it has dropped on their way to each connector.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ConnectorDrops {}

impl Query for ConnectorDrops {
    const NAME: &'static str = "connector_drops";
    type Reply = BTreeMap<String, u64>;

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        local.broker.connector_drops().counts()
    }
}

/// Omits recent errors and skipped messages, the older ones first, if the reply would otherwise be too large.
fn shorten_to_fit(workers: &mut [ConnectorWorker]) {
    for kept in [1, 0] {
        if json_len(&&*workers) <= MAX_REPLY_BYTES {
            return;
        }
        for worker in &mut *workers {
            worker.recent_errors.truncate(kept);
            worker.recent_skipped.truncate(kept);
            worker.retained_conflicts.truncate(kept);
        }
    }
}

/// Lists all connectors in the order of their names.
pub(crate) async fn list(local: &Arc<Local>) -> Result<Page<ConnectorRow>, ControlError> {
    let definitions = local.connectors.definitions();
    if definitions.is_empty() {
        return Ok(Page::whole(Vec::new(), Vec::new()));
    }
    let mut activity = Activity::read(local, None).await;
    let rows = definitions.into_iter().map(|stored| activity.row(stored)).collect();
    Ok(Page::whole(rows, activity.missing))
}

/// Describes one connector, if it exists.
pub(crate) async fn find(local: &Arc<Local>, name: &str) -> Option<ConnectorRow> {
    let stored = local.connectors.definition(name)?;
    Some(Activity::read(local, Some(name)).await.row(stored))
}

/// Describes one connector.
pub(crate) async fn show(local: &Arc<Local>, name: String) -> Result<ConnectorRow, ControlError> {
    find(local, &name).await.ok_or_else(|| changes::control_error(&ConnectorsError::NotFound))
}

/// Lists the dead letters of a connector, oldest first.
pub(crate) async fn dead_letters(
    local: &Arc<Local>,
    name: String,
    query: DeadLetterQuery,
) -> Result<Page<QueuedMessage>, ControlError> {
    local.connectors.definition(&name).ok_or_else(|| changes::control_error(&ConnectorsError::NotFound))?;
    let DeadLetterQuery { reason, topic, position, payload, limit, after } = query;
    let filter =
        LetterFilter::new(reason, topic).map_err(|invalid| changes::control_error(&invalid.into()))?;
    let size = page_size(limit);
    // A small page would take many requests to get past the dead letters that do not match.
    let limit = if filter == LetterFilter::default() { limit } else { Some(MAX_PAGE_SIZE) };
    let mut page = if let Some(position) = position {
        let letter = local.connectors.dead_letter(&name, position).await;
        let letter = letter.map_err(|error| changes::control_error(&error))?;
        Page::whole(letter.iter().map(|message| whole_row(position, message)).collect(), Vec::new())
    } else {
        match queue(local, dead_letters_id(&name), QueueQuery { payload, limit, after }).await {
            // The first dead letter creates the session.
            Err(ControlError::NotFound(_)) => Page::whole(Vec::new(), Vec::new()),
            outcome => outcome?,
        }
    };
    page.items.retain(|item| {
        filter.matches(item.dead_letter.as_ref().map_or("", |letter| &letter.reason), &item.topic)
    });
    if page.items.len() > size {
        page.items.truncate(size);
        page.next = page.items.last().map(|last| stored_cursor(last.position));
    }
    Ok(page)
}

/// What the nodes and shards know about connectors.
#[derive(Debug, Default)]
struct Activity {
    /// The workers, by the name of their connector.
    workers: BTreeMap<String, Vec<ConnectorWorker>>,
    /// The size of each queue, by client ID.
    queued: BTreeMap<String, QueueSize>,
    /// The replies to [`ConnectorDrops`].
    drops: Vec<BTreeMap<String, u64>>,
    /// The readers, by the name of their stream.
    readers: BTreeMap<String, Vec<StreamReader>>,
    missing: Vec<Missing>,
    now_ms: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct QueueSize {
    messages: u64,
    bytes: u64,
}

impl Activity {
    /// Reads the activity of one connector, or of all.
    async fn read(local: &Arc<Local>, name: Option<&str>) -> Self {
        let mut coverage = Coverage::default();
        let (Gathered { replies, missing }, drops, readers, queued) = tokio::join!(
            ask_all(local, ConnectorWorkers { connector: name.map(str::to_owned) }),
            ask_all(local, ConnectorDrops {}),
            ask_all(local, StreamReaders { stream: name.map(str::to_owned) }),
            queue_sizes(local, name.unwrap_or_default(), &mut coverage),
        );
        coverage.add_missing(missing);
        let mut workers = BTreeMap::<_, Vec<_>>::new();
        for worker in replies.into_iter().flat_map(|(_, workers)| workers) {
            workers.entry(worker.connector.clone()).or_default().push(worker);
        }
        let drops = drops.replies.into_iter().map(|(_, counts)| counts).collect();
        let readers = stream_readers::by_stream(readers.replies.into_iter().flat_map(|(_, rows)| rows));
        Self { workers, queued, drops, readers, missing: coverage.missing, now_ms: local.cluster.now_ms() }
    }

    fn row(&mut self, stored: StoredConnector) -> ConnectorRow {
        let mut workers = self.workers.remove(&stored.name).unwrap_or_default();
        workers.sort_by_key(|worker| worker.index);
        let dead_letters = self.queued.remove(&dead_letters_id(&stored.name)).unwrap_or_default().messages;
        // A worker that is moving has no node, and one that was removed can still have a queue, so the shards come first.
        let mut lags: BTreeMap<&str, u64> =
            workers.iter().map(|worker| (worker.client_id.as_str(), worker.lag_messages)).collect();
        let first = client_id(&stored.name, 0);
        let stored_lags = self.queued.range(first.clone()..).take_while(|(id, _)| id.starts_with(&first));
        let own = stored_lags.filter(|(id, _)| connector_of(id) == Some(&stored.name));
        lags.extend(own.map(|(id, queued)| (id.as_str(), queued.messages)));
        let stream = stored.stream.as_ref().map(|settings| {
            let reported = workers.iter().find_map(|worker| worker.stream).unwrap_or_default();
            let usage = self.queued.get(&first).map_or(reported, |&QueueSize { messages, bytes }| {
                StreamUsage { messages, bytes, oldest_ms: reported.oldest_ms.filter(|_| messages > 0) }
            });
            streams::status(settings, usage, self.now_ms)
        });
        ConnectorRow {
            state: state(&stored, &workers),
            lag_messages: if stream.is_some() { 0 } else { lags.values().sum() },
            stream,
            stream_readers: self.readers.remove(&stored.name).unwrap_or_default(),
            dead_letters,
            not_queued: self.drops.iter().filter_map(|counts| counts.get(&stored.name)).sum(),
            name: stored.name,
            type_name: stored.type_name,
            paused_reason: stored.paused_reason,
            definition: ConnectorDefinition(stored.document),
            changed_ms: stored.changed_ms,
            workers,
            missing_files: stored.missing_files,
            missing: self.missing.clone(),
        }
    }
}

/// Returns the state of a connector. A worker that no node reports counts as starting.
fn state(stored: &StoredConnector, workers: &[ConnectorWorker]) -> ConnectorState {
    if stored.paused_reason.is_some() {
        return ConnectorState::Paused;
    }
    if stored.is_unplaced {
        return ConnectorState::Unplaced;
    }
    // The definition decides whether it is paused or unplaced, and a worker that says so has yet to follow a change.
    let is_current =
        |state: &ConnectorState| !matches!(state, ConnectorState::Paused | ConnectorState::Unplaced);
    let of_worker = |index| {
        let states = workers.iter().filter(|worker| worker.index == index).map(|worker| worker.state);
        states.filter(is_current).max().unwrap_or(ConnectorState::Starting)
    };
    (0..stored.workers).map(of_worker).max().unwrap_or(ConnectorState::Starting)
}

/// Reads the queue sizes of the connectors whose names start with `prefix`.
async fn queue_sizes(
    local: &Arc<Local>,
    prefix: &str,
    coverage: &mut Coverage,
) -> BTreeMap<String, QueueSize> {
    let mut scan = ScanClients {
        contains: None,
        prefix: format!("{CONNECTOR_PREFIX}{prefix}"),
        node: None,
        connected: None,
        offline_by_ms: None,
        persistent: None,
        protocol: None,
        user_hash: None,
        min_queued: 0,
        after: None,
        limits: Limits::for_page(MAX_PAGE_SIZE as usize),
    };
    let mut sizes = BTreeMap::new();
    loop {
        let run = read_run(local, scan.clone(), coverage).await;
        scan.after = run.horizon();
        for session in run.items {
            sizes.insert(
                session.id,
                QueueSize { messages: session.queued_messages, bytes: session.queued_bytes },
            );
        }
        if scan.after.is_none() {
            return sizes;
        }
    }
}

#[cfg(test)]
mod tests {
    use ConnectorState::{Failing, Idle, Paused, Running, Starting, Unplaced};
    use serde_json::json;
    use zwerm_api_types::{ConnectorError, NodeId};

    use super::*;

    fn stored(workers: u32) -> StoredConnector {
        StoredConnector {
            name: "db".into(),
            type_name: "postgres".into(),
            document: serde_json::Map::new(),
            workers,
            stream: None,
            paused_reason: None,
            changed_ms: 1,
            missing_files: Vec::new(),
            is_unplaced: false,
        }
    }

    fn worker(index: u32, state: ConnectorState) -> ConnectorWorker {
        let worker = json!({
            "connector": "db", "index": index, "client_id": client_id("db", index), "state": state, "since_ms": 1,
            "node": { "id": NodeId(1), "name": "node-1" }, "lag_messages": 1, "queue_usage": 0.0, "delivered": 0,
            "filtered": 0, "received": 0, "skipped": {}, "events": {}, "recent_errors": [], "recent_skipped": [],
            "unconfirmed": 0, "retained_conflicts": [],
        });
        serde_json::from_value(worker).unwrap()
    }

    #[test]
    fn a_connector_has_the_worst_state_of_its_workers_unless_its_definition_decides() {
        let two = |first, second| state(&stored(2), &[worker(0, first), worker(1, second)]);
        assert_eq!(
            [two(Idle, Running), two(Failing, Running), two(Running, Paused)],
            [Running, Failing, Starting]
        );
        let running = [worker(0, Running)];
        assert_eq!(state(&stored(2), &running), Starting);
        let unplaced = StoredConnector { is_unplaced: true, ..stored(1) };
        assert_eq!(state(&unplaced, &running), Unplaced);
        assert_eq!(
            state(&StoredConnector { paused_reason: Some(String::new()), ..unplaced }, &running),
            Paused
        );
    }

    #[test]
    fn the_lag_comes_from_the_shards_and_otherwise_from_the_workers() {
        let queued = [("db", 10), ("db-2", 5_000), ("db/2", 100), ("db/dead-letters", 9), ("dba", 7_000)];
        let mut activity = Activity {
            workers: [("db".into(), vec![worker(0, Running), worker(1, Running)])].into(),
            queued: queued
                .map(|(name, messages)| {
                    (format!("{CONNECTOR_PREFIX}{name}"), QueueSize { messages, bytes: 0 })
                })
                .into(),
            ..Activity::default()
        };
        assert_eq!(activity.row(stored(3)).lag_messages, 111);
    }

    #[test]
    fn a_large_reply_keeps_the_newest_error_of_each_worker() {
        let mut workers = vec![worker(0, Failing); 256];
        for worker in &mut workers {
            worker.recent_errors = vec![ConnectorError { at_ms: 1, message: "x".repeat(1_000) }; 10];
        }
        shorten_to_fit(&mut workers[..50]);
        assert_eq!(workers[0].recent_errors.len(), 10);
        shorten_to_fit(&mut workers);
        assert!(workers.iter().all(|worker| worker.recent_errors.len() == 1));
    }
}
