//! P17: a stream keeps what was acknowledged, in one order, and its readers learn of every gap.

use zwerm_oracle::{CheckOptions, EventKind, StreamEvent, StreamId, ViolationKind, check};

use crate::script::Script;

fn happens(script: Script, event: StreamEvent) -> Script {
    script.event("r", 1, EventKind::Stream { stream: "s".into(), event })
}

/// Messages 11 to 13 are acknowledged, and a reader has subscribed.
fn setup(keeps: u64) -> Script {
    let created = happens(Script::new(), StreamEvent::Created { filters: vec!["t".into()], keeps });
    let published =
        (11..=13).fold(created.transient("p", 1), |it, message| it.published_qos_1("p", message, "t"));
    happens(published, StreamEvent::Subscribed { after: None })
}

/// Each read is a position, a message and the number that is reported as skipped.
fn read(script: Script, reads: &[[u64; 3]]) -> Script {
    reads.iter().fold(script, |script, &[position, message, skipped]| {
        happens(
            script,
            StreamEvent::Read { id: StreamId { prefix: 7, position }, message, topic: "t".into(), skipped },
        )
    })
}

fn verdict(script: &Script) -> Vec<ViolationKind> {
    check(&script.history, &CheckOptions::default())
        .violations
        .iter()
        .map(|violation| violation.kind)
        .collect()
}

#[test]
fn every_acknowledged_message_is_read_unless_a_limit_removed_it() {
    let drained = |keeps, reads| verdict(&happens(read(setup(keeps), reads), StreamEvent::Drained));
    assert_eq!(drained(9, &[[1, 11, 0], [2, 12, 0], [3, 13, 0]]), []);
    assert_eq!(drained(9, &[[1, 11, 0], [2, 13, 0]]), [ViolationKind::Lost]);
    assert_eq!(drained(9, &[]), [ViolationKind::Lost]);
    assert_eq!(drained(2, &[[2, 12, 0], [3, 13, 0]]), []);
    assert_eq!(drained(2, &[[3, 13, 0]]), [ViolationKind::Lost]);
}

#[test]
fn a_gap_is_reported_exactly_and_needs_a_limit() {
    let with = |keeps, skipped| verdict(&read(setup(keeps), &[[1, 11, 0], [3, 13, skipped]]));
    assert_eq!(with(1, 1), []);
    assert_eq!(with(1, 0), [ViolationKind::Lost]);
    assert_eq!(with(1, 2), [ViolationKind::Reordered]);
    assert_eq!(with(2, 1), [ViolationKind::Lost]);
}

#[test]
fn an_id_identifies_one_message() {
    let again = happens(read(setup(9), &[[1, 11, 0]]), StreamEvent::Subscribed { after: None });
    assert_eq!(verdict(&read(again.clone(), &[[1, 11, 0]])), []);
    assert_eq!(verdict(&read(again, &[[1, 12, 0]])), [ViolationKind::Forged]);
    assert_eq!(verdict(&read(setup(9), &[[1, 99, 0]])), [ViolationKind::Forged]);
}

#[test]
fn an_id_is_valid_until_its_stream_is_recreated() {
    let resumed = StreamEvent::Subscribed { after: Some(StreamId { prefix: 7, position: 1 }) };
    let old = read(setup(9), &[[1, 11, 0]]);
    assert_eq!(verdict(&happens(old.clone(), resumed.clone())), []);
    assert_eq!(verdict(&happens(old.clone(), StreamEvent::Refused)), [ViolationKind::Failed]);
    let new =
        happens(happens(old, StreamEvent::Deleting), StreamEvent::Created { filters: Vec::new(), keeps: 9 });
    assert_eq!(verdict(&happens(new.clone(), StreamEvent::Refused)), []);
    assert_eq!(verdict(&happens(new, resumed)), [ViolationKind::Forged]);
}

#[test]
fn history_on_a_denied_topic_is_withheld() {
    let denied = setup(9).event("rules", 0, EventKind::Forbidden { topic: "t".into() }).wait(1);
    assert_eq!(verdict(&read(denied, &[[1, 11, 0]])), [ViolationKind::Forbidden]);
}
