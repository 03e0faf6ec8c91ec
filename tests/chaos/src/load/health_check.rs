//! Polls the readiness of a node, as a load balancer does.
//!
//! Start at `run`.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use zwerm_harness::get;

use crate::network::Side;
use crate::node::http_address;
use crate::world::{Phase, World};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A node that does not respond within this time is not ready.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Polls `/readyz` of one node until the run is over.
pub(super) async fn run(world: Rc<World>, node: Side) {
    let Ok(address) = world.address(node).map(http_address) else { return };
    while world.phase() != Phase::Over {
        let sent = world.now();
        match timeout(RESPONSE_TIMEOUT, get(address, "/readyz")).await {
            Ok(Ok(response)) => world.record_readiness(node, world.now(), response.status == 200),
            _ => world.record_readiness(node, sent, false),
        }
        sleep(POLL_INTERVAL).await;
    }
}
