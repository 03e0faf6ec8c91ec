//! Every accepted difference between zwerm and Mosquitto 2.0, with its reason. Any other difference fails the test.
//!
//! The first part is what zwerm may do differently. The second works around what makes Mosquitto a poor reference, and
//! allows zwerm nothing. Start at [`expected_copies`].

use std::time::Duration;

use zwerm_harness::QoS;

use super::client::Delivery;
use super::script::{Login, Options, Origin};

/// One message, live or replayed, on its way to one client.
#[derive(Debug, Clone, Copy)]
pub(super) struct Transfer {
    pub(super) origin: Origin,
    pub(super) subscriber: usize,
    pub(super) is_subscriber_persistent: bool,
    /// Whether the subscriber has a Receive Maximum, which its backlog may exceed.
    pub(super) has_small_window: bool,
    pub(super) occasion: Occasion,
}

/// Why a client receives a message.
#[derive(Debug, Clone, Copy)]
pub(super) enum Occasion {
    /// It was published while the client was connected.
    Live,
    /// It was published while the client was offline.
    Backlog,
    /// It is the will of the client's previous connection, which the current one followed at once.
    OwnWill,
    /// It is a retained message for a SUBSCRIBE with these options.
    Replay(Options),
}

// What zwerm may do differently.

/// Turns Mosquitto's copies of one message into those that zwerm must send. The copies may come in any order, because
/// MQTT does not order a client's subscriptions.
pub(super) fn expected_copies(transfer: &Transfer, copies: &[Delivery]) -> Vec<Delivery> {
    let highest = copies.iter().max_by_key(|copy| copy.qos).filter(|copy| copy.qos != QoS::Zero);
    match (transfer.occasion, highest) {
        // No Local also applies to retained messages (MQTT-3.8.3-3). Mosquitto applies it only to live ones.
        (Occasion::Replay(options), _)
            if options.no_local && transfer.origin.publisher == transfer.subscriber =>
        {
            Vec::new()
        }
        // An offline session gets no QoS 0 messages. Neither does it on Mosquitto, without `MOSQUITTO_SETTINGS`.
        (Occasion::Backlog, None) => Vec::new(),
        // A queue stores a message once, with the highest QoS and the identifiers of all matching subscriptions.
        // Mosquitto sends a copy for each. MQTT 5.0 section 3.3.4 allows both.
        (_, Some(highest)) if transfer.is_subscriber_persistent => vec![merge(highest, copies)],
        _ => copies.to_vec(),
    }
}

/// Returns the one copy that zwerm may send instead of several with QoS 0. A filter that was queued stays queued until the
/// connection ends, so that lowering its QoS or removing it loses nothing. A queue stores a message once, as above.
pub(super) fn kept_copy(
    transfer: &Transfer,
    copies: &[Delivery],
    has_given_up_qos: bool,
) -> Option<Delivery> {
    let may_be_queued = transfer.is_subscriber_persistent
        && transfer.origin.qos != QoS::Zero
        && matches!(transfer.occasion, Occasion::Live)
        && has_given_up_qos;
    copies.first().filter(|_| may_be_queued && copies.len() > 1).map(|first| merge(first, copies))
}

fn merge(template: &Delivery, copies: &[Delivery]) -> Delivery {
    let mut identifiers: Vec<u8> = copies.iter().flat_map(|copy| copy.identifiers.clone()).collect();
    identifiers.sort_unstable();
    Delivery { identifiers, retain: copies.iter().any(|copy| copy.retain), ..template.clone() }
}

/// A will is published in the background. Its own session therefore gets a QoS 0 copy only if it has been resumed by then.
pub(super) fn is_optional(transfer: &Transfer, copy: &Delivery) -> bool {
    matches!(transfer.occasion, Occasion::OwnWill) && copy.qos == QoS::Zero
}

/// Returns whether `later` may arrive before `earlier`, on the same topic. MQTT orders only messages of the same QoS
/// (MQTT-4.6.0-6), and Mosquitto orders all.
pub(super) fn may_overtake(later: &Transfer, earlier: &Transfer, durations: Durations) -> bool {
    // Messages that are published with QoS 0 bypass a persistent session's queue. Even so, retained messages keep their
    // order. A backlog comes first as far as it fits into the client's window, as on Mosquitto.
    let take_different_paths = later.is_subscriber_persistent
        && (earlier.origin.qos == QoS::Zero) != (later.origin.qos == QoS::Zero);
    let is_backlog = matches!(earlier.occasion, Occasion::Backlog);
    let must_wait = (later.origin.retain && (earlier.origin.retain || is_backlog))
        || (is_backlog && !later.has_small_window);
    (take_different_paths && (!must_wait || durations.may_have_ended_a_wait()))
        || passes_outbox(&later.origin, &earlier.origin)
}

