//! Microbenchmark of the ACL check for a PUBLISH, with the default policy and with 20 and 256 rules.

#![expect(clippy::expect_used, reason = "a benchmark that cannot be set up has nothing to measure")]

use std::hint::black_box;
use std::sync::Arc;

use criterion::{Criterion, criterion_group, criterion_main};
use zwerm_access::{AclCompiler, Action, Client, ClientAcl, Effect, Policy, Role, Rule};
use zwerm_wire::TopicName;

/// Returns a client's ACL in which only the last rule matches. With zero rules, the default policy is used.
fn acl(rules: usize) -> ClientAcl {
    let rule = |number| {
        let topic = if number + 1 == rules { "devices/%c/#" } else { &format!("devices/+/part/{number}/#") };
        Rule::new(Effect::Allow, Action::All, [topic]).map(Arc::new)
    };
    let mut policy = Policy::default();
    if rules > 0 {
        let rules = (0..rules).map(rule).collect::<Result<_, _>>().expect("valid rules");
        policy.roles.insert("everyone".into(), Arc::new(Role { rules, ..Role::default() }));
    }
    AclCompiler::new(Arc::new(policy)).compile(&Client { client_id: "pump-7", ..Client::default() })
}

fn publish(criterion: &mut Criterion) {
    let topics = |count: usize| -> Vec<TopicName> {
        let name = |number| TopicName::new(format!("devices/pump-7/state/{number}")).expect("a valid topic");
        (0..count).map(name).collect()
    };
    for rules in [0, 20, 256] {
        let mut group = criterion.benchmark_group(format!("publish ACL check, {rules} rules"));
        for (name, topics) in [
            ("always the same topic", topics(1)),
            ("20 topics in turn", topics(20)),
            ("always a new topic", topics(4_096)),
        ] {
            let mut permit = acl(rules);
            let mut topics = topics.iter().cycle();
            group.bench_function(name, |bencher| {
                bencher.iter(|| topics.next().map(|topic| permit.may_publish(black_box(topic), false)));
            });
        }
        group.finish();
    }
}

criterion_group!(benches, publish);
criterion_main!(benches);
