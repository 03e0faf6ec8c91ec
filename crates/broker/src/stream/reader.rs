//! The task that scans a stream for one subscription. Start at [`Reader::run`].

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};
use zwerm_cluster::{Cluster, StreamCursor, StreamEntry, StreamError};
use zwerm_state_machine::{StreamStart, format_time, message};
use zwerm_wire::{QoS, ReasonCode, TopicName};

use super::inbox::{Batch, Candidate, SKIPPED_PROPERTY, TRUNCATED_PROPERTY};
use super::permission::{check_role, record_rejection};
use super::progress::Scan;
use super::readers::Reading;
use super::rejection::Rejection;
use crate::delivery::{DropReason, LocalSessions, Mailbox};
use crate::message::Message;

/// The user property with the ID of a message from a stream.
pub const ID_PROPERTY: &str = "zwerm-id";
/// The user property with the time at which a stream stored the message.
pub const TIME_PROPERTY: &str = "zwerm-time";

/// How often a reader checks its permission and its lag, and how long it waits for an unavailable shard.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The age of a message from which its reader is catching up, instead of following new messages.
const COLD_AGE_MS: u64 = 1_000;
/// What a turn is charged for each match. Sending it and handling its acknowledgment happen later, in the connection's task.
const DELIVERY_TIME: Duration = Duration::from_micros(5);

/// The reader of one subscription. Dropping it frees its place among the node's readers.
#[derive(Debug)]
pub(crate) struct Reader {
    cluster: Cluster,
    local: Arc<LocalSessions>,
    mailbox: Arc<Mailbox>,
    reading: Arc<Reading>,
    cursor: StreamCursor,
    start: StreamStart,
    /// The messages that it has missed since the last matching one.
    skipped: u64,
    /// The last time that was formatted. Messages that were committed together have the same.
    time: Option<(u64, ByteString)>,
}

impl Reader {
    pub(crate) fn new(
        cluster: &Cluster,
        local: &Arc<LocalSessions>,
        mailbox: &Arc<Mailbox>,
        reading: Arc<Reading>,
        cursor: StreamCursor,
        start: StreamStart,
    ) -> Self {
        let cluster = cluster.clone();
        let local = Arc::clone(local);
        let mailbox = Arc::clone(mailbox);
        Self { cluster, local, mailbox, reading, cursor, start, skipped: 0, time: None }
    }

    /// Returns the reason code for SUBACK.
    pub(crate) fn granted(&self) -> ReasonCode {
        if self.reading.options.qos == QoS::AtMostOnce {
            ReasonCode::Success
        } else {
            ReasonCode::GrantedQoS1
        }
    }

    /// Returns the user property for SUBACK, which tells the client about its start even if no message ever matches: the ID
    /// from which to resume after `-0s`, or a gap. The first delivery repeats the gap, so a failure to find it loses little.
    pub(crate) async fn describe_start(&mut self) -> Option<(&'static str, String)> {
        if self.start == StreamStart::Latest {
            return Some((ID_PROPERTY, self.cursor.end_id().to_string()));
        }
        match timeout(CHECK_INTERVAL, self.cursor.gap_at(self.start)).await.ok()?.ok()? {
            (0, is_truncated) => is_truncated.then(|| (TRUNCATED_PROPERTY, true.to_string())),
            (skipped, _) => Some((SKIPPED_PROPERTY, skipped.to_string())),
        }
    }

