//! Enqueues messages for persistent sessions, either for all matching ones or for a single one.
//!
//! A message is stored once, however many queues reference it. Start at [`Shard::enqueue`].

use std::sync::Arc;

use prost::Message as _;
use smallvec::SmallVec;
use zwerm_routing::stable_id;
use zwerm_wire::{QoS, TopicFilter, TopicName};

use crate::Shard;
use crate::limits::MAX_FILTERS;
use crate::message::{self, parse_qos};
use crate::outbox_dedup::{self, Destination};
use crate::outcome::Outcome;
use crate::records::shard_reply::Reply;
use crate::records::{Deliver, Enqueue, Enqueued, Message, Refusal};
use crate::session::{DeliveryOptions, Options};

/// The state of enqueuing one message.
struct Fanout<'a> {
    message: &'a Message,
    /// The QoS that it was published with.
    qos: QoS,
    /// The number that it gets if anything references it.
    number: u64,
    bytes: u32,
    /// The topic of a retained message, for sessions with a replay in progress.
    topic: Option<Arc<str>>,
    outcome: Enqueued,
    /// Whether it was added to the outbox.
    in_outbox: bool,
    /// It was accepted for another member of a shared subscription before, so the limits of queues do not apply.
    is_redispatched: bool,
    /// See [`ShardBatch::orders_streams`](crate::records::ShardBatch::orders_streams).
    orders_streams: bool,
    /// The streams that have a later message already.
    ahead: Vec<Redated>,
}

/// A stream that needs its own copy of a message, because the other queues keep the time of the clock.
struct Redated {
    session: u64,
    received_ms: u64,
    options: DeliveryOptions,
}

impl Shard {
    /// Queues a message for every matching session.
    pub(crate) fn enqueue(&mut self, enqueue: &Enqueue, now_ms: u64, orders_streams: bool) -> Outcome {
        let message = enqueue.message.as_ref().ok_or(Refusal::Invalid)?;
        let topic = message::validate_message(message)?;
        let qos = parse_qos(message.qos).map_err(|_| Refusal::Invalid)?;
        if enqueue.groups.len() > MAX_FILTERS {
            return Err(Refusal::Limit);
        }
        let groups =
            enqueue.groups.iter().map(|filter| parse_shared_filter(filter)).collect::<Result<Vec<_>, _>>()?;
        let origin = enqueue.origin.as_ref();
        outbox_dedup::check_origin(origin)?;
        // A message for a group with no member here goes to the outbox. Check its capacity before changing anything,
        // because the command is retried as a whole. A message from another outbox only moves, and is never rejected,
        // because a retry would put it after its successors (P9).
        let may_reject = origin.is_none() && self.outbox.is_full();
        if may_reject && groups.iter().any(|filter| !self.routes().contains_key(filter)) {
            return Err(Refusal::Busy);
        }
        let mut fanout =
            Fanout { is_redispatched: enqueue.redispatched, orders_streams, ..self.fanout(message, qos) };
        if !message::is_expired(message, now_ms) {
            if enqueue.plain && self.outbox_dedup.is_new(origin, Destination::Plain) {
                self.queue_for_matching(&topic, &mut fanout);
            }
            for (index, filter) in groups.into_iter().enumerate() {
                let picked =
                    self.pick_member(&filter, enqueue.members.get(index).copied().unwrap_or_default());
                if !self.outbox_dedup.is_new(origin, Destination::Group(filter.clone())) {
                    continue;
                }
                match picked {
                    Some((filter, session, options)) => {
                        let delivery_options = fanout.delivery_options(&[options], Some(filter));
                        self.queue_for_session(session, &mut fanout, delivery_options);
                    }
                    // The sender's routes were stale: the last member in this shard has left.
                    None => {
                        self.messages.add_reference(fanout.number);
                        self.redispatch(filter, fanout.number, fanout.bytes);
                        fanout.in_outbox = true;
                    }
                }
            }
        }
        Ok(self.finish(fanout))
    }

    /// Picks the member that the publisher's node has chosen, or, if `chosen` is 0, the one with the shortest queue.
    fn pick_member(&mut self, filter: &TopicFilter, chosen: u64) -> Option<(TopicFilter, u64, Options)> {
        let sessions = &self.sessions;
        let length = |session| sessions.get(&session).map_or(0, |session| session.queued_messages());
        let id = |session| sessions.get(&session).map_or(0, |session| stable_id(session.client_id()));
        self.interest
            .pick(filter, |group| if chosen == 0 { group.pick(length) } else { group.find(chosen, id) })
    }

