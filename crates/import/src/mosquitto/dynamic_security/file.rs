//! Parses `dynamic-security.json` as leniently as the plugin does: keys are case-insensitive, a value of the wrong type counts
//! as missing, and an entry without a name is skipped.

use std::cmp::Reverse;
use std::path::Path;

use serde_json::Value;

use super::super::text::read;
use crate::report::{ImportError, Location};

/// The contents of the file.
#[derive(Debug, Default)]
pub(super) struct File {
    pub(super) defaults: Defaults,
    pub(super) clients: Vec<Client>,
    pub(super) groups: Vec<Group>,
    pub(super) anonymous_group: Option<String>,
    pub(super) roles: Vec<Role>,
    /// Whether it has fields that only mosquitto 2.1 writes.
    pub(super) is_from_2_1: bool,
}

/// `defaultACLAccess`: what is allowed if no ACL entry matches.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Defaults {
    pub(super) send: bool,
    pub(super) receive: bool,
    pub(super) subscribe: bool,
    pub(super) unsubscribe: bool,
}

#[derive(Debug)]
pub(super) struct Client {
    pub(super) name: String,
    pub(super) client_id: Option<String>,
    pub(super) disabled: bool,
    /// Role names, in evaluation order.
    pub(super) roles: Vec<String>,
    /// The password hash, in the format of a password file.
    pub(super) hash: Option<String>,
}

#[derive(Debug)]
pub(super) struct Group {
    pub(super) name: String,
    /// Role names, in evaluation order.
    pub(super) roles: Vec<String>,
    /// User names, each with the priority that the group has for that user.
    pub(super) members: Vec<(String, i64)>,
}

#[derive(Debug)]
pub(super) struct Role {
    pub(super) name: String,
    /// The entries, in evaluation order.
    pub(super) acls: Vec<Acl>,
    pub(super) allows_wildcards: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Acl {
    pub(super) kind: String,
    pub(super) topic: String,
    pub(super) allow: bool,
    pub(super) priority: i64,
}

impl Acl {
    pub(super) fn is(&self, kind: &str) -> bool {
        self.kind.eq_ignore_ascii_case(kind)
    }
}

impl File {
    /// Reads the file.
    ///
    /// # Errors
    /// Fails if it cannot be read or is not a JSON object.
    pub(super) fn read(file: &Path) -> Result<Self, ImportError> {
        let lines = read(file)?.into_iter().map(|line| line.require_utf8().map(|()| line.text));
        let lines = lines.collect::<Result<Vec<_>, _>>()?;
        // The plugin ignores whatever follows the first value.
        let first = serde_json::Deserializer::from_str(&lines.join("\n")).into_iter::<Value>().next();
        let root =
            first.ok_or_else(|| Location::from_file(file).error("is empty; restore it from a backup"))?;
        let root = root.map_err(|error| {
            Location { line: error.line(), ..Location::from_file(file) }
                .error(format!("is not valid JSON: {error}"))
        })?;
        if !root.is_object() {
            return Err(Location::from_file(file)
                .error("is not a JSON object, as the dynamic security plugin expects"));
        }
        let default = |key| field(&root, "defaultACLAccess").and_then(|all| flag(all, key)) == Some(true);
        let has = |entries, key| list(&root, entries).any(|entry| field(entry, key).is_some());
        Ok(Self {
            defaults: Defaults {
                send: default("publishClientSend"),
                receive: default("publishClientReceive"),
                subscribe: default("subscribe"),
                unsubscribe: default("unsubscribe"),
            },
            clients: list(&root, "clients").filter_map(client).collect(),
            groups: list(&root, "groups").filter_map(group).collect(),
            anonymous_group: text(&root, "anonymousGroup"),
            roles: list(&root, "roles").filter_map(role).collect(),
            is_from_2_1: has("roles", "allowwildcardsubs") || has("clients", "encoded_password"),
        })
    }
}

fn client(entry: &Value) -> Option<Client> {
    let pbkdf2 = || {
        let rounds = number(entry, "iterations")?;
        Some(format!("$7${rounds}${}${}", text(entry, "salt")?, text(entry, "password")?))
    };
    Some(Client {
        name: text(entry, "username")?,
        client_id: text(entry, "clientid"),
        disabled: flag(entry, "disabled") == Some(true),
        roles: by_priority(references(entry, "roles", "rolename")),
        hash: text(entry, "encoded_password").or_else(pbkdf2),
    })
}

fn group(entry: &Value) -> Option<Group> {
    Some(Group {
        name: text(entry, "groupname")?,
        roles: by_priority(references(entry, "roles", "rolename")),
        members: references(entry, "clients", "username"),
    })
}

fn role(entry: &Value) -> Option<Role> {
    let acl = |entry: &Value| {
        Some(Acl {
            kind: text(entry, "acltype")?,
            topic: text(entry, "topic")?,
            allow: flag(entry, "allow") == Some(true),
            priority: number(entry, "priority").unwrap_or_default(),
        })
    };
    let mut acls: Vec<_> = list(entry, "acls").filter_map(acl).collect();
    acls.sort_by_key(|acl| Reverse(acl.priority));
    let allows_wildcards = flag(entry, "allowwildcardsubs") != Some(false);
    Some(Role { name: text(entry, "rolename")?, acls, allows_wildcards })
}

/// Returns the names in a list with their priorities. Only the first mention of a name counts.
fn references(entry: &Value, key: &str, name_key: &str) -> Vec<(String, i64)> {
    let mut seen = std::collections::BTreeSet::new();
    let reference = |entry| Some((text(entry, name_key)?, number(entry, "priority").unwrap_or(-1)));
    list(entry, key).filter_map(reference).filter(|(name, _)| seen.insert(name.clone())).collect()
}

/// Sorts names as the plugin evaluates them: by descending priority, then by name.
pub(super) fn by_priority(mut references: Vec<(String, i64)>) -> Vec<String> {
    references.sort_by_cached_key(|(name, priority)| (Reverse(*priority), name.clone()));
    references.into_iter().map(|(name, _)| name).collect()
}

fn field<'a>(entry: &'a Value, key: &str) -> Option<&'a Value> {
    entry.as_object()?.iter().find(|(name, _)| name.eq_ignore_ascii_case(key)).map(|(_, value)| value)
}

fn list<'a>(entry: &'a Value, key: &str) -> std::slice::Iter<'a, Value> {
    field(entry, key).and_then(Value::as_array).map_or(&[][..], Vec::as_slice).iter()
}

fn text(entry: &Value, key: &str) -> Option<String> {
    field(entry, key)?.as_str().map(str::to_owned)
}

fn flag(entry: &Value, key: &str) -> Option<bool> {
    field(entry, key)?.as_bool()
}

/// Reads an integer, truncating any fraction.
fn number(entry: &Value, key: &str) -> Option<i64> {
    Some(super::super::text::number(&field(entry, key)?.as_number()?.to_string()))
}
