//! A client with a will that ends its connections by abort, DISCONNECT or takeover.
//!
//! Each connection has a distinct will. Start at `WillClient::run`.

use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::select;
use tokio::time::{Instant, sleep, sleep_until};
use zwerm_oracle::Will;

use super::RETRY_DELAY;
use crate::client::{Client, ClientEvent, Connection};
use crate::network::Side;
use crate::world::{Phase, World};

/// The range of time that a connection lasts, in milliseconds.
const CONNECTED_MS: RangeInclusive<u64> = 1_000..=8_000;
/// The range of time between connections, in milliseconds. It covers values below and above the will delay.
const OFFLINE_MS: RangeInclusive<u64> = 0..=8_000;

/// A client that connects with wills.
pub(super) struct WillClient {
    world: Rc<World>,
    client: Client,
    /// A second client with the same ID, which takes the session over.
    duplicate: Client,
    topic: Arc<str>,
    /// The will delay in seconds.
    delay: u32,
}

impl WillClient {
    /// Creates a client that has not connected yet.
    pub(super) fn new(world: Rc<World>, client: Client, delay: u32) -> Self {
        let duplicate = client.duplicate();
        let topic = format!("chaos/will/{}", client.id()).into();
        Self { world, client, duplicate, topic, delay }
    }

    fn will(&self) -> Option<Will> {
        let message = self.world.next_message_number();
        let topic = Arc::clone(&self.topic);
        Some(Will { message, topic, qos: 2, retain: false, delay: self.delay })
    }

    /// Connects and disconnects until the load phase ends.
    pub(super) async fn run(mut self) {
        self.world.unfinished(true);
        while self.world.phase() == Phase::Load {
            let node = self.world.any_node();
            let will = self.will();
            match self.client.connect(node, will).await {
                Some(connection) => self.use_connection(connection, node).await,
                None => sleep(RETRY_DELAY).await,
            }
        }
        self.world.unfinished(false);
    }

    async fn use_connection(&mut self, mut connection: Connection, node: Side) {
        if !self.stay_connected(&mut connection).await {
            return self.client.abort(connection).await;
        }
        match self.world.random(0, 2) {
            0 => self.client.abort(connection).await,
            1 => self.client.disconnect(connection).await,
            _ => {
                let other_node = self.world.other_node(node);
                let will = self.will();
                let takeover = self.duplicate.connect(other_node, will).await;
                if let Some(mut takeover) = takeover {
                    self.stay_connected(&mut takeover).await;
                    self.duplicate.abort(takeover).await;
                }
                self.client.abort(connection).await;
            }
        }
        self.stay_offline().await;
    }

    /// Keeps a connection open for a random time. Returns `false` if it closed earlier.
    async fn stay_connected(&self, connection: &mut Connection) -> bool {
        let until = Instant::now()
            + Duration::from_millis(self.world.random(*CONNECTED_MS.start(), *CONNECTED_MS.end()));
        let mut phases = self.world.phases();
        loop {
            select! {
                event = connection.next() => if event == ClientEvent::Ended { return false },
                () = sleep_until(until) => return true,
                _ = phases.changed() => return true,
            }
        }
    }

    async fn stay_offline(&self) {
        let mut phases = self.world.phases();
        select! {
            () = sleep(Duration::from_millis(self.world.random(*OFFLINE_MS.start(), *OFFLINE_MS.end()))) => {}
            _ = phases.changed() => {}
        }
    }
}
