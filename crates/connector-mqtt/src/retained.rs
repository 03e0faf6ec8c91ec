//! Makes the retained messages of both brokers converge on each new connection.
//!
//! 1. The bridge [catches up](crate::catch_up) with the remote broker. Meanwhile, it holds back the local changes of two-way
//!    topics, and discards the remote values that these are going to replace.
//! 2. It delivers its backlog.
//! 3. It sends a copy of each local value that the connection has not carried in either direction.
//!
//! Start at [`RetainedSync::start_connection`].

use std::collections::{HashMap, HashSet};
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use tokio::time::{Instant, sleep_until};
use xxhash_rust::xxh3::xxh3_64;
use zwerm_connector::{Event, Inbound, Message, RetainedSource, RetainedValue, via};

use crate::connection::Connection;
use crate::reports::Reports;
use crate::routes::Routes;
use crate::settings::Settings;
use crate::translate::Translator;
use crate::window::Entry;

/// The most topics in each table.
const MAX_TOPICS: usize = 1 << 20;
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
    routes: &'a Routes,
    translator: Translator,
    source: Option<Arc<dyn RetainedSource>>,
    is_enabled: bool,
    missing: Missing,
    address: Option<usize>,
    /// During step 1, the two-way topics that had a queued change when the connection began.
    changed: Option<HashSet<TopicKey>>,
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
            routes: &settings.routes,
            translator,
            source,
            is_enabled: settings.sync_retained && !settings.routes.outbound.is_empty(),
            missing: Missing::Local,
            address: None,
            changed: None,
            resend: None,
            last_copy_at: None,
            delay: Duration::ZERO,
            suspect: None,
            harmful: HashSet::new(),
        }
    }

    /// Finds the two-way topics with a queued change, or returns `None` if the bridge has no two-way topics.
    pub(crate) fn find_changed(&self) -> impl Future<Output = Option<HashSet<TopicKey>>> + use<'a> {
        let routes = self.routes;
        let translator = self.translator.clone();
        let source = self.source.clone();
        async move {
            if !routes.loop_through(routes) {
                return None;
            }
            let Some(source) = source else { return Some(HashSet::new()) };
            let keys = source.queued().filter_map(move |message| {
                let is_change = routes.is_two_way(&message.topic) && !translator.is_looping(&message);
                ready(is_change.then(|| key(&message.topic)))
            });
            Some(keys.take(MAX_TOPICS).collect().await)
        }
    }

    /// Starts the steps with the result of [`find_changed`](Self::find_changed).
    pub(crate) fn start_connection(&mut self, connection: &Connection, changed: Option<HashSet<TopicKey>>) {
        let has_moved =
            self.address.replace(connection.address).is_some_and(|last| last != connection.address);
        if has_moved || !connection.is_session_present {
            self.missing = Missing::Everything;
        }
        let can_retain = connection.limits.allows_retain();
        self.changed = changed.filter(|_| can_retain);
        let is_due = self.is_enabled && can_retain && self.missing != Missing::Nothing;
        self.resend = self.source.clone().filter(|_| is_due).map(|source| Resend {
            values: source.values().ready_chunks(MAX_BATCH).boxed(),
            start_at: Instant::now() + self.delay,
            max_size: connection.limits.max_retained_size,
            known_ms: HashMap::new(),
        });
    }

    pub(crate) fn is_catching_up(&self) -> bool {
        self.changed.is_some()
    }

    pub(crate) fn end_catch_up(&mut self) {
        self.changed = None;
    }

    /// Returns whether an outbound message must wait for the end of step 1.
    pub(crate) fn holds(&self, message: &Message) -> bool {
        message.retain && self.is_catching_up() && self.routes.is_two_way(&message.topic)
    }

    /// Returns whether to publish an inbound message with the RETAIN flag. `unfinished` are the outbound messages that the
    /// remote broker has yet to store. After step 1, a message that crosses one of them only loses its flag.
    pub(crate) fn admit<'m>(
        &mut self,
        inbound: &mut Inbound,
        mut unfinished: impl Iterator<Item = &'m Message>,
        reports: &mut Reports,
    ) -> bool {
        let topic = &inbound.topic;
        if !self.routes.is_two_way(topic) {
            return true;
        }
        let is_superseded = self.changed.as_ref().is_some_and(|changed| changed.contains(&key(topic)))
            || unfinished.any(|message| message.retain && message.topic == *topic);
        if is_superseded {
            reports.push(Event::Counted("retained_superseded"));
            inbound.retain = false;
        } else {
            self.record(key(topic), u64::MAX, reports);
        }
        !(is_superseded && self.is_catching_up())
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
        let resend = self.resend.as_mut().filter(|_| self.changed.is_none());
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
        let route = self.routes.for_local(&message.topic)?;
        let is_mirrored =
            if is_own { self.routes.is_two_way(&message.topic) } else { route.keeps_topics_apart(&message) };
        (is_mirrored && !self.translator.is_looping(&message)).then(|| Entry::copy(message, route))
    }

    /// Returns whether to send a copy that is next in the outbox.
    pub(crate) fn wants_copy(&mut self, copy: &Message, now: Instant) -> bool {
        let Some(resend) = &self.resend else { return false };
        let topic = key(&copy.topic);
        let is_missing = match resend.known_ms.get(&topic) {
            Some(known_ms) => copy.received_ms > *known_ms,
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
        self.changed = None;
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
