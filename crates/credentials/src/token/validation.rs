//! Validates a JWT and extracts the client's identity and permissions.
//!
//! The caller supplies the current time and the keys. Start at [`JwtValidation::check`].

use std::collections::HashSet;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde_json::{Map, Value};
use thiserror::Error;

use super::algorithm::Algorithm;
use super::claims::Claims;
use super::keys::{Key, Keys};

/// The maximum length of a token in bytes.
pub const MAX_TOKEN: usize = 16 * 1024;
/// The allowed clock skew between the issuer and this node.
pub const LEEWAY: Duration = Duration::from_secs(30);
/// The maximum length of a user name in bytes.
const MAX_NAME: usize = 1024;

/// The reason a token was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum TokenError {
    /// More than [`MAX_TOKEN`] bytes.
    #[error("JWT is longer than {MAX_TOKEN} bytes")]
    TooLong,
    /// The token has an invalid structure or encoding.
    #[error("malformed JWT")]
    Malformed,
    /// The algorithm is `none` or unsupported, or the header has a `crit` parameter.
    #[error(
        "unsupported JWT algorithm; supported: RS*, PS*, ES256, ES384, EdDSA, and HS* with auth.jwt.secret_file"
    )]
    Algorithm,
    /// No key matches the token's `kid` and algorithm. Refreshing the keys may help.
    #[error("no known key matches the key ID and algorithm of the JWT")]
    UnknownKey,
    /// It was modified, or signed with another key. Newer keys may verify it.
    #[error("invalid JWT signature")]
    Signature,
    /// The `exp` claim is missing or invalid.
    #[error("JWT expiry (exp) is missing or invalid")]
    MissingExpiry,
    /// The `exp` claim is in the past.
    #[error("JWT has expired")]
    Expired,
    /// The `nbf` claim is in the future.
    #[error("JWT is not valid yet (nbf)")]
    NotYetValid,
    /// The claim is missing, or has none of the accepted values.
    #[error(
        "JWT audience (aud, or the claim in auth.jwt.audience_claim) is missing or not in auth.jwt.audience"
    )]
    Audience,
    /// The `iss` claim is missing or not accepted.
    #[error("JWT issuer (iss) is missing or not in auth.jwt.issuer")]
    Issuer,
    /// The user name claim is missing or invalid.
    #[error("the JWT claim named by auth.jwt.user is missing or not a valid user name")]
    User,
}

/// The validation settings for tokens, and the names of the claims to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JwtValidation {
    /// The services that a token may be issued for.
    pub audience: Audience,
    /// The accepted values of `iss`. If there are none, the claim is not checked.
    pub issuers: Vec<String>,
    /// The claim with the user name.
    pub user: String,
    /// The claim with the roles, or `None` to ignore roles in tokens.
    pub roles: Option<String>,
    /// Only roles with this prefix are used, and the prefix is removed.
    pub role_prefix: String,
    /// The claim with ACL rules, or `None` to ignore rules in tokens.
    pub rules: Option<String>,
}

/// How the audience of a token is checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Audience {
    /// It is not checked, and may be missing.
    Any,
    /// The claim, a string or a list of strings, must have one of the values.
    OneOf {
        /// The name of the claim, usually `aud`.
        claim: String,
        /// The accepted values.
        values: Vec<String>,
    },
}

impl Audience {
    fn accepts(&self, claims: &Claims) -> bool {
        let Self::OneOf { claim, values } = self else { return true };
        let is_accepted = |found: &Value| values.iter().any(|value| found.as_str() == Some(value));
        match claims.get(claim) {
            Some(Value::Array(all)) => all.iter().any(is_accepted),
            single => single.is_some_and(is_accepted),
        }
    }
}

/// The identity and permissions from a valid token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    /// The user name.
    pub user: String,
    /// The role names, without duplicates.
    pub roles: Vec<String>,
    /// The unparsed value of the rules claim.
    pub rules: Option<Value>,
    /// The names and values that rules can use as placeholders.
    pub attributes: Vec<(String, String)>,
    /// When the login expires, in seconds since the Unix epoch: `exp` plus [`LEEWAY`].
    pub until_s: u64,
    /// The fingerprint of the key that verified the token, for [`Keys::contains`].
    pub key: String,
}

/// The fields read from the JOSE header (RFC 7515 section 4.1).
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Critical extensions. None is supported, so a token that has this field is rejected.
    crit: Option<Value>,
}

/// Returns whether a password looks like a JWT: three parts, of which the first is a valid header.
#[must_use]
pub fn is_token(password: &[u8]) -> bool {
    parts(password).is_some_and(|[header, ..]| json::<Header>(header).is_some())
}

/// Returns `iss` without verifying the token. Use it only to choose the keys for [`JwtValidation::check`].
#[must_use]
pub fn unverified_issuer(token: &[u8]) -> Option<String> {
    Some(unverified_claims(token)?.get("iss")?.as_str()?.to_owned())
}

