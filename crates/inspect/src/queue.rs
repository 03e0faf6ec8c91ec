//! Lists and searches the messages that wait for a client: first its persistent queue, and then its mailbox.

use std::sync::Arc;

use zwerm_admin::ControlError;
use zwerm_api_types::{Page, QueueQuery, QueuedMessage};

use crate::connections::MailboxMessages;
use crate::key::{Key, invalid_cursor};
use crate::local::Local;
use crate::query::ask;
use crate::registry::lookup;
use crate::replicas::{Coverage, read_one};
use crate::run::{MAX_PAGE_SIZE, page_size};
pub(crate) use crate::stored_queue::QueueSearch;
use crate::stored_queue::{ListQueue, SearchQueue};

const LIST: &str = "queue";

/// The first part of a cursor, which says what the position in its second part refers to.
const STORED: &str = "stored";
const MAILBOX: &str = "mailbox";

/// Returns the cursor after a position of a persistent queue.
pub(crate) fn stored_cursor(position: u64) -> String {
    Key::new([STORED, &position.to_string()]).to_cursor(LIST)
}

/// Lists the messages that wait for a client, oldest first.
pub(crate) async fn queue(
    local: &Arc<Local>,
    id: String,
    query: QueueQuery,
) -> Result<Page<QueuedMessage>, ControlError> {
    let size = page_size(query.limit);
    let with_payload = query.payload == Some(true);
    let (in_mailbox, after) = match Key::from_cursor(LIST, query.after.as_deref())? {
        Some(key) => (key.part(0) == MAILBOX, key.part(1).parse().map_err(|_| invalid_cursor())?),
        None => (false, 0),
    };
    let cursor = |part: &str, position: u64| Key::new([part, &position.to_string()]);
    let client = lookup(local, &id).await?.client;
    let mut items = Vec::new();
    let mut coverage = Coverage::default();
    if !in_mailbox {
        let list = ListQueue { client_id: id.clone(), after, limit: size, with_payload };
        let stored = read_one(local, &id, list, &mut coverage).await?;
        if let Some(position) = stored.resume_after {
            return Ok(coverage.page(LIST, stored.items, Some(cursor(STORED, position))));
        }
        items = stored.items;
    }
    let mut next = None;
    if client.connected {
        let after = if in_mailbox { after } else { 0 };
        let room = size.saturating_sub(items.len());
        // Even a page that is full needs to know whether the mailbox has a message.
        let list = MailboxMessages { client_id: id, topic: None, after, limit: room.max(1), with_payload };
        match ask(local, client.node, list).await {
            Ok(mut mailbox) => {
                let has_more = mailbox.has_more || mailbox.items.len() > room;
                mailbox.items.truncate(room);
                next = has_more
                    .then(|| cursor(MAILBOX, mailbox.items.last().map_or(after, |last| last.position)));
                items.extend(mailbox.items);
            }
            Err(missing) => coverage.add_missing([missing]),
        }
    }
    Ok(coverage.page(LIST, items, next))
}

/// Searches a bounded part of the persistent queue and the mailbox of a client for a topic.
pub(crate) async fn find(
    local: &Arc<Local>,
    client_id: &str,
    topic: &str,
) -> Result<QueueSearch, ControlError> {
    let client = lookup(local, client_id).await?.client;
    let stored = SearchQueue { client_id: client_id.to_owned(), topic: topic.to_owned() };
    let mut search = read_one(local, client_id, stored, &mut Coverage::default()).await?;
    if search.first_live.is_some() || !client.connected {
        return Ok(search);
    }
    let topic = Some(topic.to_owned());
    let limit = MAX_PAGE_SIZE as usize;
    let list = MailboxMessages { client_id: client.id, topic, after: 0, limit, with_payload: false };
    let Ok(mailbox) = ask(local, client.node, list).await else {
        return Ok(QueueSearch { complete: false, ..search });
    };
    search.complete &= !mailbox.has_more;
    let stored_count = search.scanned;
    let now_ms = local.cluster.now_ms();
    for message in mailbox.items {
        search.scanned = stored_count + message.position;
        if search.record(message.position.saturating_sub(1), message, now_ms).is_break() {
            search.complete = true;
            break;
        }
    }
    Ok(search)
}
