//! Applies a maximum expiry interval to sessions that were created with a longer one.

use std::ops::Bound;
use std::sync::Arc;

use smol_str::SmolStr;
use zwerm_access::ClientKind;

use crate::limits::MAX_DUE;
use crate::outcome::{APPLIED, Outcome};
use crate::records::LimitExpiry;
use crate::{Entry, Shard};

/// The session of a connector lasts until the connector is deleted.
fn exceeds(client_id: &str, entry: &Entry, maximum_s: u32) -> bool {
    entry.expiry_s > maximum_s && ClientKind::of(client_id) != ClientKind::Connector
}

impl Shard {
    /// Returns the first client ID, starting at `from`, whose session expiry is longer than `maximum_s`.
    #[must_use]
    pub fn first_expiry_above(&self, maximum_s: u32, from: &str) -> Option<&str> {
        self.entries_from(from)
            .find(|(client, entry)| exceeds(client, entry, maximum_s))
            .map(|(client, _)| &**client)
    }

    /// The new interval counts from the end of the last connection, so a session that has been offline for longer ends now.
    pub(crate) fn limit_expiry(&mut self, limit: &LimitExpiry, now_ms: u64) -> Outcome {
        let visited = self.entries_from(&limit.from_client_id).take(MAX_DUE);
        let too_long = visited.filter(|(client, entry)| exceeds(client, entry, limit.maximum_s));
        let too_long: Vec<_> =
            too_long.map(|(client, entry)| (client.clone(), Entry::clone(entry))).collect();
        for (client, mut entry) in too_long {
            entry.expiry_s = limit.maximum_s;
            self.set_entry(&client, Some(entry));
            self.run_client_timers(&client, now_ms);
        }
        APPLIED
    }

    fn entries_from(&self, from: &str) -> impl Iterator<Item = (&SmolStr, &Arc<Entry>)> + use<'_> {
        self.clients.range::<_, SmolStr>((Bound::Included(SmolStr::new(from)), Bound::Unbounded))
    }
}
