//! Single sign-on: a proxy signs a person in, and passes the provider's ID token on with every request.
//!
//! The node trusts only the token's signature, never the proxy, and stores nothing. Start at [`SingleSignOn::identify`].

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use futures::future::BoxFuture;
use zwerm_api_types::ApiRole;

use super::denied::Denied;
use super::identity::{Identity, Proof};

/// The length at which the name of a person is cut. With it, the whole audit log fits in one reply between nodes.
const MAX_NAME_BYTES: usize = 100;

/// Verifies ID tokens.
pub trait IdTokens: Debug + Send + Sync {
    /// Returns the holder of a token that is valid at the Unix time `now_ms`.
    fn verify<'a>(&'a self, token: &'a [u8], now_ms: u64) -> BoxFuture<'a, Result<Person, IdTokenError>>;
}

/// The holder of a valid ID token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Person {
    /// The name, which the person may have chosen.
    pub name: String,
    /// The groups at the identity provider.
    pub groups: Vec<String>,
    /// When the token is no longer accepted.
    pub expires_ms: u64,
}

/// The reason an ID token is not accepted. Its text never quotes the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdTokenError {
    /// The person needs another token.
    #[error("{0}")]
    Invalid(String),
    /// The token cannot be verified now. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
}

/// The configuration of single sign-on.
#[derive(Debug, Clone)]
pub struct SingleSignOn {
    /// The verifier of the tokens.
    pub tokens: Arc<dyn IdTokens>,
    /// The role of each group that has one.
    pub roles: BTreeMap<String, ApiRole>,
    /// The page that ends a browser's session with the proxy.
    pub logout_url: String,
}

impl SingleSignOn {
    /// Returns the holder of an ID token, with the highest role among its groups.
    pub(super) async fn identify(&self, token: &[u8], now_ms: u64) -> Result<Identity, Denied> {
        let Person { name, groups, expires_ms } =
            self.tokens.verify(token, now_ms).await.map_err(Denied::IdToken)?;
        let name = safe_name(&name);
        match groups.iter().filter_map(|group| self.roles.get(group)).max() {
            Some(&role) => Ok(Identity { name, role, expires_ms: Some(expires_ms), proof: Proof::IdToken }),
            None if groups.is_empty() => Err(Denied::NoGroups { name }),
            None => Err(Denied::NoRole { name }),
        }
    }
}

/// Cuts a name, and replaces what could hide or reorder text in a log, or would need escaping there.
fn safe_name(name: &str) -> String {
    let mut safe = String::new();
    for character in name.chars() {
        if safe.len() >= MAX_NAME_BYTES {
            safe.push('…');
            break;
        }
        let is_plain = character.is_alphanumeric() || matches!(character, ' '..='~');
        let is_safe = is_plain && !matches!(character, '"' | '\\');
        safe.push(if is_safe { character } else { char::REPLACEMENT_CHARACTER });
    }
    safe
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_cut_and_keeps_only_visible_characters() {
        assert_eq!(safe_name("Zoë O'Neill <zoe+1@例え.jp>"), "Zoë O'Neill <zoe+1@例え.jp>");
        assert_eq!(
            safe_name("a\n\u{1b}\u{202e}\u{200b}\u{2028}\"\\b"),
            format!("a{}b", "\u{fffd}".repeat(7))
        );
        assert_eq!(safe_name(&"é".repeat(500)), format!("{}…", "é".repeat(MAX_NAME_BYTES / 2)));
    }
}
