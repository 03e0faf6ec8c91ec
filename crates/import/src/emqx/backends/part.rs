//! Combines an authenticator and an authorization source into one table of zwerm. Start at [`Backend`].

use toml::Value;

use crate::section::Section;

/// A converted authenticator or authorization source. `C` is what both of them must have in common.
#[derive(Debug, PartialEq)]
pub(super) struct Part<C> {
    connection: C,
    keys: Vec<(String, Value)>,
}

impl<C> Part<C> {
    pub(super) fn new(connection: C) -> Self {
        Self { connection, keys: Vec::new() }
    }

    pub(super) fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.keys.push((key.to_owned(), value.into()));
    }
}

/// The contents of `[auth.postgres]` or `[auth.http]`.
#[derive(Debug)]
pub(super) struct Backend<C> {
    login: Option<Part<C>>,
    /// The listeners whose chains have that authenticator.
    listeners: Vec<String>,
    acl: Option<Part<C>>,
}

impl<C> Default for Backend<C> {
    fn default() -> Self {
        Self { login: None, listeners: Vec::new(), acl: None }
    }
}

impl<C: PartialEq> Backend<C> {
    pub(super) fn add_login(&mut self, part: Part<C>, listeners: &[String]) -> Result<(), String> {
        if self.login.as_ref().is_some_and(|other| *other != part) {
            return Err(
                "zwerm supports one authenticator of this kind, and another one was imported".to_owned()
            );
        }
        self.login = Some(part);
        self.listeners.extend_from_slice(listeners);
        Ok(())
    }

    pub(super) fn add_acl(&mut self, part: Part<C>) -> Result<(), String> {
        if self.acl.is_some() {
            return Err("zwerm supports one source of this kind".to_owned());
        }
        if self.connection().is_some_and(|other| *other != part.connection) {
            return Err("its connection settings differ from those of the authenticator".to_owned());
        }
        self.acl = Some(part);
        Ok(())
    }

    pub(super) fn has_login(&self) -> bool {
        self.login.is_some()
    }

    pub(super) fn has_acl(&self) -> bool {
        self.acl.is_some()
    }

    /// Returns `None` if the backend is not used.
    pub(super) fn connection(&self) -> Option<&C> {
        self.login.as_ref().or(self.acl.as_ref()).map(|part| &part.connection)
    }

    pub(super) fn applies_to(&self, listener: &str) -> bool {
        self.login.is_none() || self.listeners.iter().any(|own| own == listener)
    }

    /// Completes the table, or returns `None` if none of the new configuration's listeners uses it.
    pub(super) fn complete(&self, mut section: Section, listeners: &[&str]) -> Option<Section> {
        let own: Vec<_> = listeners.iter().copied().filter(|name| self.applies_to(name)).collect();
        if own.is_empty() && self.login.is_some() {
            return None;
        }
        section.set_some("listeners", (own.len() < listeners.len()).then_some(own));
        for (key, value) in self.login.iter().chain(&self.acl).flat_map(|part| &part.keys) {
            section.set(key, value.clone());
        }
        Some(section)
    }
}
