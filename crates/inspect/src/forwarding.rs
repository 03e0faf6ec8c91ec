//! Forwards the requests that only one node can serve, because a load balancer may send them to any other.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use zwerm_admin::{ControlError, Credential, NodeOperation, SecretHash};
use zwerm_api_types::{MissingReason, NodeId};

use crate::local::Local;
use crate::query::{Query, ask, find_member};

/// Longer than an operation waits for the control group, so that its own error arrives.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(20);

/// Asks a node to perform an operation on itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Operate {
    /// The node that is meant. Another one may have taken over its address.
    node: NodeId,
    operation: NodeOperation,
}

impl Query for Operate {
    const NAME: &'static str = "operate";
    type Reply = Result<Value, ControlError>;

    fn timeout(&self) -> Duration {
        OPERATION_TIMEOUT
    }

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        if self.node.0 != local.cluster.own.id {
            let reason = format!(
                "{} responds at the address of node {}, so nothing was changed",
                local.name(),
                self.node
            );
            return Err(ControlError::Unavailable(reason));
        }
        self.operation.perform(local.control.as_ref()).await
    }
}

/// Performs an operation on the node with this name or ID.
pub(crate) async fn operate(
    local: &Arc<Local>,
    node: String,
    operation: NodeOperation,
) -> Result<Value, ControlError> {
    let node = find_member(local, &node)?.id;
    ask(local, node, Operate { node, operation }).await.map_err(|missing| {
        let name = missing.name;
        ControlError::Unavailable(if missing.reason == MissingReason::Down {
            format!("{name} is down; start it, or remove it with `zwerm ctl node remove`")
        } else {
            format!("{name} did not respond, so the outcome is unknown; check `zwerm status`, and retry")
        })
    })?
}

/// Asks the node that issued a login code to use it up.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TakeLoginCode {
    hash: SecretHash,
}

impl Query for TakeLoginCode {
    const NAME: &'static str = "take_login_code";
    type Reply = Option<Credential>;

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        local.login_codes.take(&self.hash, local.cluster.now_ms())
    }
}

/// Uses up a login code on the node that issued it, and returns the credential that it stands for.
pub(crate) async fn take_login_code(
    local: &Arc<Local>,
    issuer: NodeId,
    hash: SecretHash,
) -> Result<Option<Credential>, ControlError> {
    if local.cluster.control.state().node(issuer.0).is_none() {
        return Ok(None);
    }
    ask(local, issuer, TakeLoginCode { hash }).await.map_err(|missing| {
        ControlError::Unavailable(format!(
            "{}, which issued the code, did not respond; run `zwerm ctl login` again",
            missing.name
        ))
    })
}
