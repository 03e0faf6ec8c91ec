//! The MQTT topic layout for Socket.IO events, such as `$io/<namespace>/from/<socket>/<event>`.
//!
//! Each name is one topic level, encoded by [`escaped`]. Start at [`NamespaceTopics`].

use std::fmt::Write as _;

use bytestring::ByteString;
use zwerm_wire::{TopicFilter, TopicName};

use super::names::{escape, escaped, unescaped};
use crate::packet::{Namespace, digits};

/// The prefix of all Socket.IO topics.
const ROOT: &str = "$io/";

/// The topic level for the main namespace, `/`.
const MAIN: &str = "main";

/// The topics of one namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamespaceTopics(ByteString);

/// The meaning of a message for the socket that receives it, derived from its topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeliveryKind {
    /// An event with this name.
    Event(String),
    /// The acknowledgment of the event that the socket sent with this ack ID.
    Ack(u64),
}

impl NamespaceTopics {
    /// Returns the topics of `namespace`, or `None` if its name is too long.
    #[must_use]
    pub fn new(namespace: &Namespace) -> Option<Self> {
        let name = namespace.as_str().strip_prefix('/').unwrap_or_default();
        let level = match name {
            "" => MAIN.to_owned(),
            // Escape a namespace named `/main`, so that it differs from the main namespace.
            MAIN => "%6Dain".to_owned(),
            name => escaped(name)?,
        };
        Some(Self(format!("{ROOT}{level}").into()))
    }

    /// Returns the namespace that a topic level represents, and its topics.
    #[must_use]
    pub fn from_level(level: &str) -> Option<(Namespace, Self)> {
        let name = if level == MAIN { String::new() } else { unescaped(level) };
        let namespace = Namespace::new(&format!("/{name}")).filter(|_| !level.contains('/'))?;
        let topics = Self::new(&namespace)?;
        Some((namespace, topics))
    }

    /// Returns the topic for an event sent by a socket. `ack_id` is its ack ID, if any.
    #[must_use]
    pub fn from_socket(&self, socket: &str, event: &str, ack_id: Option<u64>) -> Option<TopicName> {
        self.topic("from", socket, event, ack_id)
    }

    /// Returns the response topic for a socket's event with ack ID `ack_id`.
    #[must_use]
    pub fn ack_topic(&self, socket: &str, event: &str, ack_id: u64) -> Option<TopicName> {
        self.topic("to", socket, event, Some(ack_id))
    }

    /// Returns the response topic for a topic built by [`from_socket`](Self::from_socket).
    #[must_use]
    pub fn ack_topic_for(&self, request: &TopicName) -> Option<TopicName> {
        let rest = request.strip_prefix(&*self.0)?.strip_prefix("/from/")?;
        TopicName::new([&*self.0, "/to/", rest].concat()).ok()
    }

    /// Returns the topic for an event sent to a room. Each socket is also in the room named after its ID.
    #[must_use]
    pub fn to_room(&self, room: &str, event: &str) -> Option<TopicName> {
        self.topic("to", room, event, None)
    }

    /// Returns the topic for an event sent to all sockets.
    #[must_use]
    pub fn to_all(&self, event: &str) -> Option<TopicName> {
        TopicName::new(format!("{}/all/{}", self.0, escaped(event)?)).ok()
    }

    fn topic(&self, direction: &str, target: &str, event: &str, ack_id: Option<u64>) -> Option<TopicName> {
        // The capacity is usually exact, which lets the string become a topic without another allocation.
        let slashes = 3 + usize::from(ack_id.is_some());
        let names = direction.len() + target.len() + event.len() + ack_id.map_or(0, digits);
        let mut topic = String::with_capacity(self.0.len() + names + slashes);
        [&*self.0, "/", direction, "/"].iter().for_each(|part| topic.push_str(part));
        escape(target, &mut topic)?;
        topic.push('/');
        escape(event, &mut topic)?;
        if let Some(ack_id) = ack_id {
            // Writing to a `String` cannot fail.
            let _written = write!(topic, "/{ack_id}");
        }
        TopicName::new(topic).ok()
    }

    /// Returns the filter for events sent to all sockets.
    #[must_use]
    pub fn broadcast_filter(&self) -> Option<TopicFilter> {
        TopicFilter::new(format!("{}/all/+", self.0)).ok()
    }

    /// Returns the filter for events sent to a room.
    #[must_use]
    pub fn room_filter(&self, room: &str) -> Option<TopicFilter> {
        TopicFilter::new(format!("{}/to/{}/+", self.0, escaped(room)?)).ok()
    }

