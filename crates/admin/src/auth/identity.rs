//! An authenticated caller, and how it proved who it is.

use serde::{Deserialize, Serialize};
use zwerm_api_types::ApiRole;

use crate::SecretHash;

/// The name of a caller on the node's machine that needs no token.
pub(super) const LOCAL: &str = "local";
/// The name of a caller with the token in `http.token_file`.
pub(super) const TOKEN: &str = "token";
/// The name of a caller that was not authenticated.
pub(crate) const UNKNOWN: &str = "unknown";

/// A credential from which sessions can be started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Credential {
    /// The named token with this hash.
    NamedToken(SecretHash),
    /// The token with this hash in `http.token_file`.
    TokenFile(SecretHash),
    /// Being a program on the machine of a node without a token file.
    Local,
}

/// How a request proved its identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Proof {
    /// With the credential itself.
    Credential(Credential),
    /// With a session cookie.
    Session,
    /// With the ID token of a person. Like a cookie, it is added to every request of a browser.
    IdToken,
    /// By coming from a page of the dashboard on the node's machine, which has not logged in.
    LocalPage,
}

/// An authenticated caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) name: String,
    pub(crate) role: ApiRole,
    pub(crate) expires_ms: Option<u64>,
    pub(crate) proof: Proof,
}

impl Identity {
    /// Returns whether the caller is trusted only because of where its request comes from.
    pub(crate) fn is_local_program(&self) -> bool {
        self.proof == Proof::Credential(Credential::Local)
    }

    /// Returns the name for the audit log of requests.
    pub(crate) fn audit_name(&self) -> String {
        if self.proof == Proof::IdToken { person_name(&self.name) } else { self.name.clone() }
    }

    /// Describes the caller for the audit log of the access policy: `local`, `token from 10.0.0.7`,
    /// `token ci from 10.0.0.7` or `sso:anna@example.org from 10.0.0.7`.
    pub(crate) fn author(&self, address: std::net::IpAddr) -> String {
        match self.name.as_str() {
            name if self.proof == Proof::IdToken => format!("{} from {address}", person_name(name)),
            LOCAL if address.to_canonical().is_loopback() => LOCAL.to_owned(),
            LOCAL | TOKEN => format!("{} from {address}", self.name),
            name => format!("{TOKEN} {name} from {address}"),
        }
    }
}

/// Marks the name of a person, so that nobody can appear as `local` or as an API token, whose names have no colon.
pub(crate) fn person_name(name: &str) -> String {
    format!("sso:{name}")
}

pub(crate) fn role_name(role: ApiRole) -> &'static str {
    match role {
        ApiRole::Read => "read",
        ApiRole::Operate => "operate",
        ApiRole::Admin => "admin",
    }
}
