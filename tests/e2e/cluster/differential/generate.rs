//! Generates a script whose result on a single broker does not depend on timing. Start at [`script`].
//!
//! A round ends only where it must, or by chance, because operations that follow each other at once are what exposes
//! races. It must end after an operation whose acknowledgment does not prove that its messages are routed, and before one
//! that may discard messages that are on their way.

use std::collections::BTreeMap;

use rand::prelude::*;
use zwerm_harness::{QoS, Version};

use super::accepted;
use super::script::{Burst, CLIENTS, Change, Login, Message, Operation, Options, Origin, Script};

const TOPICS: [&str; 4] = ["home/door", "home/lamp", "home/lamp/level", "yard/lamp"];
const FILTERS: [&str; 7] = ["#", "home/#", "home/+", "+/lamp", "home/lamp/#", "home/door", "home/lamp"];
/// The number of random choices in a script. It must stay below 128, because each may use a subscription identifier.
const STEPS: u8 = 40;
/// One seed in this many has only clean sessions.
const CLEAN_SEED_INTERVAL: u64 = 5;

/// What the generator knows about a client.
#[derive(Debug, Default)]
struct State {
    connection: Option<Login>,
    has_persistent_session: bool,
    subscriptions: BTreeMap<&'static str, Options>,
}

struct Generator {
    rng: StdRng,
    script: Script,
    clients: [State; CLIENTS],
    /// The number of payloads that were generated.
    payloads: usize,
    /// Whether messages may be on their way to a client.
    is_unsettled: bool,
}

pub(super) fn script(seed: u64) -> Script {
    let mut rng = StdRng::seed_from_u64(seed);
    let versions = [(); CLIENTS].map(|()| if rng.random_bool(0.6) { Version::V5 } else { Version::V311 });
    let script = Script { seed, versions, operations: Vec::new(), origins: BTreeMap::new() };
    let mut generator =
        Generator { rng, script, clients: Default::default(), payloads: 0, is_unsettled: false };
    for step in 1..=STEPS {
        generator.step(step);
    }
    // Show what is left in the offline queues, and which messages are retained.
    for client in 0..CLIENTS {
        if generator.clients[client].connection.is_none() {
            generator.connect(client);
        }
    }
    generator.push(Operation::Subscribe { client: 0, filter: "#", options: Options::new(QoS::Two) });
    generator.settle();
    generator.script
}

impl Generator {
    fn step(&mut self, step: u8) {
        let client = self.rng.random_range(0..CLIENTS);
        if self.clients[client].connection.is_none() {
            self.connect(client);
            // Many clients subscribe right after every CONNACK.
            if self.clients[client].subscriptions.is_empty() || self.rng.random_bool(0.3) {
                self.subscribe(client, step);
            }
            return;
        }
        match self.rng.random_range(0..100) {
            0..25 => self.subscribe(client, step),
            25..31 => self.unsubscribe(client),
            31..73 => {
                let topic = self.pick(&TOPICS);
                self.publish(client, topic);
            }
            73..80 => self.disconnect(client),
            80..87 => {
                self.abort(client);
                self.settle();
            }
            87..96 => self.reconnect(client),
            _ => self.burst(client),
        }
        if self.rng.random_bool(0.2) {
            self.settle();
        }
    }

    fn connect(&mut self, client: usize) {
        let is_v5 = self.script.versions[client] == Version::V5;
        let persistent = !self.script.seed.is_multiple_of(CLEAN_SEED_INTERVAL) && self.rng.random_bool(0.85);
        let clean_start = !persistent || (is_v5 && self.rng.random_bool(0.1));
        // A small window keeps messages in the queue, as a slow client does.
        let receive_maximum = (persistent && is_v5 && self.rng.random_bool(0.3)).then_some(2);
        let will = self.rng.random_bool(0.6).then(|| {
            let topic = self.pick(&TOPICS);
            self.message(topic, 0.6)
        });
        let node = self.rng.random_range(0..3);
        let login = Login { node, clean_start, persistent, receive_maximum, will };
        self.end_connection_with_will(client);
        let state = &mut self.clients[client];
        if clean_start || !state.has_persistent_session {
            state.subscriptions.clear();
        }
        state.has_persistent_session = persistent;
        state.connection = Some(login.clone());
        self.push(Operation::Connect { client, login });
    }

    fn disconnect(&mut self, client: usize) {
        self.settle();
        self.clients[client].connection = None;
        self.script.operations.push(Operation::Disconnect { client });
    }

    fn abort(&mut self, client: usize) {
        self.settle();
        self.end_connection_with_will(client);
        self.push(Operation::Abort { client });
    }

    /// Replaces a connection, by a takeover or right after its loss. Like a device that announces that it is online,
    /// the client may then publish on the topic of its will, which is the only one with a defined order.
    fn reconnect(&mut self, client: usize) {
        let will = self.clients[client].connection.as_ref().and_then(|login| login.will.clone());
        self.settle();
        if self.rng.random_bool(0.4) {
            self.abort(client);
        }
        self.connect(client);
        if let Some(will) = will {
            if self.rng.random_bool(0.7) {
                self.publish(client, will.topic);
            }
            self.settle();
        }
    }

