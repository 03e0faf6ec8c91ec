//! The state machine that decides when a sink's rejection is final (P16). Start at [`Suspicion::after`].

/// What is known about the oldest messages. Each number counts the suspects, which were each rejected on their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Suspicion {
    /// There is no suspect.
    Clear,
    /// The destination may be at fault, so no rejection is final.
    Probing(usize),
    /// The next rejection of the oldest suspect is final. The others need their own evidence.
    OldestBlamed(usize),
    /// The destination works, so the next rejection of each suspect is final.
    Confirmed(usize),
    /// Like `Confirmed`, and the message after the suspects is stored. It is sent again only if one of them is stored.
    Overtaken(usize),
}

/// What the destination has done.
#[derive(Debug, Clone, Copy)]
pub(super) enum Evidence {
    /// It has rejected each of this many oldest messages.
    Rejected(usize),
    /// It has blamed the contents of the oldest message, and no later one is left to contradict that.
    Uncontested,
    /// It has stored the message at this index of the backlog.
    ProbeStored(usize),
    /// It has stored a message from beyond the backlog.
    SampleStored,
    /// It has stored the oldest message, which leaves the backlog.
    OldestStored,
    /// It has rejected the oldest message for good, which leaves the backlog.
    OldestRejected,
}

impl Suspicion {
    /// Returns the next state.
    #[must_use]
    pub(super) fn after(self, evidence: Evidence) -> Self {
        use Evidence::{OldestRejected, OldestStored, ProbeStored, Rejected, SampleStored, Uncontested};
        match (self, evidence) {
            (Self::Clear | Self::Probing(_), Rejected(count @ 1..)) => {
                Self::Probing(self.suspects().max(count))
            }
            (Self::Probing(count), Uncontested) => Self::OldestBlamed(count),
            (Self::Probing(count), SampleStored) => Self::Confirmed(count),
            (Self::Probing(count), ProbeStored(index @ 1..)) if index <= count => Self::Overtaken(index),
            (Self::Probing(count @ 2..) | Self::OldestBlamed(count @ 2..), OldestRejected) => {
                Self::Probing(count - 1)
            }
            (Self::Confirmed(count @ 2..), OldestRejected) => Self::Confirmed(count - 1),
            (Self::Overtaken(count @ 2..), OldestRejected) => Self::Overtaken(count - 1),
            _ => {
                debug_assert!(
                    matches!(evidence, OldestStored | OldestRejected),
                    "{evidence:?} is invalid in {self:?}"
                );
                Self::Clear
            }
        }
    }

    pub(super) fn suspects(self) -> usize {
        match self {
            Self::Clear => 0,
            Self::Probing(count)
            | Self::OldestBlamed(count)
            | Self::Confirmed(count)
            | Self::Overtaken(count) => count,
        }
    }

    /// Returns for how many of the oldest messages the next rejection is final.
    pub(super) fn confirmed(self) -> usize {
        match self {
            Self::Clear | Self::Probing(_) => 0,
            Self::OldestBlamed(_) => 1,
            Self::Confirmed(count) | Self::Overtaken(count) => count,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Evidence::*;
    use super::Suspicion::*;

    #[test]
    fn transitions() {
        // The last column is the number of final rejections that the new state allows.
        let table = [
            (Clear, Rejected(3), Probing(3), 0),
            (Clear, OldestRejected, Clear, 0),
            (Probing(3), Rejected(1), Probing(3), 0),
            (Probing(3), Rejected(4), Probing(4), 0),
            (Probing(3), Uncontested, OldestBlamed(3), 1),
            (Probing(3), SampleStored, Confirmed(3), 3),
            (Probing(3), ProbeStored(3), Overtaken(3), 3),
            (Probing(3), ProbeStored(1), Overtaken(1), 1),
            (Probing(2), OldestRejected, Probing(1), 0),
            (Probing(1), OldestRejected, Clear, 0),
            (OldestBlamed(2), OldestRejected, Probing(1), 0),
            (OldestBlamed(1), OldestRejected, Clear, 0),
            (Confirmed(2), OldestRejected, Confirmed(1), 1),
            (Confirmed(1), OldestRejected, Clear, 0),
            (Overtaken(2), OldestRejected, Overtaken(1), 1),
            (Overtaken(1), OldestRejected, Clear, 0),
        ];
        for (state, evidence, next, confirmed) in table {
            assert_eq!(
                (state.after(evidence), next.confirmed()),
                (next, confirmed),
                "{state:?}, {evidence:?}"
            );
            assert_eq!(state.after(OldestStored), Clear);
        }
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "is invalid in")]
    fn a_probe_cannot_confirm_a_message_that_was_never_rejected() {
        let _ = Probing(1).after(ProbeStored(2));
    }
}
