//! The contents of a report, and a history of the size that a chaos run produces.

use zwerm_oracle::{CheckOptions, ViolationKind, check};

use crate::script::Script;

#[test]
fn report_has_counts_and_renders_the_events_of_a_violation() {
    let script = Script::new()
        .transient("p", 1)
        .transient("s", 1)
        .subscribed("s", 1, "t")
        .published_qos_1("p", 1, "t");
    let script = script.published_qos_1("p", 2, "t").received("s", 1, 2, "t").drained("s", 1);
    let report = check(&script.history, &CheckOptions::default());
    assert_eq!((report.counts.published, report.counts.acknowledged, report.counts.delivered), (2, 2, 1));
    assert_eq!((report.count(ViolationKind::Lost), report.count(ViolationKind::Twice)), (1, 0));
    let text = report.violations[0].render(&script.history, 3);
    assert!(text.starts_with("P4 Lost: message 1 on t (QoS 1) was acknowledged to p"), "{text}");
    assert!(text.contains("> [6]") && text.contains("p#1  Publish { message: 1"), "{text}");
}

/// A check that is quadratic in the number of events would not finish.
#[test]
// This takes 30 s without optimization, and checks only that the oracle scales. The other tests check its rules.
#[ignore = "slow: cargo test --workspace -- --ignored"]
fn a_history_of_a_million_deliveries_can_be_checked() {
    let names: Vec<String> = (0..10).map(|number| format!("s{number}")).collect();
    let mut script = Script::new().transient("p", 1);
    for name in &names {
        script = script.transient(name, 1).subscribed(name, 1, "t/+");
    }
    for message in 1..=100_000 {
        let topic = format!("t/{}", message % 50);
        script = script.published_qos_1("p", message, &topic);
        for name in &names {
            script = script.received(name, 1, message, &topic);
        }
    }
    for name in &names {
        script = script.drained(name, 1);
    }
    script.passes();
}
