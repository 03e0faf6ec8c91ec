//! A client that publishes at a steady rate, with a limited number of messages in flight.
//!
//! Start at `Publisher::run`.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::select;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use super::RETRY_DELAY;
use crate::client::{Client, ClientEvent, Connection};
use crate::network::Side;
use crate::world::{Phase, World};

/// The maximum number of unacknowledged messages.
const MAX_INFLIGHT: usize = 16;

/// A publishing client and its settings.
pub(super) struct Publisher {
    pub(super) world: Rc<World>,
    pub(super) client: Client,
    pub(super) topic: Arc<str>,
    pub(super) qos: u8,
    pub(super) retain: bool,
    /// If this is set, the client always connects to this node, even during a fault.
    pub(super) pinned: Option<Side>,
    pub(super) every: Duration,
    /// If a node acknowledges nothing for this long, the client reconnects.
    pub(super) ack_timeout: Duration,
}

impl Publisher {
    /// Publishes until the load phase ends, and then completes the in-flight messages.
    pub(super) async fn run(mut self) {
        self.world.unfinished(true);
        let mut node = self.pinned.unwrap_or_else(|| self.world.any_node());
        let mut phases = self.world.phases();
        while self.has_work() {
            match self.client.connect(node, None).await {
                Some(mut connection) => {
                    self.publish(&mut connection, &mut phases).await;
                    match self.has_work() {
                        true => self.client.abort(connection).await,
                        false => self.client.disconnect(connection).await,
                    }
                }
                None => sleep(RETRY_DELAY).await,
            }
            node = self.pinned.unwrap_or_else(|| self.world.other_node(node));
        }
        self.world.unfinished(false);
    }

    fn has_work(&self) -> bool {
        match self.world.phase() {
            Phase::Load => true,
            Phase::Settle => self.client.has_inflight(),
            Phase::Over => false,
        }
    }

    /// Publishes until the connection closes or there is no more work.
    async fn publish(&self, connection: &mut Connection, phases: &mut watch::Receiver<Phase>) {
        let mut ticks = interval(self.every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_progress = Instant::now();
        while self.has_work() {
            let is_waiting = connection.unacknowledged() > 0;
            let may_publish = self.world.phase() == Phase::Load && connection.unacknowledged() < MAX_INFLIGHT;
            select! {
                event = connection.next() => match event {
                    ClientEvent::Ended => return,
                    _ => last_progress = Instant::now(),
                },
                _ = ticks.tick(), if may_publish => {
                    if !is_waiting {
                        last_progress = Instant::now();
                    }
                    if connection.publish(&self.topic, self.qos, self.retain).is_err() {
                        return;
                    }
                }
                () = sleep_until(last_progress + self.ack_timeout), if is_waiting => return,
                _ = phases.changed() => {}
            }
        }
    }
}
