//! A client that reads a stream, and resumes on a random node with the ID of its last message. Start at
//! [`StreamReader::tick`].

use std::ops::Range;
use std::sync::Arc;

use zwerm_oracle::{Ending, EventKind, StreamEvent, StreamId};
use zwerm_wire::{
    Ack, Packet, PacketId, Protocol, Publish, QoS, ReasonCode, RetainHandling, Subscribe, SubscribeFilter,
    SubscribeOptions, TopicFilter,
};

use super::one_shot::clean_connect;
use super::{Connection, Environment, plan};
use crate::net::HostId;
use crate::rng::Rng;

const PING_INTERVAL_MS: u64 = 1_000;
/// How long it waits for any packet before it reconnects.
const TIMEOUT_MS: u64 = 5_000;

/// The behavior of a reader.
#[derive(Debug, Clone)]
pub(crate) struct ReaderPlan {
    pub(crate) stream: &'static str,
    /// The start of every subscription. Without one, it begins at the oldest message, and then resumes by ID.
    pub(crate) start: Option<&'static str>,
    pub(crate) qos: QoS,
    pub(crate) online_ms: Range<u64>,
    pub(crate) offline_ms: Range<u64>,
}

impl ReaderPlan {
    /// A time that no run lasts.
    pub(crate) const FOREVER_MS: Range<u64> = 1 << 40..1 << 41;
}

/// An MQTT 5 client with a clean session and one subscription to a stream.
pub(crate) struct StreamReader {
    name: Arc<str>,
    host: HostId,
    plan: ReaderPlan,
    rng: Rng,
    connections: u32,
    connection: Option<Connection>,
    is_subscribed: bool,
    /// When it next connects or disconnects.
    change_at_ms: u64,
    /// The ID of the last message, if it resumes.
    last_id: Option<String>,
}

fn parse_id(text: &str) -> Option<StreamId> {
    let id = u128::from_str_radix(&text.replace('-', ""), 16).ok()?;
    Some(StreamId { prefix: (id >> 64) as u64, position: id as u64 })
}

impl StreamReader {
    pub(crate) fn new(name: &str, host: HostId, plan: ReaderPlan, rng: Rng) -> Self {
        let name = name.into();
        Self {
            name,
            host,
            plan,
            rng,
            connections: 0,
            connection: None,
            is_subscribed: false,
            change_at_ms: 0,
            last_id: None,
        }
    }

    pub(crate) fn host(&self) -> HostId {
        self.host
    }

