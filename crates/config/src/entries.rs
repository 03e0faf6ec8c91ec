//! The headers or fields of an HTTP request, which are printed without their secrets. Start at [`Entries`].

use crate::OneOrMore;
use crate::value::{Limits, Setting, Value};

const REDACTED: &str = "<redacted>";
/// An entry whose name contains one of these is taken to have a secret value.
const SECRET_NAMES: [&str; 7] = ["auth", "cookie", "key", "pass", "secret", "signature", "token"];

/// A list of `Name: template` or `field=template`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Entries(pub Vec<String>);

impl Setting for Entries {
    fn assign(&mut self, value: &Value, limits: Limits) -> Result<(), String> {
        let mut entries = OneOrMore::default();
        match value {
            Value::List(items) if items.is_empty() => {}
            Value::Untyped(text) if text.is_empty() || text == "[]" => {}
            // The original error would quote the value.
            _ => entries.assign(value, limits).map_err(|_| format!("expected {}", self.accepts(limits)))?,
        }
        if entries.0.iter().any(|entry| entry.ends_with(REDACTED)) {
            return Err(format!("replace {REDACTED} with the secret that `zwerm serve --check` omitted"));
        }
        self.0 = entries.0;
        Ok(())
    }

    fn to_toml(&self) -> Option<toml::Value> {
        Some(self.0.iter().map(|entry| redacted(entry)).collect::<Vec<_>>().into())
    }

    fn accepts(&self, _: Limits) -> String {
        "a list of strings; in the environment, write it as `[\"a\", \"b\"]`".into()
    }
}

fn redacted(entry: &str) -> String {
    let name = entry.split_inclusive([':', '=']).next().unwrap_or_default();
    let is_secret = SECRET_NAMES.iter().any(|part| name.to_ascii_lowercase().contains(part));
    if is_secret && !entry.contains("${") { format!("{name}{REDACTED}") } else { entry.to_owned() }
}
