//! Generates mosquitto configurations with random ACL files and dynamic security files.
//!
//! All of them draw on a few names and topic levels, so that entries often overlap.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::setup::{hashed, password_file};

pub(super) const USERS: [&str; 5] = ["a", "b", "c", "d", "e"];
/// Names that mosquitto treats specially in patterns.
pub(super) const UNUSUAL_USERS: [&str; 2] = ["a/b", "a+"];
/// The user who may publish everywhere.
pub(super) const WRITER: &str = "writer";
pub(super) const FILE_PASSWORD: &str = "from the file";
pub(super) const PLUGIN_PASSWORD: &str = "from the plugin";

pub(super) const TOPICS: [&str; 16] = [
    "a", "b", "c", "a/a", "a/b", "a/c", "b/a", "b/b", "a/", "a/a/a", "a/b/a", "a/b/c", "b/a/b", "a/%u",
    "$x/a", "$x/b",
];
pub(super) const FILTERS: [&str; 12] =
    ["#", "+", "+/#", "+/+", "+/a", "a/#", "b/#", "a/+", "a/b/#", "a/+/a", "+/b/#", "$x/#"];
const PATTERNS: [&str; 8] = ["%u", "%u/#", "%c/#", "a/%u", "a/%c/#", "%c/a", "+/%u/#", "%u/%c"];
const ROLES: [&str; 6] = ["r1", "r2", "r3", "r4", "everyone", "user-a"];
const GROUPS: [&str; 3] = ["g1", "g2", "g3"];

/// What protects a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protection {
    Nothing,
    /// An ACL file for names that nothing verifies.
    Acl,
    AclAndPasswords,
    Plugin,
    PluginAndPasswords,
    PluginAclAndPasswords,
}

/// The listeners of the cases, in rotation.
const LAYOUTS: [&[Protection]; 10] = {
    use Protection::{Acl, AclAndPasswords, Nothing, Plugin, PluginAclAndPasswords, PluginAndPasswords};
    [
        &[Plugin],
        &[AclAndPasswords],
        &[Plugin, Nothing],
        &[PluginAclAndPasswords],
        &[Acl],
        &[Plugin],
        &[AclAndPasswords, Plugin],
        &[PluginAndPasswords],
        &[Acl, AclAndPasswords],
        &[AclAndPasswords, Nothing],
    ]
};

/// One generated broker.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) listeners: &'static [Protection],
    /// Names and contents.
    pub(super) files: Vec<(String, String)>,
    /// Some role denies a subscription, which the import applies to wider subscriptions as well.
    pub(super) denies_subscriptions: bool,
}

impl Protection {
    pub(super) fn has_plugin(self) -> bool {
        matches!(self, Self::Plugin | Self::PluginAndPasswords | Self::PluginAclAndPasswords)
    }
}

pub(super) fn case(seed: usize) -> Case {
    let mut random = Random(StdRng::seed_from_u64(seed as u64));
    let listeners = LAYOUTS[seed % LAYOUTS.len()];
    let denies_subscriptions = random.chance(50);
    let mut conf = format!("per_listener_settings {}\n", listeners.len() > 1);
    let mut files = Vec::new();
    for (index, protection) in listeners.iter().enumerate() {
        let is_open = matches!(protection, Protection::Nothing | Protection::Acl) || random.chance(70);
        conf.push_str(&format!("listener @PORT{index} 127.0.0.1\nallow_anonymous {is_open}\n"));
        let mut add = |directive: &str, name: &str, text| {
            conf.push_str(&format!("{directive} @DIR/{name}-{index}\n"));
            files.push((format!("{name}-{index}"), text));
        };
        if protection.has_plugin() {
            add(
                "plugin @DYNSEC\nplugin_opt_config_file",
                "dynsec",
                random.dynamic_security(denies_subscriptions),
            );
        }
        if matches!(
            protection,
            Protection::Acl | Protection::AclAndPasswords | Protection::PluginAclAndPasswords
        ) {
            add("acl_file", "acl", random.acl_file());
        }
        if !matches!(protection, Protection::Nothing | Protection::Acl | Protection::Plugin) {
            let mut names: Vec<_> = USERS.into_iter().filter(|_| random.chance(80)).collect();
            names.extend(UNUSUAL_USERS.into_iter().chain([WRITER]));
            add("password_file", "passwd", password_file(&names, FILE_PASSWORD));
        }
    }
    files.push(("mosquitto.conf".to_owned(), conf));
    Case { listeners, files, denies_subscriptions }
}

