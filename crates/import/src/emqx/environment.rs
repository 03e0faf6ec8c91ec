//! `EMQX_*` environment variables, which override all configuration files.
//!
//! They come from a file of `NAME=value` lines, such as `emqx.env` or the output of `env`. Start at [`read`].

use std::collections::BTreeMap;

use super::super::file::TextError;
use super::super::tree::{Kind, Value};
use super::hocon;
use super::settings::Profile;

const PREFIX: &str = "EMQX_";
/// Sections that a variable can set as a whole. Other names without `__`, such as `EMQX_HOST`, are for EMQX's start script.
const SECTIONS: [&str; 8] =
    ["authentication", "authorization", "exhook", "listeners", "mqtt", "node", "plugins", "zones"];

/// The line and the value of each variable, by its name without the prefix. EMQX applies them in this order.
pub(super) type Variables = BTreeMap<String, (usize, String)>;

/// Reads the `EMQX_*` variables of a file and ignores all others.
///
/// # Errors
/// Fails if a line names such a variable in another syntax. Skipping it could lose a restriction.
pub(super) fn read(text: &str, first_line: usize) -> Result<Variables, TextError> {
    let mut variables = Variables::new();
    for (line, text) in (first_line..).zip(text.lines()) {
        let text = text.trim();
        let text = text.strip_prefix("export ").unwrap_or(text).trim_start();
        let (name, value) = text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
        let name = name.trim_end();
        let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
        // A systemd unit has lines such as `Environment=EMQX_NAME=value`.
        let is_plain = is_name && name != "Environment";
        let is_foreign = if is_plain { !name.starts_with(PREFIX) } else { !text.contains(PREFIX) };
        if text.starts_with('#') || is_foreign {
            continue;
        }
        let assignment = name.strip_prefix(PREFIX).filter(|_| is_name).zip(value.and_then(unquoted));
        let Some((name, value)) = assignment else {
            return Err(TextError { line, problem: "expected EMQX_NAME=value on one line".to_owned() });
        };
        variables.insert(name.to_owned(), (line, value));
    }
    Ok(variables)
}

/// Returns a value without its shell quotes and comment, or `None` if the quoting is invalid.
fn unquoted(value: &str) -> Option<String> {
    let value = value.trim();
    let Some(quote) = value.chars().next().filter(|c| matches!(c, '"' | '\'')) else {
        return Some(value.split_once(" #").map_or(value, |(value, _)| value).trim_end().to_owned());
    };
    let mut text = String::new();
    let mut characters = value.chars().skip(1).peekable();
    loop {
        match characters.next()? {
            c if c == quote => break,
            '\\' if quote == '"' => {
                text.push(characters.next_if(|c| matches!(c, '"' | '\\' | '$')).unwrap_or('\\'))
            }
            c => text.push(c),
        }
    }
    let rest: String = characters.collect();
    (rest.is_empty() || rest.trim_start().starts_with('#')).then_some(text)
}

/// Overrides the configuration. As in EMQX, a value is HOCON if it parses as HOCON, and a string otherwise.
pub(super) fn apply(variables: &Variables, configuration: &mut Value) {
    for (name, (line, text)) in variables {
        let path: Vec<_> = name.split("__").map(str::to_ascii_lowercase).collect();
        if matches!(path.as_slice(), [root] if !SECTIONS.contains(&root.as_str())) {
            continue;
        }
        let value = hocon::read_value(text, *line);
        let value = value.unwrap_or_else(|| Value { line: *line, kind: Kind::Text(text.clone()) });
        hocon::merge(configuration, hocon::nested(&path, *line, value));
    }
}

/// Returns the value of `EMQX_SECURITY_PROFILE`, if it is set.
///
/// # Errors
/// Fails if it names an unknown profile.
pub(super) fn profile(variables: &Variables) -> Result<Option<Profile>, TextError> {
    let Some((line, name)) = variables.get("SECURITY_PROFILE").filter(|(_, name)| !name.is_empty()) else {
        return Ok(None);
    };
    let problem = || format!("invalid EMQX_SECURITY_PROFILE {name:?}: expected legacy or hardened");
    Profile::named(name).map(Some).ok_or_else(|| TextError { line: *line, problem: problem() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_override_the_files() {
        let text = "PATH=/opt/EMQX_5/bin\n# EMQX_MQTT__A=1\nEMQX_HOST=node\n\
                    export EMQX_AUTHORIZATION__NO_MATCH = deny # strict\r\n\
                    EMQX_LISTENERS__TCP__DEFAULT__BIND=127.0.0.1:1883\n\
                    EMQX_AUTHENTICATION__1__ENABLE='true'\n\
                    EMQX_AUTHORIZATION__SOURCES=\"[{type = \\\"http\\\"}]\"\n";
        let mut value = hocon::read("authentication = [{backend = http, enable = false}]").unwrap();
        apply(&read(text, 1).unwrap(), &mut value);
        assert_eq!(value.members().unwrap().len(), 3);
        assert_eq!(value.text_of("authorization.no_match"), Some("deny"));
        assert_eq!(value.text_of("listeners.tcp.default.bind"), Some("127.0.0.1:1883"));
        let first = |path| &value.get(path).unwrap().items()[0];
        assert_eq!(first("authentication").text_of("backend"), Some("http"));
        assert_eq!(first("authentication").text_of("enable"), Some("true"));
        assert_eq!(first("authorization.sources").text_of("type"), Some("http"));
    }

    #[test]
    fn a_variable_in_another_syntax_is_an_error() {
        for text in ["- EMQX_A__B=1", "EMQX_A__B: 1", "EMQX_A__B", "EMQX_A='[", "Environment=EMQX_A__B=1"] {
            assert_eq!(read(&format!("\n{text}"), 1).unwrap_err().line, 2, "{text}");
        }
    }
}
