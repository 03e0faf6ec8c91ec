//! What an impatient client does differently, after the example of Paho, MQTT.js and ESP firmware.
//!
//! It sends its requests right behind the CONNECT, and gives up on a node that is slow to answer. It may leave the
//! socket of such an attempt open, as a proxy or a NAT does. Start at [`Client::pipeline_requests`].

use zwerm_wire::QoS;

use super::connection::{Connection, Phase};
use super::plan::{self, MsRange};
use super::session::Outgoing;
use super::{Client, Environment};

/// How long the socket of an abandoned attempt stays open, if it does. That outlasts most faults.
const LEAK_MS: u64 = 20_000;

/// The configuration of an impatient client. Such a client also uses the lowest free packet ID.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Impatience {
    /// How long it waits for a CONNACK or a PINGRESP.
    pub(crate) timeout_ms: MsRange,
    /// The percentage of abandoned attempts whose socket stays open.
    pub(crate) leak_percent: u64,
}

impl Client {
    /// Sends the unacknowledged messages behind the CONNECT, without knowing whether the session still exists.
    pub(super) fn pipeline_requests(
        &mut self,
        connection: &mut Connection,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        self.session.disconnected();
        self.retransmit(connection, now_ms, env);
        self.send_requests(connection, now_ms, env);
    }

    /// Publishes the retained message that replaces the client's will, once per connection.
    pub(super) fn announce(&mut self, connection: &mut Connection, now_ms: u64, env: &mut impl Environment) {
        let is_due = |_: &_| !connection.is_announced && self.session.may_publish();
        let Some(topic) = self.plan.status_topic.clone().filter(is_due) else { return };
        connection.is_announced = true;
        let message = env.next_message();
        let online = Outgoing::new(message, &topic, QoS::AtLeastOnce, true, plan::payload(message, 0));
        let online = self.session.track(online);
        self.send(connection, &online, false, now_ms, env);
    }

    /// Closes a connection that the client is done with, unless it is an attempt that leaks. A leaked one is never read.
    pub(super) fn discard(&mut self, connection: Connection, now_ms: u64) {
        let is_attempt = matches!(connection.phase, Phase::Connecting { .. });
        if is_attempt && self.plan.impatience.is_some_and(|it| self.rng.percent(it.leak_percent)) {
            self.leaked.push_back((now_ms + LEAK_MS, connection));
        }
    }

    pub(super) fn close_leaked(&mut self, now_ms: u64) {
        while self.leaked.pop_front_if(|(until_ms, _)| *until_ms <= now_ms).is_some() {}
    }
}
