//! Parses `mosquitto.conf` and the files it includes, and assigns each directive to the broker, a listener or a bridge.
//!
//! It accepts everything that mosquitto 1.6, 2.0 or 2.1 starts with. Start at [`Settings::read`].

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::super::report::{ImportError, Location, Report, Severity};
use super::connection::Connection;
use super::keys::{self, Key, KeyMapping, KeyScope, ValueType};
use super::paths::{MAP_PATH, PathMapping, Paths};
use super::plugins::Plugin;
use super::scope::{Directive, Scope};
use super::text::{Line, read, split_word, trimmed};
use super::version::Version;

/// The parsed configuration.
#[derive(Debug, Default)]
pub(super) struct Settings {
    pub(super) broker: Scope,
    /// The default listener, which `port` and `bind_address` define, with all listener directives before the first
    /// `listener`.
    pub(super) first: Scope,
    /// The listeners defined by `listener`, which is stored as a key of each.
    pub(super) listeners: Vec<Scope>,
    pub(super) plugins: Vec<Plugin>,
    pub(super) connections: Vec<Connection>,
    /// The version given on the command line, or else 2.1 if the configuration has a directive that 2.0 lacks.
    pub(super) version: Option<Version>,
    main_path: PathBuf,
    paths: Paths,
    /// The directories from which files were read.
    pub(super) dirs: Vec<PathBuf>,
}

/// The listener, the plugin and the bridge that the next lines of a file belong to.
#[derive(Debug, Default)]
struct Cursor {
    listener: Option<usize>,
    plugin: Option<usize>,
    connection: Option<usize>,
}

impl Settings {
    /// Reads a file, and those in its `include_dir`.
    ///
    /// # Errors
    /// Fails on the first line that mosquitto also rejects.
    pub(super) fn read(
        file: &Path,
        version: Option<Version>,
        mappings: &[PathMapping],
        report: &mut Report,
    ) -> Result<Self, ImportError> {
        let paths = Paths { base: parent_dir(file).to_owned(), mappings: mappings.to_vec() };
        let mut settings = Self { main_path: file.to_owned(), version, paths, ..Self::default() };
        settings.parse_file(file, true, report)?;
        settings.plugins.iter().for_each(|plugin| plugin.report(report));
        Ok(settings)
    }

    /// Returns whether security settings belong to the preceding listener.
    pub(super) fn is_per_listener(&self) -> bool {
        self.broker.flag("per_listener_settings") == Some(true)
    }

    /// Returns the scope that has the security settings of a listener.
    pub(super) fn security<'a>(&'a self, listener: &'a Scope) -> &'a Scope {
        if self.is_per_listener() { listener } else { &self.broker }
    }

    /// Returns whether no listener is defined, in which case mosquitto 2 serves only local clients.
    pub(super) fn is_local_only(&self) -> bool {
        self.listeners.is_empty()
            && self.first.get("port").is_none()
            && self.first.get("bind_address").is_none()
    }

    /// Returns the location for notes that concern no particular line.
    pub(super) fn main_file(&self) -> Location {
        Location::from_file(&self.main_path)
    }

    /// Returns the local path of the file that a value names.
    pub(super) fn path(&self, directive: &Directive) -> PathBuf {
        self.paths.resolve(&directive.value)
    }

    /// Returns the local path of a required file.
    ///
    /// # Errors
    /// Fails if the file does not exist.
    pub(super) fn existing_path(&self, directive: &Directive) -> Result<PathBuf, ImportError> {
        let path = self.path(directive);
        match path.try_exists() {
            Ok(false) => {
                Err(directive.location.error(format!("{} was not found. {MAP_PATH}", path.display())))
            }
            _ => Ok(path),
        }
    }