    /// Queues one copy per matching session, with the highest QoS and all subscription identifiers of its matches (MQTT
    /// 5.0 section 3.3.4 allows this).
    fn queue_for_matching(&mut self, topic: &TopicName, fanout: &mut Fanout<'_>) {
        for found in self.interest.matches(topic).chunk_by(|one, next| one.0 == next.0) {
            let Some((session, _)) = found.first() else { continue };
            let is_own = |client: &str| client == fanout.message.publisher;
            let is_own = self.sessions.get(session).is_some_and(|session| is_own(session.client_id()));
            let options = found.iter().map(|(_, options)| *options);
            let options: SmallVec<Options, 2> =
                options.filter(|options| !(is_own && options.no_local)).collect();
            let is_qos0 = fanout.qos == QoS::AtMostOnce;
            if options.iter().any(|options| if is_qos0 { options.queues_qos0 } else { options.is_queued() }) {
                let delivery_options = fanout.delivery_options(&options, None);
                self.queue_for_session(*session, fanout, delivery_options);
            }
        }
    }

    /// Queues a message for one session.
    pub(crate) fn deliver(&mut self, deliver: &Deliver, now_ms: u64, orders_streams: bool) -> Outcome {
        let message = deliver.message.as_ref().ok_or(Refusal::Invalid)?;
        message::validate_message(message)?;
        let qos = parse_queued_qos(deliver.qos)?;
        let group = if deliver.group.is_empty() { None } else { Some(parse_shared_filter(&deliver.group)?) };
        let origin = deliver.origin.as_ref();
        outbox_dedup::check_origin(origin)?;
        if deliver.identifiers.len() > MAX_FILTERS {
            return Err(Refusal::Limit);
        }
        let number = self.target_session(deliver, group.as_ref())?;
        let Some(session) = self.sessions.get(&number) else { return Err(Refusal::NoSession) };
        // The IDs and times of a stream follow from its positions, which a message with its own would break.
        if message.moved.is_some() && session.is_stream() {
            return Err(Refusal::Invalid);
        }
        // A worker's queue keeps room for new messages, each of which would otherwise displace an old one.
        if let Some(moved) = &message.moved
            && (session.is_full(message::size(message))
                || (moved.reason.is_empty() && session.is_half_full()))
        {
            return Err(Refusal::Limit);
        }
        let is_superseded = deliver.replay_epoch > 0 && session.replay.is_superseded(message);
        let destination = match &group {
            None => Destination::Client(session.client().clone()),
            Some(filter) => Destination::Group(filter.clone()),
        };
        let mut fanout = Fanout { orders_streams, ..self.fanout(message, qos) };
        if !is_superseded
            && !message::is_expired(message, now_ms)
            && self.outbox_dedup.is_new(origin, destination)
        {
            let mut identifiers: SmallVec<u32, 1> = deliver.identifiers.iter().copied().collect();
            identifiers.sort_unstable();
            identifiers.dedup();
            if deliver.replay_epoch > 0 {
                fanout.topic = None;
            }
            self.queue_for_session(
                number,
                &mut fanout,
                DeliveryOptions { qos, retain: deliver.retain, identifiers, group },
            );
        }
        Ok(self.finish(fanout))
    }

    /// Queues the most recently stored message for one more session, with its own delivery options. Returns false if
    /// that is not possible. Use it only to build a state outside the Raft log, where each [`Deliver`] stores its own
    /// message.
    pub fn deliver_again(&mut self, deliver: &Deliver) -> bool {
        let number = self.messages.last();
        let (Some(message), Ok(qos)) = (&deliver.message, parse_queued_qos(deliver.qos)) else {
            return false;
        };
        let Ok(session) = self.target_session(deliver, None) else { return false };
        if !self.messages.is_referenced(number) {
            return false;
        }
        let mut fanout = Fanout { number, ..self.fanout(message, qos) };
        let identifiers = deliver.identifiers.iter().copied().collect();
        self.queue_for_session(
            session,
            &mut fanout,
            DeliveryOptions { qos, retain: deliver.retain, identifiers, group: None },
        );
        fanout.outcome.queued > 0
    }

    /// Returns the session that a message is for. It must still be a member of `group`, if given, and a replay must
    /// still be running.
    fn target_session(&self, deliver: &Deliver, group: Option<&TopicFilter>) -> Result<u64, Refusal> {
        if deliver.replay_epoch > 0 {
            let number = self.owned_session(&deliver.client_id, deliver.replay_epoch)?;
            let session = self.sessions.get(&number).filter(|session| session.replay.is_running());
            return session.map(|_| number).ok_or(Refusal::StaleEpoch);
        }
        let entry = self.clients.get(deliver.client_id.as_str()).ok_or(Refusal::NoSession)?;
        let session =
            entry.session.and_then(|number| self.sessions.get(&number)).ok_or(Refusal::NoSession)?;
        let is_member = group.is_none_or(|filter| session.subscriptions.contains_key(filter));
        is_member.then(|| session.number()).ok_or(Refusal::NoSession)
    }

