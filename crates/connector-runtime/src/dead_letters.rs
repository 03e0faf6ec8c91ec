//! Stores the messages that a connector cannot deliver (P16).
//!
//! The dead letters are the queue of a persistent session without subscriptions, which is created when it is first needed.
//! They are therefore replicated, backed up and bounded like any other queue. A message stays in its worker's queue until
//! its dead letter is committed, so nothing is lost while there is no room for it. Start at [`DeadLetterWriter`].

use std::future::pending;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use tokio::time::sleep;
use zwerm_api_types::dead_letters_id;
use zwerm_broker::{Broker, Detach};
use zwerm_cluster::ClusterData;
use zwerm_connector::Rejection;
use zwerm_state_machine::records::{Message, Relocation};

use crate::message_id::to_dead_letters;
use crate::queue::{Queue, QueueError};
use crate::record::to_record;
use crate::status::Status;
use crate::window::Unfinished;

/// The most dead letters that are being committed at once.
const MAX_BATCH: usize = 256;
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Appends dead letters, and returns the outcome for each.
pub(crate) async fn append(
    broker: &Broker,
    cluster: &ClusterData,
    connector: &str,
    letters: &[(Message, Relocation)],
) -> Vec<Result<(), QueueError>> {
    let queue = Queue::new(cluster, dead_letters_id(connector));
    let attempt =
        || join_all(letters.iter().map(|(message, moved)| queue.append(message.clone(), moved.clone())));
    let outcomes = attempt().await;
    if !outcomes.iter().all(|outcome| matches!(outcome, Err(QueueError::Missing | QueueError::Full))) {
        return outcomes;
    }
    // Attaching creates the session, and applies limits that were raised since.
    if let Ok(attached) = broker.attach_connector(&queue.client_id, false, false).await {
        // If the connector was deleted meanwhile, nothing else would remove the session.
        let is_deleted = cluster.control.state().connectors().get(connector).is_none();
        attached
            .attachment
            .detach(Detach { session_expiry: is_deleted.then_some(0), ..Detach::default() })
            .await;
    }
    attempt().await
}

/// A worker's rejected messages on their way to the dead letters. They still count against its window.
pub(crate) struct DeadLetterWriter<'a> {
    broker: &'a Broker,
    status: &'a Status,
    waiting: Vec<(Unfinished, Rejection)>,
    /// The attempt to store the first of them.
    attempt: Option<BoxFuture<'a, Vec<Result<(), QueueError>>>>,
    has_failed: bool,
}

impl<'a> DeadLetterWriter<'a> {
    pub(crate) fn new(broker: &'a Broker, status: &'a Status) -> Self {
        status.set_obstacle(None);
        Self { broker, status, waiting: Vec::new(), attempt: None, has_failed: false }
    }

    pub(crate) fn push(&mut self, unfinished: Unfinished, rejection: Rejection) {
        self.waiting.push((unfinished, rejection));
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Waits for the next attempt to end, and returns the messages that may now leave the worker's queue. Cancel safe.
    pub(crate) async fn stored(&mut self) -> Vec<Unfinished> {
        if self.is_empty() {
            return pending().await;
        }
        let attempt = self.attempt.take().unwrap_or_else(|| self.start_attempt());
        let outcomes = self.attempt.insert(attempt).await;
        self.attempt = None;
        debug_assert!((1..=self.waiting.len()).contains(&outcomes.len()), "each outcome has its letter");
        let error = outcomes.iter().find_map(|outcome| outcome.as_ref().err());
        self.has_failed = error.is_some();
        self.status.set_obstacle(error.map(describe));
        let mut outcomes = outcomes.into_iter();
        let stored = self.waiting.extract_if(.., |_| outcomes.next() == Some(Ok(())));
        let count = |(unfinished, rejection): (Unfinished, Rejection)| {
            self.status.skipped(&unfinished.message.topic, &rejection);
            unfinished
        };
        stored.map(count).collect()
    }

    fn start_attempt(&self) -> BoxFuture<'a, Vec<Result<(), QueueError>>> {
        let Self { broker, status, has_failed, .. } = *self;
        let now_ms = status.cluster.now_ms();
        // Even a refused message is written to the log, so a retry offers only one.
        let batch = self.waiting.iter().take(if has_failed { 1 } else { MAX_BATCH });
        let letter = |(unfinished, rejection): &(Unfinished, Rejection)| {
            (to_record(unfinished, now_ms), to_dead_letters(unfinished.message.id, rejection, now_ms))
        };
        let letters: Vec<_> = batch.map(letter).collect();
        async move {
            if has_failed {
                sleep(RETRY_DELAY).await;
            }
            append(broker, &status.cluster, &status.connector, &letters).await
        }
        .boxed()
    }
}

fn describe(error: &QueueError) -> String {
    match error {
        QueueError::Full => {
            "the dead letters are full, so rejected messages stay in the queue and will block it; \
                             retry or drop them with `zwerm ctl connector dead-letters`"
                .to_owned()
        }
        _ => format!("cannot store dead letters, so rejected messages stay in the queue: {error}"),
    }
}