    /// Returns the persistence database. If persistence is enabled but the file is missing or empty, that is reported.
    pub(super) fn database(&self, report: &mut Report) -> Option<PathBuf> {
        let directive = self.broker.enabled("persistence")?;
        let text = |key| self.broker.get(key).map(|directive| directive.value.as_str());
        let name = text("persistence_file").unwrap_or("mosquitto.db");
        let named = text("persistence_location").map_or(name.to_owned(), |dir| format!("{dir}/{name}"));
        let file = self.paths.resolve(&named);
        let problem = match fs::metadata(&file) {
            Ok(metadata) if metadata.len() > 0 => return Some(file),
            Ok(_) => "is empty".to_owned(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => "was not found".to_owned(),
            Err(error) => format!("cannot be read ({error})"),
        };
        let explanation = format!(
            "{} {problem}, so no sessions and no retained messages are imported. Stop mosquitto so that it writes the file. \
             {MAP_PATH}.",
            file.display()
        );
        report.note(Severity::Attention, &directive.location, &directive.line, explanation);
        None
    }

    fn parse_file(&mut self, file: &Path, is_first: bool, report: &mut Report) -> Result<(), ImportError> {
        let dir = parent_dir(file);
        if !self.dirs.iter().any(|known| known == dir) {
            self.dirs.push(dir.to_owned());
        }
        let lines = read(file)?;
        let directives = lines.iter().filter_map(|line| Some((line, split_word(&line.text)?)));
        let directives =
            directives.filter(|(_, (name, _))| !trimmed(name).is_empty() && !name.starts_with('#'));
        if directives.clone().any(|(_, (name, _))| keys::SINCE_2_1.contains(&name)) {
            self.version.get_or_insert(Version::V2_1);
        }
        let mut cursor = Cursor::default();
        for (line, (name, value)) in directives {
            match name {
                "include_dir" if is_first => self.include(line, value, report)?,
                // mosquitto also ignores nested includes.
                "include_dir" => report.note(
                    Severity::Ignored,
                    &line.location,
                    &line.text,
                    "Nested include_dir lines are ignored, as in mosquitto.",
                ),
                "plugin" | "auth_plugin" | "global_plugin" | "plugin_load" | "plugin_use" => {
                    cursor.plugin = Some(self.plugin(name, directive(line, value)?, &cursor)?);
                }
                _ => self.parse_line(line, name, value, &mut cursor, report)?,
            }
        }
        Ok(())
    }

    fn include(&mut self, line: &Line, dir: &str, report: &mut Report) -> Result<(), ImportError> {
        let dir = self.existing_path(&directive(line, dir)?)?;
        let unreadable =
            |error: std::io::Error| line.location.error(format!("{} cannot be read: {error}", dir.display()));
        let entries =
            fs::read_dir(&dir).and_then(Iterator::collect::<Result<Vec<_>, _>>).map_err(unreadable)?;
        let mut files: Vec<_> = entries.into_iter().map(|entry| entry.path()).collect();
        // mosquitto 2.0 reads a directory as an empty file.
        files.retain(|file| file.extension().is_some_and(|extension| extension == "conf") && !file.is_dir());
        // Sort case-insensitively, with uppercase first on ties.
        files.sort_by_cached_key(|file| {
            let name = file.to_string_lossy().into_owned();
            name.chars().map(|c| (c.to_ascii_uppercase(), c)).collect::<Vec<_>>()
        });
        files.iter().try_for_each(|file| self.parse_file(file, false, report))
    }

    /// Loads or selects a plugin, and returns its index.
    fn plugin(
        &mut self,
        directive: &str,
        mut path: Directive,
        cursor: &Cursor,
    ) -> Result<usize, ImportError> {
        let mut name = None;
        if directive == "plugin_load" {
            let (first, rest) = split_word(&path.value).unwrap_or_default();
            name = Some(first.to_owned());
            path.value = trimmed(rest).to_owned();
        }
        let index = if directive == "plugin_use" {
            let index = self.plugins.iter().position(|plugin| plugin.name.as_ref() == Some(&path.value));
            index.ok_or_else(|| path.location.error(format!("no plugin_load defines {:?}", path.value)))?
        } else {
            self.plugins.push(Plugin { name, path, options: BTreeMap::new(), is_used: false });
            self.plugins.len() - 1
        };
        let key_scope = match directive {
            "plugin_load" => return Ok(index),
            "plugin_use" => KeyScope::Listener,
            "global_plugin" => KeyScope::Broker,
            _ => KeyScope::Security,
        };
        self.plugins[index].is_used = true;
        self.scope(key_scope, cursor).plugins.push(index);
        Ok(index)
    }

    fn parse_line(
        &mut self,
        line: &Line,
        name: &str,
        value: &str,
        cursor: &mut Cursor,
        report: &mut Report,
    ) -> Result<(), ImportError> {
        if name == "listener" {
            let mut scope = Scope::default();
            scope.set("listener", directive(line, value)?);
            cursor.listener = Some(self.listeners.len());
            self.listeners.push(scope);
            return Ok(());
        }
        let option = name.strip_prefix("plugin_opt_").or_else(|| name.strip_prefix("auth_opt_"));
        if let Some(option) = option {
            let plugin = cursor.plugin.and_then(|index| self.plugins.get_mut(index));
            let plugin = plugin
                .ok_or_else(|| line.location.error(format!("{name} must follow a plugin directive")))?;
            line.require_utf8()?;
            plugin.options.insert(option.to_owned(), directive_or_empty(line, value));
            return Ok(());
        }
        match keys::find(name) {
            Some(key) if key.scope == KeyScope::Bridge => {
                self.add_to_bridge(name, key.directive(line, value)?, cursor)
            }
            Some(key) => self.apply_key(line, key, value, cursor, report),
            None if name.contains('\t') => Err(line
                .location
                .error("found a tab between the name and its value; mosquitto accepts only spaces")),
            None => {
                let explanation = "This is not a directive of mosquitto 2.1 or earlier, so it is ignored. If it is from a newer \
                     version, check what it does.";
                report.note(Severity::Attention, &line.location, name, explanation);
                Ok(())
            }
        }
    }

    fn add_to_bridge(
        &mut self,
        name: &str,
        directive: Directive,
        cursor: &mut Cursor,
    ) -> Result<(), ImportError> {
        if name == "connection" {
            cursor.connection = Some(self.connections.len());
            self.connections.push(Connection::new(directive));
            return Ok(());
        }
        match cursor.connection.and_then(|index| self.connections.get_mut(index)) {
            Some(connection) => connection.add(name, directive),
            None => Err(directive
                .location
                .error(format!("{name} must follow a connection line in the same file"))),
        }
    }

    fn apply_key(
        &mut self,
        line: &Line,
        key: Key,
        value: &str,
        cursor: &mut Cursor,
        report: &mut Report,
    ) -> Result<(), ImportError> {
        let directive = key.directive(line, value)?;
        match key.mapping {
            KeyMapping::Note(severity, explanation) => {
                report.note(severity, &line.location, &line.text, explanation)
            }
            KeyMapping::Unless(neutral, severity, explanation) if !has_value(&directive, neutral) => {
                report.note(severity, &line.location, &line.text, explanation)
            }
            KeyMapping::Unless(..) | KeyMapping::Imported => {}
        }
        if self.version == Some(Version::V2_1) {
            match key.name {
                "port" | "bind_address" => cursor.listener = None,
                // Once it is on, it cannot be turned off.
                "per_listener_settings" if self.is_per_listener() => return Ok(()),
                _ => {}
            }
        }
        // Some directives accumulate, such as log_type. For all that are imported, the last value applies.
        if let Some(before) = self.scope(key.scope, cursor).set(key.name, directive)
            && key.mapping == KeyMapping::Imported
        {
            report.note(
                Severity::Ignored,
                &before.location,
                &before.line,
                format!("{} overrides it.", line.location),
            );
        }
        Ok(())
    }

    fn scope(&mut self, key_scope: KeyScope, cursor: &Cursor) -> &mut Scope {
        match (key_scope, cursor.listener) {
            (KeyScope::Broker | KeyScope::Bridge, _) => &mut self.broker,
            (KeyScope::Security, _) if !self.is_per_listener() => &mut self.broker,
            (KeyScope::DefaultListener, _) | (KeyScope::Listener | KeyScope::Security, None) => {
                &mut self.first
            }
            (KeyScope::Listener | KeyScope::Security, Some(at)) => {
                self.listeners.get_mut(at).unwrap_or(&mut self.first)
            }
        }
    }
}

fn parent_dir(file: &Path) -> &Path {
    file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn directive_or_empty(line: &Line, value: &str) -> Directive {
    Directive {
        location: line.location.clone(),
        line: trimmed(&line.text).to_owned(),
        value: trimmed(value).to_owned(),
    }
}

fn directive(line: &Line, value: &str) -> Result<Directive, ImportError> {
    let parsed = directive_or_empty(line, value);
    if parsed.value.is_empty() {
        return Err(line.location.error(format!("{} requires a value", parsed.line)));
    }
    Ok(parsed)
}

fn has_value(directive: &Directive, value: &str) -> bool {
    directive.value == value || (value, directive.value.as_str()) == ("false", "0")
}

impl Key {
    /// Parses the value according to the directive's type.
    fn directive(&self, line: &Line, value: &str) -> Result<Directive, ImportError> {
        if self.value_type == ValueType::Anything {
            return Ok(directive_or_empty(line, value));
        }
        let mut parsed = directive(line, value)?;
        if self.value_type != ValueType::Text {
            // A comment in any encoding may follow.
            parsed.value = parsed.value.split(' ').next().unwrap_or_default().to_owned();
        } else {
            line.require_utf8()?;
        }
        if self.value_type == ValueType::Flag
            && !matches!(parsed.value.as_str(), "true" | "false" | "1" | "0")
        {
            return Err(line.location.error(format!(
                "invalid value for {}: expected true or false, found {:?}",
                self.name, parsed.value
            )));
        }
        Ok(parsed)
    }
}
