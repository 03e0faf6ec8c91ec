//! Repairs the retained messages that forwarding has missed, without ever guessing which of two values is newer.
//!
//! `checkpoint` has the reasons for a repair, and `upkeep` saves it. While there is one, `schedule` runs a `comparison`, which reads
//! the remote broker through `reader`. A repair is applied after the bridge has [caught up](crate::catch_up), and only if no live
//! message has touched its topic since it was read. This file and `crossings` handle the live messages themselves.
//! Start at [`RetainedSync::start_connection`].

mod checkpoint;
mod comparison;
mod crossings;
mod reader;
mod retries;
mod schedule;
mod upkeep;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;
use xxhash_rust::xxh3::xxh3_64;
use zwerm_connector::{Context, Event, Inbound, Message, RetainedSource};
use zwerm_wire::{Protocol, RetainHandling, TopicName};

use self::checkpoint::Checkpoint;
use self::comparison::Plan;
pub(crate) use self::comparison::Repair;
pub(crate) use self::crossings::Crossings;
use self::crossings::Verdict;
use self::retries::Retries;
use self::schedule::Run;
use self::upkeep::Upkeep;
use crate::connection::Connection;
use crate::reports::Reports;
use crate::routes::RemoteFilter;
use crate::settings::Settings;
use crate::translate::Translator;

/// The most topics in each table.
const MAX_TOPICS: usize = 1 << 20;
/// How often the queue's drops are read, and the checkpoint is saved if it has changed.
const TICK: Duration = Duration::from_secs(1);
/// How far the cluster times of two nodes may differ.
const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// The hash of a local topic.
pub(crate) type TopicKey = u64;

pub(crate) fn key(topic: &str) -> TopicKey {
    xxh3_64(topic.as_bytes())
}

/// What the remote broker is sending on the bridge's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The messages that the session has queued.
    Backlog,
    /// The values that a SUBSCRIBE has made it replay, if any.
    Replay,
    Live,
}

/// The state of the synchronization.
pub(crate) struct RetainedSync<'a> {
    settings: &'a Settings,
    context: &'a Context,
    source: Option<Arc<dyn RetainedSource>>,
    checkpoint: Checkpoint,
    /// Whether nothing was saved at the start, so that a filter which seems known may be new.
    is_checkpoint_assumed: bool,
    upkeep: Upkeep,
    pub(crate) phase: Phase,
    /// The messages with QoS 1 or 2 that have arrived since the bridge was last caught up.
    backlog: usize,
    crossings: Crossings,
    /// The queued changes up to these times are older than an inbound one.
    replaced_ms: HashMap<TopicKey, u64>,
    /// The QoS 0 part of the next plan, and the time before the first retained QoS 0 message that this connection has sent.
    qos0: Plan,
    sent_qos0_ms: Option<u64>,
    run: Option<Run<'a>>,
    retries: Retries,
    /// Why the broker admits no second connection.
    refusal: Option<String>,
    /// Whether the connection's own SUBSCRIBE brings the values of new filters.
    subscribes_with_replay: bool,
}

impl<'a> RetainedSync<'a> {
    pub(crate) fn new(
        settings: &'a Settings,
        context: &'a Context,
        source: Option<Arc<dyn RetainedSource>>,
        reports: &mut Reports,
    ) -> Self {
        // There is no checkpoint below feature level 6.
        let saved = source.as_ref().and_then(|source| source.checkpoint());
        let loaded = saved.as_deref().map(|text| Checkpoint::load(text, settings));
        let is_checkpoint_assumed = !matches!(loaded, Some(Ok(_)));
        let checkpoint = match loaded {
            Some(Ok(checkpoint)) => checkpoint,
            unusable => {
                let mut checkpoint = Checkpoint::assume(settings);
                checkpoint.dropped = source.as_ref().and_then(|source| source.dropped()).unwrap_or_default();
                if let Some(Err(error)) = unusable {
                    warn!(connector = context.name, %error, "failed to read the bridge's checkpoint; comparing its retained messages");
                    reports.push(Event::Counted("retained_checkpoint_unreadable"));
                    checkpoint.reasons.is_history_unknown = true;
                }
                checkpoint
            }
        };
        Self {
            settings,
            context,
            source,
            upkeep: Upkeep::new(saved, checkpoint.delivered_ms),
            checkpoint,
            is_checkpoint_assumed,
            phase: Phase::Live,
            backlog: 0,
            crossings: Crossings::default(),
            replaced_ms: HashMap::new(),
            qos0: Plan::default(),
            sent_qos0_ms: None,
            run: None,
            retries: Retries::new(),
            refusal: None,
            subscribes_with_replay: false,
        }
    }

    fn now_ms(&self) -> u64 {
        self.source.as_ref().map_or(0, |source| source.now_ms())
    }

    fn can_read(&self) -> bool {
        self.settings.sync_retained && self.source.is_some() && self.refusal.is_none()
    }

