//! Applies requested changes to a copy of the policy. It performs no I/O.
//!
//! New users and rules are serialized to TOML and parsed again, so that a single parser validates everything. The
//! policy itself decides which parts are read-only. Start at [`planned`].

use std::collections::BTreeSet;
use std::sync::Arc;

use zwerm_access::{ANONYMOUS, EVERYONE, File, NamePattern, ParsedPolicy, Policy, PolicyError, Role, User};
use zwerm_admin::ControlError;
use zwerm_api_types::{LimitValue, NewRule, PolicyChange, PolicyTexts, RoleChange, RuleNumber, UserChange};

use super::{bans, show};

/// Returns the policy that results from applying `changes` in order, and adds to `warnings`.
///
/// # Errors
/// Fails if a change is invalid or refers to something that does not exist.
pub(super) fn planned(
    policy: &Policy,
    changes: &[PolicyChange],
    now_ms: u64,
    warnings: &mut Vec<String>,
) -> Result<Policy, ControlError> {
    let mut policy = policy.clone();
    for change in changes {
        policy = match change {
            PolicyChange::AddUser(new) => add_user(&policy, new)?,
            PolicyChange::ChangeUser(change) => change_user(&policy, change)?,
            PolicyChange::RemoveUser(named) => {
                require_found(policy.users.remove(named.name.as_str()), "user", &named.name)?;
                policy
            }
            PolicyChange::AddRule(new) => add_rule(&policy, new)?,
            PolicyChange::DropRule(dropped) => drop_rule(&policy, dropped)?,
            PolicyChange::SetRole(change) => set_role(&policy, change)?,
            PolicyChange::RemoveRole(named) => remove_role(policy, &named.name)?,
            PolicyChange::AddBan(new) => bans::ban(policy, new, now_ms)?,
            PolicyChange::RemoveBan(on) => bans::unban(policy, on)?,
            PolicyChange::Apply(texts) => apply(&policy, texts, warnings)?,
        };
    }
    Ok(policy)
}

fn refused<T>(reason: String) -> Result<T, ControlError> {
    Err(ControlError::Refused(reason))
}

fn require_found<T>(found: Option<T>, what: &str, name: &str) -> Result<T, ControlError> {
    found.ok_or_else(|| ControlError::Refused(format!("there is no {what} {name:?}")))
}

fn add_user(policy: &Policy, new: &UserChange) -> Result<Policy, ControlError> {
    if policy.users.contains_key(new.name.as_str()) {
        return refused(format!("user {:?} already exists; change the user, or remove it first", new.name));
    }
    put_user(policy, User::default(), new)
}

fn change_user(policy: &Policy, change: &UserChange) -> Result<Policy, ControlError> {
    let user = require_found(policy.users.get(change.name.as_str()), "user", &change.name)?;
    put_user(policy, User::clone(user), change)
}

fn put_user(policy: &Policy, mut user: User, change: &UserChange) -> Result<Policy, ControlError> {
    // `PasswordHasher` has already replaced a password with credentials.
    let UserChange { name, credentials, password: _, roles, client_ids, disabled } = change;
    if let Some(credentials) = credentials {
        user.credentials.clone_from(&credentials.0);
    }
    if let Some(roles) = roles {
        user.roles.clone_from(roles);
    }
    if let Some(ids) = client_ids {
        user.client_ids = ids.iter().map(|id| NamePattern::new(id)).collect();
    }
    user.disabled = disabled.unwrap_or(user.disabled);
    let users = [(Arc::from(name.as_str()), Arc::new(user))].into_iter().collect();
    merge(policy, &Policy { settings: policy.settings, users, ..empty_policy() })
}

fn add_rule(policy: &Policy, new: &NewRule) -> Result<Policy, ControlError> {
    let NewRule { role: name, rule, first } = new;
    let rule = show::rule(rule).map_err(|error| ControlError::Invalid(format!("invalid rule: {error}")))?;
    let mut role = policy.roles.get(name.as_str()).map(|role| Role::clone(role)).unwrap_or_default();
    role.rules.insert(if *first { 0 } else { role.rules.len() }, Arc::new(rule));
    put_role(policy, name, role)
}

fn drop_rule(policy: &Policy, dropped: &RuleNumber) -> Result<Policy, ControlError> {
    let RuleNumber { role: name, number } = dropped;
    let mut role = Role::clone(require_found(policy.roles.get(name.as_str()), "role", name)?);
    if !(1..=role.rules.len()).contains(number) {
        return refused(format!("role {name} has no rule {number}; it has {}", role.rules.len()));
    }
    role.rules.remove(number - 1);
    put_role(policy, name, role)
}

fn set_role(policy: &Policy, change: &RoleChange) -> Result<Policy, ControlError> {
    let RoleChange { name, mount_point, limits } = change;
    let mut role = policy.roles.get(name.as_str()).map(|role| Role::clone(role)).unwrap_or_default();
    if let Some(text) = mount_point {
        role.set_mount_point(text).map_err(|error| ControlError::Invalid(format!("{text:?}: {error}")))?;
    }
    for (limit, value) in limits {
        let set = match value {
            LimitValue::Number(number) => role.limits.set(limit, &number.to_string()),
            LimitValue::Text(text) => role.limits.set(limit, text),
        };
        set.map_err(ControlError::Invalid)?;
    }
    put_role(policy, name, role)
}

