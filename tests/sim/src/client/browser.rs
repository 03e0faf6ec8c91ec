//! A simulated browser that behaves like a stock Socket.IO client. It joins a room and receives its events. After
//! losing its connection, it reconnects with the last offset that it saw.
//!
//! It is recorded in the history as an MQTT client with a persistent session and a QoS 2 subscription, because it has
//! the same guarantees. Start at [`Browser::tick`].

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use tungstenite::Message;
use zwerm_oracle::{Ending, Event, EventKind, Filter, Granted, History, RetainedRead, Will};

use super::websocket::{Closed, WebSocketClient};
use super::{Environment, plan};
use crate::net::HostId;
use crate::node::{PING_INTERVAL, RECOVERY_S};
use crate::rng::Rng;

/// The topic of the events for the room that all browsers join.
pub(crate) const BEAT_TOPIC: &str = "$io/main/to/browsers/beat";
/// The filter on which back ends learn that a socket has disconnected permanently. The broker publishes that event as
/// the socket's will, so it is checked as a will.
pub(crate) const DISCONNECT_FILTER: &str = "$io/main/from/+/disconnect";
/// The subscription that corresponds to membership in that room.
const FILTER: &str = "$io/main/to/browsers/+";

/// How long connecting to the namespace may take.
const CONNECT_TIMEOUT_MS: u64 = 20_000;
/// The delay before a reconnect.
const RECONNECT_DELAY_MS: std::ops::Range<u64> = 1..600;
/// How long the browser stays offline after dropping its connection. Its session may expire in that time.
const OFFLINE_MS: std::ops::Range<u64> = 10..6_000;
/// How long the browser stays connected before it drops its connection.
const DROP_INTERVAL_MS: std::ops::Range<u64> = 800..8_000;

/// Returns the message number of a socket's disconnect event, whose payload has none. It is a hash of the socket ID,
/// with the top bit set to keep it apart from other message numbers.
fn disconnect_message(socket: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(socket.as_bytes()) | 1 << 63
}

/// Returns the message number of a disconnect event, or `None` if the topic is not that of a disconnect event.
pub(crate) fn disconnect_message_from_topic(topic: &str) -> Option<u64> {
    let socket = topic.strip_prefix("$io/main/from/")?.strip_suffix("/disconnect")?;
    Some(disconnect_message(socket))
}

/// Returns the history without the disconnect events of sockets whose connection was lost before the client learned
/// their ID. Unanswered recovery attempts are removed too, because those sockets are gone however early the attempt was
/// made.
pub(crate) fn without_unconfirmed_sockets(history: &History) -> History {
    let events = history.events();
    let known: HashSet<u64> = events
        .iter()
        .filter_map(|event| match &event.kind {
            EventKind::Connect { will: Some(will), .. } => Some(will.message),
            _ => None,
        })
        .collect();
    let answers = events.iter().filter(|event| matches!(event.kind, EventKind::ConnAck { .. }));
    let answered: HashSet<_> = answers.map(|event| (&event.client, event.connection)).collect();
    let is_unconfirmed = |event: &Event| match &event.kind {
        EventKind::Connect { will: Some(will), .. } => {
            disconnect_message_from_topic(&will.topic).is_some()
                && !answered.contains(&(&event.client, event.connection))
        }
        EventKind::Delivered { message, topic, .. } => {
            disconnect_message_from_topic(topic).is_some() && !known.contains(message)
        }
        _ => false,
    };
    let mut filtered = History::new();
    for event in events.iter().filter(|event| !is_unconfirmed(event)) {
        filtered.push(event.at, Arc::clone(&event.client), event.connection, event.kind.clone());
    }
    filtered
}

/// A simulated Socket.IO client in a browser.
pub(crate) struct Browser {
    base_name: Arc<str>,
    /// The name of its current socket in the history.
    name: Arc<str>,
    host: HostId,
    rng: Rng,
    number: u32,
    connection: Option<Connection>,
    connect_at_ms: u64,
    drop_at_ms: u64,
    /// The private session ID, which it sends with the last offset to recover its session.
    pid: Option<String>,
    offset: Option<String>,
    /// The CONNECT event to record at the first recovery attempt, because even an unanswered attempt may keep the
    /// session alive.
    reconnect_event: Option<EventKind>,
    is_in_room: bool,
    /// The last synthetic packet ID. Events have no packet IDs, so each gets its own, which makes the oracle detect
    /// duplicates.
    packet_id: u16,
}

