//! The steps of the pipeline for the messages of a shard's outbox, which several leaders may publish in turn.
//!
//! Start at [`Pipeline::admit_from_outbox`].

use std::sync::Arc;
use std::task::Poll;

use tokio::time::Instant;
use zwerm_cluster::ShardError;
use zwerm_cluster::ack::AckWaiter;
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::limits::OUTBOX_WINDOW;
use zwerm_wire::{QoS, TopicFilter};

use super::{Pending, Pipeline, Selection};
use crate::message::Message;
use crate::publish::picks::{Picks, origin_of};
use crate::publish::pinned_route::RoutePin;
use crate::publish::remote::FullQueue;
use crate::publish::source::Source;
use crate::publish::stage::Stage;

impl<T> Pipeline<T> {
    /// Admits an outbox message with its picks and its [horizon](zwerm_cluster::OutboxMessage::horizon). `only` restricts
    /// it to one member of each of those shared subscriptions. Outbox messages are accepted in any order.
    ///
    /// If the token is dropped instead of returned, the message must be admitted again to a new pipeline, because this
    /// one then drops all later messages.
    pub(in crate::publish) fn admit_from_outbox(
        &mut self,
        message: Arc<Message>,
        only: Option<Vec<TopicFilter>>,
        picks: Picks,
        horizon: u64,
        token: T,
    ) {
        debug_assert!(matches!(self.source, Source::Outbox { .. }), "only an outbox's pipeline pins routes");
        if let Source::Outbox { horizon: known, .. } = &mut self.source {
            *known = horizon.max(*known);
        }
        let size = message.size();
        let stage = if only.is_some() { Stage::ToRoute(message) } else { Stage::new(message) };
        let selection = Selection { only: only.map(Into::into), picks, ..Selection::default() }.boxed();
        self.push(Pending { selection, ..Pending::new(Some(token), stage, size) });
    }

    /// Submits the missing routes of stored outbox messages in order, without waiting for earlier ones to commit.
    ///
    /// None is chosen before that of an earlier message on its topic, or a new subscriber could get only the earlier one.
    #[cold]
    pub(super) fn pin_routes(&mut self) {
        let mut unresolved = Vec::new();
        for Pending { stage, selection, .. } in self.pending.iter_mut().skip(self.routed) {
            let (message, is_stored) = match &*stage {
                Stage::ToRoute(message) | Stage::Picking(message, _) => (message, true),
                Stage::Storing(message, commit) => (message, commit.is_complete() && !commit.has_failed()),
                Stage::ToStore(message) => (message, false),
                _ => continue,
            };
            let Some(pin) = selection.as_mut().and_then(|selection| selection.picks.route.as_deref_mut())
            else {
                unresolved.push(message.topic());
                continue;
            };
            if !matches!(pin, RoutePin::Missing) {
                continue;
            }
            if !is_stored || unresolved.contains(&message.topic()) {
                return;
            }
            let targets = self.resolver.resolve(message, &self.local.subscriptions);
            match RoutePin::submit(&self.cluster, &self.notifier, message, &targets) {
                Ok(submitted) => *pin = submitted,
                Err(full) => {
                    self.full.get_or_insert(full);
                    return;
                }
            }
        }
    }

    /// Routes a message. For an outbox message, the destinations that every leader must use are committed first.
    pub(super) fn pick(
        &mut self,
        message: Arc<Message>,
        only: Option<&[TopicFilter]>,
        picks: &mut Picks,
        acknowledged: bool,
    ) -> Stage {
        match picks.route.as_deref().map(RoutePin::poll) {
            Some(Poll::Pending) => return Stage::ToRoute(message),
            Some(Poll::Ready(None)) => return Stage::Aborted,
            Some(Poll::Ready(Some(_))) | None => {}
        }
        let Some(origin) = origin_of(&message) else {
            return self.route(message, only, picks, acknowledged);
        };
        let targets = self.resolver.resolve(&message, &self.local.subscriptions);
        let incarnation = self.source.incarnation();
        let missing =
            picks.pick_missing(&self.cluster, incarnation, &mut self.picker, &message, &targets, only);
        if missing.is_empty() || message.has_expired(Instant::now) {
            return self.route(message, only, picks, acknowledged);
        }
        let ack_waiter = AckWaiter::new(self.notifier.clone());
        match picks.record(&self.cluster, origin, missing, &ack_waiter) {
            Ok(()) => Stage::Picking(message, ack_waiter),
            Err(ShardError::Busy) => {
                self.full = Some(FullQueue::Shard(origin.shard));
                Stage::ToRoute(message)
            }
            Err(_) => Stage::Aborted,
        }
    }

    /// Returns whether this is a QoS 1 outbox message that a destination may take for a duplicate because of its age.
    pub(super) fn is_far_behind(&self, message: &Message) -> bool {
        inject_bug!(RedispatchFarBehind, return false);
        let Source::Outbox { horizon, .. } = self.source else { return false };
        message.origin().is_some_and(|origin| origin.sequence + OUTBOX_WINDOW <= horizon)
            && message.qos() == QoS::AtLeastOnce
    }
}
