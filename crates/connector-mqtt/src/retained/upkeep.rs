//! The background work for retained messages: polling the comparison, saving the checkpoint and reporting problems.
//!
//! Start at [`RetainedSync::wait`].

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture};
use tokio::time::{Instant, sleep_until};
use zwerm_connector::{Event, RetainedSource, RetainedState};

use super::checkpoint::Checkpoint;
use super::{RetainedSync, TICK};
use crate::reports::Reports;
use crate::routes::Route;

/// How often deliveries alone cause the checkpoint to be saved.
const DELIVERY_SAVE_INTERVAL: Duration = Duration::from_secs(30);

/// What has been saved and reported, and when to look again.
pub(super) struct Upkeep {
    saved: Option<String>,
    saving: Option<BoxFuture<'static, Option<String>>>,
    reported: Option<RetainedState>,
    tick_at: Instant,
    /// When the cluster received the last delivered retained message: now, and at the last tick.
    delivered_ms: [u64; 2],
    save_deliveries_at: Instant,
}

impl Upkeep {
    pub(super) fn new(saved: Option<String>, delivered_ms: u64) -> Self {
        let now = Instant::now();
        Self {
            saved,
            saving: None,
            reported: None,
            tick_at: now,
            delivered_ms: [delivered_ms; 2],
            save_deliveries_at: now,
        }
    }

    pub(super) fn save_soon(&mut self) {
        self.tick_at = Instant::now();
    }

    pub(super) fn record_delivered(&mut self, received_ms: u64) {
        self.delivered_ms[0] = self.delivered_ms[0].max(received_ms);
    }

    /// Brings the checkpoint up to date with the queue, and starts to save it if it has changed.
    fn tick(&mut self, checkpoint: &mut Checkpoint, source: Arc<dyn RetainedSource>) {
        let now = Instant::now();
        self.tick_at = now + TICK;
        let [delivered_ms, before_ms] = self.delivered_ms;
        self.delivered_ms = [delivered_ms; 2];
        if let Some(dropped) = source.dropped().filter(|dropped| *dropped != checkpoint.dropped) {
            checkpoint.dropped = dropped;
            checkpoint.reasons.dropped_after_ms.get_or_insert(before_ms);
        }
        if delivered_ms > checkpoint.delivered_ms && now >= self.save_deliveries_at {
            checkpoint.delivered_ms = delivered_ms;
            self.save_deliveries_at = now + DELIVERY_SAVE_INTERVAL;
        }
        let text = checkpoint.encode();
        if self.saving.is_none() && self.saved.as_ref() != Some(&text) {
            self.saving = Some(async move { source.save(text.clone()).await.then_some(text) }.boxed());
        }
    }
}

impl RetainedSync<'_> {
    /// Returns whether the first attempt to save the checkpoint has yet to end.
    pub(crate) fn is_starting(&self) -> bool {
        self.source.is_some() && self.upkeep.reported.is_none()
    }

    /// Drives the comparison and the checkpoint, and returns when something has happened. It is cancel-safe.
    pub(crate) async fn wait(&mut self, reports: &mut Reports) {
        let Some(source) = self.source.clone() else { return std::future::pending().await };
        let (future, pages) = self.run.as_mut().map(|run| (&mut run.future, run.pages.recv())).unzip();
        tokio::select! {
            Some(outcome) = OptionFuture::from(future) => self.end_run(outcome, reports),
            Some(Some(page)) = OptionFuture::from(pages) => self.receive_page(page, reports),
            Some(saved) = OptionFuture::from(self.upkeep.saving.as_mut()) => {
                (self.upkeep.saving, self.upkeep.saved) = (None, saved);
                self.report(reports);
            }
            () = sleep_until(self.upkeep.tick_at) => {
                self.upkeep.tick(&mut self.checkpoint, source);
                if self.upkeep.saving.is_none() {
                    self.report(reports);
                }
            }
        }
    }

    fn report(&mut self, reports: &mut Reports) {
        let state = RetainedState {
            problem: self.problem(),
            conflicts: self.checkpoint.listed_conflicts().map(|(topic, _)| topic.clone()).collect(),
        };
        if self.upkeep.reported.replace(state.clone()).as_ref() != Some(&state) {
            reports.push(Event::Retained(state));
        }
    }

    fn problem(&self) -> Option<String> {
        let is_withheld = |route: &&Route| self.checkpoint.withheld.contains(&route.key);
        let withheld = self.settings.routes.outbound.iter().find(is_withheld);
        let conflicts = self.checkpoint.conflicts.len();
        let problems = [
            (conflicts > 0).then(|| {
                format!(
                    "the brokers retain different values on {conflicts} of the topics, and neither is known to be \
                     newer; publish the right value of each again, at the broker that forwards it"
                )
            }),
            self.refusal.as_ref().or(self.retries.problem()).map(|cause| format!("failed to compare the retained messages: {cause}")),
            withheld.map(|route| {
                format!(
                    "the existing retained messages for {:?} were not sent, because the bridge cannot read the \
                     values that they would replace; allow that, and pause and resume the bridge, or set \
                     sync_retained = false to send them anyway",
                    route.remote.pattern.as_str()
                )
            }),
        ];
        problems.into_iter().flatten().reduce(|all, next| format!("{all}; also, {next}"))
    }
}
