//! The active keys of one file or URL, and the rule for replacing them.
//!
//! A well-formed key set always replaces the previous one, even if it has no usable key, because that is how a provider
//! withdraws its last key. Anything else counts as an outage and changes nothing. Start at [`CurrentKeys::replace`].

use std::sync::Arc;

use tokio::sync::watch;
use zwerm_credentials::token::{Keys, KeysError};

#[derive(Debug, Default)]
pub(super) struct CurrentKeys(watch::Sender<Arc<Keys>>);

impl CurrentKeys {
    pub(super) fn new(keys: Keys) -> Self {
        Self(watch::Sender::new(Arc::new(keys)))
    }

    pub(super) fn get(&self) -> Arc<Keys> {
        Arc::clone(&self.0.borrow())
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<Keys>> {
        self.0.subscribe()
    }

    /// Activates newly read keys, and returns whether they differ from the previous ones.
    ///
    /// # Errors
    /// Fails if the input was not a key set.
    pub(super) fn replace(&self, read: Result<Keys, KeysError>) -> Result<bool, KeysError> {
        let keys = match read {
            Err(KeysError::NoUsableKey) => Keys::default(),
            read => read?,
        };
        Ok(self.0.send_if_modified(|current| *std::mem::replace(current, Arc::new(keys)) != **current))
    }

    /// Describes the problem for the log and `zwerm status` if there is no key.
    pub(super) fn problem(&self) -> Option<String> {
        self.get().is_empty().then(|| format!("{}; its tokens are refused", KeysError::NoUsableKey))
    }
}
