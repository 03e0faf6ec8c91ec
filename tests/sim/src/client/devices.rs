//! Devices that join in bursts, and operators that publish to each device at the moments that test P4 and P5 hardest.
//!
//! A device subscribes in the millisecond in which a retained message for it is acknowledged, while another one may be
//! in flight. In the millisecond of its SUBACK, operators on other nodes send it commands. They repeat these a little
//! later, because only a later message proves a loss in a session that ends before the run does. Start at
//! [`Devices::tick`].

use std::collections::VecDeque;
use std::sync::Arc;

use zwerm_wire::QoS;

use super::session::Outgoing;
use super::{Client, Environment, plan};
use crate::net::HostId;
use crate::rng::Rng;

/// How long a device waits for the acknowledgment of its retained message before it subscribes anyway.
const PREPARE_TIMEOUT_MS: u64 = 1_000;
/// The time between a command and its repetition.
const REPEAT_MS: std::ops::Range<u64> = 10..120;
/// The number of commands after a SUBACK.
const COMMANDS: usize = 3;
/// The number of messages that an operator keeps while it cannot publish. It drops further ones.
const MAX_QUEUED: usize = 32;

/// A device, with one matching topic for each filter of its client's plan.
pub(crate) struct Device {
    client: Client,
    topics: Vec<Arc<str>>,
    /// The time from the start of the workload until it first connects.
    start_ms: u64,
    step: Step,
}

/// What a device is waiting for.
enum Step {
    /// Its client needs to subscribe.
    Idle,
    /// An operator gets the acknowledgment of this retained message.
    Preparing { command: Command, until_ms: u64 },
    /// Its client has all its subscriptions. The topics are those of the filters that it lacked.
    Subscribing(Vec<Arc<str>>),
    /// These commands are due again.
    Repeating { commands: Vec<Command>, at_ms: u64 },
}

/// A message that an operator is to publish.
#[derive(Debug, Clone, PartialEq)]
struct Command {
    operator: usize,
    topic: Arc<str>,
    qos: QoS,
    retain: bool,
}

/// The clients that publish to the devices, each with the commands that it has yet to send.
struct Operators {
    clients: Vec<(Client, VecDeque<Command>)>,
    rng: Rng,
}

/// The devices of a run and their operators.
pub(crate) struct Devices {
    devices: Vec<Device>,
    operators: Operators,
    started_ms: Option<u64>,
}

impl Devices {
    pub(crate) fn new(devices: Vec<Device>, operators: Vec<Client>, rng: Rng) -> Self {
        let clients = operators.into_iter().map(|client| (client, VecDeque::new())).collect();
        Self { devices, operators: Operators { clients, rng }, started_ms: None }
    }

    /// Returns the clients of the devices and the operators.
    pub(crate) fn clients(&self) -> impl Iterator<Item = &Client> {
        let operators = self.operators.clients.iter().map(|(client, _)| client);
        self.devices.iter().map(|device| &device.client).chain(operators)
    }

    pub(crate) fn hosts(&self) -> impl Iterator<Item = HostId> {
        self.clients().map(Client::host)
    }

    /// Polls all clients, and publishes what is due.
    pub(crate) fn tick(&mut self, now_ms: u64, env: &mut impl Environment) {
        let elapsed_ms = now_ms - *self.started_ms.get_or_insert(now_ms);
        self.operators.clients.iter_mut().for_each(|(client, _)| client.tick(now_ms, env));
        for device in &mut self.devices {
            if env.is_ending() {
                device.client.tick(now_ms, env);
            } else if elapsed_ms >= device.start_ms {
                device.tick(now_ms, &mut self.operators, env);
            }
        }
        if !env.is_ending() {
            self.operators.publish(now_ms, env);
        }
    }
}

impl Device {
    pub(crate) fn new(client: Client, topics: Vec<Arc<str>>, start_ms: u64) -> Self {
        Self { client, topics, start_ms, step: Step::Idle }
    }

