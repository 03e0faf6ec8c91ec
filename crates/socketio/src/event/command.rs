//! Client commands: events that request what Socket.IO normally does in server code, such as joining a room or emitting
//! to other sockets.
//!
//! Command names start with `$`. Back ends use the same commands to make a socket join a room or disconnect. Start at
//! [`Command::parse`].

use bytestring::ByteString;
use serde::Deserialize;
use thiserror::Error;

use super::arguments::Arguments;
use crate::json;

/// The maximum number of rooms that one event is sent to.
const MAX_TARGET_ROOMS: usize = 32;

/// An invalid command, with a message for its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct CommandError(pub &'static str);

/// The recipients of an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Audience {
    /// All sockets in the namespace.
    All,
    /// The sockets in any of these rooms.
    Rooms(Vec<String>),
}

/// A parsed client command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Join these rooms.
    Join(Vec<String>),
    /// Leave these rooms.
    Leave(Vec<String>),
    /// Emit an event to other sockets.
    Send {
        /// The recipients.
        to: Audience,
        /// Whether the sender also receives the event.
        include_sender: bool,
        /// The event name.
        name: String,
        /// The event arguments.
        arguments: Arguments,
    },
    /// List the sockets in a room.
    Who(String),
    /// Disconnect the socket.
    Disconnect,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Rooms {
    One(String),
    Several(Vec<String>),
}

fn rooms(text: &str) -> Result<Vec<String>, CommandError> {
    let rooms = match json::parse(text) {
        Some(Rooms::One(room)) => vec![room],
        Some(Rooms::Several(rooms)) => rooms,
        None => return Err(CommandError("invalid room: expected a string or a list of strings")),
    };
    if rooms.is_empty() { Err(CommandError("missing room")) } else { Ok(rooms) }
}

impl Command {
    /// Parses an event as a command. Returns `None` if it is an ordinary event.
    #[must_use]
    pub fn parse(name: &str, arguments: &Arguments) -> Option<Result<Self, CommandError>> {
        if !name.starts_with('$') {
            return None;
        }
        let each = arguments.each();
        let room = || rooms(each.first().ok_or(CommandError("missing room"))?);
        Some(match name {
            "$join" => room().map(Self::Join),
            "$leave" => room().map(Self::Leave),
            "$who" => room().and_then(|rooms| match <[String; 1]>::try_from(rooms) {
                Ok([room]) => Ok(Self::Who(room)),
                Err(_) => Err(CommandError("expected exactly one room")),
            }),
            "$emit" => send(arguments, &each, Audience::All, true),
            "$broadcast" => send(arguments, &each, Audience::All, false),
            "$in" => room().and_then(|rooms| send(arguments, &each, Audience::Rooms(rooms), true)),
            "$to" => room().and_then(|rooms| send(arguments, &each, Audience::Rooms(rooms), false)),
            "$disconnect" => Ok(Self::Disconnect),
            _ => return None,
        })
    }
}

fn send(
    arguments: &Arguments,
    each: &[ByteString],
    to: Audience,
    include_sender: bool,
) -> Result<Command, CommandError> {
    if matches!(&to, Audience::Rooms(rooms) if rooms.len() > MAX_TARGET_ROOMS) {
        return Err(CommandError("an event can be sent to at most 32 rooms"));
    }
    let before = usize::from(to != Audience::All);
    let name = each.get(before).and_then(|name| json::parse(name));
    let name = name.ok_or(CommandError("missing event name"))?;
    Ok(Command::Send { to, include_sender, name, arguments: arguments.skip(before + 1) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(event: &'static str) -> Option<Result<Command, CommandError>> {
        let (name, arguments) = Arguments::parse_named(&event.into(), Vec::new()).unwrap();
        Command::parse(&name, &arguments)
    }

    #[test]
    fn commands_are_events_whose_names_begin_with_a_dollar() {
        let several = || vec!["a".to_owned(), "b".to_owned()];
        let send = |to, include_sender, list: &'static str| {
            let arguments = Arguments::parse(&format!("[{list}]").into(), Vec::new()).unwrap();
            Command::Send { to, include_sender, name: "hello".into(), arguments }
        };
        for (event, expected) in [
            ("[\"$join\",\"a\"]", Command::Join(vec!["a".into()])),
            ("[\"$leave\",[\"a\",\"b\"]]", Command::Leave(several())),
            ("[\"$who\",\"a\"]", Command::Who("a".into())),
            ("[\"$emit\",\"hello\",1,{}]", send(Audience::All, true, "1,{}")),
            ("[\"$broadcast\",\"hello\"]", send(Audience::All, false, "")),
            ("[\"$in\",\"a\",\"hello\",1]", send(Audience::Rooms(vec!["a".into()]), true, "1")),
            ("[\"$to\",[\"a\",\"b\"],\"hello\",1]", send(Audience::Rooms(several()), false, "1")),
        ] {
            assert_eq!(parse(event), Some(Ok(expected)), "{event}");
        }
        assert_eq!(parse("[\"$other\",1]"), None);
        assert_eq!(parse("[\"join\",1]"), None);
        for wrong in [
            "[\"$join\"]",
            "[\"$join\",1]",
            "[\"$join\",[]]",
            "[\"$emit\"]",
            "[\"$in\",\"a\"]",
            "[\"$who\",[\"a\",\"b\"]]",
        ] {
            assert!(matches!(parse(wrong), Some(Err(_))), "{wrong}");
        }
    }
}
