//! Reads a file of connector definitions, and locates every invalid one.
//!
//! No message quotes the file, because a user may have put a secret in it. Start at [`Source::validate`].

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use serde::Serialize;
use serde_json::{Map, Number, Value, json};
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use zwerm_api_types::ConnectorDefinition;
use zwerm_connector::Invalid;
use zwerm_connector_runtime::MAX_CONNECTORS;
use zwerm_terminal::{count, note, print_json};

/// Twice the size of the most and the largest definitions that a cluster can have.
const MAX_FILE_BYTES: u64 = 8 << 20;
const EXPECTED_TABLES: &str = "start each connector with the line [[connector]], in double brackets";

/// The text of a file.
pub(super) struct Source {
    pub(super) name: String,
    text: String,
}

/// A valid connector.
#[derive(Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) definition: ConnectorDefinition,
}

/// An error in a file. Lines and columns are counted from 1.
#[derive(Debug, Serialize)]
pub(super) struct Problem {
    file: String,
    line: usize,
    column: usize,
    connector: Option<String>,
    setting: Option<String>,
    problem: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}: ", self.file, self.line, self.column)?;
        if let Some(connector) = &self.connector {
            write!(f, "connector {connector:?}: ")?;
        }
        if let Some(setting) = &self.setting {
            write!(f, "{setting}: ")?;
        }
        f.write_str(&self.problem)
    }
}

impl Source {
    /// Reads a file, or standard input if the path is `-`.
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let is_stdin = path == Path::new("-");
        let name = if is_stdin { "<stdin>".to_owned() } else { path.display().to_string() };
        let mut bytes = Vec::new();
        let read = if is_stdin {
            io::stdin().take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)
        } else {
            File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes))
        };
        read.with_context(|| format!("cannot read {name}"))?;
        ensure!(
            bytes.len() as u64 <= MAX_FILE_BYTES,
            "{name} is larger than 8 MiB; check that it is the right file"
        );
        Self::decode(name, &bytes)
    }

    /// Decodes a file however an editor saved it. Line endings are normalized, so that they do not change a template.
    pub(super) fn decode(name: String, bytes: &[u8]) -> anyhow::Result<Self> {
        let text = zwerm_credentials::text::read(bytes).filter(|text| !text.contains('\0'));
        let text = text.with_context(|| format!("{name} is not UTF-8 text; save it as UTF-8"))?;
        Ok(Self { name, text: text.replace("\r\n", "\n").replace('\r', "\n") })
    }

    /// Like [`validate`](Self::validate), but prints the problems and fails if there are any.
    pub(super) fn validate_or_report(&self, as_json: bool) -> anyhow::Result<Option<Vec<Entry>>> {
        let problems = match self.validate() {
            Ok(entries) => return Ok(entries),
            Err(problems) => problems,
        };
        if as_json {
            print_json(&json!({ "problems": problems }))?;
        } else {
            problems.iter().for_each(|problem| note(&problem.to_string()));
        }
        bail!("{} has {}; nothing was changed", self.name, count(problems.len() as u64, "error"))
    }

    /// Returns the connectors, or `None` if the file has no settings at all. Otherwise returns the first problem of each
    /// invalid connector, in the order of the file.
    pub(super) fn validate(&self) -> Result<Option<Vec<Entry>>, Vec<Problem>> {
        let document = DeTable::parse(&self.text).map_err(|error| vec![self.syntax_error(&error)])?;
        let mut entries = None;
        let mut problems = Vec::new();
        for (key, value) in document.get_ref() {
            let problem = match (&**key.get_ref(), value.get_ref()) {
                ("connector", DeValue::Array(tables)) if tables.len() > MAX_CONNECTORS => {
                    format!("a cluster can have at most {MAX_CONNECTORS} connectors; remove some")
                }
                ("connector", DeValue::Array(tables)) => {
                    entries = Some(self.entries(tables, &mut problems));
                    continue;
                }
                ("connector", _) => format!("expected a list of tables; {EXPECTED_TABLES}"),
                (_, DeValue::Table(_)) => format!(
                    "unknown table; {EXPECTED_TABLES}, and name its own tables like [connector.columns]"
                ),
                _ => format!("unknown key; {EXPECTED_TABLES}"),
            };
            problems.push(self.problem(key.span().start, Invalid::new(&**key.get_ref(), problem)));
        }
        problems.sort_by_key(|problem| (problem.line, problem.column));
        if problems.is_empty() { Ok(entries) } else { Err(problems) }
    }

    /// Text that was copied from a web page or a word processor has characters that only look right.
    fn syntax_error(&self, error: &toml::de::Error) -> Problem {
        let offset = error.span().map_or(0, |span| span.start);
        let line = self.text.lines().nth(self.position(offset).0 - 1).unwrap_or_default();
        let remedy = if line.contains(|c: char| c.is_whitespace() && !c.is_ascii()) {
            "; replace the no-break spaces in this line with ordinary ones"
        } else if line.contains(['\u{201c}', '\u{201d}', '\u{2018}', '\u{2019}']) {
            "; replace the curly quotes in this line with straight ones"
        } else {
            ""
        };
        self.problem(offset, Invalid::new("", format!("invalid TOML: {}{remedy}", error.message())))
    }

    fn entries(&self, tables: &[Spanned<DeValue<'_>>], problems: &mut Vec<Problem>) -> Vec<Entry> {
        let mut entries = Vec::new();
        let mut first_offsets = BTreeMap::new();
        for table in tables {
            let name = table.get_ref().get("name").and_then(|name| name.get_ref().as_str());
            let mut offsets = Offsets(vec![(String::new(), table.span().start)]);
            let parsed = offsets.definition(table.get_ref());
            let mut report = |invalid: Invalid| {
                let problem = self.problem(offsets.find(&invalid.path), invalid);
                problems.push(Problem { connector: name.map(str::to_owned), ..problem });
            };
            if let Some(name) = name {
                let first = *first_offsets.entry(name).or_insert_with(|| offsets.find("name"));
                if first != offsets.find("name") {
                    let (line, _) = self.position(first);
                    report(Invalid::new(
                        "name",
                        format!("line {line} already uses this name; choose another one"),
                    ));
                }
            }
            parsed.map_or_else(report, |entry| entries.push(entry));
        }
        entries
    }

    fn problem(&self, offset: usize, Invalid { path, problem }: Invalid) -> Problem {
        let (line, column) = self.position(offset);
        let setting = Some(path).filter(|path| !path.is_empty());
        Problem { file: self.name.clone(), line, column, connector: None, setting, problem }
    }

    fn position(&self, offset: usize) -> (usize, usize) {
        let before = &self.text[..self.text.floor_char_boundary(offset)];
        let last_line = before.rsplit('\n').next().unwrap_or_default();
        (before.matches('\n').count() + 1, last_line.chars().count() + 1)
    }
}

