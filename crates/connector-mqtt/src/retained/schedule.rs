//! Starts a comparison when there is a reason, validates its repairs, and retries it. Start at [`RetainedSync::compare_if_due`].

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::time::Instant;
use zwerm_connector::{Event, Failure, FailureKind, Inbound};

use super::checkpoint::{Checkpoint, Reasons};
use super::comparison::{Comparison, Page, Plan, Repair};
use super::reader::Reader;
use super::{MAX_TOPICS, RetainedSync, TICK, TopicKey, key};
use crate::connection::Connection;
use crate::reports::Reports;
use crate::routes::RemoteFilter;
use crate::translate::Translator;

/// The delay after a comparison that did not finish doubles up to these limits. The first applies if a connection was lost
/// while no copy was in flight, so that none can have been the cause.
const MAX_RESUME_DELAY: Duration = Duration::from_secs(30);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3_600);
/// An incomplete listing counts as this many failures, because it is expensive and will probably be incomplete again.
const FAILURES_AFTER_OMISSION: u32 = 8;
/// After this many failures, the values of new filters are forwarded without the reader that the broker refuses.
const FAILURES_BEFORE_FALLBACK: u32 = 4;

/// A comparison in progress.
pub(super) struct Run<'a> {
    pub(super) future: BoxFuture<'a, Result<Option<String>, Failure>>,
    pub(super) pages: mpsc::Receiver<Page>,
    page: Option<Page>,
    /// When a retained message last went out on each topic. `None` stands for an inbound one, which may be stored at any time.
    touched: HashMap<TopicKey, Option<Instant>>,
    /// What it started with.
    dropped: u64,
    is_subscribed: bool,
}

