//! Presence events: their bytes, their order in the outbox, and when they are produced.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use prost::Message as _;
use zwerm_state_machine::limits::{MAX_PRESENCE, MAX_TOPIC_CLIENT_ID};
use zwerm_state_machine::presence::{Details, Event};
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::*;
use zwerm_state_machine::{Control, message};

use crate::commands::{NOW, Replica, apply, durable, form, routes, text, vanished, with_will};

fn on(node: u64) -> Presence {
    Presence { node: format!("node-{node}"), ..Presence::default() }
}

fn announced(claim: Claim) -> Claim {
    let presence = Presence { protocol: "MQTT 5.0".into(), ..on(claim.node) };
    Claim { presence: presence.encode_to_vec().into(), ..claim }
}

fn released(epoch: u64) -> Command {
    Command::Release(Release {
        presence: Some(Presence { reason: "normal".into(), ..on(1) }),
        ..vanished(epoch)
    })
}

fn lost(presence: Option<Presence>) -> Command {
    Command::OwnerLost(OwnerLost { node: 1, incarnation: 1, presence })
}

/// Summarizes the outbox. An event is its kind, node and epoch, and its reason if it has one.
fn outbox(shard: &Replica) -> Vec<String> {
    let summarize = |payload: String| {
        let Ok(event) = serde_json::from_str::<serde_json::Value>(&payload) else { return payload };
        let parts = ["event", "node", "epoch", "reason"].iter().filter_map(|name| event.get(name));
        parts.map(ToString::to_string).collect::<Vec<_>>().join(" ").replace('"', "")
    };
    shard.fired().into_iter().map(summarize).collect()
}

/// Replicas build these bytes independently. Change them only with a new feature level.
#[test]
fn the_bytes_of_events_are_frozen() {
    let mut shard = Replica::new();
    let client_id = "a/b+#% \"é\\\n\u{1}~_.-".to_owned();
    let presence =
        Presence { user: "anna".into(), address: "::1".into(), protocol: "MQTT 3.1.1".into(), ..on(1) };
    let claim =
        Claim { client_id: client_id.clone(), presence: presence.encode_to_vec().into(), ..durable() };
    shard.claim_at(1_798_286_400_050, &claim);
    shard.apply_ok(1_798_286_401_000, lost(None));
    shard.claim(&announced(Claim { node: 2, ..durable() }));
    let events: Vec<_> = shard.outbox().map(|(_, entry)| shard.message(entry.message)).collect();
    let expected = [
        (
            "$events/connected/a%2Fb%2B%23%25%20%22%C3%A9%5C%0A%01~_.-",
            r#"{"event":"connected","client":"a/b+#% \"é\\\n\u0001~_.-","node":"node-1","time":"2026-12-26T12:00:00.050Z","epoch":1,"user":"anna","address":"::1","protocol":"MQTT 3.1.1","session_present":false}"#,
        ),
        (
            "$events/disconnected/a%2Fb%2B%23%25%20%22%C3%A9%5C%0A%01~_.-",
            r#"{"event":"disconnected","client":"a/b+#% \"é\\\n\u0001~_.-","node":"node-1","time":"2026-12-26T12:00:01.000Z","epoch":1,"reason":"node_lost"}"#,
        ),
        (
            "$events/connected/client",
            r#"{"event":"connected","client":"client","node":"node-2","time":"1970-01-01T00:16:40.000Z","epoch":2,"user":null,"address":null,"protocol":"MQTT 5.0","session_present":false}"#,
        ),
    ];
    let found: Vec<_> = events.iter().map(|event| (&*event.topic, text(event))).collect();
    assert_eq!(found, expected.map(|(topic, payload)| (topic, payload.to_owned())));
    let rest = Message { topic: String::new(), payload: Vec::new().into(), ..events[0].clone() };
    let properties = Properties {
        payload_format: Some(true),
        content_type: Some("application/json".into()),
        ..Properties::default()
    };
    assert_eq!(
        rest,
        Message {
            qos: 1,
            properties: Some(Box::new(properties)),
            publisher: client_id,
            ..Message::default()
        }
    );
}

#[test]
fn client_id_that_does_not_fit_into_a_topic_is_replaced_by_its_hash() {
    let topic = |client: &str| {
        let details = Details::Unsubscribed { filter: "t" };
        let event = Event { client, node: None, at_ms: NOW, epoch: 1, details }.message();
        assert!(text(&event).contains(client));
        message::topic(&event).unwrap().to_string()
    };
    assert_eq!(topic(&"a".repeat(MAX_TOPIC_CLIENT_ID)).len(), 65_535);
    assert_eq!(
        topic(&"a".repeat(MAX_TOPIC_CLIENT_ID + 1)),
        "$events/unsubscribed/%%00e70b92c9a7836e9627d8986aba586e"
    );
    assert!(topic(&"/".repeat(30_000)).starts_with("$events/unsubscribed/%%"), "the encoded length counts");
}

