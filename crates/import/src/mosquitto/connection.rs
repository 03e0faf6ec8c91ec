//! One `connection` section of `mosquitto.conf`, and the syntax of its `address` and `topic` lines.
//!
//! Start at [`Connection::add`].

use std::net::Ipv6Addr;

use super::super::report::ImportError;
use super::scope::Directive;
use super::text::{number, split_word};

const DEFAULT_PORT: i64 = 1883;

/// The definition of a bridge.
#[derive(Debug)]
pub(super) struct Connection {
    /// The `connection` line. Its value is the name.
    pub(super) start: Directive,
    /// The remote brokers, each as `host:port` with an IPv6 address in brackets.
    pub(super) addresses: Vec<String>,
    pub(super) topics: Vec<Topic>,
    /// All other lines, by the current name of their option.
    pub(super) options: Vec<(String, Directive)>,
}

/// A `topic` line. What it leaves out is empty.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Topic {
    pub(super) filter: String,
    pub(super) is_out: bool,
    pub(super) is_in: bool,
    pub(super) qos: i64,
    pub(super) local: String,
    pub(super) remote: String,
}

impl Connection {
    /// Starts a section. mosquitto takes only the first word as the name.
    pub(super) fn new(mut start: Directive) -> Self {
        start.value = first_word(&start.value).to_owned();
        Self { start, addresses: Vec::new(), topics: Vec::new(), options: Vec::new() }
    }

    /// Adds a line.
    ///
    /// # Errors
    /// Fails on an `address` or `topic` line that mosquitto also rejects.
    pub(super) fn add(&mut self, name: &str, mut directive: Directive) -> Result<(), ImportError> {
        let invalid = |problem| directive.location.error(format!("invalid {name}: {problem}"));
        let option = match name {
            "address" | "addresses" => {
                for word in words(&directive.value) {
                    self.addresses.push(address(word).map_err(invalid)?);
                }
                return Ok(());
            }
            "topic" => {
                self.topics.push(topic(&directive.value).map_err(invalid)?);
                return Ok(());
            }
            "clientid" | "username" | "password" => format!("remote_{name}"),
            _ => name.to_owned(),
        };
        // The report quotes the line, and the value of a password or of an unknown option may be a secret.
        name.clone_into(&mut directive.line);
        self.options.push((option, directive));
        Ok(())
    }

    /// Returns the last line that sets an option.
    pub(super) fn get(&self, option: &str) -> Option<&Directive> {
        self.options.iter().rev().find(|(name, _)| name == option).map(|(_, directive)| directive)
    }

    /// Returns the whole value of an option.
    pub(super) fn text(&self, option: &str) -> Option<&str> {
        self.get(option).map(|directive| directive.value.as_str())
    }

    /// Returns the first word of an option, which a comment may follow.
    pub(super) fn word(&self, option: &str) -> Option<&str> {
        self.text(option).map(first_word)
    }

    pub(super) fn number(&self, option: &str) -> Option<i64> {
        self.word(option).map(number)
    }

    pub(super) fn flag(&self, option: &str) -> Option<bool> {
        self.word(option).map(|word| matches!(word, "true" | "1"))
    }
}

fn first_word(text: &str) -> &str {
    split_word(text).map_or("", |(word, _)| word)
}

/// Returns the words before a comment.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(' ').filter(|word| !word.is_empty()).take_while(|word| !word.starts_with('#'))
}

/// The port follows the last colon, so an IPv6 address always has one. The default is 1883 even with TLS.
fn address(word: &str) -> Result<String, &'static str> {
    let (host, port) =
        word.rsplit_once(':').map_or((word, DEFAULT_PORT), |(host, port)| (host, number(port)));
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let is_ipv6 = host.split('%').next().is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
    if !(1..=65_535).contains(&port) || host.is_empty() || (!is_ipv6 && host.contains([':', '/', '@'])) {
        return Err("expected HOST or HOST:PORT with a port from 1 to 65535; an IPv6 address needs a port");
    }
    Ok(if is_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

/// Parses `PATTERN [DIRECTION [QOS [LOCAL_PREFIX [REMOTE_PREFIX]]]]`. Only the pattern can be quoted, and `""` is empty.
fn topic(value: &str) -> Result<Topic, &'static str> {
    let (filter, rest) = match value.strip_prefix('"') {
        Some(quoted) => quoted.split_once('"').ok_or("the pattern lacks its closing quote")?,
        None => split_word(value).unwrap_or_default(),
    };
    let mut words = words(rest);
    let (is_out, is_in) = match words.next().map(str::to_ascii_lowercase).as_deref() {
        None | Some("out") => (true, false),
        Some("in") => (false, true),
        Some("both") => (true, true),
        Some(_) => return Err("expected out, in or both after the pattern"),
    };
    let qos = words.next().map_or(0, number);
    let mut prefix = || words.next().filter(|word| *word != "\"\"").unwrap_or_default().to_owned();
    let local = prefix();
    let remote = prefix();
    if !(0..=2).contains(&qos) {
        return Err("expected a QoS of 0, 1 or 2");
    }
    if filter.is_empty() && (local.is_empty() || remote.is_empty()) {
        return Err("an empty pattern needs both a local and a remote prefix");
    }
    Ok(Topic { filter: filter.to_owned(), is_out, is_in, qos, local, remote })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_lines_are_parsed_like_mosquitto() {
        let table = [
            ("#", ("#", true, false, 0, "", "")),
            ("# both", ("#", true, true, 0, "", "")),
            ("a/+  IN  2 # why", ("a/+", false, true, 2, "", "")),
            ("# out 1 l/", ("#", true, false, 1, "l/", "")),
            ("# in 1 \"\" r/ ignored", ("#", false, true, 1, "", "r/")),
            ("\"\" both 0 l r", ("", true, true, 0, "l", "r")),
            ("\"hall 4/#\" in 1 l/ \"\"", ("hall 4/#", false, true, 1, "l/", "")),
            // Without a QoS, mosquitto reads the first prefix as the number 0.
            ("# out l/ r/", ("#", true, false, 0, "r/", "")),
        ];
        for (line, expected) in table {
            let Topic { filter, is_out, is_in, qos, local, remote } = topic(line).unwrap();
            assert_eq!((&*filter, is_out, is_in, qos, &*local, &*remote), expected, "{line}");
        }
        for line in ["a b", "a out 3", "a out -1", "\"a b out", "\"\" out 1 l"] {
            assert!(topic(line).is_err(), "{line}");
        }
    }

    #[test]
    fn the_port_follows_the_last_colon() {
        let table = [
            ("a.example", "a.example:1883"),
            ("10.0.0.1:8883", "10.0.0.1:8883"),
            ("2001:db8::1:1884", "[2001:db8::1]:1884"),
            ("[::1]:1884", "[::1]:1884"),
        ];
        for (word, expected) in table {
            assert_eq!(address(word).as_deref(), Ok(expected));
        }
        for word in ["a:", "a:0", "a:65536", ":1883", "::1", "mqtt://a:1883", "anna:secret@a:1883"] {
            assert!(address(word).is_err(), "{word}");
        }
    }
}
