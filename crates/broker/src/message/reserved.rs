//! Reserved topics, which clients may not publish to regardless of the ACL.
//!
//! `$SYS` holds a node's own status. The exception is `$SYS/broker/connection/<name>/state`, where a Mosquitto bridge
//! reports whether it is connected, and which is treated as an ordinary topic. `$io/<namespace>/from/` holds events
//! from Socket.IO sockets, and is reserved so that subscribers can trust the sender in the topic. The same goes
//! for the four prefixes of presence events under `$events/`. Start at [`reserved`].

use zwerm_access::ClientKind;
use zwerm_routing::EventKind;

use super::sockets::below_namespace;

/// The first level of the broker's own topics.
pub(crate) const SYS: &str = "$SYS";

/// Returns whether a topic or filter is under `$SYS`.
pub(crate) fn is_sys(text: &str) -> bool {
    text.strip_prefix(SYS).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns why a client may not publish to a topic or use it for its will, or `None` if the ACL decides.
#[must_use]
#[inline]
pub fn reserved(client_id: &str, topic: &str) -> Option<&'static str> {
    // Fast path: most topics do not start with `$`.
    if matches!(topic.as_bytes(), [b'$', ..]) { reserved_root(client_id, topic) } else { None }
}

#[inline(never)]
fn reserved_root(client_id: &str, topic: &str) -> Option<&'static str> {
    if is_sys(topic) && !is_bridge_state(topic) {
        return Some("only the broker may publish to $SYS");
    }
    if EventKind::of_topic(topic).is_some() {
        return Some("only the broker may publish presence events under $events/");
    }
    let sender = sender_of(topic)?;
    if !ClientKind::of(client_id).is_socket() {
        Some("only Socket.IO sockets may publish under $io/<namespace>/from/")
    } else if sender != client_id {
        // A requester chooses the response topic, so it could otherwise make a socket publish under another ID.
        Some("a socket may publish under $io/<namespace>/from/ only with its own ID")
    } else {
        None
    }
}

/// Returns whether only Socket.IO sockets may publish to a topic.
pub(crate) fn is_socket_event_topic(topic: &str) -> bool {
    sender_of(topic).is_some()
}

/// Returns the level after `$io/<namespace>/from`, which is empty if the topic ends there.
fn sender_of(topic: &str) -> Option<&str> {
    let mut levels = below_namespace(topic)?.split('/');
    (levels.next()? == "from").then(|| levels.next().unwrap_or_default())
}

fn is_bridge_state(topic: &str) -> bool {
    let name = topic.strip_prefix("$SYS/broker/connection/").and_then(|rest| rest.strip_suffix("/state"));
    name.is_some_and(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOCKET: &str = "~tAAAAAAAAAAA123456-_z";

    #[test]
    fn sys_is_reserved_except_for_bridge_state() {
        for (topic, expected) in [
            ("$SYS/broker/connection/host.bridge/state", false),
            ("$SYS/broker/connection/a/b/state", false),
            ("$SYS/broker/connection//state", true),
            ("$SYS/broker/connection/state", true),
            ("$SYS/broker/connection/a/state/b", true),
            ("$SYS/broker/uptime", true),
            ("a", false),
        ] {
            assert_eq!(reserved("c", topic).is_some(), expected, "{topic}");
        }
    }

    #[test]
    fn only_the_prefixes_of_presence_events_are_reserved_under_events() {
        for (topic, expected) in [
            ("$events/connected/c", true),
            ("$events/disconnected/c", true),
            ("$events/subscribed/c/d", true),
            ("$events/unsubscribed", true),
            ("$events/connectedness", false),
            ("$events", false),
            ("a/$events/connected/c", false),
        ] {
            assert_eq!(reserved("c", topic).is_some(), expected, "{topic}");
        }
    }

    #[test]
    fn only_the_first_level_counts() {
        for (text, expected) in [
            ("$SYS/broker/uptime", true),
            ("$SYS/#", true),
            ("$SYS", true),
            ("$SYSTEM/a", false),
            ("a/$SYS", false),
        ] {
            assert_eq!(is_sys(text), expected, "{text}");
        }
    }

    #[test]
    fn only_a_socket_may_publish_under_its_id() {
        for (topic, expected) in [
            ("$io/main/from/~a/x", true),
            ("$io/a%2Fb/from/~a", true),
            ("$io/main/from", true),
            ("$io/main/fromage/x", false),
            ("$io/main/to/from/x", false),
            ("$io/from/to/x", false),
            ("a/$io/main/from/x", false),
            ("$iot/main/from/x", false),
        ] {
            assert_eq!(reserved("c", topic).is_some(), expected, "{topic}");
            assert_eq!(reserved(SOCKET, topic).is_some(), expected, "{topic}");
        }
        assert_eq!(reserved(SOCKET, &format!("$io/main/from/{SOCKET}/x")), None);
        assert!(reserved("c", "$io/main/from/c/x").is_some());
        assert!(reserved(SOCKET, "$SYS/broker/uptime").is_some());
    }
}
