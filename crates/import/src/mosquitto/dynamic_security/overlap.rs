//! The intersection of two topic filters, either of which may have `%u` or `%c` as a whole level.

use zwerm_access::Subject;

use crate::draft::is_valid_name;
use crate::rules::{ClientMatch, Name};

/// The topics that two filters have in common.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Overlap {
    None,
    /// These topics, for the clients that meet the conditions: `a/%u` and `a/anna` overlap only for the user `anna`.
    Exact(Subject, ClientMatch),
    /// There may be some, but no rule can describe them.
    Unknown,
}

pub(super) fn overlap(one: &Subject, other: &Subject) -> Overlap {
    let (one, other) = match (one, other) {
        (Subject::Filter(_), _) | (_, Subject::Filter(_)) => return Overlap::None,
        (Subject::Everything, subject) | (subject, Subject::Everything) => {
            return Overlap::Exact(subject.clone(), ClientMatch::default());
        }
        (Subject::Topic(one), Subject::Topic(other)) => (one, other),
    };
    // A leading wildcard does not match topics that begin with `$`.
    let excludes = |one: &str, other: &str| one.starts_with(['+', '#']) && other.starts_with('$');
    if excludes(one, other) || excludes(other, one) {
        return Overlap::None;
    }
    let mut one = one.split('/');
    let mut other = other.split('/');
    let mut levels = Vec::new();
    let mut clients = ClientMatch::default();
    let mut is_exact = true;
    loop {
        match (one.next(), other.next()) {
            (None, None) => {}
            (Some("#"), level) => levels.extend(level.into_iter().chain(other)),
            (level, Some("#")) => levels.extend(level.into_iter().chain(one)),
            (None, Some(_)) | (Some(_), None) => return Overlap::None,
            (Some(one), Some(other)) => {
                match common_level(one, other, &mut clients) {
                    Level::Different => return Overlap::None,
                    Level::Common(level) => levels.push(level),
                    Level::Unknown => is_exact = false,
                }
                continue;
            }
        }
        return match levels.join("/") {
            _ if !is_exact => Overlap::Unknown,
            // No topic is empty.
            topic if topic.is_empty() => Overlap::None,
            topic => Overlap::Exact(Subject::Topic(topic), clients),
        };
    }
}

enum Level<'a> {
    Different,
    Common(&'a str),
    Unknown,
}

/// Intersects two levels, and adds a condition to `clients` if a placeholder has to equal a name.
fn common_level<'a>(one: &'a str, other: &'a str, clients: &mut ClientMatch) -> Level<'a> {
    let (condition, level) = match (one, other) {
        ("+", level) | (level, "+") => return Level::Common(level),
        _ if one == other => return Level::Common(one),
        ("%u", "%c") | ("%c", "%u") => return Level::Unknown,
        ("%u", level) | (level, "%u") => (&mut clients.user, level),
        ("%c", level) | (level, "%c") => (&mut clients.client_id, level),
        _ => return Level::Different,
    };
    let name = level.replace("%%", "%");
    if !is_valid_name(&name) || name.contains(['*', '$']) {
        return Level::Unknown;
    }
    let name = Name::Exactly(name);
    if *condition.get_or_insert(name.clone()) == name { Level::Common(level) } else { Level::Different }
}

/// Returns whether every topic that matches `part` also matches `whole`.
pub(super) fn covers(whole: &Subject, part: &Subject) -> bool {
    overlap(whole, part) == Overlap::Exact(part.clone(), ClientMatch::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_overlap_level_by_level() {
        let topic = |text: &str| Subject::Topic(text.to_owned());
        let exact = |text| Overlap::Exact(topic(text), ClientMatch::default());
        let anna = ClientMatch { user: Some(Name::Exactly("anna".into())), ..ClientMatch::default() };
        for (one, other, expected) in [
            ("a/#", "+/b/+", exact("a/b/+")),
            ("a/#", "a", exact("a")),
            ("a/#", "+/#", exact("a/#")),
            ("a/+", "a", Overlap::None),
            ("#", "$SYS/#", Overlap::None),
            ("/#", "+", Overlap::None),
            ("a/%u", "a/+", exact("a/%u")),
            ("a/%u/#", "a/anna/b", Overlap::Exact(topic("a/anna/b"), anna)),
            ("%u/%u", "a/b", Overlap::None),
            ("%u/a", "%c/a", Overlap::Unknown),
            ("%u/a", "%c/b", Overlap::None),
        ] {
            assert_eq!(overlap(&topic(one), &topic(other)), expected, "{one} {other}");
            assert_eq!(overlap(&topic(other), &topic(one)), expected, "{other} {one}");
        }
    }
}
