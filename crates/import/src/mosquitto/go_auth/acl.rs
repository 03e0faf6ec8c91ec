//! The rules of the plugin's `files` backend.
//!
//! Its ACL file looks like mosquitto's, but the lines before the first `user` apply to all users, and every denial precedes
//! every permission. Start at [`Rules::read`].

use std::collections::BTreeMap;
use std::path::Path;

use zwerm_access::{Action, Effect, Subject};
use zwerm_credentials::Credential;

use crate::draft::Draft;
use crate::mosquitto::acl::check_user;
use crate::mosquitto::closure::{Conditional, append, expressible, multi_level_denials, unconditional};
use crate::mosquitto::settings::Settings;
use crate::mosquitto::text::read;
use crate::mosquitto::version::Version;
use crate::report::{ImportError, Location, Report, Severity};
use crate::rules::{AclItem, ClientMatch, Name, Substitution, topic};

/// The part of the plugin's permissions that becomes roles.
#[derive(Debug, Clone, Default)]
pub(in crate::mosquitto) struct Rules {
    /// The denials for all users.
    denials: Vec<Conditional>,
    /// The rules of each user, with the denials first.
    users: BTreeMap<String, Vec<AclItem>>,
    /// The permissions of all users.
    permissions: Vec<AclItem>,
}

fn everything(effect: Effect, location: &Location) -> AclItem {
    AclItem { location: location.clone(), effect, action: Action::All, subject: Subject::Everything }
}

fn starts_with(item: &AclItem, characters: &[char]) -> bool {
    matches!(&item.subject, Subject::Topic(topic) if topic.starts_with(characters))
}

impl Rules {
    /// Starts with the names to which mosquitto denies everything before it asks the plugin.
    pub(super) fn new(settings: &Settings) -> Self {
        let patterns: &[&str] = match settings.broker.flag("auth_plugin_deny_special_chars") {
            Some(false) => &[],
            _ if settings.version == Some(Version::V2_1) => &["*+*", "*#*", "*/*"],
            _ => &["*+*", "*#*"],
        };
        let clients = patterns.iter().flat_map(|pattern| {
            let name = Some(Name::Like((*pattern).to_owned()));
            [
                ClientMatch { user: name.clone(), ..ClientMatch::default() },
                ClientMatch { client_id: name, ..ClientMatch::default() },
            ]
        });
        let denials =
            clients.map(|clients| (everything(Effect::Deny, &settings.main_file()), clients)).collect();
        Self { denials, ..Self::default() }
    }

    pub(super) fn allow_all(&mut self, location: &Location) {
        self.permissions.push(everything(Effect::Allow, location));
    }

    /// Adds an ACL file. If the backend has a password file, only the users in it get their permissions.
    ///
    /// # Errors
    /// Fails on the first line that the plugin also rejects.
    pub(super) fn read(
        &mut self,
        file: &Path,
        known: Option<&BTreeMap<String, Credential>>,
        report: &mut Report,
    ) -> Result<(), ImportError> {
        let entries = entries(file, report)?;
        // The plugin's wildcards match topics that begin with `$`, and those of a rule do not.
        let may_deny_system_topics = entries
            .iter()
            .any(|(_, item)| item.effect == Effect::Deny && starts_with(item, &['#', '+', '%']));
        for (user, item) in entries {
            match (user, item.effect) {
                (_, Effect::Allow) if may_deny_system_topics && starts_with(&item, &['$']) => {
                    let explanation = "This permission is not imported, because a denial that begins with a wildcard may override it.";
                    report.note(Severity::Attention, &item.location, "", explanation);
                }
                (Some(user), Effect::Allow) if known.is_some_and(|known| !known.contains_key(&user)) => {
                    let explanation = "This permission is not imported, because the password file has no valid entry for its user.";
                    report.note(Severity::Attention, &item.location, format!("user {user}"), explanation);
                }
                (Some(user), Effect::Allow) => self.users.entry(user).or_default().push(item),
                (Some(user), Effect::Deny) => self.users.entry(user).or_default().insert(0, item),
                (None, Effect::Allow) => self.permissions.push(item),
                (None, Effect::Deny) => {
                    self.denials.extend(multi_level_denials([&item]));
                    self.denials.extend(unconditional([item]));
                }
            }
        }
        Ok(())
    }

    pub(in crate::mosquitto) fn has_permissions(&self) -> bool {
        self.users.values().flatten().chain(&self.permissions).any(|item| item.effect == Effect::Allow)
    }

    /// Adds the rules for these clients. Only names with a password become users of the cluster, because zwerm asks no
    /// backend for the password of such a user.
    pub(in crate::mosquitto) fn add_to(
        &self,
        draft: &mut Draft,
        clients: &ClientMatch,
        passwords: &BTreeMap<String, Credential>,
    ) {
        if !self.has_permissions() {
            return;
        }
        let mut common = self.denials.clone();
        for (name, items) in &self.users {
            if passwords.contains_key(name) {
                let rules = [self.denials.clone(), unconditional(items.clone())].concat();
                append(draft.role_of_user(name), &rules, clients);
            } else {
                let user = ClientMatch { user: Some(Name::Exactly(name.clone())), ..ClientMatch::default() };
                common.extend(items.iter().map(|item| (item.clone(), user.clone())));
            }
        }
        common.extend(unconditional(self.permissions.clone()));
        append(draft.everyone.get_or_insert_default(), &common, clients);
    }
}

/// Returns the entries of a file, each with its user unless it applies to all.
fn entries(file: &Path, report: &mut Report) -> Result<Vec<(Option<String>, AclItem)>, ImportError> {
    let mut entries = Vec::new();
    let mut user = None;
    let mut is_user_valid = true;
    for line in read(file)? {
        let text = line.text.trim();
        let invalid = || {
            line.location.error(
                "invalid line: expected `user NAME`, `topic [ACCESS] TOPIC` or `pattern [ACCESS] TOPIC`",
            )
        };
        let (owner, rest) = match text.split_once(char::is_whitespace) {
            _ if text.is_empty() || text.starts_with('#') => continue,
            Some(("user", name)) => {
                user = Some(name.trim().to_owned());
                is_user_valid = check_user(&line, report);
                continue;
            }
            // No message has such a topic.
            _ if !line.is_utf8 => continue,
            Some(("topic", _)) if !is_user_valid => continue,
            Some(("topic", rest)) => (user.clone(), rest.trim()),
            Some(("pattern", rest)) => (None, rest.trim()),
            _ => return Err(invalid()),
        };
        let (access, filter) = rest.split_once(char::is_whitespace).unwrap_or(("readwrite", rest));
        let (effect, action) = match access {
            "read" => (Effect::Allow, Action::Subscribe),
            "write" => (Effect::Allow, Action::Publish),
            "readwrite" => (Effect::Allow, Action::All),
            "deny" => (Effect::Deny, Action::All),
            // It delivers nothing without `read`, which also allows the subscription.
            "subscribe" => continue,
            _ => return Err(invalid()),
        };
        let substitution = if owner.is_none() { Substitution::Parts } else { Substitution::Nothing };
        // The plugin ignores the levels after a `#`.
        let filter = filter.trim().split_inclusive("#/").next().unwrap_or_default().replace("#/", "#");
        let item = AclItem {
            location: line.location.clone(),
            effect,
            action,
            subject: Subject::Topic(topic(&filter, substitution)),
        };
        entries.extend(expressible(item, text, report).map(|item| (owner, item)));
    }
    Ok(entries)
}
