//! Verifies the OpenID Connect ID tokens with which people use the admin API. Start at [`IdTokenVerifier::verify`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use thiserror::Error;
use zwerm_credentials::token::{Audience, JwtValidation, Login, MAX_TOKEN, TokenError, unverified_claims};

use super::{KeySource, Provider, TokenCheck, TokenDenial};
use crate::authentication::Denial;
use crate::wait_queue::WaitQueue;

/// The number of signatures that are verified at a time. Anyone who reaches the port can cause that work.
const MAX_CHECKS: usize = 2;
/// The number of requests that wait for a check: one for each connection of the HTTP server.
const MAX_WAITING: usize = 256;
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// What an ID token must contain.
#[derive(Debug, Clone)]
pub struct IdTokenSettings {
    /// The value of `iss`.
    pub issuer: String,
    /// The accepted values of `aud`.
    pub audiences: Vec<String>,
    /// The claim with the name of the person.
    pub user: String,
    /// The claim with the groups.
    pub groups: String,
    /// The audience of MQTT clients, if they may have tokens from the same issuer. A token that has it too is rejected.
    pub client_audience: Option<Audience>,
}

/// What a valid ID token says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdTokenClaims {
    /// The name of the person.
    pub user: String,
    /// The groups of the person.
    pub groups: Vec<String>,
    /// When the token is no longer accepted, as a Unix time in seconds.
    pub until_s: u64,
}

/// The reason why an ID token was not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum IdTokenDenial {
    /// The token is invalid.
    #[error("{}", describe(*.0))]
    Invalid(TokenError),
    /// The token is also valid as the password of an MQTT client.
    #[error("the token is meant for an MQTT client, because it also has an audience from auth.jwt.audience")]
    OfClient,
    /// The token names this audience too, but another application has obtained it.
    #[error(
        "the token was issued to another application: its azp, or without one each aud, must be in http.sso.audience"
    )]
    OfOtherParty,
    /// No known key verifies the token, and newer keys are unavailable. A retry may succeed.
    #[error("failed to fetch the signing keys; see the server log for http.sso.keys")]
    NoKeys,
    /// Too many tokens wait to be verified. A retry may succeed.
    #[error("too many ID tokens are waiting to be verified")]
    Busy,
}

/// Describes an error in terms of `[http.sso]`. Its own message names the keys of `[auth.jwt]`.
fn describe(error: TokenError) -> String {
    match error {
        TokenError::TooLong => {
            format!("the ID token is longer than {MAX_TOKEN} bytes; let the provider put fewer groups in it")
        }
        TokenError::Malformed => "the bearer token is neither a valid API token nor an ID token".into(),
        TokenError::Algorithm => "the ID token is unsigned, or its algorithm is unsupported".into(),
        TokenError::UnknownKey | TokenError::Signature => {
            "no key from http.sso.keys verifies the signature of the ID token".into()
        }
        TokenError::MissingExpiry => "the ID token has no valid expiry (exp)".into(),
        TokenError::Expired => "the ID token has expired".into(),
        TokenError::NotYetValid => "the ID token is not valid yet (nbf)".into(),
        TokenError::Audience => "the audience (aud) of the ID token is not in http.sso.audience".into(),
        TokenError::Issuer => "the issuer (iss) of the ID token is not http.sso.issuer".into(),
        TokenError::User => "the ID token has no valid name in the claim that http.sso.user selects".into(),
    }
}

/// Verifies the ID tokens of one provider.
#[derive(Debug)]
pub struct IdTokenVerifier {
    people: Provider,
    audiences: Vec<String>,
    /// The same provider with the audience of MQTT clients.
    clients: Option<Provider>,
    queue: WaitQueue,
}

impl IdTokenVerifier {
    /// Creates a verifier. The caller keeps `keys` up to date.
    #[must_use]
    pub fn new(settings: IdTokenSettings, keys: &KeySource) -> Self {
        let IdTokenSettings { issuer, audiences, user, groups, client_audience } = settings;
        let provider = |audience| {
            let validation = JwtValidation {
                audience,
                issuers: vec![issuer.clone()],
                user: user.clone(),
                roles: None,
                role_prefix: String::new(),
                // This returns the claim unparsed. `roles` would split the single group "former admins" into two.
                rules: Some(groups.clone()),
            };
            Provider { validation: Arc::new(validation), keys: keys.clone() }
        };
        Self {
            audiences: audiences.clone(),
            people: provider(Audience::OneOf { claim: "aud".into(), values: audiences }),
            clients: client_audience.map(provider),
            queue: WaitQueue::new(MAX_CHECKS, MAX_WAITING, WAIT_TIMEOUT),
        }
    }

    /// Verifies a token at the Unix time `now_s`.
    ///
    /// # Errors
    /// See [`IdTokenDenial`].
    pub async fn verify(&self, token: &[u8], now_s: u64) -> Result<IdTokenClaims, IdTokenDenial> {
        let token = Bytes::copy_from_slice(token);
        let Login { user, rules, until_s, .. } = self.check(&self.people, token.clone(), now_s).await?;
        if let Some(clients) = &self.clients {
            match self.check(clients, token.clone(), now_s).await {
                Err(IdTokenDenial::Invalid(TokenError::Audience)) => {}
                Err(denial) => return Err(denial),
                Ok(_) => return Err(IdTokenDenial::OfClient),
            }
        }
        if !unverified_claims(&token).is_some_and(|claims| self.is_own(&claims)) {
            return Err(IdTokenDenial::OfOtherParty);
        }
        let groups = match rules {
            Some(Value::Array(groups)) => groups,
            single => single.into_iter().collect(),
        };
        let groups = groups.iter().filter_map(Value::as_str).map(str::to_owned).collect();
        Ok(IdTokenClaims { user, groups, until_s })
    }

    /// Returns whether the proxy is the party to which a token was issued (OpenID Connect Core, section 3.1.3.7).
    fn is_own(&self, claims: &Value) -> bool {
        let is_accepted = |party: &Value| self.audiences.iter().any(|audience| party == audience);
        match claims.get("azp").unwrap_or(&claims["aud"]) {
            Value::Array(parties) => parties.iter().all(is_accepted),
            party => is_accepted(party),
        }
    }

    async fn check(&self, provider: &Provider, token: Bytes, now_s: u64) -> Result<Login, IdTokenDenial> {
        let check = TokenCheck { token, now_s: &|| now_s, queue: &self.queue, has_left: &mut || false };
        provider.verify(check).await.map_err(|denial| match denial {
            Denial::Token(TokenDenial::Token(error)) => IdTokenDenial::Invalid(error),
            Denial::Token(TokenDenial::NoKeys) => IdTokenDenial::NoKeys,
            _ => IdTokenDenial::Busy,
        })
    }
}
