//! Removes one subscription of a client: through its node while it is connected, and otherwise in its shard.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use zwerm_access::ClientKind;
use zwerm_admin::ControlError;
use zwerm_api_types::RemovedSubscription;
use zwerm_state_machine::records;
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::shard_reply::Reply;
use zwerm_wire::TopicFilter;

use crate::local::Local;
use crate::query::{Query, ask};
use crate::registry::lookup;
use crate::replicas::shard_of;
use crate::topics::parse_filter;

const REMOVAL_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause before another attempt, if the client has connected or disconnected meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Asks the node of a client to remove a subscription. The reply is whether it existed, or `None` if that failed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Unsubscribe {
    client_id: String,
    is_persistent: bool,
    filter: String,
}

impl Query for Unsubscribe {
    const NAME: &'static str = "unsubscribe";
    type Reply = Option<bool>;

    fn timeout(&self) -> Duration {
        REMOVAL_TIMEOUT
    }

    async fn answer(self, local: &Arc<Local>) -> Option<bool> {
        let filter = TopicFilter::new(self.filter).ok()?;
        local.broker.remove_subscription(&self.client_id, self.is_persistent, filter).await
    }
}

pub(crate) async fn remove_subscription(
    local: &Arc<Local>,
    client_id: String,
    filter: String,
) -> Result<RemovedSubscription, ControlError> {
    parse_filter(&filter)?;
    if ClientKind::of(&client_id).is_socket() {
        return Err(ControlError::Refused(
            "the subscriptions of a Socket.IO client are its rooms; send it the command `leave` instead"
                .to_owned(),
        ));
    }
    let removal = async {
        loop {
            if let Some(existed) = attempt(local, &client_id, &filter).await? {
                return Ok::<_, ControlError>(existed);
            }
            sleep(RETRY_INTERVAL).await;
        }
    };
    let existed = timeout(REMOVAL_TIMEOUT, removal).await.map_err(|_| {
        ControlError::Unavailable(
            "timed out waiting for the client's node or shard, so the subscription may still exist; check `zwerm status`"
                .to_owned(),
        )
    })??;
    if !existed {
        return Err(ControlError::NotFound(format!(
            "the client {client_id:?} has no subscription to {filter:?}; `zwerm ctl client show` lists its filters"
        )));
    }
    Ok(RemovedSubscription { client_id, filter })
}

/// Returns whether the subscription existed, or `None` if the attempt has to be repeated.
async fn attempt(local: &Arc<Local>, client_id: &str, filter: &str) -> Result<Option<bool>, ControlError> {
    let client = lookup(local, client_id).await?.client;
    if client.connected {
        let is_persistent = client.subscriptions.is_some();
        let query = Unsubscribe { client_id: client.id, is_persistent, filter: filter.to_owned() };
        return Ok(ask(local, client.node, query).await.ok().flatten());
    }
    if client.subscriptions.is_none() {
        return Ok(Some(false));
    }
    let Some(shard) = local.cluster.shards.client(shard_of(local, client_id)?) else { return Ok(None) };
    let removal = records::Unsubscribe { client_id: client.id, epoch: 0, filters: vec![filter.to_owned()] };
    Ok(match shard.request(Command::UnsubscribeOffline(removal)).await {
        Ok(Reply::Unsubscribed(removed)) => Some(removed.existed.contains(&true)),
        _ => None,
    })
}
