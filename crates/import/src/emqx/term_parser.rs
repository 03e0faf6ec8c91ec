//! A parser for Erlang terms in source syntax, such as `{allow, all}.`
//!
//! As in `file:consult`, each term ends with a period, and `%` starts a comment. Start at [`read`].

use bytes::Bytes;

use super::super::file::TextError;
use super::cursor::Cursor;
use super::term::{MAX_DEPTH, MAX_PARTS, Term};

/// Parses all terms, and returns each with its first line, counted from 1.
///
/// # Errors
/// Fails on a syntax error, such as a missing period.
pub(super) fn read(text: &str) -> Result<Vec<(usize, Term)>, TextError> {
    let mut reader = Reader { cursor: Cursor::new(text), parts: 0 };
    let mut terms = Vec::new();
    loop {
        reader.skip_space();
        if reader.cursor.rest.is_empty() {
            return Ok(terms);
        }
        let line = reader.cursor.line;
        let term = reader.term(0)?;
        reader.skip_space();
        if !reader.cursor.take(".") {
            return Err(reader
                .cursor
                .error(format!("missing period after the term that starts on line {line}")));
        }
        terms.push((line, term));
    }
}

struct Reader<'a> {
    cursor: Cursor<'a>,
    /// The number of values parsed so far.
    parts: usize,
}

