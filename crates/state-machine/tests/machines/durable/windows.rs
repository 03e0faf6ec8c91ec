//! The QoS 2 messages that a client may have been sent: after the crash of its node, and in a queue that overflows.

use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::*;

use super::fixture::*;
use crate::commands::*;

/// Connects a client that may be sent two QoS 2 messages at a time, and queues messages with these QoS levels.
fn with_queue(limit: u64, levels: &[u32]) -> (Replica, Claim, u64) {
    let claim = Claim { window: 6, qos2_window: 2, ..limited("c", limit, 0, QueueFull::DropOldest) };
    let mut shard = Replica::new();
    let epoch = shard.join(&claim, &[to("a", 2)]);
    for qos in levels {
        shard.enqueue(enqueue(Message { qos: *qos, ..message("a", "x") }));
    }
    (shard.restored(), claim, epoch)
}

#[test]
fn a_crashed_owner_cannot_have_sent_beyond_either_window() {
    for (levels, received, maybe_sent) in
        [(&[2; 9][..], &[][..], 2), (&[2; 9], &[1], 3), (&[1, 2, 1, 2, 1, 2, 1], &[], 5), (&[1; 9], &[], 6)]
    {
        let (mut shard, claim, epoch) = with_queue(0, levels);
        shard.apply_ok(NOW, acknowledge("c", epoch, &[], received));
        shard.apply_ok(NOW, Command::OwnerLost(OwnerLost { node: 1, incarnation: 1, presence: None }));
        let resumed = shard.claim(&Claim { incarnation: 2, ..claim }).resumed.unwrap();
        assert_eq!(resumed.maybe_sent, maybe_sent, "{levels:?}");
    }
}

#[test]
fn overflow_spares_the_qos_2_window_of_a_connected_client() {
    assert_eq!(with_queue(4, &[1, 2, 2, 2, 2, 1, 2]).0.positions("c", 0), [2, 3, 6, 7]);
    assert_eq!(
        with_queue(2, &[2, 2, 2, 1]).0.positions("c", 0),
        [1, 2],
        "the new message is dropped instead"
    );
}

#[test]
fn overflow_releases_the_packet_ids_that_an_offline_client_may_hold() {
    let (mut shard, claim, epoch) = with_queue(4, &[2, 1, 2, 2]);
    shard.apply_ok(NOW, disconnected("c", epoch, 3));
    (0..4).for_each(|_| assert_eq!(shard.publish("a", "new"), (1, 1)));
    let mut shard = shard.restored();
    assert_eq!(shard.positions("c", 0), [5, 6, 7, 8]);
    assert_eq!(shard.claim(&claim).resumed.unwrap().released, [1, 3]);
    assert_eq!(shard.messages.len(), 4);
}

#[test]
fn a_message_that_was_dropped_while_its_owner_sent_it_is_released() {
    // The positions are in a chunk that is gone, before the first slot of the last chunk, and still pending.
    let (mut shard, claim, epoch) = with_queue(0, &[2; 70]);
    shard.apply_ok(NOW, acknowledge("c", epoch, &Vec::from_iter(1..=70), &[]));
    shard.publish("a", "71");
    let release = Release {
        client_id: "c".into(),
        epoch,
        sent: 71,
        unreleased: vec![5, 66, 71, 72],
        ..Release::default()
    };
    shard.apply_ok(NOW, Command::Release(release));
    let mut shard = shard.restored();
    shard.publish("a", "72");
    assert_eq!(shard.claim(&claim).resumed.unwrap().released, [5, 66]);
    assert_eq!(shard.restored().queued_payloads("c"), ["71", "72"]);
}
