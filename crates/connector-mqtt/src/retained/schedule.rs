//! Starts a comparison when there is a reason, validates its repairs, and retries it. Start at [`RetainedSync::compare_if_due`].

use std::collections::{BTreeSet, HashMap, HashSet};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;
use zwerm_connector::{Event, Failure, FailureKind, Inbound, Message};
use zwerm_wire::TopicName;

use super::checkpoint::{Checkpoint, Reasons};
use super::comparison::{Comparison, Outcome, Page, Plan, Repair};
use super::coverage::Coverage;
use super::reader::Reader;
use super::retries::{MAX_RESUME_DELAY, MAX_RETRY_DELAY, Retries};
use super::{MAX_TOPICS, Phase, RetainedSync, TopicKey, key};
use crate::connection::Connection;
use crate::reports::Reports;
use crate::translate::Translator;

/// A comparison in progress.
pub(super) struct Run<'a> {
    pub(super) future: BoxFuture<'a, Result<Outcome, Failure>>,
    pub(super) pages: mpsc::Receiver<Page>,
    page: Option<Page>,
    /// When a retained message last went out on each topic. `None` stands for an inbound one, which may be stored at any time.
    touched: HashMap<TopicKey, Option<Instant>>,
    /// What it started with.
    dropped: u64,
    listed: BTreeSet<u32>,
}

