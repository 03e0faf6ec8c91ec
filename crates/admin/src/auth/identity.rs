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

    /// Describes the caller for the audit log of the access policy: `local`, `token from 10.0.0.7` or
    /// `token ci from 10.0.0.7`.
    pub(crate) fn author(&self, address: std::net::IpAddr) -> String {
        match self.name.as_str() {
            LOCAL if address.to_canonical().is_loopback() => LOCAL.to_owned(),
            LOCAL | TOKEN => format!("{} from {address}", self.name),
            name => format!("{TOKEN} {name} from {address}"),
        }
    }
}

pub(crate) fn role_name(role: ApiRole) -> &'static str {
    match role {
        ApiRole::Read => "read",
        ApiRole::Operate => "operate",
        ApiRole::Admin => "admin",
    }
}
