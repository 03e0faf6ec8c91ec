//! Loads the configuration from layered sources and records the origin of each value.
//!
//! The order is defaults, file, environment, flags. The last value wins, but overridden values are validated too. Start
//! at [`Config::load`].

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use zwerm_credentials::text;

use super::keys::{Key, LISTENER, LISTENER_KEYS, SECTIONS};
use super::{Config, ConfigError, ListenerConfig, Origin, Value, check};

/// The prefix of zwerm's environment variables.
pub(super) const PREFIX: &str = "ZWERM_";

/// The sources that a configuration is loaded from.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// A TOML file.
    pub file: Option<PathBuf>,
    /// Environment variables. Those not of the form `ZWERM_SECTION__KEY` are ignored.
    pub environment: Vec<(OsString, OsString)>,
    /// Flags, in the order given.
    pub flags: Vec<Override>,
}

/// One value from the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Override {
    /// The flag as typed, for messages.
    pub flag: String,
    /// The name of the key, as `section.key`.
    pub key: String,
    /// The unparsed value. The key determines its type.
    pub value: String,
}

impl Config {
    /// Reads, merges and validates all sources.
    ///
    /// # Errors
    /// Returns the first problem found, with its key and origin.
    pub fn load(sources: &Sources) -> Result<Self, ConfigError> {
        Self::load_with(sources, |_, _| ())
    }

    /// Like [`load`](Self::load), but lets `adapt` change defaults that depend on the machine. Its second argument tells whether a
    /// key was set.
    ///
    /// # Errors
    /// The same as `load`.
    pub fn load_with(
        sources: &Sources,
        adapt: impl FnOnce(&mut Self, &dyn Fn(&str) -> bool),
    ) -> Result<Self, ConfigError> {
        let mut loader = Loader { config: Self::default(), origins: Origins::default() };
        if let Some(path) = &sources.file {
            let text = read(path).map_err(|source| ConfigError::Read { path: path.clone(), source })?;
            loader.file(path, &text)?;
        }
        for (name, value) in &sources.environment {
            loader.variable(name, value)?;
        }
        for flag in &sources.flags {
            loader.untyped(&flag.key, &flag.value, &Origin::Flag(flag.flag.clone()))?;
        }
        // A rate or burst that the operator chose is a fixed limit, unless the operator also asks for adaptation.
        let is_set = |key: &str| loader.origins.is_set(key);
        if !is_set("limits.adaptive_connect_rate") {
            loader.config.limits.adaptive_connect_rate =
                !is_set("limits.connect_rate") && !is_set("limits.connect_burst");
        }
        check::check(&loader.config, &loader.origins)?;
        adapt(&mut loader.config, &is_set);
        Ok(loader.config)
    }
}

/// Reads a text file in UTF-8, or in UTF-16 with a byte-order mark, as some editors save it.
fn read(path: &Path) -> io::Result<String> {
    let message = "the file is neither UTF-8 nor UTF-16 with a byte-order mark; save it as UTF-8";
    text::read(&std::fs::read(path)?).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, message))
}

/// The place where each key was last set. Listener keys are named `listener.N.key`, with N starting at 0.
#[derive(Debug, Default)]
pub(super) struct Origins(BTreeMap<String, Origin>);

impl Origins {
    pub(super) fn is_set(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    pub(super) fn origin(&self, key: &str) -> Origin {
        self.0.get(key).cloned().unwrap_or(Origin::Default)
    }
}

struct Loader {
    config: Config,
    origins: Origins,
}

/// The file being read, kept to convert byte offsets to line numbers.
struct File<'a> {
    path: &'a Path,
    text: &'a str,
}

impl File<'_> {
    fn origin(&self, span: &Range<usize>) -> Origin {
        let before = self.text.as_bytes().get(..span.start).unwrap_or_default();
        let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        Origin::File { path: self.path.to_owned(), line }
    }
}

fn key_error(origin: &Origin, key: &str, problem: impl Into<String>) -> ConfigError {
    ConfigError::Key { origin: origin.clone(), key: key.to_owned(), problem: problem.into() }
}

fn unknown_key<T>(origin: &Origin, section: &str, name: &str, keys: &[Key<T>]) -> ConfigError {
    let known: Vec<_> = keys.iter().map(|key| key.name).collect();
    let problem = format!("unknown key; [{section}] has: {}", known.join(", "));
    key_error(origin, &format!("{section}.{name}"), problem)
}

fn unknown_section(origin: &Origin, name: &str) -> ConfigError {
    let sections = SECTIONS.iter().map(|section| section.name).filter(|name| !name.contains('.'));
    let known: Vec<_> = sections.chain([LISTENER]).collect();
    key_error(origin, name, format!("unknown section; expected one of: {}", known.join(", ")))
}

/// Sets the key `name` of `target`. `section` is used in error messages.
fn assign<T>(
    target: &mut T,
    keys: &[Key<T>],
    section: &str,
    name: &str,
    value: &Value,
    origin: &Origin,
) -> Result<(), ConfigError> {
    let key =
        keys.iter().find(|key| key.name == name).ok_or_else(|| unknown_key(origin, section, name, keys))?;
    (key.field)(target)
        .assign(value, key.limits)
        .map_err(|problem| key_error(origin, &format!("{section}.{name}"), problem))
}

