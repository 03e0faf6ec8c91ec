//! The storage format version, which is checked before anything else is read.
//!
//! | version | released | change |
//! |---|---|---|
//! | 1 | 0.1.0 | initial format: Raft votes, logs and snapshots |
//! | 2 | never | votes and logs are in separate files ([`Journal`](crate::Journal)) |
//! | 3 | 0.2.0 | queued messages are in separate files too |
//!
//! Each record also has its own version (see `record` in `zwerm-raft`). The format version changes when an older
//! release would misread or damage the data.

use crate::keyspace::{Format, KeySpace};
use crate::{Batch, Engine, StoreError};

/// The version of a new database, from which [`Stores::open`](crate::Stores::open) upgrades it.
const INITIAL: u32 = 1;
/// The first version that stores the Raft log outside the database.
pub(crate) const SEPARATE_LOG: u32 = 2;
/// The first version that has a journal for queues.
pub(crate) const SEPARATE_QUEUES: u32 = 3;
/// The newest version that this release can read.
pub const CURRENT: u32 = SEPARATE_QUEUES;

/// Checks the version of the data and writes the first one into an empty database. Returns the version found.
///
/// # Errors
/// [`StoreError::NewerFormat`] if a newer release wrote the data; otherwise as [`Engine`].
pub fn check(engine: &dyn Engine) -> Result<u32, StoreError> {
    let Some(found) = engine.get(&Format::key(()))? else {
        let mut batch = Batch::new();
        batch.put(Format::key(()), INITIAL.to_be_bytes().to_vec());
        engine.commit(batch)?;
        engine.sync()?;
        return Ok(INITIAL);
    };
    let found: [u8; 4] = found
        .as_ref()
        .try_into()
        .map_err(|_| StoreError::Damaged("format version is not four bytes".into()))?;
    match u32::from_be_bytes(found) {
        0 => Err(StoreError::Damaged("format version is 0".into())),
        newer if newer > CURRENT => Err(StoreError::NewerFormat { found: newer, supported: CURRENT }),
        version => Ok(version),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryEngine;

    fn with_format(bytes: &'static [u8]) -> MemoryEngine {
        let engine = MemoryEngine::new();
        let mut batch = Batch::new();
        batch.put(Format::key(()), bytes);
        engine.commit(batch).unwrap();
        engine
    }

    #[test]
    fn an_empty_database_gets_the_first_version_durably() {
        let engine = MemoryEngine::new();
        assert_eq!(check(&engine).unwrap(), INITIAL);
        engine.crash();
        assert_eq!(engine.get(&[0]).unwrap().as_deref(), Some(&[0, 0, 0, 1][..]));
        assert_eq!(check(&engine).unwrap(), INITIAL);
    }

    #[test]
    fn newer_format_is_rejected_with_its_version() {
        let error = check(&with_format(&[0, 0, 0, 9])).unwrap_err();
        assert_eq!(
            error.to_string(),
            "unsupported storage format 9: this release reads up to 3; use a newer release"
        );
    }

    #[test]
    fn invalid_version_is_damage() {
        assert!(matches!(check(&with_format(&[0, 0, 0, 0])), Err(StoreError::Damaged(_))));
        assert!(matches!(check(&with_format(&[1])), Err(StoreError::Damaged(_))));
    }
}