/// Returns the claims without verifying the token. They count only if [`JwtValidation::check`] accepts it.
#[must_use]
pub fn unverified_claims(token: &[u8]) -> Option<Value> {
    let [_, body, _] = parts(token).filter(|_| token.len() <= MAX_TOKEN)?;
    json(body)
}

fn parts(token: &[u8]) -> Option<[&[u8]; 3]> {
    let mut parts = token.split(|byte| *byte == b'.');
    let three = [parts.next()?, parts.next()?, parts.next()?];
    parts.next().is_none().then_some(three)
}

fn json<T: for<'de> Deserialize<'de>>(part: &[u8]) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

impl JwtValidation {
    /// Verifies a token's signature against `keys` and its claims at `now_s`, in seconds since the Unix epoch.
    ///
    /// # Errors
    /// Returns a [`TokenError`] if the token is not valid.
    pub fn check(&self, token: &[u8], keys: &Keys, now_s: u64) -> Result<Login, TokenError> {
        if token.len() > MAX_TOKEN {
            return Err(TokenError::TooLong);
        }
        let [header, body, signature] = parts(token).ok_or(TokenError::Malformed)?;
        let signed = token.get(..header.len() + 1 + body.len()).ok_or(TokenError::Malformed)?;
        let key = verify(header, signed, signature, keys)?;
        let claims = Claims(json::<Map<String, Value>>(body).ok_or(TokenError::Malformed)?);
        let until_s = self.valid_until(&claims, now_s)?;
        let user = claims.get(&self.user).and_then(Value::as_str).filter(|name| is_name(name));
        Ok(Login {
            user: user.ok_or(TokenError::User)?.to_owned(),
            roles: self.roles(&claims),
            rules: self.rules.as_deref().and_then(|name| claims.get(name)).cloned(),
            attributes: claims.attributes(),
            until_s,
            key: key.fingerprint.clone(),
        })
    }

    fn valid_until(&self, claims: &Claims, now_s: u64) -> Result<u64, TokenError> {
        let leeway = LEEWAY.as_secs();
        let until_s = seconds(claims.0.get("exp")).ok_or(TokenError::MissingExpiry)?.saturating_add(leeway);
        if until_s <= now_s {
            return Err(TokenError::Expired);
        }
        let from_s = match claims.0.get("nbf") {
            None => 0,
            from => seconds(from).ok_or(TokenError::Malformed)?,
        };
        if from_s > now_s.saturating_add(leeway) {
            return Err(TokenError::NotYetValid);
        }
        if !self.audience.accepts(claims) {
            return Err(TokenError::Audience);
        }
        if !self.accepts_issuer(claims.0.get("iss").and_then(Value::as_str)) {
            return Err(TokenError::Issuer);
        }
        Ok(until_s)
    }

    /// Whether a token with this `iss` claim is accepted.
    #[must_use]
    pub fn accepts_issuer(&self, issuer: Option<&str>) -> bool {
        self.issuers.is_empty() || self.issuers.iter().any(|accepted| Some(accepted.as_str()) == issuer)
    }

    fn roles(&self, claims: &Claims) -> Vec<String> {
        let listed = self.roles.as_deref().map(|name| claims.strings(name)).unwrap_or_default();
        let unprefixed = listed.into_iter().filter_map(|role| role.strip_prefix(self.role_prefix.as_str()));
        let mut seen = HashSet::new();
        unprefixed.filter(|role| !role.is_empty() && seen.insert(*role)).map(str::to_owned).collect()
    }
}

/// Returns the key that made the signature.
fn verify<'a>(header: &[u8], signed: &[u8], signature: &[u8], keys: &'a Keys) -> Result<&'a Key, TokenError> {
    let Header { alg, kid, crit } = json(header).ok_or(TokenError::Malformed)?;
    let algorithm = Algorithm::from_name(&alg).filter(|_| crit.is_none()).ok_or(TokenError::Algorithm)?;
    let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| TokenError::Malformed)?;
    let mut candidates = keys.candidates(kid.as_deref(), algorithm).peekable();
    if candidates.peek().is_none() {
        return Err(TokenError::UnknownKey);
    }
    candidates.find(|key| key.material.verify(algorithm, signed, &signature)).ok_or(TokenError::Signature)
}

/// Parses a NumericDate (RFC 7519 section 2), discarding any fraction.
fn seconds(value: Option<&Value>) -> Option<u64> {
    let value = value?;
    value.as_u64().or_else(|| {
        let number = value.as_f64().filter(|number| *number >= 0.0)?;
        Duration::try_from_secs_f64(number).ok().map(|since| since.as_secs())
    })
}

fn is_name(text: &str) -> bool {
    (1..=MAX_NAME).contains(&text.len()) && !text.contains(char::is_control)
}
