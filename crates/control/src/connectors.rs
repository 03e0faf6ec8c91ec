//! Changes to connectors. `connectors.rs` in `state-machine` stores them. Start at [`change_connector`].

use prost::Message as _;
use thiserror::Error;
use zwerm_state_machine::records::control_command::Command;
use zwerm_state_machine::records::control_reply::Reply;
use zwerm_state_machine::records::set_connector::Change;
use zwerm_state_machine::records::{ControlReply, Refusal, SetConnector};

use crate::groups::control_request;
use crate::proposal_router::ProposalRouter;

/// Why a change to a connector was not applied.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConnectorRefusal {
    /// The state machine rejected it.
    #[error("the control group rejected the change ({0:?})")]
    Refused(Refusal),
}

/// Changes a connector, and returns once all nodes that are up have applied the change. `by` identifies the requester in
/// the audit log. It retries for as long as the control group has no quorum.
///
/// # Errors
/// See [`ConnectorRefusal`].
///
/// # Cancel safety
/// Dropping the future leaves the outcome unknown.
pub async fn change_connector(
    proposals: &ProposalRouter,
    name: &str,
    change: Change,
    by: &str,
) -> Result<(), ConnectorRefusal> {
    let set =
        SetConnector { name: name.to_owned(), change: Some(change), id: rand::random(), by: by.to_owned() };
    // Boxed so that callers' futures do not nest the whole proposal future.
    let reply = Box::pin(proposals.propose(control_request(Command::SetConnector(set), true))).await;
    match ControlReply::decode(reply).ok().and_then(|reply| reply.reply) {
        Some(Reply::Applied(_)) => Ok(()),
        Some(Reply::Ignored(ignored)) => Err(ConnectorRefusal::Refused(ignored.reason())),
        None => Err(ConnectorRefusal::Refused(Refusal::Unspecified)),
    }
}