    /// Returns the filter for acknowledgments of a socket's events.
    #[must_use]
    pub fn ack_filter(&self, socket: &str) -> Option<TopicFilter> {
        TopicFilter::new(format!("{}/to/{}/+/+", self.0, escaped(socket)?)).ok()
    }

    /// Returns the room of a filter built by [`room_filter`](Self::room_filter).
    #[must_use]
    pub fn room_of(&self, filter: &str) -> Option<String> {
        let level = filter.strip_prefix(&*self.0)?.strip_prefix("/to/")?.strip_suffix("/+")?;
        (!level.contains('/')).then(|| unescaped(level))
    }

    /// Interprets the topic of a delivered message. Returns `None` if it is not addressed to sockets of this namespace.
    #[must_use]
    pub fn classify(&self, topic: &TopicName) -> Option<DeliveryKind> {
        let mut levels = topic.strip_prefix(&*self.0)?.strip_prefix('/')?.split('/');
        match levels.next()? {
            "all" => {}
            "to" => {
                levels.next()?;
            }
            _ => return None,
        }
        match (levels.next()?, levels.next(), levels.next()) {
            (name, None, _) => Some(DeliveryKind::Event(unescaped(name))),
            (_, Some(ack_id), None) => ack_id.parse().ok().map(DeliveryKind::Ack),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(namespace: &str) -> NamespaceTopics {
        NamespaceTopics::new(&Namespace::new(namespace).unwrap()).unwrap()
    }

    #[test]
    fn topics_contain_the_namespace_target_and_event() {
        let main = topics("/");
        let chat = topics("/my chat");
        for (topic, expected) in [
            (main.from_socket("~a", "hello", None), "$io/main/from/~a/hello"),
            (main.from_socket("~a", "a/b", Some(7)), "$io/main/from/~a/a%2Fb/7"),
            (main.ack_topic("~a", "a/b", 7), "$io/main/to/~a/a%2Fb/7"),
            (
                main.ack_topic_for(&main.from_socket("~a", "a/b", Some(10)).unwrap()),
                "$io/main/to/~a/a%2Fb/10",
            ),
            (chat.to_room("a+b", "hello"), "$io/my chat/to/a%2Bb/hello"),
            (chat.to_all("hello"), "$io/my chat/all/hello"),
            (topics("/main").to_all("x"), "$io/%6Dain/all/x"),
            (topics("/a/b").to_all("x"), "$io/a%2Fb/all/x"),
        ] {
            assert_eq!(&*topic.unwrap(), expected);
        }
        for (filter, expected) in [
            (main.broadcast_filter(), "$io/main/all/+"),
            (main.room_filter("a/b"), "$io/main/to/a%2Fb/+"),
            (main.ack_filter("~a"), "$io/main/to/~a/+/+"),
        ] {
            assert_eq!(filter.unwrap().as_str(), expected);
        }
        for (level, name) in [("main", "/"), ("%6Dain", "/main"), ("a%2Fb", "/a/b")] {
            let (namespace, parsed) = NamespaceTopics::from_level(level).unwrap();
            assert_eq!((namespace.as_str(), parsed), (name, topics(name)));
        }
        assert_eq!(NamespaceTopics::from_level("a/b"), None);
        assert_eq!(main.room_of("$io/main/to/a%2Fb/+").as_deref(), Some("a/b"));
        assert!(main.room_of("$io/main/to/~a/+/+").is_none() && main.room_of("$io/main/all/+").is_none());
    }

    #[test]
    fn a_delivery_is_an_event_or_an_ack() {
        let main = topics("/");
        let classify = |topic: &'static str| main.classify(&TopicName::new(topic).unwrap());
        let event = |name: &str| Some(DeliveryKind::Event(name.to_owned()));
        for (topic, expected) in [
            ("$io/main/all/hello", event("hello")),
            ("$io/main/to/a%2Fb/hel%25lo", event("hel%lo")),
            ("$io/main/to/~a/hello/7", Some(DeliveryKind::Ack(7))),
            ("$io/main/to/~a/hello/x", None),
            ("$io/main/to/~a/hello/7/8", None),
            ("$io/main/from/~a/hello", None),
            ("$io/mainly/all/hello", None),
            ("$io/main/all", None),
        ] {
            assert_eq!(classify(topic), expected, "{topic}");
        }
    }
}
