//! Socket.IO socket IDs, which encode where the socket can be reached.
//!
//! A socket that ends with its connection has `~t`, its node ID and random bits. One with a persistent session has `~r`
//! and a digest. Start at [`Addressee::parse`].

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use zwerm_access::{ClientKind, RECOVERABLE_SOCKET_PREFIX, SOCKET_ID_LEN, TRANSIENT_SOCKET_PREFIX};
use zwerm_cluster::NodeId;

/// The number of characters that encode the node ID.
const NODE_ID_LEN: usize = 11;

/// Returns the ID of a socket that ends with its connection to `node`. `random` supplies the random bits.
#[must_use]
pub fn transient_socket(node: NodeId, random: u64) -> String {
    id(TRANSIENT_SOCKET_PREFIX, &[&node.to_be_bytes(), &random.to_be_bytes()])
}

/// Returns the ID of a socket that can be recovered on any node.
#[must_use]
pub fn recoverable_socket(digest: &[u8; 32]) -> String {
    id(RECOVERABLE_SOCKET_PREFIX, &[digest])
}

fn id(kind: &str, parts: &[&[u8]]) -> String {
    let mut id = kind.to_owned();
    parts.iter().for_each(|part| URL_SAFE_NO_PAD.encode_string(part, &mut id));
    id.truncate(SOCKET_ID_LEN);
    id.shrink_to_fit();
    id
}

/// Returns the part after `$io/<namespace>/`.
pub(super) fn below_namespace(text: &str) -> Option<&str> {
    Some(text.strip_prefix("$io/")?.split_once('/')?.1)
}

/// The location of the one socket that a topic addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Addressee<'a> {
    /// The socket is on this node, if it still exists.
    Node(NodeId),
    /// The persistent session with this client ID queues its messages.
    Session(&'a str),
}

impl<'a> Addressee<'a> {
    /// Returns the addressee of a topic, or of a filter if all matching topics have the same one.
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let (id, rest) = below_namespace(text)?.strip_prefix("to/")?.split_at_checked(SOCKET_ID_LEN)?;
        // `#` also matches its parent level, which has no addressee.
        rest.strip_prefix('/').filter(|event| *event != "#" && ClientKind::of(id).is_socket())?;
        let Some(encoded) = id.strip_prefix(TRANSIENT_SOCKET_PREFIX) else { return Some(Self::Session(id)) };
        let mut node = [0; size_of::<NodeId>()];
        URL_SAFE_NO_PAD.decode_slice(encoded.get(..NODE_ID_LEN)?, &mut node).ok()?;
        Some(Self::Node(NodeId::from_be_bytes(node)))
    }
}

#[cfg(test)]
mod tests {
    use zwerm_routing::{FilterTrie, Matches};
    use zwerm_wire::{TopicFilter, TopicName};

    use super::*;

    const T: &str = "~tAAAAAAAAAAc_________";
    const R: &str = "~rAQEBAQEBAQEBAQEBAQEB";

    #[test]
    fn id_format_is_stable() {
        assert_eq!([transient_socket(7, u64::MAX), recoverable_socket(&[1; 32])], [T, R]);
    }

    #[test]
    fn socket_topic_encodes_its_location() {
        let node = Some(Addressee::Node(7));
        let session = Some(Addressee::Session(R));
        for (text, expected) in [
            (format!("$io/main/to/{T}/hello"), node),
            (format!("$io/chat/to/{T}/+/+"), node),
            (format!("$io/main/to/{R}/hello"), session),
            (format!("$io/main/to/{R}/+"), session),
            (format!("$io/main/to/{R}/hello/7"), session),
            (format!("$io/main/to/{T}x/hello"), None),
            (format!("$io/main/from/{T}/hello"), None),
            (format!("$share/g/$io/main/to/{T}/+"), None),
            (format!("$io/main/to/{}é/hello", &T[..21]), None),
            // This encodes more bits than a node ID has.
            ("$io/main/to/~tAAAAAAAAAAd_________/hello".to_owned(), None),
            ("$io/main/to/lobby/hello".to_owned(), None),
        ] {
            assert_eq!(Addressee::parse(&text), expected, "{text}");
        }
    }

    #[test]
    fn matching_topics_have_the_addressee_of_the_filter() {
        let mut texts = Vec::new();
        let mut deepest = vec!["$io".to_owned(), "+".to_owned()];
        for _ in 0..5 {
            let below = |text| ["to", T, R, "", "+", "#"].map(|level| format!("{text}/{level}"));
            deepest = deepest.iter().flat_map(below).collect();
            texts.extend(deepest.clone());
        }
        let mut filters = FilterTrie::default();
        for text in &texts {
            if let (Ok(filter), Some(addressee)) = (TopicFilter::new(text.as_str()), Addressee::parse(text)) {
                filters.insert(&filter, text, addressee);
            }
        }
        let mut pairs = 0;
        for topic in texts.iter().filter_map(|text| TopicName::new(text.as_str()).ok()) {
            let mut found = Matches::new();
            filters.matches(&topic, &mut found);
            pairs += found.plain.len();
            for (filter, addressee) in found.plain {
                assert_eq!(Addressee::parse(&topic), Some(addressee), "topic {topic}, filter {filter}");
            }
        }
        assert!(pairs > 500, "{pairs}");
    }
}
