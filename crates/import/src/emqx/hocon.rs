//! A parser for EMQX's dialect of HOCON, and its rules for merging values.
//!
//! No crate keeps the line numbers that the report needs. Substitutions and concatenation are rejected. Start at [`read`].

use std::collections::BTreeMap;

use super::super::file::TextError;
use super::super::tree::{Kind, Value};
use super::cursor::Cursor;

/// The maximum nesting depth.
const MAX_DEPTH: usize = 64;
/// Represents `null`, which unsets a key, until all layers are merged. No text file contains it.
const NULL: &str = "\0";

/// Loads the file that an `include` names.
type Include<'a> = &'a mut dyn FnMut(&str) -> Result<Value, String>;

/// Parses a file without includes.
///
/// # Errors
/// The syntax is invalid or unsupported.
pub(super) fn read(text: &str) -> Result<Value, TextError> {
    read_layer(text, 1, &mut no_include)
}

/// Parses a file whose lines are numbered from `first_line`.
///
/// # Errors
/// The syntax is invalid or unsupported, or `include` fails.
pub(super) fn read_layer(text: &str, first_line: usize, include: Include<'_>) -> Result<Value, TextError> {
    let mut reader = Reader { cursor: Cursor { rest: text, line: first_line }, include };
    reader.skip_space();
    let has_braces = reader.cursor.take("{");
    let object = reader.object(0, has_braces.then_some('}'))?;
    reader.skip_space();
    if !reader.cursor.rest.is_empty() {
        return Err(reader.cursor.error(format!("expected a key, found {}", reader.cursor.found())));
    }
    Ok(object)
}

/// Parses a text that consists of exactly one value.
pub(super) fn read_value(text: &str, line: usize) -> Option<Value> {
    let mut reader = Reader { cursor: Cursor { rest: text, line }, include: &mut no_include };
    reader.value(0).ok().filter(|_| reader.cursor.rest.trim().is_empty())
}

fn no_include(_: &str) -> Result<Value, String> {
    Err("include is not supported here".to_owned())
}

struct Reader<'a, 'b> {
    cursor: Cursor<'a>,
    include: Include<'b>,
}

impl Reader<'_, '_> {
    fn skip_space(&mut self) {
        self.cursor.skip_space(&["#", "//"]);
    }

    /// Parses the members of an object up to `end`, or to the end of the text if it is `None`.
    fn object(&mut self, depth: usize, end: Option<char>) -> Result<Value, TextError> {
        let mut object = empty(self.cursor.line);
        loop {
            self.skip_space();
            while self.cursor.take(",") {
                self.skip_space();
            }
            match self.cursor.rest.chars().next() {
                None if end.is_none() => return Ok(object),
                None => return Err(self.cursor.error("missing closing }")),
                next if next == end => {
                    self.cursor.split(1);
                    return Ok(object);
                }
                Some(_) => {}
            }
            let line = self.cursor.line;
            let path = self.path()?;
            self.skip_space();
            if path == ["include"] && !self.cursor.rest.starts_with(['=', ':', '{']) {
                merge(&mut object, self.included()?);
                continue;
            }
            if !self.cursor.take("=") && !self.cursor.take(":") && !self.cursor.rest.starts_with('{') {
                let problem = format!("expected = after {:?}, found {}", path.join("."), self.cursor.found());
                return Err(TextError { line, problem });
            }
            let value = self.value(depth + path.len())?;
            merge(&mut object, nested(&path, line, value));
        }
    }

    /// Returns the contents of the file in `include "file"` or `include required("file")`.
    fn included(&mut self) -> Result<Value, TextError> {
        let is_required = self.cursor.take("required(");
        if !self.cursor.rest.starts_with('"') {
            return Err(self
                .cursor
                .error(format!("expected a quoted file name, found {}", self.cursor.found())));
        }
        let name = self.quoted()?;
        if is_required {
            self.cursor.take(")");
        }
        (self.include)(&name).map_err(|problem| self.cursor.error(problem))
    }

    /// Parses a key, or a dotted path of keys.
    fn path(&mut self) -> Result<Vec<String>, TextError> {
        let mut path = Vec::new();
        loop {
            let key = if self.cursor.rest.starts_with('"') {
                self.quoted()?
            } else {
                let is_part = |c: char| {
                    !c.is_whitespace()
                        && !matches!(c, '.' | '=' | ':' | '{' | '}' | '[' | ']' | ',' | '"' | '+')
                };
                self.cursor.take_while(is_part).to_owned()
            };
            if key.is_empty() || path.len() >= MAX_DEPTH {
                return Err(self.cursor.error(format!("expected a key, found {}", self.cursor.found())));
            }
            path.push(key);
            if !self.cursor.take(".") {
                return Ok(path);
            }
        }
    }

