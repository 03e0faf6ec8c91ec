//! A client that does not wait for the CONNACK, abandons a node that is slow to answer, and never sends DISCONNECT.
//!
//! `profiles` has the kinds of such clients. Start at `ImpatientClient::run`.

use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::select;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout};
use zwerm_harness::QoS;
use zwerm_oracle::Will;

use super::RETRY_DELAY;
use super::profiles::Profile;
use crate::network::Side;
use crate::raw_client::{RawClient, Socket};
use crate::world::{Phase, World};

/// The interval between two readings of a device, and between two pings.
const TICK: Duration = Duration::from_millis(300);
/// How long the client waits for an answer after the load phase, so that it gets a connection on a slow host too.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A client and its behavior.
pub(super) struct ImpatientClient {
    world: Rc<World>,
    client: RawClient,
    profile: Profile,
    /// The topic of the retained will, and of the retained message that replaces it.
    status_topic: Arc<str>,
    reading_topic: Arc<str>,
    /// Whether it asks for a clean start until it is accepted.
    wants_new_session: bool,
    /// Whether it keeps the history from being closed.
    is_unfinished: bool,
}

impl ImpatientClient {
    /// Creates a client that has not connected yet.
    pub(super) fn new(world: &Rc<World>, id: &str, profile: Profile) -> Self {
        Self {
            world: Rc::clone(world),
            client: RawClient::new(Rc::clone(world), id, profile.options),
            profile,
            status_topic: format!("devices/{id}/status").into(),
            reading_topic: format!("devices/{id}/reading").into(),
            wants_new_session: false,
            is_unfinished: false,
        }
    }

    /// Moves from node to node until the load phase ends, and then stays connected until the run is over.
    pub(super) async fn run(mut self) {
        let mut node = self.world.any_node();
        while self.world.phase() != Phase::Over {
            self.set_unfinished(true);
            if self.visit(node).await {
                self.wants_new_session = self.profile.resets && self.world.random(0, 2) == 0;
                self.stay_offline().await;
            } else {
                sleep(RETRY_DELAY).await;
            }
            node = self.world.other_node(node);
        }
        self.set_unfinished(false);
    }

    /// Uses one connection until it ends. Returns whether it was accepted.
    async fn visit(&mut self, node: Side) -> bool {
        let Ok(Ok(mut socket)) = timeout(self.answer_timeout(), self.client.open(node)).await else {
            return false;
        };
        let how = match self.converse(&mut socket).await {
            Ok(()) => "aborted by the client".to_owned(),
            Err(error) => error.to_string(),
        };
        let was_accepted = socket.is_accepted();
        self.client.close(socket, how);
        was_accepted
    }

    /// Returns when the client wants to leave, and fails if the node is silent or closes the connection.
    async fn converse(&mut self, socket: &mut Socket) -> Result<()> {
        let clean = self.profile.options.expiry == 0 || self.wants_new_session;
        let will = self.will();
        let mut must_announce = will.is_some();
        self.client.connect(socket, clean, will).await?;
        let leaves_at = self.profile.online_ms.as_ref().map(|range| Instant::now() + self.random(range));
        let mut heard_at = Instant::now();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_loading = self.world.phase() == Phase::Load;
            let is_due = leaves_at.is_some_and(|at| at <= Instant::now());
            if self.world.phase() == Phase::Over || (is_loading && is_due) {
                return Ok(());
            }
            let may_publish = socket.is_accepted() || self.profile.publishes_early;
            if must_announce && may_publish {
                must_announce = !self.client.publish(socket, &self.status_topic, QoS::One, true).await?;
            }
            self.set_unfinished(
                is_loading || must_announce || !socket.is_accepted() || !self.client.is_idle(),
            );
            // What has arrived is read first, so that a stall of this process does not pass for a silent node.
            select! {
                biased;
                frame = socket.next() => {
                    let frame = frame?;
                    self.client.handle(socket, &frame).await?;
                    if frame.is_publish() && is_loading && !self.profile.work.is_zero() {
                        sleep(self.profile.work).await;
                    }
                    heard_at = Instant::now();
                }
                () = sleep_until(heard_at + self.answer_timeout()) => match socket.is_accepted() {
                    true => bail!("abandoned by the client: the node was silent"),
                    false => bail!("abandoned by the client before the CONNACK"),
                },
                _ = ticks.tick() => {
                    if let Some(qos) = self.profile.readings.filter(|_| is_loading && may_publish) {
                        self.client.publish(socket, &self.reading_topic, qos, false).await?;
                    }
                    if socket.is_accepted() {
                        socket.ping().await?;
                    }
                }
            }
        }
    }

    /// Returns a new will, if this is a device.
    fn will(&self) -> Option<Will> {
        self.profile.readings.map(|_| Will {
            message: self.world.next_message_number(),
            topic: Arc::clone(&self.status_topic),
            qos: 1,
            retain: true,
            delay: 0,
        })
    }

    fn answer_timeout(&self) -> Duration {
        if self.world.phase() == Phase::Load { self.profile.timeout } else { SETTLE_TIMEOUT }
    }

    fn random(&self, milliseconds: &RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.world.random(*milliseconds.start(), *milliseconds.end()))
    }

    async fn stay_offline(&mut self) {
        self.set_unfinished(true);
        let mut phases = self.world.phases();
        select! {
            () = sleep(self.random(&self.profile.offline_ms)) => {}
            _ = phases.wait_for(|phase| *phase != Phase::Load) => {}
        }
    }

    fn set_unfinished(&mut self, is_unfinished: bool) {
        if std::mem::replace(&mut self.is_unfinished, is_unfinished) != is_unfinished {
            self.world.unfinished(is_unfinished);
        }
    }
}
