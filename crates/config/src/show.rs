//! Renders the effective configuration as TOML, and the reference of all keys as Markdown.
//!
//! Both iterate over the tables in `keys`.

use std::fmt::{self, Write as _};

use super::keys::{Key, LISTENER, LISTENER_DOC, LISTENER_KEYS, SECTIONS, inapplicable_reason};
use super::{Config, ListenerConfig};

impl fmt::Display for Config {
    /// Formats the configuration as a TOML file with every applicable key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut config = self.clone();
        for section in SECTIONS {
            writeln!(f, "[{}]", section.name)?;
            write_keys(f, &mut config, section.keys.iter())?;
            f.write_char('\n')?;
        }
        for (index, listener) in self.listeners.iter().enumerate() {
            let gap = if index == 0 { "" } else { "\n" };
            writeln!(f, "{gap}[[{LISTENER}]]")?;
            let keys = LISTENER_KEYS.iter().filter(|key| inapplicable_reason(listener, key.name).is_none());
            write_keys(f, &mut listener.clone(), keys)?;
        }
        Ok(())
    }
}

fn write_keys<T: 'static>(
    f: &mut fmt::Formatter<'_>,
    target: &mut T,
    keys: impl Iterator<Item = &'static Key<T>>,
) -> fmt::Result {
    for key in keys {
        if let Some(value) = (key.field)(target).to_toml() {
            writeln!(f, "{} = {value}", key.name)?;
        }
    }
    Ok(())
}

/// Generates docs/reference/configuration.md, which lists every key with its default, type and description.
#[must_use]
pub fn reference() -> String {
    let mut page = String::from(INTRODUCTION);
    for section in SECTIONS {
        heading(&mut page, &format!("[{}]", section.name), section.doc);
        table(&mut page, &mut Config::default(), section.keys);
    }
    heading(&mut page, &format!("[[{LISTENER}]]"), LISTENER_DOC);
    table(&mut page, &mut ListenerConfig::default(), LISTENER_KEYS);
    page
}

const INTRODUCTION: &str = "\
<!-- Generated from crates/config/src/keys/ and checked by a test. Do not edit this page. To regenerate it, run:
     ZWERM_BLESS=1 cargo test --workspace reference -->

# Configuration reference

This page lists every configuration key. For examples, see [Listeners and TLS](../guides/listeners-and-tls.md),
[Users and roles](../guides/users-and-roles.md) and
[Starting a cluster](../operations/running-a-cluster.md#starting-a-cluster).

A node reads each value from the first of these sources that sets it:

1. A flag of `zwerm serve` (`--set mqtt.max_inflight=64`, or one of the shorthand flags in `zwerm serve --help`).
2. An environment variable of the form `ZWERM_SECTION__KEY` (`ZWERM_MQTT__MAX_INFLIGHT=64`). One without the double
   underscore is ignored, with a warning if it resembles a key.
3. The TOML file given with `--config`.
4. The default.

An unknown key, a wrong type or a value out of range causes an error that names the key and where it was set.
`zwerm serve --check` validates the configuration and prints the effective values as TOML.

A code such as 0x89 is an MQTT 5 reason code. A note such as (3.x: 3) gives the CONNACK return code for MQTT 3.x.

Sizes are integers (bytes) or strings with a unit: `B`, `kB`, `MB`, `GB` (powers of 1000), `KiB`, `MiB`, `GiB`
(powers of 1024).
";

fn heading(page: &mut String, title: &str, doc: &str) {
    page.push_str(&format!("\n## `{title}`\n\n{doc}\n"));
}

fn table<T>(page: &mut String, defaults: &mut T, keys: &[Key<T>]) {
    page.push_str("\n| Key | Default | Type | Description |\n|---|---|---|---|\n");
    for key in keys {
        let field = (key.field)(defaults);
        let default = field.to_toml().map_or_else(|| "(none)".to_owned(), |value| format!("`{value}`"));
        page.push_str(&format!(
            "| `{}` | {default} | {} | {} |\n",
            key.name,
            field.accepts(key.limits),
            key.doc
        ));
    }
}