    fn value(&mut self, depth: usize) -> Result<Value, TextError> {
        if depth > MAX_DEPTH {
            return Err(self.cursor.error("values are nested too deeply"));
        }
        self.skip_space();
        let line = self.cursor.line;
        let kind = if self.cursor.take("{") {
            return self.object(depth, Some('}'));
        } else if self.cursor.take("[") {
            Kind::List(self.list(depth)?)
        } else if self.cursor.take("\"\"\"") {
            return self.multiline_string();
        } else if self.cursor.rest.starts_with('"') {
            Kind::Text(self.quoted()?)
        } else {
            Kind::Text(self.unquoted()?)
        };
        Ok(Value { line, kind })
    }

    /// Parses a word or a number. It ends at whitespace, because EMQX allows several assignments on a line.
    fn unquoted(&mut self) -> Result<String, TextError> {
        let rest = self.cursor.rest;
        let is_end = |c: char| c.is_whitespace() || ",}]#{[\"=:".contains(c);
        let word = rest.split(is_end).next().unwrap_or_default();
        let word = word.split("//").next().unwrap_or_default();
        if word.ends_with('$') {
            return Err(self
                .cursor
                .error("expected a value, found a substitution: replace ${...} with its value"));
        }
        if word.is_empty() {
            return Err(self.cursor.error(format!("expected a value, found {}", self.cursor.found())));
        }
        self.cursor.split(word.len());
        Ok(if word == "null" { NULL } else { word }.to_owned())
    }

    fn list(&mut self, depth: usize) -> Result<Vec<Value>, TextError> {
        let mut items = Vec::new();
        loop {
            self.skip_space();
            while self.cursor.take(",") {
                self.skip_space();
            }
            if self.cursor.take("]") {
                return Ok(items);
            }
            if self.cursor.rest.is_empty() {
                return Err(self.cursor.error("missing closing ]"));
            }
            items.push(self.value(depth + 1)?);
        }
    }

    fn quoted(&mut self) -> Result<String, TextError> {
        let text = self.cursor.rest.get(1..).unwrap_or_default();
        let mut is_escaped = false;
        let end = text.find(|c| {
            let is_end = c == '"' && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            is_end || c == '\n'
        });
        match end.filter(|end| text.get(*end..).is_some_and(|rest| rest.starts_with('"'))) {
            Some(end) => Ok(unescaped(self.cursor.split(end + 2).get(1..=end).unwrap_or_default())),
            None => Err(self.cursor.error("unterminated string: missing closing \"")),
        }
    }

    /// Parses a multi-line string after its opening triple quotes. The form with `~` has its indentation removed.
    fn multiline_string(&mut self) -> Result<Value, TextError> {
        let missing = self.cursor.error("unterminated string: missing closing \"\"\"");
        let is_indented = self.cursor.take("~\r\n") || self.cursor.take("~\n");
        self.cursor.line += usize::from(is_indented);
        let line = self.cursor.line;
        let quotes = if is_indented { "~\"\"\"" } else { "\"\"\"" };
        let end = self.cursor.rest.find(quotes).ok_or(missing)?;
        let mut text = self.cursor.split(end).to_owned();
        self.cursor.take(quotes);
        // Any further quotes belong to the string.
        text.push_str(self.cursor.take_while(|c| c == '"'));
        let text = if is_indented { without_indentation(&text) } else { text };
        Ok(Value { line, kind: Kind::Text(unescaped(&text)) })
    }
}

/// Returns an object without members.
pub(super) fn empty(line: usize) -> Value {
    Value { line, kind: Kind::Object(BTreeMap::new()) }
}

/// Returns an object that has `value` at `path`.
pub(super) fn nested(path: &[String], line: usize, value: Value) -> Value {
    path.iter().rfold(value, |value, key| Value { line, kind: Kind::Object([(key.clone(), value)].into()) })
}

/// Merges `top` over `base`. Objects are merged by key, and an object with the keys 1, 2, ... updates those entries of a list.
/// Any other value replaces the previous one.
pub(super) fn merge(base: &mut Value, top: Value) {
    match (&mut base.kind, top.kind) {
        (Kind::Object(members), Kind::Object(new)) => {
            for (key, value) in new {
                match members.get_mut(&key) {
                    Some(member) => merge(member, value),
                    None => drop(members.insert(key, value)),
                }
            }
        }
        (Kind::List(items), Kind::Object(new)) if new.keys().all(|key| index(key).is_some()) => {
            let by_index: BTreeMap<_, _> =
                new.into_iter().filter_map(|(key, value)| Some((index(&key)?, value))).collect();
            for (index, value) in by_index {
                match items.get_mut(index) {
                    Some(item) => merge(item, value),
                    None => items.push(value),
                }
            }
        }
        (_, kind) => *base = Value { line: top.line, kind },
    }
}

/// Returns the entries of a list. EMQX also accepts a single entry, and an object with the keys 1, 2, ...
pub(super) fn entries(list: &Value) -> Vec<&Value> {
    let by_index = list.members().and_then(|members| {
        members.iter().map(|(key, value)| Some((index(key)?, value))).collect::<Option<BTreeMap<_, _>>>()
    });
    by_index.map_or_else(|| list.items().iter().collect(), |entries| entries.into_values().collect())
}

/// Returns the list index that a key stands for.
fn index(key: &str) -> Option<usize> {
    key.parse::<usize>().ok()?.checked_sub(1)
}

