//! Compiles a policy into the rule list for one client.
//!
//! The list has the rules of the client's token, its roles and `everyone`, in that order, without those whose
//! conditions do not match. Clients with the same list share it. Start at [`AclCompiler::compile`].

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use zwerm_wire::QoS;

use crate::client_acl::{ClientAcl, LocatedRule};
use crate::external::ExternalRules;
use crate::pattern::{Placeholder, Values};
use crate::policy::{Policy, WideSubscriptions};
use crate::rule::{Action, Caller, Effect, Operation, Patterns, Rule};
use crate::scope::Sharing;

/// The identity of a client, as seen by the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Client<'a> {
    /// The user name, or `None` for an anonymous client.
    pub user: Option<&'a str>,
    /// The client's own ID, without a mount point. The broker may have assigned it.
    pub client_id: &'a str,
    /// The IP address, or `None` if it is unknown, as on a Unix socket.
    pub address: Option<IpAddr>,
    /// The address is that of a proxy on this machine. Bans apply to it, but rules treat the client's address as unknown.
    pub address_is_local_proxy: bool,
    /// Name of the listener, if it has one.
    pub listener: Option<&'a str>,
    /// The fields of the client's certificate.
    pub certificate: Certificate<'a>,
    /// The claims of the client's token.
    pub token: Token<'a>,
}

/// The fields of a client's certificate that rules may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Certificate<'a> {
    /// `%{cert.cn}`
    pub common_name: Option<&'a str>,
    /// `%{cert.o}`
    pub organization: Option<&'a str>,
    /// `%{cert.ou}`
    pub unit: Option<&'a str>,
}

/// The authorization data from a token or an HTTP authentication backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Token<'a> {
    /// Rules that take precedence over all others.
    pub rules: &'a [Arc<Rule>],
    /// Roles that take precedence over the user's own.
    pub roles: &'a [String],
    /// The names and values for `%{attr.NAME}`.
    pub attributes: &'a [(String, String)],
}

/// Builds client permits from one policy, and caches the compiled rule lists.
#[derive(Debug)]
pub struct AclCompiler {
    policy: Arc<Policy>,
    cache: HashMap<Box<[Source]>, Arc<CompiledRules>>,
    /// The cache size at which unused programs are evicted.
    evict_at: usize,
}

/// The minimum cache size before eviction starts.
const MIN_CACHE_SIZE: usize = 64;

/// The location of a rule.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Source {
    pub(crate) kind: SourceKind,
    /// The 1-based position of the rule.
    pub(crate) number: usize,
}

/// The list that a rule comes from.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum SourceKind {
    /// The client's token, or the response to its login.
    Login,
    Row,
    /// The default after the last ACL row.
    NoRow,
    /// The authorization service's decisions about subscriptions.
    Service,
    Role(Arc<str>),
}

/// A compiled rule list, in evaluation order.
#[derive(Debug)]
pub(crate) struct CompiledRules {
    pub(crate) rules: Box<[(Source, Arc<Rule>)]>,
    pub(crate) wide: WideSubscriptions,
    placeholders: Vec<Placeholder>,
    /// The decision for publishing (with or without retain) and, in the next field, for receiving, if it is the same
    /// for every topic.
    pub(crate) publishes: Option<bool>,
    pub(crate) receives: Option<bool>,
    /// A second ACL that must also allow each delivery; see [`AclRows::readable`](crate::AclRows::readable).
    pub(crate) reading: Option<ClientAcl>,
    /// The ACL for each QoS, if they differ. This one then has the denials of all, and the permissions that are common to all.
    pub(crate) by_qos: Option<Box<[ClientAcl; 3]>>,
    /// Whether a rule allows some deliveries only to certain subscriptions.
    pub(crate) selects_subscriptions: bool,
}

impl AclCompiler {
    /// Creates an empty cache for `policy`. When the policy changes, create a new one and rebuild the permits of
    /// connected clients.
    #[must_use]
    pub fn new(policy: Arc<Policy>) -> Self {
        Self { policy, cache: HashMap::new(), evict_at: MIN_CACHE_SIZE }
    }

    /// Builds the effective ACL for a client.
    pub fn compile(&mut self, client: &Client<'_>) -> ClientAcl {
        self.compile_with(client, &ExternalRules::default())
    }

