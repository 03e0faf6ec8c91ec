//! The lifecycle and subscriptions of a shard's persistent sessions.
//!
//! An ended session leaves the routes at once, but its messages are released incrementally, so that no command takes
//! long. Start at [`Shard::begin_session`] and [`Shard::subscribe`].

use std::sync::Arc;

use smol_str::SmolStr;
use zwerm_routing::SmallMap;
use zwerm_wire::{QoS, TopicFilter};

use crate::Shard;
use crate::limits::{MAX_FILTERS, MAX_RECLAIMED, MAX_SUBSCRIPTIONS};
use crate::memory;
use crate::outbox::{OutboxEntry, Target};
use crate::outcome::{APPLIED, Outcome};
use crate::records::shard_reply::Reply;
use crate::records::{
    Claim, EndReplay, Refusal, Subscribe, Subscribed, SubscribedFilter, Unsubscribe, Unsubscribed,
};
use crate::session::{Options, Removed, Session};

impl Shard {
    /// Creates a session for a claim, numbered by its epoch.
    pub(crate) fn begin_session(&mut self, client: &SmolStr, claim: &Claim) -> u64 {
        let session = Session::new(self.epoch, client.clone(), claim);
        self.sessions.insert(self.epoch, Arc::new(session));
        self.epoch
    }

    /// Resumes a session for a claim.
    pub(crate) fn session_claimed(&mut self, session: u64, claim: &Claim) {
        if let Some(session) = self.session_mut_if(session, |session| session.differs_from(claim)) {
            session.apply_claim(claim);
        }
        self.set_online(session, true);
    }

    /// Records the highest position that an owner has sent, when it releases the session.
    pub(crate) fn session_released(&mut self, session: u64, sent: u64) {
        if let Some(session) = self.session_mut_if(session, |session| sent > session.maybe_sent()) {
            session.record_sent(sent);
        }
    }

    /// Records that the owner is gone without releasing the session.
    pub(crate) fn session_abandoned(&mut self, session: u64) {
        if let Some(session) =
            self.session_mut_if(session, |session| session.last_position() > session.maybe_sent())
        {
            session.record_abandoned();
        }
    }

    /// Records that a connection of a session has begun or ended. The session becomes online or offline in its shared
    /// subscriptions, and those that were [kept](Options::is_kept) for the previous connection are no longer queued.
    pub(crate) fn set_online(&mut self, number: u64, is_online: bool) {
        let Some(session) = self.sessions.get(&number) else { return };
        let mut kept = Vec::new();
        for (filter, options) in session.subscriptions.iter() {
            if filter.is_shared() {
                self.interest.move_member(filter, number, is_online);
            }
            if options.is_kept {
                kept.push((filter.clone(), Options { is_kept: false, queues_qos0: false, ..*options }));
            }
        }
        for (filter, options) in kept {
            self.set_subscription(number, &filter, options);
        }
    }

    fn set_subscription(&mut self, number: u64, filter: &TopicFilter, options: Options) {
        let Some(session) = self.sessions.get_mut(&number).map(Arc::make_mut) else { return };
        let filter = self.interest.intern(filter).clone();
        self.interest.set(&filter, number, Some(options), true);
        session.subscriptions.insert(filter, options);
    }

    /// Ends a session. It gets no more messages, and those that it holds are released incrementally.
    pub(crate) fn end_session(&mut self, number: u64) {
        let Some(mut session) = self.sessions.remove(&number) else { return };
        for filter in session.subscriptions.keys() {
            self.interest.set(filter, number, None, false);
            self.tally.subscription_bytes -= memory::of_subscription(filter);
        }
        self.queued.subtract(session.queue.usage());
        Arc::make_mut(&mut session).subscriptions = SmallMap::new();
        self.drop_counts.end(number);
        self.kept_ids.remove(&number);
        self.ended.insert(number, session);
        self.reclaim_ended_sessions();
    }

    /// Releases a bounded number of messages of ended sessions, stopping when the outbox is full.
    pub(crate) fn reclaim_ended_sessions(&mut self) {
        let mut budget = MAX_RECLAIMED;
        while budget > 0 && !self.outbox.is_full() {
            let Some(number) = self.ended.get_min().map(|(number, _)| *number) else { break };
            let Some(session) = self.ended.get_mut(&number).map(Arc::make_mut) else { break };
            if let Some(removed) = session.queue.remove_chunk() {
                let sent = session.maybe_sent();
                budget = budget.saturating_sub(removed.len().max(1));
                removed
                    .iter()
                    .for_each(|(position, removed)| self.redispatch_or_release(removed, *position <= sent));
            } else if let Some((packet_id, received)) = session.received.get_min().copied() {
                // Its PUBREL never came, so the message is discarded unpublished.
                session.received.remove(&packet_id);
                self.tally.received -= 1;
                self.messages.release(received.message);
                budget -= 1;
            } else {
                self.ended.remove(&number);
            }
        }
    }

    /// Redispatches an unacknowledged message of a shared subscription, unless it may have been sent with QoS 2 (MQTT
    /// 5.0 section 4.8.2, MQTT-4.8.2-5). Any other message is released.
    fn redispatch_or_release(&mut self, removed: &Removed, maybe_sent: bool) {
        match &removed.options.group {
            Some(filter) if !(maybe_sent && removed.options.qos == QoS::ExactlyOnce) => {
                self.redispatch(filter.clone(), removed.message, removed.bytes);
            }
            _ => self.messages.release(removed.message),
        }
    }

