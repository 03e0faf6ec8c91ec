//! One comparison of the two brokers, which proposes repairs a page at a time.
//!
//! It lists the remote filters that have a reason, looks up the local copies that no listing has shown, and then looks up the
//! values of `out`. [`rules`] decides about each topic. Start at [`Comparison::run`].

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;
use zwerm_connector::{Failure, Filter, Inbound, Message, RetainedSource, RetainedValue, via};
use zwerm_wire::{Protocol, Publish, QoS, TopicFilter, TopicName};

use super::checkpoint::Reasons;
use super::coverage::Coverage;
use super::crossings::Change;
use super::reader::{Reader, RemoteValue};
use super::rules::{self, Case, Decision, Delivery, Direction, Novelty, Occasion, Sighting, Value};
use super::sightings::Sightings;
use super::{TopicKey, key};
use crate::routes::{RemoteFilter, Route};
use crate::settings::Settings;
use crate::translate::Translator;

/// The limits of a page. Within them, its size adapts so that its copies occupy the link for about [`PAGE_TIME`]. That bounds
/// both the wait of a live message and the age of a lookup.
const MAX_PAGE_VALUES: usize = 512;
const MIN_PAGE_BYTES: usize = 4 << 10;
const MAX_PAGE_BYTES: usize = 256 << 10;
const PAGE_TIME: Duration = Duration::from_secs(1);
/// The most bytes of visible values that a replay may repeat to find hidden ones. Live messages wait behind them.
const MAX_REPEATED_BYTES: usize = 64 << 10;
/// How much earlier than its copy in the queue a retained value may have been stored, because their shards differ.
const STORE_SKEW_MS: u64 = 10_000;

/// What to do about a topic or a filter.
pub(crate) enum Repair {
    /// Publish the remote value in the cluster.
    Adopt(Inbound),
    /// Send the local value.
    Copy(Message),
    /// Change neither value, and report the topic.
    Conflict(TopicName),
    /// Have the bridge's own subscription to this filter replay its values.
    Replay(Replay),
}

/// A filter whose listing may lack values, because an ACL can hide them from the reader's client ID and not from the bridge's.
pub(crate) struct Replay {
    pub(crate) filter: TopicFilter,
    /// Whether the listing had values, which the replay repeats.
    pub(crate) repeats_values: bool,
}

/// Repairs that are valid unless their topic has changed since `observed_at`.
pub(super) struct Page {
    pub(super) repairs: Vec<Repair>,
    pub(super) observed_at: Instant,
    /// The queued changes that must not replace their remote values. Only the first page has any.
    pub(super) crossed: Vec<Change>,
    /// Whether no repair has been dropped or refused.
    pub(super) is_intact: bool,
    done: oneshot::Sender<bool>,
}

impl Page {
    /// Lets the comparison continue, unless it has ended.
    pub(super) fn finish(self) {
        let _ = self.done.send(self.is_intact);
    }
}

/// A local value to look up.
struct Candidate {
    local: RetainedValue,
    remote_topic: TopicName,
    /// The key of its entry.
    route: u32,
    occasion: Occasion,
    /// Whether it is sent if the broker shows nothing, because the bridge is set not to compare, or it cannot be compared.
    is_sent_anyway: bool,
}

/// What the listing of a remote filter has brought.
#[derive(Clone, Copy)]
struct Listing {
    values: usize,
    bytes: usize,
    is_complete: bool,
    /// Whether one of the values must not be copied, because the cluster may have cleared it.
    has_known_topic: bool,
}

/// What to compare.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) reasons: Reasons,
    /// The keys of the new entries of `out`.
    pub(super) new_outbound: BTreeSet<u32>,
    /// Those of the entries whose remote topics could not be read before.
    pub(super) withheld: BTreeSet<u32>,
    /// The keys of the remote filters to list, and of those among them that may be replayed too.
    pub(super) listed: BTreeSet<u32>,
    pub(super) replayable: BTreeSet<u32>,
    /// Whether to list the filters that have a value with QoS 0, and from which time on to look up such outbound values.
    pub(super) inbound_qos0: bool,
    pub(super) outbound_qos0_ms: Option<u64>,
}

