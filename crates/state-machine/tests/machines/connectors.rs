//! The definitions of connectors: limits, retries, the cleanup of their sessions, and what a restored cluster keeps.

use zwerm_state_machine::Control;
use zwerm_state_machine::limits::{MAX_CONNECTOR_BYTES, MAX_CONNECTORS};
use zwerm_state_machine::records::control_command::Command;
use zwerm_state_machine::records::set_connector::Change;
use zwerm_state_machine::records::{
    ConnectorCleanup, ConnectorProblem, ConnectorReport, NodeDown, PauseConnector, PutConnector, Refusal,
    SaveCheckpoint, SetConnector, WorkerReady,
};

use crate::access::formed;
use crate::commands::*;

// The feature levels of the logs that these tests replay.
const ACCESS: u32 = 3;
const CONNECTORS: u32 = 4;
const CHECKPOINTS: u32 = 6;

fn set(id: u64, name: &str, change: Change) -> Command {
    Command::SetConnector(SetConnector {
        name: name.to_owned(),
        change: Some(change),
        id,
        by: "anna".to_owned(),
    })
}

fn put(document: &str, workers: u32) -> Change {
    Change::Put(PutConnector { document: document.to_owned(), workers, stream: None })
}

fn pause(reason: Option<&str>, base: u64) -> Change {
    Change::Pause(PauseConnector { reason: reason.map(str::to_owned), base })
}

fn cleanup(node: u64, version: u64, done: bool) -> Change {
    Change::Cleanup(ConnectorCleanup { node, incarnation: 1, version, done })
}

/// Returns commands that use every field, and all succeed.
pub(crate) fn every_change() -> Vec<Command> {
    let problems =
        vec![ConnectorProblem { connector: "c".to_owned(), text: "no file".to_owned(), unsupported: true }];
    vec![
        set(1, "c", put("{}", 2)),
        set(2, "c", pause(Some("why"), 1)),
        set(3, "c", Change::Ready(WorkerReady { worker: 1, version: 2 })),
        set(4, "gone", put("{}", 1)),
        set(5, "gone", Change::Delete(true)),
        set(6, "gone", cleanup(2, 4, false)),
        set(7, "", Change::Report(ConnectorReport { node: 3, incarnation: 1, version: 4, problems })),
    ]
}

#[test]
fn only_real_changes_get_a_version_and_an_audit_entry() {
    let mut control = formed(CONNECTORS);
    let changes = [
        (1, put("a", 1)),
        (2, put("a", 1)),
        (3, put("b", 1)),
        // This is a late retry, which must not undo the change before it.
        (1, put("a", 1)),
        (4, pause(Some("first"), 0)),
        (5, pause(Some("second"), 0)),
    ];
    for (id, change) in changes {
        apply(&mut control, set(id, "c", change)).unwrap();
    }
    let connector = control.connectors().get("c").unwrap();
    assert_eq!(
        (&*connector.document, connector.version, connector.paused_reason.as_deref()),
        ("b", 3, Some("first"))
    );
    let audit = control.access().changes().map(|change| change.what.concat());
    assert!(audit.eq(["connector c: new", "connector c: changed", "connector c: paused"]));
    for stale in [pause(None, 2), Change::Ready(WorkerReady { worker: 0, version: 2 })] {
        assert_eq!(apply(&mut control, set(6, "c", stale)), Err(Refusal::StaleVersion));
    }
}

