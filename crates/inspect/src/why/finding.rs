//! What a check found, and how much of a missing message it explains.

use zwerm_api_types::{Cause, Check, CheckResult};

/// How much a finding explains, from least to most. The heaviest finding is the answer, and the earliest wins a tie.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Weight {
    /// Nothing is wrong.
    Fine,
    /// Something is wrong, but nothing connects it to this client or topic.
    Background,
    /// Some messages with the topic do not reach the client in this state.
    Possible,
    /// A check could not be made.
    Unknown,
    /// A message with the topic is waiting, and the queue is moving.
    Delayed,
    /// Messages were lost or never published, and the missing one may be among them.
    Likely,
    /// A message with the topic is waiting, and will not be sent until the client acts.
    Stalled,
    /// Messages for the client were lost recently, with this topic as far as can be known.
    Lost,
    /// No message with the topic can reach the client.
    Blocking,
    /// The cluster serves no client, so the other findings may be mere consequences.
    Outage,
}

/// One result of a check.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) weight: Weight,
    pub(super) cause: Option<Cause>,
    /// The answer, if this finding is chosen. It must make sense on its own.
    pub(super) summary: String,
    message: String,
    remedy: Option<String>,
}

impl Finding {
    /// Creates a finding that nothing is wrong.
    pub(super) fn fine(message: impl Into<String>) -> Self {
        Self::new(Weight::Fine, None, String::new()).detail(message)
    }

    /// Creates a finding whose message is its summary, until [`detail`](Self::detail) replaces it.
    pub(super) fn new(weight: Weight, cause: impl Into<Option<Cause>>, summary: String) -> Self {
        Self { weight, cause: cause.into(), message: summary.clone(), summary, remedy: None }
    }

    pub(super) fn detail(self, message: impl Into<String>) -> Self {
        Self { message: message.into(), ..self }
    }

    pub(super) fn remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: Some(remedy.into()), ..self }
    }

    pub(super) fn into_check(self, name: &str) -> Check {
        let result = match self.weight {
            Weight::Fine => CheckResult::Ok,
            Weight::Stalled | Weight::Blocking | Weight::Outage => CheckResult::Failed,
            _ => CheckResult::Warning,
        };
        Check { name: name.to_owned(), result, cause: self.cause, message: self.message, remedy: self.remedy }
    }
}