/// What a comparison has seen, and what it has left undone.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) listings: Sightings,
    /// The remote filters that could not be listed completely, by their keys.
    pub(super) omitted: BTreeMap<u32, TopicFilter>,
    /// The keys of the entries of `out` whose remote topics cannot be read.
    pub(super) withheld: BTreeSet<u32>,
}

/// The state of a comparison.
pub(super) struct Comparison<'a> {
    pub(super) plan: Plan,
    pub(super) reader: Reader<'a>,
    /// Whether the broker admits the reader. Otherwise, all of its values are hidden.
    pub(super) can_read: bool,
    /// The size from which the broker does not retain a payload.
    pub(super) unretained_size: usize,
    pub(super) translator: Translator,
    pub(super) source: Arc<dyn RetainedSource>,
    /// The two-way topics that had a queued change when the connection began.
    pub(super) queued: HashMap<TopicKey, Change>,
    pub(super) coverage: Coverage,
    pub(super) sightings: Sightings,
    pub(super) pages: mpsc::Sender<Page>,
    /// The keys of the entries of `out` under which the reader has received a message.
    pub(super) readable: HashSet<u32>,
    pub(super) outcome: Outcome,
}

impl Comparison<'_> {
    pub(super) async fn run(mut self) -> Result<Outcome, Failure> {
        let routes = &self.reader.settings.routes;
        let plan = self.plan.clone();
        // This page also waits until the cluster has stored the inbound messages so far, before its values are read.
        let crossed = self.find_crossed().await?;
        propose(&self.pages, Vec::new(), crossed, Instant::now()).await;
        let with_qos0 = self.find_qos0_filters().await;
        let shares_topics = |route: &Route, filter: &TopicFilter| route.remote.pattern.overlaps(filter);
        let (mut settled, mut one_way, mut two_way) = (HashSet::new(), Vec::new(), Vec::new());
        // The repeated values leave most of the remote session's queue to live messages.
        let (mut spare_values, mut spare_bytes) =
            (self.reader.settings.max_retained_fetch / 4, MAX_REPEATED_BYTES);
        for filter in routes.remote_filters() {
            let has_qos0 = with_qos0.contains(&filter.key);
            if !(has_qos0 || plan.listed.contains(&filter.key)) {
                continue;
            }
            let listing = self.compare_tree(filter, has_qos0, &mut settled).await?;
            let is_two_way = routes.outbound.iter().any(|route| shares_topics(route, &filter.filter));
            let may_repeat = listing.is_complete
                && !(is_two_way || listing.has_known_topic)
                && listing.values <= spare_values
                && listing.bytes <= spare_bytes;
            if plan.replayable.contains(&filter.key) && (listing.values == 0 || may_repeat) {
                spare_values -= listing.values;
                spare_bytes -= listing.bytes;
                let replay = Replay { filter: filter.filter.clone(), repeats_values: listing.values > 0 };
                if is_two_way { &mut two_way } else { &mut one_way }.push(replay);
            } else if !listing.is_complete {
                self.outcome.omitted.insert(filter.key, filter.filter.clone());
            }
        }
        request_replay(&self.pages, one_way).await;
        if plan.inbound_qos0 || !plan.listed.is_empty() {
            self.compare_copies(&plan, &settled).await?;
        }
        let has_outbound_reason = Reasons { has_missed_inbound: false, ..plan.reasons } != Reasons::default();
        if has_outbound_reason || !plan.new_outbound.is_empty() || plan.outbound_qos0_ms.is_some() {
            self.reader.close().await;
            self.compare_outbound(&plan, &settled).await?;
        }
        self.reader.close().await;
        // A live change of a two-way topic could be mistaken for a replay, so none is requested where the reader has proved itself.
        for route in routes.outbound.iter().filter(|route| self.readable.contains(&route.key)) {
            two_way.retain(|replay| !shares_topics(route, &replay.filter));
        }
        request_replay(&self.pages, two_way).await;
        Ok(self.outcome)
    }

    /// Returns the keys of the remote filters under which the cluster has a value with QoS 0, if the plan asks for them.
    async fn find_qos0_filters(&mut self) -> HashSet<u32> {
        let routes = &self.reader.settings.routes;
        let mut keys = HashSet::new();
        if !self.plan.inbound_qos0 {
            return keys;
        }
        let mut values = Arc::clone(&self.source).stored(routes.inbound_filters());
        while let Some(RetainedValue { message, .. }) = values.next().await {
            if let Some((route, remote_topic)) = routes.source_of(&message.topic)
                && may_have_qos0(&message, route)
            {
                let filters = routes.remote_filters().iter();
                keys.extend(
                    filters.filter(|remote| remote.filter.matches(&remote_topic)).map(|remote| remote.key),
                );
            }
        }
        keys
    }

    fn max_page_values(&self) -> usize {
        let settings = self.reader.settings;
        settings.max_retained_fetch.min(settings.limits.max_subscriptions).min(MAX_PAGE_VALUES)
    }

    /// Returns the queued changes whose remote topics may have had a change that the session has missed.
    async fn find_crossed(&mut self) -> Result<Vec<Change>, Failure> {
        let Reader { settings, context, .. } = self.reader;
        let queued = self.queued.values().filter(|_| self.can_read && self.plan.reasons.has_missed_inbound);
        let changes: Vec<_> = queued
            .filter_map(|change| Some((change.clone(), settings.routes.source_of(&change.topic)?.1)))
            .collect();
        let mut crossed = Vec::new();
        for page in changes.chunks(self.max_page_values()) {
            let topics: Vec<_> = page.iter().map(|(_, remote)| remote).collect();
            for ((change, _), remote) in page.iter().zip(self.reader.look_up(&topics).await?) {
                if let RemoteValue::Stored(remote) = remote
                    && xxh3_64(&remote.payload) != change.payload_hash
                    && !via::ends_with(remote.properties.as_deref(), &context.cluster_id)
                {
                    crossed.push(change.clone());
                }
            }
        }
        Ok(crossed)
    }

    /// Compares the remote values under a filter, and adds the topics that need no further look to `settled`.
    async fn compare_tree(
        &mut self,
        filter: &RemoteFilter,
        has_qos0: bool,
        settled: &mut HashSet<TopicKey>,
    ) -> Result<Listing, Failure> {
        let routes = &self.reader.settings.routes;
        let observed_at = Instant::now();
        let (values, is_complete) = self.reader.list(&filter.filter).await?;
        self.reader.close().await;
        // An empty listing proves nothing, because an ACL may hide the values.
        if is_complete && !values.is_empty() {
            self.outcome.listings.record_listed(filter.key);
        }
        let mut has_known_topic = false;
        for page in values.chunks(MAX_PAGE_VALUES) {
            let mut page: Vec<_> = page
                .iter()
                .filter_map(|publish| {
                    let remote_topic = publish.topic.as_ref()?;
                    let route = routes.for_remote(remote_topic)?;
                    Some((route.local_topic(remote_topic).ok()?, route, publish))
                })
                .collect();
            page.retain(|(topic, ..)| !self.queued.contains_key(&key(topic)));
            let filters =
                page.iter().filter_map(|(topic, ..)| TopicFilter::new(topic.to_string()).ok().map(Filter));
            let mut stored: Vec<_> = Arc::clone(&self.source).stored(filters.collect()).collect().await;
            let mut repairs = Vec::new();
            for (topic, route, publish) in page {
                self.outcome.listings.record(&topic, &publish.payload);
                let mut occasion = Occasion::Other;
                if self.plan.listed.contains(&filter.key) {
                    occasion = Occasion::of_inbound(self.plan.reasons, self.coverage.inbound(route, &topic));
                }
                if occasion == Occasion::Other {
                    has_known_topic = true;
                    if !has_qos0 {
                        continue;
                    }
                    occasion =
                        Occasion::Unconfirmed(self.sightings.classify(filter.key, &topic, &publish.payload));
                }
                let local = stored.extract_if(.., |local| local.message.topic == topic).next();
                match self.compare_listed(&topic, occasion, local, publish.clone()) {
                    // Only the outbound part knows that no newer value is queued.
                    Some(Repair::Copy(_)) => continue,
                    repair => repairs.extend(repair),
                }
                settled.insert(key(&topic));
            }
            propose(&self.pages, repairs, Vec::new(), observed_at).await;
        }
        let size = |value: &Publish| value.payload.len() + value.topic.as_deref().map_or(0, str::len);
        Ok(Listing {
            values: values.len(),
            bytes: values.iter().map(size).sum(),
            is_complete,
            has_known_topic,
        })
    }

    fn compare_listed(
        &self,
        topic: &TopicName,
        occasion: Occasion,
        local: Option<RetainedValue>,
        mut remote: Publish,
    ) -> Option<Repair> {
        // Such a listing has hidden the real QoS, and a value with QoS 0 would have its filter listed after each outage.
        let had_qos0 = local.as_ref().is_some_and(|local| local.message.qos == QoS::AtMostOnce);
        if self.reader.protocol != Protocol::V5 && !had_qos0 {
            remote.qos = QoS::AtLeastOnce;
        }
        let decision = self.decide(topic, Direction::In, occasion, local.as_ref(), Some(&remote));
        // A value that has come around a ring is never forwarded, so it is no sign of a loss.
        let is_one_way = !self.reader.settings.routes.is_two_way(topic);
        if decision == Decision::Report && is_one_way && self.to_inbound(remote.clone()).is_none() {
            return None;
        }
        self.to_repair(decision, topic, local, Some(remote))
    }

    /// Looks up the local copies that no listing has shown.
    async fn compare_copies(&mut self, plan: &Plan, settled: &HashSet<TopicKey>) -> Result<(), Failure> {
        let routes = &self.reader.settings.routes;
        let (queued, coverage) = (self.queued.clone(), self.coverage.clone());
        let listed: Vec<_> =
            routes.remote_filters().iter().filter(|remote| plan.listed.contains(&remote.key)).collect();
        let values = Arc::clone(&self.source).stored(routes.inbound_filters());
        self.compare_values(Direction::In, values, |local| {
            let topic = &local.message.topic;
            let (route, remote_topic) = routes.source_of(topic)?;
            let is_left_to_outbound = plan.reasons.is_session_lost && routes.is_two_way(topic);
            let is_settled = settled.contains(&key(topic)) || queued.contains_key(&key(topic));
            if !local.is_own || is_left_to_outbound || is_settled {
                return None;
            }
            let is_listed = listed.iter().any(|remote| remote.filter.matches(&remote_topic));
            let occasion = match Occasion::of_inbound(plan.reasons, coverage.inbound(route, topic)) {
                occasion if is_listed && occasion != Occasion::Other => occasion,
                _ if plan.inbound_qos0 && may_have_qos0(&local.message, route) => {
                    Occasion::Unconfirmed(Sighting::Unknown)
                }
                _ => return None,
            };
            Some(Candidate { local, remote_topic, route: route.key, occasion, is_sent_anyway: false })
        })
        .await
    }

    async fn compare_outbound(&mut self, plan: &Plan, settled: &HashSet<TopicKey>) -> Result<(), Failure> {
        let Settings { ref routes, sync_retained, .. } = *self.reader.settings;
        let (translator, unretained_size) = (self.translator.clone(), self.unretained_size);
        let coverage = self.coverage.clone();
        let queued_from_ms = self.source.wait_for_backlog().await;
        let values = Arc::clone(&self.source).stored(routes.local_filters());
        self.compare_values(Direction::Out, values, |local| {
            let message = &local.message;
            let route = routes.for_local(&message.topic)?;
            let is_two_way = routes.is_two_way(&message.topic);
            let is_comparable = sync_retained
                && route.keeps_topics_apart(message)
                && message.payload().len() < unretained_size;
            let is_forwarded =
                if local.is_own { is_comparable && is_two_way } else { message.received_ms < queued_from_ms };
            if !is_forwarded
                || !local.meets_conditions
                || translator.is_looping(message)
                || (is_two_way && settled.contains(&key(&message.topic)))
            {
                return None;
            }
            let novelty = if !plan.new_outbound.contains(&route.key) {
                Novelty::Covered
            } else if plan.withheld.contains(&route.key) {
                Novelty::Unknown
            } else {
                coverage.outbound(route, &message.topic)
            };
            let occasion = Occasion::of_outbound(plan.reasons, novelty, plan.delivery(&local, route));
            if occasion == Occasion::Other || (!is_comparable && novelty == Novelty::Covered) {
                return None;
            }
            let remote_topic = route.remote_topic(message).ok()?;
            Some(Candidate {
                local,
                remote_topic,
                route: route.key,
                occasion,
                is_sent_anyway: !is_comparable,
            })
        })
        .await
    }

    /// Looks up the selected local values.
    async fn compare_values(
        &mut self,
        direction: Direction,
        mut values: impl Stream<Item = RetainedValue> + Unpin,
        select: impl Fn(RetainedValue) -> Option<Candidate>,
    ) -> Result<(), Failure> {
        let max_values = self.max_page_values();
        let observed_at = Instant::now();
        let (mut max_bytes, mut fastest) = (MIN_PAGE_BYTES, Duration::MAX);
        let mut has_more = true;
        while has_more {
            let (mut page, mut bytes) = (Vec::new(), 0);
            while has_more && page.len() < max_values && bytes < max_bytes {
                let value = values.next().await;
                has_more = value.is_some();
                if let Some(candidate) = value.and_then(&select) {
                    bytes += candidate.remote_topic.len() + candidate.local.message.payload().len();
                    page.push(candidate);
                }
            }
            let started = Instant::now();
            let repairs = self.look_up(direction, page, observed_at).await?;
            propose(&self.pages, repairs, Vec::new(), observed_at).await;
            fastest = fastest.min(started.elapsed());
            max_bytes =
                if started.elapsed() < fastest + PAGE_TIME / 2 { max_bytes * 2 } else { max_bytes / 2 };
            max_bytes = max_bytes.clamp(MIN_PAGE_BYTES, MAX_PAGE_BYTES);
        }
        Ok(())
    }

    async fn look_up(
        &mut self,
        direction: Direction,
        page: Vec<Candidate>,
        observed_at: Instant,
    ) -> Result<Vec<Repair>, Failure> {
        let mut found = Vec::new();
        if self.can_read && !page.is_empty() {
            found =
                self.reader.look_up(&page.iter().map(|one| &one.remote_topic).collect::<Vec<_>>()).await?;
        }
        found.resize_with(page.len(), || RemoteValue::Hidden);
        for (candidate, remote) in page.iter().zip(&found) {
            if direction == Direction::Out && matches!(remote, RemoteValue::Stored(_)) {
                self.readable.insert(candidate.route);
            }
        }
        let mut repairs = Vec::new();
        for (candidate, remote) in page.into_iter().zip(found) {
            let Candidate { local, remote_topic, route, occasion, is_sent_anyway } = candidate;
            let topic = local.message.topic.clone();
            let (remote, is_hidden) = match remote {
                RemoteValue::Stored(publish) => (Some(*publish), false),
                RemoteValue::Missing => (None, false),
                RemoteValue::Hidden => (None, true),
            };
            match self.decide(&topic, direction, occasion, Some(&local), remote.as_ref()) {
                Decision::SendIfReadable
                    if is_sent_anyway || (!is_hidden && self.readable.contains(&route)) =>
                {
                    repairs.push(Repair::Copy(local.message));
                }
                Decision::SendIfReadable if is_hidden || self.is_withheld(route) => {
                    self.outcome.withheld.insert(route);
                }
                Decision::SendIfReadable => {
                    self.send_first(route, local.message, &remote_topic, observed_at).await?;
                }
                decision => repairs.extend(self.to_repair(decision, &topic, Some(local), remote)),
            }
        }
        Ok(repairs)
    }

    fn is_withheld(&self, route: u32) -> bool {
        self.plan.withheld.contains(&route) || self.outcome.withheld.contains(&route)
    }

    /// Sends one value to find out whether those of its entry are missing or hidden. MQTT offers no test without a message.
    async fn send_first(
        &mut self,
        route: u32,
        value: Message,
        remote_topic: &TopicName,
        observed_at: Instant,
    ) -> Result<(), Failure> {
        let send = propose(&self.pages, vec![Repair::Copy(value)], Vec::new(), observed_at);
        match self.reader.receives(remote_topic, send).await? {
            Some(true) => self.readable.insert(route),
            Some(false) => self.outcome.withheld.insert(route),
            None => false,
        };
        Ok(())
    }

    /// Applies the rules to the values of a topic, unless they are equal.
    fn decide(
        &self,
        topic: &TopicName,
        direction: Direction,
        occasion: Occasion,
        local: Option<&RetainedValue>,
        remote: Option<&Publish>,
    ) -> Decision {
        if local.zip(remote).is_some_and(|(local, remote)| *local.message.payload() == remote.payload) {
            return Decision::Keep;
        }
        let is_two_way = self.reader.settings.routes.is_two_way(topic);
        let cluster = &self.reader.context.cluster_id;
        rules::decide(Case {
            direction,
            is_two_way,
            occasion,
            local: Value::new(local.map(|local| local.is_own)),
            remote: Value::new(remote.map(|remote| via::ends_with(remote.properties.as_deref(), cluster))),
            may_remote_be_older: self.plan.reasons.may_remote_be_older(is_two_way),
        })
    }

    fn to_repair(
        &self,
        decision: Decision,
        topic: &TopicName,
        local: Option<RetainedValue>,
        remote: Option<Publish>,
    ) -> Option<Repair> {
        debug_assert_ne!(decision, Decision::SendIfReadable, "the probe was skipped");
        match decision {
            Decision::Keep | Decision::SendIfReadable => None,
            Decision::Adopt => self.to_inbound(remote?).map(Repair::Adopt),
            Decision::Send => Some(Repair::Copy(local?.message)),
            Decision::Report => Some(Repair::Conflict(topic.clone())),
        }
    }

    /// Returns the local message for a remote value, unless it is looping.
    fn to_inbound(&self, remote: Publish) -> Option<Inbound> {
        self.translator.inbound(&self.reader.settings.routes, &remote.topic.clone()?, remote).ok().flatten()
    }
}

