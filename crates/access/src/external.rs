//! The rules that precede a client's roles: those of its login, its ACL rows, and the decisions of an authorization
//! service about its subscriptions, in that order.

use std::sync::Arc;

use crate::client_acl::LocatedRule;
use crate::compiler::{Source, SourceKind};
use crate::mount::Mount;
use crate::rule::{Action, Effect, Rule};

/// A client's ACL rows from a database, as rules.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AclRows {
    /// The rules in order. For mosquitto-go-auth, they are the rows for `acc` 2 and 4.
    pub rules: Vec<Arc<Rule>>,
    /// Whether everything that no rule matches is denied.
    pub is_final: bool,
    /// mosquitto-go-auth's rows for `acc` 1, as rules that allow subscribing. One of them must also allow each delivery
    /// that `rules` allow. It is `None` for other formats.
    pub readable: Option<Vec<Arc<Rule>>>,
}

/// What a client's ACL contains besides its login and the policy.
#[derive(Debug, Clone, Copy, Default)]
pub struct ExternalRules<'a> {
    /// Its ACL rows.
    pub rows: Option<&'a AclRows>,
    /// The decisions about its subscriptions, with full topics.
    pub subscriptions: &'a [Arc<Rule>],
    /// The prefix to add to the topics of its login's rules and its rows.
    pub mount: Option<Mount<'a>>,
}

impl ExternalRules<'_> {
    /// Returns the rules that precede the roles.
    pub(crate) fn before_roles(&self, login: &[Arc<Rule>]) -> Vec<LocatedRule> {
        let mut rules: Vec<_> = locate(SourceKind::Login, login, self.mount).collect();
        if let Some(rows) = self.rows {
            rules.extend(locate(SourceKind::Row, &rows.rules, self.mount));
            rules.extend(rows.is_final.then(|| catch_all(Effect::Deny)));
        }
        rules.extend(locate(SourceKind::Service, self.subscriptions, None));
        rules
    }

    /// Returns rules that deny exactly what the rows let the client subscribe to but not read, if they distinguish the two.
    pub(crate) fn reading(&self, login: &[Arc<Rule>]) -> Option<Vec<LocatedRule>> {
        let AclRows { rules, readable, .. } = self.rows?;
        let readable = readable.as_ref()?;
        let denied = |rule: &Arc<Rule>| Arc::new(Rule { effect: Effect::Deny, ..Rule::clone(rule) });
        let unreadable: Vec<_> = rules.iter().map(denied).collect();
        let lists = [login, readable, &unreadable].into_iter();
        let located = lists.flat_map(|list| locate(SourceKind::Row, list, self.mount));
        Some(located.chain([catch_all(Effect::Allow)]).collect())
    }
}

fn locate(
    kind: SourceKind,
    rules: &[Arc<Rule>],
    mount: Option<Mount<'_>>,
) -> impl Iterator<Item = LocatedRule> {
    rules.iter().zip(1..).map(move |(rule, number)| {
        let rule = mount.map_or_else(|| Arc::clone(rule), |mount| Arc::new(rule.under(mount)));
        (Source { kind: kind.clone(), number }, rule)
    })
}

fn catch_all(effect: Effect) -> LocatedRule {
    (Source { kind: SourceKind::NoRow, number: 0 }, Arc::new(Rule::for_everything(effect, Action::All)))
}

#[cfg(test)]
mod tests {
    use zwerm_wire::{TopicFilter, TopicName};

    use super::*;
    use crate::{AclCompiler, Client, ClientAcl, Verdict};

    fn allow(topic: &str) -> Vec<Arc<Rule>> {
        vec![Arc::new(Rule::new(Effect::Allow, Action::Subscribe, [topic]).unwrap())]
    }

    fn compile(rows: &AclRows, mount: Option<Mount<'_>>) -> ClientAcl {
        let external = ExternalRules { rows: Some(rows), mount, ..ExternalRules::default() };
        AclCompiler::new(Arc::default())
            .compile_with(&Client { client_id: "c", ..Client::default() }, &external)
    }

    #[test]
    fn receiving_needs_rows_for_subscribing_and_for_reading() {
        let acl =
            compile(&AclRows { rules: allow("a/#"), is_final: true, readable: Some(allow("+/1")) }, None);
        for (filter, verdict, words) in [
            ("a/1", Verdict::Allowed, "ACL rows"),
            ("a/#", Verdict::Filtered, "acc 1"),
            ("$share/g/a/#", Verdict::Denied, "acc 1"),
            ("b/1", Verdict::Denied, "acc 4"),
        ] {
            let filter = TopicFilter::new(filter).unwrap();
            let explanation = acl.explain_subscription(&filter);
            assert_eq!((acl.subscription(&filter), explanation.verdict), (verdict, verdict));
            assert!(explanation.reason.contains(words), "{explanation}");
        }
        let topics = ["a/1", "a/2", "b/1"].map(|topic| TopicName::new(topic).unwrap());
        assert!(acl.explain_publish(&topics[0], false).reason.contains("acc 2"));
        assert_eq!(topics.map(|topic| acl.may_receive(&topic)), [true, false, false]);
    }

    #[test]
    fn rows_are_relative_to_the_mount() {
        for (row, filter, verdict) in [
            ("#", "t/%c/#", Verdict::Allowed),
            ("%c/+", "t/%c/c/1", Verdict::Allowed),
            ("%c/+", "t/c/c/1", Verdict::Denied),
            ("%c/+", "c/1", Verdict::Denied),
        ] {
            let acl =
                compile(&AclRows { rules: allow(row), is_final: true, readable: None }, Some(Mount("t/%c/")));
            assert_eq!(acl.subscription(&TopicFilter::new(filter).unwrap()), verdict, "{row} {filter}");
        }
    }
}
