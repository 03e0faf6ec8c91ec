//! What to do about a topic whose retained values are not visibly equal. All functions here are pure.
//!
//! MQTT does not say how old a value is, why one is missing, or whether an ACL hides it. The decision therefore depends on the
//! [`Occasion`] for the comparison, and on the origin of each value: a copy that this bridge has forwarded is no newer than what
//! its source has now. For a one-way topic, the first row that applies decides:
//!
//! | Occasion | The destination shows nothing | The destination differs |
//! |---|---|---|
//! | `UnknownHistory` | `in`: copy. `out`: report | Replace this bridge's copy, or else report |
//! | `Gap` | `in`: copy. `out`: copy if a probe shows that the bridge can read there | The same |
//! | `NewTopic` | Copy | The source wins |
//! | `LostSession` | Copy | Replace this bridge's copy, or else report |
//! | `Unconfirmed`, `in` | Copy if the value is unseen. Report if that is unknown | The same |
//! | `Unconfirmed`, `out` | Nothing | Replace this bridge's copy |
//! | `Other` | Nothing | Nothing |
//!
//! A two-way topic has no source that could win. Its value is sent only after the probe, only a copy is replaced, and every other
//! difference is reported. A copy is not replaced by a broker that may have gone back to older data.
//!
//! Nothing resends a visibly equal value or copies a deletion. The last three rows never bring back a command that its device
//! has cleared. They do not apply to a replay, whose messages cannot be told from live commands.
//!
//! # A conflict
//!
//! The cluster has `out/valve = open`, which the bridge has delivered. The link fails, the remote broker restarts without its data,
//! and a technician publishes `out/valve = closed` there. The next CONNACK has no session although it cannot have expired, so the
//! occasion is `LostSession`. The reader finds `closed` without this cluster in `zwerm-via`, so both values are originals, and
//! either may be the newer one. [`decide`] returns `Report`: both stay, and the alarm names the topic until it is published again.
//! Without the technician, the reader would have found nothing, and `open` would have been sent.

use super::checkpoint::Reasons;

/// Whether the earlier definitions of the bridge have forwarded a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Novelty {
    Covered,
    New,
    /// Its entry awaits an exchange, but the earlier ones are unknown, or its values were withheld.
    Unknown,
}

/// Whether the bridge has seen a remote value in or since the last complete listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sighting {
    Seen,
    Unseen,
    Unknown,
}

/// Whether the last local change of a topic went through the bridge's queue and reached the remote broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    Presumed,
    /// It was sent with QoS 0 on a connection that was lost, or published just before the queue overflowed.
    Unconfirmed,
    /// It was published while the queue overflowed.
    Dropped,
}

/// Why a topic is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Occasion {
    /// After a restore, an expired session or a new client ID, a value that the remote broker lacks may have been deleted there.
    UnknownHistory,
    /// Changes may be missing, but nothing suggests that the destination is empty: a new address, an overflow, an entry of
    /// unknown novelty, or a broker that may keep no sessions.
    Gap,
    /// The earlier filters did not cover it.
    NewTopic,
    /// The session has ended early, which suggests that the remote broker has lost its data.
    LostSession,
    /// An outage may have lost a message with QoS 0.
    Unconfirmed(Sighting),
    /// A reconnect, an edit, a restart or an upgrade, which has lost nothing.
    Other,
}

impl Occasion {
    /// Returns the occasion for a topic of `in`, apart from QoS 0.
    pub(super) fn of_inbound(reasons: Reasons, novelty: Novelty) -> Self {
        let has_overflowed = reasons.has_missed_inbound && !reasons.is_session_lost;
        match novelty {
            _ if reasons.is_history_unknown => Self::UnknownHistory,
            _ if reasons.has_moved || has_overflowed => Self::Gap,
            Novelty::New => Self::NewTopic,
            _ if reasons.is_session_lost => Self::LostSession,
            Novelty::Unknown => Self::Gap,
            Novelty::Covered => Self::Other,
        }
    }

    /// Returns the occasion for a topic of `out`.
    pub(super) fn of_outbound(reasons: Reasons, novelty: Novelty, delivery: Delivery) -> Self {
        match novelty {
            Novelty::Covered if reasons.is_history_unknown => Self::UnknownHistory,
            _ if reasons.is_history_unknown || reasons.has_moved || delivery == Delivery::Dropped => {
                Self::Gap
            }
            Novelty::New => Self::NewTopic,
            _ if reasons.is_session_lost && reasons.may_keep_no_sessions => Self::Gap,
            _ if reasons.is_session_lost => Self::LostSession,
            Novelty::Unknown => Self::Gap,
            Novelty::Covered if delivery == Delivery::Unconfirmed => Self::Unconfirmed(Sighting::Unknown),
            Novelty::Covered => Self::Other,
        }
    }
}

/// The list of entries for which a topic is compared. A two-way topic can be compared for both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    In,
    Out,
}

