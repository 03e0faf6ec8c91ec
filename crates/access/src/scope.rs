//! The conditions that the ACL rows of other brokers put on an operation, and that a policy cannot express.
//!
//! A delivery does not know which subscription caused it, so it is allowed if any subscription could be. Start at [`Scope`].

use zwerm_wire::{QoS, TopicFilter};

use crate::filter::Level;
use crate::pattern::{Pattern, Values};
use crate::rule::{Action, Effect, Patterns, Rule, RuleError, pattern};

/// The operations to which a rule is limited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scope {
    /// Whether it applies to a message or a subscription with QoS 0, 1 and 2.
    pub qos: [bool; 3],
    /// It does not apply to a message with the retain flag.
    pub without_retain: bool,
    /// It applies to a subscription only if that has exactly the rule's filter.
    pub is_exact: bool,
    /// A leading `+` also matches a level that begins with `$`.
    pub includes_dollar: bool,
}

impl Scope {
    /// The scope of a rule in a policy.
    pub const ORDINARY: Self =
        Self { qos: [true; 3], without_retain: false, is_exact: false, includes_dollar: false };

    pub(crate) fn depends_on_qos(self) -> bool {
        self.qos != Self::ORDINARY.qos
    }

    pub(crate) fn includes(self, qos: QoS) -> bool {
        self.qos[qos as usize]
    }
}

/// The subscriptions to which a rule applies.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) enum Sharing {
    #[default]
    Any,
    Unshared,
    /// The shared ones whose group matches this single level.
    Group(Box<Pattern>),
}

impl Rule {
    /// Limits the rule to some operations.
    #[must_use]
    pub fn within(self, scope: Scope) -> Self {
        Self { scope, ..self }
    }

    /// Limits the rule to the subscriptions that have the same group as `filter`, or none like it.
    ///
    /// # Errors
    /// The name of the group is not valid in a rule.
    pub fn shared_like(self, filter: &TopicFilter) -> Result<Self, RuleError> {
        let group = filter.parts().share.map(|group| pattern(&group.replace('%', "%%"))).transpose()?;
        Ok(Self { sharing: group.map_or(Sharing::Unshared, |group| Sharing::Group(Box::new(group))), ..self })
    }

    /// Returns the rules that allow the subscriptions whose whole text, including `$share/<group>/`, matches `filter`.
    ///
    /// # Errors
    /// The filter is invalid.
    pub fn for_whole_filters(filter: &str) -> Result<Vec<Self>, RuleError> {
        // As in mosquitto-go-auth, `#` also matches the topics that begin with `$`.
        let allow = |topic: &str, sharing| {
            Ok(Self {
                sharing,
                ..Self::new(Effect::Allow, Action::Subscribe, (topic != "#").then_some(topic))?
            })
        };
        let (first, rest) = filter.split_once('/').unwrap_or((filter, ""));
        let mut rules = Vec::new();
        if first != "$share" {
            rules.push(allow(filter, if first == "#" { Sharing::Any } else { Sharing::Unshared })?);
        }
        let shared = if rest == "#" { Some(("+", "#")) } else { rest.split_once('/') };
        if let Some((group, topic)) =
            shared.filter(|(_, topic)| matches!(first, "$share" | "+") && !topic.is_empty())
        {
            rules.push(allow(topic, Sharing::Group(Box::new(pattern(group)?)))?);
        }
        Ok(rules)
    }

    /// Returns whether the rule has a say in a subscription. `levels` are those of the filter after its prefix.
    pub(crate) fn applies_to_filter(
        &self,
        filter: &TopicFilter,
        levels: &[Level<'_>],
        values: &Values,
    ) -> bool {
        let is_shared_alike = match (&self.sharing, filter.parts().share) {
            (Sharing::Any, _) | (Sharing::Unshared, None) => true,
            (Sharing::Group(own), Some(group)) => own.permits(values) && own.matches(&[group], values, true),
            _ => false,
        };
        is_shared_alike
            && (!self.scope.is_exact || self.topics(values).any(|own| own.is_filter(levels, values)))
    }

    /// Returns whether the rule allows some deliveries only to certain subscriptions.
    pub(crate) fn selects_subscriptions(&self) -> bool {
        // A wider filter would deliver the topic of an imported `eq` that denies it.
        let denies_one_topic = self.scope != Scope::ORDINARY
            && matches!(&self.subject, Patterns::Filter(filter) if !filter.as_str().contains(['+', '#']));
        self.scope.depends_on_qos()
            || self.scope.is_exact
            || denies_one_topic
            || matches!(self.sharing, Sharing::Group(_))
    }

    /// Describes the scope, as the end of the rule's text.
    pub(crate) fn describe_scope(&self) -> String {
        let levels = ["0", "1", "2"]
            .into_iter()
            .zip(self.scope.qos)
            .filter_map(|(level, is_in)| is_in.then_some(level));
        let parts = [
            self.scope.depends_on_qos().then(|| format!(", QoS {}", levels.collect::<Vec<_>>().join(" or "))),
            self.scope.without_retain.then(|| ", without retain".to_owned()),
            self.scope.is_exact.then(|| ", only this filter".to_owned()),
            match &self.sharing {
                Sharing::Group(group) => Some(format!(", shared as {}", group.as_str())),
                Sharing::Any | Sharing::Unshared => None,
            },
        ];
        parts.into_iter().flatten().collect()
    }
}