/// Removes the keys that are set to `null`.
pub(super) fn remove_nulls(value: &mut Value) {
    match &mut value.kind {
        Kind::Object(members) => {
            members.retain(|_, member| member.text() != Some(NULL));
            members.values_mut().for_each(remove_nulls);
        }
        Kind::List(items) => items.iter_mut().for_each(remove_nulls),
        Kind::Text(_) => {}
    }
}

fn without_indentation(text: &str) -> String {
    let is_nonblank = |line: &&str| !line.trim().is_empty();
    let indentation = |line: &str| line.len() - line.trim_start_matches([' ', '\t']).len();
    let min_indentation = text.lines().filter(is_nonblank).map(indentation).min().unwrap_or_default();
    let lines = text.split('\n').map(|line| {
        if line.trim().is_empty() { "" } else { line.get(min_indentation..).unwrap_or_default() }
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn unescaped(text: &str) -> String {
    let mut new = String::with_capacity(text.len());
    let mut characters = text.chars();
    while let Some(c) = characters.next() {
        if c != '\\' {
            new.push(c);
            continue;
        }
        match characters.next() {
            Some('n') => new.push('\n'),
            Some('r') => new.push('\r'),
            Some('t') => new.push('\t'),
            Some('b') => new.push('\u{8}'),
            Some('f') => new.push('\u{c}'),
            Some('u') => {
                let digits: String = characters.by_ref().take(4).collect();
                new.push(
                    u32::from_str_radix(&digits, 16).ok().and_then(char::from_u32).unwrap_or('\u{fffd}'),
                );
            }
            Some(c @ ('"' | '\\' | '/')) => new.push(c),
            Some(c) => new.extend(['\\', c]),
            None => new.push('\\'),
        }
    }
    new
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_files_written_by_emqx() {
        let text = "a {b = 1, \"c.d\" : [x, \"y\\\"z\", {e = 2s}]}\n# comment\na.f.g = \"1:2\"\na {b = true} // last\nr = \"\"\"~\n    {one}.\n\n      \\\\two\n  ~\"\"\"\n";
        let value = read(text).unwrap();
        assert_eq!((value.text_of("a.b"), value.text_of("a.f.g")), (Some("true"), Some("1:2")));
        let list = value.get("a").unwrap().members().unwrap()["c.d"].items();
        assert_eq!(
            (list[0].text(), list[1].text(), list[2].text_of("e")),
            (Some("x"), Some("y\"z"), Some("2s"))
        );
        let rules = value.get("r").unwrap();
        assert_eq!((rules.line, rules.text()), (6, Some("{one}.\n\n  \\two\n")));
        assert_eq!((value.get("a.f").unwrap().line, value.get("a.b").unwrap().line), (3, 4));
        assert_eq!(read("{\"a\": {\"b\": [1, null]}}").unwrap().get("a.b").unwrap().items().len(), 2);
        assert_eq!(read("a = \"\"\"x\"y\"\"\"\"\r\n").unwrap().text_of("a"), Some("x\"y\""));
    }

    #[test]
    fn handwritten_files_are_read_as_emqx_reads_them() {
        let text = "a\n{ b = deny // why\n c = 1 d = x// why\n}\ne = 1\ne = null\nl = [{x = 1}]\nl.1.y = 2\nl.2.x = 3\n";
        let mut value = read(text).unwrap();
        remove_nulls(&mut value);
        let texts = ["a.b", "a.c", "a.d", "e"].map(|path| value.text_of(path));
        assert_eq!(texts, [Some("deny"), Some("1"), Some("x"), None]);
        let list = entries(value.get("l").unwrap());
        assert_eq!(
            [list[0].text_of("x"), list[0].text_of("y"), list[1].text_of("x")],
            ["1", "2", "3"].map(Some)
        );
        let indexed = read("10 = c, 2 = b, 1 = a").unwrap();
        assert_eq!(entries(&indexed).iter().filter_map(|entry| entry.text()).collect::<String>(), "abc");
    }

    #[test]
    fn errors_include_the_line() {
        let table = [
            ("a = 1\nb {", 2, "missing closing }"),
            ("a = [1", 1, "missing closing ]"),
            ("\na = \"x\n", 2, "unterminated string: missing closing \""),
            ("a = \"\"\"x\ny", 1, "unterminated string: missing closing \"\"\""),
            ("a\nb = 1", 1, "expected = after \"a\""),
            ("a = ${b}", 1, "expected a value"),
            ("a += 1", 1, "expected = after \"a\", found \"+=\""),
            ("}", 1, "expected a key"),
        ];
        for (text, line, problem) in table {
            let error = read(text).unwrap_err();
            assert!(error.line == line && error.problem.starts_with(problem), "{text:?}: {error:?}");
        }
        assert!(read(&"a={".repeat(100_000)).is_err() && read(&"a.".repeat(100_000)).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in r#"[\[\]{}"\\.,=:#/~$a-cu0-9 \nü]{0,40}"#) {
            let _ = read(&text);
        }
    }
}