/// What one broker shows on a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Value {
    /// It has no value, or hides it.
    Nothing,
    /// This bridge has forwarded the value. At the remote broker, only MQTT 5 reveals that.
    Forwarded,
    Original,
}

impl Value {
    /// Describes a value, given whether it is this bridge's copy.
    pub(super) fn new(is_copy: Option<bool>) -> Self {
        match is_copy {
            None => Self::Nothing,
            Some(true) => Self::Forwarded,
            Some(false) => Self::Original,
        }
    }
}

/// A topic whose values are not visibly equal.
#[derive(Debug, Clone, Copy)]
pub(super) struct Case {
    pub(super) direction: Direction,
    pub(super) is_two_way: bool,
    pub(super) occasion: Occasion,
    pub(super) local: Value,
    pub(super) remote: Value,
    /// See [`Reasons::may_remote_be_older`].
    pub(super) may_remote_be_older: bool,
}

/// What to do about a [`Case`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Keep,
    /// Publish the remote value in the cluster.
    Adopt,
    /// Send the local value.
    Send,
    /// Send it if the bridge can read the remote topics of its entry, and so knows that it replaces nothing.
    SendIfReadable,
    /// Change neither value, and raise the alarm.
    Report,
}

/// Applies the rules of this module.
pub(super) fn decide(case: Case) -> Decision {
    let decision = match (case.local, case.remote) {
        _ if case.occasion == Occasion::Other => Decision::Keep,
        (Value::Nothing, Value::Nothing) => Decision::Keep,
        (Value::Nothing, _) => if_only_remote(case),
        (_, Value::Nothing) => if_only_local(case),
        _ => if_different(case),
    };
    let (source, direction) = match decision {
        Decision::Keep | Decision::Report => return decision,
        Decision::Adopt => (case.remote, Direction::In),
        Decision::Send | Decision::SendIfReadable => (case.local, Direction::Out),
    };
    debug_assert_ne!(source, Value::Nothing, "a deletion is copied: {case:?}");
    debug_assert!(case.is_two_way || direction == case.direction, "the source is changed: {case:?}");
    decision
}

fn if_only_remote(case: Case) -> Decision {
    match case.occasion {
        _ if case.direction == Direction::Out => Decision::Keep,
        // The deletion here is the newer change, or the value has expired.
        _ if case.is_two_way && case.remote == Value::Forwarded => Decision::Report,
        // The message that was lost may be the deletion here.
        Occasion::Unconfirmed(_) if case.is_two_way => Decision::Report,
        Occasion::Unconfirmed(Sighting::Seen) => Decision::Keep,
        Occasion::Unconfirmed(Sighting::Unknown) => Decision::Report,
        _ => Decision::Adopt,
    }
}

fn if_only_local(case: Case) -> Decision {
    match (case.direction, case.occasion) {
        // The source has deleted or lost what the bridge once copied.
        (Direction::In, _) if case.local == Value::Forwarded => Decision::Report,
        (Direction::Out, Occasion::NewTopic | Occasion::LostSession) if !case.is_two_way => Decision::Send,
        (Direction::Out, Occasion::NewTopic | Occasion::LostSession | Occasion::Gap) => {
            Decision::SendIfReadable
        }
        (Direction::Out, Occasion::UnknownHistory) => Decision::Report,
        // The bridge would have received a deletion, so the brokers really differ.
        (Direction::Out, Occasion::Unconfirmed(_)) if case.is_two_way => Decision::Report,
        _ => Decision::Keep,
    }
}

