//! Makes the retained messages of both brokers converge on each new connection.
//!
//! 1. The bridge [catches up](crate::catch_up) with the remote broker. Meanwhile, it holds back the local changes of two-way
//!    topics, and discards the replayed values that the cluster has already or has replaced.
//! 2. It delivers its backlog.
//! 3. It sends a copy of each local value that the connection has not carried in either direction.
//!
//! Start at [`RetainedSync::start_connection`].

mod comparison;

use std::collections::{HashMap, HashSet};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use tokio::time::{Instant, sleep_until};
use xxhash_rust::xxh3::xxh3_64;
use zwerm_connector::{Event, Inbound, Message, RetainedSource, RetainedValue, via};
use zwerm_wire::{QoS, TopicName};

use self::comparison::{Comparison, Verdict};
use crate::connection::Connection;
use crate::reports::Reports;
use crate::settings::Settings;
use crate::translate::Translator;
use crate::window::Entry;

/// The most topics in each table.
const MAX_TOPICS: usize = 1 << 20;
/// A remote session with this many queued messages may have dropped others. It was mosquitto's limit before version 2.
const LONG_BACKLOG: usize = 100;
/// The most copies that are read at once.
const MAX_BATCH: usize = 64;
/// If a connection is lost this soon after a copy was sent, the copy may be the cause.
const SUSPICION: Duration = Duration::from_secs(5);
/// The delay before the copies doubles with each such loss in a row, within these limits.
const MIN_DELAY: Duration = Duration::from_millis(500);
const MAX_DELAY: Duration = Duration::from_secs(3_600);

/// The hash of a local topic.
type TopicKey = u64;

fn key(topic: &str) -> TopicKey {
    xxh3_64(topic.as_bytes())
}

/// Which local values the remote broker may lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Missing {
    Nothing,
    /// Those that were published in this cluster. One that came through a bridge could overwrite a newer one at its origin.
    Local,
    /// All of them, because it has lost its data or is another broker.
    Everything,
}

/// Step 3 on the current connection.
struct Resend {
    values: BoxStream<'static, Vec<RetainedValue>>,
    start_at: Instant,
    max_size: usize,
    /// For the topics that the connection has carried, the time up to which a local value is known to the remote broker.
    known_ms: HashMap<TopicKey, u64>,
}

/// The state of the synchronization.
pub(crate) struct RetainedSync<'a> {
    settings: &'a Settings,
    translator: Translator,
    source: Option<Arc<dyn RetainedSource>>,
    can_retain: bool,
    missing: Missing,
    address: Option<usize>,
    /// It exists during step 1.
    comparison: Option<Comparison>,
    /// Whether the remote session has passed on every change with QoS 1 or 2 since the last fetch.
    is_session_complete: bool,
    /// Whether the two-way values that step 1 has not shown are really missing at the remote broker.
    may_fill_gaps: bool,
    resend: Option<Resend>,
    last_copy_at: Option<Instant>,
    delay: Duration,
    /// The oldest unacknowledged copy when the last connection was lost.
    suspect: Option<TopicKey>,
    /// The topics that were the suspect twice in a row, and are not copied any more.
    harmful: HashSet<TopicKey>,
}

impl<'a> RetainedSync<'a> {
    pub(crate) fn new(
        settings: &'a Settings,
        translator: Translator,
        source: Option<Arc<dyn RetainedSource>>,
    ) -> Self {
        Self {
            settings,
            translator,
            source,
            can_retain: true,
            missing: Missing::Local,
            address: None,
            comparison: None,
            is_session_complete: true,
            may_fill_gaps: false,
            resend: None,
            last_copy_at: None,
            delay: Duration::ZERO,
            suspect: None,
            harmful: HashSet::new(),
        }
    }

