//! Relations between topic filters.

use zwerm_wire::TopicFilter;

/// Returns whether some topic matches both filters.
#[must_use]
pub fn overlap(left: &TopicFilter, right: &TopicFilter) -> bool {
    if excludes_dollar(left, right) || excludes_dollar(right, left) {
        return false;
    }
    let mut left = left.levels();
    let mut right = right.levels();
    loop {
        match (left.next(), right.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(left), Some(right)) if left == right || left == "+" || right == "+" => {}
            _ => return false,
        }
    }
}

/// Returns whether `outer` matches every topic that `inner` matches.
#[must_use]
pub fn covers(outer: &TopicFilter, inner: &TopicFilter) -> bool {
    if excludes_dollar(outer, inner) {
        return false;
    }
    let mut outer = outer.levels();
    let mut inner = inner.levels();
    loop {
        match (outer.next(), inner.next()) {
            (Some("#"), _) | (None, None) => return true,
            (Some(outer), Some(inner)) if outer == inner || (outer == "+" && inner != "#") => {}
            _ => return false,
        }
    }
}

/// A filter that starts with a wildcard matches no topic that starts with `$`.
fn excludes_dollar(filter: &TopicFilter, other: &TopicFilter) -> bool {
    filter.as_str().starts_with(['+', '#']) && other.as_str().starts_with('$')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_compared_level_by_level() {
        let cases = [
            ("a/#", "a", true, true),
            ("a/+", "a/b", true, true),
            ("a/+", "a/#", true, false),
            ("a/+", "+/b", true, false),
            ("a/+", "a/b/c", false, false),
            ("a/#", "b/#", false, false),
            ("#", "$SYS/#", false, false),
        ];
        for (left, right, overlaps, is_covered) in cases {
            let left = TopicFilter::new(left).unwrap();
            let right = TopicFilter::new(right).unwrap();
            assert_eq!(
                (overlap(&left, &right), overlap(&right, &left)),
                (overlaps, overlaps),
                "{left} {right}"
            );
            assert_eq!(covers(&left, &right), is_covered, "{left} {right}");
        }
    }
}