    fn tick(&mut self, now_ms: u64, operators: &mut Operators, env: &mut impl Environment) {
        if let Step::Preparing { command, until_ms } = &self.step
            && (now_ms >= *until_ms || !operators.is_pending(command))
        {
            if operators.rng.percent(40) {
                operators.order(&[Arc::clone(&command.topic)], true);
            }
            self.step = Step::Subscribing(self.unsubscribed_topics());
        }
        if !matches!(self.step, Step::Subscribing(_)) {
            self.client.subscribe_at_ms = now_ms + 1;
        }
        self.client.tick(now_ms, env);
        let is_open = self.client.connection.as_ref().is_some_and(|connection| connection.is_open());
        let is_subscribed = self.client.session.subscribed.len() == self.topics.len();
        match &self.step {
            Step::Idle if is_open && !is_subscribed => {
                if let Some(command) = operators.order(&self.unsubscribed_topics(), true) {
                    self.step = Step::Preparing { command, until_ms: now_ms + PREPARE_TIMEOUT_MS };
                }
            }
            Step::Subscribing(topics) if is_subscribed => {
                let commands = (0..COMMANDS).filter_map(|_| operators.order(topics, false)).collect();
                self.step = Step::Repeating { commands, at_ms: now_ms + operators.rng.within(REPEAT_MS) };
            }
            Step::Repeating { commands, at_ms } if now_ms >= *at_ms => {
                commands.iter().for_each(|command| operators.queue(command.clone()));
                self.step = Step::Idle;
            }
            // Other devices come and go meanwhile, which must not remove a route of this one.
            Step::Idle if is_subscribed && operators.rng.within(0..400) == 0 => {
                operators.order(&self.topics, false);
            }
            _ => {}
        }
    }

    fn unsubscribed_topics(&self) -> Vec<Arc<str>> {
        let topics = self.client.plan.subscriptions.iter().zip(&self.topics);
        let missing = topics.filter(|(planned, _)| !self.client.session.subscribed.contains(&planned.filter));
        missing.map(|(_, topic)| Arc::clone(topic)).collect()
    }
}

impl Operators {
    /// Lets a random operator publish on one of the topics. Returns `None` if there is no topic.
    fn order(&mut self, topics: &[Arc<str>], retain: bool) -> Option<Command> {
        let operator = usize::try_from(self.rng.within(0..self.clients.len() as u64)).ok()?;
        let topic = Arc::clone(self.rng.pick(&topics.iter().collect::<Vec<_>>())?);
        let qos = if self.rng.percent(80) { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
        let command = Command { operator, topic, qos, retain };
        self.queue(command.clone());
        Some(command)
    }

    fn queue(&mut self, command: Command) {
        if let Some((_, queue)) = self.clients.get_mut(command.operator)
            && queue.len() < MAX_QUEUED
        {
            queue.push_back(command);
        }
    }

    /// Returns whether a retained message on the command's topic is queued or unacknowledged at its operator.
    fn is_pending(&self, command: &Command) -> bool {
        self.clients.get(command.operator).is_some_and(|(client, queue)| {
            let mut sent = client.session.unacknowledged();
            queue.contains(command) || sent.any(|sent| sent.retain && sent.topic == command.topic)
        })
    }

    fn publish(&mut self, now_ms: u64, env: &mut impl Environment) {
        for (client, queue) in self.clients.iter_mut().filter(|(_, queue)| !queue.is_empty()) {
            let Some(mut connection) = client.connection.take_if(|connection| connection.is_open()) else {
                continue;
            };
            while let Some(Command { topic, qos, retain, .. }) =
                queue.pop_front_if(|_| client.session.may_publish())
            {
                let message = env.next_message();
                let outgoing = Outgoing::new(message, &topic, qos, retain, plan::payload(message, 0));
                let outgoing = client.session.track(outgoing);
                client.send(&mut connection, &outgoing, false, now_ms, env);
            }
            connection.flush(now_ms);
            client.connection = Some(connection);
        }
    }
}
