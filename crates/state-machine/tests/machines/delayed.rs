//! Delayed publishes.

use zwerm_state_machine::limits::MAX_OUTBOX;
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::*;

use crate::commands::*;

fn delay(payload: &str, delay_s: u32) -> Delay {
    Delay { message: Some(message("later", payload)), delay_s, ..Delay::default() }
}

fn published(shard: &Replica) -> Vec<String> {
    shard.outbox().map(|(_, entry)| text(shard.message(entry.message))).collect()
}

#[test]
fn delayed_messages_fire_when_due_and_ties_keep_their_order() {
    let mut shard = Replica::new();
    for (payload, seconds) in [("b", 5), ("c", 5), ("a", 1), ("d", 4_000_000_000), ("now", 0)] {
        shard.apply_ok(NOW, Command::Delay(delay(payload, seconds)));
    }
    assert_eq!((shard.next_due_ms(), shard.delayed_messages()), (Some(NOW), 5));
    shard.tick(NOW + 999);
    assert_eq!(published(&shard), ["now"]);
    let mut shard = shard.restored();
    assert_eq!(shard.next_due_ms(), Some(NOW + 1_000));
    shard.tick(NOW + 5_000);
    assert_eq!(published(&shard), ["now", "a", "b", "c"]);
    shard.apply_ok(NOW, Command::OutboxPublished(OutboxPublished { upto: 4 }));
    assert_eq!((shard.delayed_messages(), shard.messages.len()), (1, 1));
}

#[test]
fn delay_from_an_outbox_is_deduplicated() {
    let mut shard = Replica::new();
    let again = Delay { origin: Some(Origin { shard: 4, sequence: 9 }), ..delay("x", 1) };
    for _ in 0..2 {
        shard.apply_ok(NOW, Command::Delay(again.clone()));
        assert_eq!(shard.delayed_messages(), 1);
    }
    let impossible = Delay { origin: Some(Origin { shard: 4, sequence: 0 }), ..delay("x", 1) };
    assert_eq!(shard.apply_rejected(Command::Delay(impossible)), Refusal::Invalid);
    assert_eq!(shard.apply_rejected(Command::Delay(Delay::default())), Refusal::Invalid);
}

#[test]
fn due_messages_wait_for_outbox_capacity() {
    let mut shard = Replica::new();
    let messages = MAX_OUTBOX + 100;
    for _ in 0..messages {
        shard.apply_ok(NOW, Command::Delay(delay("x", 1)));
    }
    while shard.next_due_ms().is_some() {
        shard.tick(NOW + 1_000);
    }
    assert_eq!((shard.outbox_len(), shard.delayed_messages()), (MAX_OUTBOX, 100));
    shard.apply_ok(NOW, Command::OutboxPublished(OutboxPublished { upto: 50 }));
    assert_eq!(shard.next_due_ms(), Some(NOW + 1_000), "the outbox has capacity again");
    shard.tick(NOW + 1_000);
    assert_eq!((shard.outbox_len(), shard.delayed_messages()), (MAX_OUTBOX, 50));
}
