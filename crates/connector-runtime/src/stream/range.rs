//! The part of a stream that a listing or a replay covers. Start at [`StreamRange::open`].

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use zwerm_cluster::{ClusterData, StreamCursor, StreamEntry, StreamError};
use zwerm_connector::Invalid;
use zwerm_state_machine::StreamStart;
use zwerm_state_machine::records::Message;
use zwerm_wire::{TopicFilter, TopicName};

use crate::changes::ConnectorsError;

/// How long one request searches before it returns a cursor.
const SEARCH_TIME: Duration = Duration::from_secs(1);
/// How long one request may take in all.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The messages of a stream between two positions, for one request.
#[derive(Debug)]
pub struct StreamRange {
    /// It is at the start of the range when that is opened.
    pub cursor: StreamCursor,
    /// Whether the range begins at a time to which the stream may no longer reach back.
    pub is_truncated: bool,
    /// Whether it is read from its end.
    pub is_reversed: bool,
    topic: Option<TopicFilter>,
    deadline: Instant,
    /// When the first messages were read.
    searching_since: Option<Instant>,
}

impl StreamRange {
    /// Validates the parameters of a request, and finds both ends.
    ///
    /// # Errors
    /// See [`ConnectorsError`].
    pub async fn open(
        cluster: &ClusterData,
        name: &str,
        from: &str,
        until: Option<&str>,
        topic: Option<&str>,
    ) -> Result<Self, ConnectorsError> {
        let now_ms = cluster.now_ms();
        let parse = |key, text| {
            StreamStart::parse(text, now_ms).map_err(|error| Invalid::new(key, error.to_string()))
        };
        let from = parse("from", from)?;
        let until = until.map(|until| parse("until", until)).transpose()?;
        let time_of = |start| match start {
            StreamStart::Latest => Some(now_ms),
            StreamStart::Time(at_ms) => Some(at_ms),
            StreamStart::Earliest | StreamStart::After(_) => None,
        };
        match (time_of(from), until) {
            (_, Some(StreamStart::Earliest)) => Err(Invalid::new("until", "nothing precedes earliest")),
            (Some(from), Some(until)) if time_of(until).is_some_and(|until| until < from) => {
                Err(Invalid::new("until", "it is before from; swap the two"))
            }
            _ => Ok(()),
        }?;
        let invalid = |error| Invalid::new("topic", format!("invalid topic filter: {error}"));
        let topic = topic.map(TopicFilter::new).transpose().map_err(invalid)?;
        let deadline = Instant::now() + TIMEOUT;
        let opening = async {
            let mut cursor = cluster.open_stream(name).await?;
            cursor.stop_at(until).await?;
            let is_truncated = cursor.seek(from).await?;
            Ok(Self { cursor, is_truncated, is_reversed: false, topic, deadline, searching_since: None })
        };
        timeout_at(deadline, opening).await.unwrap_or(Err(StreamError::Unavailable.into()))
    }

    /// Returns the next messages, whatever their topics, or `None` if the request has searched for long enough. They are empty
    /// at the end of the range.
    ///
    /// # Errors
    /// See [`StreamError`].
    pub async fn next(&mut self) -> Result<Option<Vec<StreamEntry>>, StreamError> {
        if self.searching_since.get_or_insert_with(Instant::now).elapsed() >= SEARCH_TIME {
            return Ok(None);
        }
        // Messages in memory are read without waiting.
        tokio::task::yield_now().await;
        let cursor = &mut self.cursor;
        let reading = async { if self.is_reversed { cursor.previous().await } else { cursor.next().await } };
        timeout_at(self.deadline, reading).await.unwrap_or(Err(StreamError::Unavailable)).map(Some)
    }

    /// Returns the topic of a message, if the request selects it.
    #[must_use]
    pub fn selects(&self, message: &Message) -> Option<TopicName> {
        let topic = TopicName::new(message.topic.as_str()).ok()?;
        self.topic.as_ref().is_none_or(|filter| filter.matches(&topic)).then_some(topic)
    }
}
