//! Compares ACL verdicts with a reference model that uses only the specification's topic matching and tries every
//! topic.

use std::collections::HashMap;
use std::sync::Arc;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, TestRunner};
use zwerm_access::{AclCompiler, Action, Client, Effect, Policy, Rule, Token, Verdict, WideSubscriptions};
use zwerm_wire::TopicName;

use crate::{filter, topic};

/// The number of random rule lists to check.
const CASES: u32 = 10_000;
/// The maximum number of levels in a filter before its `#`. Topics have one more level, which represents all deeper
/// topics.
const MAX_DEPTH: usize = 3;

/// All topics over a small set of names. No rule mentions `q`, so it represents every name that the rules omit.
struct Model {
    topics: Vec<TopicName>,
    matched: HashMap<String, Vec<bool>>,
}

impl Model {
    fn new() -> Self {
        let names = ["a", "xa", "", "$s", "q"];
        let mut topics = Vec::new();
        let mut longest = vec![String::new()];
        for level in 0..=MAX_DEPTH {
            let join = |topic: &String, name: &str| {
                if level == 0 { name.to_owned() } else { format!("{topic}/{name}") }
            };
            longest = longest.iter().flat_map(|topic| names.map(|name| join(topic, name))).collect();
            topics.extend(longest.iter().filter(|text| !text.is_empty()).map(|text| topic(text)));
        }
        Self { topics, matched: HashMap::new() }
    }

    /// Returns, for each topic, whether the filter matches it.
    fn matched(&mut self, text: &str) -> &[bool] {
        if !self.matched.contains_key(text) {
            let filter = filter(text);
            let matched = self.topics.iter().map(|topic| filter.matches(topic)).collect();
            self.matched.insert(text.to_owned(), matched);
        }
        &self.matched[text]
    }

    /// Returns, for each topic, whether the rules for the given actions allow the client to use it.
    fn allowed(&mut self, rules: &[RawRule], client_id: &str, actions: &[Action]) -> Vec<bool> {
        let mut verdicts = vec![None; self.topics.len()];
        for (effect, _, text) in rules.iter().filter(|(_, action, _)| actions.contains(action)) {
            let Some(text) = substitute(*effect, text, client_id) else { continue };
            for (verdict, matches) in verdicts.iter_mut().zip(self.matched(&text)) {
                if *matches && verdict.is_none() {
                    *verdict = Some(*effect == Effect::Allow);
                }
            }
        }
        verdicts.into_iter().map(|verdict| verdict == Some(true)).collect()
    }
}

type RawRule = (Effect, Action, String);

/// Returns the rule's filter with the client ID substituted, or `None` if the rule does not apply to the client.
fn substitute(effect: Effect, text: &str, client_id: &str) -> Option<String> {
    if client_id == "a" || !text.contains("%c") {
        return Some(text.replace("%c", client_id));
    }
    (effect == Effect::Deny).then(|| text.replace("x%c", "+").replace("%c", "+"))
}

fn filters(levels: &'static [&'static str]) -> impl Strategy<Value = String> {
    let levels = prop::collection::vec(select(levels), 1..=MAX_DEPTH);
    let text =
        (levels, any::<bool>()).prop_map(|(levels, rest)| levels.join("/") + if rest { "/#" } else { "" });
    prop_oneof![1 => Just("#".to_owned()), 8 => text.prop_filter("a filter must not be empty", |text| !text.is_empty())]
}

fn rules() -> impl Strategy<Value = Vec<RawRule>> {
    let effect = select(&[Effect::Allow, Effect::Allow, Effect::Deny][..]);
    let action = select(&[Action::All, Action::All, Action::Subscribe, Action::Publish, Action::Retain][..]);
    let topic = filters(&["a", "a", "xa", "", "$s", "+", "+", "%c", "x%c"]);
    prop::collection::vec((effect, action, topic), 0..8)
}

#[test]
fn verdicts_match_an_exhaustive_model() {
    let mut by_mode = [WideSubscriptions::Refuse, WideSubscriptions::Filter].map(|wide_subscriptions| {
        let mut policy = Policy::default();
        policy.roles.clear();
        policy.settings.wide_subscriptions = wide_subscriptions;
        AclCompiler::new(Arc::new(policy))
    });
    let model = std::cell::RefCell::new(Model::new());
    let by_mode = std::cell::RefCell::new(&mut by_mode);
    let counts = std::cell::RefCell::new([0_u32; 3]);
    let requested = filters(&["a", "xa", "", "$s", "+", "+"]);
    let client_id = select(&["a", "a", "", "a/b", "+", "\u{7}"][..]);
    let topics = prop::collection::vec(any::<prop::sample::Index>(), 12);
    let mut runner = TestRunner::new(Config { cases: CASES, failure_persistence: None, ..Config::default() });
    let result =
        runner.run(&(rules(), requested, client_id, topics), |(rules, requested, client_id, topics)| {
            let mut model = model.borrow_mut();
            let reads = model.allowed(&rules, client_id, &[Action::All, Action::Subscribe]);
            let writes = model.allowed(&rules, client_id, &[Action::All, Action::Publish]);
            let retains = model.allowed(&rules, client_id, &[Action::All, Action::Publish, Action::Retain]);

            let made: Vec<_> = rules
                .iter()
                .map(|(effect, action, text)| Arc::new(Rule::new(*effect, *action, [&**text]).unwrap()))
                .collect();
            let token = Token { rules: &made, ..Token::default() };
            let client = Client { client_id, token, ..Client::default() };
            let [mut refusing, filtering] =
                by_mode.borrow_mut().each_mut().map(|programs| programs.compile(&client));

            let matched = model.matched(&requested).to_vec();
            let readable =
                || reads.iter().zip(&matched).filter(|(_, matches)| **matches).map(|(reads, _)| *reads);
            let all = readable().all(|reads| reads);
            let some = readable().any(|reads| reads);
            let expected = match (all, some) {
                (true, _) => Verdict::Allowed,
                (false, true) => Verdict::Filtered,
                (false, false) => Verdict::Denied,
            };
            counts.borrow_mut()[expected as usize] += 1;
            let requested = filter(&requested);
            prop_assert_eq!(filtering.subscription(&requested), expected);
            prop_assert_eq!(filtering.explain_subscription(&requested).verdict, expected);
            let strict = if all { Verdict::Allowed } else { Verdict::Denied };
            prop_assert_eq!(refusing.subscription(&requested), strict);
            prop_assert_eq!(refusing.explain_subscription(&requested).verdict, strict);

            let topics: Vec<_> = topics.iter().map(|index| index.index(model.topics.len())).collect();
            // Check each topic twice, because the second verdict comes from the cache.
            for at in topics.iter().chain(&topics).copied() {
                let topic = &model.topics[at];
                prop_assert_eq!(refusing.may_receive(topic), reads[at]);
                for (retain, allowed) in [(false, writes[at]), (true, retains[at])] {
                    prop_assert_eq!(refusing.may_publish(topic, retain), allowed);
                    prop_assert_eq!(refusing.may_publish_uncached(topic, retain), allowed);
                    let verdict = if allowed { Verdict::Allowed } else { Verdict::Denied };
                    prop_assert_eq!(refusing.explain_publish(topic, retain).verdict, verdict);
                }
            }
            Ok(())
        });
    result.unwrap();
    assert!(counts.borrow().iter().all(|count| *count > CASES / 20), "{:?}", counts.borrow());
}
