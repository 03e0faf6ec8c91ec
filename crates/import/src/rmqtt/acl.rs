//! RMQTT's ACL rules, such as `["allow", { user = "anna" }, "subscribe", ["home/#"]]`.
//!
//! They also decide who may connect, and with which password. The first rule that matches decides. Start at [`add`].

use std::collections::BTreeMap;

use zwerm_access::{Action, Effect, ImportedTopic, Subject};
use zwerm_credentials::{Credential, ITERATIONS, Mechanism, SALT_BYTES};

use super::super::draft::{Draft, is_valid_name};
use super::super::entry::Entry;
use super::super::report::{ImportError, Location, Report, Severity};
use super::super::rules::{AclItem, ClientMatch, Name, Role, Substitution, topic as as_rules_have_it};
use super::super::tree::{Kind, Value};
use super::settings::Settings;

/// The role of users who bypass authorization.
const SUPERUSER: &str = "superuser";

struct Rule {
    entry: Entry,
    /// Whether the rule also applies to CONNECT.
    is_for_connect: bool,
    user: Option<User>,
}

/// A user whose password is in a rule.
struct User {
    name: String,
    password: String,
    is_superuser: bool,
}

/// Adds all rules and their users. Returns whether the rules and plugins admit clients without a password.
///
/// # Errors
/// Fails on a rule that RMQTT also rejects.
pub(super) fn add(settings: &Settings, policy: &mut Draft, report: &mut Report) -> Result<bool, ImportError> {
    let mut admits_anyone = true;
    if let Some((file, acl)) = &settings.acl {
        // The default is true.
        policy.disconnects = !acl.is_false("disconnect_if_pub_rejected");
        policy.filters_wide_subscriptions = true;
        let rules = acl.get("rules").map(Value::items).unwrap_or_default();
        if rules.is_empty() {
            let explanation = "This file contains no rules, so everything is denied. Check that it is the right file and is complete.";
            report.note(Severity::Attention, file, "", explanation);
        }
        let rules = rules.iter().map(|rule| read(rule, &Location { line: rule.line, ..file.clone() }));
        admits_anyone = add_rules(&rules.collect::<Result<Vec<_>, _>>()?, policy, report);
    }
    // These plugins run before the rules, and can reject what the rules allow.
    for (plugin, location) in settings.auth_plugins() {
        admits_anyone = false;
        policy.users.values_mut().for_each(|user| user.disabled = true);
        let explanation = if plugin == "rmqtt-auth-jwt" {
            "This plugin authenticated clients, so anonymous clients are rejected and the users in the rules are disabled. Configure \
             [auth.jwt], including `rules` if the tokens carry an ACL (docs/guides/jwt.md)."
        } else {
            policy.everyone = Some(Role::default());
            "This plugin may have rejected any client or operation, so anonymous clients are rejected, the users in the rules are \
             disabled, and no permissions are imported. Configure [auth.http] (docs/guides/http-authentication.md), and add the permissions that \
             clients need to policy.toml."
        };
        report.note(Severity::Access, &location, plugin, explanation);
    }
    if let Some((file, _)) = settings.acl.as_ref().filter(|_| admits_anyone && !policy.users.is_empty()) {
        let explanation = "RMQTT accepted any user name. zwerm checks the password of every client that sends a name, so clients without a \
                     password must connect without a name.";
        report.note(Severity::Attention, file, "", explanation);
    }
    Ok(admits_anyone)
}