    /// Notes the reasons that a connection gives. The future reads the state for [`set_crossings`](Self::set_crossings).
    pub(crate) fn start_connection(
        &mut self,
        connection: &Connection,
        reports: &mut Reports,
    ) -> impl Future<Output = Crossings> + use<'a> {
        let Self { settings, context, .. } = *self;
        let protocol = connection.version.protocol;
        let address = settings.addresses[connection.address].to_string();
        let now_ms = self.now_ms();
        if self.checkpoint.record_connection(connection, address, &context.cluster_id, now_ms) {
            reports.push(Event::Counted("remote_session_lost"));
        }
        self.checkpoint.renew_session(connection, settings.keep_alive_s, now_ms);
        self.abandon_run();
        // It cannot show whether a second connection has reached the bridge's session.
        if protocol == Protocol::V31 && self.can_read() {
            self.refusal = Some(
                "MQTT 3.1 does not support that; use a later version, or set sync_retained = false"
                    .to_owned(),
            );
        }
        self.upkeep.save_soon();
        self.qos0.outbound_qos0_ms =
            self.qos0.outbound_qos0_ms.or(self.sent_qos0_ms.take()).filter(|_| protocol == Protocol::V5);
        let has_backlog = connection.is_session_present || protocol == Protocol::V31;
        // Without Retain As Published, live messages never update the local values, so all of them would seem to be missed.
        self.qos0.inbound_qos0 = !settings.routes.inbound.is_empty() && connection.version.prevents_echo();
        self.subscribes_with_replay = protocol != Protocol::V5 || !self.can_read();
        self.phase = Phase::Backlog;
        if !(has_backlog && self.needs_catch_up()) {
            self.start_replay();
        }
        Crossings::read(
            &settings.routes,
            Translator::new(&context.cluster_id),
            self.source.clone(),
            self.expects_replay(),
            self.checkpoint.reasons.is_history_unknown,
        )
    }

    pub(crate) fn set_crossings(&mut self, crossings: Crossings) {
        self.crossings = crossings;
    }

    /// Returns whether the order of inbound messages and other steps matters.
    pub(crate) fn needs_catch_up(&self) -> bool {
        self.source.is_some() && !self.settings.routes.inbound.is_empty()
    }

    fn new_filters(&self) -> impl Iterator<Item = &RemoteFilter> {
        self.settings
            .routes
            .remote_filters()
            .iter()
            .filter(|filter| !self.checkpoint.inbound.contains(&filter.key))
    }

    pub(crate) fn expects_replay(&self) -> bool {
        self.subscribes_with_replay && self.new_filters().next().is_some()
    }

    /// Returns whether the subscription to a filter should bring its values. Over MQTT 3.x, the session has those with `SendIfNew`.
    pub(crate) fn retain_handling(&self, filter: &RemoteFilter) -> RetainHandling {
        match self.checkpoint.inbound.contains(&filter.key) {
            true if self.subscribes_with_replay || self.is_checkpoint_assumed => RetainHandling::SendIfNew,
            false if self.subscribes_with_replay => RetainHandling::Send,
            _ => RetainHandling::DoNotSend,
        }
    }

    /// Counts an inbound message with QoS 1 or 2. A long backlog may have overflowed the remote session.
    pub(crate) fn record_inbound(&mut self, reports: &mut Reports) {
        if self.phase == Phase::Live {
            return;
        }
        self.backlog += 1;
        self.checkpoint.reasons.has_missed_inbound |= self.backlog >= self.settings.max_retained_fetch;
        if self.backlog == self.settings.max_retained_fetch {
            reports.push(Event::Counted("remote_queue_full"));
        }
    }

    /// Ends the phase `Backlog`, just before the bridge subscribes.
    pub(crate) fn start_replay(&mut self) {
        self.phase = Phase::Replay;
        self.checkpoint.is_replaying = self.expects_replay();
        self.crossings.start_replay();
        self.upkeep.save_soon();
    }

    /// Ends the phase `Replay`. `is_subscribed` is whether the broker has accepted all filters.
    pub(crate) fn go_live(&mut self, is_subscribed: bool) {
        self.record_replay(is_subscribed);
        (self.phase, self.backlog, self.checkpoint.is_replaying) = (Phase::Live, 0, false);
        self.crossings.end_replay();
    }

    fn record_replay(&mut self, is_subscribed: bool) {
        if is_subscribed && self.expects_replay() {
            self.checkpoint
                .inbound
                .extend(self.settings.routes.remote_filters().iter().map(|filter| filter.key));
            self.upkeep.save_soon();
        }
    }

    /// Returns whether a remote change of a two-way topic may be unknown: in the backlog, or missed by the session. A lookup that
    /// has failed delays no message.
    pub(crate) fn is_holding(&self) -> bool {
        let awaits_lookup = self.checkpoint.reasons.has_missed_inbound && !self.crossings.is_looked_up;
        self.phase == Phase::Backlog || (awaits_lookup && self.can_read() && !self.retries.has_failed())
    }

    /// Returns whether an outbound message must wait for that reason.
    pub(crate) fn holds(&self, message: &Message) -> bool {
        message.retain && self.is_holding() && self.crossings.queued.contains_key(&key(&message.topic))
    }

    /// Returns whether an outbound message must be sent without its RETAIN flag.
    pub(crate) fn is_replaced(&self, message: &Message) -> bool {
        let covers =
            |until_ms: Option<&u64>| until_ms.is_some_and(|ms| (1..=*ms).contains(&message.received_ms));
        message.retain
            && (covers(self.replaced_ms.get(&key(&message.topic)))
                || covers(self.checkpoint.conflicts.get(&*message.topic))
                || covers(Some(&self.crossings.restored_until_ms))
                || (covers(self.checkpoint.unsaved_conflicts_ms.as_ref())
                    && self.settings.routes.is_two_way(&message.topic)))
    }

    /// Returns whether to publish an inbound message that has the RETAIN flag, which it may clear. The other arguments
    /// describe the local changes of its topic in the outbox.
    pub(crate) fn admit(
        &mut self,
        inbound: &mut Inbound,
        is_in_flight: bool,
        unsent_ms: Option<u64>,
        reports: &mut Reports,
    ) -> bool {
        let is_two_way = self.settings.routes.is_two_way(&inbound.topic);
        let replayed = if self.may_be_replayed(&inbound.topic) {
            self.crossings.classify_replay(inbound, is_two_way, self.checkpoint.reasons)
        } else {
            None
        };
        let verdict =
            replayed.unwrap_or_else(|| self.crossings.classify(inbound, self.phase, is_in_flight, unsent_ms));
        self.touch(&inbound.topic, None);
        match verdict {
            Verdict::Discard => return false,
            Verdict::Conflict => {
                self.add_conflict(&inbound.topic, 0, reports);
                return false;
            }
            Verdict::Crossed(until_ms) => {
                self.add_conflict(&inbound.topic, until_ms.max(self.earlier_ms()), reports)
            }
            Verdict::Superseded => {
                self.checkpoint.conflicts.remove(&*inbound.topic);
                reports.push(Event::Counted("retained_superseded"));
            }
            Verdict::Store => {
                let crossed_ms = self.checkpoint.conflicts.remove(&*inbound.topic).unwrap_or_default();
                if is_two_way && self.replaced_ms.len() < MAX_TOPICS {
                    let until_ms = crossed_ms.max(self.earlier_ms());
                    let known_ms = self.replaced_ms.entry(key(&inbound.topic)).or_default();
                    *known_ms = until_ms.max(*known_ms);
                }
                return true;
            }
        }
        inbound.retain = false;
        true
    }

    /// Returns a time that is certainly past. It covers the changes in the queue that the outbox has not seen.
    fn earlier_ms(&self) -> u64 {
        self.now_ms().saturating_sub(CLOCK_TOLERANCE_MS)
    }

    fn may_be_replayed(&self, topic: &TopicName) -> bool {
        let is_under_new_filter = |(_, remote)| self.new_filters().any(|new| new.filter.matches(&remote));
        self.checkpoint.is_replaying && self.settings.routes.source_of(topic).is_some_and(is_under_new_filter)
    }

    pub(crate) fn add_conflict(&mut self, topic: &str, until_ms: u64, reports: &mut Reports) {
        if self.checkpoint.conflicts.is_empty() {
            self.upkeep.save_soon();
        }
        self.checkpoint.add_conflict(topic, until_ms);
        reports.push(Event::Counted("retained_conflict"));
    }

    /// Records a retained message that the outbox has taken from the queue.
    pub(crate) fn record_taken(&mut self, message: &Message) {
        self.touch(&message.topic, Some(Instant::now()));
        if self.phase != Phase::Live && self.settings.routes.is_two_way(&message.topic) {
            self.crossings.record_queued(message);
        }
    }

    /// Records a retained message from the queue that the broker has acknowledged, or that was sent with QoS 0.
    pub(crate) fn record_delivered(&mut self, message: &Message, is_confirmed: bool) {
        self.touch(&message.topic, Some(Instant::now()));
        if !self.is_replaced(message) {
            self.checkpoint.conflicts.remove(&*message.topic);
        }
        self.upkeep.record_delivered(message.received_ms);
        if !is_confirmed {
            self.sent_qos0_ms.get_or_insert(message.received_ms.saturating_sub(1));
        }
    }

    /// A comparison is kept until the next connection, because it may yet learn that its own connection was the cause.
    pub(crate) fn end_connection(&mut self, is_lost: bool) {
        self.sent_qos0_ms = self.sent_qos0_ms.filter(|_| is_lost);
    }
}