impl RetainedSync<'_> {
    /// Starts a comparison if there is a reason. Call it only in the phase `Live`.
    pub(crate) fn compare_if_due(&mut self, connection: &Connection, is_subscribed: bool, now: Instant) {
        if self.run.is_some() || now < self.start_at {
            return;
        }
        // The next check is a tick away.
        self.start_at = now + TICK;
        let Self { settings, context, .. } = *self;
        let Connection { address, version, ref limits, .. } = *connection;
        let can_read = self.can_read();
        let filters = settings.routes.remote_filters();
        self.record_replay(is_subscribed);
        let Checkpoint { reasons, ref outbound, ref inbound, dropped, .. } = self.checkpoint;
        let is_listed = |filter: &&RemoteFilter| {
            can_read
                && is_subscribed
                && (reasons.has_missed_inbound
                    || reasons.is_history_unknown
                    || !inbound.contains(&filter.key))
        };
        let routes = settings.routes.outbound.iter().map(|route| route.key);
        let plan = Plan {
            reasons,
            new_outbound: routes.filter(|key| !outbound.contains(key)).collect(),
            listed: filters.iter().filter(is_listed).map(|filter| filter.filter.clone()).collect(),
            ..if can_read && settings.repair_qos0 { self.qos0.clone() } else { Plan::default() }
        };
        if plan == Plan::default() {
            return;
        }
        let Some(source) = self.source.clone().filter(|_| settings.sync_retained) else {
            return self.record_complete(dropped, false);
        };
        let (sender, pages) = mpsc::channel(1);
        let comparison = Comparison {
            plan,
            reader: Reader { settings, context, address, protocol: version.protocol, connection: None },
            can_read,
            unretained_size: if limits.allows_retain() {
                limits.max_retained_size.saturating_add(1)
            } else {
                0
            },
            translator: Translator::new(&context.cluster_id),
            source,
            queued: self.crossings.queued.clone(),
            pages: sender,
        };
        let future = comparison.run().boxed();
        let is_subscribed = is_subscribed && can_read;
        self.run = Some(Run { future, pages, page: None, touched: HashMap::new(), dropped, is_subscribed });
    }

    fn record_complete(&mut self, dropped: u64, has_listed: bool) {
        let has_dropped_more = self.checkpoint.dropped != dropped;
        let Checkpoint { outbound, inbound, reasons, .. } = &mut self.checkpoint;
        let routes = &self.settings.routes;
        outbound.extend(routes.outbound.iter().map(|route| route.key));
        inbound.extend(routes.remote_filters().iter().filter(|_| has_listed).map(|filter| filter.key));
        let dropped_after_ms = reasons.dropped_after_ms.filter(|_| has_dropped_more);
        *reasons = Reasons { dropped_after_ms, ..Reasons::default() };
        (self.qos0, self.checkpoint.unsaved_conflicts_ms) = (Plan::default(), None);
        self.tick_at = Instant::now();
    }

    fn record_failure(&mut self, cause: String, max_delay: Duration) {
        self.start_at = Instant::now() + TICK.saturating_mul(1 << self.failures.min(31)).min(max_delay);
        (self.failures, self.failure) = (self.failures.saturating_add(1), Some(cause));
    }

    /// Drops the comparison of the last connection.
    pub(super) fn abandon_run(&mut self) {
        if let Some(run) = self.run.take() {
            let max_delay = if run.page.is_some() { MAX_RETRY_DELAY } else { MAX_RESUME_DELAY };
            self.record_failure("the connection was lost".to_owned(), max_delay);
        } else if self.failures == 0 {
            self.start_at = Instant::now();
        }
    }

    pub(super) fn end_run(&mut self, outcome: Result<Option<String>, Failure>, reports: &mut Reports) {
        let Some(Run { dropped, is_subscribed, .. }) = self.run.take() else { return };
        match outcome {
            Ok(omission) => {
                self.record_complete(dropped, is_subscribed);
                self.checkpoint.reasons.has_missed_inbound = omission.is_some();
                match omission {
                    Some(cause) => {
                        self.failures = self.failures.max(FAILURES_AFTER_OMISSION);
                        self.record_failure(cause, MAX_RETRY_DELAY);
                    }
                    None => (self.failures, self.failure) = (0, None),
                }
                reports.push(Event::Counted("retained_compared"));
            }
            Err(Failure { kind: FailureKind::Temporary, message, .. }) => {
                self.record_failure(message, MAX_RESUME_DELAY)
            }
            Err(Failure { kind, message, .. }) => {
                let has_new_filter = self.new_filters().next().is_some()
                    || self
                        .settings
                        .routes
                        .outbound
                        .iter()
                        .any(|route| !self.checkpoint.outbound.contains(&route.key));
                let message = format!("{message}; allow a second client ID, or set sync_retained = false");
                if kind == FailureKind::Stop || (has_new_filter && self.failures >= FAILURES_BEFORE_FALLBACK)
                {
                    self.refusal = Some(message);
                } else {
                    self.record_failure(message, MAX_RETRY_DELAY);
                }
            }
        }
    }

    pub(crate) fn is_comparing(&self) -> bool {
        self.run.is_some()
    }

    /// Returns whether only a new connection can bring the values of new filters, because the reader was refused.
    pub(crate) fn needs_reconnect(&self) -> bool {
        self.refusal.is_some() && !self.subscribes_with_replay && self.new_filters().next().is_some()
    }

    pub(super) fn receive_page(&mut self, page: Page, reports: &mut Reports) {
        // A change that was not held has been sent, and an inbound message has settled its topic.
        let touched = self.run.as_ref().filter(|_| self.is_holding()).map(|run| &run.touched);
        let is_open = |topic: &str| touched.is_some_and(|touched| touched.get(&key(topic)) != Some(&None));
        let crossed: Vec<_> = page.crossed.iter().filter(|change| is_open(&change.topic)).collect();
        for change in crossed {
            self.add_conflict(&change.topic, change.received_ms, reports);
        }
        self.crossings.is_looked_up = true;
        if let Some(run) = &mut self.run {
            run.page = Some(page);
        }
    }

    pub(crate) fn has_repairs(&self) -> bool {
        self.run.as_ref().and_then(|run| run.page.as_ref()).is_some_and(|page| !page.repairs.is_empty())
    }

    /// Returns the repairs that are still valid. The bridge must have caught up since [`has_repairs`](Self::has_repairs).
    pub(crate) fn take_repairs(&mut self, changing: &HashSet<TopicKey>) -> Vec<Repair> {
        let Some(Run { page: Some(page), touched, .. }) = &mut self.run else { return Vec::new() };
        let mut repairs = std::mem::take(&mut page.repairs);
        repairs.retain(|repair| {
            let topic = match repair {
                Repair::Adopt(Inbound { topic, .. }) | Repair::Conflict(topic) => topic,
                Repair::Copy(message) => &message.topic,
            };
            let is_current =
                touched.get(&key(topic)).is_none_or(|at| at.is_some_and(|at| at < page.observed_at))
                    && !changing.contains(&key(topic));
            // A copy replaces nothing newer, unless the bridge could not look.
            if is_current && matches!(repair, Repair::Copy(_)) && self.refusal.is_none() {
                self.checkpoint.conflicts.remove(&**topic);
            }
            is_current && !self.checkpoint.conflicts.contains_key(&**topic)
        });
        repairs
    }

    /// Lets the comparison continue, because the repairs that were taken have taken effect.
    pub(crate) fn finish_repairs(&mut self) {
        if let Some(run) = &mut self.run {
            run.page.take_if(|page| page.repairs.is_empty());
        }
    }

    pub(super) fn touch(&mut self, topic: &str, at: Option<Instant>) {
        let Some(run) = &mut self.run else { return };
        run.touched.entry(key(topic)).and_modify(|last| *last = last.and(at)).or_insert(at);
        if run.touched.len() > MAX_TOPICS {
            self.run = None;
            self.record_failure("too many topics changed meanwhile".to_owned(), MAX_RETRY_DELAY);
        }
    }
}