#[test]
fn every_way_to_end_a_connection_is_reported_once_before_its_will_and_the_next_connection() {
    let next = || announced(Claim { node: 2, ..durable() });
    for (end, reason) in [
        (released(1), "normal"),
        (Command::Release(vanished(1)), "connect_failed"),
        (lost(Some(on(1))), "node_lost"),
        (Command::Claim(Claim { wait_for_previous: true, ended: 1, ..next() }), "taken_over"),
    ] {
        let mut shard = Replica::new();
        assert!(shard.claim(&announced(with_will(durable(), "will", 0))).announced);
        assert!(shard.claim(&Claim { wait_for_previous: true, ..next() }).waits);
        let mut shard = shard.restored();
        shard.reply(NOW, end);
        shard.claim(&next());
        shard.apply_rejected(released(1));
        shard.apply_ok(NOW, lost(Some(on(1))));
        shard.claim(&next());
        let first = format!("disconnected node-1 1 {reason}");
        let rest = ["will", "connected node-2 2", "disconnected node-2 2 taken_over", "connected node-2 3"];
        assert_eq!(outbox(&shard), [&["connected node-1 1", &first][..], &rest].concat());
    }
}

#[test]
fn end_of_an_unannounced_connection_is_reported_only_on_request() {
    for (end, expected) in [
        (Command::Release(vanished(1)), &[][..]),
        (lost(None), &[]),
        (Command::Claim(durable()), &[]),
        (released(1), &["disconnected node-1 1 normal"]),
        (lost(Some(on(1))), &["disconnected node-1 1 node_lost"]),
        (
            Command::Claim(announced(Claim { node: 2, ..durable() })),
            &["disconnected null 1 taken_over", "connected node-2 2"],
        ),
    ] {
        let mut shard = Replica::new();
        assert!(!shard.claim(&durable()).announced);
        shard.reply(NOW, end);
        assert_eq!(outbox(&shard), expected);
    }
}

#[test]
fn silent_connection_reports_only_the_connection_that_it_ends() {
    for end in [released(2), lost(Some(on(1)))] {
        let mut shard = Replica::new();
        shard.claim(&durable());
        assert!(!shard.claim(&announced(Claim { silent: true, ..durable() })).announced);
        let mut shard = shard.restored();
        shard.apply_ok(NOW, end);
        assert_eq!(outbox(&shard), ["disconnected node-1 1 taken_over"]);
    }
}

#[test]
fn full_outbox_rejects_announced_claims_but_takes_disconnected_events() {
    let mut shard = Replica::new();
    let epoch = shard.claim(&announced(durable())).epoch;
    let presence = Presence { user: "u".repeat(65_535), ..on(1) }.encode_to_vec();
    let large = Claim { client_id: "large".into(), presence: presence.into(), ..durable() };
    while matches!(shard.reply(NOW, Command::Claim(large.clone())), shard_reply::Reply::Claimed(_)) {}
    assert_eq!(shard.apply_rejected(Command::Claim(announced(durable()))), Refusal::Busy);
    let before = shard.outbox_len();
    shard.apply_ok(NOW, released(epoch));
    shard.claim(&durable());
    assert_eq!(shard.outbox_len(), before + 1);
}

#[test]
fn invalid_details_are_rejected() {
    for (presence, refusal) in [(vec![0xff], Refusal::Invalid), (vec![0; MAX_PRESENCE + 1], Refusal::Limit)] {
        let claim = Claim { presence: presence.into(), ..durable() };
        assert_eq!(Replica::new().apply_rejected(Command::Claim(claim)), refusal);
    }
}

#[test]
fn commands_ask_for_events_only_if_they_may_have_a_subscriber() {
    let mut control = Control::new();
    apply(&mut control, control_command::Command::Bootstrap(form())).unwrap();
    for (version, filter, is_subscribed) in
        [(1, "$share/g/#", false), (2, "$events/subscribed/#", false), (3, "$events/disconnected/+", true)]
    {
        let set = routes(1, version, true, &[(filter, 1)]);
        apply(&mut control, control_command::Command::Routes(set)).unwrap();
        assert_eq!(control.presence(2, false), is_subscribed.then(|| on(2)), "{filter}");
        assert_eq!(control.presence(2, true), Some(on(2)));
    }
}
