//! Explains an authorization decision by naming the rule that made it.
//!
//! Start at [`ClientAcl::explain_publish`] and [`ClientAcl::explain_subscription`].

use std::fmt;

use zwerm_wire::{TopicFilter, TopicName};

use crate::client_acl::{ClientAcl, LocatedRule, SourceKind, Verdict};
use crate::coverage::Denial;
use crate::rule::Effect;

/// Where a decision comes from, and so where it can be changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RuleSource {
    /// The access policy, also if no single rule decided.
    #[default]
    Policy,
    /// The client's JWT, or the response of the HTTP authentication backend.
    Login,
    /// The ACL rows in a database.
    Database,
    /// The authorization service.
    Service,
}

/// An authorization decision and its reason. It is displayed as one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The decision.
    pub verdict: Verdict,
    /// The role of the deciding rule, or `None` if the rule came from a token or no single rule decided.
    pub role: Option<String>,
    /// The 1-based position of the deciding rule, or `None` if no single rule decided.
    pub rule: Option<usize>,
    /// Where the deciding rule comes from.
    pub source: RuleSource,
    /// A human-readable reason.
    pub reason: String,
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match self.verdict {
            Verdict::Allowed => "allowed",
            Verdict::Filtered => "allowed in part",
            Verdict::Denied => "refused",
        };
        write!(f, "{verdict}: {}", self.reason)
    }
}

impl Explanation {
    fn new(verdict: Verdict, rule: Option<&LocatedRule>, reason: String) -> Self {
        let source = rule.map(|(source, _)| source);
        Self {
            verdict,
            role: source.and_then(|source| match &source.kind {
                SourceKind::Role(name) => Some(name.to_string()),
                _ => None,
            }),
            rule: source.map(|source| source.number),
            source: match source.map(|source| &source.kind) {
                None | Some(SourceKind::Role(_)) => RuleSource::Policy,
                Some(SourceKind::Login) => RuleSource::Login,
                Some(SourceKind::Row | SourceKind::NoRow) => RuleSource::Database,
                Some(SourceKind::Service) => RuleSource::Service,
            },
            reason,
        }
    }

    /// Explains a decision of the ACL rows that no single row has made.
    fn of_rows(verdict: Verdict, reason: String) -> Self {
        Self { source: RuleSource::Database, ..Self::new(verdict, None, reason) }
    }
}

impl ClientAcl {
    /// Explains whether the client may publish to `topic`, or set a will on it.
    #[must_use]
    pub fn explain_publish(&self, topic: &TopicName, retain: bool) -> Explanation {
        let Some(rule) = self.publish_rule(topic, retain) else {
            return Explanation::new(Verdict::Denied, None, "no rule allows it".to_owned());
        };
        if rule.0.kind == SourceKind::NoRow {
            return self.explain_missing_row(Verdict::Denied, "acc 2 (write)");
        }
        let allows = rule.1.effect == Effect::Allow;
        let verdict = if allows { Verdict::Allowed } else { Verdict::Denied };
        Explanation::new(verdict, Some(rule), format!("{}: {}", location(rule), rule.1))
    }

    /// `access` names the kind of row that mosquitto-go-auth's format needs.
    fn explain_missing_row(&self, verdict: Verdict, access: &str) -> Explanation {
        let kind = self.reading().map(|_| format!(" with {access}")).unwrap_or_default();
        Explanation::of_rows(verdict, format!("no ACL row{kind} in the database allows it"))
    }

    /// Explains whether the client may subscribe to `filter`.
    #[must_use]
    pub fn explain_subscription(&self, filter: &TopicFilter) -> Explanation {
        let extent = self.coverage(filter);
        let verdict = self.verdict(filter, &extent);
        let rule_at = |at: usize| self.rule(at);
        let requested = filter.parts().filter;
        match extent.denied {
            None if verdict != Verdict::Allowed => {
                let reason = "the ACL rows allow subscribing, but those with acc 1 (read) do not allow receiving all of it";
                Explanation::of_rows(verdict, reason.to_owned())
            }
            None => {
                let mut rules = extent.allowed.iter().filter_map(|at| rule_at(*at));
                match (rules.next(), rules.next()) {
                    (Some(rule), None) => {
                        Explanation::new(verdict, Some(rule), format!("{}: {}", location(rule), rule.1))
                    }
                    _ => Explanation::new(verdict, None, "several rules together allow it".to_owned()),
                }
            }
            Some(Denial::TooComplex) => {
                let reason =
                    "the rules are too complex to evaluate for this filter; subscribe to a narrower filter";
                Explanation::new(verdict, None, reason.to_owned())
            }
            Some(Denial::Part { rule, part }) => {
                let rule = rule.and_then(rule_at);
                let reason = match rule {
                    Some((source, _)) if source.kind == SourceKind::NoRow => {
                        return self.explain_missing_row(verdict, "acc 4 (subscribe)");
                    }
                    Some(rule) if part == requested => format!("{}: {}", location(rule), rule.1),
                    Some(rule) => format!("{} denies {part}, which the filter includes", location(rule)),
                    None if part != requested => {
                        format!("no rule allows all of {part}, which the filter includes")
                    }
                    None if extent.allowed.is_empty() => "no rule allows it".to_owned(),
                    None => "no rule allows all of it".to_owned(),
                };
                Explanation::new(verdict, rule, reason)
            }
        }
    }
}

fn location((source, _): &LocatedRule) -> String {
    match &source.kind {
        SourceKind::Role(role) => format!("role {role}, rule {}", source.number),
        SourceKind::Login => format!("rule {} of the token", source.number),
        SourceKind::Row | SourceKind::NoRow => format!("rule {} of the ACL rows", source.number),
        SourceKind::Service => "the authorization service".to_owned(),
    }
}
