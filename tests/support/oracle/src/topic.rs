//! Topic matching (MQTT 5.0 section 4.7). It is reimplemented from the specification, so that the oracle does not share
//! the broker's bugs.

/// The prefix of exclusive subscriptions.
pub(crate) const EXCLUSIVE: &str = "$exclusive/";

/// Returns whether a filter without a `$share/...` prefix matches a topic.
pub(crate) fn matches(filter: &str, topic: &str) -> bool {
    if topic.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    let mut levels = topic.split('/');
    for wanted in filter.split('/') {
        match (wanted, levels.next()) {
            ("#", _) => return true,
            ("+", Some(_)) => {}
            (wanted, Some(level)) if wanted == level => {}
            _ => return false,
        }
    }
    levels.next().is_none()
}

/// Splits a subscription into its share name, if it is shared, and the filter to match.
pub(crate) fn split_filter(filter: &str) -> (Option<&str>, &str) {
    match filter.strip_prefix("$share/").and_then(|rest| rest.split_once('/')) {
        Some((share, filter)) => (Some(share), filter),
        None => (None, filter.strip_prefix(EXCLUSIVE).unwrap_or(filter)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_match_as_specified_in_section_4_7() {
        for (filter, topic) in
            [("a/b", "a/b"), ("#", "a"), ("a/#", "a"), ("a/#", "a/b/c"), ("+/b", "/b"), ("a/+", "a/")]
        {
            assert!(matches(filter, topic), "{filter} {topic}");
        }
        for (filter, topic) in
            [("a", "a/b"), ("a/+", "a"), ("a/+", "a/b/c"), ("#", "$SYS/a"), ("+/a", "$SYS/a"), ("a/b", "a")]
        {
            assert!(!matches(filter, topic), "{filter} {topic}");
        }
    }

    #[test]
    fn a_shared_subscription_has_a_name_and_a_filter() {
        assert_eq!(split_filter("$share/g/a/#"), (Some("g"), "a/#"));
        assert_eq!(split_filter("a/#"), (None, "a/#"));
        assert_eq!(split_filter("$exclusive/a/#"), (None, "a/#"));
    }
}