struct Connection {
    socket: WebSocketClient,
    /// Whether the socket is connected to the namespace.
    is_connected: bool,
    opened_ms: u64,
    last_received_ms: u64,
    /// A binary event whose attachment has not arrived yet.
    event: Option<Vec<Value>>,
}

impl Browser {
    pub(crate) fn new(name: &str, host: HostId, mut rng: Rng) -> Self {
        let connect_at_ms = rng.within(RECONNECT_DELAY_MS);
        Self {
            base_name: name.into(),
            name: name.into(),
            host,
            rng,
            number: 0,
            connection: None,
            connect_at_ms,
            drop_at_ms: u64::MAX,
            pid: None,
            offset: None,
            reconnect_event: None,
            is_in_room: false,
            packet_id: 0,
        }
    }

    pub(crate) fn host(&self) -> HostId {
        self.host
    }

    /// Returns whether the browser is connected and in the room.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_in_room && self.is_connected()
    }

    /// Records that the browser has received everything, if it is in the room.
    pub(crate) fn record_drained(&self, now_ms: u64, env: &mut impl Environment) {
        if self.is_settled() {
            self.record_event(now_ms, env, EventKind::Drained);
        }
    }

    /// Returns whether it has asked to recover its session, and has not been answered yet.
    pub(crate) fn is_recovering(&self) -> bool {
        self.pid.is_some() && self.reconnect_event.is_none()
    }

    fn is_connected(&self) -> bool {
        matches!(self.connection, Some(Connection { is_connected: true, .. }))
    }

    fn record_event(&self, now_ms: u64, env: &mut impl Environment, kind: EventKind) {
        env.recorder().push(now_ms, &self.name, self.number, kind);
    }

    /// Handles received packets, and connects or disconnects when that is due.
    pub(crate) fn tick(&mut self, now_ms: u64, env: &mut impl Environment) {
        let Some(mut connection) = self.connection.take() else {
            if now_ms >= self.connect_at_ms {
                self.connect(now_ms, env);
            }
            return;
        };
        let timeout_ms = match connection.is_connected {
            true => 2 * u64::try_from(PING_INTERVAL.as_millis()).unwrap_or_default(),
            false => CONNECT_TIMEOUT_MS,
        };
        let is_lost = self.receive(&mut connection, now_ms, env).is_err();
        let is_silent = connection.last_received_ms.max(connection.opened_ms) + timeout_ms < now_ms;
        let should_drop = now_ms >= self.drop_at_ms && !env.is_ending();
        if !is_lost && !is_silent && !should_drop {
            self.connection = Some(connection);
            return;
        }
        let was_connected = connection.is_connected;
        drop(connection);
        self.drop_at_ms = u64::MAX;
        self.connect_at_ms =
            now_ms + self.rng.within(if should_drop { OFFLINE_MS } else { RECONNECT_DELAY_MS });
        if was_connected {
            self.record_event(now_ms, env, EventKind::End(Ending::Lost));
        }
    }

    fn connect(&mut self, now_ms: u64, env: &mut impl Environment) {
        self.connect_at_ms = now_ms + self.rng.within(RECONNECT_DELAY_MS);
        let Some(end) = env.dial_websocket(self.host) else { return };
        let socket = WebSocketClient::open(end, true);
        self.connection = Some(Connection {
            socket,
            is_connected: false,
            opened_ms: now_ms,
            last_received_ms: now_ms,
            event: None,
        });
    }

    /// Handles all received messages.
    fn receive(
        &mut self,
        connection: &mut Connection,
        now_ms: u64,
        env: &mut impl Environment,
    ) -> Result<(), Closed> {
        while let Some(message) = connection.socket.read()? {
            connection.last_received_ms = now_ms;
            match message {
                Message::Text(text) => self.handle_packet(connection, &text, now_ms, env)?,
                Message::Binary(bytes) => {
                    if let Some(event) = connection.event.take() {
                        self.handle_event(&event, Some(&bytes), now_ms, env);
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Handles an Engine.IO packet, which usually carries a Socket.IO packet.
    fn handle_packet(
        &mut self,
        connection: &mut Connection,
        text: &str,
        now_ms: u64,
        env: &mut impl Environment,
    ) -> Result<(), Closed> {
        let json = |text: &str| serde_json::from_str::<Value>(text).map_err(|_| Closed);
        match text.split_at_checked(2).unwrap_or((text, "")) {
            ("2", _) => connection.socket.send("3"),
            _ if text.starts_with('0') => {
                let known = match (&self.pid, &self.offset) {
                    (Some(pid), Some(offset)) => json!({ "pid": pid, "offset": offset }).to_string(),
                    (Some(pid), None) => json!({ "pid": pid }).to_string(),
                    _ => String::new(),
                };
                if let Some(connect) = self.reconnect_event.take() {
                    env.recorder().push(now_ms, &self.name, self.number + 1, connect);
                }
                connection.socket.send(&format!("40{known}"))
            }
            ("40", data) => {
                let data = json(data)?;
                let text = |key| data.get(key).and_then(Value::as_str).map(ToOwned::to_owned);
                let pid = text("pid");
                let socket = text("sid").unwrap_or_default();
                let is_recovered = pid.is_some() && pid == self.pid;
                if !is_recovered {
                    (self.offset, self.is_in_room) = (None, false);
                    // The session was not recovered, so this is a new client in the history.
                    self.name = format!("{}.{}", self.base_name, self.number + 1).into();
                }
                self.pid = pid;
                self.number += 1;
                let topic = format!("$io/main/from/{socket}/disconnect").into();
                let will = Will {
                    message: disconnect_message(&socket),
                    topic,
                    qos: 1,
                    retain: false,
                    delay: RECOVERY_S,
                };
                let kind = EventKind::Connect { clean: false, expiry: RECOVERY_S, will: Some(will) };
                if !is_recovered {
                    self.record_event(now_ms, env, kind.clone());
                }
                self.reconnect_event = Some(kind);
                self.record_event(now_ms, env, EventKind::ConnAck { present: is_recovered, expiry: None });
                self.drop_at_ms = now_ms + self.rng.within(DROP_INTERVAL_MS);
                connection.is_connected = true;
                if self.is_in_room {
                    return Ok(());
                }
                let filter =
                    Filter { filter: FILTER.into(), qos: 2, no_local: false, retained: RetainedRead::Always };
                self.record_event(now_ms, env, EventKind::Subscribe { packet_id: 0, filters: vec![filter] });
                connection.socket.send("420[\"$join\",\"browsers\"]")
            }
            ("42", data) => {
                if let Value::Array(event) = json(data)? {
                    self.handle_event(&event, None, now_ms, env);
                }
                Ok(())
            }
            ("43", data) => {
                if data.contains("\"ok\":true") && !self.is_in_room {
                    self.is_in_room = true;
                    let granted = vec![Granted::QoS(2)];
                    self.record_event(now_ms, env, EventKind::SubAck { packet_id: 0, granted });
                }
                Ok(())
            }
            ("45", data) => {
                let event = data.split_once('-').map(|(_, event)| json(event)).ok_or(Closed)??;
                connection.event = event.as_array().cloned();
                Ok(())
            }
            // The server disconnected or rejected the socket. The browser reconnects later.
            _ => Err(Closed),
        }
    }

    /// Records an event, which consists of its name, its payload and its offset.
    fn handle_event(
        &mut self,
        event: &[Value],
        bytes: Option<&Bytes>,
        now_ms: u64,
        env: &mut impl Environment,
    ) {
        if let [_, _, .., offset] = event
            && let Some(offset) = offset.as_str()
        {
            self.offset = Some(offset.to_owned());
        }
        let data = bytes.map(|bytes| &**bytes);
        let data = data.or_else(|| event.get(1).and_then(Value::as_str).map(str::as_bytes));
        let Some(message) = data.and_then(plan::message_number) else { return };
        self.packet_id = self.packet_id.wrapping_add(1);
        let packet_id = Some(self.packet_id);
        let topic = BEAT_TOPIC.into();
        let qos = 2;
        self.record_event(
            now_ms,
            env,
            EventKind::Delivered { message, topic, qos, retain: false, dup: false, packet_id },
        );
    }
}
