//! Verification of JSON Web Tokens (RFC 7519) from an external issuer, which carry a client's identity and permissions.
//!
//! Signatures are verified directly with `ring`, which TLS already requires. A JWT library would add a second
//! cryptography stack, and most vulnerabilities in such libraries came from options that do not exist here. To prevent
//! algorithm confusion, the key type restricts the algorithms, never the token alone, and public keys and secrets come
//! from separate sources. Start at [`JwtValidation::check`].

mod algorithm;
mod claims;
mod keys;
#[cfg(test)]
mod tests;
mod validation;

pub use claims::Claims;
pub use keys::{Keys, KeysError, MAX_KEYS, MIN_SECRET};
pub use validation::{
    Audience, JwtValidation, LEEWAY, Login, MAX_TOKEN, TokenError, is_token, unverified_claims,
    unverified_issuer,
};
