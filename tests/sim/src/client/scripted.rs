//! The actions that a scenario can ask of a client. Each takes place at the client's next tick with an open connection.

use zwerm_oracle::RetainedRead;
use zwerm_wire::QoS;

use super::connection::Connection;
use super::plan::{self, MsRange};
use super::session::Outgoing;
use super::{Behavior, Client, Environment, Impatience, Patience, Plan, SubscriptionPlan};

/// A delay that no run lasts.
const NEVER_MS: MsRange = (1 << 40, (1 << 40) + 1);

/// A message that a client is yet to publish.
pub(super) struct QueuedMessage {
    topic: String,
    qos: QoS,
    retain: bool,
}

impl Plan {
    /// Like [`clean`](Self::clean), but the client never gives up, and the oracle requires its connection to survive.
    pub(crate) fn witness() -> Self {
        Self { patience: Some(Patience::Witness), ..Self::clean() }
    }

    /// Like [`clean`](Self::clean), but the client never gives up, and the oracle requires timely answers.
    pub(crate) fn probe() -> Self {
        Self { patience: Some(Patience::Probe), ..Self::clean() }
    }

    /// Makes the client impatient, except that it gives up on an attempt only when the scenario says so.
    pub(crate) fn impatient(self, leak_percent: u64) -> Self {
        Self { impatience: Some(Impatience { timeout_ms: NEVER_MS, leak_percent }), ..self }
    }

    /// Gives the client a retained will on `topic`, which it replaces on every connection.
    pub(crate) fn with_status(self, topic: &str) -> Self {
        Self { will_delay_s: Some(0), status_topic: Some(topic.into()), ..self }
    }
}

impl Client {
    pub(crate) fn queue_publish(&mut self, topic: &str, qos: QoS, retain: bool) {
        self.queued.push_back(QueuedMessage { topic: topic.to_owned(), qos, retain });
    }

    pub(crate) fn add_subscription(&mut self, filter: &str, qos: QoS, retained: RetainedRead) {
        self.plan.subscriptions.push(SubscriptionPlan { filter: filter.into(), qos, retained });
    }

    /// Opens a new connection without closing the old one.
    pub(crate) fn take_over(&mut self) {
        self.act_once(Behavior::TakesOver { every_ms: NEVER_MS });
    }

    /// Sends DISCONNECT, and stays offline until [`reconnect`](Self::reconnect).
    pub(crate) fn disconnect(&mut self) {
        self.act_once(Behavior::Disconnects { every_ms: NEVER_MS, offline_ms: NEVER_MS });
    }

    /// Closes the connection without a DISCONNECT, and stays offline until [`reconnect`](Self::reconnect).
    pub(crate) fn drop_connection(&mut self) {
        self.act_once(Behavior::DropsConnection { every_ms: NEVER_MS, offline_ms: NEVER_MS });
    }

    /// Sends the queued messages and DISCONNECT in one write, closes the connection, and reconnects a little later.
    pub(crate) fn close_without_waiting(&mut self) {
        self.act_once(Behavior::DisconnectsEarly { every_ms: NEVER_MS, offline_ms: (500, 501) });
    }

    /// Gives up on the current connection, even before its CONNACK. The oracle requires the next one to survive.
    pub(crate) fn retry_as_witness(&mut self) {
        self.connection.iter_mut().for_each(Connection::abort);
        self.plan.patience = Some(Patience::Witness);
    }

    /// Gives up on the current connection, even before its CONNACK, and opens the next one at once.
    pub(crate) fn retry(&mut self) {
        self.connection.iter_mut().for_each(Connection::abort);
        self.retries_at_once = self.connection.is_some();
        self.reconnect();
    }

    /// Like [`drop_connection`](Self::drop_connection), but also before the CONNACK or after the node has failed.
    pub(crate) fn leave(&mut self) {
        self.connection.iter_mut().for_each(Connection::abort);
        self.drop_connection();
        self.is_gone = true;
    }

    /// Stops asking for a clean start.
    pub(crate) fn resume_sessions(&mut self) {
        self.plan.clean = false;
    }

    /// Makes its later connections set no will and publish no status.
    pub(crate) fn stop_reporting_status(&mut self) {
        (self.plan.will_delay_s, self.plan.status_topic) = (None, None);
    }

    /// Stops acknowledging messages, until it is told to do something else.
    pub(crate) fn hang(&mut self) {
        self.plan.behavior = Behavior::Hangs;
    }

    /// Ends the absence of a client that is offline.
    pub(crate) fn reconnect(&mut self) {
        self.connect_at_ms = 0;
        self.is_gone = false;
    }

    fn act_once(&mut self, behavior: Behavior) {
        self.plan.behavior = behavior;
        self.behavior_at_ms = 0;
    }

    pub(super) fn publish_queued(
        &mut self,
        connection: &mut Connection,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        while let Some(QueuedMessage { topic, qos, retain }) =
            self.queued.pop_front_if(|_| self.session.may_publish())
        {
            let message = env.next_message();
            let outgoing = Outgoing::new(message, &topic.into(), qos, retain, plan::payload(message, 0));
            let outgoing = if qos == QoS::AtMostOnce { outgoing } else { self.session.track(outgoing) };
            self.send(connection, &outgoing, false, now_ms, env);
        }
    }
}