    /// Returns whether it has its subscription.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_subscribed
    }

    /// Drops its connection in the next step, and then resumes.
    pub(crate) fn reconnect(&mut self) {
        self.change_at_ms = 0;
    }

    /// Tells the oracle that it must have read everything by now.
    pub(crate) fn record_drained(&self, now_ms: u64, env: &mut impl Environment) {
        if self.plan.start.is_none() {
            self.record(now_ms, StreamEvent::Drained, env);
        }
    }

    fn record(&self, now_ms: u64, event: StreamEvent, env: &mut impl Environment) {
        let kind = EventKind::Stream { stream: self.plan.stream.into(), event };
        env.recorder().push(now_ms, &self.name, self.connections, kind);
    }

    pub(crate) fn tick(&mut self, now_ms: u64, env: &mut impl Environment) {
        let Some(mut connection) = self.connection.take() else {
            if now_ms >= self.change_at_ms {
                self.connect(now_ms, env);
            }
            return;
        };
        for packet in connection.receive(now_ms) {
            self.handle(packet, &mut connection, now_ms, env);
        }
        if now_ms.is_multiple_of(PING_INTERVAL_MS) {
            connection.send(&Packet::PingReq);
        }
        connection.flush(now_ms);
        let is_leaving = now_ms >= self.change_at_ms && !env.is_ending();
        if is_leaving || connection.is_closed() || now_ms > connection.last_received_ms + TIMEOUT_MS {
            env.recorder().push(now_ms, &self.name, self.connections, EventKind::End(Ending::Lost));
            self.is_subscribed = false;
            self.change_at_ms = now_ms + self.rng.within(self.plan.offline_ms.clone());
        } else {
            self.connection = Some(connection);
        }
    }

    fn connect(&mut self, now_ms: u64, env: &mut impl Environment) {
        let Some(socket) = env.dial(self.host, None) else {
            self.change_at_ms = now_ms + self.rng.within(1..300);
            return;
        };
        self.connections += 1;
        self.change_at_ms = now_ms + self.rng.within(self.plan.online_ms.clone());
        let mut connection = Connection::new(self.connections, Protocol::V5, socket, now_ms);
        connection.send(&clean_connect(Protocol::V5, &self.name));
        connection.flush(now_ms);
        let connect = EventKind::Connect { clean: true, expiry: 0, will: None };
        env.recorder().push(now_ms, &self.name, self.connections, connect);
        self.connection = Some(connection);
    }

    fn handle(
        &mut self,
        packet: Packet,
        connection: &mut Connection,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        match packet {
            Packet::ConnAck(connack) if connack.reason.is_error() => {
                let refused = EventKind::Refused { reason: connack.reason as u8 };
                env.recorder().push(now_ms, &self.name, self.connections, refused);
                connection.abort();
            }
            Packet::ConnAck(_) => {
                let accepted = EventKind::ConnAck { present: false, expiry: None };
                env.recorder().push(now_ms, &self.name, self.connections, accepted);
                self.subscribe().iter().for_each(|packet| connection.send(packet));
            }
            Packet::SubAck(suback) => match suback.reasons.first().filter(|reason| reason.is_error()) {
                None => {
                    self.is_subscribed = true;
                    let after = self.last_id.as_deref().and_then(parse_id);
                    self.record(now_ms, StreamEvent::Subscribed { after }, env);
                }
                // The stream's shard is unavailable, or the ACL denies a part of the filter for now.
                Some(ReasonCode::UnspecifiedError | ReasonCode::NotAuthorized) => connection.abort(),
                Some(_) => {
                    self.record(now_ms, StreamEvent::Refused, env);
                    self.last_id = None;
                    connection.abort();
                }
            },
            Packet::Disconnect(disconnect)
                if disconnect.reason == ReasonCode::ImplementationSpecificError =>
            {
                self.record(now_ms, StreamEvent::Refused, env);
            }
            Packet::Publish(publish) => {
                publish.packet_id.iter().for_each(|id| connection.send(&Packet::PubAck(Ack::success(*id))));
                self.receive(&publish, now_ms, env);
            }
            _ => {}
        }
    }

    fn subscribe(&self) -> Option<Packet> {
        let start = self.plan.start.or(self.last_id.as_deref()).unwrap_or("earliest");
        let filter = TopicFilter::new(format!("$SYS/stream/{}/{start}/#", self.plan.stream)).ok()?;
        let options = SubscribeOptions {
            qos: self.plan.qos,
            no_local: false,
            retain_as_published: false,
            retain_handling: RetainHandling::Send,
        };
        let filters = vec![SubscribeFilter { filter, options }];
        Some(Packet::Subscribe(Subscribe {
            packet_id: PacketId::MIN,
            subscription_id: None,
            user: Vec::new(),
            filters,
        }))
    }

    /// A delivery that lacks a part is recorded with a value that the oracle rejects.
    fn receive(&mut self, publish: &Publish, now_ms: u64, env: &mut impl Environment) {
        let property = |name: &str| {
            let (_, value) = publish.properties.as_ref()?.user.iter().rfind(|(other, _)| **other == *name)?;
            Some(value.to_string())
        };
        let id = property("zwerm-id");
        let topic = publish.topic.as_deref().and_then(|topic| topic.splitn(5, '/').nth(4));
        let parsed = id.as_deref().and_then(parse_id);
        let event = StreamEvent::Read {
            id: parsed.unwrap_or(StreamId { prefix: 0, position: 1 }),
            message: parsed.and(plan::message_number(&publish.payload)).unwrap_or_default(),
            topic: topic.unwrap_or_default().into(),
            skipped: property("zwerm-skipped").map_or(0, |count| count.parse().unwrap_or(u32::MAX.into())),
        };
        self.record(now_ms, event, env);
        self.last_id = id.filter(|_| self.plan.start.is_none());
    }
}
