//! Parses mosquitto's `acl_file`.
//!
//! Start at [`Acl::read`].

use std::collections::BTreeMap;
use std::path::Path;

use zwerm_access::{Action, Effect, MAX_RULES, PatternError, Subject};

use super::super::report::{ImportError, Report, Severity};
use super::super::rules::{AclItem, ClientMatch, Name, Substitution};
use super::closure::{Conditional, Dialect, expressible, multi_level_denials, topic_error, unconditional};
use super::text::{Line, read, split_word, trimmed};
use super::version::Version;

/// The rules of a file, with each list in evaluation order.
#[derive(Debug, Default)]
pub(super) struct Acl {
    /// The rules for anonymous clients.
    pub(super) anonymous: Vec<AclItem>,
    /// The rules of each user.
    pub(super) users: BTreeMap<String, Vec<AclItem>>,
    /// The rules for all clients, which are evaluated last.
    patterns: Vec<AclItem>,
}

impl Acl {
    /// Reads a file.
    ///
    /// # Errors
    /// Fails on the first line that mosquitto also rejects.
    pub(super) fn read(file: &Path, dialect: Dialect, report: &mut Report) -> Result<Self, ImportError> {
        let patterns =
            if dialect.version == Some(Version::V2_1) { Substitution::Levels } else { Substitution::Parts };
        let mut acl = Self::default();
        let mut user = None;
        let mut is_user_valid = true;
        for line in read(file)? {
            // A trailing tab is harmless, but a tab does not separate words.
            let text = line.text.trim_end();
            let Some((word, rest)) = split_word(text).filter(|(word, _)| !word.starts_with('#')) else {
                continue;
            };
            match word {
                "user" if trimmed(rest).is_empty() => {
                    return Err(line.location.error("user requires a name"));
                }
                "user" => {
                    user = Some(trimmed(rest).to_owned());
                    is_user_valid = check_user(&line, report);
                }
                "topic" if !is_user_valid => {}
                "topic" | "pattern" => {
                    let is_pattern = word == "pattern";
                    let fills = if is_pattern { patterns } else { Substitution::Nothing };
                    let Some(item) = acl_item(&line, rest, |topic| dialect.subject(topic, fills), report)?
                    else {
                        continue;
                    };
                    let rules = if is_pattern { &mut acl.patterns } else { acl.rules_of(user.as_deref()) };
                    // Denials are evaluated first.
                    let at = if item.effect == Effect::Deny { 0 } else { rules.len() };
                    rules.insert(at, item);
                }
                _ => {
                    let problem = format!(
                        "invalid keyword {word:?}: expected user, topic or pattern, followed by a space"
                    );
                    return Err(line.location.error(problem));
                }
            }
        }
        // The order of permissions does not matter, and adjacent ones with the same action can share a rule.
        for list in acl.users.values_mut().chain([&mut acl.anonymous, &mut acl.patterns]) {
            if list.len() > MAX_RULES {
                list.sort_by_key(|item| (item.effect == Effect::Allow, item.action.to_string()));
            }
        }
        Ok(acl)
    }

    /// Returns the number of rules for named users and patterns.
    pub(super) fn len(&self) -> usize {
        self.users.values().map(Vec::len).sum::<usize>() + self.pattern_rules().len()
    }

    /// Returns the patterns, preceded by the denials that clients with unusual names need.
    pub(super) fn pattern_rules(&self) -> Vec<Conditional> {
        let mut rules = Vec::new();
        // mosquitto gives no pattern to a client that has `+` or `#` in its user name or client ID. A permission with the
        // corresponding placeholder does not apply to such a client anyway.
        for placeholder in ["%u", "%c"] {
            let lacks = |acl_item: &&AclItem| !matches!(&acl_item.subject, Subject::Topic(topic) if topic.replace("%%", "").contains(placeholder));
            let Some(acl_item) =
                self.patterns.iter().filter(|acl_item| acl_item.effect == Effect::Allow).find(lacks)
            else {
                continue;
            };
            let denial = AclItem {
                effect: Effect::Deny,
                action: Action::All,
                subject: Subject::Everything,
                ..acl_item.clone()
            };
            for name in ["*+*", "*#*"].map(|name| Some(Name::Like(name.to_owned()))) {
                let (user, client_id) = if placeholder == "%u" { (name, None) } else { (None, name) };
                rules.push((denial.clone(), ClientMatch { user, client_id, ..ClientMatch::default() }));
            }
        }
        if self.patterns.iter().any(|acl_item| acl_item.effect == Effect::Allow) {
            rules.extend(multi_level_denials(&self.patterns));
        }
        rules.extend(unconditional(self.patterns.clone()));
        rules
    }

    fn rules_of(&mut self, user: Option<&str>) -> &mut Vec<AclItem> {
        match user {
            Some(user) => self.users.entry(user.to_owned()).or_default(),
            None => &mut self.anonymous,
        }
    }
}

/// Returns whether a `user` line has a name that a client can send, and reports it otherwise.
pub(super) fn check_user(line: &Line, report: &mut Report) -> bool {
    if !line.is_utf8 {
        let explanation =
            "The name is not valid UTF-8, so no client could log in with it. Its rules are not imported.";
        report.note(Severity::Attention, &line.location, &line.text, explanation);
    }
    line.is_utf8
}

/// Parses the rest of a `topic` or `pattern` line. Returns `None` if the line is left out, because it had no effect or
/// cannot be expressed.
fn acl_item(
    line: &Line,
    rest: &str,
    subject: impl Fn(&str) -> Subject,
    report: &mut Report,
) -> Result<Option<AclItem>, ImportError> {
    let (access, topic) = split_word(rest).ok_or_else(|| line.location.error("missing topic"))?;
    let topic = trimmed(topic);
    let (effect, action, topic) = match (access, topic) {
        // A single word is the topic, with read and write access.
        (topic, "") => (Effect::Allow, Action::All, topic),
        ("read", topic) => (Effect::Allow, Action::Subscribe, topic),
        ("write", topic) => (Effect::Allow, Action::Publish, topic),
        ("readwrite", topic) => (Effect::Allow, Action::All, topic),
        ("deny", topic) => (Effect::Deny, Action::All, topic),
        _ => {
            let problem = format!(
                "invalid access type {access:?}: expected read, write, readwrite or deny (required before a topic \
                 that contains spaces)"
            );
            return Err(line.location.error(problem));
        }
    };
    let reason = if !line.is_utf8 {
        "The topic is not valid UTF-8."
    } else if topic.contains(char::is_control) {
        "The topic contains a tab, but only spaces separate words."
    } else if topic.starts_with("$share/") {
        "Rules are matched against the topic of a message, which never starts with $share."
    } else {
        let item = AclItem { location: line.location.clone(), effect, action, subject: subject(topic) };
        if let Some(PatternError::Filter(error)) = topic_error(&item) {
            return Err(line.location.error(format!("invalid topic {topic:?}: {error}")));
        }
        return Ok(expressible(item, trimmed(&line.text), report));
    };
    let explanation = format!("{reason} The line therefore had no effect, and is not imported.");
    report.note(Severity::Attention, &line.location, trimmed(&line.text), explanation);
    Ok(None)
}
