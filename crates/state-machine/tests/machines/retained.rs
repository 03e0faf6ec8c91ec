//! Retained messages: replacement, deletion, expiry and deduplication.

use bytes::Bytes;
use zwerm_state_machine::limits::MAX_DUE;
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::shard_reply::Reply;
use zwerm_state_machine::records::{Message, Origin, OwnerLost, Properties, Refusal, Retain, Retained, Tick};

use crate::commands::*;

const NEW: Retained = Retained { replaced: false, repeated: false, version: 0, changes_path: false };
const REPLACED: Retained = Retained { replaced: true, repeated: false, version: 0, changes_path: false };
const REPEATED: Retained = Retained { replaced: false, repeated: true, version: 0, changes_path: false };
/// What a duplicate from an outbox has replaced is no longer known.
const DUPLICATE: Retained = Retained { changes_path: true, ..REPEATED };

#[test]
fn a_retained_message_replaces_the_one_before_and_an_empty_one_deletes_it() {
    let mut shard = Replica::new();
    assert_eq!(shard.retain(message("a", "")), NEW);
    assert_eq!(shard.retained_count(), 0);
    assert_eq!(shard.retain(message("a", "1")), NEW);
    assert_eq!(shard.retain(message("a", "2")), REPLACED);
    assert_eq!(shard.retain(message("a/b", "3")), NEW);
    assert_eq!(shard.retained_payloads("a", NOW), ["2"]);
    assert_eq!(shard.retained_payloads("#", NOW), ["2", "3"]);
    assert_eq!(shard.retain(message("a", "")), REPLACED);
    assert_eq!(shard.retained_payloads("#", NOW), ["3"]);
}

#[test]
fn an_expired_message_is_not_found_and_the_next_tick_removes_it() {
    let mut shard = Replica::new();
    let expiring = |payload, at_ms| Message { expires_at_ms: at_ms, ..message("a", payload) };
    shard.retain(expiring("1", NOW + 10));
    shard.retain(expiring("2", NOW + 20));
    assert_eq!(shard.next_due_ms(), Some(NOW + 20), "the timer of the replaced message is removed");
    assert_eq!(shard.retained_payloads("#", NOW + 19), ["2"]);
    assert!(shard.retained_payloads("#", NOW + 20).is_empty());
    assert_eq!(shard.retained_count(), 1);
    shard.tick(NOW + 20);
    assert_eq!((shard.retained_count(), shard.next_due_ms()), (0, None));

    shard.retain(expiring("3", NOW + 30));
    shard.retain(message("a", "4"));
    assert_eq!(shard.next_due_ms(), None);
    assert_eq!(shard.retain(expiring("dead on arrival", NOW)), REPLACED);
    assert_eq!(shard.retained_count(), 0);
}

#[test]
fn expiry_work_per_tick_is_bounded() {
    let mut shard = Replica::new();
    for number in 0..=MAX_DUE {
        shard.retain(Message { expires_at_ms: NOW + 1, ..message(&format!("topic/{number}"), "x") });
    }
    shard.tick(NOW + 1);
    assert_eq!(shard.retained_count(), 1);
    assert_eq!(shard.next_due_ms(), Some(NOW + 1));
    shard.tick(NOW + 1);
    assert_eq!((shard.retained_count(), shard.next_due_ms()), (0, None));
}

#[test]
fn duplicate_from_an_outbox_does_not_overwrite_a_newer_message() {
    let mut shard = Replica::new();
    let mut retain = |sequence, payload: &str| {
        let origin = (sequence > 0).then_some(Origin { shard: 3, sequence });
        shard.reply(
            NOW,
            Command::Retain(Retain { message: Some(message("a", payload)), origin, ..Retain::default() }),
        )
    };
    assert_eq!(retain(2, "will"), Reply::Retained(NEW));
    assert_eq!(retain(0, "newer"), Reply::Retained(REPLACED));
    assert_eq!(retain(2, "will"), Reply::Retained(DUPLICATE));
    assert_eq!(shard.retained_payloads("a", NOW), ["newer"]);
    let mut shard = shard.restored();
    let origin = Some(Origin { shard: 3, sequence: 2 });
    let repeat = Retain { message: Some(message("a", "will")), origin, ..Retain::default() };
    assert_eq!(shard.reply(NOW, Command::Retain(repeat)), Reply::Retained(DUPLICATE));
    let origin = Some(Origin { shard: 9_999, sequence: 1 });
    let nowhere = Retain { message: Some(message("a", "x")), origin, ..Retain::default() };
    assert_eq!(shard.apply_rejected(Command::Retain(nowhere)), Refusal::Invalid);
}

