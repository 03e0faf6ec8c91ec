//! A broker-independent representation of ACL entries, and its conversion to policy rules.
//!
//! Start at [`Role::add`].

use toml::{Table, Value};
use zwerm_access::{Action, Effect, MAX_RULES, MAX_TOPICS, NamePattern, Rule, Subject};

use super::report::{ImportError, Location};

/// The effect, action and subject of an ACL entry, with its source location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AclItem {
    pub(super) location: Location,
    pub(super) effect: Effect,
    pub(super) action: Action,
    pub(super) subject: Subject,
}

impl AclItem {
    /// Returns whether its topic contains the `%u` placeholder.
    pub(super) fn has_user(&self) -> bool {
        matches!(&self.subject, Subject::Topic(topic) if topic.replace("%%", "").contains("%u"))
    }
}

/// The client conditions of a rule. All that are set must match.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ClientMatch {
    pub(super) listeners: Vec<String>,
    /// IP addresses and ranges.
    pub(super) from: Vec<String>,
    pub(super) user: Option<Name>,
    pub(super) client_id: Option<Name>,
}

/// A condition on a user name or client ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Name {
    Exactly(String),
    /// A pattern in which `*` matches any text.
    Like(String),
}

impl Name {
    /// Matches any name, and therefore excludes clients without one.
    pub(super) fn any() -> Self {
        Self::Like("*".to_owned())
    }

    /// Returns the pattern for a rule. Fails for an exact name that contains `*`.
    fn to_pattern(&self, location: &Location) -> Result<&str, ImportError> {
        match self {
            Self::Exactly(name) if name.contains('*') => {
                let problem = format!("the name {name:?} contains *, which is a wildcard in rules");
                Err(location.error(problem))
            }
            Self::Exactly(name) | Self::Like(name) => Ok(name),
        }
    }
}

/// The rules of a role, in evaluation order.
#[derive(Debug, Clone, Default)]
pub(super) struct Role(Vec<(AclItem, ClientMatch)>);

impl Role {
    pub(super) fn add(&mut self, items: &[AclItem], clients: &ClientMatch) {
        self.0.extend(items.iter().map(|item| (item.clone(), clients.clone())));
    }

