//! ACL tests: decides whether a client may perform an operation, possibly from incomplete information.
//!
//! Missing inputs (address, listener, client ID) are evaluated twice, first in the worst case for the client and then
//! in the best case. The result is definite only if both agree. Start at [`answer`].

use std::sync::Arc;

use serde_json::Value;
use zwerm_access::{
    ANONYMOUS, AclCompiler, Client, EVERYONE, Explanation, Policy, Role, Rule, Verdict as Judged,
};
use zwerm_admin::ControlError;
use zwerm_api_types::{AclTestAction, AclTestRequest, AclTestResponse, RuleObject, Verdict};
use zwerm_broker::reserved;
use zwerm_wire::{TopicFilter, TopicName};

use super::show;

/// Evaluates an ACL test against a policy.
///
/// # Errors
/// Fails if the topic name or filter is invalid.
pub(super) fn answer(
    policy: &Arc<Policy>,
    request: &AclTestRequest,
) -> Result<AclTestResponse, ControlError> {
    let topic = Topic::new(request)?;
    let reserved = match &topic {
        Topic::Publish(topic, _) => reserved(request.client_id.as_deref().unwrap_or_default(), topic),
        Topic::Subscribe(_) => None,
    };
    if let Some(reason) = reserved.map(str::to_owned).or_else(|| connect_rejection(policy, request)) {
        return Ok(AclTestResponse {
            verdict: Verdict::Refused,
            role: None,
            rule: None,
            reason,
            notes: Vec::new(),
        });
    }
    let notes = notes(policy, request);
    let unmodified = topic.evaluate(Arc::clone(policy), request);
    let missing = MissingInputs::new(policy, request);
    if missing.0.is_empty() {
        return Ok(to_answer(unmodified, notes));
    }
    let taken = |favored: &[&str]| {
        let policy = Arc::new(missing.assume(policy, request, favored));
        topic.evaluate(policy, request)
    };
    let worst = taken(&[]);
    let best = taken(&missing.0);
    if worst.verdict != best.verdict {
        let others = |key: &str| missing.0.iter().copied().filter(|other| *other != key).collect::<Vec<_>>();
        let matters = |key: &&&str| {
            taken(&[**key]).verdict != worst.verdict || taken(&others(key)).verdict != best.verdict
        };
        let keys: Vec<&str> = missing.0.iter().filter(matters).copied().collect();
        let reason = format!("depends on unspecified inputs: {}", keys.join(", "));
        return Ok(AclTestResponse { verdict: Verdict::Depends, role: None, rule: None, reason, notes });
    }
    // Prefer the explanation from the unmodified rules, because it quotes them as the user wrote them.
    Ok(to_answer(if unmodified.verdict == worst.verdict { unmodified } else { worst }, notes))
}

/// The operation to test. The `bool` is the retain flag.
enum Topic {
    Publish(TopicName, bool),
    Subscribe(TopicFilter),
}

impl Topic {
    fn new(request: &AclTestRequest) -> Result<Self, ControlError> {
        let AclTestRequest { action, topic, retain, .. } = request;
        let invalid = |error| ControlError::Invalid(format!("{topic:?}: {error}"));
        Ok(match action {
            AclTestAction::Publish => {
                Self::Publish(TopicName::new(topic.as_str()).map_err(invalid)?, *retain)
            }
            AclTestAction::Subscribe => Self::Subscribe(TopicFilter::new(topic.as_str()).map_err(invalid)?),
        })
    }

    fn evaluate(&self, policy: Arc<Policy>, request: &AclTestRequest) -> Explanation {
        let client = Client {
            user: request.user.as_deref(),
            client_id: request.client_id.as_deref().unwrap_or_default(),
            address: request.from,
            listener: request.listener.as_deref(),
            ..Client::default()
        };
        let permit = AclCompiler::new(policy).compile(&client);
        match self {
            Self::Publish(topic, retain) => permit.explain_publish(topic, *retain),
            Self::Subscribe(filter) => permit.explain_subscription(filter),
        }
    }
}

fn to_answer(explanation: Explanation, notes: Vec<String>) -> AclTestResponse {
    let Explanation { verdict, role, rule, reason } = explanation;
    let verdict = match verdict {
        Judged::Allowed => Verdict::Allowed,
        Judged::Filtered => Verdict::Filtered,
        Judged::Denied => Verdict::Refused,
    };
    AclTestResponse { verdict, role, rule, reason, notes }
}

/// Returns why the client cannot connect at all, regardless of the rules. The policy must not contain expired bans.
fn connect_rejection(policy: &Policy, request: &AclTestRequest) -> Option<String> {
    let AclTestRequest { client_id, user, from, .. } = request;
    if let Some((banned, _)) =
        policy.find_ban(client_id.as_deref().unwrap_or_default(), user.as_deref(), *from, 0)
    {
        return Some(format!("{banned} is banned"));
    }
    let name = request.user.as_deref()?;
    let user = policy.users.get(name)?;
    if user.disabled {
        return Some(format!("user {name} is disabled"));
    }
    let id = request.client_id.as_deref()?;
    (!user.allows_client_id(id)).then(|| format!("user {name} may not connect with the client ID {id:?}"))
}

fn notes(policy: &Policy, request: &AclTestRequest) -> Vec<String> {
    let unknown = request.user.as_deref().filter(|name| !policy.users.contains_key(*name));
    let note = |name| {
        format!(
            "the cluster has no user {name:?}: a client that still logs in with that name has only the role {EVERYONE}"
        )
    };
    unknown.map(note).into_iter().collect()
}

/// Returns the roles that apply to the client.
fn roles<'a>(
    policy: &'a Policy,
    request: &'a AclTestRequest,
) -> impl Iterator<Item = (&'a Arc<str>, &'a Arc<Role>)> {
    let own = match &request.user {
        Some(name) => policy.users.get(name.as_str()).map_or(&[][..], |user| &user.roles),
        None => &[],
    };
    let anonymous = request.user.is_none().then_some(ANONYMOUS);
    let names = own.iter().map(String::as_str).chain(anonymous).chain([EVERYONE]);
    names.filter_map(|name| policy.roles.get_key_value(name))
}

const CLIENT_ID: &str = "client_id";

/// The inputs that the rules depend on but the request omits, as rule keys. `client_id` also covers `%c`.
struct MissingInputs(Vec<&'static str>);

impl MissingInputs {
    fn new(policy: &Policy, request: &AclTestRequest) -> Self {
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
    fn assume(&self, policy: &Policy, request: &AclTestRequest, favored: &[&str]) -> Policy {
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
