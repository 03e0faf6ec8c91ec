//! Counts the connections of users and tenants on the other nodes, for the limits of roles.
//!
//! One round runs at a time, and serves all the logins that arrived during the previous one. A node that does not
//! respond counts as having no connections, so that its clients can move to the others. Start at [`run`].

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use zwerm_api_types::NodeId;

use crate::local::Local;
use crate::query::{Query, ask};

/// How long a round waits for a node.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks a node for its number of connections with each key, in the same order.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct CountConnections {
    keys: Vec<(u64, u64)>,
}

impl Query for CountConnections {
    const NAME: &'static str = "count_connections";
    type Reply = Vec<u32>;

    fn timeout(&self) -> Duration {
        ROUND_TIMEOUT
    }

    /// A busy admin API must neither delay logins nor lift their limit.
    fn needs_slot(&self) -> bool {
        false
    }

    async fn answer(self, local: &Arc<Local>) -> Vec<u32> {
        local.broker.count_connections(&self.keys)
    }
}

/// Answers the requests of this node's broker. It never returns.
pub(crate) async fn run(local: &Arc<Local>) {
    loop {
        let requests = local.broker.count_requests().await;
        let query = CountConnections { keys: requests.iter().map(|request| request.key).collect() };
        let replies =
            join_all(serving_peers(local).into_iter().map(|node| ask(local, node, query.clone()))).await;
        for (index, request) in requests.into_iter().enumerate() {
            let counts = replies.iter().flatten().filter_map(|counts| counts.get(index).copied());
            request.reply(counts.fold(0, u32::saturating_add));
        }
    }
}

fn serving_peers(local: &Local) -> Vec<NodeId> {
    let control = local.cluster.control.state();
    let others = control.nodes().filter(|node| node.id != local.cluster.own.id);
    others.filter(|node| control.is_active(node.id)).map(|node| NodeId(node.id)).collect()
}
