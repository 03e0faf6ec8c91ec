//! Translates the topics of imported EMQX and RMQTT ACL rules.
//!
//! In those brokers `#` matches every topic, including `$` topics, and `eq a/#` means the literal text `a/#`. Start at
//! [`ImportedTopic::from_emqx`].

use crate::rule::{Action, Effect};

/// The EMQX prefix for a literal topic.
const LITERAL: &str = "eq ";

/// EMQX placeholders and their zwerm equivalents. The last is a prefix that an attribute name follows.
const PLACEHOLDERS: [(&str, &str); 4] = [
    ("${clientid}", "%c"),
    ("${username}", "%u"),
    ("${cert_common_name}", "%{cert.cn}"),
    ("${client_attrs.", "%{attr."),
];

/// The topic of an imported rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImportedTopic {
    /// Every topic, including those that start with `$`.
    All,
    /// The topics that match this filter, which uses zwerm's placeholders.
    Filter(String),
    /// Subscriptions with exactly this filter, and publishing to the topic with this name.
    Text(String),
}

/// The topic part of a translated rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// Every topic: the rule has neither `topic` nor `filter`.
    Everything,
    /// A `topic` pattern, which uses zwerm's placeholders.
    Topic(String),
    /// A `filter`, which applies only to subscriptions with exactly this text.
    Filter(String),
}

impl ImportedTopic {
    /// Parses the topic of an EMQX rule, in which `%` is an ordinary character.
    #[must_use]
    pub fn from_emqx(text: &str) -> Self {
        text.strip_prefix(LITERAL).map_or_else(|| Self::from_filter(&escaped(text)), Self::literal)
    }

    /// Parses the topic of an EMQX rule that may also use zwerm's placeholders. EMQX 4 supported `%c` and `%u`.
    #[must_use]
    pub fn from_emqx_or_native(text: &str) -> Self {
        text.strip_prefix(LITERAL).map_or_else(|| Self::from_filter(text), Self::literal)
    }

    /// Creates a literal topic, in which no placeholders are expanded.
    #[must_use]
    pub fn literal(text: &str) -> Self {
        Self::Text(escaped(text))
    }

    fn from_filter(filter: &str) -> Self {
        if matches!(filter, "#" | "+/#") {
            return Self::All;
        }
        let ours = |filter: String, (theirs, ours)| filter.replace(theirs, ours);
        Self::Filter(PLACEHOLDERS.into_iter().fold(filter.to_owned(), ours))
    }

    /// Returns the action and subject of each zwerm rule needed to express the imported rule.
    #[must_use]
    pub fn subjects(&self, effect: Effect, action: Action) -> Vec<(Action, Subject)> {
        let text = match self {
            Self::All => return vec![(action, Subject::Everything)],
            Self::Filter(filter) => return vec![(action, Subject::Topic(filter.clone()))],
            Self::Text(text) => text,
        };
        let publishing = match action {
            Action::Subscribe => None,
            Action::All | Action::Publish => Some(Action::Publish),
            Action::Retain => Some(Action::Retain),
        };
        // A topic name cannot contain wildcards, so such a rule never applies to publishing.
        let publishing = publishing.filter(|_| !text.contains(['+', '#']));
        let publishing = publishing.map(|action| (action, Subject::Topic(text.clone())));
        let subscribing = matches!(action, Action::All | Action::Subscribe).then(|| match effect {
            Effect::Deny => (Action::Subscribe, Subject::Filter(text.clone())),
            // A client that may subscribe to this filter can already receive everything that a narrower one matches.
            Effect::Allow => (Action::Subscribe, Subject::Topic(text.clone())),
        });
        publishing.into_iter().chain(subscribing).collect()
    }
}

/// Escapes `%` so that no placeholders are expanded.
fn escaped(text: &str) -> String {
    text.replace('%', "%%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_of_emqx_become_ours_and_percent_signs_stay() {
        let filter = |text: &str| ImportedTopic::Filter(text.to_owned());
        let literal = |text: &str| ImportedTopic::Text(text.to_owned());
        for (theirs, emqx_topic, or_ours) in [
            ("#", ImportedTopic::All, ImportedTopic::All),
            ("+/#", ImportedTopic::All, ImportedTopic::All),
            ("a/${clientid}/${username}", filter("a/%c/%u"), filter("a/%c/%u")),
            (
                "${cert_common_name}/${client_attrs.site}",
                filter("%{cert.cn}/%{attr.site}"),
                filter("%{cert.cn}/%{attr.site}"),
            ),
            ("a/%c", filter("a/%%c"), filter("a/%c")),
            ("eq #", literal("#"), literal("#")),
            ("eq a/${clientid}/%c", literal("a/${clientid}/%%c"), literal("a/${clientid}/%%c")),
        ] {
            assert_eq!(
                (ImportedTopic::from_emqx(theirs), ImportedTopic::from_emqx_or_native(theirs)),
                (emqx_topic, or_ours)
            );
        }
    }

    #[test]
    fn a_literal_topic_is_not_treated_as_a_filter() {
        let subjects = |text: &str, effect, action| ImportedTopic::literal(text).subjects(effect, action);
        let topic = |text: &str| Subject::Topic(text.into());
        let filter = |text: &str| Subject::Filter(text.into());
        for (text, effect, action, expected) in [
            ("a/#", Effect::Allow, Action::Publish, vec![]),
            ("a/#", Effect::Allow, Action::All, vec![(Action::Subscribe, topic("a/#"))]),
            ("a/#", Effect::Deny, Action::All, vec![(Action::Subscribe, filter("a/#"))]),
            ("a", Effect::Deny, Action::Retain, vec![(Action::Retain, topic("a"))]),
            (
                "a",
                Effect::Deny,
                Action::All,
                vec![(Action::Publish, topic("a")), (Action::Subscribe, filter("a"))],
            ),
        ] {
            assert_eq!(subjects(text, effect, action), expected, "{effect:?} {action:?} {text}");
        }
    }
}
