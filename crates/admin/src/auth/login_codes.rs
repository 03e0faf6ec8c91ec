//! One-time codes with which a browser logs in. Start at [`LoginCodes`].
//!
//! Only the node that issued a code stores it, so it is used once even without a quorum. A code begins with the ID of that
//! node, which tells any other node whom to ask.

use std::sync::Arc;

use zwerm_api_types::{LoginCode, NodeId};

use super::grants::{Grant, Grants};
use super::secret::new_secret;
use super::{Credential, Denied, Identity, Proof, hash};
use crate::SecretHash;

/// How long a code is valid. People read the rest of the output before they follow the link.
const LIFETIME_MS: u64 = 5 * 60 * 1000;

/// The length of a node ID as text.
const ISSUER_DIGITS: usize = 16;

/// The unused codes that this node has issued. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct LoginCodes(Arc<Grants>);

impl LoginCodes {
    /// Issues a code that stands in for the caller's credential.
    pub(crate) fn issue(&self, issuer: NodeId, caller: &Identity, now_ms: u64) -> Result<LoginCode, Denied> {
        // A session could otherwise renew itself forever.
        let Proof::Credential(credential) = caller.proof else { return Err(Denied::CodeForSession) };
        let code = format!("{issuer}{}", new_secret());
        let expires_ms = (now_ms + LIFETIME_MS).min(caller.expires_ms.unwrap_or(u64::MAX));
        self.0.insert(Grant { hash: hash(code.as_bytes()), credential, expires_ms }, now_ms);
        Ok(LoginCode { code, role: caller.role, expires_ms })
    }

    /// Returns the node that a code names as its issuer.
    pub(crate) fn issuer(code: &str) -> Option<NodeId> {
        u64::from_str_radix(code.get(..ISSUER_DIGITS)?, 16).ok().map(NodeId)
    }

    /// Uses up the code with this hash, and returns its credential unless the code has expired.
    #[must_use]
    pub fn take(&self, hash: &SecretHash, now_ms: u64) -> Option<Credential> {
        self.0.take(hash, now_ms).map(|grant| grant.credential)
    }
}
