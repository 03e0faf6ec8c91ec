//! A Socket.IO back end with two MQTT connections, usually to different nodes. For each call of a [client](super::Caller), it puts
//! the socket into a new room, takes it out again, and sends events and the answer before, between and after.
//!
//! Start at [`BackEnd::tick`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde_json::json;
use zwerm_oracle::{Action, EventKind};
use zwerm_wire::{
    MessageProperties, Packet, PacketId, Protocol, Publish, QoS, Subscribe, SubscribeFilter,
    SubscribeOptions, TopicFilter, TopicName,
};

use super::Environment;
use super::connection::Connection;
use super::one_shot::clean_connect;
use crate::net::HostId;
use crate::rng::Rng;

/// How long the back end waits for an acknowledgment before it reconnects.
const ACK_TIMEOUT_MS: u64 = 12_000;
/// The time between two attempts to connect.
const RETRY_MS: u64 = 300;

/// A simulated Socket.IO back end.
pub(crate) struct BackEnd {
    host: HostId,
    rng: Rng,
    /// Its two connections. The first one receives the calls.
    links: [Link; 2],
    scripts: Vec<Script>,
    /// The percentage of steps that wait until the previous one is confirmed.
    wait_percent: u64,
}

/// One MQTT connection of the back end.
struct Link {
    name: Arc<str>,
    connection: Option<Connection>,
    attempts: u32,
    connect_at_ms: u64,
    last_id: PacketId,
    /// The unacknowledged packets, each with its send time and, for an event, its message number.
    unacknowledged: BTreeMap<PacketId, (u64, Option<u64>)>,
}

/// The remaining steps of the response to one call.
struct Script {
    socket: Arc<str>,
    answer_topic: String,
    steps: VecDeque<Step>,
    /// The message number of the last step, until it is confirmed.
    unconfirmed: Option<u64>,
    deadline_ms: u64,
}

struct Step {
    link: usize,
    action: Action,
    /// Whether this step waits until the previous one is confirmed.
    waits: bool,
}

impl BackEnd {
    pub(crate) fn new(host: HostId, rng: Rng) -> Self {
        let links = ["backend0", "backend1"].map(|name| Link {
            name: name.into(),
            connection: None,
            attempts: 0,
            connect_at_ms: 0,
            last_id: PacketId::MIN,
            unacknowledged: BTreeMap::new(),
        });
        Self { host, rng, links, scripts: Vec::new(), wait_percent: 35 }
    }

    /// Makes it send all steps of a response at once, on one connection.
    pub(crate) fn never_waiting(self) -> Self {
        Self { wait_percent: 0, ..self }
    }

    pub(crate) fn host(&self) -> HostId {
        self.host
    }

    /// Handles received packets and sends the steps that are due.
    pub(crate) fn tick(&mut self, now_ms: u64, env: &mut impl Environment) {
        for index in 0..self.links.len() {
            self.links[index].keep_connected(self.host, index == 0, now_ms, env);
            let packets = self.links[index].connection.as_mut().map(|connection| connection.receive(now_ms));
            packets.into_iter().flatten().for_each(|packet| self.handle(index, packet, now_ms, env));
        }
        let Self { links, scripts, .. } = self;
        scripts.retain_mut(|script| script.advance(links, now_ms, env).is_some());
        links
            .iter_mut()
            .filter_map(|link| link.connection.as_mut())
            .for_each(|connection| connection.flush(now_ms));
    }

    fn handle(&mut self, index: usize, packet: Packet, now_ms: u64, env: &mut impl Environment) {
        let link = &mut self.links[index];
        let confirmed = match packet {
            Packet::SubAck(ack) => link.unacknowledged.remove(&ack.packet_id).and(None),
            Packet::PubAck(ack) => {
                let event = link.unacknowledged.remove(&ack.packet_id).and_then(|(_, event)| event);
                event.filter(|_| !ack.reason.is_error())
            }
            Packet::Publish(Publish { topic: Some(topic), .. }) if topic.starts_with("$io/") => {
                return self.handle_call(&topic, env.next_message(), now_ms);
            }
            Packet::Publish(Publish { topic: Some(topic), payload, .. }) if payload == r#"{"ok":true}"# => {
                topic.rsplit('/').next().and_then(|number| number.parse().ok())
            }
            _ => None,
        };
        let Some(message) = confirmed else { return };
        env.recorder().push(now_ms, &link.name, link.attempts, EventKind::BackEndConfirmed { message });
        for script in &mut self.scripts {
            script.unconfirmed.take_if(|number| *number == message);
        }
    }

    fn handle_call(&mut self, topic: &str, number: u64, now_ms: u64) {
        let room: Arc<str> = format!("room{number}").into();
        let to_room = || Action::EmitToRoom(Arc::clone(&room));
        let join = Action::Join(Arc::clone(&room));
        let leave = Action::Leave(Arc::clone(&room));
        let mut actions =
            vec![to_room(), join, to_room(), Action::Emit, to_room(), leave, to_room(), Action::Emit];
        actions.insert(usize::from(self.rng.next_u8()) % actions.len(), Action::Answer);
        let mut link = 0;
        let steps = actions.into_iter().map(|action| {
            let waits = self.rng.percent(self.wait_percent);
            if waits {
                link = usize::from(self.rng.percent(50));
            }
            Step { link, action, waits }
        });
        self.scripts.push(Script {
            socket: topic.split('/').nth(3).unwrap_or_default().into(),
            answer_topic: topic.replacen("/from/", "/to/", 1),
            steps: steps.collect(),
            unconfirmed: None,
            deadline_ms: now_ms + ACK_TIMEOUT_MS,
        });
    }
}