    /// Reads until the subscription or its connection ends. If the stream is deleted, or the client loses its role, the
    /// client is disconnected, because MQTT has no other way to tell it.
    pub(crate) async fn run(mut self, inbox: mpsc::Sender<Batch>) {
        let cluster = self.cluster.clone();
        let mailbox = Arc::clone(&self.mailbox);
        let reading = Arc::clone(&self.reading);
        let forbidden = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                if let Err(rejection) = check_role(&cluster, &mailbox, &reading.stream) {
                    return rejection;
                }
                // The connection holds its messages back if the role was missing at its last turn.
                mailbox.notifier().notify();
            }
        };
        let local = Arc::clone(&self.local);
        let refreshing = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                local.stream_readers.refresh(&cluster, &reading).await;
            }
        };
        let rejection = tokio::select! {
            biased;
            () = reading.stopped.cancelled() => return,
            () = inbox.closed() => return,
            rejection = forbidden => rejection,
            never = refreshing => never,
            Err(error) = self.read(&inbox) => error.into(),
        };
        let (rejection, reason) = match rejection {
            Rejection::NotReader => (rejection, ReasonCode::NotAuthorized),
            _ => (StreamError::Deleted.into(), ReasonCode::ImplementationSpecificError),
        };
        record_rejection(&cluster, &self.local, &mailbox, &reading.subscription, rejection);
        mailbox.kick(reason);
    }

    async fn read(&mut self, inbox: &mpsc::Sender<Batch>) -> Result<Infallible, StreamError> {
        let is_truncated = loop {
            match self.cursor.seek(self.start).await {
                Err(StreamError::Deleted) => return Err(StreamError::Deleted),
                Err(_) => sleep(CHECK_INTERVAL).await,
                Ok(is_truncated) => break is_truncated,
            }
        };
        self.reading.is_truncated.store(is_truncated, Ordering::Relaxed);
        self.reading.progress.lock().record_start(self.cursor.position());
        loop {
            let began = Instant::now();
            let entries = self.cursor.next().await?;
            let (now_ms, now) = (self.cluster.now_ms(), Instant::now());
            let candidates: Vec<_> =
                entries.iter().filter_map(|entry| self.select(entry, now_ms, now)).collect();
            let last_ms = entries.last().map_or(now_ms, |last| last.message.received_ms);
            let is_paced = self.reading.progress.lock().record_scan(Scan {
                position: self.cursor.position(),
                messages: entries.len() as u64,
                matches: candidates.len() as u64,
                at_ms: candidates.first().map_or(last_ms, |first| first.stored_ms),
                // After a step of the clock, a message's time says nothing about how many follow it.
                is_cold: last_ms + COLD_AGE_MS < now_ms || self.cursor.position() < self.cursor.newest(),
            });
            drop(entries);
            let turn = began.elapsed() + DELIVERY_TIME * candidates.len() as u32;
            if candidates.is_empty() {
                // Messages in memory are read without waiting.
                yield_now().await;
            } else if inbox.send(Batch::new(Arc::clone(&self.reading), candidates)).await.is_ok() {
                self.mailbox.notifier().notify();
            }
            if is_paced {
                self.local.stream_readers.rest(&self.reading, turn).await;
            }
        }
    }

    /// Returns the client's copy of a message, if its subscription matches.
    fn select(&mut self, entry: &StreamEntry, now_ms: u64, now: Instant) -> Option<Candidate> {
        if entry.skipped > 0 {
            self.record_gap(entry.skipped);
        }
        let Reading { filter, options, prefix, .. } = &*self.reading;
        let record = &*entry.message;
        let topic = message::topic(record).ok().filter(|topic| filter.matches(topic))?;
        let own_topic =
            self.mailbox.permissions().mount().map_or(Some(&*topic), |mount| mount.strip(&topic))?;
        if options.no_local && record.publisher == **self.mailbox.client_id() {
            return None;
        }
        if message::is_expired(record, now_ms) {
            self.local.counters.stream_expired.add(1);
            self.record_missed(DropReason::Expired, 1, topic);
            return None;
        }
        // The shard has validated the record.
        let message = Message::from_record(record, now_ms, now).ok()?;
        let Ok(prefixed) = TopicName::new([prefix, own_topic].concat()) else {
            self.local.counters.stream_unencodable.add(1);
            self.local.monitor(&self.mailbox).dropped(DropReason::Unencodable, 1, &message);
            return None;
        };
        let mut message = message.for_stream_reader(prefixed);
        let known = self.time.take().filter(|(at_ms, _)| *at_ms == record.received_ms);
        let (_, time) = self
            .time
            .insert(known.unwrap_or_else(|| (record.received_ms, format_time(record.received_ms).into())));
        message.push_user_property(ID_PROPERTY, entry.id.to_string().into());
        message.push_user_property(TIME_PROPERTY, time.clone());
        Some(Candidate {
            topic,
            message,
            skipped: std::mem::take(&mut self.skipped),
            stored_ms: record.received_ms,
        })
    }

    /// Tells the operator too, because an MQTT 3 client gets no properties.
    fn record_gap(&mut self, skipped: u64) {
        self.skipped += skipped;
        self.local.counters.stream_overtaken.add(skipped);
        // The topics of the missed messages are unknown, so the record names the stream and the start.
        if let Ok(topic) = TopicName::new(self.reading.prefix.trim_end_matches('/')) {
            self.record_missed(DropReason::StreamGap, skipped, topic);
        }
    }

    fn record_missed(&self, reason: DropReason, count: u64, topic: TopicName) {
        let missed = Message::plain(ByteString::new(), topic, QoS::AtMostOnce, false, Bytes::new());
        self.local.monitor(&self.mailbox).dropped(reason, count, &missed);
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.local.stream_readers.remove(|reading| Arc::ptr_eq(reading, &self.reading));
    }
}
