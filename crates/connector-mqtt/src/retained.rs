//! Repairs the retained messages that forwarding has missed.
//!
//! Read `rules` first, which says what happens to each topic and why. The other parts collect its arguments and carry it out:
//!
//! 1. `checkpoint` records the reasons that each connection gives, `coverage` the topics of earlier definitions, and `sightings`
//!    the remote values so far. `upkeep` saves the first two.
//! 2. While there is a reason, `schedule` runs a `comparison`, which reads the remote broker through `reader`.
//! 3. A repair is applied after the bridge has [caught up](crate::catch_up), and only if no live message has touched its topic
//!    since it was read. The reasons end with a complete comparison, so an interrupted one is repeated.
//!
//! This file and `crossings` handle the live messages and the replays. Start at [`RetainedSync::start_connection`].

mod checkpoint;
mod comparison;
mod coverage;
mod crossings;
mod reader;
mod retries;
mod rules;
mod schedule;
mod sightings;
mod upkeep;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;
use xxhash_rust::xxh3::xxh3_64;
use zwerm_connector::{Context, Event, Inbound, Message, RetainedSource};
use zwerm_wire::{Protocol, RetainHandling, TopicFilter, TopicName};

use self::checkpoint::Checkpoint;
pub(crate) use self::comparison::Repair;
use self::comparison::{Plan, Replay};
pub(crate) use self::crossings::Crossings;
use self::crossings::Verdict;
use self::retries::Retries;
use self::rules::{Case, Direction, Occasion, Value};
use self::schedule::Run;
use self::sightings::Sightings;
use self::upkeep::Upkeep;
use crate::REMOTE_QUEUE_FULL;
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
    /// The keys of the edited filters that bring no new topic, and that this connection can request without a replay.
    narrowed: BTreeSet<u32>,
    /// The filters that a comparison has the broker replay at the moment.
    late_replay: Vec<TopicFilter>,
    /// Whether the bridge's previous worker has ended during a replay. It may have stored a message without routing it.
    is_replay_inherited: bool,
    sightings: Sightings,
    /// While a comparison is due, the hash of the last payload that the remote session has acknowledged or delivered on each topic.
    /// It keeps them from being sent twice, or reported, if the reader cannot see them.
    acknowledged: Option<HashMap<TopicKey, u64>>,
}

