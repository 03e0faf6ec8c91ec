//! New clients that keep arriving at one node, to measure how long CONNECT and SUBSCRIBE take there.
//!
//! Each has its own client ID and filter, so that together they use all shards and every SUBSCRIBE adds a route. They
//! overlap, so that one that waits does not hide the others. Start at `run`.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Role, pinned_client};
use crate::network::Side;
use crate::world::{Phase, World};

/// The interval between two arrivals, and between two attempts of one client.
const INTERVAL: Duration = Duration::from_millis(400);
/// While this many clients are waiting, no more arrive.
const MAX_WAITING: usize = 16;

/// Starts clients until the load phase ends, and then waits for them.
pub(super) async fn run(world: Rc<World>, node: Side) {
    world.unfinished(true);
    let mut waiting = JoinSet::new();
    let mut number = 0;
    while world.phase() == Phase::Load {
        while let Some(finished) = waiting.try_join_next() {
            if let Err(error) = finished {
                world.record_failure(format!("a client task failed: {error}"));
            }
        }
        if waiting.len() < MAX_WAITING {
            number += 1;
            waiting.spawn_local(visit(Rc::clone(&world), node, Role::Newcomer.client_id(node, number)));
        }
        sleep(INTERVAL).await;
    }
    waiting.join_all().await;
    world.unfinished(false);
}

/// Connects, subscribes and disconnects. It retries with the same client ID, which belongs to the same shard.
async fn visit(world: Rc<World>, node: Side, id: String) {
    let filters = [(Arc::from(format!("new/{id}")), 1)];
    let mut client = pinned_client(&world, &id);
    loop {
        if let Some(mut connection) = client.connect(node, None).await {
            if connection.subscribe(&filters).await {
                return client.disconnect(connection).await;
            }
            client.abort(connection).await;
        }
        if world.phase() != Phase::Load {
            return;
        }
        sleep(INTERVAL).await;
    }
}