    /// Records that the next operation ends the client's connection, if it has one, and publishes its will.
    fn end_connection_with_will(&mut self, client: usize) {
        if let Some(Login { will: Some(will), .. }) = self.clients[client].connection.take() {
            let origin = Origin { is_will: true, ..self.origin(client, &will) };
            self.script.origins.insert((will.topic, will.payload), origin);
        }
    }

    fn subscribe(&mut self, client: usize, identifier: u8) {
        let filter = self.filter(client, 0.3);
        let mut options = Options::new(self.pick(&QoS::ALL));
        if self.script.versions[client] == Version::V5 {
            options.identifier = self.rng.random_bool(0.7).then_some(identifier);
            options.no_local = self.rng.random_bool(0.2);
            options.retain_as_published = self.rng.random_bool(0.3);
            options.retain_handling = self.pick(&[0, 0, 0, 1, 2]);
        }
        let subscriptions = &mut self.clients[client].subscriptions;
        if let Some(previous) = subscriptions.get(filter) {
            options = accepted::replacement_options(*previous, options);
        }
        subscriptions.insert(filter, options);
        self.push(Operation::Subscribe { client, filter, options });
    }

    fn unsubscribe(&mut self, client: usize) {
        let filter = self.filter(client, 0.9);
        self.settle();
        self.clients[client].subscriptions.remove(filter);
        self.script.operations.push(Operation::Unsubscribe { client, filter });
    }

    fn publish(&mut self, client: usize, topic: &'static str) {
        let count = self.pick(&[1, 1, 2, 3, 5]);
        let pipelined = count > 1 && self.rng.random_bool(0.5);
        let retained_share = self.pick(&[0.0, 0.5, 1.0, 1.0]);
        let mut messages = Vec::new();
        let mut origins = Vec::new();
        for _ in 0..count {
            let mut message = self.message(topic, retained_share);
            // A topic is deleted at most once, so that the empty payload identifies the message too.
            let may_delete = message.retain && self.script.origin(topic, "").is_none();
            if may_delete && self.rng.random_bool(0.15) {
                message.payload.clear();
            }
            let origin = Origin { pipelined, ..self.origin(client, &message) };
            if origins.iter().any(|earlier| accepted::leaves_retained_value_open(earlier, &origin)) {
                continue;
            }
            self.script.origins.insert((topic, message.payload.clone()), origin);
            origins.push(origin);
            messages.push(message);
        }
        self.push(Operation::Publish { client, messages, pipelined });
        let is_routed = |origin: &Origin| origin.qos != QoS::Zero && !accepted::takes_outbox(origin);
        if !origins.iter().all(is_routed) {
            self.settle();
        }
    }

    fn burst(&mut self, subscriber: usize) {
        let is_candidate =
            |client: &usize| *client != subscriber && self.clients[*client].connection.is_some();
        let candidates: Vec<usize> = (0..CLIENTS).filter(is_candidate).collect();
        let Some(&publisher) = candidates.choose(&mut self.rng) else { return };
        let mut has_overlap = false;
        let mut changes = Vec::new();
        for _ in 0..4 {
            let qos = self.pick(&[QoS::Zero, QoS::Zero, QoS::One, QoS::Two]);
            changes.push(if self.rng.random_bool(0.5) {
                Change::Resubscribe(qos)
            } else {
                has_overlap = !has_overlap;
                if has_overlap { Change::AddOverlap(qos) } else { Change::RemoveOverlap }
            });
        }
        let qos = self.pick(&[QoS::Zero, QoS::One]);
        self.settle();
        self.push(Operation::Burst(Burst { subscriber, publisher, qos, changes }));
        self.settle();
    }

    fn settle(&mut self) {
        if std::mem::take(&mut self.is_unsettled) {
            self.script.operations.push(Operation::Settle);
        }
    }

    /// Adds an operation that can cause deliveries.
    fn push(&mut self, operation: Operation) {
        self.script.operations.push(operation);
        self.is_unsettled = true;
    }

    /// Returns the origin of a message that the next operation publishes.
    fn origin(&self, publisher: usize, message: &Message) -> Origin {
        Origin {
            operation: self.script.operations.len(),
            publisher,
            is_publisher_persistent: self.clients[publisher].has_persistent_session,
            qos: message.qos,
            retain: message.retain,
            pipelined: false,
            is_will: false,
        }
    }

    fn message(&mut self, topic: &'static str, retained_share: f64) -> Message {
        self.payloads += 1;
        let payload = format!("m{}", self.payloads);
        Message { topic, payload, qos: self.pick(&QoS::ALL), retain: self.rng.random_bool(retained_share) }
    }

    /// Returns one of the client's filters with the probability `existing_share`, and otherwise any filter.
    fn filter(&mut self, client: usize, existing_share: f64) -> &'static str {
        let existing: Vec<&str> = self.clients[client].subscriptions.keys().copied().collect();
        let uses_existing = !existing.is_empty() && self.rng.random_bool(existing_share);
        self.pick(if uses_existing { &existing } else { &FILTERS })
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }
}
