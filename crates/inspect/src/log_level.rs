//! Reads and changes the log levels of the nodes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use zwerm_admin::ControlError;
use zwerm_api_types::{LogLevelChange, NodeLogLevel, Page};

use crate::local::Local;
use crate::query::{Gathered, Query, ask, ask_all, find_member};

/// Asks a node for its log level, after changing it if `level` is given.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LogLevel {
    level: Option<String>,
}

impl Query for LogLevel {
    const NAME: &'static str = "log_level";
    type Reply = Result<String, ControlError>;

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        local.control.log_level(self.level.as_deref())
    }
}

/// Returns the levels of the nodes that a change concerns, or of all nodes.
pub(crate) async fn log_levels(
    local: &Arc<Local>,
    change: Option<LogLevelChange>,
) -> Result<Page<NodeLogLevel>, ControlError> {
    let (level, node) = change.map_or((None, None), |change| (Some(change.level), change.node));
    let query = LogLevel { level };
    let Gathered { replies, missing } = match node.map(|name| find_member(local, &name)).transpose()? {
        None => ask_all(local, query).await,
        Some(node) => match ask(local, node.id, query).await {
            Ok(reply) => Gathered { replies: vec![(node, reply)], missing: Vec::new() },
            Err(missing) => Gathered { replies: Vec::new(), missing: vec![missing] },
        },
    };
    let levels = replies.into_iter().map(|(node, level)| Ok(NodeLogLevel { node: node.name, level: level? }));
    Ok(Page::whole(levels.collect::<Result<_, ControlError>>()?, missing))
}
