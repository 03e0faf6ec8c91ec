//! This node's connections by user or tenant. Start at [`CountedConnection`].

use std::collections::HashMap;
use std::sync::Arc;

use foldhash::fast::RandomState;
use parking_lot::Mutex;

/// The hashes of what is limited, which is a user or a tenant, and of a client ID.
pub(super) type Key = (u64, u64);

/// The number of connections by user and client ID. A client ID has two during a takeover, which count as one.
#[derive(Debug, Default)]
pub(super) struct Counts(pub(super) HashMap<u64, HashMap<u64, u32, RandomState>, RandomState>);

impl Counts {
    /// Returns the number of the user's other client IDs, so that a client can reconnect at the limit.
    pub(super) fn others(&self, (user, client): Key) -> u32 {
        let others = self.0.get(&user).map_or(0, |ids| ids.len() - usize::from(ids.contains_key(&client)));
        u32::try_from(others).unwrap_or(u32::MAX)
    }
}

/// A connection that counts until this is dropped.
#[derive(Debug)]
pub(super) struct CountedConnection {
    pub(super) counts: Arc<Mutex<Counts>>,
    pub(super) key: Key,
    /// The same connection under another limit.
    pub(super) next: Option<Box<CountedConnection>>,
}

impl CountedConnection {
    pub(super) fn has(&self, key: Key) -> bool {
        self.key == key || self.next.as_ref().is_some_and(|next| next.has(key))
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let (user, client) = self.key;
        let Counts(users) = &mut *self.counts.lock();
        let Some(ids) = users.get_mut(&user) else { return };
        match ids.get_mut(&client) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(ids.remove(&client)),
        }
        if ids.is_empty() {
            users.remove(&user);
        }
    }
}
