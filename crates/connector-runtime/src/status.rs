//! What a worker has done, for the API, the metrics and the log.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use zwerm_api_types::{
    ConnectorError, ConnectorState, ConnectorWorker, NodeId, NodeRef, SkippedMessage, StreamUsage,
};
use zwerm_cluster::ClusterData;
use zwerm_connector::{Failure, FailureKind, Rejection, RetainedState};
use zwerm_connector_mqtt::REMOTE_QUEUE_FULL;

use crate::health::Health;
use crate::session::client_id;
use crate::text::shorten;

/// The number of errors, and of skipped messages, that are kept.
const MAX_RECENT: usize = 10;
/// How long a full remote queue is reported. Its messages are lost for good, so nothing else could end the alarm.
const OVERFLOW_ALARM_MS: u64 = 3_600_000;
/// The reason of a message that `zwerm ctl connector skip` has removed.
pub(crate) const SKIPPED_BY_OPERATOR: &str = "skipped_by_operator";

/// The status of one worker. Its task writes it, and any other task may read it.
#[derive(Debug)]
pub(crate) struct Status {
    pub(crate) connector: String,
    pub(crate) index: u32,
    pub(crate) client_id: String,
    pub(crate) cluster: ClusterData,
    /// The messages that operators had skipped before the worker started on this node. Its shard counts them.
    removed_before: u64,
    progress: Mutex<Progress>,
}

#[derive(Debug)]
struct Progress {
    health: Health,
    remote: Option<String>,
    delivered: u64,
    unconfirmed: u64,
    filtered: u64,
    received: u64,
    skipped: BTreeMap<&'static str, u64>,
    events: BTreeMap<&'static str, u64>,
    /// Newest first.
    recent_errors: Vec<ConnectorError>,
    /// Newest first.
    recent_skipped: Vec<SkippedMessage>,
    /// The error that was logged last, unless the worker has connected since.
    logged: Option<String>,
    /// A problem that makes the worker fail even while its endpoint works.
    obstacle: Option<ConnectorError>,
    retained: RetainedState,
    /// When the remote queue of a bridge was last found full.
    overflowed_ms: Option<u64>,
    /// Set once the worker of a stream has measured it.
    stream: Option<StreamUsage>,
}