fn put_role(policy: &Policy, name: &str, role: Role) -> Result<Policy, ControlError> {
    let roles = [(Arc::from(name), Arc::new(role))].into_iter().collect();
    merge(policy, &Policy { settings: policy.settings, roles, ..empty_policy() })
}

fn remove_role(mut policy: Policy, name: &str) -> Result<Policy, ControlError> {
    require_found(policy.roles.remove(name), "role", name)?;
    let members = policy.users.iter().filter(|(_, user)| user.roles.iter().any(|own| own == name));
    let members: Vec<&str> = members.map(|(user, _)| &**user).collect();
    match members.as_slice() {
        [] => Ok(policy),
        [first, ..] => refused(format!(
            "{} user{} role {name} (for example {first:?}); assign other roles first",
            members.len(),
            if members.len() == 1 { " has" } else { "s have" },
        )),
    }
}

fn empty_policy() -> Policy {
    Policy { roles: Default::default(), ..Policy::default() }
}

/// Merges `part` into `policy`, replacing entries with the same names.
fn merge(policy: &Policy, part: &Policy) -> Result<Policy, ControlError> {
    let text = part.to_toml();
    let read = Policy::read(&[File { name: "", text: &text }], policy);
    // The text was generated, so a position in it would not help the user.
    let to_error = |PolicyError { location, reason, .. }: PolicyError| {
        let location = location.trim_start_matches(", ");
        ControlError::Invalid(if location.is_empty() { reason } else { format!("{location}: {reason}") })
    };
    Ok(read.map_err(to_error)?.policy)
}

fn apply(policy: &Policy, texts: &PolicyTexts, warnings: &mut Vec<String>) -> Result<Policy, ControlError> {
    let files: Vec<_> =
        texts.files.iter().map(|file| File { name: &file.name, text: &file.text.0 }).collect();
    let read = Policy::read(&files, policy).map_err(|error| ControlError::Invalid(error.to_string()))?;
    let ParsedPolicy { policy: mut new, roles, users } = read;
    for document in files.iter().filter_map(|file| file.text.parse::<toml::Table>().ok()) {
        keep_credentials(policy, &mut new, &document);
        warnings.extend(keep_role_settings(policy, &mut new, &document));
    }
    if texts.prune {
        new = prune(new, &roles, &users);
    }
    Ok(new)
}

/// Returns the roles or the users of a file, as they are written.
fn definitions<'a>(
    document: &'a toml::Table,
    kind: &str,
) -> impl Iterator<Item = (&'a str, &'a toml::Value)> {
    let tables = document.get(kind).and_then(toml::Value::as_table);
    tables.into_iter().flatten().map(|(name, table)| (name.as_str(), table))
}

/// Keeps the credentials that a file omits, so that the output of `policy show`, which has none, can be applied again.
fn keep_credentials(old: &Policy, new: &mut Policy, document: &toml::Table) {
    for (name, _) in definitions(document, "user").filter(|(_, user)| user.get("credentials").is_none()) {
        if let (Some(user), Some(old)) = (new.users.get_mut(name), old.users.get(name)) {
            Arc::make_mut(user).credentials.clone_from(&old.credentials);
        }
    }
}

/// Keeps the mount points and limits that a file omits, because dropping them by accident would unconfine tenants.
/// Returns a warning for each.
fn keep_role_settings(old: &Policy, new: &mut Policy, document: &toml::Table) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, written) in definitions(document, "role") {
        let (Some(role), Some(old)) = (new.roles.get_mut(name), old.roles.get(name)) else { continue };
        if written.get("mount_point").is_none() && old.mount_point.is_some() {
            Arc::make_mut(role).mount_point.clone_from(&old.mount_point);
            warnings.push(format!(
                "role {name} keeps its mount point; to remove it, write mount_point = \"none\""
            ));
        }
        if written.get("limits").is_none() && !old.limits.is_empty() {
            Arc::make_mut(role).limits = old.limits;
            warnings.push(format!("role {name} keeps its limits; to remove them, write limits = {{}}"));
        }
    }
    warnings
}

/// Removes the roles and users that are not in `roles` and `users`. Built-in roles and entries managed by the policy
/// file are kept.
fn prune(policy: Policy, roles: &BTreeSet<Arc<str>>, users: &BTreeSet<String>) -> Policy {
    let keep = |name: &str, role: &Role| {
        roles.contains(name) || role.from_file || [EVERYONE, ANONYMOUS].contains(&name)
    };
    Policy {
        settings: policy.settings,
        roles: policy.roles.into_iter().filter(|(name, role)| keep(name, role)).collect(),
        users: policy
            .users
            .into_iter()
            .filter(|(name, user)| users.contains(&**name) || user.from_file)
            .collect(),
        bans: policy.bans,
    }
}