impl Loader {
    fn file(&mut self, path: &Path, text: &str) -> Result<(), ConfigError> {
        let file = File { path, text };
        let document = DeTable::parse(text).map_err(|error| syntax_error(&file, &error))?;
        for (name, value) in document.get_ref() {
            let origin = file.origin(&name.span());
            match (name.get_ref().as_ref(), value.get_ref()) {
                (LISTENER, DeValue::Array(tables)) => self.listeners(&file, tables)?,
                (LISTENER, _) => {
                    return Err(key_error(&origin, LISTENER, "expected [[listener]], with double brackets"));
                }
                (section, DeValue::Table(table)) => self.section(&file, section, table, &origin)?,
                (key, _) => return Err(unknown_section(&origin, key)),
            }
        }
        Ok(())
    }

    fn section(
        &mut self,
        file: &File<'_>,
        section: &str,
        table: &DeTable<'_>,
        origin: &Origin,
    ) -> Result<(), ConfigError> {
        let keys = SECTIONS
            .iter()
            .find(|known| known.name == section)
            .ok_or_else(|| unknown_section(origin, section))?
            .keys;
        for (name, value) in table {
            let origin = file.origin(&name.span());
            let full = format!("{section}.{}", name.get_ref());
            if let DeValue::Table(inner) = value.get_ref()
                && SECTIONS.iter().any(|known| known.name == full)
            {
                self.section(file, &full, inner, &origin)?;
                continue;
            }
            let value = Value::from_toml(value.get_ref());
            self.set(keys, section, name.get_ref(), &value, origin)?;
        }
        Ok(())
    }

    fn listeners(&mut self, file: &File<'_>, tables: &[Spanned<DeValue<'_>>]) -> Result<(), ConfigError> {
        self.config.listeners.clear();
        for (index, table) in tables.iter().enumerate() {
            let DeValue::Table(keys) = table.get_ref() else {
                return Err(key_error(&file.origin(&table.span()), LISTENER, "expected a table"));
            };
            let mut listener = ListenerConfig::default();
            for (name, value) in keys {
                let origin = file.origin(&name.span());
                let value = Value::from_toml(value.get_ref());
                assign(&mut listener, LISTENER_KEYS, LISTENER, name.get_ref(), &value, &origin)?;
                self.origins.0.insert(format!("{LISTENER}.{index}.{}", name.get_ref()), origin);
            }
            // Record the table itself, so that an error about an omitted key can point at it.
            self.origins.0.insert(format!("{LISTENER}.{index}"), file.origin(&table.span()));
            self.config.listeners.push(listener);
        }
        if tables.is_empty() {
            let origin = Origin::File { path: file.path.to_owned(), line: 1 };
            return Err(key_error(&origin, LISTENER, "at least one listener is required"));
        }
        Ok(())
    }

    /// Applies an environment variable. Names without `__` are ignored, because Kubernetes sets variables such as
    /// `ZWERM_PORT` for a service named `zwerm`.
    fn variable(&mut self, name: &OsString, value: &OsString) -> Result<(), ConfigError> {
        let Some(name) = name.to_str() else { return Ok(()) };
        let Some((section, key)) = split_variable(name) else {
            return Ok(());
        };
        let origin = Origin::Environment(name.to_owned());
        let key = format!("{}.{}", section.to_ascii_lowercase(), key.to_ascii_lowercase()).replace("__", ".");
        let value = value.to_str().ok_or_else(|| key_error(&origin, &key, "the value is not valid UTF-8"))?;
        self.untyped(&key, value, &origin)
    }

    fn untyped(&mut self, full: &str, value: &str, origin: &Origin) -> Result<(), ConfigError> {
        let value = Value::Untyped(value.to_owned());
        let (section, name) = full
            .rsplit_once('.')
            .ok_or_else(|| key_error(origin, full, "expected a key of the form section.key"))?;
        if section == LISTENER {
            // A loaded configuration always has at least one listener.
            let Some(first) = self.config.listeners.first_mut() else { return Ok(()) };
            assign(first, LISTENER_KEYS, section, name, &value, origin)?;
            self.origins.0.insert(format!("{LISTENER}.0.{name}"), origin.clone());
            return Ok(());
        }
        let keys = SECTIONS
            .iter()
            .find(|known| known.name == section)
            .ok_or_else(|| unknown_section(origin, section))?
            .keys;
        self.set(keys, section, name, &value, origin.clone())
    }

    /// Sets a key of a section and records its origin.
    fn set(
        &mut self,
        keys: &[Key<Config>],
        section: &str,
        name: &str,
        value: &Value,
        origin: Origin,
    ) -> Result<(), ConfigError> {
        assign(&mut self.config, keys, section, name, value, &origin)?;
        self.origins.0.insert(format!("{section}.{name}"), origin);
        Ok(())
    }
}

/// Returns the section and the key that a variable sets, or `None` if it is ignored.
pub(super) fn split_variable(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix(PREFIX)?.split_once("__")
}

fn syntax_error(file: &File<'_>, error: &toml::de::Error) -> ConfigError {
    let line = match error.span().map(|span| file.origin(&span)) {
        Some(Origin::File { line, .. }) => line,
        _ => 1,
    };
    ConfigError::Syntax { path: file.path.to_owned(), line, message: error.message().to_owned() }
}
