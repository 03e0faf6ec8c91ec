//! A Socket.IO client that repeatedly calls the [back end](super::BackEnd), and records the events and answers that it
//! receives.
//!
//! Start at [`Caller::tick`].

use std::ops::Range;
use std::sync::Arc;

use serde_json::{Map, Value};
use tungstenite::Message;
use zwerm_oracle::EventKind;

use super::Environment;
use super::websocket::{Closed, WebSocketClient};
use crate::net::HostId;
use crate::rng::Rng;

/// The time between two calls, and between two attempts to connect.
const PAUSE_MS: Range<u64> = 100..1_200;
/// How long a connection may be silent.
const IDLE_TIMEOUT_MS: u64 = 10_000;
/// The percentage of calls after which the caller drops its connection while the back end is still responding.
const DROP_PERCENT: u64 = 10;

/// A client that calls the back end.
pub(crate) struct Caller {
    host: HostId,
    rng: Rng,
    is_recoverable: bool,
    connection: Option<WebSocketClient>,
    /// The ID of its socket while it is connected.
    socket: Option<Arc<str>>,
    /// The `pid` and `offset` with which it recovers.
    auth: Map<String, Value>,
    calls: u64,
    next_ms: u64,
    last_received_ms: u64,
    drop_at_ms: u64,
    drop_percent: u64,
}

impl Caller {
    pub(crate) fn new(host: HostId, is_recoverable: bool, rng: Rng) -> Self {
        Self {
            host,
            rng,
            is_recoverable,
            connection: None,
            socket: None,
            auth: Map::new(),
            calls: 0,
            next_ms: 0,
            last_received_ms: 0,
            drop_at_ms: u64::MAX,
            drop_percent: DROP_PERCENT,
        }
    }

    /// Makes it stay connected for every response.
    pub(crate) fn never_dropping(self) -> Self {
        Self { drop_percent: 0, ..self }
    }

    pub(crate) fn host(&self) -> HostId {
        self.host
    }

    /// Handles received packets, and connects or calls when that is due.
    pub(crate) fn tick(&mut self, now_ms: u64, env: &mut impl Environment) {
        let is_due = now_ms >= self.next_ms && !env.is_ending();
        if is_due {
            self.next_ms = now_ms + self.rng.within(PAUSE_MS);
        }
        let Some(mut connection) = self.connection.take() else {
            if is_due {
                (self.socket, self.last_received_ms, self.drop_at_ms) = (None, now_ms, u64::MAX);
                self.connection =
                    env.dial_websocket(self.host).map(|end| WebSocketClient::open(end, self.is_recoverable));
            }
            return;
        };
        let is_alive = self.receive(&mut connection, now_ms, env).is_ok()
            && (!is_due || self.call(&mut connection, now_ms).is_ok());
        if is_alive && now_ms < self.drop_at_ms.min(self.last_received_ms + IDLE_TIMEOUT_MS) {
            self.connection = Some(connection);
        }
    }

    fn call(&mut self, connection: &mut WebSocketClient, now_ms: u64) -> Result<(), Closed> {
        if self.socket.is_none() {
            return Ok(());
        }
        if self.rng.percent(self.drop_percent) {
            self.drop_at_ms = now_ms + self.rng.within(1..150);
        }
        self.calls += 1;
        connection.send(&format!("42{}[\"call\"]", self.calls))
    }

    fn receive(
        &mut self,
        connection: &mut WebSocketClient,
        now_ms: u64,
        env: &mut impl Environment,
    ) -> Result<(), Closed> {
        while let Some(message) = connection.read()? {
            self.last_received_ms = now_ms;
            let Message::Text(text) = message else { continue };
            let (head, json) = text.split_at(text.find(['[', '{']).unwrap_or(text.len()));
            let json: Value = serde_json::from_str(json).unwrap_or_default();
            let received = match head {
                "0" => connection.send(&format!("40{}", Value::from(self.auth.clone()))).map(|()| None)?,
                "2" => connection.send("3").map(|()| None)?,
                "40" => {
                    self.handle_connect(&json);
                    None
                }
                "42" => {
                    self.auth.extend(json.get(2).map(|offset| ("offset".to_owned(), offset.clone())));
                    json[1].as_u64()
                }
                _ if head.starts_with("43") => json[0].as_u64(),
                _ => return Err(Closed),
            };
            if let Some((socket, message)) = self.socket.as_ref().zip(received) {
                env.recorder().push(now_ms, socket, 0, EventKind::SocketReceived { message });
            }
        }
        Ok(())
    }

    fn handle_connect(&mut self, packet: &Value) {
        self.socket = packet["sid"].as_str().map(Into::into);
        if self.auth.get("pid") != packet.get("pid") {
            self.auth = packet.get("pid").map(|pid| ("pid".to_owned(), pid.clone())).into_iter().collect();
        }
    }
}
