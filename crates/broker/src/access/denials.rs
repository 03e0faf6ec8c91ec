//! A bounded history of the ACL denials on this node. Most clients do not report a denial, so operators look it up
//! here.
//!
//! Repeats of the same denial share one entry, and each client gets at most one log line per minute. The totals are
//! counted elsewhere. Start at [`DenialHistory::record`].

use std::collections::VecDeque;
use std::net::IpAddr;

use parking_lot::Mutex;
use tracing::info;
use zwerm_access::RuleSource;
use zwerm_runtime::LogLimit;

use super::identity::Identity;

/// The maximum number of denials in the history.
const MAX_DENIALS: usize = 1_000;
/// How many of the latest entries are searched for an identical denial.
const MERGE_WINDOW: usize = 16;
/// The maximum number of characters stored of a name, topic or filter.
const MAX_TEXT_CHARS: usize = 200;

/// The operation that was denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeniedOperation {
    /// Publishing to a topic.
    Publish,
    /// Subscribing to a filter, or keeping the subscription after the rules changed.
    Subscribe,
    /// Setting a will for a topic.
    Will,
}

impl DeniedOperation {
    /// Returns the label used in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Publish => "publish",
            Self::Subscribe => "subscribe",
            Self::Will => "will",
        }
    }
}

/// One ACL denial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AclDenial {
    /// The time of the latest occurrence, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The number of occurrences merged into this entry.
    pub count: u64,
    /// The version of the policy that denied it, or 0 if there was no policy.
    pub version: u64,
    /// The denied operation.
    pub operation: DeniedOperation,
    /// The client ID.
    pub client_id: String,
    /// The user name, or `None` if the client is anonymous.
    pub user: Option<String>,
    /// The client's IP address, if known.
    pub address: Option<IpAddr>,
    /// The topic or subscription filter, truncated if it is long.
    pub topic: String,
    /// The deciding rule, such as `role plant, rule 1: deny all home/safe/#`, or a note that no rule matched.
    pub reason: String,
    /// Where that rule comes from.
    pub source: RuleSource,
}

impl AclDenial {
    /// Truncates a client-supplied string to the length that is stored and logged.
    #[must_use]
    pub fn truncate(text: &str) -> &str {
        // A character takes at least one byte, so most texts need no scan.
        if text.len() <= MAX_TEXT_CHARS {
            return text;
        }
        text.char_indices().nth(MAX_TEXT_CHARS).map_or(text, |(end, _)| text.get(..end).unwrap_or(text))
    }
}

/// The latest denials on this node.
#[derive(Debug, Default)]
pub(crate) struct DenialHistory {
    entries: Mutex<VecDeque<AclDenial>>,
    log_limit: LogLimit<1>,
}

impl DenialHistory {
    /// Records a denial. `reason` is not called if it repeats a recent denial of the same client.
    pub(crate) fn record(
        &self,
        now_ms: u64,
        version: u64,
        client: &str,
        identity: &Identity,
        operation: DeniedOperation,
        topic: &str,
        reason: impl FnOnce() -> (RuleSource, String),
    ) {
        let client_id = AclDenial::truncate(client);
        let topic = AclDenial::truncate(topic);
        if merge_repeat(&mut self.entries.lock(), now_ms, version, client_id, operation, topic) {
            return;
        }
        let (source, reason) = reason();
        let denial = AclDenial {
            at_ms: now_ms,
            count: 1,
            version,
            operation,
            client_id: client_id.to_owned(),
            user: identity.user.as_deref().map(|user| AclDenial::truncate(user).to_owned()),
            address: identity.address,
            topic: topic.to_owned(),
            reason,
            source,
        };
        if self.log_limit.admit_for(client).is_some() {
            let AclDenial { client_id, user, reason, .. } = &denial;
            info!(client = client_id, user, what = operation.name(), topic, reason, "denied by the ACL");
        }
        let mut entries = self.entries.lock();
        if entries.len() == MAX_DENIALS {
            entries.pop_front();
        }
        entries.push_back(denial);
    }

    /// Returns the recorded denials, oldest first.
    pub(crate) fn all(&self) -> Vec<AclDenial> {
        self.entries.lock().iter().cloned().collect()
    }
}

/// Merges a denial into a recent identical entry, which becomes the newest. Returns false if there is none.
fn merge_repeat(
    entries: &mut VecDeque<AclDenial>,
    now_ms: u64,
    version: u64,
    client_id: &str,
    what: DeniedOperation,
    topic: &str,
) -> bool {
    let is_same = |entry: &AclDenial| {
        (entry.version, entry.operation) == (version, what)
            && entry.client_id == client_id
            && entry.topic == topic
    };
    let from = entries.len().saturating_sub(MERGE_WINDOW);
    let entry = entries.range(from..).position(is_same).and_then(|at| entries.remove(from + at));
    let Some(entry) = entry else { return false };
    entries.push_back(AclDenial { at_ms: now_ms, count: entry.count + 1, ..entry });
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn repeats_are_merged_and_the_oldest_entries_evicted() {
        let refusals = DenialHistory::default();
        let identity = Identity { user: Some("anna".into()), ..Identity::default() };
        let note = |now_ms, id: &str, topic: &str, reason: &str| {
            refusals.record(now_ms, 1, id, &identity, DeniedOperation::Publish, topic, || {
                (RuleSource::Policy, reason.to_owned())
            });
        };
        for now_ms in 0..5 {
            note(now_ms, "loud", "a", "no rule allows it");
            note(now_ms, "other", "a", "no rule allows it");
        }
        let all = refusals.all();
        let short: Vec<_> = all.iter().map(|one| (one.client_id.as_str(), one.count, one.at_ms)).collect();
        assert_eq!(short, [("loud", 5, 4), ("other", 5, 4)]);
        assert_eq!((all[0].user.as_deref(), all[0].reason.as_str()), (Some("anna"), "no rule allows it"));
        for number in 0..MAX_DENIALS {
            note(9, "many", &number.to_string(), "x");
        }
        let all = refusals.all();
        assert_eq!((all.len(), all[0].topic.as_str()), (MAX_DENIALS, "0"));
        note(9, "many", &"ä".repeat(2 * MAX_TEXT_CHARS), "x");
        assert_eq!(refusals.all().last().unwrap().topic.chars().count(), MAX_TEXT_CHARS);
    }
}
