//! Client commands that need no back end: joining and leaving rooms, and emitting to other clients. Commands from back
//! ends use the same code.
//!
//! Each command is an ordinary subscription or publish, and is subject to the same ACL rules. Start at [`run`].

use std::num::NonZeroU32;

use bytestring::ByteString;
use futures::future::BoxFuture;
use tokio::time::Instant;
use zwerm_socketio::event::{Audience, Command, CommandError};
use zwerm_socketio::packet::quoted;
use zwerm_wire::{PacketId, QoS, ReasonCode, SubscribeFilter, TopicFilter, Unsubscribe};

use super::attachment::{first_error, subscribe_all, subscribe_filter};
use super::publish::SocketPublish;
use super::socket::{AckMode, Socket};

/// The maximum number of rooms per socket.
const MAX_ROOMS: usize = 256;

/// The notice that a socket has lost its connection, and may still recover.
pub(super) const OFFLINE: &str = "$offline";

/// The notices that zwerm sends to back ends, and that clients therefore cannot emit.
pub(super) const NOTICES: [&str; 3] = ["$joined", "$left", OFFLINE];

/// A subscription change in progress.
pub(super) type PendingChange = BoxFuture<'static, ChangeResult>;

/// The result of starting a command.
pub(super) enum Outcome {
    /// The command is complete.
    Done,
    /// The client gets its acknowledgment when the broker has accepted the message.
    Accepted,
    /// The command completes when this subscription change does.
    Pending(PendingChange),
}

/// The purpose of a subscription change.
#[derive(Debug, Clone)]
pub(super) enum Change {
    Joined(Vec<String>),
    Left(Vec<String>),
    Filters,
}

/// The result of a subscription change.
pub(crate) struct ChangeResult {
    /// The ID of the socket.
    pub(super) socket: ByteString,
    change: Change,
    answer: Option<u64>,
    reason: ReasonCode,
}

/// Returns the error text for a reason code.
pub(super) fn error_text(reason: ReasonCode) -> String {
    match reason {
        ReasonCode::NotAuthorized => "not authorized".to_owned(),
        reason => format!("{reason:?}"),
    }
}

/// Subscribes. The event with the acknowledgment ID `answer` is acknowledged on completion.
pub(super) fn subscribe(
    socket: &mut Socket,
    filters: Vec<SubscribeFilter>,
    subscription_id: Option<NonZeroU32>,
    change: Change,
    answer: Option<u64>,
) -> PendingChange {
    let reason = subscribe_all(&mut socket.attachment, filters, subscription_id);
    let socket = socket.id.clone();
    Box::pin(async move { ChangeResult { socket, change, answer, reason: reason.await } })
}

/// Unsubscribes. The event with the acknowledgment ID `answer` is acknowledged on completion.
pub(super) fn unsubscribe(
    socket: &mut Socket,
    filters: Vec<TopicFilter>,
    change: Change,
    answer: Option<u64>,
) -> PendingChange {
    let unsubscribe = Unsubscribe { packet_id: PacketId::MIN, user: Vec::new(), filters };
    let reasons = socket.attachment.unsubscribe(unsubscribe);
    let socket = socket.id.clone();
    Box::pin(async move { ChangeResult { socket, change, answer, reason: first_error(&reasons.await) } })
}

/// Returns whether a room belongs to a socket or a user. Clients cannot join such rooms themselves.
pub(super) fn is_personal(room: &str) -> bool {
    room.starts_with('~') || room.starts_with('@')
}

/// Adds a socket to rooms.
pub(super) fn join(
    socket: &mut Socket,
    rooms: Vec<String>,
    answer: Option<u64>,
) -> Result<Outcome, CommandError> {
    if socket.rooms.len() + rooms.len() > MAX_ROOMS {
        return Err(CommandError("too many rooms: a socket can be in at most 256"));
    }
    let filters: Option<Vec<_>> = rooms.iter().map(|room| socket.topics.room_filter(room)).collect();
    let filters = filters.ok_or(CommandError("room name is too long: the maximum is 256 bytes"))?;
    let filters = filters.into_iter().map(|filter| subscribe_filter(filter, QoS::AtLeastOnce)).collect();
    Ok(Outcome::Pending(subscribe(socket, filters, None, Change::Joined(rooms), answer)))
}

/// Executes a command. `Disconnect` and `Who` are rejected, because the caller handles the cases in which they are
/// allowed.
pub(super) fn run(
    socket: &mut Socket,
    command: Command,
    then: Option<AckMode>,
    now: Instant,
) -> Result<Outcome, CommandError> {
    let answer = then.map(AckMode::number);
    match command {
        Command::Join(rooms) if rooms.iter().any(|room| is_personal(room)) => {
            Err(CommandError("rooms that start with ~ or @ are reserved for sockets and users"))
        }
        Command::Join(rooms) => join(socket, rooms, answer),
        Command::Leave(rooms) => {
            let filters = rooms.iter().filter_map(|room| socket.topics.room_filter(room)).collect();
            Ok(Outcome::Pending(unsubscribe(socket, filters, Change::Left(rooms), answer)))
        }
        Command::Send { to, include_sender, name, arguments } => {
            let rooms = match &to {
                Audience::All => None,
                Audience::Rooms(rooms) => Some(rooms.as_slice()),
            };
            let except = (!include_sender).then(|| socket.id.to_string()).into_iter().collect();
            let publishes = SocketPublish::to_rooms(&socket.topics, rooms, &name, &arguments, except);
            let publishes: Option<Vec<_>> = publishes.into_iter().collect();
            let publishes = publishes.ok_or(CommandError("name is too long: the maximum is 256 bytes"))?;
            let last = publishes.len().saturating_sub(1);
            for (index, publish) in publishes.into_iter().enumerate() {
                socket.submit(publish, then.filter(|_| index == last), now);
            }
            Ok(Outcome::Accepted)
        }
        Command::Who(_) => Err(CommandError("only members of a room can list its members")),
        Command::Disconnect => Err(CommandError("a client cannot send this command; disconnect instead")),
    }
}

impl ChangeResult {
    pub(super) fn has_succeeded(&self) -> bool {
        !self.reason.is_error()
    }

    /// Applies the change to the socket and notifies back ends. Returns the acknowledgment ID and the reply for the
    /// client.
    pub(super) fn apply(self, socket: &mut Socket, now: Instant) -> (Option<u64>, String) {
        let reply = super::socket::ack_json(self.reason);
        if self.has_succeeded() {
            let (event, rooms) = match self.change {
                Change::Joined(rooms) => (NOTICES[0], rooms),
                Change::Left(rooms) => (NOTICES[1], rooms),
                Change::Filters => ("", Vec::new()),
            };
            for room in rooms {
                let payload = quoted(&room).into();
                socket.set_membership(room, event == NOTICES[0]);
                socket.announce(event, payload, now);
            }
        }
        (self.answer, reply)
    }
}
