//! Works out which clients and which topic a question is about, because a client with a mount point knows neither its
//! full ID nor its full topics. Start at [`resolve`].

use std::sync::Arc;

use futures::future::OptionFuture;
use zwerm_access::{MOUNT_PREFIX, Mount};
use zwerm_admin::ControlError;
use zwerm_api_types::{ClientEventKind, ClientsQuery};
use zwerm_wire::TopicName;

use crate::local::Local;
use crate::{clients, events, registry};

/// The number of pages of mounted clients that are searched for an ID.
const MAX_PAGES: usize = 10;

/// A question, in the IDs and topics of the broker.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) subscriber: Subject,
    pub(super) publisher: Option<Subject>,
    pub(super) topic: TopicName,
    /// Whether the subscriber's mount point was added to the topic that the caller gave.
    pub(super) is_topic_translated: bool,
}

/// A client that a question names.
#[derive(Debug)]
pub(super) struct Subject {
    pub(super) id: String,
    /// The full IDs of the mounted clients that the caller may have meant instead.
    pub(super) namesakes: Vec<String>,
}

/// Returns the mount point in a full client ID.
pub(super) fn mount_of(id: &str) -> Option<Mount<'_>> {
    Mount::split_client_id(id).0
}

/// Replaces each ID with that of a mounted client, if only that client can be meant.
pub(super) async fn resolve(
    local: &Arc<Local>,
    id: &str,
    topic: TopicName,
    publisher: Option<&str>,
) -> Question {
    let subscriber = subject(local, id, &topic).await;
    let mount = mount_of(&subscriber.id);
    let full = mount
        .filter(|mount| subscriber.id != id && mount.strip(&topic).is_none())
        .and_then(|mount| mount.topic(&topic).ok());
    let publisher =
        OptionFuture::from(publisher.map(|id| subject(local, id, full.as_ref().unwrap_or(&topic)))).await;
    // A publisher elsewhere does not reach the subscriber with the short topic, which may be the very fault.
    let full = full.filter(|_| publisher.as_ref().is_none_or(|publisher| mount_of(&publisher.id) == mount));
    Question { subscriber, publisher, is_topic_translated: full.is_some(), topic: full.unwrap_or(topic) }
}

async fn subject(local: &Arc<Local>, id: &str, topic: &str) -> Subject {
    let exact = |id: &str| Subject { id: id.to_owned(), namesakes: Vec::new() };
    if mount_of(id).is_some() || !matches!(registry::lookup(local, id).await, Err(ControlError::NotFound(_)))
    {
        return exact(id);
    }
    let (namesakes, is_complete) = find_mounted(local, id).await;
    let is_inside = |full: &&String| mount_of(full).is_some_and(|mount| mount.strip(topic).is_some());
    if let [only] = namesakes.iter().filter(is_inside).collect::<Vec<_>>().as_slice() {
        return exact(only);
    }
    if let [only] = namesakes.as_slice()
        && is_complete
        && !has_connected(local, id).await
    {
        return exact(only);
    }
    Subject { id: id.to_owned(), namesakes }
}

/// Returns the mounted clients with a session that sent this ID, and whether all mounted clients were searched.
async fn find_mounted(local: &Arc<Local>, id: &str) -> (Vec<String>, bool) {
    let mut query = ClientsQuery {
        prefix: Some(MOUNT_PREFIX.to_owned()),
        contains: Some(format!("//{id}")),
        ..ClientsQuery::default()
    };
    let mut found = Vec::new();
    let mut has_all_shards = true;
    for _ in 0..MAX_PAGES {
        let Ok(page) = clients::clients(local, query.clone()).await else { break };
        let ids = page.items.into_iter().map(|client| client.id);
        found.extend(ids.filter(|full| Mount::split_client_id(full).1 == id));
        has_all_shards &= page.missing.iter().all(|missing| missing.node.is_some());
        query.after = page.next;
        if query.after.is_none() {
            return (found, has_all_shards);
        }
    }
    (found, false)
}

/// Returns whether a client without a mount point has used the ID, as far as the nodes remember.
async fn has_connected(local: &Arc<Local>, id: &str) -> bool {
    let history = events::events(local, id.to_owned()).await;
    history.is_ok_and(|page| page.items.iter().any(|event| event.kind == ClientEventKind::Connected))
}
