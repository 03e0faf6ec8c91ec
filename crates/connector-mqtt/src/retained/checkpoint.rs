//! What a bridge remembers across restarts and edits, and the reasons for comparing its retained messages.
//!
//! Each release ignores the fields that it does not know, and drops them when it saves. The default of a new field must therefore
//! be safe, and an old field must keep its meaning. Start at [`Checkpoint::record_connection`].

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;
use zwerm_connector::Context;
use zwerm_wire::Protocol;

use super::coverage::Coverage;
use crate::connection::Connection;
use crate::routes::{Route, Routes};
use crate::session_filters::SessionFilters;
use crate::settings::Settings;

/// The most that the cluster stores.
const MAX_BYTES: usize = 16 << 10;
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
    /// So was the one before it, over MQTT 3.x, where a broker cannot announce that it keeps no sessions.
    pub(super) may_keep_no_sessions: bool,
    /// The address has changed, so the local copies may come from another broker.
    pub(super) has_moved: bool,
    /// A value that the broker lacks may have been deleted there: the cluster was restored, the address or the client
    /// ID has changed, the checkpoint was unreadable, or the session has merely expired.
    pub(super) is_history_unknown: bool,
    /// The remote session may have dropped or missed messages.
    pub(super) has_missed_inbound: bool,
    /// The bridge's queue has dropped messages, all of which the cluster received after this time.
    pub(super) dropped_after_ms: Option<u64>,
}

impl Reasons {
    /// Returns whether the remote session is not the one that has brought the local copies.
    pub(super) fn has_other_session(self) -> bool {
        self.is_session_lost || self.has_moved || self.is_history_unknown
    }

    /// Returns whether a remote value may be older than the local copy. A broker that has lost the session may have gone back to
    /// older data, so it is then trusted only for topics of which it is the only source.
    pub(super) fn may_remote_be_older(self, is_two_way: bool) -> bool {
        self.has_moved || (is_two_way && self.is_session_lost)
    }
}

/// The state that the cluster stores as JSON.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Checkpoint {
    /// The cluster that has saved it, and the address of the last connection.
    cluster: String,
    address: String,
    /// The hash of the client ID with which the bridge has last started.
    client_id_hash: Option<u32>,
    /// The keys of the entries of `out`, and of the remote filters, whose existing values have been exchanged.
    pub(super) outbound: BTreeSet<u32>,
    pub(super) inbound: BTreeSet<u32>,
    /// The keys of the entries of `out` whose existing values were not sent, because the remote ones cannot be read.
    pub(super) withheld: BTreeSet<u32>,
    /// The topics behind those keys, which outlast an edit and a lost session.
    pub(super) coverage: Coverage,
    pub(super) filters: SessionFilters,
    pub(super) reasons: Reasons,
    /// Whether the last connection found the session lost.
    was_session_lost: bool,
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
    /// Whether that replay repeats the values of a listing.
    pub(super) repeats_values: bool,
}

impl Checkpoint {
    /// Reads the saved text, which is empty for a new bridge.
    pub(super) fn load(text: &str, settings: &Settings) -> serde_json::Result<Self> {
        let mut checkpoint: Self =
            if text.is_empty() { Self::default() } else { serde_json::from_str(text)? };
        let Self { outbound, inbound, .. } = Self::assume(settings);
        if checkpoint.is_unused() {
            checkpoint.coverage = Coverage::empty();
        } else if !checkpoint.withheld.is_subset(&outbound) {
            // The successor of a withheld entry must not pass for one whose values were sent.
            checkpoint.coverage = Coverage::default();
        }
        checkpoint.withheld.retain(|key| outbound.contains(key));
        // Each start checks whether the withheld values can be compared now.
        checkpoint.outbound.retain(|key| outbound.contains(key) && !checkpoint.withheld.contains(key));
        checkpoint.inbound.retain(|key| inbound.contains(key));
        checkpoint.conflicts.retain(|topic, _| settings.routes.covers_local(topic));
        checkpoint.reasons.is_history_unknown |= checkpoint.unsaved_conflicts_ms.is_some();
        Ok(checkpoint)
    }

    /// Returns whether the bridge has never connected, not even under a release without checkpoints.
    fn is_unused(&self) -> bool {
        self.address.is_empty() && self.outbound.is_empty() && self.inbound.is_empty()
    }

    /// Notes the definition and the cluster with which the bridge starts.
    pub(super) fn record_start(&mut self, settings: &Settings, context: &Context) {
        let routes = &settings.routes;
        if self.cluster.is_empty() {
            self.cluster.clone_from(&context.cluster_id);
        }
        let hash = xxh3_64(settings.credentials.client_id(context).as_bytes()) as u32;
        // The session that a new client ID leaves behind is no sign that the broker has lost its data.
        self.reasons.is_history_unknown |=
            self.client_id_hash.replace(hash).is_some_and(|last| last != hash) && !self.is_unused();
        self.filters.update(routes);
        self.coverage.restrict(routes);
        self.extend_coverage(routes);
    }

    /// Adds the topics of the entries whose keys are recorded.
    pub(super) fn extend_coverage(&mut self, routes: &Routes) {
        let is_sent =
            |route: &&Route| self.outbound.contains(&route.key) || self.withheld.contains(&route.key);
        let is_received = |route: &&Route| {
            routes
                .remote_filters()
                .iter()
                .any(|filter| self.inbound.contains(&filter.key) && filter.serves(route))
        };
        let outbound: Vec<_> = routes.outbound.iter().filter(is_sent).collect();
        let inbound: Vec<_> = routes.inbound.iter().filter(is_received).collect();
        self.coverage.extend(routes, &outbound, &inbound);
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
        let Self { cluster, address, outbound, inbound, withheld, coverage, filters, .. } = self;
        let unsaved = self.conflicts.values().skip(self.listed_conflicts().count());
        let mut saved = Self {
            unsaved_conflicts_ms: unsaved.max().copied().max(self.unsaved_conflicts_ms),
            cluster: cluster.clone(),
            address: address.clone(),
            outbound: outbound.clone(),
            inbound: inbound.clone(),
            withheld: withheld.clone(),
            coverage: coverage.clone(),
            filters: filters.clone(),
            conflicts: self.listed_conflicts().map(|(topic, until_ms)| (topic.clone(), *until_ms)).collect(),
            ..*self
        };
        let encode = |saved: &Self| serde_json::to_string(saved).unwrap_or_default();
        let mut text = encode(&saved);
        // Only the texts of filters have no bound. Without the coverage, an edit is merely treated with more caution.
        if text.len() > MAX_BYTES {
            saved.coverage = Coverage::default();
            text = encode(&saved);
        }
        while text.len() > MAX_BYTES && saved.filters.shrink() {
            text = encode(&saved);
        }
        text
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
        let is_restored = self.cluster != cluster;
        let has_moved = !is_first && self.address != address;
        // Before its first recorded connection, a bridge may have run under a release without checkpoints.
        let is_session_lost = is_new_session && !self.is_unused();
        let may_lack_filters = protocol != Protocol::V5 && (is_first || connection.may_hide_new_session);
        if !connection.is_session_present || is_restored || has_moved || may_lack_filters {
            self.inbound.clear();
        }
        self.reasons.is_session_lost |= is_session_lost;
        let was_session_lost = std::mem::replace(&mut self.was_session_lost, is_session_lost);
        self.reasons.may_keep_no_sessions |= is_session_lost && was_session_lost && protocol != Protocol::V5;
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
