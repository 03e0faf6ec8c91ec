//! Imports the users, groups and roles of mosquitto's dynamic security plugin.
//!
//! Start at [`DynamicSecurity::read`]. `translation.rs` explains how the ACL entries become rules.

mod acls;
mod file;
mod overlap;
mod roles;
mod translation;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use zwerm_access::{Action, Effect, MAX_ROLES, Subject};
use zwerm_credentials::Credential;

use self::acls::{Converter, RoleAcls};
use self::file::{Acl, Client, File, by_priority};
use self::roles::RoleWriter;
use self::translation::Translator;
use super::closure::Dialect;
use super::passwords::credential;
use super::paths::MAP_PATH;
use super::version::Version;
use crate::draft::{Draft, is_valid_name};
use crate::report::{ImportError, Location, Report, Severity};
use crate::rules::{AclItem, ClientMatch};

const DUPLICATE: &str = "The file defines this name more than once, and versions of mosquitto disagree about which definition \
     counts. The clients that it affects are denied everything. Remove the duplicate and import again.";

/// One `dynamic-security.json`.
#[derive(Debug)]
pub(super) struct DynamicSecurity {
    location: Location,
    file: File,
    version: Option<Version>,
    roles: BTreeMap<String, RoleAcls>,
    accounts: BTreeMap<String, Account>,
    /// The roles of clients without a user name.
    anonymous: Vec<String>,
}

/// A client of the plugin.
#[derive(Debug)]
struct Account {
    /// Its own roles and then those of its groups, in the order of evaluation.
    roles: Vec<String>,
    credential: Option<Credential>,
    client_id: Option<String>,
    disabled: bool,
}

/// The context in which the plugin's rules apply.
#[derive(Debug)]
pub(super) struct Placement<'a> {
    pub(super) condition: &'a ClientMatch,
    /// Whether an ACL file decides whatever the plugin leaves open.
    pub(super) has_fallback: bool,
    /// Whether the policy has roles whose names begin with `user-` or `users-`.
    pub(super) reserves_user_roles: bool,
}

impl DynamicSecurity {
    /// Reads a file and reports what cannot be imported exactly. A missing file denies everything, as it does in mosquitto.
    ///
    /// # Errors
    /// The file cannot be read or is not JSON.
    pub(super) fn read(path: &Path, mut dialect: Dialect, report: &mut Report) -> Result<Self, ImportError> {
        let location = Location::from_file(path);
        let file = if path.try_exists().is_ok_and(|exists| !exists) {
            let explanation =
                format!("This file was not found, so no users or roles are imported from it. {MAP_PATH}.");
            report.note(Severity::Attention, &location, "", explanation);
            File::default()
        } else {
            File::read(path)?
        };
        dialect.version = dialect.version.or(file.is_from_2_1.then_some(Version::V2_1));
        let denies_shared = subscribe_denials(&file).any(|acl| acl.topic.starts_with(['+', '$']));
        let converter = Converter { location: &location, dialect, denies_shared };
        let mut roles = BTreeMap::new();
        for role in &file.roles {
            if roles.insert(role.name.clone(), converter.convert(role, report)).is_some() {
                report.note(Severity::Attention, &location, format!("role {}", role.name), DUPLICATE);
                roles.insert(role.name.clone(), deny_all(&location));
            }
        }
        let version = dialect.version;
        let mut security =
            Self { location, file, version, roles, accounts: BTreeMap::new(), anonymous: Vec::new() };
        security.resolve_roles(report)?;
        security.report_missing_names(report);
        security.report_differences(report);
        Ok(security)
    }

    /// Determines the roles of each client. References to roles that do not exist are skipped, as mosquitto skips them.
    fn resolve_roles(&mut self, report: &mut Report) -> Result<(), ImportError> {
        let mut groups = BTreeMap::new();
        let mut memberships: BTreeMap<&str, Vec<(String, i64)>> = BTreeMap::new();
        for group in &self.file.groups {
            if groups.insert(group.name.as_str(), &group.roles).is_some() {
                return Err(self
                    .location
                    .error(format!("defines the group {:?} twice; remove one", group.name)));
            }
            for (member, priority) in &group.members {
                memberships.entry(member).or_default().push((group.name.clone(), *priority));
            }
        }
        let roles_of = |own: &[String], group_names: &[String]| {
            let inherited =
                group_names.iter().filter_map(|name| groups.get(name.as_str()).copied()).flatten();
            let mut seen = BTreeSet::new();
            let all = own.iter().chain(inherited);
            all.filter(|name| self.roles.contains_key(*name) && seen.insert(*name))
                .cloned()
                .collect::<Vec<_>>()
        };
        self.anonymous = roles_of(&[], self.file.anonymous_group.as_slice());
        for client in &self.file.clients {
            let group_names = by_priority(memberships.remove(client.name.as_str()).unwrap_or_default());
            let roles = roles_of(&client.roles, &group_names);
            let Some(mut account) = Account::new(client, roles, &self.location, report) else { continue };
            if self.accounts.contains_key(&client.name) {
                report.note(Severity::Attention, &self.location, format!("user {}", client.name), DUPLICATE);
                account.disabled = true;
            }
            self.accounts.insert(client.name.clone(), account);
        }
        Ok(())
    }

