//! What a bridge remembers about its retained messages across restarts, and the reasons for comparing them.
//!
//! Start at [`Checkpoint::record_connection`].

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use zwerm_wire::Protocol;

use crate::connection::Connection;
use crate::settings::Settings;

/// The most conflicts that are tracked, and how many bytes of their topics are saved and reported.
const MAX_CONFLICTS: usize = 65_536;
const MAX_LISTED_BYTES: usize = 2_048;
/// The least step by which the end of the session is moved, because each step is a write to the control group.
const MIN_RENEWAL_MS: u64 = 60_000;

/// Why the brokers may differ under filters that are not new.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Reasons {
    /// The remote session was lost, and perhaps the broker's values with it.
    pub(super) is_session_lost: bool,
    /// The address has changed, so the local copies may come from another broker.
    pub(super) has_moved: bool,
    /// A value that the broker lacks may have been deleted there: the cluster was restored, the address has changed, the
    /// checkpoint was unreadable, or the session has merely expired.
    pub(super) is_history_unknown: bool,
    /// The remote session may have dropped or missed messages.
    pub(super) has_missed_inbound: bool,
    /// The bridge's queue has dropped messages, all of which the cluster received after this time.
    pub(super) dropped_after_ms: Option<u64>,
}

/// The state that the cluster stores as JSON.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Checkpoint {
    /// The cluster and the address of the last connection.
    cluster: String,
    address: String,
    /// The keys of the entries of `out`, and of the remote filters, whose existing values have been exchanged.
    pub(super) outbound: BTreeSet<u32>,
    pub(super) inbound: BTreeSet<u32>,
    /// The keys of the entries of `out` whose existing values were not sent, because the remote ones cannot be read.
    pub(super) withheld: BTreeSet<u32>,
    pub(super) reasons: Reasons,
    /// The time before which the remote session cannot expire, if it is known.
    session_until_ms: Option<u64>,
    /// The queue's count of dropped messages, and a time up to which its messages had been delivered at that count.
    pub(super) dropped: u64,
    pub(super) delivered_ms: u64,
    /// The local topics whose values differ. A queued change up to the given time must not replace the remote value.
    pub(super) conflicts: BTreeMap<String, u64>,
    /// The latest such time of the conflicts that were not saved, and must be found again.
    pub(super) unsaved_conflicts_ms: Option<u64>,
    /// Whether a replay has not ended, so that the remote session may still hold a part of it.
    pub(super) is_replaying: bool,
}

impl Checkpoint {
    /// Reads the saved text, which is empty for a new bridge.
    pub(super) fn load(text: &str, settings: &Settings) -> serde_json::Result<Self> {
        let mut checkpoint: Self =
            if text.is_empty() { Self::default() } else { serde_json::from_str(text)? };
        let Self { outbound, inbound, .. } = Self::assume(settings);
        checkpoint.withheld.retain(|key| outbound.contains(key));
        // Each start checks whether the withheld values can be compared now.
        checkpoint.outbound.retain(|key| outbound.contains(key) && !checkpoint.withheld.contains(key));
        checkpoint.inbound.retain(|key| inbound.contains(key));
        checkpoint.conflicts.retain(|topic, _| settings.routes.covers_local(topic));
        checkpoint.reasons.is_history_unknown |= checkpoint.unsaved_conflicts_ms.is_some();
        Ok(checkpoint)
    }

    /// Returns the state of a bridge that has run before, and has no new filter.
    pub(super) fn assume(settings: &Settings) -> Self {
        let routes = &settings.routes;
        Self {
            outbound: routes.outbound.iter().map(|route| route.key).collect(),
            inbound: routes.remote_filters().iter().map(|filter| filter.key).collect(),
            ..Self::default()
        }
    }

    pub(super) fn encode(&self) -> String {
        let Self { cluster, address, outbound, inbound, withheld, .. } = self;
        let unsaved = self.conflicts.values().skip(self.listed_conflicts().count());
        let saved = Self {
            unsaved_conflicts_ms: unsaved.max().copied().max(self.unsaved_conflicts_ms),
            cluster: cluster.clone(),
            address: address.clone(),
            outbound: outbound.clone(),
            inbound: inbound.clone(),
            withheld: withheld.clone(),
            conflicts: self.listed_conflicts().map(|(topic, until_ms)| (topic.clone(), *until_ms)).collect(),
            ..*self
        };
        serde_json::to_string(&saved).unwrap_or_default()
    }

    /// Returns the first conflicts. The allowance for each covers its time and the punctuation.
    pub(super) fn listed_conflicts(&self) -> impl Iterator<Item = (&String, &u64)> {
        let mut bytes = 0;
        self.conflicts.iter().take_while(move |(topic, _)| {
            bytes += topic.escape_debug().count() + 18;
            bytes <= MAX_LISTED_BYTES
        })
    }

    pub(super) fn add_conflict(&mut self, topic: &str, until_ms: u64) {
        if self.conflicts.len() < MAX_CONFLICTS {
            let known = self.conflicts.entry(topic.to_owned()).or_default();
            *known = until_ms.max(*known);
        }
    }

    /// Notes that the bridge is connected. It may notice the end of a connection two keep alive intervals after the broker.
    pub(super) fn renew_session(&mut self, connection: &Connection, keep_alive_s: u16, now_ms: u64) {
        let expiry_ms = 1_000 * u64::from(connection.session_expiry_s);
        let until_ms = (now_ms + expiry_ms).saturating_sub(2_000 * u64::from(keep_alive_s));
        let step_ms = MIN_RENEWAL_MS.max(expiry_ms / 4);
        if self.session_until_ms.is_none_or(|known_ms| until_ms.abs_diff(known_ms) >= step_ms) {
            self.session_until_ms = Some(until_ms);
        }
    }

    /// Notes the reasons that a new connection gives. Returns whether the remote session is known to be lost.
    pub(super) fn record_connection(
        &mut self,
        connection: &Connection,
        address: String,
        cluster: &str,
        now_ms: u64,
    ) -> bool {
        let protocol = connection.version.protocol;
        // MQTT 3.1 does not say whether there is a session.
        let is_new_session = !connection.is_session_present && protocol != Protocol::V31;
        let is_first = self.address.is_empty();
        let is_restored = !is_first && self.cluster != cluster;
        let has_moved = !is_first && self.address != address;
        if is_first && is_new_session && !self.reasons.is_history_unknown {
            self.outbound.clear();
        }
        let may_lack_filters = protocol != Protocol::V5 && (is_first || connection.may_hide_new_session);
        if !connection.is_session_present || is_restored || has_moved || may_lack_filters {
            self.inbound.clear();
        }
        self.reasons.is_session_lost |= !is_first && is_new_session;
        self.reasons.has_moved |= has_moved;
        self.reasons.has_missed_inbound |= !is_first && (is_new_session || has_moved);
        // Only a session that has ended early suggests that the broker has lost its data.
        let may_have_expired = !has_moved && self.session_until_ms.is_some_and(|until_ms| now_ms >= until_ms);
        self.reasons.is_history_unknown |=
            is_restored || if is_new_session { may_have_expired } else { has_moved };
        (self.cluster, self.address) = (cluster.to_owned(), address);
        is_new_session && !(is_first || is_restored || has_moved)
    }
}
