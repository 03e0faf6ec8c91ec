//! What an operator can do with the messages of a connector: read, retry or drop dead letters, and skip the head of a queue.

use std::time::Duration;

use tokio::time::timeout;
use zwerm_api_types::{DeadLetterRange, QueueAction, dead_letters_id};
use zwerm_broker::Broker;
use zwerm_cluster::ClusterData;
use zwerm_connector::{Invalid, Rejection};
use zwerm_state_machine::records::Message;

use crate::changes::ConnectorsError;
use crate::dead_letters;
use crate::letter_filter::LetterFilter;
use crate::message_id::to_dead_letters;
use crate::queue::{Page, Queue, QueueError, Selection};
use crate::session::client_id;
use crate::status::SKIPPED_BY_OPERATOR;

const TIMEOUT: Duration = Duration::from_secs(25);

/// Performs an action, and returns the number of messages that it has affected.
pub(crate) async fn perform(
    broker: &Broker,
    cluster: &ClusterData,
    name: &str,
    action: QueueAction,
) -> Result<u64, ConnectorsError> {
    let workers = cluster.control.state().connectors().get(name).ok_or(ConnectorsError::NotFound)?.workers;
    if matches!(&action, QueueAction::Skip(request) if request.worker >= workers) {
        return Err(Invalid::new("worker", format!("expected a number below {workers}")).into());
    }
    if matches!(action, QueueAction::Skip(_)) && cluster.control.state().connectors().stream(name).is_some() {
        return Err(Invalid::new("", "a stream delivers nothing, so it has no message to skip").into());
    }
    let dead_letters = Queue::new(cluster, dead_letters_id(name));
    let worker = |index| Queue::new(cluster, client_id(name, index));
    let selection = match &action {
        QueueAction::Retry(range) | QueueAction::Drop(range) => select(range.clone())?,
        QueueAction::Skip(_) => Selection::all(),
    };
    let mut count = 0;
    let performing = async {
        match action {
            QueueAction::Retry(_) => dead_letters.move_to(&worker(0), selection, &mut count).await,
            QueueAction::Drop(_) => dead_letters.discard(selection, &mut count).await,
            QueueAction::Skip(request) => skip(broker, name, &worker(request.worker), &mut count).await,
        }
    };
    match timeout(TIMEOUT, performing).await {
        Ok(Ok(())) => Ok(count),
        Ok(Err(cause)) => Err(ConnectorsError::Incomplete { count, cause }),
        Err(_) => Err(ConnectorsError::Incomplete { count, cause: QueueError::Unavailable }),
    }
}

fn select(DeadLetterRange { first, last, reason, topic }: DeadLetterRange) -> Result<Selection, Invalid> {
    let filter = LetterFilter::new(reason, topic)?;
    Ok(Selection {
        after: first.unwrap_or_default().saturating_sub(1),
        last: last.unwrap_or(u64::MAX),
        filter,
    })
}

/// Reads the dead letter at a position.
pub(crate) async fn read(
    cluster: &ClusterData,
    name: &str,
    position: u64,
) -> Result<Option<Message>, ConnectorsError> {
    let queue = Queue::new(cluster, dead_letters_id(name));
    let outcome = timeout(TIMEOUT, queue.read(position.saturating_sub(1))).await;
    let page = outcome
        .unwrap_or(Err(QueueError::Unavailable))
        .map_err(|cause| ConnectorsError::Incomplete { count: 0, cause })?;
    let found = page.messages.first().filter(|(_, queued)| queued.position == position);
    Ok(found.map(|(_, queued)| Message::clone(&queued.message)))
}

async fn skip(broker: &Broker, name: &str, queue: &Queue, count: &mut u64) -> Result<(), QueueError> {
    let Page { listing, messages } = queue.read(0).await?;
    let Some((id, head)) = messages.first() else { return Ok(()) };
    let rejection = Rejection::new(SKIPPED_BY_OPERATOR, "an operator skipped it");
    let letter = (Message::clone(&head.message), to_dead_letters(*id, &rejection, queue.cluster.now_ms()));
    dead_letters::append(broker, &queue.cluster, name, &[letter])
        .await
        .into_iter()
        .collect::<Result<(), _>>()?;
    *count = 1;
    queue.remove(&listing, vec![head.position]).await?;
    // The worker has the message in memory, and reads its queue again when it has lost its session.
    if let Some(owner) = queue.list(0).await?.owner.filter(|owner| owner.connected) {
        let takeovers = &queue.cluster.takeovers;
        takeovers.close_connection(owner.node, owner.incarnation, &queue.client_id, owner.epoch + 1).await;
    }
    Ok(())
}
