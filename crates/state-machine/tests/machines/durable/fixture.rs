//! Helpers that build and apply the commands of one client.

use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::shard_reply::Reply;
use zwerm_state_machine::records::*;

use crate::commands::{NOW, Replica, durable, message, text};

/// A subscription without options.
pub(crate) fn to(filter: &str, qos: u32) -> Subscription {
    Subscription { filter: filter.into(), qos, ..Subscription::default() }
}

/// A durable claim of a client by node 1.
pub(crate) fn claim_of(client: &str) -> Claim {
    Claim { client_id: client.into(), ..durable() }
}

pub(crate) fn limited(client: &str, messages: u64, bytes: u64, full: QueueFull) -> Claim {
    Claim { queue: Some(QueueLimit { messages, bytes, full: full.into() }), ..claim_of(client) }
}

pub(crate) fn subscribe(client: &str, epoch: u64, subscriptions: &[Subscription]) -> Command {
    let subscriptions = subscriptions.to_vec();
    Command::Subscribe(Subscribe {
        client_id: client.into(),
        epoch,
        subscriptions,
        replay: false,
        only_keeps: false,
    })
}

pub(crate) fn enqueue(message: Message) -> Enqueue {
    Enqueue { message: Some(message), plain: true, ..Enqueue::default() }
}

pub(crate) fn deliver(client: &str, message: Message) -> Deliver {
    Deliver { client_id: client.into(), message: Some(message), qos: 1, ..Deliver::default() }
}

pub(crate) fn acknowledge(client: &str, epoch: u64, done: &[u64], received: &[u64]) -> Command {
    let done = done.to_vec();
    let received = received.to_vec();
    Command::Acknowledge(Acknowledge { client_id: client.into(), epoch, done, received })
}

/// A release after an ungraceful disconnect. The owner had sent the queue up to position `sent`.
pub(crate) fn disconnected(client: &str, epoch: u64, sent: u64) -> Command {
    Command::Release(Release { client_id: client.into(), epoch, fire_will: true, sent, ..Release::default() })
}

impl Replica {
    /// Claims a session, subscribes it and returns its epoch.
    pub(crate) fn join(&mut self, claim: &Claim, subscriptions: &[Subscription]) -> u64 {
        let epoch = self.claim(claim).epoch;
        self.subscribe(&claim.client_id, epoch, subscriptions);
        epoch
    }

    pub(crate) fn subscribe(
        &mut self,
        client: &str,
        epoch: u64,
        subscriptions: &[Subscription],
    ) -> Vec<SubscribedFilter> {
        match self.reply(NOW, subscribe(client, epoch, subscriptions)) {
            Reply::Subscribed(subscribed) => subscribed.filters,
            other => panic!("not subscribed: {other:?}"),
        }
    }

    pub(crate) fn enqueue(&mut self, enqueue: Enqueue) -> (u32, u32) {
        self.apply_queueing(Command::Enqueue(enqueue))
    }

    pub(crate) fn deliver(&mut self, deliver: Deliver) -> (u32, u32) {
        self.apply_queueing(Command::Deliver(deliver))
    }

    fn apply_queueing(&mut self, command: Command) -> (u32, u32) {
        match self.reply(NOW, command) {
            Reply::Enqueued(Enqueued { queued, dropped }) => (queued, dropped),
            other => panic!("not queued: {other:?}"),
        }
    }

    /// Publishes with QoS 1 and returns the numbers of queued and dropped messages.
    pub(crate) fn publish(&mut self, topic: &str, payload: &str) -> (u32, u32) {
        self.enqueue(enqueue(message(topic, payload)))
    }

    /// Payloads in a client's queue, in order.
    pub(crate) fn queued_payloads(&self, client: &str) -> Vec<String> {
        self.queue(client, 0).map(|queued| text(self.message(queued.message))).collect()
    }

    pub(crate) fn positions(&self, client: &str, after: u64) -> Vec<u64> {
        self.queue(client, after).map(|queued| queued.position).collect()
    }
}