impl Reader<'_> {
    fn skip_space(&mut self) {
        self.cursor.skip_space(&["%"]);
    }

    fn term(&mut self, depth: usize) -> Result<Term, TextError> {
        self.parts += 1;
        if depth > MAX_DEPTH || self.parts > MAX_PARTS {
            return Err(self.cursor.error("values are nested too deeply, or there are too many"));
        }
        self.skip_space();
        match self.cursor.rest.chars().next() {
            Some('{') => self.terms("{", "}", depth).map(Term::Tuple),
            Some('[') => self.terms("[", "]", depth).map(Term::List),
            Some('<') => self.binary(),
            Some('"') => {
                let mut text = String::new();
                // Adjacent string literals are concatenated.
                while self.cursor.rest.starts_with('"') {
                    text.push_str(&self.quoted('"')?);
                    self.skip_space();
                }
                Ok(Term::List(text.chars().map(|c| Term::Integer(u32::from(c).into())).collect()))
            }
            Some('\'') => self.quoted('\'').map(Term::Atom),
            Some(c) if c.is_ascii_digit() || c == '-' => self.number(),
            Some(c) if c.is_lowercase() => Ok(Term::Atom(
                self.cursor.take_while(|c| c.is_alphanumeric() || matches!(c, '_' | '@')).to_owned(),
            )),
            Some('“' | '”' | '„' | '‘' | '’') => Err(self
                .cursor
                .error(format!("{} uses typographic quotes; use \" instead", self.cursor.found()))),
            _ => Err(self.cursor.error(format!("expected a value, found {}", self.cursor.found()))),
        }
    }

    fn terms(&mut self, begin: &str, end: &str, depth: usize) -> Result<Vec<Term>, TextError> {
        self.cursor.take(begin);
        let mut terms = Vec::new();
        self.skip_space();
        if self.cursor.take(end) {
            return Ok(terms);
        }
        loop {
            terms.push(self.term(depth + 1)?);
            self.skip_space();
            if self.cursor.take(end) {
                return Ok(terms);
            }
            if !self.cursor.take(",") {
                return Err(self.cursor.error(format!("expected , or {end}, found {}", self.cursor.found())));
            }
        }
    }

    /// Parses `<<"text">>`, optionally with `/utf8`.
    fn binary(&mut self) -> Result<Term, TextError> {
        let form = "expected a string such as <<\"home\">>";
        if !self.cursor.take("<<") {
            return Err(self.cursor.error(form));
        }
        self.skip_space();
        let text = if self.cursor.rest.starts_with('"') { self.quoted('"')? } else { String::new() };
        self.cursor.take("/utf8");
        self.skip_space();
        if self.cursor.take(">>") {
            Ok(Term::Binary(Bytes::from(text)))
        } else {
            Err(self.cursor.error(form))
        }
    }

    fn number(&mut self) -> Result<Term, TextError> {
        let text = self.cursor.take_while(|c| c.is_ascii_digit() || matches!(c, '-' | '_'));
        // A period belongs to the number only if a digit follows. Otherwise it ends the term.
        let has_fraction = self
            .cursor
            .rest
            .strip_prefix('.')
            .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
        if has_fraction {
            self.cursor.take_while(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '+'));
            return Ok(Term::Other);
        }
        let number = text.replace('_', "").parse().map(Term::Integer);
        number.map_err(|_| self.cursor.error(format!("invalid number {text:?}")))
    }

    fn quoted(&mut self, quote: char) -> Result<String, TextError> {
        let begin = self.cursor.line;
        self.cursor.next();
        let mut text = String::new();
        loop {
            match self.cursor.next() {
                Some(c) if c == quote => return Ok(text),
                Some('\\') => text.extend(self.escaped()?),
                Some(c) => text.push(c),
                None => {
                    let problem = format!("unterminated string: missing closing {quote}");
                    return Err(TextError { line: begin, problem });
                }
            }
        }
    }

    /// Parses an escape sequence after its backslash. Returns `None` for a line continuation.
    fn escaped(&mut self) -> Result<Option<char>, TextError> {
        let from_digits =
            |digits: &str, radix| u32::from_str_radix(digits, radix).ok().and_then(char::from_u32);
        let octal = self.cursor.rest.bytes().take(3).take_while(|byte| matches!(byte, b'0'..=b'7')).count();
        if let Some((digits, rest)) = self.cursor.rest.split_at_checked(octal).filter(|_| octal > 0) {
            self.cursor.rest = rest;
            return from_digits(digits, 8)
                .map(Some)
                .ok_or_else(|| self.cursor.error("invalid character code"));
        }
        let named = match self.cursor.next() {
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('v') => '\u{b}',
            Some('b') => '\u{8}',
            Some('f') => '\u{c}',
            Some('e') => '\u{1b}',
            Some('s') => ' ',
            Some('d') => '\u{7f}',
            Some('\n') | None => return Ok(None),
            Some('x') => {
                let is_long = self.cursor.take("{");
                let digits = match self.cursor.rest.split_at_checked(2).filter(|_| !is_long) {
                    Some((digits, rest)) => {
                        self.cursor.rest = rest;
                        digits
                    }
                    None => self.cursor.take_while(|c| c.is_ascii_hexdigit()),
                };
                let character = from_digits(digits, 16).filter(|_| !is_long || self.cursor.take("}"));
                character.ok_or_else(|| self.cursor.error("invalid character code"))?
            }
            Some(c) => c,
        };
        Ok(Some(named))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rendered(text: &str) -> Result<Vec<(usize, String)>, String> {
        let terms = read(text).map_err(|error| format!("{}: {error}", error.line))?;
        Ok(terms.into_iter().map(|(line, term)| (line, term.to_string())).collect())
    }

    #[test]
    fn parses_handwritten_terms() {
        let text = "%% rules\r\n{allow, {username, {re, \"^dash$\"}}, subscribe,\n  [\"$SYS/#\"]}. % one\n{deny,all}.{'and', <<\"b\u{fc}ro\"/utf8>>,\n[1, -2, 0.5], []} .\n";
        let expected = [
            (2, r##"{allow, {username, {re, "^dash$"}}, subscribe, ["$SYS/#"]}"##),
            (4, "{deny, all}"),
            (4, "{and, \"b\u{fc}ro\", [1, -2, ...], []}"),
        ];
        let expected: Vec<_> = expected.into_iter().map(|(line, term)| (line, term.to_owned())).collect();
        assert_eq!(rendered(text).unwrap(), expected);
        assert_eq!(rendered("").unwrap(), []);
        let escapes = r#""a\"b\\\x41\x{fc}\101\s" "c"."#;
        assert_eq!(read(escapes).unwrap()[0].1.text().unwrap(), "a\"b\\A\u{fc}A c");
    }

    #[test]
    fn errors_include_the_line() {
        let table = [
            ("{allow, all}", "1: missing period after the term that starts on line 1"),
            ("{allow, all}\n{deny, all}.", "2: missing period after the term that starts on line 1"),
            ("\n{allow all}.", "2: expected , or }, found \"all}.\""),
            ("{allow,\n\"all}.", "2: unterminated string: missing closing \""),
            ("{allow, Who}.", "1: expected a value, found \"Who}.\""),
            (
                "{allow, \u{201c}all\u{201d}}.",
                "1: \"\u{201c}all\u{201d}}.\" uses typographic quotes; use \" instead",
            ),
            ("{allow,", "1: expected a value, found end of input"),
        ];
        for (text, expected) in table {
            assert_eq!(rendered(text).unwrap_err(), expected);
        }
        assert!(rendered(&"{".repeat(100_000)).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in r#"[\[\]{}<>"'\\.,%a-cx0-9 \nü]{0,40}"#) {
            let _ = read(&text);
        }
    }
}