#[test]
fn a_checkpoint_survives_changes_but_not_a_deletion() {
    let save = |version| Change::Checkpoint(SaveCheckpoint { version, text: "saved".to_owned() });
    let checkpoint = |control: &Control| control.connectors().get("c").unwrap().checkpoint.clone();
    let mut old = formed(CHECKPOINTS - 1);
    apply(&mut old, set(1, "c", put("a", 1))).unwrap();
    assert_eq!((apply(&mut old, set(2, "c", save(1))), checkpoint(&old)), (Err(Refusal::Level), None));

    let mut control = formed(CHECKPOINTS);
    for (id, change) in (1..).zip([put("a", 1), save(1), put("b", 1)]) {
        apply(&mut control, set(id, "c", change)).unwrap();
    }
    assert_eq!(apply(&mut control, set(4, "c", save(1))), Err(Refusal::StaleVersion));
    assert_eq!(checkpoint(&control).as_deref(), Some("saved"));
    for (id, change) in (5..).zip([Change::Delete(true), cleanup(1, 3, true), put("a", 1)]) {
        apply(&mut control, set(id, "c", change)).unwrap();
    }
    assert_eq!(checkpoint(&control).as_deref(), Some(""));
}

#[test]
fn the_level_and_the_limits_are_enforced() {
    assert_eq!(apply(&mut formed(ACCESS), set(1, "c", put("a", 1))), Err(Refusal::Level));
    let mut control = formed(CONNECTORS);
    for change in [put(&"x".repeat(MAX_CONNECTOR_BYTES + 1), 1), put("a", 0), put("a", 17)] {
        assert_eq!(apply(&mut control, set(1, "c", change)), Err(Refusal::Invalid));
    }
    assert_eq!(apply(&mut control, set(1, "c", Change::Delete(true))), Err(Refusal::UnknownConnector));
    for id in 0..MAX_CONNECTORS as u64 {
        control.apply(&control_command(NOW, set(id, &id.to_string(), put("a", 1))));
    }
    assert_eq!(apply(&mut control, set(1_000, "c", put("a", 1))), Err(Refusal::Limit));
    apply(&mut control, set(1_001, "0", put("b", 1))).unwrap();
}

#[test]
fn a_client_id_is_not_used_again_until_one_node_has_deleted_its_session() {
    let mut control = formed(CONNECTORS);
    apply(&mut control, set(1, "c", put("a", 3))).unwrap();
    apply(&mut control, set(2, "c", put("b", 2))).unwrap();
    assert_eq!(apply(&mut control, set(3, "c", put("a", 3))), Err(Refusal::Busy));
    apply(&mut control, set(4, "c", cleanup(1, 2, false))).unwrap();
    apply(&mut control, set(5, "c", Change::Delete(true))).unwrap();
    for (change, refusal) in [
        (cleanup(1, 2, true), Refusal::StaleVersion),
        (cleanup(2, 3, false), Refusal::Busy),
        (put("a", 1), Refusal::Busy),
    ] {
        assert_eq!(apply(&mut control, set(6, "c", change)), Err(refusal));
    }
    apply(&mut control, Command::NodeDown(NodeDown { id: 1, incarnation: 1 })).unwrap();
    assert_eq!(apply(&mut control, set(7, "c", cleanup(1, 3, true))), Err(Refusal::StaleIncarnation));
    for change in [cleanup(2, 3, false), cleanup(2, 3, true), put("a", 1)] {
        apply(&mut control, set(8, "c", change)).unwrap();
    }
    let connector = control.connectors().get("c").unwrap();
    assert_eq!((connector.share, &connector.ready[..], connector.cleaner), (0, &[0][..], 0));
}

#[test]
fn recovery_keeps_connectors_and_a_restore_pauses_them() {
    let mut old = Control::new();
    // The bootstrap is lost, and so is the cleanup after the deletion.
    for command in [set(1, "c", put("a", 1)), set(2, "c", Change::Delete(true)), set(3, "c", put("b", 1))] {
        old.apply_after_gap(&control_command(NOW, command));
    }
    let mut new = formed(1);
    new.adopt_connectors(&old);
    let new = Control::decode_snapshot(&new.encode_snapshot()).unwrap();
    let connector = new.connectors().get("c").unwrap();
    assert!(connector.document == "b" && connector.paused_reason.is_some());
    assert_eq!(new.connectors().version(), old.connectors().version());
}