/// Where each setting of one connector starts in the file, by its path as in [`Invalid`].
struct Offsets(Vec<(String, usize)>);

impl Offsets {
    /// Returns where a setting starts. A missing setting gets the position of the table that lacks it.
    fn find(&self, path: &str) -> usize {
        let contains = |outer: &str| {
            let rest = path.strip_prefix(outer);
            outer.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        let innermost =
            self.0.iter().filter(|(outer, _)| contains(outer)).max_by_key(|(outer, _)| outer.len());
        innermost.map_or(0, |(_, offset)| *offset)
    }

    fn definition(&mut self, table: &DeValue<'_>) -> Result<Entry, Invalid> {
        let Value::Object(document) = self.convert("", table)? else {
            return Err(Invalid::new("", format!("expected a table; {EXPECTED_TABLES}")));
        };
        let name = zwerm_connector_runtime::parse(&document)?.common.name;
        Ok(Entry { name, definition: ConnectorDefinition(document) })
    }

    /// Converts a value to JSON, and records the positions within it. The parser limits the depth.
    fn convert(&mut self, path: &str, value: &DeValue<'_>) -> Result<Value, Invalid> {
        let invalid = |problem| Invalid::new(path, problem);
        Ok(match value {
            DeValue::String(text) => Value::from(&**text),
            DeValue::Boolean(flag) => Value::from(*flag),
            DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
                .map_err(|_| invalid("the number is too large; expected one that fits in 64 bits"))?
                .into(),
            DeValue::Float(number) => {
                let number = number.as_str().parse().ok().and_then(Number::from_f64);
                number.ok_or_else(|| invalid("expected a finite number"))?.into()
            }
            DeValue::Datetime(_) => {
                return Err(invalid("dates and times are not supported; put the value in quotes"));
            }
            DeValue::Array(items) => {
                let item = |(index, item): (usize, &Spanned<DeValue<'_>>)| {
                    self.member(format!("{path}[{index}]"), item.span().start, item.get_ref())
                };
                Value::Array(items.iter().enumerate().map(item).collect::<Result<_, _>>()?)
            }
            DeValue::Table(table) => {
                let mut members = Map::new();
                for (key, value) in table {
                    let name = key.get_ref().to_string();
                    let separator = if path.is_empty() { "" } else { "." };
                    let value =
                        self.member(format!("{path}{separator}{name}"), key.span().start, value.get_ref())?;
                    members.insert(name, value);
                }
                Value::Object(members)
            }
        })
    }

    fn member(&mut self, path: String, offset: usize, value: &DeValue<'_>) -> Result<Value, Invalid> {
        let converted = self.convert(&path, value);
        self.0.push((path, offset));
        converted
    }
}