    /// Builds the effective ACL for a client that may have rules from other sources.
    pub fn compile_with(&mut self, client: &Client<'_>, external: &ExternalRules<'_>) -> ClientAcl {
        let caller = Caller {
            address: client.address.filter(|_| !client.address_is_local_proxy),
            listener: client.listener,
            user: client.user,
            client_id: client.client_id,
        };
        let mut rules = external.before_roles(client.token.rules);
        let reading = external.reading(client.token.rules);
        let is_shareable = rules.is_empty() && reading.is_none();
        for (name, role) in self.policy.roles_of(client) {
            let matching = role.rules.iter().zip(1..).filter(|(rule, _)| rule.matches_client(&caller));
            rules.extend(matching.map(|(rule, number)| {
                (Source { kind: SourceKind::Role(Arc::clone(name)), number }, Arc::clone(rule))
            }));
        }
        if is_shareable {
            return client.acl(self.shared(rules));
        }
        let compile = |rules: &[LocatedRule], qos: Option<QoS>| {
            let applies = |(_, rule): &&LocatedRule| {
                let for_any_qos = rule.effect == Effect::Deny || !rule.scope.depends_on_qos();
                rule.matches_client(&caller) && qos.map_or(for_any_qos, |qos| rule.scope.includes(qos))
            };
            CompiledRules {
                selects_subscriptions: rules.iter().any(|(_, rule)| rule.selects_subscriptions()),
                ..CompiledRules::new(
                    rules.iter().filter(applies).cloned().collect(),
                    self.policy.settings.wide_subscriptions,
                )
            }
        };
        let with_reading = |qos| {
            let reading = reading.as_ref().map(|rules| client.acl(Arc::new(compile(rules, qos))));
            CompiledRules { reading, ..compile(&rules, qos) }
        };
        let mut compiled = with_reading(None);
        if rules.iter().any(|(_, rule)| rule.scope.depends_on_qos()) {
            let levels = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
            compiled.by_qos = Some(Box::new(levels.map(|qos| client.acl(Arc::new(with_reading(Some(qos)))))));
        }
        client.acl(Arc::new(compiled))
    }

    fn shared(&mut self, rules: Vec<(Source, Arc<Rule>)>) -> Arc<CompiledRules> {
        let sources: Box<[Source]> = rules.iter().map(|(source, _)| source.clone()).collect();
        if let Some(compiled) = self.cache.get(&sources) {
            return Arc::clone(compiled);
        }
        if self.cache.len() >= self.evict_at {
            self.cache.retain(|_, compiled| Arc::strong_count(compiled) > 1);
            self.evict_at = MIN_CACHE_SIZE.max(2 * self.cache.len());
        }
        let compiled = Arc::new(CompiledRules::new(rules, self.policy.settings.wide_subscriptions));
        self.cache.insert(sources, Arc::clone(&compiled));
        compiled
    }
}

impl Client<'_> {
    fn acl(&self, compiled: Arc<CompiledRules>) -> ClientAcl {
        let values = self.values(compiled.placeholders.iter());
        ClientAcl::new(compiled, values)
    }

    pub(crate) fn values<'a>(&self, placeholders: impl Iterator<Item = &'a Placeholder>) -> Values {
        let values = placeholders.map(|placeholder| {
            let text = self.text(placeholder).filter(|text| Values::is_safe(text));
            (placeholder.clone(), text.map(Box::from))
        });
        Values(values.collect())
    }

    fn text(&self, placeholder: &Placeholder) -> Option<&str> {
        let attribute =
            |name: &str| self.token.attributes.iter().find(|(own, _)| own == name).map(|(_, text)| &**text);
        match placeholder {
            Placeholder::User => self.user,
            Placeholder::ClientId => Some(self.client_id),
            Placeholder::CommonName => self.certificate.common_name,
            Placeholder::Organization => self.certificate.organization,
            Placeholder::Unit => self.certificate.unit,
            Placeholder::Attribute(name) => attribute(name),
        }
    }
}

impl CompiledRules {
    fn new(rules: Vec<(Source, Arc<Rule>)>, wide: WideSubscriptions) -> Self {
        let mut placeholders = Vec::new();
        for (_, rule) in &rules {
            let patterns = match &rule.subject {
                Patterns::Topics(topics) => &**topics,
                Patterns::Filter(filter) => std::slice::from_ref(filter),
            };
            let group = if let Sharing::Group(group) = &rule.sharing { Some(&**group) } else { None };
            for placeholder in patterns.iter().chain(group).flat_map(|pattern| pattern.placeholders()) {
                if !placeholders.contains(placeholder) {
                    placeholders.push(placeholder.clone());
                }
            }
        }
        let publishes = constant_verdict(&rules, Operation::Publish);
        let receives = constant_verdict(&rules, Operation::Receive);
        Self {
            rules: rules.into(),
            wide,
            placeholders,
            publishes,
            receives,
            reading: None,
            by_qos: None,
            selects_subscriptions: false,
        }
    }
}

/// Returns the decision if it is the same for every topic: the first relevant rule covers all topics, or there is no
/// such rule.
fn constant_verdict(rules: &[(Source, Arc<Rule>)], operation: Operation) -> Option<bool> {
    // A retain-only rule makes the publish decision depend on the retain flag.
    let is_relevant = |rule: &Rule| {
        rule.applies_to(operation) || operation == Operation::Publish && rule.action == Action::Retain
    };
    let first = rules
        .iter()
        .map(|(_, rule)| rule)
        .find(|rule| is_relevant(rule) && matches!(rule.subject, Patterns::Topics(_)));
    let Some(first) = first else { return Some(false) };
    let Patterns::Topics(topics) = &first.subject else { return None };
    let is_for_all = first.applies_to(operation)
        && !first.scope.without_retain
        && topics.iter().any(|topic| topic.is_everything());
    is_for_all.then_some(first.effect == Effect::Allow)
}
