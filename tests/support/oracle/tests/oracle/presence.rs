//! P14: presence events are complete and in order.

use zwerm_oracle::ViolationKind::{Forged, Lost, Reordered};
use zwerm_oracle::{EventKind, Guarantee, PRESENCE_FILTER, Presence};

use crate::script::Script;

const UP: Presence = Presence::Connected { session_present: false };
const RESUMED: Presence = Presence::Connected { session_present: true };
const DOWN: Presence = Presence::Disconnected;

fn observed(script: Script) -> Script {
    script.durable("o", 1, false).subscribed("o", 1, PRESENCE_FILTER)
}

fn told(script: Script, events: &[(u64, Presence)]) -> Script {
    let tell = |script: Script, &(epoch, presence)| {
        script.event("o", 1, EventKind::PresenceReceived { client: "c".into(), epoch, presence })
    };
    events.iter().fold(script, tell).drained("o", 1)
}

/// A client that has lost one connection, and still has its second one.
fn reconnected() -> Script {
    observed(Script::new()).durable("c", 1, false).lost("c", 1).durable("c", 2, true)
}

#[test]
fn complete_events_pass_even_if_they_are_repeated() {
    told(reconnected(), &[(3, UP), (3, DOWN), (3, UP), (3, DOWN), (8, RESUMED)]).passes();
}

#[test]
fn missing_reordered_and_invented_events_are_violations() {
    for (events, kind) in [
        (&[][..], Lost),
        (&[(3, UP), (8, RESUMED)], Lost),
        (&[(3, DOWN), (8, RESUMED)], Lost),
        (&[(3, UP), (3, DOWN)], Lost),
        (&[(3, UP), (3, DOWN), (8, UP)], Lost),
        (&[(3, UP), (8, RESUMED), (3, DOWN)], Reordered),
        (&[(8, UP), (8, DOWN), (3, RESUMED)], Reordered),
        (&[(3, UP), (3, DOWN), (8, RESUMED), (8, DOWN)], Forged),
        (&[(3, UP), (3, DOWN), (8, RESUMED), (8, DOWN), (9, RESUMED)], Forged),
    ] {
        assert_eq!(told(reconnected(), events).violations(), [(Guarantee::P14, kind, None)], "{events:?}");
    }
}

#[test]
fn last_connection_of_a_client_that_is_gone_needs_its_disconnected_event() {
    let gone = || observed(Script::new()).transient("c", 1).lost("c", 1);
    told(gone(), &[(3, UP), (3, DOWN)]).passes();
    told(gone(), &[(3, UP)]).fails(Guarantee::P14, Lost, None);
}

#[test]
fn connection_that_precedes_the_subscription_needs_no_connected_event() {
    let early = || observed(Script::new().transient("c", 1)).lost("c", 1).transient("c", 2);
    told(early(), &[(3, DOWN), (8, UP)]).passes();
    told(early(), &[(3, DOWN), (8, DOWN)]).fails(Guarantee::P14, Lost, None);
}

#[test]
fn attempt_without_a_connack_has_both_events_or_none() {
    let abandoned = || observed(Script::new()).connect("c", 1, true, 0).lost("c", 1);
    told(abandoned(), &[]).passes();
    told(abandoned(), &[(3, UP), (3, DOWN)]).passes();
    told(abandoned(), &[(3, DOWN)]).fails(Guarantee::P14, Lost, None);
}
