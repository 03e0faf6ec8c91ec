//! Changes to API tokens and dashboard sessions. A change returns only after all nodes that are up have applied it.
//!
//! `credentials.rs` in `state-machine` stores them. Start at [`change_credentials`].

use std::time::Duration;

use prost::Message as _;
use thiserror::Error;
use tokio::time::timeout;
use zwerm_state_machine::limits::MAX_API_TOKENS;
use zwerm_state_machine::records::control_command::Command;
use zwerm_state_machine::records::control_reply::Reply;
use zwerm_state_machine::records::set_credentials::Change;
use zwerm_state_machine::records::{ControlReply, Refusal, SetCredentials};

use crate::groups::control_request;
use crate::proposal_router::ProposalRouter;

/// The timeout for a change to a token. An election may have to end, and an unresponsive node be declared down.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(25);
/// The timeout for a change to a session. It is short, because operators wait for it when they log in during an outage.
const SESSION_TIMEOUT: Duration = Duration::from_secs(5);

/// Why an API token or a dashboard session was not changed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CredentialsError {
    /// Another token has the name.
    #[error("a token with this name already exists; choose another name, or remove that token first")]
    NameTaken,
    /// The token to revoke, or the one that starts the session, does not exist.
    #[error("the token does not exist, or has been revoked")]
    UnknownToken,
    /// The cluster has as many tokens as it allows.
    #[error(
        "the cluster already has {MAX_API_TOKENS} tokens, which is the limit; remove expired or unused ones"
    )]
    TooManyTokens,
    /// A name, hash or role is invalid.
    #[error("the control group rejected the name, hash or role of the credential as invalid")]
    Invalid,
    /// The control group did not respond, so the outcome is unknown.
    #[error(
        "the control group is not responding, so the outcome of the change is unknown; make sure that a majority of \
         the nodes is up, and check the result"
    )]
    Unavailable,
}

/// Changes an API token or a dashboard session, and returns once all nodes that are up have applied the change. `by`
/// identifies the requester in the audit log.
///
/// # Errors
/// See [`CredentialsError`].
///
/// # Cancel safety
/// Dropping the future leaves the outcome unknown.
pub async fn change_credentials(
    proposals: &ProposalRouter,
    change: Change,
    by: String,
) -> Result<(), CredentialsError> {
    let time_limit = match change {
        Change::AddToken(_) | Change::RemoveToken(_) => TOKEN_TIMEOUT,
        Change::AddSession(_) | Change::RemoveSession(_) => SESSION_TIMEOUT,
    };
    let set = SetCredentials { change: Some(change), id: rand::random(), by };
    // Boxed so that callers' futures do not nest the whole proposal future.
    let proposed = timeout(time_limit, Box::pin(propose(proposals, set))).await;
    proposed.unwrap_or(Err(CredentialsError::Unavailable))
}

async fn propose(proposals: &ProposalRouter, set: SetCredentials) -> Result<(), CredentialsError> {
    let reply = proposals.propose(control_request(Command::SetCredentials(set), true)).await;
    match ControlReply::decode(reply).ok().and_then(|reply| reply.reply) {
        Some(Reply::Applied(_)) => Ok(()),
        Some(Reply::Ignored(ignored)) => Err(match ignored.reason() {
            Refusal::NameTaken => CredentialsError::NameTaken,
            Refusal::UnknownToken => CredentialsError::UnknownToken,
            Refusal::Limit => CredentialsError::TooManyTokens,
            Refusal::Invalid => CredentialsError::Invalid,
            _ => CredentialsError::Unavailable,
        }),
        None => Err(CredentialsError::Unavailable),
    }
}
