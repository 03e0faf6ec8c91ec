//! Chooses the roles of the new policy.
//!
//! Each role of the plugin becomes a role of the same name, and the defaults become the role `default-access`. A client keeps its
//! roles if their rules, one after the other, equal the translation of the whole list. Otherwise it gets one combined role.

use std::collections::BTreeMap;

use zwerm_access::{ANONYMOUS, EVERYONE, MAX_ROLES_PER_USER};

use super::super::closure::append;
use super::acls::RoleAcls;
use super::translation::{Rules, Translator};
use crate::draft::{Draft, is_valid_name};
use crate::rules::{ClientMatch, Role};

/// The maximum number of roles that a client keeps. The rest of a user's role limit is left for other listeners and for
/// ACL files.
const MAX_KEPT_ROLES: usize = MAX_ROLES_PER_USER / 2;

/// Adds the roles of one file to a policy.
#[derive(Debug)]
pub(super) struct RoleWriter<'a> {
    translator: Translator<'a>,
    source: &'a BTreeMap<String, RoleAcls>,
    clients: &'a ClientMatch,
    reserves_user_roles: bool,
    defaults: Rules,
    /// The name and rules of the new role for each list of old roles. The empty list stands for the defaults.
    written: BTreeMap<Vec<String>, (String, Rules)>,
    /// The new roles for each list of old roles that a client has.
    assigned: BTreeMap<Vec<String>, Vec<String>>,
}

impl<'a> RoleWriter<'a> {
    pub(super) fn new(
        translator: Translator<'a>,
        source: &'a BTreeMap<String, RoleAcls>,
        clients: &'a ClientMatch,
        reserves_user_roles: bool,
    ) -> Self {
        let defaults = translator.translate(&[]);
        let (written, assigned) = Default::default();
        Self { translator, source, clients, reserves_user_roles, defaults, written, assigned }
    }

    /// Adds every role, including those that no client has.
    pub(super) fn add_all(&mut self, draft: &mut Draft) {
        for name in self.source.keys() {
            self.write(std::slice::from_ref(name), draft);
        }
    }

    pub(super) fn add_anonymous(&self, roles: &[String], draft: &mut Draft) {
        draft.anonymous.append(self.role(&self.translate(roles)));
    }

    /// Writes all rules of a user into the role `user-NAME`, which [`Draft::share_roles`] can merge with those of other users.
    pub(super) fn personal_role(&self, user: &str, roles: &[String], draft: &mut Draft) -> String {
        let name = format!("user-{user}");
        draft.roles.entry(name.clone()).or_default().append(self.role(&self.translate(roles)));
        name
    }

    /// Returns the new roles for a client with these old roles.
    pub(super) fn names_for(&mut self, roles: &[String], draft: &mut Draft) -> Vec<String> {
        if let Some(names) = self.assigned.get(roles) {
            return names.clone();
        }
        let mut names = Vec::new();
        let mut concatenated = Rules::default();
        for (name, rules) in roles.iter().filter_map(|role| self.written.get(std::slice::from_ref(role))) {
            names.push(name.clone());
            concatenated.read.extend_from_slice(&rules.read);
            concatenated.publish.extend_from_slice(&rules.publish);
        }
        if roles.len() > MAX_KEPT_ROLES || concatenated != self.before_defaults(roles) {
            names = vec![self.write(roles, draft)];
        }
        if self.defaults != Rules::default() {
            names.push(self.write(&[], draft));
        }
        self.assigned.insert(roles.to_vec(), names.clone());
        names
    }

    /// Adds the role for a list of old roles unless it exists, and returns its name.
    fn write(&mut self, roles: &[String], draft: &mut Draft) -> String {
        if let Some((name, _)) = self.written.get(roles) {
            return name.clone();
        }
        let (wanted, rules) = match roles {
            [] => ("default-access".to_owned(), self.defaults.clone()),
            roles => (roles.join("+"), self.before_defaults(roles)),
        };
        let name = self.free_name(&wanted, draft);
        draft.roles.insert(name.clone(), self.role(&rules));
        self.written.insert(roles.to_vec(), (name.clone(), rules));
        name
    }

    fn translate(&self, roles: &[String]) -> Rules {
        self.translator.translate(&roles.iter().filter_map(|name| self.source.get(name)).collect::<Vec<_>>())
    }

    /// Returns the translation without the trailing rules that `default-access` provides.
    fn before_defaults(&self, roles: &[String]) -> Rules {
        let Rules { read, publish } = self.translate(roles);
        Rules {
            read: read.strip_suffix(self.defaults.read.as_slice()).unwrap_or(&read).to_vec(),
            publish: publish.strip_suffix(self.defaults.publish.as_slice()).unwrap_or(&publish).to_vec(),
        }
    }

    fn role(&self, rules: &Rules) -> Role {
        let mut role = Role::default();
        append(&mut role, &rules.read, self.clients);
        append(&mut role, &rules.publish, self.clients);
        role
    }

    /// Returns an unused role name. Sharing a name with another role would give its rules to the wrong clients.
    fn free_name(&self, wanted: &str, draft: &Draft) -> String {
        let is_reserved = [EVERYONE, ANONYMOUS].contains(&wanted)
            || self.reserves_user_roles && (wanted.starts_with("user-") || wanted.starts_with("users-"));
        let base = match wanted {
            // Leave room for a prefix and a number.
            _ if !is_valid_name(&format!("role-{wanted}-0000")) || wanted.is_empty() => "role".to_owned(),
            _ if is_reserved => format!("role-{wanted}"),
            _ => wanted.to_owned(),
        };
        let mut name = base.clone();
        let mut number = 1;
        while draft.roles.contains_key(&name) {
            number += 1;
            name = format!("{base}-{number}");
        }
        name
    }
}