impl RetainedSync<'_> {
    /// Starts a comparison if there is a reason. Call it only in the phase `Live`.
    pub(crate) fn compare_if_due(&mut self, connection: &Connection, is_subscribed: bool, now: Instant) {
        debug_assert_eq!(self.phase, Phase::Live, "the backlog may still change the local values");
        if self.run.is_some() || !self.retries.take_turn(now) {
            return;
        }
        let Self { settings, context, .. } = *self;
        self.checkpoint.renew_session(connection, settings.keep_alive_s, self.now_ms());
        let Connection { address, version, ref limits, .. } = *connection;
        let can_read = self.can_read();
        self.record_replay(is_subscribed);
        let Checkpoint { ref withheld, dropped, .. } = self.checkpoint;
        let mut plan = self.plan(is_subscribed);
        if plan == (Plan { withheld: withheld.clone(), ..Plan::default() }) {
            return;
        }
        if !settings.sync_retained {
            // The values of the other new entries have been queued.
            plan = Plan { new_outbound: withheld.clone(), withheld: withheld.clone(), ..Plan::default() };
        }
        let Some(source) = self.source.clone().filter(|_| plan != Plan::default()) else {
            return self.record_complete(dropped, &BTreeSet::new());
        };
        let (sender, pages) = mpsc::channel(1);
        let listed = plan.listed.clone();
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
            coverage: self.checkpoint.coverage.clone(),
            sightings: self.sightings.clone(),
            pages: sender,
            readable: HashSet::new(),
            outcome: Outcome::default(),
        };
        let future = comparison.run().boxed();
        self.run = Some(Run { future, pages, page: None, touched: HashMap::new(), dropped, listed });
    }

    fn plan(&self, is_subscribed: bool) -> Plan {
        let reasons = self.checkpoint.reasons;
        let can_list = self.can_read() && is_subscribed;
        let new: BTreeSet<_> = self.new_filters().map(|filter| filter.key).filter(|_| can_list).collect();
        let lists_all = can_list && (reasons.has_missed_inbound || reasons.is_history_unknown);
        let filters = self.settings.routes.remote_filters().iter().map(|filter| filter.key);
        Plan {
            reasons,
            new_outbound: self.new_entries().collect(),
            withheld: self.checkpoint.withheld.clone(),
            listed: filters.filter(|key| lists_all || new.contains(key)).collect(),
            replayable: if self.subscribes_with_replay { BTreeSet::new() } else { new },
            ..if self.can_read() && self.settings.repair_qos0 { self.qos0.clone() } else { Plan::default() }
        }
    }

    /// Ends the reasons for a comparison. `listed` has the keys of the remote filters whose values it has exchanged.
    fn record_complete(&mut self, dropped: u64, listed: &BTreeSet<u32>) {
        let has_dropped_more = self.checkpoint.dropped != dropped;
        let Checkpoint { outbound, inbound, withheld, reasons, .. } = &mut self.checkpoint;
        let routes = &self.settings.routes;
        // After a lost session, all values were sent or withheld anew.
        let has_checked_all =
            reasons.is_session_lost && !reasons.is_history_unknown && self.settings.sync_retained;
        withheld.retain(|key| outbound.contains(key) && !has_checked_all);
        outbound.extend(routes.outbound.iter().map(|route| route.key));
        inbound.extend(listed);
        let had_other_session = reasons.has_other_session();
        let dropped_after_ms = reasons.dropped_after_ms.filter(|_| has_dropped_more);
        *reasons = Reasons { dropped_after_ms, ..Reasons::default() };
        // Without the reasons, the topics of a filter that could not be listed would pass for being up to date.
        if had_other_session && self.has_new_filters() {
            self.checkpoint.coverage = Coverage::default();
        }
        self.checkpoint.extend_coverage(routes);
        self.qos0 = Plan::default();
        self.checkpoint.unsaved_conflicts_ms = None;
        self.acknowledged = None;
        self.release_snapshot();
        self.upkeep.save_soon();
    }

    /// Drops the comparison of the last connection.
    pub(super) fn abandon_run(&mut self) {
        if let Some(run) = self.run.take() {
            let max_delay = if run.page.is_some() { MAX_RETRY_DELAY } else { MAX_RESUME_DELAY };
            self.retries.record_failure("the connection was lost".to_owned(), max_delay);
        } else if !self.retries.has_failed() {
            self.retries = Retries::new();
        }
    }

    pub(super) fn end_run(&mut self, outcome: Result<Outcome, Failure>, reports: &mut Reports) {
        let Some(Run { dropped, mut listed, touched, .. }) = self.run.take() else { return };
        match outcome {
            Ok(Outcome { omitted, withheld, listings }) => {
                let Reasons { has_missed_inbound, is_history_unknown, .. } = self.checkpoint.reasons;
                let inbound_qos0 = self.qos0.inbound_qos0;
                listed.retain(|key| !omitted.contains_key(key));
                self.record_complete(dropped, &listed);
                self.checkpoint.withheld.extend(withheld);
                if self.settings.repair_qos0 {
                    self.sightings.merge(listings, |topic| touched.get(&topic) == Some(&None));
                }
                match omitted.values().next() {
                    // The next attempt must have no stronger reason than this one, or it could bring back cleared values.
                    Some(filter) => {
                        self.checkpoint.reasons.has_missed_inbound = has_missed_inbound || is_history_unknown;
                        self.qos0.inbound_qos0 = inbound_qos0;
                        self.checkpoint.coverage.is_partly_exchanged |= self.has_new_filters();
                        self.retries.record_omission(format!(
                            "the broker did not send all values of {:?}; raise its queue limit \
                             (max_queued_messages in Mosquitto), split the filter, or let a second client ID read it",
                            filter.as_str()
                        ));
                    }
                    None => self.retries = Retries::new(),
                }
                reports.push(Event::Counted("retained_compared"));
            }
            Err(Failure { kind: FailureKind::Temporary, message, .. }) => {
                self.retries.record_failure(message, MAX_RESUME_DELAY)
            }
            Err(Failure { kind, message, .. }) => {
                let can_copy_unread = self.has_new_filters()
                    || self.new_entries().next().is_some()
                    || self.checkpoint.reasons.is_session_lost;
                let message = format!("{message}; allow a second client ID, or set sync_retained = false");
                if kind == FailureKind::Stop || (can_copy_unread && self.retries.is_exhausted()) {
                    self.refusal = Some(message);
                } else {
                    self.retries.record_failure(message, MAX_RETRY_DELAY);
                }
            }
        }
    }

    pub(crate) fn is_comparing(&self) -> bool {
        self.run.is_some()
    }

    /// Returns whether only a new connection can bring the values of new filters, because the reader was refused.
    pub(crate) fn needs_reconnect(&self) -> bool {
        self.refusal.is_some() && !self.subscribes_with_replay && self.has_new_filters()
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
            debug_assert!(run.page.is_none(), "the comparison has not waited for its last page");
            run.page = Some(page);
        }
    }

    pub(crate) fn has_repairs(&self) -> bool {
        self.run.as_ref().and_then(|run| run.page.as_ref()).is_some_and(|page| !page.repairs.is_empty())
    }

    /// Returns the repairs that are still valid. The bridge must have caught up since [`has_repairs`](Self::has_repairs).
    pub(crate) fn take_repairs(&mut self, changing: &HashSet<TopicKey>) -> Vec<Repair> {
        debug_assert_eq!(self.phase, Phase::Live, "a newer message may be on its way");
        let can_read = self.can_read();
        let acknowledged = |topic: &str| self.acknowledged.as_ref()?.get(&key(topic)).copied();
        let is_acknowledged = |value: &Message| acknowledged(&value.topic) == Some(xxh3_64(value.payload()));
        let is_settled = |topic: &TopicName| {
            acknowledged(topic).is_some()
                && self.checkpoint.reasons.dropped_after_ms.is_none()
                && !self.settings.routes.is_two_way(topic)
        };
        let Some(Run { page: Some(page), touched, .. }) = &mut self.run else { return Vec::new() };
        let mut repairs = std::mem::take(&mut page.repairs);
        let proposed = repairs.len();
        repairs.retain(|repair| {
            let topic = match repair {
                Repair::Conflict(topic) if is_settled(topic) => return false,
                Repair::Adopt(Inbound { topic, .. }) | Repair::Conflict(topic) => topic,
                Repair::Copy(message) if is_acknowledged(message) => return false,
                Repair::Copy(message) => &message.topic,
                Repair::Replay(_) => return true,
            };
            let is_current =
                touched.get(&key(topic)).is_none_or(|at| at.is_some_and(|at| at < page.observed_at))
                    && !changing.contains(&key(topic));
            // A copy ends a conflict, unless the bridge could not look.
            if is_current && matches!(repair, Repair::Copy(_)) && can_read {
                self.checkpoint.conflicts.remove(&**topic);
            }
            is_current && !self.checkpoint.conflicts.contains_key(&**topic)
        });
        page.is_intact &= repairs.len() == proposed;
        for repair in &repairs {
            if let Repair::Adopt(value) = repair {
                self.crossings.record_stored(value);
                self.record_sighting(value);
            }
        }
        repairs
    }

    /// Records a copy that the broker has refused, or that exceeds its limits.
    pub(crate) fn record_refused_copy(&mut self, topic: &str, reports: &mut Reports) {
        reports.push(Event::Counted("retained_refused"));
        self.add_conflict(topic, 0, reports);
        if let Some(Run { page: Some(page), .. }) = &mut self.run {
            page.is_intact = false;
        }
    }

    /// Lets the comparison continue, because the repairs that were taken have taken effect.
    pub(crate) fn finish_repairs(&mut self) {
        if let Some(page) = self.run.as_mut().and_then(|run| run.page.take_if(|page| page.repairs.is_empty()))
        {
            page.finish();
        }
    }

    pub(super) fn touch(&mut self, topic: &str, at: Option<Instant>) {
        let Some(run) = &mut self.run else { return };
        run.touched.entry(key(topic)).and_modify(|last| *last = last.and(at)).or_insert(at);
        if run.touched.len() > MAX_TOPICS {
            self.run = None;
            self.retries.record_failure("too many topics changed meanwhile".to_owned(), MAX_RETRY_DELAY);
        }
    }
}