    /// Reads what step 1 needs, without borrowing the outbox.
    pub(crate) fn prepare(&self) -> impl Future<Output = Option<Comparison>> + use<'a> {
        Comparison::read(self.settings, self.translator.clone(), self.source.clone())
    }

    /// Starts the steps with the result of [`prepare`](Self::prepare).
    pub(crate) fn start_connection(&mut self, connection: &Connection, comparison: Option<Comparison>) {
        let has_moved =
            self.address.replace(connection.address).is_some_and(|last| last != connection.address);
        if has_moved || !connection.is_session_present {
            self.missing = Missing::Everything;
        }
        self.can_retain = connection.limits.allows_retain();
        self.comparison = comparison;
        self.is_session_complete &= connection.is_session_present;
        let is_enabled = self.settings.sync_retained && !self.settings.routes.outbound.is_empty();
        let is_due = is_enabled && self.can_retain && self.missing != Missing::Nothing;
        self.resend = self.source.clone().filter(|_| is_due).map(|source| Resend {
            values: source.values().ready_chunks(MAX_BATCH).boxed(),
            start_at: Instant::now() + self.delay,
            max_size: connection.limits.max_retained_size,
            known_ms: HashMap::new(),
        });
    }

    pub(crate) fn is_catching_up(&self) -> bool {
        self.comparison.is_some()
    }

    /// Returns whether the retained messages could overflow the remote session, which would then drop new messages.
    pub(crate) fn is_too_large_to_fetch(&self) -> bool {
        self.comparison.as_ref().is_some_and(|local| local.queued_values > self.settings.max_retained_fetch)
    }

    /// Records how many messages the remote session has delivered so far from its backlog.
    pub(crate) fn record_backlog(&mut self, messages: usize) {
        self.is_session_complete &= messages < LONG_BACKLOG;
    }

    /// Records that the broker is about to replay its retained messages, with `is_distinct` if no backlog precedes them.
    pub(crate) fn start_replay(&mut self, is_distinct: bool) {
        if let Some(comparison) = &mut self.comparison {
            // Several systems that have a profile replay nothing for a filter with a wildcard.
            comparison.start_replay(is_distinct && self.settings.profile.is_none());
        }
    }

    /// Ends step 1, whose last part has brought this many retained messages with QoS 1 or 2.
    pub(crate) fn end_catch_up(&mut self, messages: usize) {
        let has_fetched = self.comparison.take().is_some_and(|comparison| comparison.is_replaying);
        self.is_session_complete = has_fetched && messages <= self.settings.max_retained_fetch;
        self.may_fill_gaps =
            if has_fetched { self.is_session_complete } else { self.missing == Missing::Everything };
    }

    fn is_two_way(&self, topic: &TopicName) -> bool {
        self.can_retain && self.settings.routes.is_two_way(topic)
    }

    /// Returns whether an outbound message must wait for the end of step 1.
    pub(crate) fn holds(&self, message: &Message) -> bool {
        message.retain && self.is_catching_up() && self.is_two_way(&message.topic)
    }

    /// Returns whether to publish an inbound message that arrived with the RETAIN flag and with `qos`. `unfinished` are the
    /// outbound messages that the remote broker has yet to store. A new message that crosses one of them loses its flag.
    pub(crate) fn admit<'m>(
        &mut self,
        inbound: &mut Inbound,
        qos: QoS,
        mut unfinished: impl Iterator<Item = &'m Message>,
        reports: &mut Reports,
    ) -> bool {
        let topic = key(&inbound.topic);
        let verdict =
            self.comparison.as_mut().map_or(Verdict::New, |local| local.judge(topic, &inbound.payload));
        if !self.is_two_way(&inbound.topic) {
            return verdict != Verdict::Equal;
        }
        // The session would have delivered a newer remote value, so the broker has missed or lost the local one.
        let is_stale = verdict == Verdict::Conflicting && qos != QoS::AtMostOnce && self.is_session_complete;
        if is_stale {
            self.record(topic, 0, reports);
        }
        let is_superseded = is_stale
            || self.comparison.as_ref().is_some_and(|local| local.has_queued_change(topic))
            || unfinished.any(|message| message.retain && message.topic == inbound.topic);
        if !is_superseded {
            self.record(topic, u64::MAX, reports);
            return verdict != Verdict::Equal;
        }
        reports.push(Event::Counted("retained_superseded"));
        inbound.retain = false;
        !self.comparison.as_ref().is_some_and(|comparison| comparison.is_replaying)
    }

    /// Handles a replayed value that this cluster has sent.
    pub(crate) fn record_echo(&mut self, remote: &TopicName, payload: &[u8], reports: &mut Reports) {
        let local = self.settings.routes.for_remote(remote).and_then(|route| route.local_topic(remote).ok());
        let Some(topic) = local.filter(|topic| self.is_two_way(topic)).map(|topic| key(&topic)) else {
            return;
        };
        let comparison = self.comparison.as_mut().filter(|comparison| comparison.is_replaying);
        match comparison.map(|comparison| comparison.judge(topic, payload)) {
            Some(Verdict::Equal) => self.record(topic, u64::MAX, reports),
            Some(Verdict::Conflicting) => self.record(topic, 0, reports),
            Some(Verdict::New) | None => {}
        }
    }

    /// Records that a message from the queue is being sent.
    pub(crate) fn record_sent(&mut self, message: &Message, reports: &mut Reports) {
        if message.retain {
            self.record(key(&message.topic), message.received_ms, reports);
        }
    }

    fn record(&mut self, topic: TopicKey, known_ms: u64, reports: &mut Reports) {
        let Some(resend) = &mut self.resend else { return };
        resend.known_ms.insert(topic, known_ms);
        if resend.known_ms.len() > MAX_TOPICS {
            self.resend = None;
            reports.push(Event::Counted("retained_sync_abandoned"));
        }
    }

    /// Waits for the next copies. Call it only when the previous ones have been sent. It is cancel-safe.
    pub(crate) async fn next_copies(&mut self) -> Vec<Entry<'a>> {
        let resend = self.resend.as_mut().filter(|_| self.comparison.is_none());
        let Some(Resend { values, start_at, .. }) = resend else { return pending().await };
        if *start_at > Instant::now() {
            sleep_until(*start_at).await;
        }
        let Some(batch) = values.next().await else {
            self.resend = None;
            return Vec::new();
        };
        batch.into_iter().filter_map(|value| self.copy_of(value)).collect()
    }

    fn copy_of(&self, RetainedValue { message, is_own }: RetainedValue) -> Option<Entry<'a>> {
        let route = self.settings.routes.for_local(&message.topic)?;
        let is_mirrored =
            if is_own { self.is_two_way(&message.topic) } else { route.keeps_topics_apart(&message) };
        (is_mirrored && !self.translator.is_looping(&message)).then(|| Entry::copy(message, route))
    }

    /// Returns whether to send a copy that is next in the outbox.
    pub(crate) fn wants_copy(&mut self, copy: &Message, now: Instant) -> bool {
        let Some(resend) = &self.resend else { return false };
        let topic = key(&copy.topic);
        let is_missing = match resend.known_ms.get(&topic) {
            // An imported value has no time.
            Some(known_ms) => copy.received_ms.max(1) > *known_ms,
            None if !self.may_fill_gaps && self.is_two_way(&copy.topic) => false,
            None => self.missing == Missing::Everything || !via::is_bridged(copy.properties.as_deref()),
        };
        let is_wanted =
            is_missing && copy.payload().len() <= resend.max_size && !self.harmful.contains(&topic);
        if is_wanted {
            self.last_copy_at = Some(now);
        }
        is_wanted
    }

    /// Ends the steps. `open_copy` is the oldest message without an acknowledgment, if it is a copy.
    pub(crate) fn end_connection(
        &mut self,
        is_lost: bool,
        open_copy: Option<&Message>,
        reports: &mut Reports,
    ) {
        let is_complete = self.resend.take().is_none();
        self.comparison = None;
        let last_copy_at = self.last_copy_at.take();
        let is_in_doubt =
            open_copy.is_some() || (is_lost && last_copy_at.is_some_and(|at| at.elapsed() < SUSPICION));
        if is_in_doubt {
            self.delay = (2 * self.delay).clamp(MIN_DELAY, MAX_DELAY);
        } else if is_complete {
            self.delay = Duration::ZERO;
            self.missing = Missing::Nothing;
        }
        if is_lost {
            self.missing = self.missing.max(Missing::Local);
        }
        let suspect = open_copy.map(|copy| key(&copy.topic));
        let previous = std::mem::replace(&mut self.suspect, suspect);
        if suspect.is_some() && suspect == previous && self.harmful.len() < MAX_TOPICS {
            self.harmful.extend(suspect);
            reports.push(Event::Counted("retained_refused"));
        }
    }
}
