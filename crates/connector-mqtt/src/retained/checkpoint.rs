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

/// Why the brokers may differ under filters that are not new.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Reasons {
    /// The remote session was lost, and perhaps the broker's values with it.
    pub(super) is_session_lost: bool,
    /// The address has changed, so the local copies may come from another broker.
    pub(super) has_moved: bool,
    /// The cluster was restored or the address has changed, so the bridge does not know what the broker has received.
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
    pub(super) reasons: Reasons,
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
    /// Reads the saved text, which is empty for a new bridge, and missing for one from before feature level 6.
    pub(super) fn load(text: Option<&str>, settings: &Settings) -> Self {
        let routes = &settings.routes;
        let outbound: BTreeSet<_> = routes.outbound.iter().map(|route| route.key).collect();
        let inbound: BTreeSet<_> = routes.remote_filters().iter().map(|filter| filter.key).collect();
        let mut checkpoint = match text {
            Some(text) => serde_json::from_str(text).unwrap_or_default(),
            None => Self { outbound: outbound.clone(), inbound: inbound.clone(), ..Self::default() },
        };
        checkpoint.outbound.retain(|key| outbound.contains(key));
        checkpoint.inbound.retain(|key| inbound.contains(key));
        checkpoint.conflicts.retain(|topic, _| routes.covers_local(topic));
        checkpoint.reasons.is_history_unknown |= checkpoint.unsaved_conflicts_ms.is_some();
        checkpoint
    }

    pub(super) fn encode(&self) -> String {
        let Self { cluster, address, outbound, inbound, .. } = self;
        let unsaved = self.conflicts.values().skip(self.listed_conflicts().count());
        let saved = Self {
            unsaved_conflicts_ms: unsaved.max().copied().max(self.unsaved_conflicts_ms),
            cluster: cluster.clone(),
            address: address.clone(),
            outbound: outbound.clone(),
            inbound: inbound.clone(),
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

    /// Notes the reasons that a new connection gives. Returns whether the remote session is known to be lost.
    pub(super) fn record_connection(
        &mut self,
        connection: &Connection,
        address: String,
        cluster: &str,
    ) -> bool {
        let protocol = connection.version.protocol;
        // MQTT 3.1 does not say whether there is a session.
        let is_new_session = !connection.is_session_present && protocol != Protocol::V31;
        let is_first = self.address.is_empty();
        let is_restored = !is_first && self.cluster != cluster;
        let has_moved = !is_first && self.address != address;
        if is_first && is_new_session {
            self.outbound.clear();
        }
        let may_lack_filters = protocol != Protocol::V5 && (is_first || connection.may_hide_new_session);
        if !connection.is_session_present || is_restored || has_moved || may_lack_filters {
            self.inbound.clear();
        }
        self.reasons.is_session_lost |= !is_first && is_new_session;
        self.reasons.has_moved |= has_moved;
        self.reasons.has_missed_inbound |= !is_first && (is_new_session || has_moved);
        self.reasons.is_history_unknown |= is_restored || (has_moved && !is_new_session);
        (self.cluster, self.address) = (cluster.to_owned(), address);
        is_new_session && !(is_first || is_restored || has_moved)
    }
}