#[test]
fn duplicate_from_an_outbox_supersedes_earlier_values_but_not_the_current_one() {
    let mut shard = Replica::new();
    let mut version = |sequence, payload: &str| {
        let origin = (sequence > 0).then_some(Origin { shard: 3, sequence });
        let retain = Retain {
            message: Some(message("a", payload)),
            origin,
            track_superseded: true,
            ..Retain::default()
        };
        let Reply::Retained(retained) = shard.reply(NOW, Command::Retain(retain)) else {
            panic!("not stored")
        };
        retained.version
    };
    let earlier = version(0, "earlier");
    version(1, "will");
    assert!(version(1, "will") >= earlier);
    let later = version(0, "later");
    assert!((earlier..later).contains(&version(1, "will")));
    version(2, "");
    assert!(version(2, "") >= later, "a repeated deletion supersedes the deleted value");
}

#[test]
fn stale_write_from_an_older_connection_or_dead_node_is_ignored() {
    let mut shard = Replica::new();
    let retain = |payload: &str, publisher: &str, epoch, incarnation| {
        let stored = Message { publisher: publisher.into(), publisher_epoch: epoch, ..message("a", payload) };
        Command::Retain(Retain { message: Some(stored), node: 1, incarnation, ..Retain::default() })
    };
    assert_eq!(shard.reply(NOW, retain("sent again", "p", 2, 7)), Reply::Retained(NEW));
    assert_eq!(shard.reply(NOW, retain("newer", "p", 2, 7)), Reply::Retained(REPLACED));
    assert_eq!(shard.reply(NOW, retain("sent first", "p", 1, 7)), Reply::Retained(REPEATED));
    let mut shard = shard.restored();
    assert_eq!(shard.reply(NOW, retain("sent first", "p", 1, 7)), Reply::Retained(REPEATED));
    assert_eq!(shard.reply(NOW, retain("of another", "q", 1, 7)), Reply::Retained(REPLACED));
    shard.reply(NOW, Command::OwnerLost(OwnerLost { node: 1, incarnation: 7, presence: None }));
    assert_eq!(shard.apply_rejected(retain("too late", "q", 9, 7)), Refusal::StaleIncarnation);
    assert_eq!(shard.retained_payloads("a", NOW), ["of another"]);
    assert_eq!(shard.reply(NOW, retain("back", "q", 9, 8)), Reply::Retained(REPLACED));
}

#[test]
fn a_value_is_marked_if_its_predecessor_may_have_taken_the_other_path() {
    let mut shard = Replica::new();
    for (topic, payload, qos, expected) in [
        ("ab", "first", 0, false),
        ("ab", "same QoS", 0, false),
        ("ab", "queued", 1, true),
        ("ab", "queued too", 2, false),
        ("ab", "follows", 0, true),
        ("ab", "same QoS", 0, false),
        ("ab", "", 1, true),
        ("a", "another topic", 0, false),
        ("ab", "follows the deletion", 0, true),
        ("ab", "", 0, false),
        ("b", "a new topic", 1, false),
        ("ab", "follows this deletion too", 1, true),
    ] {
        let message = Some(Message { qos, publisher_epoch: 1, ..message(topic, payload) });
        let reply = shard
            .reply(NOW, Command::Retain(Retain { message, track_superseded: true, ..Retain::default() }));
        assert!(matches!(reply, Reply::Retained(retained) if retained.changes_path == expected), "{payload}");
    }
}

