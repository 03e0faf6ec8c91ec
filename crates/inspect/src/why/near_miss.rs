//! Finds the filter that comes closest to matching a topic, and names the difference. Start at [`closest`].

use zwerm_wire::{TopicFilter, TopicName};

/// Why a filter does not match a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Miss<'a> {
    /// The topic starts with `$`, and the filter with a wildcard.
    Dollar,
    /// Only the letter case differs.
    Case,
    /// Only a leading or trailing slash differs.
    Slash,
    /// Only the spaces around a level differ.
    Space,
    /// The filter matches the beginning of the topic, which has this many more levels.
    TooShort(usize),
    /// The topic matches the beginning of the filter, which requires this many more levels.
    TooLong(usize),
    /// The first level that differs, counted from 1.
    Level { number: usize, in_filter: &'a str, in_topic: &'a str },
}

/// Returns the closest of some filters that do not match the topic.
pub(super) fn closest<'a>(
    filters: &'a [TopicFilter],
    topic: &'a TopicName,
) -> Option<(&'a TopicFilter, Miss<'a>)> {
    let compared = filters.iter().map(|filter| (filter, compare(filter.parts().filter, topic)));
    compared.min_by_key(|(_, (distance, _))| *distance).map(|(filter, (_, miss))| (filter, miss))
}

/// Returns the miss and its distance, in which a different level counts for more than a missing one.
fn compare<'a>(filter: &'a str, topic: &'a str) -> (usize, Miss<'a>) {
    let matches = |filter: &str, topic: &str| difference(filter, topic).is_none();
    let without_spaces = |text: &str| text.split('/').map(str::trim).collect::<Vec<_>>().join("/");
    // `difference` ignores the rule for `$`, which is therefore the only explanation if it finds nothing.
    let Some(found) = difference(filter, topic) else { return (1, Miss::Dollar) };
    if matches(&filter.to_lowercase(), &topic.to_lowercase()) {
        (0, Miss::Case)
    } else if matches(filter.trim_matches('/'), topic.trim_matches('/')) {
        (0, Miss::Slash)
    } else if matches(&without_spaces(filter), &without_spaces(topic)) {
        (0, Miss::Space)
    } else if topic.starts_with('$') && filter.starts_with('+') {
        (found.0, Miss::Dollar)
    } else {
        found
    }
}

fn difference<'a>(filter: &'a str, topic: &'a str) -> Option<(usize, Miss<'a>)> {
    let is_open = filter.ends_with('#');
    let wanted = filter.split('/').filter(|level| *level != "#");
    let filter_levels = wanted.clone().count();
    let topic_levels = topic.split('/').count();
    let too_long = filter_levels.saturating_sub(topic_levels);
    let too_short = if is_open { 0 } else { topic_levels.saturating_sub(filter_levels) };
    let pairs = wanted.zip(topic.split('/')).zip(1..);
    let mut different = pairs.filter(|((in_filter, in_topic), _)| *in_filter != "+" && in_filter != in_topic);
    let distance = 3 * different.clone().count() + 2 * (too_long + too_short);
    let miss = match different.next() {
        Some(((in_filter, in_topic), number)) => Miss::Level { number, in_filter, in_topic },
        None if too_short > 0 => Miss::TooShort(too_short),
        None if too_long > 0 => Miss::TooLong(too_long),
        None => return None,
    };
    Some((distance, miss))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_closest_filter_and_its_difference_are_found() {
        let level = |number, in_filter, in_topic| Miss::Level { number, in_filter, in_topic };
        // The expected filter is the last one.
        for (filters, topic, expected) in [
            (&["other/#", "plant/4/+"][..], "plant/4/line/2", Miss::TooShort(1)),
            (&["$share/g/plant"], "plant/4/line", Miss::TooShort(2)),
            (&["plant/+/+/#"], "plant/4", Miss::TooLong(1)),
            (&["plant", "Plant/+"], "plant/4", Miss::Case),
            (&["/plant/#"], "plant/4", Miss::Slash),
            (&["plant/4"], "plant/4/", Miss::Slash),
            (&["plant/+"], "/plant/4", Miss::Slash),
            (&["plant/4 "], "plant/4", Miss::Space),
            (&["#"], "$SYS/broker/uptime", Miss::Dollar),
            (&["+/broker"], "$SYS/broker/uptime", Miss::Dollar),
            (&["+", "a/b/c/d", "plant/5/line/+"], "plant/4/line/2", level(2, "5", "4")),
            (&["plant/*"], "plant/4", level(2, "*", "4")),
        ] {
            let filters: Vec<_> = filters.iter().map(|text| TopicFilter::new(*text).unwrap()).collect();
            let topic = TopicName::new(topic).unwrap();
            assert!(!filters.iter().any(|filter| filter.matches(&topic)));
            assert_eq!(closest(&filters, &topic), Some((filters.last().unwrap(), expected)), "{filters:?}");
        }
    }
}
