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

fn sendable(shard: &Replica, after: u64) -> Vec<u64> {
    shard.session("c").unwrap().sendable(after).map(|queued| queued.position).collect()
}

#[test]
fn an_owner_may_send_only_the_qos_2_messages_that_overflow_spares() {
    let (shard, ..) = with_queue(0, &[1, 2, 1, 2, 1, 2, 1]);
    assert_eq!(sendable(&shard, 0), [1, 2, 3, 4, 5]);
    assert_eq!(sendable(&shard, 3), [4, 5]);
    assert!(sendable(&shard, 5).is_empty());

    // The window spans two chunks.
    let (mut shard, _, epoch) = with_queue(0, &[2; 70]);
    shard.apply_ok(NOW, acknowledge("c", epoch, &Vec::from_iter(1..=62), &[]));
    assert_eq!(sendable(&shard, 63), [64]);
}

#[test]
fn a_smaller_window_still_includes_what_an_earlier_owner_may_have_sent() {
    let (mut shard, claim, epoch) = with_queue(0, &[2; 4]);
    shard.apply_ok(NOW, disconnected("c", epoch, 2));
    shard.claim(&Claim { qos2_window: 1, ..claim });
    assert_eq!(sendable(&shard, 0), [1, 2]);
}

#[test]
fn the_owner_is_woken_when_an_acknowledgment_opens_its_qos_2_window() {
    let (mut shard, _, epoch) = with_queue(0, &[1, 2, 2, 2, 2]);
    for (done, received, is_woken, last) in
        [(&[1][..], &[][..], false, 3), (&[], &[2], true, 4), (&[3], &[], true, 5), (&[], &[4], false, 5)]
    {
        shard.touched.clear();
        shard.apply_ok(NOW, acknowledge("c", epoch, done, received));
        assert_eq!((shard.touched.contains("c"), sendable(&shard, 0).pop()), (is_woken, Some(last)));
    }
}
