//! The syntax of a subscription to a stream. Start at [`StreamFilter::parse`].

use zwerm_access::{Mount, MountError};
use zwerm_wire::TopicFilter;

use super::rejection::Rejection;

/// The beginning of the filters that read streams, and of the topics that they deliver.
pub const STREAM_PREFIX: &str = "$SYS/stream/";

/// Returns whether a subscription is meant for a stream, even if it is malformed or shared.
#[must_use]
pub fn is_stream_filter(filter: &TopicFilter) -> bool {
    filter.parts().filter.starts_with(STREAM_PREFIX)
}

/// The parts of `$SYS/stream/NAME/START/FILTER`, none of which is validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamFilter<'a> {
    /// The name of the stream.
    pub stream: &'a str,
    /// Where reading begins.
    pub start: &'a str,
    /// The filter for the original topics. In a delivered topic, it is the original one.
    pub filter: &'a str,
}

impl<'a> StreamFilter<'a> {
    /// Splits a filter or a delivered topic. Returns `None` if a part is missing.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        let (stream, rest) = text.strip_prefix(STREAM_PREFIX)?.split_once('/')?;
        let (start, filter) = rest.split_once('/')?;
        (!filter.is_empty()).then_some(Self { stream, start, filter })
    }

    /// Returns everything before the filter.
    pub(super) fn prefix(&self) -> String {
        format!("{STREAM_PREFIX}{}/{}/", self.stream, self.start)
    }
}

/// Splits a subscription to a stream, and validates the filter for the original topics.
pub(crate) fn parse_subscription(
    subscription: &TopicFilter,
) -> Result<(StreamFilter<'_>, TopicFilter), Rejection> {
    let parts = StreamFilter::parse(subscription.parts().filter).ok_or(Rejection::Malformed)?;
    let filter = TopicFilter::new(parts.filter).map_err(|_| Rejection::Malformed)?;
    if subscription.is_shared() || filter.is_shared() {
        return Err(Rejection::Shared);
    }
    if subscription.is_exclusive() || filter.is_exclusive() || is_stream_filter(&filter) {
        return Err(Rejection::Malformed);
    }
    Ok((parts, filter))
}

/// Like [`Mount::filter`], but a subscription to a stream gets the mount point before its own filter.
pub(crate) fn mount_filter(mount: Mount<'_>, filter: &TopicFilter) -> Result<TopicFilter, MountError> {
    if !is_stream_filter(filter) {
        return mount.filter(filter);
    }
    let parts = StreamFilter::parse(filter.as_str());
    // A malformed or shared one is rejected later, with the cause.
    let Some((parts, Ok(own))) = parts.map(|parts| (parts, TopicFilter::new(parts.filter))) else {
        return Ok(filter.clone());
    };
    TopicFilter::new(parts.prefix() + mount.filter(&own)?.as_str()).map_err(|_| MountError::TooLong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_three_parts_are_required() {
        let parts = StreamFilter { stream: "orders", start: "-15m", filter: "/shop/#" };
        assert_eq!(StreamFilter::parse("$SYS/stream/orders/-15m//shop/#"), Some(parts));
        for text in ["$SYS/stream/#", "$SYS/stream/orders/#", "$SYS/stream/orders/-15m/", "$stream/a/b/c"] {
            assert_eq!(StreamFilter::parse(text), None, "{text}");
        }
    }

    #[test]
    fn the_mount_point_goes_before_the_inner_filter() {
        let mounted = |text| {
            mount_filter(Mount::new("acme/"), &TopicFilter::new(text).unwrap()).map(|full| full.to_string())
        };
        assert_eq!(mounted("$SYS/stream/s/earliest/#").unwrap(), "$SYS/stream/s/earliest/acme/#");
        assert_eq!(mounted("a/#").unwrap(), "acme/a/#");
        assert_eq!(mounted("$SYS/stream/s/earliest/$events/#"), Err(MountError::BrokerTopic));
    }
}
