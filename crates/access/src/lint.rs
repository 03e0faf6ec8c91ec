//! Finds rules and name patterns that parse but do not do what they appear to do.
//!
//! These checks are for new input only. The parser stays lenient, because stored policies must load and every node must apply a
//! replicated change in the same way. Start at [`Rule::lints`].

use std::net::IpAddr;

use crate::mount::MountPoint;
use crate::pattern::{NamePattern, Pattern};
use crate::rule::{Patterns, Rule};

/// Placeholders of other brokers, in lowercase, besides those that begin with `${`.
const FOREIGN_PLACEHOLDERS: [&str; 7] =
    ["{clientid}", "{client_id}", "{username}", "$clientid", "$username", "<clientid>", "<username>"];

/// A problem with a rule or a name pattern. Its text names the cause and the remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lint {
    /// The input cannot be meant as it is written, so it is rejected.
    Error(String),
    /// The input is probably a mistake, but it is valid if it is meant literally.
    Warning(String),
}

impl Rule {
    /// Returns the problems of this rule.
    #[must_use]
    pub fn lints(&self) -> Vec<Lint> {
        let conditions = &self.conditions;
        let names = conditions.listener.iter().chain(&conditions.user).chain(&conditions.client_id);
        // The address of an IPv4 client is compared in its IPv4 form, also on an IPv6 listener.
        let mapped = conditions.from.iter().filter_map(|range| match range.addr() {
            IpAddr::V6(address) => Some((range, address.to_ipv4_mapped()?)),
            IpAddr::V4(_) => None,
        });
        let mapped = mapped.map(|(range, address)| {
            Lint::Error(format!(
                "the range {range} matches no client: write it in IPv4 form, beginning with {address}"
            ))
        });
        let topics = self.written_topics().filter_map(lint_topic);
        topics.chain(names.filter_map(NamePattern::lint)).chain(mapped).collect()
    }

    fn written_topics(&self) -> impl Iterator<Item = &str> {
        let topics = match &self.subject {
            Patterns::Topics(topics) => &**topics,
            Patterns::Filter(filter) => std::slice::from_ref(filter),
        };
        topics.iter().map(Pattern::as_str)
    }

    /// Returns the names of the listeners that the rule is limited to.
    #[must_use]
    pub fn listeners(&self) -> &[NamePattern] {
        &self.conditions.listener
    }
}

impl MountPoint {
    /// Returns the problem of this template, if it has one. Another broker's placeholder would give all tenants the
    /// same prefix.
    #[must_use]
    pub fn lint(&self) -> Option<Lint> {
        lint_topic(self.as_str())
    }

    /// Returns a warning if a rule of the same role appears to be written without the prefix.
    #[must_use]
    pub fn lint_rule(&self, rule: &Rule) -> Option<Lint> {
        let first = self.as_str().split('/').next()?;
        // The mount point of a listener may precede this one, so the level can be anywhere.
        let topic = rule
            .written_topics()
            .find(|topic| !topic.starts_with(['+', '#']) && !topic.split('/').any(|level| level == first))?;
        Some(Lint::Warning(format!(
            "{topic:?} appears to be outside the mount point: the rules of roles see full topics, which begin with {self}"
        )))
    }
}

impl NamePattern {
    /// Returns the problem of this pattern, if it has one.
    #[must_use]
    pub fn lint(&self) -> Option<Lint> {
        let name = self.as_str();
        // URL-encoded names have such sequences as %c3.
        let is_client_id =
            |(at, _): (usize, &str)| !name.as_bytes().get(at + 2).is_some_and(u8::is_ascii_hexdigit);
        if has_foreign_placeholder(name)
            || name.contains("%u")
            || name.contains("%{")
            || name.match_indices("%c").any(is_client_id)
        {
            return Some(Lint::Error(format!(
                "{name:?}: placeholders work only in topics; write the name literally, with * as a wildcard"
            )));
        }
        let has_wildcard = name.ends_with(['#', '+']) || name.starts_with('^') || name.contains('?');
        has_wildcard
            .then(|| Lint::Warning(format!("{name:?} is matched literally: the only wildcard in names is *")))
    }
}

fn lint_topic(topic: &str) -> Option<Lint> {
    if has_foreign_placeholder(topic) {
        return Some(Lint::Error(format!(
            "{topic:?} has an unsupported placeholder: write %c for the client ID, %u for the user name, %{{cert.cn}} or \
             %{{attr.NAME}}"
        )));
    }
    let problem = if topic.contains('*') {
        "* is not a wildcard in topics; write + for one level or # for the rest"
    } else if topic.starts_with("eq ") {
        "\"eq \" is part of the topic; to deny one exact filter, use the key filter"
    } else if topic != topic.trim() {
        "leading or trailing whitespace is part of the topic"
    } else {
        return None;
    };
    Some(Lint::Warning(format!("{topic:?} is matched literally: {problem}")))
}

/// Whether a topic or name contains a placeholder of another broker, which new rules must not have.
#[must_use]
pub fn has_foreign_placeholder(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    text.contains("${") || FOREIGN_PLACEHOLDERS.iter().any(|placeholder| text.contains(placeholder))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_that_only_looks_effective_is_found_but_still_parses() {
        for (keys, expected) in [
            ("topics = ['a/%c/%u/#', '$SYS/+', '%{attr.username}', '100%%']", ""),
            ("client_id = ['pump-*', 'b%c3%bcro'], user = '+4915', from = ['::1', '10.0.0.0/8']", ""),
            ("topic = 'a/${clientid}/#'", "error"),
            ("topics = ['a', 'b/{username}']", "error"),
            ("filter = '${client_attrs.site}'", "error"),
            ("client_id = '%u-*'", "error"),
            ("user = '%c'", "error"),
            ("user = '${username}'", "error"),
            ("from = '::ffff:10.0.0.0/104'", "error"),
            ("topic = 'secret/*'", "warning"),
            ("topic = 'eq a/b'", "warning"),
            ("topic = 'a/b '", "warning"),
            ("client_id = 'pump-#'", "warning"),
        ] {
            let rule: Rule = format!("{{ deny = 'subscribe', {keys} }}").parse().unwrap();
            let kind = |lint: &Lint| if matches!(lint, Lint::Error(_)) { "error" } else { "warning" };
            assert_eq!(rule.lints().iter().map(kind).collect::<String>(), expected, "{keys}");
        }
    }
}
