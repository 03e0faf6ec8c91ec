//! A client with a will that stays on one node and never closes its connection. If the connection ends or the will is
//! published, the cluster caused it.
//!
//! Start at `Resident::run`.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::select;
use tokio::time::{MissedTickBehavior, interval, sleep};
use zwerm_oracle::Will;

use super::{RETRY_DELAY, Role, pinned_client};
use crate::client::{Client, ClientEvent, Connection};
use crate::network::Side;
use crate::world::{Phase, World};

/// The interval at which the client checks whether a fault has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A client that never leaves.
pub(super) struct Resident {
    world: Rc<World>,
    client: Client,
    node: Side,
    filters: Vec<(Arc<str>, u8)>,
}

impl Resident {
    /// Creates a client that has not connected yet.
    pub(super) fn new(world: Rc<World>, node: Side, number: u32, filter: Option<&str>) -> Self {
        let client = pinned_client(&world, &Role::Resident.client_id(node, number));
        Self { world, client, node, filters: Vec::from_iter(filter.map(|filter| (filter.into(), 1))) }
    }

    /// Stays connected until the run is over.
    pub(super) async fn run(mut self) {
        self.world.unfinished(true);
        while self.world.phase() != Phase::Over {
            let topic = format!("chaos/will/{}", self.client.id()).into();
            let will =
                Will { message: self.world.next_message_number(), topic, qos: 1, retain: false, delay: 0 };
            if let Some(mut connection) = self.client.connect(self.node, Some(will)).await {
                if connection.subscribe_without_timeout(&self.filters).await {
                    self.stay(&mut connection).await;
                }
                self.client.disconnect(connection).await;
            }
            sleep(RETRY_DELAY).await;
        }
        self.world.unfinished(false);
    }

    /// Waits until the connection closes or the run is over.
    ///
    /// An idle client does not notice that its node closed the connection while the network dropped packets. It
    /// therefore publishes a message after each fault, and is finished only when that is acknowledged.
    async fn stay(&self, connection: &mut Connection) {
        let topic = Arc::from("residents");
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut checked_epoch = None;
        let mut is_finished = false;
        while self.world.phase() != Phase::Over {
            select! {
                event = connection.next() => if event == ClientEvent::Ended { break },
                _ = ticks.tick() => {}
            }
            let epoch = self.world.fault_free_epoch();
            if epoch.is_some() && epoch != checked_epoch && connection.publish(&topic, 1, false).is_ok() {
                checked_epoch = epoch;
            }
            if !is_finished && self.world.phase() == Phase::Settle && connection.unacknowledged() == 0 {
                is_finished = true;
                self.world.unfinished(false);
            }
        }
        if is_finished {
            self.world.unfinished(true);
        }
    }
}