fn add_rules(rules: &[Rule], policy: &mut Draft, report: &mut Report) -> bool {
    // No CONNECT gets past the first rule that is for all clients.
    let mut connect_rules: Vec<_> = rules.iter().filter(|rule| rule.is_for_connect).collect();
    let catch_all = connect_rules.iter().position(|rule| rule.is_for(&ClientMatch::default()));
    let admits_anyone = catch_all.is_some_and(|at| connect_rules[at].entry.effect == Effect::Allow);
    connect_rules.truncate(catch_all.unwrap_or(connect_rules.len()));
    let mut everyone = connect_denials(&connect_rules, report);
    let mut superuser = everyone.clone();
    let mut passwords = BTreeMap::new();
    for rule in rules {
        if let Some(user) = &rule.user
            && let Err(reason) = user.add_to(&mut passwords, policy)
        {
            let explanation = format!("This rule is not imported: {reason}.");
            report.note(Severity::Attention, &rule.entry.location, &rule.entry.quote, explanation);
            continue;
        }
        if !rule.entry.actions.is_empty() {
            rule.entry.add_to(&mut everyone, report);
        }
    }
    for (name, user) in &mut policy.users {
        let clients = ClientMatch { user: Some(Name::Exactly(name.clone())), ..ClientMatch::default() };
        let is_own = |rule: &&&Rule| {
            rule.is_for(&clients)
                && rule.user.as_ref().is_none_or(|user| passwords.get(name) == Some(&user.password))
        };
        let decisive = connect_rules.iter().find(is_own);
        user.disabled = !decisive.map_or(admits_anyone, |rule| rule.entry.effect == Effect::Allow);
        if decisive.and_then(|rule| rule.user.as_ref()).is_some_and(|user| user.is_superuser) {
            user.roles.push(SUPERUSER.to_owned());
        }
        let first = rules.iter().find(|rule| rule.user.as_ref().is_some_and(|user| user.name == *name));
        if let Some(Rule { entry, .. }) = first.filter(|_| user.disabled) {
            let explanation =
                "This user is disabled, because no rule let it connect without further conditions.";
            report.note(Severity::Access, &entry.location, format!("user {name:?}"), explanation);
        }
    }
    if let Some(first) = rules.first().filter(|_| policy.users.values().any(|user| !user.roles.is_empty())) {
        let location = first.entry.location.clone();
        let all =
            AclItem { location, effect: Effect::Allow, action: Action::All, subject: Subject::Everything };
        superuser.add(&[all], &ClientMatch::default());
        policy.roles.insert(SUPERUSER.to_owned(), superuser);
    }
    policy.everyone = Some(everyone);
    policy.report_unsafe_names(report);
    admits_anyone
}

/// zwerm has no rules for CONNECT. Clients that RMQTT rejected get rules that deny everything, which must come before all others.
fn connect_denials(connect_rules: &[&Rule], report: &mut Report) -> Role {
    let mut denials = Role::default();
    for Rule { entry, user, .. } in connect_rules {
        if entry.effect == Effect::Deny {
            let actions = vec![Action::All];
            let topics = vec![ImportedTopic::All];
            Entry { actions, topics, ..entry.clone() }.add_to(&mut denials, report);
            let explanation = "These clients can neither publish nor subscribe, even if an earlier rule admitted them. To reject their \
                         connections as well, use `zwerm ctl ban add`.";
            report.note(Severity::Access, &entry.location, &entry.quote, explanation);
        } else if user.is_none() {
            let explanation = "This rule admitted clients without a password. In zwerm, they need a user (`zwerm ctl user add`), or \
                         allow_anonymous if they send no name.";
            report.note(Severity::Attention, &entry.location, &entry.quote, explanation);
        }
    }
    denials
}

impl Rule {
    /// Returns whether the rule has exactly these conditions.
    fn is_for(&self, clients: &ClientMatch) -> bool {
        self.entry.clients == std::slice::from_ref(clients) && self.entry.inexpressible.is_empty()
    }
}

impl User {
    /// Adds the user, or returns why that is impossible. `passwords` are those of the earlier rules.
    fn add_to(&self, passwords: &mut BTreeMap<String, String>, policy: &mut Draft) -> Result<(), String> {
        let Self { name, password, .. } = self;
        match passwords.get(name) {
            Some(earlier) if earlier == password => return Ok(()),
            Some(_) => return Err("an earlier rule has a different password for this user".to_owned()),
            None if !is_valid_name(name) => {
                return Err("a name must be 1 to 256 bytes long and contain no control characters".to_owned());
            }
            None => {}
        }
        let salt: [u8; SALT_BYTES] = rand::random();
        let credential = Credential::derive(Mechanism::Sha256, password, &salt, ITERATIONS)
            .map_err(|error| error.to_string())?;
        passwords.insert(name.clone(), password.clone());
        policy.users.entry(name.clone()).or_default().credentials.push(credential.to_string());
        Ok(())
    }
}

