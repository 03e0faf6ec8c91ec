//! Lookup of JWT claims by name. Start at [`Claims::get`].

use serde_json::{Map, Value};

/// The claim, named as in EMQX, whose members are also available as `%{attr.NAME}`.
const ATTRIBUTES: &str = "client_attrs";
/// Claims that differ in every token, and are therefore not exposed to rules.
const PER_TOKEN_CLAIMS: [&str; 5] = ["jti", "nonce", "sid", "at_hash", "session_state"];

/// The claims of a token.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Claims(pub(super) Map<String, Value>);

impl Claims {
    /// Returns the claim `name`. Dots select nested members, as in `realm_access.roles`, unless a claim has exactly
    /// that name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Value> {
        find(&self.0, name)
    }

    /// Returns the strings of an array claim, or the whitespace-separated words of a string claim such as `scope`.
    pub(super) fn strings(&self, name: &str) -> Vec<&str> {
        match self.get(name) {
            Some(Value::Array(list)) => list.iter().filter_map(Value::as_str).collect(),
            Some(Value::String(words)) => words.split_whitespace().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the string and integer claims as name and value pairs, starting with the members of `client_attrs`.
    pub(super) fn attributes(&self) -> Vec<(String, String)> {
        let own = self.0.iter().filter(|(name, _)| !PER_TOKEN_CLAIMS.contains(&name.as_str()));
        let inner = self.0.get(ATTRIBUTES).and_then(Value::as_object);
        let all = inner.into_iter().flatten().chain(own);
        all.filter_map(|(name, value)| Some((name.clone(), text(value)?))).collect()
    }
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) if !number.is_f64() => Some(number.to_string()),
        _ => None,
    }
}

fn find<'a>(claims: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    let inner = || {
        name.match_indices('.').find_map(|(at, _)| {
            let object = name.get(..at)?;
            let rest = name.get(at + 1..)?;
            find(claims.get(object)?.as_object()?, rest)
        })
    };
    claims.get(name).or_else(inner)
}