impl Script {
    /// Sends the steps that do not have to wait. Returns `None` when the script is finished or abandoned.
    fn advance(&mut self, links: &mut [Link], now_ms: u64, env: &mut impl Environment) -> Option<()> {
        while !(self.steps.front()?.waits && self.unconfirmed.is_some()) {
            let Step { link: index, action, .. } = self.steps.pop_front()?;
            let link = links.get_mut(index)?;
            let message = env.next_message();
            let request = |verb: &str, room: &str| json!({ verb: [room], "to": [&*self.socket] }).to_string();
            let (topic, payload) = match &action {
                Action::Emit => (format!("$io/main/to/{}/step", self.socket), None),
                Action::EmitToRoom(room) => (format!("$io/main/to/{room}/step"), None),
                Action::Answer => (self.answer_topic.clone(), None),
                Action::Join(room) => ("$io/main/do".to_owned(), Some(request("join", room))),
                Action::Leave(room) => ("$io/main/do".to_owned(), Some(request("leave", room))),
            };
            link.publish(message, topic, payload, now_ms)?;
            let sent = EventKind::BackEndSent { message, socket: Arc::clone(&self.socket), action };
            env.recorder().push(now_ms, &link.name, link.attempts, sent);
            self.unconfirmed = Some(message);
        }
        (now_ms < self.deadline_ms).then_some(())
    }
}

impl Link {
    fn keep_connected(
        &mut self,
        host: HostId,
        receives_calls: bool,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        let is_stuck =
            self.unacknowledged.values().next().is_some_and(|(sent_ms, _)| sent_ms + ACK_TIMEOUT_MS < now_ms);
        self.connection.take_if(|connection| is_stuck || connection.is_closed());
        if self.connection.is_some() || now_ms < self.connect_at_ms || env.is_ending() {
            return;
        }
        self.connect_at_ms = now_ms + RETRY_MS;
        let Some(socket) = env.dial(host, None) else { return };
        self.attempts += 1;
        self.unacknowledged.clear();
        let replies = Some(format!("{}/+", self.name));
        let filters =
            [replies, receives_calls.then(|| "$io/main/from/+/call/+".to_owned())].into_iter().flatten();
        let filters = filters.filter_map(|filter| TopicFilter::new(filter).ok());
        let filters =
            filters.map(|filter| SubscribeFilter { filter, options: SubscribeOptions::default() }).collect();
        let packet_id = self.next_id(now_ms, None);
        let connection = self.connection.insert(Connection::new(self.attempts, Protocol::V5, socket, now_ms));
        connection.send(&clean_connect(Protocol::V5, &self.name));
        connection.send(&Packet::Subscribe(Subscribe {
            packet_id,
            subscription_id: None,
            user: Vec::new(),
            filters,
        }));
    }

    fn next_id(&mut self, now_ms: u64, event: Option<u64>) -> PacketId {
        self.last_id = self.last_id.checked_add(1).unwrap_or(PacketId::MIN);
        self.unacknowledged.insert(self.last_id, (now_ms, event));
        self.last_id
    }

    /// Publishes `request`, or the message number if there is none. Returns `None` if the link is not connected.
    fn publish(&mut self, message: u64, topic: String, request: Option<String>, now_ms: u64) -> Option<()> {
        self.connection.as_ref()?;
        let response_topic = TopicName::new(format!("{}/{message}", self.name)).ok();
        let properties = MessageProperties { response_topic, ..MessageProperties::default() };
        let publish = Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: false,
            packet_id: Some(self.next_id(now_ms, request.is_none().then_some(message))),
            topic: Some(TopicName::new(topic).ok()?),
            topic_alias: None,
            subscription_ids: Vec::new(),
            properties: request.is_some().then(|| Box::new(properties)),
            payload: request.unwrap_or_else(|| message.to_string()).into(),
        };
        self.connection.as_mut().map(|connection| connection.send(&Packet::Publish(publish)))
    }
}
