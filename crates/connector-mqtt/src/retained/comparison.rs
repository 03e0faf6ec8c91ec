//! One comparison of the two brokers, which proposes repairs a page at a time.
//!
//! MQTT does not say how old a value is, so only its origin can decide: a value that this bridge has forwarded is no newer than
//! what its source has now. Start at [`Comparison::run`], and see [`judge`] for the rule.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;
use zwerm_connector::{Failure, Filter, Inbound, Message, RetainedSource, RetainedValue, via};
use zwerm_wire::{Protocol, Publish, QoS, TopicFilter, TopicName};

use super::checkpoint::Reasons;
use super::crossings::Change;
use super::reader::{Reader, RemoteValue};
use super::{TopicKey, key};
use crate::settings::Settings;
use crate::translate::Translator;

/// The limits of a page. Within them, its size adapts so that its copies occupy the link for about [`PAGE_TIME`]. That bounds
/// both the wait of a live message and the age of a lookup.
const MAX_PAGE_VALUES: usize = 512;
const MIN_PAGE_BYTES: usize = 4 << 10;
const MAX_PAGE_BYTES: usize = 256 << 10;
const PAGE_TIME: Duration = Duration::from_secs(1);
/// How much earlier than its copy in the queue a retained value may have been stored, because their shards differ.
const STORE_SKEW_MS: u64 = 10_000;

/// What to do about a topic.
pub(crate) enum Repair {
    /// Publish the remote value in the cluster.
    Adopt(Inbound),
    /// Send the local value.
    Copy(Message),
    /// Change neither value, and report the topic.
    Conflict(TopicName),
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

/// Which of two different values is known to be the newer one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Newer {
    Local,
    Remote,
    Unknown,
}

/// Decides by which value is a copy from the other side. A broker that has lost the session may have gone back to older data,
/// so it is then trusted only for topics of which it is the only source.
pub(super) fn judge(
    is_local_a_copy: bool,
    is_remote_a_copy: bool,
    is_two_way: bool,
    reasons: Reasons,
) -> Newer {
    match (is_local_a_copy, is_remote_a_copy) {
        (true, false) if !(reasons.has_moved || (is_two_way && reasons.is_session_lost)) => Newer::Remote,
        (false, true) => Newer::Local,
        _ => Newer::Unknown,
    }
}

/// What it means if the remote broker has no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    /// It is sent if the bridge can read the topics of the entry of `out` with this key.
    Send(u32),
    /// It is sent without that evidence, because the bridge is set not to compare, or the value cannot be compared.
    SendAnyway,
    Report,
    Ignore,
}

/// A local value to look up.
struct Candidate {
    local: RetainedValue,
    remote_topic: TopicName,
    if_missing: IfMissing,
}

/// What to compare.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) reasons: Reasons,
    /// The keys of the new entries of `out`.
    pub(super) new_outbound: BTreeSet<u32>,
    /// Those of the entries whose remote topics could not be read before.
    pub(super) withheld: BTreeSet<u32>,
    /// The remote filters to list.
    pub(super) listed: Vec<TopicFilter>,
    /// Whether to look up the inbound values with QoS 0, and from which time on the outbound ones.
    pub(super) inbound_qos0: bool,
    pub(super) outbound_qos0_ms: Option<u64>,
}

/// What a comparison has left undone.
#[derive(Default)]
pub(super) struct Outcome {
    /// A description of the remote values that could not be listed.
    pub(super) omission: Option<String>,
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
    pub(super) pages: mpsc::Sender<Page>,
    /// The keys of the entries of `out` under which the reader has received a message.
    pub(super) readable: HashSet<u32>,
    pub(super) outcome: Outcome,
}

