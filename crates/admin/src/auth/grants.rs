//! A bounded table of secrets that only this node knows: one-time codes, and sessions that the cluster could not store.

use std::collections::VecDeque;

use parking_lot::Mutex;

use super::identity::Credential;
use super::secret::is_same;
use crate::SecretHash;

/// The maximum number of entries.
const CAPACITY: usize = 256;

/// A secret that stands in for a credential until it expires.
#[derive(Debug, Clone, Copy)]
pub(super) struct Grant {
    pub(super) hash: SecretHash,
    pub(super) credential: Credential,
    pub(super) expires_ms: u64,
}

/// The grants, oldest first.
#[derive(Debug, Default)]
pub(super) struct Grants(Mutex<VecDeque<Grant>>);

impl Grants {
    /// Adds a grant. In a full table it replaces the oldest one of the same credential, so that one caller cannot
    /// displace all others, or else the oldest one.
    pub(super) fn insert(&self, grant: Grant, now_ms: u64) {
        let mut grants = self.0.lock();
        grants.retain(|other| other.expires_ms > now_ms);
        if grants.len() == CAPACITY {
            let oldest = grants.iter().position(|other| other.credential == grant.credential);
            grants.remove(oldest.unwrap_or(0));
        }
        grants.push_back(grant);
    }

    /// Returns a grant that has not expired.
    pub(super) fn find(&self, hash: &SecretHash, now_ms: u64) -> Option<Grant> {
        self.0.lock().iter().find(|grant| is_same(&grant.hash, hash) && grant.expires_ms > now_ms).copied()
    }

    /// Removes a grant, and returns it if it has not expired.
    pub(super) fn take(&self, hash: &SecretHash, now_ms: u64) -> Option<Grant> {
        let mut grants = self.0.lock();
        let index = grants.iter().position(|grant| is_same(&grant.hash, hash))?;
        grants.remove(index).filter(|grant| grant.expires_ms > now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::super::secret::hash;
    use super::*;

    #[test]
    fn a_caller_that_fills_the_table_displaces_only_its_own_grants() {
        let grants = Grants::default();
        let key = |number: usize| hash(&number.to_be_bytes());
        for number in 0..2 * CAPACITY {
            let credential = if number == 0 { Credential::Local } else { Credential::NamedToken([1; 32]) };
            grants.insert(Grant { hash: key(number), credential, expires_ms: 1 }, 0);
        }
        let kept: Vec<_> =
            (0..2 * CAPACITY).filter(|number| grants.find(&key(*number), 0).is_some()).collect();
        assert_eq!(kept, (0..1).chain(CAPACITY + 1..2 * CAPACITY).collect::<Vec<_>>());
    }
}