fn if_different(case: Case) -> Decision {
    let flows = |direction| case.is_two_way || case.direction == direction;
    match (case.local, case.remote, case.occasion) {
        (_, _, Occasion::NewTopic) if !flows(Direction::Out) => Decision::Adopt,
        (_, _, Occasion::NewTopic) if !flows(Direction::In) => Decision::Send,
        (Value::Forwarded, Value::Original, _) if flows(Direction::In) && !case.may_remote_be_older => {
            Decision::Adopt
        }
        (Value::Original, Value::Forwarded, _) if flows(Direction::Out) => Decision::Send,
        // The other side may well have replaced a message that did arrive.
        (_, _, Occasion::Unconfirmed(_)) if !flows(Direction::In) => Decision::Keep,
        _ => Decision::Report,
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Adopt, Keep, Report, Send, SendIfReadable};
    use super::Direction::{In, Out};
    use super::Occasion::{Gap, LostSession, NewTopic, Other, Unconfirmed, UnknownHistory};
    use super::Sighting::{Seen, Unknown, Unseen};
    use super::Value::{Forwarded, Nothing, Original};
    use super::*;

    /// Returns the decisions if the destination shows nothing, this bridge's copy, and a value of its own.
    fn row(direction: Direction, is_two_way: bool, occasion: Occasion) -> [Decision; 3] {
        [Nothing, Forwarded, Original].map(|destination| {
            let (local, remote) =
                if direction == In { (destination, Original) } else { (Original, destination) };
            decide(Case { direction, is_two_way, occasion, local, remote, may_remote_be_older: false })
        })
    }

    #[test]
    fn one_way_topics_follow_the_table() {
        let table = [
            (UnknownHistory, [Adopt, Adopt, Report], [Report, Send, Report]),
            (Gap, [Adopt, Adopt, Report], [SendIfReadable, Send, Report]),
            (NewTopic, [Adopt, Adopt, Adopt], [Send, Send, Send]),
            (LostSession, [Adopt, Adopt, Report], [Send, Send, Report]),
            (Unconfirmed(Unseen), [Adopt, Adopt, Report], [Keep, Send, Keep]),
            (Unconfirmed(Seen), [Keep, Adopt, Report], [Keep, Send, Keep]),
            (Unconfirmed(Unknown), [Report, Adopt, Report], [Keep, Send, Keep]),
            (Other, [Keep, Keep, Keep], [Keep, Keep, Keep]),
        ];
        for (occasion, inbound, outbound) in table {
            assert_eq!(
                (row(In, false, occasion), row(Out, false, occasion)),
                (inbound, outbound),
                "{occasion:?}"
            );
        }
    }

    #[test]
    fn two_way_topics_keep_the_probe_and_report_what_is_undecidable() {
        let table = [
            (UnknownHistory, [Adopt, Adopt, Report], [Report, Send, Report]),
            (Gap, [Adopt, Adopt, Report], [SendIfReadable, Send, Report]),
            (NewTopic, [Adopt, Adopt, Report], [SendIfReadable, Send, Report]),
            (LostSession, [Adopt, Adopt, Report], [SendIfReadable, Send, Report]),
            (Unconfirmed(Unseen), [Report, Adopt, Report], [Report, Send, Report]),
            (Other, [Keep, Keep, Keep], [Keep, Keep, Keep]),
        ];
        for (occasion, inbound, outbound) in table {
            assert_eq!(
                (row(In, true, occasion), row(Out, true, occasion)),
                (inbound, outbound),
                "{occasion:?}"
            );
        }
    }

    #[test]
    fn a_deletion_or_a_value_that_may_be_older_replaces_no_copy() {
        let case = Case {
            direction: In,
            is_two_way: false,
            occasion: Gap,
            local: Forwarded,
            remote: Original,
            may_remote_be_older: false,
        };
        let table = [
            (Case { may_remote_be_older: true, ..case }, Report),
            (Case { remote: Nothing, ..case }, Report),
            (Case { remote: Nothing, local: Original, occasion: NewTopic, ..case }, Keep),
            (Case { remote: Forwarded, local: Nothing, is_two_way: true, ..case }, Report),
            (Case { remote: Forwarded, is_two_way: true, ..case }, Report),
            (Case { direction: Out, local: Nothing, occasion: NewTopic, ..case }, Keep),
        ];
        for (case, expected) in table {
            assert_eq!(decide(case), expected, "{case:?}");
        }
    }

    #[test]
    fn the_first_reason_that_applies_is_the_occasion() {
        let none = Reasons::default();
        let lost = Reasons { is_session_lost: true, has_missed_inbound: true, ..none };
        let restored = Reasons { is_history_unknown: true, ..lost };
        let overflowed = Reasons { has_missed_inbound: true, ..none };
        // The columns are for a covered topic, a new one, and one of unknown novelty.
        let table = [
            (none, [Other, NewTopic, Gap], [Other, NewTopic, Gap]),
            (lost, [LostSession, NewTopic, LostSession], [LostSession, NewTopic, LostSession]),
            (
                Reasons { may_keep_no_sessions: true, ..lost },
                [LostSession, NewTopic, LostSession],
                [Gap, NewTopic, Gap],
            ),
            (Reasons { has_moved: true, ..lost }, [Gap; 3], [Gap; 3]),
            (overflowed, [Gap; 3], [Other, NewTopic, Gap]),
            (restored, [UnknownHistory; 3], [UnknownHistory, Gap, Gap]),
        ];
        let novelties = [Novelty::Covered, Novelty::New, Novelty::Unknown];
        for (reasons, inbound, outbound) in table {
            assert_eq!(
                novelties.map(|novelty| Occasion::of_inbound(reasons, novelty)),
                inbound,
                "{reasons:?}"
            );
            let found = novelties.map(|novelty| Occasion::of_outbound(reasons, novelty, Delivery::Presumed));
            assert_eq!(found, outbound, "{reasons:?}");
        }
        assert_eq!(Occasion::of_outbound(lost, Novelty::New, Delivery::Dropped), Gap);
        assert_eq!(
            Occasion::of_outbound(none, Novelty::Covered, Delivery::Unconfirmed),
            Unconfirmed(Unknown)
        );
    }
}