#[test]
fn stale_write_is_detected_after_the_value_was_superseded_or_deleted() {
    let mut shard = Replica::new();
    let stored = |what: Retained, version| Reply::Retained(Retained { version, ..what });
    let retain = |payload: &str, publisher: &str, epoch, track_superseded| {
        let stored = Message { publisher: publisher.into(), publisher_epoch: epoch, ..message("a", payload) };
        Command::Retain(Retain { message: Some(stored), track_superseded, ..Retain::default() })
    };
    assert_eq!(shard.reply(NOW, retain("sent again", "p", 2, true)), stored(NEW, 1));
    // A message from a shard's outbox has no connection, and therefore no epoch.
    assert_eq!(shard.reply(NOW, retain("of its outbox", "p", 0, true)), stored(REPLACED, 2));
    assert_eq!(shard.reply(NOW, retain("of another", "q", 1, true)), stored(REPLACED, 3));
    assert_eq!(shard.reply(NOW, retain("sent first", "p", 1, true)), Reply::Retained(REPEATED));
    let mut shard = shard.restored();
    assert_eq!(shard.reply(NOW, retain("sent first", "p", 1, true)), Reply::Retained(REPEATED));
    assert_eq!(shard.retained_payloads("a", NOW), ["of another"]);
    assert_eq!(shard.reply(NOW, retain("", "q", 3, true)), stored(REPLACED, 4));
    assert_eq!(shard.reply(NOW, retain("deleted", "q", 2, true)), Reply::Retained(REPEATED));
    assert!(shard.retained_payloads("a", NOW).is_empty());
    assert_eq!(
        shard.reply(NOW, retain("new", "q", 3, true)),
        stored(Retained { changes_path: true, ..NEW }, 5)
    );
    // This is the behavior before feature level 3. It must be preserved while any older node remains.
    let mut shard = Replica::new();
    shard.reply(NOW, retain("sent again", "p", 2, false));
    shard.reply(NOW, retain("of another", "q", 1, false));
    assert_eq!(shard.reply(NOW, retain("sent first", "p", 1, false)), Reply::Retained(REPLACED));
    assert_eq!(shard.restored().reply(NOW, retain("sent first", "p", 1, true)), stored(REPLACED, 1));
}

#[test]
fn invalid_message_is_rejected() {
    let mut shard = Replica::new();
    let bad_response = Properties { response_topic: Some("a/+".into()), ..Properties::default() };
    for bad in [
        None,
        Some(message("", "x")),
        Some(message("a/+", "x")),
        Some(message("a\0", "x")),
        Some(message(&"a".repeat(65_536), "x")),
        Some(Message { qos: 3, ..message("a", "x") }),
        Some(Message { properties: Some(Box::new(bad_response)), ..message("a", "x") }),
    ] {
        let retain = Retain { message: bad, ..Retain::default() };
        assert_eq!(shard.apply_rejected(Command::Retain(retain)), Refusal::Invalid);
    }
}

#[test]
fn retained_message_does_not_pin_its_log_entry() {
    let entry = Bytes::from(vec![b'x'; 1 << 20]);
    let properties = Properties { correlation_data: Some(entry.slice(8..16)), ..Properties::default() };
    // It is large enough that a reader gets the stored bytes and not a copy.
    let small = Message {
        payload: entry.slice(0..1_000),
        properties: Some(Box::new(properties)),
        ..message("a", "")
    };
    let mut shard = Replica::new();
    shard.retain(small.clone());
    let filter = zwerm_wire::TopicFilter::new("a").unwrap();
    let (topic, stored) = shard.retained(&filter, NOW).next().unwrap();
    let stored = &stored.message(&topic);
    assert_eq!(*stored, small);
    assert_ne!(stored.payload.as_ptr(), small.payload.as_ptr());
    let data =
        |message: &Message| message.properties.as_ref().unwrap().correlation_data.as_ref().unwrap().as_ptr();
    assert_ne!(data(stored), data(&small));
    let again = shard.retained_message(&topic, NOW).unwrap().message(&topic);
    assert_eq!(again.payload.as_ptr(), stored.payload.as_ptr(), "readers share a large payload");
}

#[test]
fn out_of_line_payload_is_not_in_snapshots_and_is_deleted_with_its_message() {
    let retain = |message, out_of_line| {
        Command::Retain(Retain { message: Some(message), out_of_line, ..Retain::default() })
    };
    let mut shard = Replica::new();
    let large = "x".repeat(1_000);
    shard.reply(NOW, retain(Message { expires_at_ms: NOW + 5, ..message("a", &large) }, true));
    assert!(shard.encode_snapshot().len() < 100);
    for (end, found, stored) in [
        (retain(message("a", "apart"), true), &["apart"][..], 1),
        (retain(message("a", "inside"), false), &["inside"], 0),
        (retain(message("a", ""), true), &[], 0),
        (Command::Tick(Tick::default()), &[], 0),
    ] {
        let mut shard = shard.restored();
        assert_eq!(shard.retained_payloads("a", NOW), [large.as_str()]);
        shard.reply(NOW + 5, end);
        assert_eq!(shard.retained_payloads("a", NOW), found);
        assert_eq!(shard.messages.len(), stored, "{found:?}");
    }
}
