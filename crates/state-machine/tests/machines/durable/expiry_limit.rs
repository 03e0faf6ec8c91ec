//! A maximum expiry interval that is applied to existing sessions.

use zwerm_state_machine::limits::MAX_DUE;
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::{Claim, LimitExpiry};

use super::fixture::{claim_of, disconnected, to};
use crate::commands::{NOW, Replica};

fn limit(maximum_s: u32, from: &str) -> Command {
    Command::LimitExpiry(LimitExpiry { maximum_s, from_client_id: from.into() })
}

#[test]
fn the_maximum_counts_from_the_disconnection_and_lengthens_nothing() {
    let mut shard = Replica::new();
    for (client, expiry_s, left_ms) in
        [("old", u32::MAX, 0), ("recent", 3_600, 90_000), ("short", 20, 90_000)]
    {
        let epoch = shard.join(&Claim { expiry_s, ..claim_of(client) }, &[to("t", 1)]);
        shard.apply_ok(NOW + left_ms, disconnected(client, epoch, 0));
    }
    let online = shard.claim(&Claim { expiry_s: u32::MAX, ..claim_of("online") }).epoch;
    shard.publish("t", "queued");
    shard.apply_ok(NOW + 100_000, limit(60, ""));
    let mut shard = shard.restored();
    assert!(shard.session("old").is_none());
    assert_eq!(shard.queued_messages(), 2);
    shard.apply_ok(NOW + 200_000, disconnected("online", online, 0));
    let ends = ["recent", "short", "online"].map(|client| shard.owner(client).unwrap().session_expires_ms());
    assert_eq!(ends, [150_000, 110_000, 260_000].map(|after_ms| Some(NOW + after_ms)));
    shard.tick(NOW + 260_000);
    assert_eq!((shard.sessions(), shard.referenced_messages()), (0, 0));
}

#[test]
fn with_a_maximum_of_zero_a_connected_session_ends_with_its_connection() {
    let mut shard = Replica::new();
    let epoch = shard.claim(&claim_of("c")).epoch;
    shard.apply_ok(NOW, limit(0, ""));
    let mut shard = shard.restored();
    assert!(shard.session("c").is_some());
    shard.apply_ok(NOW, disconnected("c", epoch, 0));
    assert_eq!((shard.sessions(), shard.clients()), (0, 0));
}

#[test]
fn one_command_visits_a_bounded_number_of_clients() {
    let mut shard = Replica::new();
    let name = |number: usize| format!("{number:06}");
    for number in 0..=MAX_DUE {
        shard.claim(&claim_of(&name(number)));
    }
    shard.apply_ok(NOW, limit(1, ""));
    assert_eq!(shard.first_expiry_above(1, ""), Some(name(MAX_DUE).as_str()));
    shard.apply_ok(NOW, limit(1, &name(MAX_DUE)));
    assert_eq!(shard.first_expiry_above(1, ""), None);
}

#[test]
fn the_session_of_a_connector_is_exempt() {
    let mut shard = Replica::new();
    let client = "$connector/history";
    let epoch = shard.claim(&Claim { expiry_s: u32::MAX, ..claim_of(client) }).epoch;
    shard.apply_ok(NOW, disconnected(client, epoch, 0));
    assert_eq!(shard.first_expiry_above(60, ""), None);
    shard.apply_ok(NOW + 100_000, limit(60, ""));
    assert!(shard.session(client).is_some());
}
