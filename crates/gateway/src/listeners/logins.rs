//! The authentication methods of each listener, for the commands that test or refresh them. Start at [`Logins`].

use std::collections::BTreeMap;
use std::sync::Arc;

use zwerm_authn::{Backends, LoginChain};

/// The login chains of a gateway's listeners.
#[derive(Debug, Clone)]
pub struct Logins {
    default: LoginChain,
    named: BTreeMap<Arc<str>, LoginChain>,
    first_unnamed: Option<LoginChain>,
    backends: Backends,
}

impl Logins {
    pub(crate) fn new(default: LoginChain, backends: Backends) -> Self {
        Self { default, named: BTreeMap::new(), first_unnamed: None, backends }
    }

    /// Adds a listener, unless an earlier one has the same name.
    pub(crate) fn add(&mut self, name: Option<Arc<str>>, chain: LoginChain) {
        match name {
            Some(name) => self.named.entry(name).or_insert(chain),
            None => self.first_unnamed.get_or_insert(chain),
        };
    }

    /// Returns the chain of the listener with this name or of the first without one, or else the gateway's default.
    #[must_use]
    pub fn of_listener(&self, name: Option<&str>) -> LoginChain {
        name.map_or(self.first_unnamed.as_ref(), |name| self.named.get(name)).unwrap_or(&self.default).clone()
    }

    /// Returns the database and the HTTP service that the listeners share.
    #[must_use]
    pub fn backends(&self) -> &Backends {
        &self.backends
    }
}