    fn report_missing_names(&self, report: &mut Report) {
        let File { clients, groups, anonymous_group, .. } = &self.file;
        let client_roles = clients.iter().flat_map(|client| &client.roles);
        let roles = client_roles.chain(groups.iter().flat_map(|group| &group.roles));
        let roles = roles.filter(|name| !self.roles.contains_key(*name)).map(|name| format!("role {name:?}"));
        let group = anonymous_group.iter().filter(|name| groups.iter().all(|group| group.name != **name));
        for quote in roles.chain(group.map(|name| format!("group {name:?}"))).collect::<BTreeSet<_>>() {
            let explanation = "The file refers to this name but does not define it. The reference is ignored, as in mosquitto.";
            report.note(Severity::Attention, &self.location, quote, explanation);
        }
    }

    fn report_differences(&self, report: &mut Report) {
        let acls = || self.file.roles.iter().flat_map(|role| &role.acls);
        let mut note = |quote: &str, explanation: &str| {
            report.note(Severity::Differs, &self.location, quote, explanation)
        };
        if self.has_many_roles() {
            let explanation = "There are too many roles to keep their names. A user with a unique list of roles gets one role with the \
                         same rules, which it may share with users whose rules differ only in the user name. Roles that nobody \
                         has are left out.";
            note("roles", explanation);
        }
        let denies_unsubscribe =
            |acl: &Acl| !acl.allow && (acl.is("unsubscribeLiteral") || acl.is("unsubscribePattern"));
        if !self.file.defaults.unsubscribe || acls().any(denies_unsubscribe) {
            note("unsubscribe", "Clients can always unsubscribe.");
        }
        if acls().any(|acl| acl.allow && acl.is("subscribeLiteral") && acl.topic.contains(['+', '#'])) {
            note(
                "subscribeLiteral",
                "A client can also subscribe to any part of a filter that it is allowed.",
            );
        }
        let begins_with_plus =
            |acl: &Acl| acl.allow && acl.is("subscribePattern") && acl.topic.starts_with('+');
        if self.version != Some(Version::V2_1) && acls().any(begins_with_plus) {
            let explanation = "In mosquitto 2.0, a leading + also allowed subscriptions to topics that begin with $, such as $SYS. \
                         Allow those by name if clients need them.";
            note("subscribePattern", explanation);
        }
        if subscribe_denials(&self.file).next().is_some() {
            let explanation = "mosquitto delivered the topics of a denied subscription through wider subscriptions. zwerm withholds \
                         them, unless the denial is a subscribeLiteral with wildcards.";
            note("denied subscriptions", explanation);
        }
        if !self.file.defaults.receive || acls().any(|acl| !acl.allow && acl.is("publishClientReceive")) {
            let explanation = "One permission covers both subscribing and receiving, so the imported rules allow the topics that a \
                         client could both subscribe to and receive. A client whose roles depend on each other for this gets \
                         one combined role.";
            note("publishClientReceive", explanation);
        }
    }

    /// Returns the users whose logins the plugin decides. Those without a credential are always rejected.
    pub(super) fn logins(&self) -> impl Iterator<Item = (&String, Option<&Credential>)> {
        let decided =
            self.accounts.iter().filter(|(_, account)| account.disabled || account.credential.is_some());
        decided.map(|(name, account)| (name, account.credential.as_ref()))
    }

    pub(super) fn has_user(&self, user: &str) -> bool {
        self.accounts.contains_key(user)
    }

    /// Returns whether the plugin grants every subscription, whatever it then delivers.
    pub(super) fn grants_all_subscriptions(&self, has_fallback: bool) -> bool {
        (self.file.defaults.subscribe || has_fallback)
            && subscribe_denials(&self.file).next().is_none()
            && self.roles.values().all(|role| !role.forbids_wildcards)
    }

