//! A blocking MQTT 5.0 client that returns reason codes instead of treating them as errors.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};

use anyhow::{Context as _, Result, ensure};
use zwerm_harness::DEADLINE;

const CONNACK: u8 = 2;
const PUBLISH: u8 = 3;
const PUBACK: u8 = 4;
const SUBACK: u8 = 9;
const UNSUBACK: u8 = 11;

/// The fields of a CONNECT packet.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Login<'a> {
    pub(super) client_id: &'a str,
    /// User name and password.
    pub(super) user: Option<(&'a str, &'a str)>,
    pub(super) will_topic: Option<&'a str>,
}

impl<'a> Login<'a> {
    pub(super) fn anonymous(client_id: &'a str) -> Self {
        Self { client_id, ..Self::default() }
    }

    pub(super) fn user(client_id: &'a str, name: &'a str, password: &'a str) -> Self {
        Self { client_id, user: Some((name, password)), will_topic: None }
    }
}

/// Dropping it closes the socket without a DISCONNECT, so that the will is published.
#[derive(Debug)]
pub(super) struct Connection {
    socket: TcpStream,
    /// The topic and retain flag of each message that has arrived.
    received: Vec<(String, bool)>,
}

impl Connection {
    /// `None` if the broker refuses the client.
    pub(super) fn open(port: u16, login: Login<'_>) -> Result<Option<Self>> {
        let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        socket.set_read_timeout(Some(DEADLINE))?;
        socket.set_nodelay(true)?;
        let flags = 0x02 | login.will_topic.map_or(0, |_| 0x04) | login.user.map_or(0, |_| 0xC0);
        let mut body = [string("MQTT")?, vec![5, flags, 0, 0, 0], string(login.client_id)?].concat();
        if let Some(topic) = login.will_topic {
            body.extend([vec![0], string(topic)?, string("offline")?].concat());
        }
        if let Some((name, password)) = login.user {
            body.extend([string(name)?, string(password)?].concat());
        }
        let mut connection = Self { socket, received: Vec::new() };
        connection.send(0x10, &body)?;
        let reason = connection.expect(CONNACK)?[1];
        ensure!(matches!(reason, 0 | 0x85..=0x87), "{login:?} got CONNACK {reason:#x}");
        Ok((reason == 0).then_some(connection))
    }

    /// The same for a client that must be admitted.
    pub(super) fn admitted(port: u16, login: Login<'_>) -> Result<Self> {
        Self::open(port, login)?.with_context(|| format!("{login:?} was refused"))
    }

    /// Publishes to each topic with QoS 1, and returns the topics that were accepted.
    pub(super) fn publish(&mut self, topics: &[&str], retain: bool) -> Result<BTreeSet<String>> {
        let mut accepted = BTreeSet::new();
        // Both brokers accept this many unacknowledged messages.
        for batch in topics.chunks(16) {
            for (id, topic) in (1..).zip(batch) {
                self.send(0x32 | u8::from(retain), &[string(topic)?, vec![0, id, 0, b'x']].concat())?;
            }
            for _ in batch {
                let ack = self.expect(PUBACK)?;
                if ack.get(2).is_none_or(|reason| *reason < 0x80) {
                    accepted.insert(batch[usize::from(ack[1]) - 1].to_owned());
                }
            }
        }
        Ok(accepted)
    }

    /// Subscribes with QoS 0, and returns the filters that were granted.
    pub(super) fn subscribe(&mut self, filters: &[&str]) -> Result<BTreeSet<String>> {
        let mut body = vec![0, 1, 0];
        for filter in filters {
            body.extend([string(filter)?, vec![0]].concat());
        }
        self.send(0x82, &body)?;
        let ack = self.expect(SUBACK)?;
        let reasons = &ack[ack.len() - filters.len()..];
        let granted = filters.iter().zip(reasons).filter(|(_, reason)| **reason < 0x80);
        Ok(granted.map(|(filter, _)| (*filter).to_owned()).collect())
    }

    /// Ends subscriptions, and returns the topics of the retained messages that they have delivered.
    pub(super) fn unsubscribe(&mut self, filters: &[&str]) -> Result<BTreeSet<String>> {
        // Both brokers queue retained messages with the SUBACK and send them before they complete an UNSUBSCRIBE.
        let filters = filters.iter().map(|filter| string(filter)).collect::<Result<Vec<_>>>()?;
        self.send(0xA2, &[vec![0, 1, 0], filters.concat()].concat())?;
        self.expect(UNSUBACK)?;
        Ok(self.received.drain(..).filter(|(_, retain)| *retain).map(|(topic, _)| topic).collect())
    }

    /// Waits for a message on a topic, and returns the topics of the messages before it.
    pub(super) fn before(&mut self, fence: &str) -> Result<Vec<String>> {
        while !self.received.iter().any(|(topic, _)| topic == fence) {
            self.read()?;
        }
        Ok(self.received.drain(..).map(|(topic, _)| topic).take_while(|topic| topic != fence).collect())
    }

    fn send(&mut self, header: u8, body: &[u8]) -> Result<()> {
        let mut packet = vec![header];
        let mut length = body.len();
        while length >= 0x80 {
            packet.push(u8::try_from(length & 0x7F)? | 0x80);
            length >>= 7;
        }
        packet.push(u8::try_from(length)?);
        packet.extend(body);
        Ok(self.socket.write_all(&packet)?)
    }

    fn expect(&mut self, wanted: u8) -> Result<Vec<u8>> {
        loop {
            let (kind, body) = self.read()?;
            if kind == wanted {
                return Ok(body);
            }
            ensure!(kind == PUBLISH, "expected packet type {wanted}, got {kind}: {body:x?}");
        }
    }

    fn read(&mut self) -> Result<(u8, Vec<u8>)> {
        let mut byte = || {
            let mut byte = [0];
            self.socket.read_exact(&mut byte).map(|()| byte[0])
        };
        let header = byte()?;
        let mut length = 0;
        for shift in [0, 7, 14, 21] {
            let digit = byte()?;
            length |= usize::from(digit & 0x7F) << shift;
            if digit < 0x80 {
                break;
            }
        }
        let mut body = vec![0; length];
        self.socket.read_exact(&mut body)?;
        if header >> 4 == PUBLISH {
            let end = 2 + usize::from(u16::from_be_bytes([body[0], body[1]]));
            self.received.push((String::from_utf8(body[2..end].to_vec())?, header & 1 == 1));
        }
        Ok((header >> 4, body))
    }
}

fn string(text: &str) -> Result<Vec<u8>> {
    Ok([&u16::try_from(text.len())?.to_be_bytes()[..], text.as_bytes()].concat())
}
