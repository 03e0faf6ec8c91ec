//! Collects the recent ACL denials of all nodes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use zwerm_admin::ControlError;
use zwerm_api_types::{DenialRow, NodeDenial, Page};

use crate::leading::Leading;
use crate::local::Local;
use crate::query::{Gathered, Query, ask_all};

/// Asks a node for as many of its denials as fit into a reply, newest first.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Denials {}

impl Query for Denials {
    const NAME: &'static str = "denials";
    type Reply = Vec<DenialRow>;

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        Leading::take(local.access.denials().refusals.into_iter().rev(), usize::MAX).items
    }
}

/// Returns the recent denials of all nodes, oldest first.
pub(crate) async fn denials(local: &Arc<Local>) -> Result<Page<NodeDenial>, ControlError> {
    let Gathered { replies, missing } = ask_all(local, Denials {}).await;
    let mut all = Vec::new();
    for (node, denials) in replies {
        all.extend(denials.into_iter().rev().map(|denial| NodeDenial { node: node.name.clone(), denial }));
    }
    all.sort_by_key(|row| row.denial.at_ms);
    Ok(Page::whole(all, missing))
}