    /// Returns whether some client can have a subscription that delivers only some of its topics.
    pub(super) fn needs_filtering(&self) -> bool {
        let translator = self.translator(false, false);
        let lists: BTreeSet<_> =
            self.accounts.values().map(|account| &account.roles).chain([&self.anonymous]).collect();
        lists.into_iter().any(|names| {
            translator
                .needs_filtering(&names.iter().filter_map(|name| self.roles.get(name)).collect::<Vec<_>>())
        })
    }

    /// Returns whether the roles, together with their combinations, might not fit into a policy. mosquitto 2.0 has no
    /// placeholders, so a fleet needs one role for each device.
    pub(super) fn has_many_roles(&self) -> bool {
        self.roles.len() > MAX_ROLES / 2
    }

    /// Adds the roles and users, without their passwords. [`Draft::filters_wide_subscriptions`] must have its final value.
    pub(super) fn add_to(&self, draft: &mut Draft, placement: &Placement<'_>) {
        let translator = self.translator(placement.has_fallback, draft.filters_wide_subscriptions);
        let mut writer =
            RoleWriter::new(translator, &self.roles, placement.condition, placement.reserves_user_roles);
        let mut holders: BTreeMap<&[String], usize> = BTreeMap::new();
        if self.has_many_roles() {
            self.accounts.values().for_each(|account| *holders.entry(&account.roles).or_default() += 1);
        } else {
            writer.add_all(draft);
        }
        writer.add_anonymous(&self.anonymous, draft);
        for (name, account) in &self.accounts {
            let roles = match holders.get(account.roles.as_slice()) {
                Some(1) => vec![writer.personal_role(name, &account.roles, draft)],
                _ => writer.names_for(&account.roles, draft),
            };
            let user = draft.users.entry(name.clone()).or_default();
            user.roles.extend(roles);
            user.disabled |= account.disabled;
            if let Some(id) = &account.client_id {
                // Two files may bind the user to different client IDs.
                user.disabled |= user.client_ids.iter().any(|other| other != id);
                user.client_ids = vec![id.clone()];
            }
        }
    }

    fn translator(&self, has_fallback: bool, filters_wide_subscriptions: bool) -> Translator<'_> {
        let plus_matches_dollar = self.version != Some(Version::V2_1);
        Translator {
            location: &self.location,
            defaults: self.file.defaults,
            plus_matches_dollar,
            has_fallback,
            filters_wide_subscriptions,
        }
    }
}

impl Account {
    /// Converts a client of the plugin. Returns `None` if its name is not a valid user name.
    fn new(client: &Client, roles: Vec<String>, location: &Location, report: &mut Report) -> Option<Self> {
        let mut note = |explanation: &str| {
            report.note(
                Severity::Attention,
                location,
                format!("user {}", client.name.escape_debug()),
                explanation,
            )
        };
        if !is_valid_name(&client.name) {
            note(
                "A name must be 1 to 256 bytes long and contain no control characters. This user is not imported.",
            );
            return None;
        }
        let mut disabled = client.disabled;
        let credential = match client.hash.as_deref().map(credential) {
            Some(Ok(credential)) => Some(credential),
            Some(Err(reason)) => {
                note(&format!("{reason} The user is disabled."));
                disabled = true;
                None
            }
            None => {
                note("This user has no password in this file.");
                None
            }
        };
        let client_id = client.client_id.clone().filter(|id| is_valid_name(id) && !id.contains('*'));
        if client_id != client.client_id {
            note(
                "Its client ID is empty, too long or contains a *, which is a wildcard in client_ids. The user is disabled.",
            );
            disabled = true;
        }
        Some(Self { roles, credential, client_id, disabled })
    }
}

fn subscribe_denials(file: &File) -> impl Iterator<Item = &Acl> {
    let acls = file.roles.iter().flat_map(|role| &role.acls);
    acls.filter(|acl| !acl.allow && (acl.is("subscribePattern") || acl.is("subscribeLiteral")))
}

fn deny_all(location: &Location) -> RoleAcls {
    let denial = |action| {
        vec![AclItem {
            location: location.clone(),
            effect: Effect::Deny,
            action,
            subject: Subject::Everything,
        }]
    };
    let send = denial(Action::Publish);
    let receive = denial(Action::Subscribe);
    RoleAcls { send, patterns: receive.clone(), receive, ..RoleAcls::default() }
}