    /// Adds a message to the outbox for another member of a shared subscription. The entry takes over the caller's
    /// reference.
    pub(crate) fn redispatch(&mut self, filter: TopicFilter, message: u64, bytes: u32) {
        self.outbox.push(OutboxEntry::new(message, Target::Group(filter), bytes));
    }

    /// Returns the number of a client's persistent session, if `epoch` is that of its current owner.
    pub(crate) fn owned_session(&self, client_id: &str, epoch: u64) -> Result<u64, Refusal> {
        let entry = self.clients.get(client_id).ok_or(Refusal::UnknownClient)?;
        if entry.owner.epoch != epoch || !entry.owner.connected {
            return Err(Refusal::StaleEpoch);
        }
        entry.session.ok_or(Refusal::NoSession)
    }

    pub(crate) fn session_mut(&mut self, number: u64) -> Option<&mut Session> {
        self.sessions.get_mut(&number).map(Arc::make_mut)
    }

    /// Returns a session only if it has to change, because changing it copies the nodes that lead to it.
    fn session_mut_if(
        &mut self,
        number: u64,
        changes: impl FnOnce(&Session) -> bool,
    ) -> Option<&mut Session> {
        self.sessions.get(&number).filter(|session| changes(session))?;
        self.session_mut(number)
    }

    pub(crate) fn subscribe(&mut self, subscribe: &Subscribe) -> Outcome {
        let number = self.owned_session(&subscribe.client_id, subscribe.epoch)?;
        let wanted = subscribe.subscriptions.iter().map(Options::restore);
        let wanted: Vec<_> = wanted.collect::<Option<_>>().ok_or(Refusal::Invalid)?;
        let existing = self.sessions.get(&number).map_or(0, |session| session.subscriptions.len());
        let added = if subscribe.only_keeps { 0 } else { wanted.len() };
        if wanted.len() > MAX_FILTERS || existing + added > MAX_SUBSCRIPTIONS {
            return Err(Refusal::Limit);
        }
        let mut filters = Vec::with_capacity(wanted.len());
        for (filter, wanted) in wanted {
            let Some(session) = self.sessions.get(&number) else { break };
            let old = session.subscriptions.get(&filter).copied();
            let new = match old {
                _ if !subscribe.only_keeps => Some(wanted),
                Some(old) if old.qos == QoS::AtMostOnce => Some(Options {
                    is_kept: wanted.is_kept,
                    queues_qos0: wanted.queues_qos0 && !old.implied,
                    ..old
                }),
                _ => old,
            };
            // Most devices repeat their subscriptions on every connection.
            if let Some(new) = new.filter(|new| old != Some(*new)) {
                if old.is_none() {
                    self.tally.subscription_bytes += memory::of_subscription(&filter);
                }
                self.set_subscription(number, &filter, new);
            }
            let since = if new.is_some_and(Options::is_routed) { self.interest.since(&filter) } else { 0 };
            filters.push(SubscribedFilter { existed: old.is_some(), since });
        }
        if let Some(session) = self.session_mut(number).filter(|_| subscribe.replay) {
            session.replay.begin();
        }
        let queue_end = self.sessions.get(&number).map_or(0, |session| session.queue.last_pending());
        Ok(Reply::Subscribed(Subscribed { filters, queue_end }))
    }

    pub(crate) fn unsubscribe(&mut self, unsubscribe: &Unsubscribe) -> Outcome {
        let number = self.owned_session(&unsubscribe.client_id, unsubscribe.epoch)?;
        self.remove_subscriptions(number, &unsubscribe.filters)
    }

    /// The node of a connected client has a copy of its subscriptions, so only that node may remove them.
    pub(crate) fn unsubscribe_offline(&mut self, unsubscribe: &Unsubscribe) -> Outcome {
        let entry = self.clients.get(unsubscribe.client_id.as_str()).ok_or(Refusal::UnknownClient)?;
        if entry.owner.connected {
            return Err(Refusal::StaleEpoch);
        }
        self.remove_subscriptions(entry.session.ok_or(Refusal::NoSession)?, &unsubscribe.filters)
    }

    fn remove_subscriptions(&mut self, number: u64, filters: &[String]) -> Outcome {
        let filters = filters.iter().map(|filter| TopicFilter::new(filter.as_str()));
        let filters: Vec<_> = filters.collect::<Result<_, _>>().map_err(|_| Refusal::Invalid)?;
        let mut existed = Vec::with_capacity(filters.len());
        for filter in filters {
            let removed = self.session_mut(number).and_then(|session| session.subscriptions.remove(&filter));
            if removed.is_some() {
                self.interest.set(&filter, number, None, true);
                self.tally.subscription_bytes -= memory::of_subscription(&filter);
            }
            existed.push(removed.is_some());
        }
        Ok(Reply::Unsubscribed(Unsubscribed { existed }))
    }

    pub(crate) fn end_replay(&mut self, end: &EndReplay) -> Outcome {
        let number = self.owned_session(&end.client_id, end.epoch)?;
        if let Some(session) = self.session_mut(number) {
            session.replay.end();
        }
        APPLIED
    }
}
