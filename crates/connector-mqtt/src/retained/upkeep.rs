//! The background work for retained messages: polling the comparison, saving the checkpoint and reporting problems.
//!
//! Start at [`RetainedSync::wait`].

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::OptionFuture;
use tokio::time::{Instant, sleep_until};
use zwerm_connector::{Event, RetainedSource, RetainedState};

use super::{RetainedSync, TICK};
use crate::reports::Reports;

/// How often deliveries alone cause the checkpoint to be saved.
const DELIVERY_SAVE_INTERVAL: Duration = Duration::from_secs(30);

impl RetainedSync<'_> {
    /// Drives the comparison and the checkpoint, and returns when something has happened. It is cancel-safe.
    pub(crate) async fn wait(&mut self, reports: &mut Reports) {
        let Some(source) = self.source.clone() else { return std::future::pending().await };
        let (future, pages) = self.run.as_mut().map(|run| (&mut run.future, run.pages.recv())).unzip();
        tokio::select! {
            Some(outcome) = OptionFuture::from(future) => self.end_run(outcome, reports),
            Some(Some(page)) = OptionFuture::from(pages) => self.receive_page(page, reports),
            Some(saved) = OptionFuture::from(self.saving.as_mut()) => {
                (self.saving, self.saved) = (None, saved);
                self.report(reports);
            }
            () = sleep_until(self.tick_at) => self.tick(source, reports),
        }
    }

    fn tick(&mut self, source: Arc<dyn RetainedSource>, reports: &mut Reports) {
        let now = Instant::now();
        self.tick_at = now + TICK;
        let [delivered_ms, before_ms] = self.delivered_ms;
        self.delivered_ms = [delivered_ms; 2];
        let checkpoint = &mut self.checkpoint;
        if let Some(dropped) = source.dropped().filter(|dropped| *dropped != checkpoint.dropped) {
            checkpoint.dropped = dropped;
            checkpoint.reasons.dropped_after_ms.get_or_insert(before_ms);
        }
        if delivered_ms > checkpoint.delivered_ms && now >= self.save_deliveries_at {
            (checkpoint.delivered_ms, self.save_deliveries_at) = (delivered_ms, now + DELIVERY_SAVE_INTERVAL);
        }
        let text = checkpoint.encode();
        if self.saving.is_none() && self.saved.as_ref() != Some(&text) {
            self.saving = Some(async move { source.save(text.clone()).await.then_some(text) }.boxed());
        }
        if self.saving.is_none() {
            self.report(reports);
        }
    }

    fn report(&mut self, reports: &mut Reports) {
        let state = RetainedState {
            problem: self.problem(),
            conflicts: self.checkpoint.listed_conflicts().map(|(topic, _)| topic.clone()).collect(),
        };
        if self.reported.replace(state.clone()).as_ref() != Some(&state) {
            reports.push(Event::Retained(state));
        }
    }

    fn problem(&self) -> Option<String> {
        // A single interruption is no news.
        let failure = self.failure.as_ref().filter(|_| self.failures > 1);
        let conflicts = self.checkpoint.conflicts.len();
        let problems = [
            (conflicts > 0).then(|| {
                format!(
                    "the brokers retain different values on {conflicts} of the topics, and neither is known to be \
                     newer; publish the right value of each again, at the broker that forwards it"
                )
            }),
            self.refusal.as_ref().or(failure).map(|cause| format!("failed to compare the retained messages: {cause}")),
        ];
        problems.into_iter().flatten().reduce(|all, next| format!("{all}; also, {next}"))
    }
}