/// A persistent publisher's QoS 2 message is routed by its shard's outbox after PUBREL, to be exactly once across a
/// failover. Only for a retained one does PUBCOMP wait for that, and a pipelining publisher does not wait for PUBCOMP.
pub(super) fn takes_outbox(origin: &Origin) -> bool {
    origin.is_publisher_persistent
        && origin.qos == QoS::Two
        && !origin.is_will
        && (origin.pipelined || !origin.retain)
}

/// The same publisher's next messages with a lower QoS do not wait for the outbox. Neither does the outbox wait for earlier
/// ones that are not acknowledged yet.
fn passes_outbox(later: &Origin, earlier: &Origin) -> bool {
    let is_overtaken = takes_outbox(earlier) && later.qos < QoS::Two;
    let overtakes = takes_outbox(later) && later.pipelined && earlier.qos < QoS::Two;
    later.operation == earlier.operation && (is_overtaken || overtakes)
}

/// If both such messages are retained, either can be stored last. Scripts have no such pair, because every later
/// SUBSCRIBE would depend on it.
pub(super) fn leaves_retained_value_open(earlier: &Origin, later: &Origin) -> bool {
    earlier.retain && later.retain && passes_outbox(later, earlier)
}

/// Returns whether a message that is published during a change of subscriptions may arrive as `copies`.
///
/// A clean session gets at most one for each subscription, as on Mosquitto. While a persistent session switches between
/// its mailbox and its queue, both can serve it, because the alternative is that neither does. The queue sends one copy,
/// and the mailbox's have QoS 0.
pub(super) fn allows_copies_during_change(copies: &[QoS], persistent: bool, has_overlap: bool) -> bool {
    let subscriptions = 1 + usize::from(has_overlap);
    if persistent {
        copies.len() <= subscriptions + 1 && copies.iter().filter(|qos| **qos != QoS::Zero).count() <= 1
    } else {
        copies.len() <= subscriptions
    }
}

// A node bounds its waits, so that a fault does not stop a client. On an overloaded machine, it reaches those bounds
// without one. Each exception applies only if the client itself has measured that much time.

/// After this time, CONNACK no longer waits for the QoS 0 routes of a resumed session. The script then waits instead.
pub(super) const MAX_WAIT_FOR_ROUTES: Duration = Duration::from_millis(500);
/// After this time, messages no longer wait for a SUBACK, and may precede it.
pub(super) const MAX_WAIT_FOR_SUBACK: Duration = Duration::from_secs(1);

/// How long the operations of a round took.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Durations {
    pub(super) total: Duration,
    /// That of the slowest SUBSCRIBE or pipelined sequence of messages.
    pub(super) longest_request: Duration,
}

impl Durations {
    /// A persistent session's mailbox and queue wait for each other for 5 s. They also stop waiting when a SUBACK takes
    /// a second, or a retained value waits that long for the acknowledgment of its predecessor.
    fn may_have_ended_a_wait(self) -> bool {
        self.total >= Duration::from_secs(5) || self.longest_request >= Duration::from_secs(1)
    }
}

// What makes Mosquitto a usable reference.

/// * `allow_duplicate_messages`: otherwise an MQTT 3.1.1 client gets only the copy for the first matching subscription
///   that Mosquitto finds. With it, there is one for each, as with MQTT 5.0 and as in zwerm's default.
/// * `queue_qos0_messages`: shows which QoS 0 subscriptions of an offline session match, for [`expected_copies`].
/// * `max_inflight_messages`: see [`receive_maximum`].
pub(super) const MOSQUITTO_SETTINGS: &str =
    "allow_duplicate_messages true\nqueue_qos0_messages true\nmax_inflight_messages 10000";

/// When a client's window is full, Mosquitto lets QoS 0 messages overtake the others. It gets no window,
/// so that it shows the order of publication.
pub(super) fn receive_maximum(login: &Login, is_mosquitto: bool) -> Option<u16> {
    login.receive_maximum.filter(|_| !is_mosquitto)
}

/// Mosquitto routes every QoS 2 message at its PUBREL, and so after the messages that are pipelined behind it. It gets
/// them one at a time, so that it shows the order of publication.
pub(super) fn pipelines(pipelined: bool, is_mosquitto: bool) -> bool {
    pipelined && !is_mosquitto
}

/// Mosquitto discards the will if a takeover resumes the session, although the connection ends without a DISCONNECT
/// (MQTT-3.1.2-8). There, the client aborts its old connection first.
pub(super) fn mosquitto_omits_will(old: &Login, new: &Login) -> bool {
    old.will.is_some() && old.persistent && !new.clean_start
}

/// When Mosquitto replaces a subscription, it keeps the old No Local and Retain As Published, contrary to MQTT-3.8.4-3.
/// Scripts do not change them.
pub(super) fn replacement_options(old: Options, new: Options) -> Options {
    Options { no_local: old.no_local, retain_as_published: old.retain_as_published, ..new }
}