impl<'a> RetainedSync<'a> {
    pub(crate) fn new(
        settings: &'a Settings,
        context: &'a Context,
        source: Option<Arc<dyn RetainedSource>>,
        reports: &mut Reports,
    ) -> Self {
        // A bridge that a release without checkpoints has stored has none.
        let saved = source.as_ref().and_then(|source| source.checkpoint());
        let loaded = saved.as_deref().map(|text| Checkpoint::load(text, settings));
        let is_checkpoint_assumed = !matches!(loaded, Some(Ok(_)));
        let mut checkpoint = match loaded {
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
        checkpoint.record_start(settings, context);
        Self {
            settings,
            context,
            source,
            upkeep: Upkeep::new(saved, checkpoint.delivered_ms),
            is_replay_inherited: checkpoint.is_replaying,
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
            narrowed: BTreeSet::new(),
            late_replay: Vec::new(),
            sightings: Sightings::default(),
            acknowledged: None,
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
        if !has_backlog {
            self.record_unsubscribed(connection.address);
        }
        // Without Retain As Published, live messages never update the local values, so all of them would seem to be missed.
        self.qos0.inbound_qos0 = !settings.routes.inbound.is_empty() && connection.version.prevents_echo();
        self.subscribes_with_replay = protocol != Protocol::V5 || !self.can_read();
        // After an empty listing, a late replay rarely has values, so the backlog that it leaves counts as live.
        self.checkpoint.is_replaying &= self.subscribes_with_replay || self.checkpoint.repeats_values;
        self.narrowed = self.find_narrowed(protocol);
        self.late_replay.clear();
        self.track_acknowledgments(connection);
        self.phase = Phase::Backlog;
        if !(has_backlog && self.needs_catch_up()) {
            self.start_replay();
        }
        Crossings::read(
            &settings.routes,
            Translator::new(&context.cluster_id),
            self.source.clone(),
            self.has_new_filters(),
            self.checkpoint.reasons.is_history_unknown,
        )
    }

    fn find_narrowed(&self, protocol: Protocol) -> BTreeSet<u32> {
        let Checkpoint { inbound, coverage, reasons, .. } = &self.checkpoint;
        let routes = &self.settings.routes;
        if protocol != Protocol::V5 || reasons.has_other_session() {
            return BTreeSet::new();
        }
        let edited = routes.remote_filters().iter().filter(|filter| !inbound.contains(&filter.key));
        edited.filter(|filter| coverage.includes(routes, filter)).map(|filter| filter.key).collect()
    }

    fn track_acknowledgments(&mut self, connection: &Connection) {
        let reasons = self.checkpoint.reasons;
        let is_same_broker = connection.is_session_present && !reasons.has_moved;
        let known = self.acknowledged.take().filter(|_| is_same_broker);
        if reasons.has_other_session() || self.new_entries().next().is_some() {
            self.acknowledged = Some(known.unwrap_or_default());
        }
    }

    /// Returns the filters of earlier definitions that the session at the address with this index may still have.
    pub(crate) fn removed_filters(&self, address: usize) -> Vec<TopicFilter> {
        self.checkpoint.filters.removed_at(&self.settings.addresses[address])
    }

    /// Notes that it has none of them.
    pub(crate) fn record_unsubscribed(&mut self, address: usize) {
        let addresses = &self.settings.addresses;
        self.checkpoint.filters.record_cleared(&addresses[address], addresses);
        self.upkeep.save_soon();
    }

    pub(crate) fn set_crossings(&mut self, crossings: Crossings) {
        self.crossings = crossings;
    }

    /// Returns whether the order of inbound messages and other steps matters.
    pub(crate) fn needs_catch_up(&self) -> bool {
        self.source.is_some() && !self.settings.routes.inbound.is_empty()
    }

    /// Returns the keys of the entries of `out` whose existing values have yet to be exchanged.
    fn new_entries(&self) -> impl Iterator<Item = u32> {
        let keys = self.settings.routes.outbound.iter().map(|route| route.key);
        keys.filter(|key| !self.checkpoint.outbound.contains(key))
    }

    /// Returns the remote filters whose existing values have yet to be exchanged.
    fn new_filters(&self) -> impl Iterator<Item = &RemoteFilter> {
        self.settings.routes.remote_filters().iter().filter(|filter| {
            !self.checkpoint.inbound.contains(&filter.key) && !self.narrowed.contains(&filter.key)
        })
    }

    fn has_new_filters(&self) -> bool {
        self.new_filters().next().is_some()
    }

    pub(crate) fn expects_replay(&self) -> bool {
        self.subscribes_with_replay && self.has_new_filters()
    }

    /// Returns whether the subscription to a filter should bring its values. Over MQTT 3.x, the session has those with `SendIfNew`.
    pub(crate) fn retain_handling(&self, filter: &RemoteFilter) -> RetainHandling {
        match self.checkpoint.inbound.contains(&filter.key) {
            _ if self.narrowed.contains(&filter.key) => RetainHandling::DoNotSend,
            true if self.subscribes_with_replay || self.is_checkpoint_assumed => RetainHandling::SendIfNew,
            false if self.subscribes_with_replay => RetainHandling::Send,
            _ => RetainHandling::DoNotSend,
        }
    }

    /// Counts an inbound message with QoS 1 or 2. A long backlog may have overflowed the remote session.
    pub(crate) fn record_inbound(&mut self, is_retained: bool, reports: &mut Reports) {
        let may_have_waited = match self.phase {
            Phase::Backlog => true,
            Phase::Replay => self.checkpoint.is_replaying && (is_retained || self.late_replay.is_empty()),
            Phase::Live => false,
        };
        if !may_have_waited {
            return;
        }
        self.backlog += 1;
        self.checkpoint.reasons.has_missed_inbound |= self.backlog >= self.settings.max_retained_fetch;
        if self.backlog == self.settings.max_retained_fetch {
            reports.push(Event::Counted(REMOTE_QUEUE_FULL));
        }
    }

    /// Ends the phase `Backlog`, just before the bridge subscribes.
    pub(crate) fn start_replay(&mut self) {
        self.phase = Phase::Replay;
        self.checkpoint.is_replaying = self.expects_replay();
        self.is_replay_inherited = false;
        self.crossings.start_replay();
        self.upkeep.save_soon();
    }

    /// Enters the phase `Replay` again, just before the bridge repeats its subscription to a filter for a comparison.
    pub(crate) fn start_late_replay(&mut self, replay: Replay) {
        debug_assert!(self.new_filters().any(|new| new.filter == replay.filter), "the filter is not new");
        self.start_replay();
        self.checkpoint.is_replaying = true;
        self.checkpoint.repeats_values |= replay.repeats_values;
        self.late_replay.push(replay.filter);
    }

    /// Ends the phase `Replay`. `is_subscribed` is whether the broker has accepted all filters.
    pub(crate) fn go_live(&mut self, is_subscribed: bool) {
        self.record_replay(is_subscribed);
        self.phase = Phase::Live;
        self.backlog = 0;
        self.checkpoint.is_replaying = false;
        self.is_replay_inherited = false;
        self.checkpoint.repeats_values = false;
        self.late_replay.clear();
        self.release_snapshot();
    }

    /// Frees the local values that a replay is compared with, unless one may still follow.
    fn release_snapshot(&mut self) {
        if !self.has_new_filters() {
            self.crossings.end_replay();
        }
    }

    fn record_replay(&mut self, is_subscribed: bool) {
        if !is_subscribed {
            return;
        }
        self.checkpoint.inbound.extend(&self.narrowed);
        if self.expects_replay() {
            let replayed: Vec<_> = self.new_filters().map(|filter| filter.key).collect();
            for key in replayed {
                self.checkpoint.inbound.insert(key);
                if self.backlog < self.settings.max_retained_fetch {
                    self.sightings.record_listed(key);
                }
            }
            self.checkpoint.extend_coverage(&self.settings.routes);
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

    /// Returns whether to publish an inbound message that has the RETAIN flag, which it may clear. The last arguments
    /// describe the local changes of its topic in the outbox.
    pub(crate) fn admit(
        &mut self,
        inbound: &mut Inbound,
        is_redelivered: bool,
        is_in_flight: bool,
        unsent_ms: Option<u64>,
        reports: &mut Reports,
    ) -> bool {
        let is_two_way = self.settings.routes.is_two_way(&inbound.topic);
        let replayed = self.replay_occasion(&inbound.topic, is_two_way).and_then(|occasion| {
            let may_remote_be_older = self.checkpoint.reasons.may_remote_be_older(is_two_way);
            let (direction, remote) = (Direction::In, Value::Original);
            let may_be_unrouted = is_redelivered && self.is_replay_inherited;
            self.crossings.classify_replay(inbound, may_be_unrouted, |local| {
                rules::decide(Case { direction, is_two_way, occasion, local, remote, may_remote_be_older })
            })
        });
        let verdict =
            replayed.unwrap_or_else(|| self.crossings.classify(inbound, self.phase, is_in_flight, unsent_ms));
        self.touch(&inbound.topic, None);
        self.record_sighting(inbound);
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

    /// Returns the occasion for a message that may be replayed.
    fn replay_occasion(&self, topic: &TopicName, is_two_way: bool) -> Option<Occasion> {
        let Checkpoint { is_replaying: true, reasons, coverage, .. } = &self.checkpoint else { return None };
        let (route, remote) = self.settings.routes.source_of(topic)?;
        let is_replayed =
            |filter: &TopicFilter| self.late_replay.is_empty() || self.late_replay.contains(filter);
        self.new_filters().find(|new| new.filter.matches(&remote) && is_replayed(&new.filter))?;
        Some(match Occasion::of_inbound(*reasons, coverage.inbound(route, topic)) {
            // The message may be a live command, so `Other` must not keep it out, even if that brings back a cleared one. After a
            // listing without it, it is most likely live, and replaces any value.
            Occasion::Other if is_two_way || self.subscribes_with_replay => Occasion::Gap,
            Occasion::Other => Occasion::NewTopic,
            occasion => occasion,
        })
    }

    fn record_sighting(&mut self, inbound: &Inbound) {
        if self.settings.repair_qos0 && self.can_read() {
            self.sightings.record(&inbound.topic, &inbound.payload);
        }
        if let Some(acknowledged) = &mut self.acknowledged {
            // The remote broker has this value, so it is not missing there even if an ACL hides it from the reader.
            if !self.settings.routes.is_two_way(&inbound.topic) && acknowledged.len() < MAX_TOPICS {
                acknowledged.insert(key(&inbound.topic), xxh3_64(&inbound.payload));
            } else {
                acknowledged.remove(&key(&inbound.topic));
            }
        }
    }

    /// Records a local value that the remote broker has acknowledged.
    pub(crate) fn record_stored(&mut self, message: &Message) {
        if let Some(acknowledged) = self.acknowledged.as_mut().filter(|known| known.len() < MAX_TOPICS) {
            acknowledged.insert(key(&message.topic), xxh3_64(message.payload()));
        }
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
            if is_confirmed {
                self.record_stored(message);
            }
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