impl Plan {
    /// Returns what is known about the delivery of a local value of an entry of `out`.
    fn delivery(&self, local: &RetainedValue, route: &Route) -> Delivery {
        let is_since = |ms: Option<u64>| !local.is_own && ms.is_some_and(|ms| local.message.received_ms > ms);
        let is_near = |ms: Option<u64>| is_since(ms.map(|ms| ms.saturating_sub(STORE_SKEW_MS)));
        let has_qos0 = local.message.qos.min(route.qos) == QoS::AtMostOnce;
        if is_since(self.reasons.dropped_after_ms) {
            Delivery::Dropped
        } else if is_near(self.reasons.dropped_after_ms) || (has_qos0 && is_near(self.outbound_qos0_ms)) {
            Delivery::Unconfirmed
        } else {
            Delivery::Presumed
        }
    }
}

/// Returns whether a local value of an entry of `in` may have been published with QoS 0, which `min_qos` hides.
fn may_have_qos0(value: &Message, route: &Route) -> bool {
    value.qos == QoS::AtMostOnce || route.min_qos != QoS::AtMostOnce
}

/// Waits until the bridge's own subscriptions have replayed the values of these filters.
async fn request_replay(pages: &mpsc::Sender<Page>, mut filters: Vec<Replay>) {
    // The second message on a topic counts as live, so overlapping filters take turns.
    while !filters.is_empty() {
        let mut turn: Vec<Replay> = Vec::new();
        for replay in std::mem::take(&mut filters) {
            let overlaps = turn.iter().any(|other| other.filter.overlaps(&replay.filter));
            if overlaps { &mut filters } else { &mut turn }.push(replay);
        }
        propose(pages, turn.into_iter().map(Repair::Replay).collect(), Vec::new(), Instant::now()).await;
    }
}

/// Waits until the repairs have taken effect, and returns whether all of them did.
async fn propose(
    pages: &mpsc::Sender<Page>,
    repairs: Vec<Repair>,
    crossed: Vec<Change>,
    observed_at: Instant,
) -> bool {
    let (done, is_intact) = oneshot::channel();
    pages.send(Page { repairs, observed_at, crossed, is_intact: true, done }).await.is_ok()
        && is_intact.await == Ok(true)
}