impl Comparison<'_> {
    pub(super) async fn run(mut self) -> Result<Outcome, Failure> {
        let routes = &self.reader.settings.routes;
        let plan = self.plan.clone();
        let mut listed = HashSet::new();
        // This page also waits until the cluster has stored the inbound messages so far, before its values are read.
        let crossed = self.find_crossed().await?;
        propose(&self.pages, Vec::new(), crossed, Instant::now()).await;
        for filter in &plan.listed {
            if !self.compare_tree(filter, &mut listed).await? {
                self.outcome.omission = Some(format!(
                    "the broker did not send all values of {:?}; raise its queue limit (max_queued_messages in \
                     Mosquitto), or split the filter",
                    filter.as_str()
                ));
            }
        }
        if plan.inbound_qos0 || !plan.listed.is_empty() {
            let queued = self.queued.clone();
            let values = Arc::clone(&self.source).stored(routes.inbound_filters());
            self.compare_values(values, |local| {
                let topic = &local.message.topic;
                let (route, remote_topic) = routes.source_of(topic)?;
                let may_have_qos0 = local.message.qos == QoS::AtMostOnce || route.min_qos != QoS::AtMostOnce;
                let is_due = (plan.inbound_qos0 && may_have_qos0)
                    || plan.listed.iter().any(|filter| filter.matches(&remote_topic));
                let is_left_to_outbound = plan.reasons.is_session_lost && routes.is_two_way(topic);
                let is_settled = listed.contains(&key(topic)) || queued.contains_key(&key(topic));
                (local.is_own && is_due && !is_left_to_outbound && !is_settled).then_some(Candidate {
                    local,
                    remote_topic,
                    if_missing: IfMissing::Report,
                })
            })
            .await?;
        }
        let has_outbound_reason = Reasons { has_missed_inbound: false, ..plan.reasons } != Reasons::default();
        if has_outbound_reason || !plan.new_outbound.is_empty() || plan.outbound_qos0_ms.is_some() {
            self.reader.close().await;
            self.compare_outbound(&plan, &listed).await?;
        }
        self.reader.close().await;
        Ok(self.outcome)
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

    /// Compares the remote values under a filter, and adds the settled topics to `listed`. Returns whether none was omitted.
    async fn compare_tree(
        &mut self,
        filter: &TopicFilter,
        listed: &mut HashSet<TopicKey>,
    ) -> Result<bool, Failure> {
        let routes = &self.reader.settings.routes;
        let observed_at = Instant::now();
        let (values, is_complete) = self.reader.list(filter).await?;
        self.reader.close().await;
        for page in values.chunks(MAX_PAGE_VALUES) {
            let local_topic = |remote: &TopicName| routes.for_remote(remote)?.local_topic(remote).ok();
            let mut page: Vec<_> = page
                .iter()
                .filter_map(|publish| Some((local_topic(publish.topic.as_ref()?)?, publish)))
                .collect();
            page.retain(|(topic, _)| !self.queued.contains_key(&key(topic)));
            let filters =
                page.iter().filter_map(|(topic, _)| TopicFilter::new(topic.to_string()).ok().map(Filter));
            let mut stored: Vec<_> = Arc::clone(&self.source).stored(filters.collect()).collect().await;
            let mut repairs = Vec::new();
            for (topic, publish) in page {
                let mut publish = publish.clone();
                // Such a listing has hidden the real QoS, and a value with QoS 0 would be looked up after each outage.
                if self.reader.protocol != Protocol::V5 {
                    publish.qos = QoS::AtLeastOnce;
                }
                let local = stored.extract_if(.., |local| local.message.topic == topic).next();
                match self.decide(&topic, local, publish) {
                    // Only the outbound part knows that no newer value is queued.
                    Some(Repair::Copy(_)) => continue,
                    repair => repairs.extend(repair),
                }
                listed.insert(key(&topic));
            }
            propose(&self.pages, repairs, Vec::new(), observed_at).await;
        }
        Ok(is_complete)
    }

    async fn compare_outbound(&mut self, plan: &Plan, listed: &HashSet<TopicKey>) -> Result<(), Failure> {
        let Settings { ref routes, sync_retained, .. } = *self.reader.settings;
        let Reasons { is_session_lost, is_history_unknown, dropped_after_ms, .. } = plan.reasons;
        let (translator, unretained_size) = (self.translator.clone(), self.unretained_size);
        let queued_from_ms = self.source.wait_for_backlog().await;
        let values = Arc::clone(&self.source).stored(routes.local_filters());
        self.compare_values(values, |local| {
            let message = &local.message;
            let route = routes.for_local(&message.topic)?;
            let is_comparable =
                route.keeps_topics_apart(message) && message.payload().len() < unretained_size;
            let is_forwarded = if local.is_own {
                is_comparable && routes.is_two_way(&message.topic)
            } else {
                message.received_ms < queued_from_ms
            };
            if !is_forwarded
                || !local.meets_conditions
                || translator.is_looping(message)
                || listed.contains(&key(&message.topic))
            {
                return None;
            }
            let is_local_since =
                |ms: Option<u64>| !local.is_own && ms.is_some_and(|ms| message.received_ms > ms);
            let is_local_near =
                |ms: Option<u64>| is_local_since(ms.map(|ms| ms.saturating_sub(STORE_SKEW_MS)));
            let has_qos0 = message.qos.min(route.qos) == QoS::AtMostOnce;
            let is_new = plan.new_outbound.contains(&route.key);
            let if_missing = match () {
                () if is_new && !(is_comparable && sync_retained) && !local.is_own => IfMissing::SendAnyway,
                () if is_new && sync_retained => IfMissing::Send(route.key),
                () if !is_comparable => return None,
                () if is_history_unknown => IfMissing::Report,
                () if is_session_lost || is_local_since(dropped_after_ms) => IfMissing::Send(route.key),
                () if is_local_near(dropped_after_ms)
                    || (has_qos0 && is_local_near(plan.outbound_qos0_ms)) =>
                {
                    IfMissing::Ignore
                }
                () => return None,
            };
            Some(Candidate { remote_topic: route.remote_topic(message).ok()?, local, if_missing })
        })
        .await
    }

    /// Looks up the selected local values.
    async fn compare_values(
        &mut self,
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
            let repairs = self.look_up(page, observed_at).await?;
            propose(&self.pages, repairs, Vec::new(), observed_at).await;
            fastest = fastest.min(started.elapsed());
            max_bytes =
                if started.elapsed() < fastest + PAGE_TIME / 2 { max_bytes * 2 } else { max_bytes / 2 };
            max_bytes = max_bytes.clamp(MIN_PAGE_BYTES, MAX_PAGE_BYTES);
        }
        Ok(())
    }

    async fn look_up(&mut self, page: Vec<Candidate>, observed_at: Instant) -> Result<Vec<Repair>, Failure> {
        let mut found = Vec::new();
        if self.can_read && !page.is_empty() {
            found =
                self.reader.look_up(&page.iter().map(|one| &one.remote_topic).collect::<Vec<_>>()).await?;
        }
        found.resize_with(page.len(), || RemoteValue::Hidden);
        for (candidate, remote) in page.iter().zip(&found) {
            if let (IfMissing::Send(route), RemoteValue::Stored(_)) = (candidate.if_missing, remote) {
                self.readable.insert(route);
            }
        }
        let mut repairs = Vec::new();
        for (Candidate { local, remote_topic, if_missing }, remote) in page.into_iter().zip(found) {
            let topic = local.message.topic.clone();
            match (remote, if_missing) {
                (RemoteValue::Stored(publish), _) => {
                    // The other side may well have replaced a message that did arrive.
                    let is_news = |repair: &Repair| {
                        if_missing != IfMissing::Ignore || !matches!(repair, Repair::Conflict(_))
                    };
                    repairs.extend(self.decide(&topic, Some(local), *publish).filter(is_news));
                }
                (_, IfMissing::Ignore) => {}
                (_, IfMissing::Report) => repairs.push(Repair::Conflict(topic)),
                (_, IfMissing::SendAnyway) => repairs.push(Repair::Copy(local.message)),
                (RemoteValue::Missing, IfMissing::Send(route)) if self.readable.contains(&route) => {
                    repairs.push(Repair::Copy(local.message));
                }
                (RemoteValue::Missing, IfMissing::Send(route)) if !self.is_withheld(route) => {
                    self.send_first(route, local.message, &remote_topic, observed_at).await?;
                }
                (_, IfMissing::Send(route)) => drop(self.outcome.withheld.insert(route)),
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

    fn decide(&self, topic: &TopicName, local: Option<RetainedValue>, remote: Publish) -> Option<Repair> {
        let routes = &self.reader.settings.routes;
        if local.as_ref().is_some_and(|local| *local.message.payload() == remote.payload) {
            return None;
        }
        let is_remote_a_copy = via::ends_with(remote.properties.as_deref(), &self.reader.context.cluster_id);
        let is_two_way = routes.is_two_way(topic);
        let newer = match &local {
            Some(local) => judge(local.is_own, is_remote_a_copy, is_two_way, self.plan.reasons),
            // The deletion here is the newer change, or the value has expired.
            None if is_remote_a_copy && is_two_way => Newer::Unknown,
            None => Newer::Remote,
        };
        match newer {
            Newer::Local => local.map(|local| Repair::Copy(local.message)),
            Newer::Remote => self
                .translator
                .inbound(routes, &remote.topic.clone()?, remote)
                .ok()
                .flatten()
                .map(Repair::Adopt),
            Newer::Unknown => Some(Repair::Conflict(topic.clone())),
        }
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