fn read(rule: &Value, location: &Location) -> Result<Rule, ImportError> {
    let invalid = |problem: &str| location.error(format!("invalid RMQTT rule: {problem}"));
    let Kind::List(parts) = &rule.kind else { return Err(invalid("expected a list")) };
    let text = |part: Option<&Value>| part.map(|part| part.text().unwrap_or_default().to_lowercase());
    let effect = match text(parts.first()).as_deref() {
        Some("allow") => Effect::Allow,
        Some("deny") => Effect::Deny,
        _ => return Err(invalid("expected allow or deny as the first element")),
    };
    let (clients, inexpressible, user) = parts
        .get(1)
        .and_then(|who| parse_condition(who, effect))
        .ok_or_else(|| invalid("missing or invalid client condition"))?;
    let (is_for_connect, action) = match text(parts.get(2)).as_deref() {
        None | Some("all") => (true, Some(Action::All)),
        Some("connect") => (true, None),
        Some("publish") => (false, Some(Action::Publish)),
        Some("subscribe") => (false, Some(Action::Subscribe)),
        Some("pubsub") => (false, Some(Action::All)),
        Some(_) => {
            return Err(invalid("invalid action: expected connect, publish, subscribe, pubsub or all"));
        }
    };
    let topics = match parts.get(3) {
        None => Some(vec![ImportedTopic::All]),
        Some(Value { kind: Kind::List(topics), .. }) => topics.iter().map(topic).collect(),
        Some(_) => None,
    };
    let entry = Entry {
        location: location.clone(),
        quote: redacted(rule),
        effect,
        actions: action.into_iter().collect(),
        clients: vec![clients],
        topics: topics.ok_or_else(|| invalid("the topics must be a list of strings"))?,
        inexpressible,
    };
    Ok(Rule { entry, is_for_connect, user })
}

fn topic(topic: &Value) -> Option<ImportedTopic> {
    let convert = |text: &str| as_rules_have_it(text, Substitution::Parts);
    match topic.text() {
        Some(text) => Some(ImportedTopic::Filter(convert(text))),
        None => topic.text_of("eq").map(|text| ImportedTopic::Text(convert(text))),
    }
}

/// Parses the client condition of a rule. Also returns the unsupported conditions, and the user if there is a password.
fn parse_condition(value: &Value, effect: Effect) -> Option<(ClientMatch, Vec<String>, Option<User>)> {
    if let Some(text) = value.text() {
        return text.eq_ignore_ascii_case("all").then(|| (ClientMatch::default(), Vec::new(), None));
    }
    let name = |key: &str| value.text_of(key).map(|name| Name::Exactly(name.to_owned()));
    let from: Vec<_> = value.text_of("ipaddr").map(str::to_owned).into_iter().collect();
    // Newer versions require all conditions, and older ones only the first. Use the reading that grants less.
    let clients = match (name("user"), name("clientid")) {
        (None, None) if from.is_empty() && value.get("protocol").is_none() => return None,
        (user @ Some(_), _) if effect == Effect::Deny => ClientMatch { user, ..ClientMatch::default() },
        (None, client_id @ Some(_)) if effect == Effect::Deny => {
            ClientMatch { client_id, ..ClientMatch::default() }
        }
        (user, client_id) => ClientMatch { user, client_id, from, ..ClientMatch::default() },
    };
    let inexpressible =
        value.text_of("protocol").map(|version| format!("only clients with protocol version {version}"));
    let login = value.text_of("user").zip(value.text_of("password")).filter(|_| effect == Effect::Allow);
    let user = login.map(|(name, password)| User {
        name: name.to_owned(),
        password: password.to_owned(),
        is_superuser: value.text_of("superuser") == Some("true"),
    });
    Some((clients, inexpressible.into_iter().collect(), user))
}

/// Formats a rule for the report, with its password redacted.
fn redacted(value: &Value) -> String {
    match &value.kind {
        Kind::Text(text) => format!("{text:?}"),
        Kind::List(items) => format!("[{}]", items.iter().map(redacted).collect::<Vec<_>>().join(", ")),
        Kind::Object(members) => {
            let member = |(key, value): (&String, &Value)| match key.as_str() {
                "password" => "password = ...".to_owned(),
                key => format!("{key} = {}", redacted(value)),
            };
            format!("{{ {} }}", members.iter().map(member).collect::<Vec<_>>().join(", "))
        }
    }
}