struct Random(StdRng);

impl Random {
    fn chance(&mut self, percent: u32) -> bool {
        self.0.random_range(0..100) < percent
    }

    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices[self.0.random_range(0..choices.len())]
    }

    fn some<T>(&mut self, max_len: usize, mut make: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.0.random_range(0..=max_len)).map(|_| make(self)).collect()
    }

    fn filter(&mut self) -> &'static str {
        if self.chance(70) { self.pick(&FILTERS) } else { self.pick(&TOPICS) }
    }

    fn acl_file(&mut self) -> String {
        let access =
            |random: &mut Self| random.pick(&["", "read ", "read ", "write ", "readwrite ", "deny "]);
        let topics = |random: &mut Self| {
            random.some(4, |random| format!("topic {}{}\n", access(random), random.filter())).concat()
        };
        let mut text = topics(self);
        for _ in 0..6 {
            let names = [&USERS[..], &UNUSUAL_USERS].concat();
            text.push_str(&format!("user {}\n{}", self.pick(&names), topics(self)));
            if self.chance(70) {
                let pattern = if self.chance(60) { self.pick(&PATTERNS) } else { self.filter() };
                text.push_str(&format!("pattern {}{pattern}\n", access(self)));
            }
        }
        text + &format!("user {WRITER}\ntopic write #\ntopic write $x/#\n")
    }

    fn dynamic_security(&mut self, denies_subscriptions: bool) -> String {
        let (salt, hash) = hashed(PLUGIN_PASSWORD);
        let client = |name: &str, roles: Value| json!({ "username": name, "roles": roles, "salt": salt, "password": hash, "iterations": 101 });
        let mut clients = vec![client(WRITER, json!([{ "rolename": WRITER }]))];
        for name in USERS {
            let mut client = client(name, self.role_references());
            match self.0.random_range(0..12) {
                0 => client["disabled"] = json!(true),
                1 => client["clientid"] = json!(self.pick(&USERS)),
                2 => client["password"] = Value::Null,
                3 => continue,
                _ => {}
            }
            clients.push(client);
        }
        let send = ["#", "$x/#"]
            .map(|topic| json!({ "acltype": "publishClientSend", "topic": topic, "allow": true }));
        let mut roles = vec![json!({ "rolename": WRITER, "acls": send })];
        for name in ROLES {
            let mut acls = self.some(9, |random| random.acl(denies_subscriptions));
            // The plugin's commands refuse a second entry of the same type for a topic.
            let mut seen = BTreeSet::new();
            acls.retain(|acl| seen.insert((acl["acltype"].to_string(), acl["topic"].to_string())));
            roles.push(json!({ "rolename": name, "acls": acls }));
        }
        let groups = GROUPS.map(|name| {
            let members = self.some(3, |random| random.reference("username", &USERS));
            json!({ "groupname": name, "roles": self.role_references(), "clients": members })
        });
        let defaults = json!({
            "publishClientSend": self.chance(30),
            "publishClientReceive": self.chance(40),
            "subscribe": self.chance(40),
            "unsubscribe": true,
        });
        let anonymous = self.pick(&["g1", "g2", "missing"]);
        json!({ "defaultACLAccess": defaults, "clients": clients, "groups": groups, "roles": roles, "anonymousGroup": anonymous })
            .to_string()
    }

    fn role_references(&mut self) -> Value {
        let names = [&ROLES[..], &["missing"]].concat();
        json!(self.some(3, |random| random.reference("rolename", &names)))
    }

    fn reference(&mut self, key: &str, names: &[&'static str]) -> Value {
        let mut reference = json!({ key: self.pick(names) });
        if self.chance(60) {
            reference["priority"] = json!(self.0.random_range(-1..3));
        }
        reference
    }

    fn acl(&mut self, denies_subscriptions: bool) -> Value {
        let send = "publishClientSend";
        let receive = "publishClientReceive";
        let pattern = "subscribePattern";
        let kind = self.pick(&[send, send, receive, receive, receive, pattern, pattern, "subscribeLiteral"]);
        let allow = self.chance(70) || kind.starts_with("subscribe") && !denies_subscriptions;
        json!({ "acltype": kind, "topic": self.filter(), "priority": self.0.random_range(0..3), "allow": allow })
    }
}
