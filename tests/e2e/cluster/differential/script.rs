//! The operations of one seed, and where each of its messages comes from. Start at [`Script`].
//!
//! Clients are numbered. Topics and filters lack the prefix of the seed, which only the wire has.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use zwerm_harness::{QoS, Version};

/// The number of clients in a script.
pub(super) const CLIENTS: usize = 4;

/// A sequence of operations. Each [`Operation::Settle`] ends a *round*.
#[derive(Debug)]
pub(super) struct Script {
    pub(super) seed: u64,
    pub(super) versions: [Version; CLIENTS],
    pub(super) operations: Vec<Operation>,
    /// The origin of each message, by topic and payload.
    pub(super) origins: BTreeMap<(&'static str, String), Origin>,
}

#[derive(Debug)]
pub(super) enum Operation {
    /// Connects, and takes over if the client is connected.
    Connect {
        client: usize,
        login: Login,
    },
    Disconnect {
        client: usize,
    },
    /// Closes the socket without a DISCONNECT.
    Abort {
        client: usize,
    },
    Subscribe {
        client: usize,
        filter: &'static str,
        options: Options,
    },
    Unsubscribe {
        client: usize,
        filter: &'static str,
    },
    /// Publishes on one topic: all in one write if `pipelined`, otherwise each when the previous one is acknowledged.
    Publish {
        client: usize,
        messages: Vec<Message>,
        pipelined: bool,
    },
    Burst(Burst),
    /// Waits until everything has arrived.
    Settle,
}

/// The contents of a CONNECT, and the node that it goes to.
#[derive(Debug, Clone)]
pub(super) struct Login {
    pub(super) node: usize,
    pub(super) clean_start: bool,
    pub(super) persistent: bool,
    pub(super) receive_maximum: Option<u16>,
    pub(super) will: Option<Message>,
}

/// The options of a subscription. MQTT 3.1.1 has only the QoS.
#[derive(Debug, Clone, Copy)]
pub(super) struct Options {
    pub(super) qos: QoS,
    /// Below 128, so that it takes one byte.
    pub(super) identifier: Option<u8>,
    pub(super) no_local: bool,
    pub(super) retain_as_published: bool,
    pub(super) retain_handling: u8,
}

impl Options {
    pub(super) fn new(qos: QoS) -> Self {
        Self { qos, identifier: None, no_local: false, retain_as_published: false, retain_handling: 0 }
    }
}

/// A message or a will. No other in its script has the same topic and payload.
#[derive(Clone)]
pub(super) struct Message {
    pub(super) topic: &'static str,
    pub(super) payload: String,
    pub(super) qos: QoS,
    pub(super) retain: bool,
}

/// A subscriber changes its subscriptions to a new topic, while a publisher sends numbered QoS 1 messages to it.
#[derive(Debug)]
pub(super) struct Burst {
    pub(super) subscriber: usize,
    pub(super) publisher: usize,
    /// The first QoS of the subscription that stays throughout.
    pub(super) qos: QoS,
    pub(super) changes: Vec<Change>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Change {
    Resubscribe(QoS),
    AddOverlap(QoS),
    RemoveOverlap,
}

/// How a message was published.
#[derive(Debug, Clone, Copy)]
pub(super) struct Origin {
    /// The index of the operation that published it. For a will, that is the one that ended its connection.
    pub(super) operation: usize,
    pub(super) publisher: usize,
    pub(super) is_publisher_persistent: bool,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    pub(super) pipelined: bool,
    pub(super) is_will: bool,
}

impl Script {
    /// Returns the index and contents of the client's last CONNECT before operation `end`.
    pub(super) fn login(&self, client: usize, end: usize) -> Option<(usize, &Login)> {
        self.operations[..end].iter().enumerate().rev().find_map(|(index, operation)| match operation {
            Operation::Connect { client: other, login } if *other == client => Some((index, login)),
            _ => None,
        })
    }

    /// Returns whether the client lowered a QoS to 0, or removed a filter, in a range of operations. That filter must have had
    /// QoS 1 or 2 at some time.
    pub(super) fn gives_up_qos(&self, subscriber: usize, range: Range<usize>) -> bool {
        let had_qos = |given_up: &str, end: usize| {
            self.operations[..end].iter().any(|operation| {
                matches!(operation, Operation::Subscribe { client, filter, options }
                    if *client == subscriber && *filter == given_up && options.qos != QoS::Zero)
            })
        };
        range.into_iter().any(|index| match &self.operations[index] {
            Operation::Subscribe { client, filter, options: Options { qos: QoS::Zero, .. } }
            | Operation::Unsubscribe { client, filter } => *client == subscriber && had_qos(filter, index),
            _ => false,
        })
    }

    pub(super) fn origin(&self, topic: &str, payload: &str) -> Option<Origin> {
        let mut origins = self.origins.iter();
        origins.find(|(key, _)| key.0 == topic && key.1 == payload).map(|(_, origin)| *origin)
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let retain = if self.retain { " retained" } else { "" };
        write!(formatter, "{}={:?} QoS {}{retain}", self.topic, self.payload, self.qos as u8)
    }
}

impl fmt::Display for Script {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "The clients use {:?}.", self.versions)?;
        let mut operations = self.operations.iter().enumerate();
        operations.try_for_each(|(index, operation)| writeln!(formatter, "{index:3} {operation:?}"))
    }
}
