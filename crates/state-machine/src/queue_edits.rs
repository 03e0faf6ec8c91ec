//! Lists and removes queued messages on behalf of a node that need not own their session.

use std::sync::Arc;

use crate::Shard;
use crate::limits::{MAX_LISTED, MAX_LISTED_SUBSCRIPTIONS};
use crate::outcome::Outcome;
use crate::records::shard_reply::Reply;
use crate::records::{ListQueued, QueueDetails, QueueListing, Refusal, RemoveQueued, Trimmed};

impl Shard {
    /// Answers the command, which changes nothing.
    ///
    /// # Errors
    /// Fails if there is no such session, or if it has too many subscriptions for its details to be listed.
    pub fn list_queued(&self, list: &ListQueued) -> Result<QueueListing, Refusal> {
        let session = self.session(&list.client_id).ok_or(Refusal::NoSession)?;
        let queued = session.queue.queued(list.after).take(MAX_LISTED);
        if list.with_details && session.subscription_count() > MAX_LISTED_SUBSCRIPTIONS {
            return Err(Refusal::Limit);
        }
        let details = list.with_details.then(|| QueueDetails {
            messages: session.queued_messages(),
            bytes: session.queued_bytes(),
            limit: Some(session.limit()),
            stream_times: session.stream_times.as_deref().copied(),
            subscriptions: session.subscriptions().map(|(filter, options)| options.record(filter)).collect(),
        });
        Ok(QueueListing {
            session: session.number(),
            owner: self.owner(&list.client_id).map(|entry| entry.owner),
            positions: queued.map(|queued| queued.position).collect(),
            last_position: session.last_position(),
            kept_ids: self.kept_ids(session.number()),
            details,
        })
    }

    pub(crate) fn remove_queued(&mut self, remove: &RemoveQueued) -> Outcome {
        if remove.positions.len() > MAX_LISTED {
            return Err(Refusal::Limit);
        }
        let session = self.sessions.get_mut(&remove.session);
        let session = session.filter(|session| session.client_id() == remove.client_id);
        let session = Arc::make_mut(session.ok_or(Refusal::NoSession)?);
        self.queued.subtract(session.queue.usage());
        let mut messages = 0;
        for &position in &remove.positions {
            let Some(removed) = session.queue.finish(position) else { continue };
            self.drop_counts.record_removal(remove.session, position);
            self.messages.release(removed.message);
            messages += 1;
        }
        self.queued.add(session.queue.usage());
        self.touched.push(session.client().clone());
        Ok(Reply::Trimmed(Trimmed { messages }))
    }
}
