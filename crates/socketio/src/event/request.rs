//! The Command API: JSON requests that a back end publishes to `$io/<namespace>/do`, for operations that a topic alone
//! cannot express.
//!
//! Start at [`Request::parse`].

use bytes::Bytes;
use bytestring::ByteString;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::arguments::Arguments;
use super::command::CommandError;

/// The maximum number of rooms in one list.
const MAX_ROOMS: usize = 256;

/// The maximum acknowledgment timeout, in milliseconds.
const MAX_ACK_TIMEOUT_MS: u64 = 60_000;

/// An operation and the sockets that it applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The namespace, such as `/chat`, if the request specifies one.
    pub namespace: Option<String>,
    /// Selects the sockets in any of these rooms, or all sockets if `None`.
    pub to: Option<Vec<String>>,
    /// Excludes the sockets in any of these rooms.
    pub except: Vec<String>,
    /// The operation.
    pub operation: SocketOperation,
}

/// The operation of a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SocketOperation {
    /// Emit an event to the sockets.
    Emit {
        /// The event name.
        name: String,
        /// The event arguments.
        arguments: Arguments,
        /// If set, each socket is asked to acknowledge within this many milliseconds.
        timeout: Option<u64>,
    },
    /// Add the sockets to these rooms.
    Join(Vec<String>),
    /// Remove the sockets from these rooms.
    Leave(Vec<String>),
    /// Disconnect the sockets.
    Disconnect,
    /// List the sockets.
    Fetch,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRequest {
    namespace: Option<String>,
    to: Option<Vec<String>>,
    #[serde(default)]
    except: Vec<String>,
    emit: Option<String>,
    args: Option<Box<RawValue>>,
    timeout: Option<u64>,
    join: Option<Vec<String>>,
    leave: Option<Vec<String>>,
    #[serde(default)]
    disconnect: bool,
    #[serde(default)]
    fetch: bool,
}

impl Request {
    /// Parses a request.
    ///
    /// # Errors
    /// Fails if the payload is invalid or does not specify exactly one operation.
    pub fn parse(payload: &Bytes) -> Result<Self, CommandError> {
        let raw: RawRequest = serde_json::from_slice(payload)
            .map_err(|_| CommandError("invalid request: expected a JSON object with the fields described in docs/guides/socketio.md"))?;
        let RawRequest { namespace, to, except, emit, args, timeout, join, leave, disconnect, fetch } = raw;
        let lists = [to.as_ref(), Some(&except), join.as_ref(), leave.as_ref()];
        if lists.into_iter().flatten().any(|rooms| rooms.len() > MAX_ROOMS) {
            return Err(CommandError("a list can have at most 256 rooms"));
        }
        if emit.is_none() && (args.is_some() || timeout.is_some()) {
            return Err(CommandError("args and timeout are only allowed with emit"));
        }
        let emit = emit.map(|name| {
            let array = ByteString::from(args.as_ref().map_or("[]", |args| args.get()));
            let arguments =
                Arguments::parse(&array, Vec::new()).ok_or(CommandError("invalid args: expected a list"))?;
            Ok(SocketOperation::Emit {
                name,
                arguments,
                timeout: timeout.map(|wait| wait.min(MAX_ACK_TIMEOUT_MS)),
            })
        });
        let operations = [
            emit.transpose()?,
            join.map(SocketOperation::Join),
            leave.map(SocketOperation::Leave),
            disconnect.then_some(SocketOperation::Disconnect),
            fetch.then_some(SocketOperation::Fetch),
        ];
        let mut operations = operations.into_iter().flatten();
        match (operations.next(), operations.next()) {
            (Some(operation), None) => Ok(Self { namespace, to, except, operation }),
            _ => Err(CommandError("expected exactly one of emit, join, leave, disconnect and fetch")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &'static str) -> Result<Request, CommandError> {
        Request::parse(&Bytes::from_static(json.as_bytes()))
    }

    #[test]
    fn a_request_has_exactly_one_operation() {
        let rooms = || vec!["a".to_owned()];
        let arguments = Arguments::parse(&"[1,\"2\"]".into(), Vec::new()).unwrap();
        let emit = SocketOperation::Emit { name: "hello".into(), arguments, timeout: None };
        for (json, to, except, operation) in [
            (
                "{\"emit\":\"hello\",\"args\":[1,\"2\"],\"to\":[\"a\"],\"except\":[\"a\"]}",
                Some(rooms()),
                rooms(),
                emit,
            ),
            ("{\"join\":[\"a\"]}", None, vec![], SocketOperation::Join(rooms())),
            ("{\"leave\":[\"a\"],\"to\":[\"a\"]}", Some(rooms()), vec![], SocketOperation::Leave(rooms())),
            ("{\"disconnect\":true}", None, vec![], SocketOperation::Disconnect),
            ("{\"fetch\":true,\"to\":[\"a\"]}", Some(rooms()), vec![], SocketOperation::Fetch),
        ] {
            assert_eq!(parse(json), Ok(Request { namespace: None, to, except, operation }), "{json}");
        }
        let Ok(Request { operation: SocketOperation::Emit { timeout, arguments, .. }, .. }) =
            parse("{\"emit\":\"a\",\"timeout\":99999999}")
        else {
            panic!()
        };
        assert_eq!((timeout, arguments), (Some(MAX_ACK_TIMEOUT_MS), Arguments::default()));
    }

    #[test]
    fn invalid_requests_are_rejected_with_a_message() {
        for json in [
            "",
            "[]",
            "{}",
            "{\"emit\":\"a\",\"fetch\":true}",
            "{\"emit\":\"a\",\"args\":1}",
            "{\"args\":[]}",
            "{\"emits\":\"a\"}",
            "{\"join\":\"a\"}",
            "{\"disconnect\":false}",
        ] {
            assert!(parse(json).is_err(), "{json}");
        }
    }
}
