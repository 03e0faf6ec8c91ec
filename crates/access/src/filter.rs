//! The normal form in which the ACL compares topic filters.
//!
//! Because no topic is empty, `#` is equivalent to `+/#` in the first level and after an empty first level. Both cases
//! are normalized to the longer form, so each set of topics has exactly one filter. This leaves a lone
//! [`Level::Rest`] free to mean every topic, including `$` topics. Start at [`normalize`].

use zwerm_wire::filter_levels::Level;

/// Returns whether a `#` after the levels `before` must be normalized to `+/#`.
pub(crate) fn needs_leading_plus<'a>(mut before: impl Iterator<Item = &'a str>) -> bool {
    before.next().is_none_or(str::is_empty) && before.next().is_none()
}

/// Splits a filter into levels, in the normalized form used for comparison.
pub(crate) fn normalize(filter: &str) -> Vec<Level<'_>> {
    let mut levels: Vec<_> = filter.split('/').map(Level::parse).collect();
    if levels.last() == Some(&Level::Rest) {
        let before = levels.len() - 1;
        if needs_leading_plus(levels.iter().take(before).map(Level::as_str)) {
            levels.insert(before, Level::Any);
        }
    }
    levels
}

/// Joins levels into a filter, shortening `+/#` to `#`.
pub(crate) fn text<'a>(levels: impl Iterator<Item = &'a Level<'a>>) -> String {
    let levels: Vec<_> = levels.map(Level::as_str).collect();
    match levels.as_slice() {
        ["+", "#"] => "#".to_owned(),
        levels => levels.join("/"),
    }
}
