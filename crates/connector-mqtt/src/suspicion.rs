//! Decides whether an outbound message or the remote broker is at fault (P16), without I/O.
//!
//! A broker may react to a message that it dislikes by closing the connection or by never acknowledging it, which looks like
//! an outage. [`Suspicion`] tells the two apart. [`Refusals`] does so for a broker that answers with a reason code.

use zwerm_wire::ReasonCode;

/// After this many refusals without a specific reason, later messages are sent to see whether they fare better.
const REFUSALS_BEFORE_COMPARING: u8 = 3;
/// Such a message is skipped when it is refused while a later one is accepted, and that has happened this often before.
const OVERTAKINGS_BEFORE_SKIPPING: u8 = 2;

/// How far a message is in the test of whether it breaks the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suspicion {
    Clear,
    LostOnce,
    /// From here on, it is sent alone, and only on a connection that has answered a PINGREQ.
    Isolated,
    /// Its next failure counts only if it directly follows the success of another message, the probe.
    NeedsProbe,
    LastAttempt,
    /// It is rejected.
    Harmful,
}

/// The answer to the probe for the oldest message on the current connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Probe {
    #[default]
    Pending,
    Accepted,
    Refused,
}

impl Suspicion {
    /// Returns the state after a connection was lost while the message was unacknowledged.
    #[must_use]
    pub(crate) fn after_loss(self, probe: Probe) -> Self {
        debug_assert_ne!(self, Self::Harmful, "a harmful message is not sent again");
        match self {
            Self::Clear => Self::LostOnce,
            Self::LostOnce => Self::Isolated,
            Self::NeedsProbe if probe == Probe::Accepted => Self::LastAttempt,
            Self::Isolated | Self::NeedsProbe => Self::NeedsProbe,
            Self::LastAttempt | Self::Harmful => Self::Harmful,
        }
    }

    /// Returns the state after a connection ended during a probe, which suggests an outage.
    #[must_use]
    pub(crate) fn after_lost_probe(self) -> Self {
        if self.is_isolated() { Self::Isolated } else { self }
    }

    pub(crate) fn is_isolated(self) -> bool {
        !matches!(self, Self::Clear | Self::LostOnce)
    }
}

/// How often a message was refused, and how often a later one was accepted meanwhile.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Refusals {
    count: u8,
    overtakings: u8,
}

/// What the broker has accepted after a message that it refused.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Accepted {
    Nothing,
    OnlyOtherTopics,
    SameTopic,
}

/// What follows from a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The message must be sent again before any new one is.
    Resend,
    /// Later messages are sent, to see whether they fare better.
    Compare,
    /// The message is at fault.
    Reject,
}

impl Refusals {
    #[must_use]
    pub(crate) fn after_refusal(self) -> Self {
        Self { count: self.count.saturating_add(1), ..self }
    }

    #[must_use]
    pub(crate) fn after_overtaking(self, reason: ReasonCode) -> Self {
        let overtakings = self.overtakings.saturating_add(u8::from(reason != ReasonCode::QuotaExceeded));
        debug_assert!(overtakings <= self.count, "a message is overtaken at most once per refusal");
        Self { overtakings, ..self }
    }

    /// Judges the latest refusal. Unless its reason blames the message, only a later message that was accepted can, because a
    /// broker with an outage or with wrong permissions refuses all of them.
    pub(crate) fn judge(self, reason: ReasonCode, accepted: impl FnOnce() -> Accepted) -> Verdict {
        use ReasonCode::{
            NotAuthorized, PacketTooLarge, PayloadFormatInvalid, QuotaExceeded, TopicNameInvalid,
        };
        match reason {
            TopicNameInvalid | PayloadFormatInvalid | PacketTooLarge => Verdict::Reject,
            QuotaExceeded => Verdict::Resend,
            _ => match accepted() {
                Accepted::Nothing if reason == NotAuthorized => Verdict::Compare,
                Accepted::Nothing if self.count >= REFUSALS_BEFORE_COMPARING => Verdict::Compare,
                Accepted::Nothing => Verdict::Resend,
                Accepted::OnlyOtherTopics if reason == NotAuthorized => Verdict::Reject,
                _ if self.overtakings >= OVERTAKINGS_BEFORE_SKIPPING => Verdict::Reject,
                _ => Verdict::Resend,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Suspicion::*;
    use super::Verdict::*;
    use super::*;

    #[test]
    fn transitions_after_lost_connections() {
        // A state, and the next one after a loss, after a loss that follows an accepted probe, and after a lost probe.
        let table = [
            (Clear, LostOnce, LostOnce, Clear),
            (LostOnce, Isolated, Isolated, LostOnce),
            (Isolated, NeedsProbe, NeedsProbe, Isolated),
            (NeedsProbe, NeedsProbe, LastAttempt, Isolated),
            (LastAttempt, Harmful, Harmful, Isolated),
        ];
        for (state, lost, lost_after_probe, probe_lost) in table {
            let next = [Probe::Pending, Probe::Refused, Probe::Accepted].map(|probe| state.after_loss(probe));
            assert_eq!(next, [lost, lost, lost_after_probe], "{state:?}");
            assert_eq!(state.after_lost_probe(), probe_lost, "{state:?}");
        }
    }

    #[test]
    fn verdicts_after_refusals() {
        let columns = [Accepted::Nothing, Accepted::OnlyOtherTopics, Accepted::SameTopic];
        let table = [
            (ReasonCode::TopicNameInvalid, 1, 0, [Reject; 3]),
            (ReasonCode::PayloadFormatInvalid, 1, 0, [Reject; 3]),
            (ReasonCode::PacketTooLarge, 1, 0, [Reject; 3]),
            (ReasonCode::QuotaExceeded, 300, 299, [Resend; 3]),
            (ReasonCode::NotAuthorized, 1, 0, [Compare, Reject, Resend]),
            (ReasonCode::NotAuthorized, 3, 2, [Compare, Reject, Reject]),
            (ReasonCode::UnspecifiedError, 2, 1, [Resend; 3]),
            (ReasonCode::UnspecifiedError, 3, 1, [Compare, Resend, Resend]),
            (ReasonCode::UnspecifiedError, 3, 2, [Compare, Reject, Reject]),
        ];
        for (reason, refusals, overtakings, verdicts) in table {
            let state = (0..refusals).fold(Refusals::default(), |state, _| state.after_refusal());
            let state = (0..overtakings).fold(state, |state, _| state.after_overtaking(reason));
            assert_eq!(
                columns.map(|accepted| state.judge(reason, || accepted)),
                verdicts,
                "{reason:?}, {state:?}"
            );
            assert_eq!(state.after_overtaking(ReasonCode::QuotaExceeded).overtakings, state.overtakings);
        }
    }
}