impl Status {
    pub(crate) fn new(cluster: ClusterData, connector: &str, index: u32) -> Self {
        let progress = Mutex::new(Progress {
            health: Health::new(cluster.now_ms()),
            remote: None,
            delivered: 0,
            unconfirmed: 0,
            filtered: 0,
            received: 0,
            skipped: BTreeMap::new(),
            events: BTreeMap::new(),
            recent_errors: Vec::new(),
            recent_skipped: Vec::new(),
            logged: None,
            obstacle: None,
            retained: RetainedState::default(),
            overflowed_ms: None,
            stream: None,
        });
        let client_id = client_id(connector, index);
        let removed_before = QueueFigures::read(&cluster, &client_id).unwrap_or_default().removed;
        Self { connector: connector.to_owned(), index, client_id, cluster, removed_before, progress }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set(&self, activity: ConnectorState) {
        self.progress().health.set(activity, self.cluster.now_ms());
    }

    /// Returns whether the endpoint can take messages.
    pub(crate) fn is_working(&self) -> bool {
        self.progress().health.is_working()
    }

    pub(crate) fn connected(&self, remote: &str) {
        let remote = shorten(remote);
        let mut progress = self.progress();
        progress.health.set(ConnectorState::Running, self.cluster.now_ms());
        let is_news = progress.logged.take().is_some() || progress.remote.as_ref() != Some(&remote);
        progress.remote = Some(remote.clone());
        drop(progress);
        if is_news {
            tracing::info!(connector = self.connector, worker = self.index, remote, "connector connected");
        }
    }

    /// Records a failure. One that repeats is logged and listed once.
    pub(crate) fn failed(&self, failure: &Failure) {
        let at_ms = self.cluster.now_ms();
        let message = shorten(&failure.message);
        let mut progress = self.progress();
        let is_temporary = matches!(failure.kind, FailureKind::Temporary | FailureKind::Reconnect);
        progress
            .health
            .set(if is_temporary { ConnectorState::Retrying } else { ConnectorState::Failing }, at_ms);
        progress.recent_errors.retain(|error| error.message != message);
        push_recent(&mut progress.recent_errors, ConnectorError { at_ms, message: message.clone() });
        let is_repeated = progress.logged.replace(message.clone()).is_some_and(|logged| logged == message);
        drop(progress);
        if !is_repeated {
            tracing::warn!(
                connector = self.connector,
                worker = self.index,
                error = message,
                "connector failed"
            );
        }
    }

    /// Sets or clears a problem that does not concern the endpoint.
    pub(crate) fn set_obstacle(&self, message: Option<String>) {
        let mut progress = self.progress();
        if progress.obstacle.as_ref().map(|known| &known.message) == message.as_ref() {
            return;
        }
        progress.obstacle =
            message.clone().map(|message| ConnectorError { at_ms: self.cluster.now_ms(), message });
        drop(progress);
        if let Some(error) = message {
            tracing::warn!(connector = self.connector, worker = self.index, error, "connector failed");
        }
    }

    pub(crate) fn set_retained(&self, state: RetainedState) {
        let problem = state.problem.as_deref().map(shorten);
        let before = std::mem::replace(&mut self.progress().retained, state);
        if let Some(problem) = problem.filter(|_| before.problem.is_none()) {
            tracing::warn!(connector = self.connector, problem, "retained messages are not synchronized");
        }
    }

    pub(crate) fn set_stream(&self, usage: StreamUsage) {
        self.progress().stream = Some(usage);
    }

    pub(crate) fn delivered(&self, count: u64) {
        let mut progress = self.progress();
        progress.delivered += count;
        progress.health.moved(count, self.cluster.now_ms());
    }

    pub(crate) fn unconfirmed(&self, count: u64) {
        let mut progress = self.progress();
        progress.unconfirmed += count;
        progress.health.moved(count, self.cluster.now_ms());
    }

    pub(crate) fn received(&self, count: u64) {
        let mut progress = self.progress();
        progress.received += count;
        progress.health.moved(count, self.cluster.now_ms());
    }

    pub(crate) fn filtered(&self) {
        self.progress().filtered += 1;
    }

    pub(crate) fn count(&self, event: &'static str) {
        *self.progress().events.entry(event).or_default() += 1;
        if event == REMOTE_QUEUE_FULL {
            self.progress().overflowed_ms = Some(self.cluster.now_ms());
            tracing::warn!(
                connector = self.connector,
                "the remote queue may have overflowed and lost inbound messages"
            );
        }
    }

    /// Returns whether the remote queue of a bridge was found full within the last hour.
    pub(crate) fn has_full_remote_queue(&self) -> bool {
        let now_ms = self.cluster.now_ms();
        self.progress().overflowed_ms.is_some_and(|at_ms| now_ms < at_ms + OVERFLOW_ALARM_MS)
    }

    /// Counts a message that expired in the queue. Its publisher asked for that, so it is not a sign of a problem.
    pub(crate) fn expired(&self) {
        *self.progress().skipped.entry("expired").or_default() += 1;
    }

    /// Records a message that can never be delivered. At most one per minute is logged, without the details, which can
    /// quote its payload.
    pub(crate) fn skipped(&self, topic: &str, rejection: &Rejection) {
        let at_ms = self.cluster.now_ms();
        let reason = rejection.reason;
        let mut progress = self.progress();
        *progress.skipped.entry(reason).or_default() += 1;
        let topic = shorten(topic);
        let detail = shorten(&rejection.detail);
        push_recent(
            &mut progress.recent_skipped,
            SkippedMessage { at_ms, topic, reason: reason.to_owned(), detail },
        );
        let is_first = progress.health.skipped(at_ms);
        drop(progress);
        if is_first {
            let connector = &self.connector;
            tracing::warn!(connector, reason, "connector skipped a message; see `zwerm ctl connector show`");
        }
    }

    /// Returns the status as the API shows it.
    pub(crate) fn snapshot(&self) -> ConnectorWorker {
        let QueueFigures { lag_messages, queue_usage, dropped, removed } =
            QueueFigures::read(&self.cluster, &self.client_id).unwrap_or_default();
        let owned = |counts: &BTreeMap<&str, u64>| {
            counts.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect()
        };
        let mut progress = self.progress();
        let (mut state, mut since_ms) = progress.health.state(self.cluster.now_ms());
        let mut recent_errors = progress.recent_errors.clone();
        if progress.health.skips_most() {
            let message = "more than half of the messages of the last minute were skipped".to_owned();
            push_recent(&mut recent_errors, ConnectorError { at_ms: since_ms, message });
        }
        if let Some(obstacle) = &progress.obstacle {
            (state, since_ms) = (ConnectorState::Failing, obstacle.at_ms);
            push_recent(&mut recent_errors, obstacle.clone());
        }
        if removed > self.removed_before {
            progress.skipped.insert(SKIPPED_BY_OPERATOR, removed - self.removed_before);
        }
        ConnectorWorker {
            connector: self.connector.clone(),
            index: self.index,
            client_id: self.client_id.clone(),
            node: NodeRef { id: NodeId(self.cluster.own.id), name: self.cluster.own.name.clone() },
            state,
            since_ms,
            remote: progress.remote.clone(),
            lag_messages,
            queue_usage,
            stream: progress.stream,
            delivered: progress.delivered,
            unconfirmed: progress.unconfirmed,
            dropped,
            filtered: progress.filtered,
            received: progress.received,
            skipped: owned(&progress.skipped),
            events: owned(&progress.events),
            recent_errors,
            recent_skipped: progress.recent_skipped.clone(),
            retained_problem: progress.retained.problem.as_deref().map(shorten),
            retained_conflicts: progress.retained.conflicts.clone(),
        }
    }
}

/// The figures of a [`ConnectorWorker`] that come from the shard.
#[derive(Default)]
struct QueueFigures {
    lag_messages: u64,
    queue_usage: f64,
    dropped: Option<u64>,
    removed: u64,
}

impl QueueFigures {
    /// Describes a queue, if this node has a replica of its shard.
    fn read(cluster: &ClusterData, client_id: &str) -> Option<Self> {
        let shard = cluster.replicas.get(cluster.shard_of(client_id)?)?.state();
        let session = shard.session(client_id)?;
        let ratio = |used: u64, limit: u64| if limit == 0 { 0.0 } else { used as f64 / limit as f64 };
        // Nothing waits in a stream, and a full one is healthy.
        let (messages, bytes) =
            if session.is_stream() { (0, 0) } else { (session.queued_messages(), session.queued_bytes()) };
        let limit = session.queue_limit();
        Some(Self {
            lag_messages: messages,
            queue_usage: ratio(messages, limit.messages).max(ratio(bytes, limit.bytes)).min(1.0),
            dropped: shard.dropped_messages(client_id),
            removed: shard.removed_messages(client_id).unwrap_or_default(),
        })
    }
}

fn push_recent<T>(recent: &mut Vec<T>, item: T) {
    recent.truncate(MAX_RECENT - 1);
    recent.insert(0, item);
}
