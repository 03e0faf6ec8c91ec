//! Selects dead letters by their reason and their topic.

use zwerm_connector::Invalid;
use zwerm_wire::{TopicFilter, TopicName};

/// The default selects all dead letters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LetterFilter {
    reason: Option<String>,
    topic: Option<TopicFilter>,
}

impl LetterFilter {
    /// Validates the conditions of a request.
    ///
    /// # Errors
    /// Fails if `topic` is not a topic filter.
    pub fn new(reason: Option<String>, topic: Option<String>) -> Result<Self, Invalid> {
        let invalid = |error| Invalid::new("topic", format!("invalid topic filter: {error}"));
        Ok(Self { reason, topic: topic.map(TopicFilter::new).transpose().map_err(invalid)? })
    }

    /// Returns whether a dead letter meets the conditions.
    #[must_use]
    pub fn matches(&self, reason: &str, topic: &str) -> bool {
        let has_topic =
            |filter: &TopicFilter| TopicName::new(topic).is_ok_and(|topic| filter.matches(&topic));
        self.reason.as_ref().is_none_or(|wanted| wanted == reason)
            && self.topic.as_ref().is_none_or(has_topic)
    }
}
