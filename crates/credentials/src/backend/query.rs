//! Turns a configured SQL query into one statement with bound parameters. Start at [`Query::parse`].

use super::template::{Purpose, Variable, old_placeholder};

/// The broker whose placeholders and result columns the queries use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueryFormat {
    /// EMQX: `${username}`, and columns with fixed names.
    Emqx,
    /// mosquitto-go-auth: `$1` and `$2`, and one column.
    GoAuth,
}

/// One SQL statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    /// The text, without comments or a semicolon.
    pub sql: String,
    /// The values of `$1`, `$2` and so on.
    pub parameters: Vec<Variable>,
    /// A description of the first part that looks like a placeholder, but is none.
    pub unbound: Option<String>,
}

impl Query {
    /// Replaces the placeholders with parameters. The rest of the syntax is left to the server.
    ///
    /// # Errors
    /// The text is not one statement, or has a placeholder that cannot be bound.
    pub fn parse(text: &str, format: QueryFormat, purpose: Purpose) -> Result<Self, String> {
        let mut query = Self { sql: String::new(), parameters: Vec::new(), unbound: None };
        let mut rest = text;
        let mut has_ended = false;
        while !rest.is_empty() {
            let token;
            (token, rest) =
                rest.split_at(token_len(rest).ok_or("a quote, comment or placeholder is not closed")?);
            has_ended |= token == ";";
            if token == ";" || token.starts_with("--") || token.starts_with("/*") {
                query.sql.push(' ');
            } else if has_ended && !token.trim().is_empty() {
                return Err("expected one SQL statement; remove the text after the semicolon".to_owned());
            } else if let Some(variable) = placeholder(token, format, purpose)? {
                query.bind(variable, format);
            } else {
                query.unbound = query.unbound.or_else(|| unbound(token, format, purpose));
                query.sql.push_str(token);
            }
        }
        query.sql = query.sql.trim().to_owned();
        if query.sql.is_empty() {
            Err("is empty; specify a query or remove the key".to_owned())
        } else {
            Ok(query)
        }
    }

    /// The server infers one type for each parameter. As in their sources, each `${..}` has its own, and each `$1` the same.
    fn bind(&mut self, variable: Variable, format: QueryFormat) {
        let shared =
            self.parameters.iter().position(|known| format == QueryFormat::GoAuth && *known == variable);
        let index = shared.unwrap_or_else(|| {
            self.parameters.push(variable);
            self.parameters.len() - 1
        });
        self.sql.push_str(&format!("${}", index + 1));
    }
}

/// Returns the variable that a token stands for, if it is a placeholder.
fn placeholder(token: &str, format: QueryFormat, purpose: Purpose) -> Result<Option<Variable>, String> {
    let unquoted = token.trim_matches('"');
    let name = unquoted.strip_prefix("${").and_then(|name| name.strip_suffix('}'));
    let is_numbered = token.strip_prefix('$').is_some_and(|number| number.parse::<u32>().is_ok());
    match (format, name) {
        (QueryFormat::Emqx, Some(name)) => Variable::named(name, purpose).map(Some),
        (QueryFormat::Emqx, None) if is_numbered => Err(format!(
            "unsupported placeholder {token}: use names such as ${{username}}, or set format = \"go-auth\""
        )),
        // A longer string may be a topic with placeholders that the query returns.
        (QueryFormat::Emqx, None) if token.starts_with("'${") && token.find('}') == Some(token.len() - 2) => {
            Err(format!("{token} is a string and not a parameter; remove the quotes"))
        }
        (QueryFormat::GoAuth, None) if token == "$1" => Ok(Some(Variable::Username)),
        (QueryFormat::GoAuth, None) if token == "$2" && purpose == Purpose::AclRows => {
            Ok(Some(Variable::Acc))
        }
        (QueryFormat::GoAuth, _) if is_numbered || name.is_some() => Err(format!(
            "unsupported placeholder {token}: format \"go-auth\" has $1 for the user name, and $2 for acc in acl_query"
        )),
        _ => Ok(None),
    }
}

/// Describes a string that was probably meant as a parameter. ACL rows can contain placeholders of their own.
fn unbound(token: &str, format: QueryFormat, purpose: Purpose) -> Option<String> {
    let text = token.strip_prefix('\'')?.strip_suffix('\'')?;
    let has_rows = purpose == Purpose::AclRows;
    match format {
        _ if matches!(text.trim_matches('%'), "$1" | "$2") || (!has_rows && text.contains("${")) => {
            Some(format!("{token} is a string and not a parameter, so it binds nothing; remove the quotes"))
        }
        QueryFormat::Emqx => old_placeholder(text),
        QueryFormat::GoAuth => (!has_rows && text == "%u")
            .then(|| "'%u' is not a placeholder, so it binds nothing; write $1".to_owned()),
    }
}

/// Returns the length of the first word, quoted text, comment, placeholder or other character. Returns `None` if it is not closed.
fn token_len(text: &str) -> Option<usize> {
    let through = |start: usize, end: &str| Some(start + text[start..].find(end)? + end.len());
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    match text.as_bytes() {
        [b'-', b'-', ..] => through(2, "\n").or(Some(text.len())),
        [b'/', b'*', ..] => through(2, "*/"),
        [b'\'' | b'"', ..] => through(1, &text[..1]),
        [b'E' | b'e', b'\'', rest @ ..] => {
            let mut is_escaped = false;
            let end = rest.iter().position(|byte| {
                let is_end = *byte == b'\'' && !is_escaped;
                is_escaped = *byte == b'\\' && !is_escaped;
                is_end
            });
            Some(end? + 3)
        }
        [b'$', b'{', ..] => through(2, "}"),
        [b'$', ..] => {
            let end = text.len() - text[1..].trim_start_matches(is_word).len();
            if text[end..].starts_with('$') { through(end + 1, &text[..=end]) } else { Some(end) }
        }
        _ => Some((text.len() - text.trim_start_matches(is_word).len()).max(text.chars().next()?.len_utf8())),
    }
}
