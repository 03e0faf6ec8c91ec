//! Tests that a takeover completes only when the previous connection is known to be closed, despite network faults.

use futures::FutureExt;

use crate::recorder::{App, Recorded as _};
use zwerm_fixture::{World, address, soon, until};

const CLIENT: &str = "c";

fn incarnation(world: &World<App>, node: u64) -> u64 {
    world.cluster(node).own.incarnation()
}

/// Returns whether an incarnation has no lease, and another node knows that it is suspended or down.
fn is_fenced(world: &World<App>, node: u64, incarnation: u64) -> bool {
    let knows = |other: u64| {
        let control = &world.cluster(other).control;
        other != node && (control.is_suspended(node) || !control.is_up(node, incarnation))
    };
    !world.cluster(node).lease.is_valid() && (1..=3).any(knows)
}

fn was_kicked(world: &World<App>, node: u64, epoch: u64) -> bool {
    world.recorder(node).kicks.lock().contains(&(CLIENT.to_owned(), epoch))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kick_is_relayed_around_a_broken_link() {
    let world = World::formed().await;
    world.net.stall(&address(1), &address(2));
    let before = incarnation(&world, 1);
    soon("the takeover completes", world.cluster(2).data.takeovers.close_connection(1, before, CLIENT, 7))
        .await;
    assert!(was_kicked(&world, 1, 7), "completed without kicking the previous owner");
    world.net.heal(&address(1), &address(2));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeover_waits_until_an_unreachable_owner_has_no_lease() {
    let world = World::formed().await;
    let before = incarnation(&world, 1);
    world.isolate(1);
    soon("the takeover completes", world.cluster(2).data.takeovers.close_connection(1, before, CLIENT, 7))
        .await;
    assert!(is_fenced(&world, 1, before), "completed while the previous owner may have a lease");
    assert!(!was_kicked(&world, 1, 7), "the kick cannot have arrived");
    world.rejoin(1);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeover_waits_for_a_node_that_refuses_only_some_peers() {
    let world = World::formed().await;
    let before = incarnation(&world, 1);
    // Node 1 looks like a paused process to node 2, and like a dead one to node 3.
    world.net.stall(&address(1), &address(2));
    world.net.refuse(&address(1), &address(3));
    soon("the takeover completes", world.cluster(2).data.takeovers.close_connection(1, before, CLIENT, 7))
        .await;
    assert!(is_fenced(&world, 1, before), "completed while the previous owner may have a lease");
    world.rejoin(1);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeover_from_a_dead_process_completes() {
    let mut world = World::formed().await;
    let before = incarnation(&world, 1);
    world.kill(1).await;
    // The failure is detected from the refused connection or, on a very slow host, from the lease. Either way, no
    // takeover stays pending.
    soon("the takeover completes", world.cluster(2).data.takeovers.close_connection(1, before, CLIENT, 7))
        .await;
    soon("no takeover is pending", world.cluster(2).data.takeovers.wait_completed(CLIENT, 7)).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeover_waits_for_an_unfinished_earlier_takeover() {
    let world = World::formed().await;
    let first = incarnation(&world, 1);
    let second = incarnation(&world, 2);
    world.isolate(1);
    // Drop the future, as happens when the client disconnects.
    drop(world.cluster(2).data.takeovers.close_connection(1, first, CLIENT, 7));
    let mut pending = Box::pin(world.cluster(2).data.takeovers.wait_completed(CLIENT, 7));
    assert!(pending.as_mut().now_or_never().is_none() || is_fenced(&world, 1, first));
    soon("the takeover completes", world.cluster(3).data.takeovers.close_connection(2, second, CLIENT, 8))
        .await;
    assert!(was_kicked(&world, 2, 8));
    assert!(is_fenced(&world, 1, first), "completed while the first owner may have a lease");
    soon("no takeover is pending", pending).await;
    world.rejoin(1);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn one_refusal_does_not_complete_a_takeover_while_the_other_node_is_suspended() {
    let world = World::formed().await;
    world.net.stall(&address(2), &address(3));
    let control = &world.cluster(1).control;
    until("one end of the link is suspended", || control.is_suspended(2) || control.is_suspended(3)).await;
    let owner = if control.is_suspended(2) { 3 } else { 2 };
    let before = incarnation(&world, owner);
    world.net.refuse(&address(1), &address(owner));
    soon(
        "the takeover completes",
        world.cluster(1).data.takeovers.close_connection(owner, before, CLIENT, 7),
    )
    .await;
    assert!(is_fenced(&world, owner, before), "completed while the previous owner may have a lease");
    world.rejoin(owner);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn owner_that_was_presumed_dead_is_kicked_when_any_node_reaches_it_again() {
    for reaching in [2, 3] {
        let world = World::formed().await;
        let before = incarnation(&world, 1);
        world.net.refuse(&address(1), &address(2));
        world.net.refuse(&address(1), &address(3));
        for epoch in [7, 8] {
            let takeover = world.cluster(2).data.takeovers.close_connection(1, before, CLIENT, epoch);
            soon("the takeover completes", takeover).await;
        }
        assert!(!is_fenced(&world, 1, before), "waited for the lease of a node that looks dead");
        world.net.heal(&address(1), &address(reaching));
        until("the previous owner is kicked", || was_kicked(&world, 1, 7) && was_kicked(&world, 1, 8)).await;
        assert_eq!(incarnation(&world, 1), before);
        world.rejoin(1);
        world.stop().await;
    }
}