    pub(super) fn append(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Returns a copy in which every topic level that equals `name` is replaced with `%u`.
    pub(super) fn with_user_placeholder(&self, name: &str) -> Self {
        let own = topic(name, Substitution::Nothing);
        let mut lines = self.0.clone();
        for (item, _) in &mut lines {
            if let Subject::Topic(topic) | Subject::Filter(topic) = &mut item.subject {
                let levels: Vec<_> =
                    topic.split('/').map(|level| if level == own { "%u" } else { level }).collect();
                *topic = levels.join("/");
            }
        }
        Self(lines)
    }

    /// Returns a copy without the conditions that the user is `name`.
    pub(super) fn without_user_condition(&self, name: &str) -> Self {
        let mut lines = self.0.clone();
        for (_, clients) in &mut lines {
            clients.user.take_if(|user| matches!(user, Name::Exactly(own) if own == name));
        }
        Self(lines)
    }

    /// Returns a copy that applies only at these listeners, with a prefix before every topic.
    pub(super) fn mounted(&self, prefix: &str, listeners: &[String]) -> Self {
        let mut lines = self.0.clone();
        lines.retain_mut(|(item, clients)| {
            if let Subject::Topic(topic) | Subject::Filter(topic) = &mut item.subject {
                topic.insert_str(0, prefix);
            }
            let patterns: Vec<_> =
                clients.listeners.iter().map(|pattern| NamePattern::new(pattern)).collect();
            let applies =
                |name: &&String| patterns.is_empty() || patterns.iter().any(|own| own.matches(name));
            clients.listeners = listeners.iter().filter(applies).cloned().collect();
            !clients.listeners.is_empty()
        });
        Self(lines)
    }

    pub(super) fn has_denials(&self) -> bool {
        self.0.iter().any(|(item, _)| item.effect == Effect::Deny)
    }

    /// Returns the first entry whose topic contains `%u`.
    pub(super) fn first_with_user(&self) -> Option<&AclItem> {
        self.0.iter().map(|(item, _)| item).find(|item| item.has_user())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Builds the policy rules. Adjacent entries that differ only in their topic are merged if they come from the same
    /// line, or if the role has too many rules.
    ///
    /// # Errors
    /// Fails on the first entry that cannot be expressed.
    pub(super) fn rules(&self) -> Result<Vec<Rule>, ImportError> {
        let is_over_limit = self.0.len() > MAX_RULES;
        let alike = |(one, one_clients): &(AclItem, ClientMatch),
                     (other, other_clients): &(AclItem, ClientMatch)| {
            let by_topic = |item: &AclItem| matches!(item.subject, Subject::Topic(_));
            let same = (one.effect, one.action, one_clients) == (other.effect, other.action, other_clients);
            let is_one_line = one.location.line > 0 && one.location == other.location;
            same && by_topic(one) && by_topic(other) && (is_over_limit || is_one_line)
        };
        let shared = self.0.chunk_by(alike).flat_map(|alike| alike.chunks(MAX_TOPICS));
        shared.filter_map(<[_]>::split_first).map(|(first, others)| rule(first, others)).collect()
    }
}

/// Builds one rule from an entry and the topics of the entries that are merged with it.
fn rule(
    (item, clients): &(AclItem, ClientMatch),
    others: &[(AclItem, ClientMatch)],
) -> Result<Rule, ImportError> {
    let mut table = Table::new();
    let effect = if item.effect == Effect::Allow { "allow" } else { "deny" };
    table.insert(effect.to_owned(), item.action.to_string().into());
    match &item.subject {
        Subject::Everything => {}
        Subject::Filter(filter) => {
            table.insert("filter".to_owned(), filter.as_str().into());
        }
        Subject::Topic(topic) => {
            let others = others.iter().filter_map(|(other, _)| match &other.subject {
                Subject::Topic(topic) => Some(topic),
                Subject::Everything | Subject::Filter(_) => None,
            });
            let topics: Vec<_> =
                [topic].into_iter().chain(others).map(|topic| Value::from(topic.as_str())).collect();
            table.insert("topics".to_owned(), topics.into());
        }
    }
    let ClientMatch { listeners, from, user, client_id } = clients;
    for (key, list) in
        [("listener", listeners), ("from", from)].into_iter().filter(|(_, list)| !list.is_empty())
    {
        table.insert(key.to_owned(), list.clone().into());
    }
    for (key, name) in [("user", user), ("client_id", client_id)] {
        if let Some(name) = name {
            table.insert(key.to_owned(), name.to_pattern(&item.location)?.into());
        }
    }
    Value::Table(table).to_string().parse().map_err(|error| item.location.error(format!("{error}")))
}

/// Where the old broker substitutes the user name and client ID for `%u` and `%c`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Substitution {
    Nothing,
    /// Anywhere within a level.
    Parts,
    /// Only as a whole level, as in mosquitto 2.1.
    Levels,
}

/// Converts a topic to the syntax of rules, doubling each percent sign that is not a placeholder.
pub(super) fn topic(text: &str, substitution: Substitution) -> String {
    let levels: Vec<_> = text.split('/').map(|level| escape_level(level, substitution)).collect();
    levels.join("/")
}

fn escape_level(level: &str, substitution: Substitution) -> String {
    let substitutes = substitution == Substitution::Parts
        || substitution == Substitution::Levels && matches!(level, "%u" | "%c");
    let mut new = String::new();
    let mut rest = level;
    while let Some((before, after)) = rest.split_once('%') {
        new.push_str(before);
        new.push_str(if substitutes && after.starts_with(['u', 'c']) { "%" } else { "%%" });
        rest = after;
    }
    new + rest
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn allow(topic: &str) -> AclItem {
        let location = Location { file: Path::new("acl").into(), line: 0 };
        AclItem {
            location,
            effect: Effect::Allow,
            action: Action::All,
            subject: Subject::Topic(topic.to_owned()),
        }
    }

    #[test]
    fn percent_signs_keep_their_meaning() {
        let table = [
            ("a/%u/%c", Substitution::Parts, "a/%u/%c"),
            ("a/%u/%c", Substitution::Nothing, "a/%%u/%%c"),
            ("a/%u/c-%c", Substitution::Levels, "a/%u/c-%%c"),
            ("100%/%x%%u", Substitution::Parts, "100%%/%%x%%%u"),
            ("%", Substitution::Parts, "%%"),
        ];
        for (old, substitution, new) in table {
            assert_eq!(topic(old, substitution), new);
        }
    }

    #[test]
    fn entries_are_merged_only_over_the_limit() {
        let rules = |lines: usize| {
            let mut role = Role::default();
            let items: Vec<_> = (0..lines).map(|number| allow(&format!("t/{number}"))).collect();
            role.add(
                &items,
                &ClientMatch {
                    listeners: vec!["port-1".into()],
                    user: Some(Name::Exactly("anna".into())),
                    ..ClientMatch::default()
                },
            );
            role.rules().unwrap()
        };
        assert_eq!(
            rules(2)[1].to_toml(),
            r#"{ allow = "all", topic = "t/1", listener = "port-1", user = "anna" }"#
        );
        assert_eq!((rules(256).len(), rules(257).len()), (256, 5));
    }

    #[test]
    fn inexpressible_entry_is_reported_with_its_location() {
        let mut role = Role::default();
        role.add(&[allow("$app-%u")], &ClientMatch::default());
        let error = role.rules().unwrap_err().to_string();
        assert!(error.starts_with("acl: "), "{error}");
        let mut role = Role::default();
        role.add(
            &[allow("a")],
            &ClientMatch { user: Some(Name::Exactly("a*".into())), ..ClientMatch::default() },
        );
        assert!(role.rules().is_err());
    }
}
