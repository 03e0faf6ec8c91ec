//! A client that tries to hijack another client's session, using its client ID with a different user name.
//!
//! It connects repeatedly, usually with a clean start, and must never be accepted. If it were, the oracle would report
//! the owner's session as lost. Start at [`Hijacker::tick`].

use std::sync::Arc;

use bytes::BytesMut;
use zwerm_oracle::{Event, EventKind};
use zwerm_wire::{Connect, ConnectProperties, Packet, Protocol, encode};

use super::Environment;
use crate::net::{HostId, Socket};
use crate::rng::Rng;

/// The time between two attempts.
const PAUSE_MS: std::ops::Range<u64> = 100..2_500;
/// How long the connection stays open after the CONNECT.
const LINGER_MS: u64 = 90;

/// A client that tries to take over another user's session.
pub(crate) struct Hijacker {
    victim: Arc<str>,
    host: HostId,
    rng: Rng,
    next_ms: u64,
    socket: Option<(u64, Socket)>,
    /// Whether the owner has connected. Until then, the first user to connect would own the client ID.
    is_owned: bool,
    /// The percentage of attempts with a clean start.
    clean_percent: u64,
}

impl Hijacker {
    /// Creates a client that targets the session of `victim`.
    pub(crate) fn new(victim: Arc<str>, host: HostId, mut rng: Rng) -> Self {
        let next_ms = rng.within(PAUSE_MS);
        Self { victim, host, rng, next_ms, socket: None, is_owned: false, clean_percent: 70 }
    }

    /// Makes every attempt a clean start, which would discard the owner's session.
    pub(crate) fn always_starting_clean(self) -> Self {
        Self { clean_percent: 100, ..self }
    }

    pub(crate) fn host(&self) -> HostId {
        self.host
    }

    /// Makes the next attempt if it is due.
    pub(crate) fn tick(&mut self, now_ms: u64, env: &mut impl Environment) {
        self.socket = self.socket.take().filter(|(until_ms, _)| now_ms < *until_ms);
        if now_ms < self.next_ms || env.is_ending() {
            return;
        }
        self.next_ms = now_ms + self.rng.within(PAUSE_MS);
        if !self.is_owned(env) {
            return;
        }
        let Some(mut socket) = env.dial(self.host, Some("eve")) else { return };
        let connect = Connect {
            protocol: if self.rng.percent(50) { Protocol::V5 } else { Protocol::V311 },
            bridge: false,
            clean_start: self.rng.percent(self.clean_percent),
            keep_alive: 60,
            client_id: (&*self.victim).into(),
            will: None,
            username: None,
            password: None,
            properties: ConnectProperties::default(),
        };
        let protocol = connect.protocol;
        let mut bytes = BytesMut::new();
        if encode(&Packet::Connect(Box::new(connect)), protocol, &mut bytes).is_ok() {
            let description = format!("eve wants the session of {}", self.victim);
            env.recorder().push(now_ms, &Arc::from("eve"), 0, EventKind::Fault(description.into()));
            // A write error only means that the node is gone.
            let _ = socket.try_write(&bytes);
            self.socket = Some((now_ms + LINGER_MS, socket));
        }
    }

    fn is_owned(&mut self, env: &mut impl Environment) -> bool {
        let is_owner_connack =
            |event: &Event| event.client == self.victim && matches!(event.kind, EventKind::ConnAck { .. });
        self.is_owned = self.is_owned || env.recorder().history.events().iter().any(is_owner_connack);
        self.is_owned
    }
}