    fn fanout<'a>(&self, message: &'a Message, qos: QoS) -> Fanout<'a> {
        Fanout {
            message,
            qos,
            number: self.messages.next(),
            bytes: message::size(message),
            topic: message.retain.then(|| message.topic.as_str().into()),
            outcome: Enqueued::default(),
            in_outbox: false,
            is_redispatched: false,
            orders_streams: false,
            ahead: Vec::new(),
        }
    }

    fn queue_for_session(&mut self, number: u64, fanout: &mut Fanout<'_>, delivery_options: DeliveryOptions) {
        let Some(session) = self.sessions.get_mut(&number).map(Arc::make_mut) else { return };
        if fanout.orders_streams && session.is_stream() {
            let received_ms = session.date(fanout.message.received_ms);
            if received_ms != fanout.message.received_ms {
                return fanout.ahead.push(Redated {
                    session: number,
                    received_ms,
                    options: delivery_options,
                });
            }
        }
        let is_connected = |client: &str| self.clients.get(client).is_some_and(|entry| entry.owner.connected);
        // A replay that has lost its connection never goes on, and would record topics until the next claim.
        if let Some(topic) = &fanout.topic
            && session.replay.is_running()
            && is_connected(session.client())
        {
            session.replay.record_live(topic, fanout.message.version);
        }
        self.queued.subtract(session.queue.usage());
        let offered = if fanout.is_redispatched {
            session.append(fanout.number, fanout.bytes, delivery_options)
        } else {
            // A stream is always full, so its limit must also cover the publisher's client ID and user name.
            let bytes = if session.is_stream() { fanout.message.encoded_len() as u32 } else { fanout.bytes };
            session.offer(fanout.number, bytes, delivery_options, is_connected)
        };
        self.queued.add(session.queue.usage());
        let dropped = offered.dropped.len() as u32 + u32::from(!offered.queued);
        if dropped > 0 && session.is_stream() {
            // Rolling over loses nothing that was promised, but a message that is too large is lost.
            if !offered.queued {
                self.drop_counts.add(number, 1);
                self.overflowed.push(session.client().clone());
            }
        } else if dropped > 0 {
            fanout.outcome.dropped += dropped;
            self.drop_counts.add(number, dropped.into());
            self.overflowed.push(session.client().clone());
        }
        if offered.queued {
            fanout.outcome.queued += 1;
            self.messages.add_reference(fanout.number);
            self.touched.push(session.client().clone());
        }
        // Release these last, because an earlier copy of this same message may be among them.
        offered.dropped.into_iter().for_each(|dropped| self.messages.release(dropped));
    }

    fn finish(&mut self, mut fanout: Fanout<'_>) -> Reply {
        if fanout.outcome.queued > 0 || fanout.in_outbox {
            self.messages.store(fanout.message);
        }
        for Redated { session, received_ms, options } in fanout.ahead {
            let message = Message { received_ms, ..fanout.message.clone() };
            let mut copy = self.fanout(&message, fanout.qos);
            self.queue_for_session(session, &mut copy, options);
            fanout.outcome.queued += copy.outcome.queued;
            self.finish(copy);
        }
        Reply::Enqueued(fanout.outcome)
    }
}

impl Fanout<'_> {
    /// Combines the options of a session's matching subscriptions into delivery options. A QoS 0 message is queued like one
    /// with QoS 1, and the session's owner completes it.
    fn delivery_options(&self, options: &[Options], group: Option<TopicFilter>) -> DeliveryOptions {
        let granted = options.iter().map(|options| options.qos).max().unwrap_or(QoS::AtMostOnce);
        let identifiers =
            options.iter().map(|options| options.identifier).filter(|identifier| *identifier > 0);
        let mut identifiers: SmallVec<u32, 1> = identifiers.collect();
        identifiers.sort_unstable();
        identifiers.dedup();
        DeliveryOptions {
            qos: granted.min(self.qos.max(QoS::AtLeastOnce)),
            retain: self.message.retain && options.iter().any(|options| options.retain_as_published),
            identifiers,
            group,
        }
    }
}

/// Parses the QoS of a queued message, which must be 1 or 2.
fn parse_queued_qos(field: u32) -> Result<QoS, Refusal> {
    parse_qos(field).ok().filter(|qos| *qos != QoS::AtMostOnce).ok_or(Refusal::Invalid)
}

pub(crate) fn parse_shared_filter(filter: &str) -> Result<TopicFilter, Refusal> {
    TopicFilter::new(filter).ok().filter(TopicFilter::is_shared).ok_or(Refusal::Invalid)
}
