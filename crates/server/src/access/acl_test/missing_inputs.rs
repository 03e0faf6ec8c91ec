//! Rewrites a policy for the best or the worst case of the inputs that an ACL test omits.

use std::sync::Arc;

use serde_json::Value;
use zwerm_access::{Client, Policy, Role, Rule};
use zwerm_api_types::{AclTestRequest, RuleObject};

use crate::access::show;

/// Returns the roles that apply to the client.
fn roles<'a>(
    policy: &'a Policy,
    request: &'a AclTestRequest,
) -> impl Iterator<Item = (&'a Arc<str>, &'a Arc<Role>)> {
    policy.roles_of(&Client { user: request.user.as_deref(), ..Client::default() })
}

const CLIENT_ID: &str = "client_id";

/// The inputs that the rules depend on but the request omits, as rule keys. `client_id` also covers `%c`.
pub(super) struct MissingInputs(pub(super) Vec<&'static str>);

impl MissingInputs {
    pub(super) fn new(policy: &Policy, request: &AclTestRequest) -> Self {
        let rules = roles(policy, request).flat_map(|(_, role)| &role.rules);
        let rules: Vec<RuleObject> = rules.map(|rule| show::object(rule)).collect();
        let depends_on = |key: &str| {
            let in_topics =
                |rule: &RuleObject| key == CLIENT_ID && topics(rule).any(has_client_id_placeholder);
            rules.iter().any(|rule| rule.contains_key(key) || in_topics(rule))
        };
        let missing = [
            ("from", request.from.is_none()),
            ("listener", request.listener.is_none()),
            (CLIENT_ID, request.client_id.is_none()),
        ];
        Self(missing.into_iter().filter(|(key, is)| *is && depends_on(key)).map(|(key, _)| key).collect())
    }

    /// Rewrites the policy so that the inputs in `favored` take the best case for the client, and the other missing
    /// inputs the worst case.
    pub(super) fn assume(&self, policy: &Policy, request: &AclTestRequest, favored: &[&str]) -> Policy {
        // Restricting a rule to a different user disables it for this client without renumbering the rules.
        let other = if request.user.as_deref() == Some("-") { "--" } else { "-" };
        let taken = |rule: &Arc<Rule>| {
            let mut object = show::object(rule);
            let allows = object.contains_key("allow");
            let (matching, failing): (Vec<_>, Vec<_>) =
                self.0.iter().copied().partition(|key| favored.contains(key) == allows);
            widen(&mut object, &matching);
            if !narrow(&mut object, &failing) {
                object.insert("user".to_owned(), other.into());
            }
            show::rule(&object).map_or_else(|_| Arc::clone(rule), Arc::new)
        };
        let roles = roles(policy, request).map(|(name, role)| {
            let rules = role.rules.iter().map(taken).collect();
            (Arc::clone(name), Arc::new(Role { rules, ..Role::clone(role) }))
        });
        Policy { roles: roles.collect(), ..policy.clone() }
    }
}

/// Changes a rule so that it matches wherever it could match for some value of `keys`.
fn widen(rule: &mut RuleObject, keys: &[&str]) {
    for key in keys {
        rule.remove(*key);
    }
    if keys.contains(&CLIENT_ID) {
        set_topics(rule, |topic| {
            let levels =
                topic.split('/').map(|level| if has_client_id_placeholder(level) { "+" } else { level });
            Some(levels.collect::<Vec<_>>().join("/"))
        });
    }
}

/// Changes a rule so that it matches only where it matches for every value of `keys`. Returns `false` if that is
/// nowhere.
fn narrow(rule: &mut RuleObject, keys: &[&str]) -> bool {
    if keys.contains(&CLIENT_ID) {
        set_topics(rule, |topic| (!has_client_id_placeholder(topic)).then(|| topic.to_owned()));
    }
    !keys.iter().any(|key| rule.contains_key(*key)) && rule.get("topics") != Some(&Value::Array(Vec::new()))
}

/// Returns whether the text contains the placeholder `%c`, as opposed to the escaped `%%c`.
fn has_client_id_placeholder(topic: &str) -> bool {
    topic.replace("%%", "").contains("%c")
}

fn topics(rule: &RuleObject) -> impl Iterator<Item = &str> {
    let one = ["topic", "filter"].into_iter().filter_map(|key| rule.get(key)?.as_str());
    let many = rule.get("topics").and_then(Value::as_array).into_iter().flatten();
    one.chain(many.filter_map(Value::as_str))
}

/// Maps the topics of a rule, if it has any, and drops those for which `other` returns `None`.
fn set_topics(rule: &mut RuleObject, other: impl Fn(&str) -> Option<String>) {
    if rule.contains_key("filter") {
        return;
    }
    let now: Vec<Value> = topics(rule).filter_map(|topic| other(topic).map(Value::from)).collect();
    if rule.remove("topic").or_else(|| rule.remove("topics")).is_some() {
        rule.insert("topics".to_owned(), now.into());
    }
}
