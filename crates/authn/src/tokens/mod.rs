//! JWT authentication, for clients that send a token as their password.
//!
//! `zwerm_credentials` verifies tokens. This module manages the keys and converts the ACL claim. Start at [`Tokens::login`].

mod current;
mod fetched;
mod file;
mod id_tokens;
mod rules;
mod withdrawal;

use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;
use zwerm_broker::Grant;
use zwerm_credentials::token::{JwtValidation, Login, TokenError, unverified_issuer};

use self::current::CurrentKeys;
pub use self::fetched::FetchedKeys;
pub use self::file::{KeyFile, KeyFileError};
pub use self::id_tokens::{IdTokenClaims, IdTokenDenial, IdTokenSettings, IdTokenVerifier};
pub(crate) use self::rules::{parse_entry, read as rules_of};
pub use self::withdrawal::disconnect_on_withdrawal;
use crate::authentication::Denial;
use crate::password_checker::HasLeft;
use crate::wait_queue::WaitQueue;

/// The identity providers whose tokens are accepted.
#[derive(Debug)]
pub struct Tokens {
    /// Never empty.
    providers: Vec<Provider>,
}

/// An identity provider: the claims that its tokens must have, and the keys that sign them.
#[derive(Debug)]
struct Provider {
    validation: Arc<JwtValidation>,
    keys: KeySource,
}

/// The source of the keys that verify tokens.
#[derive(Debug, Clone)]
pub enum KeySource {
    /// A file, which the gateway watches.
    File(Arc<KeyFile>),
    /// A URL. The caller must run [`FetchedKeys::run`] to download the keys.
    Fetched(Arc<FetchedKeys>),
}

impl KeySource {
    fn current(&self) -> &CurrentKeys {
        match self {
            Self::File(file) => file.current(),
            Self::Fetched(keys) => keys.current(),
        }
    }
}

/// The reason why a token was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum TokenDenial {
    /// The token is invalid.
    #[error("{0}")]
    Token(TokenError),
    /// Its ACL claim is invalid.
    #[error(
        "invalid ACL claim (auth.jwt.rules): expected a list of rules, or an object with pub, sub and all"
    )]
    Rules,
    /// No keys have been fetched yet, or refreshing them failed.
    #[error("failed to fetch the signing keys; see the log for auth.jwt.keys")]
    NoKeys,
}

/// The result of a successful token login.
#[derive(Debug)]
pub(crate) struct TokenLogin {
    pub(crate) user: String,
    pub(crate) grant: Box<Grant>,
    /// The expiry, as a Unix time in seconds.
    pub(crate) until_s: u64,
}

impl Tokens {
    /// Accepts the tokens of one provider.
    #[must_use]
    pub fn new(validation: JwtValidation, keys: KeySource) -> Self {
        Self { providers: vec![Provider { validation: Arc::new(validation), keys }] }
    }

    /// Adds a provider. A token is verified only by the first provider that accepts its issuer.
    #[must_use]
    pub fn with_provider(mut self, validation: JwtValidation, keys: KeySource) -> Self {
        self.providers.push(Provider { validation: Arc::new(validation), keys });
        self
    }

    /// Returns the key source of each provider.
    pub fn key_sources(&self) -> impl Iterator<Item = &KeySource> {
        self.providers.iter().map(|provider| &provider.keys)
    }

    /// Verifies a token, and returns what it grants.
    pub(crate) async fn login(&self, check: TokenCheck<'_>) -> Result<TokenLogin, Denial> {
        let provider = self.provider_of(&check.token).ok_or(invalid(TokenError::Issuer))?;
        let Login { user, roles, rules, attributes, until_s, key } = provider.verify(check).await?;
        let rules = rules.map_or(Some(Vec::new()), |claim| rules::read(&claim));
        let rules = rules.ok_or(Denial::Token(TokenDenial::Rules))?;
        let mut grant = Box::new(Grant { rules, roles, attributes });
        withdrawal::record_key(&mut grant, key);
        Ok(TokenLogin { user, grant, until_s })
    }

    fn provider_of(&self, token: &[u8]) -> Option<&Provider> {
        if let [only] = self.providers.as_slice() {
            return Some(only);
        }
        let issuer = unverified_issuer(token);
        self.providers.iter().find(|provider| provider.validation.accepts_issuer(issuer.as_deref()))
    }
}

impl Provider {
    /// Waits for newer keys if none of the current ones verifies the token. A wrong signature counts too, because a token of a new
    /// key may have no `kid`, or the `kid` of the key that it replaces.
    async fn verify(&self, mut check: TokenCheck<'_>) -> Result<Login, Denial> {
        let known = self.keys.current().get();
        let result = match (check.run(self).await?, &self.keys) {
            (Err(TokenError::UnknownKey | TokenError::Signature), KeySource::Fetched(keys)) => {
                // A download may have finished during the check.
                if Arc::ptr_eq(&known, &keys.current().get()) {
                    keys.refresh().await.ok_or(Denial::Token(TokenDenial::NoKeys))?;
                }
                check.run(self).await?
            }
            (result, _) => result,
        };
        result.map_err(invalid)
    }
}

/// A token that waits to be verified.
pub(crate) struct TokenCheck<'a> {
    pub(crate) token: Bytes,
    /// Returns the Unix time in seconds.
    pub(crate) now_s: &'a (dyn Fn() -> u64 + Sync),
    pub(crate) queue: &'a WaitQueue,
    pub(crate) has_left: HasLeft<'a>,
}

impl TokenCheck<'_> {
    /// Verifies it on another thread, because a storm of signatures on the runtime's workers would cost the node its lease.
    async fn run(&mut self, provider: &Provider) -> Result<Result<Login, TokenError>, Denial> {
        let permit = self.queue.acquire().await.ok_or(Denial::Busy)?;
        if (self.has_left)() {
            return Err(Denial::Abandoned);
        }
        let (validation, keys) = (Arc::clone(&provider.validation), provider.keys.current().get());
        let (token, now_s) = (self.token.clone(), (self.now_s)());
        let check = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            validation.check(&token, &keys, now_s)
        });
        check.await.map_err(|_| Denial::BadCredentials)
    }
}

fn invalid(error: TokenError) -> Denial {
    Denial::Token(TokenDenial::Token(error))
}
