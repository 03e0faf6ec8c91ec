//! Clears the cached logins, ACL rows and authorization decisions of all nodes.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use zwerm_admin::ControlError;
use zwerm_api_types::{ClearedCaches, NodeFailure};

use crate::local::Local;
use crate::query::{Gathered, Query, ask_all};

/// How long a node waits for its clients to be checked again. Proxies commonly end a request after a minute.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(45);
/// How much longer the caller waits, so that the node's own error arrives.
const REPLY_MARGIN: Duration = Duration::from_secs(5);

/// Asks a node to clear its caches. An error says why earlier permissions may still apply there.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ClearAccessCaches {}

impl Query for ClearAccessCaches {
    const NAME: &'static str = "clear_access_caches";
    type Reply = Result<(), String>;

    fn timeout(&self) -> Duration {
        RECHECK_TIMEOUT + REPLY_MARGIN
    }

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        match timeout(RECHECK_TIMEOUT, local.access.clear_caches()).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => {
                Err(format!("it is still checking its clients after {} seconds", RECHECK_TIMEOUT.as_secs()))
            }
        }
    }
}

/// Clears the caches of all nodes, and returns the outcome on each.
pub(crate) async fn clear(local: &Arc<Local>) -> Result<ClearedCaches, ControlError> {
    let Gathered { replies, missing } = ask_all(local, ClearAccessCaches {}).await;
    let mut outcome = ClearedCaches { missing, ..ClearedCaches::default() };
    for (node, reply) in replies {
        match reply {
            Ok(()) => outcome.cleared.push(node.name),
            Err(error) => outcome.failed.push(NodeFailure { node: node.name, error }),
        }
    }
    Ok(outcome)
}
