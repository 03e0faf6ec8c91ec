//! Processes one client's SUBSCRIBE and UNSUBSCRIBE packets, and produces their reason codes.
//!
//! The subscriptions of a clean session exist only on this node and in its routes. Those of a persistent session are
//! committed in its shard and routed there. They are also registered on this node, for what takes the mailbox
//! (`delivery/path.rs`). Start at [`Subscribing::subscribe`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64};

use bytestring::ByteString;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use smallvec::SmallVec;
use tokio::sync::Semaphore;
use zwerm_cluster::{Cluster, Routed};
use zwerm_routing::{Destination, Interest};
use zwerm_runtime::Tasks;
use zwerm_state_machine::records::{self, EndReplay, Subscription};
use zwerm_wire::{
    QoS, ReasonCode, RetainHandling, Subscribe, SubscribeFilter, SubscribeOptions, TopicFilter,
};

use super::replay::{Budget, Head, Replay, ReplayGuard, Retained, WantedReplay, wants_replay};
use crate::delivery::{
    DeliveryPath, FilterOutcome, LocalSessions, Mailbox, Scope, SessionKey, Subscriber, Subscriptions,
    is_implied,
};
use crate::durable::LeftOver;
use crate::message::is_sys;
use crate::publish::BarrierGuard;
use crate::stream::is_stream_filter;

/// Publishes this node's current route for a filter. Returns `None` if the node is stopping.
pub(crate) async fn route(
    cluster: &Cluster,
    subscriptions: &Subscriptions,
    filter: &TopicFilter,
) -> Option<Routed> {
    let permit = cluster.routes.permit().await?;
    let send = |interest, connected| permit.set_with_members(filter.clone(), interest, connected);
    if is_implied(cluster, filter, Destination::Node(cluster.own.id)) || is_stream_filter(filter) {
        // No command is needed, but the reply still waits until every node sees this one as up.
        return Some(send(Interest::NONE, Vec::new()));
    }
    Some(subscriptions.with_route(filter, |client_id| cluster.shard_of(client_id), send))
}

/// One client's context for changing subscriptions.
#[derive(Debug, Clone)]
pub(crate) struct Subscribing {
    pub(crate) cluster: Cluster,
    pub(crate) local: Arc<LocalSessions>,
    pub(crate) retained: Arc<Retained>,
    pub(crate) tasks: Tasks,
    pub(crate) key: SessionKey,
    /// The mailbox, which also holds the client ID.
    pub(crate) mailbox: Arc<Mailbox>,
    /// The epoch of this ownership of the client ID.
    pub(crate) epoch: u64,
    pub(crate) is_durable: bool,
    /// Whether new subscriptions should also queue QoS 0 messages.
    pub(crate) wants_qos0_queued: bool,
    /// Whether subscriptions that are not authorized are granted.
    pub(crate) grants_unauthorized: bool,
    /// Limits concurrent replays. `None` for an administrator, who only removes subscriptions.
    pub(crate) replays: Option<Arc<Semaphore>>,
    pub(crate) left_over: LeftOver,
}

/// A filter of a SUBSCRIBE that has been added to the local table.
struct FilterRequest {
    subscriber: Arc<Subscriber>,
    filter: SubscribeFilter,
    is_new: bool,
    replay_guard: Option<ReplayGuard>,
}

impl Subscribing {
    /// The maximum number of one client's SUBSCRIBEs with a replay in progress.
    pub(crate) const MAX_REPLAYS: usize = 4;

    pub(super) fn client_id(&self) -> &ByteString {
        self.mailbox.client_id()
    }

    /// See [`Attachment::subscribe`](crate::Attachment::subscribe). The client's later publishes wait until `barrier` is
    /// dropped.
    pub(crate) fn subscribe(
        self,
        subscribe: Subscribe,
        barrier: BarrierGuard,
    ) -> BoxFuture<'static, Vec<ReasonCode>> {
        let Subscribe { subscription_id, filters, .. } = subscribe;
        let mut requests = Vec::with_capacity(filters.len());
        // All replays begin before a live message of any of the subscriptions can arrive.
        let begin = |filter: SubscribeFilter| {
            let filter = SubscribeFilter { filter: filter.filter.detached(), ..filter };
            (wants_replay(&filter).then(|| ReplayGuard::new(&self.mailbox, &filter.filter)), filter)
        };
        for (replay_guard, filter) in filters.into_iter().map(begin).collect::<SmallVec<_, 4>>() {
            let path = if self.is_durable { self.path(&filter) } else { DeliveryPath::default() };
            let subscriber = Arc::new(self.subscriber(filter.options, subscription_id, path));
            let is_new = self.local.subscriptions.add(&filter.filter, Arc::clone(&subscriber));
            // A socket joins its rooms without retained messages, and expects none.
            if (is_new || filter.options.retain_handling == RetainHandling::Send)
                && !self.mailbox.permissions().kind().is_socket()
            {
                let outcome = replay_guard.is_none().then_some(FilterOutcome::NoRetained);
                self.mailbox.activity().note_filter(filter.filter.as_str(), outcome);
            }
            // A policy change reviews only existing subscriptions, so check again in case it changed just before.
            subscriber.update_coverage(&filter.filter, &self.local.rules);
            requests.push(FilterRequest { subscriber, filter, is_new, replay_guard });
        }
        if self.is_durable {
            self.subscribe_durable(requests, barrier).boxed()
        } else {
            self.subscribe_transient(requests, barrier).boxed()
        }
    }

    /// Returns the path for a subscription of a persistent session.
    fn path(&self, SubscribeFilter { filter, options }: &SubscribeFilter) -> DeliveryPath {
        // `$SYS` values describe the present and mostly reach only local clients, and sockets rely on implied routes.
        let queues_qos0 = self.wants_qos0_queued
            && !is_sys(filter.parts().filter)
            && !self.mailbox.permissions().kind().is_socket();
        let old = self.local.subscriptions.path_of(filter, self.key);
        DeliveryPath::choose(filter, Scope::of(options.qos, queues_qos0), old, self.has_sticky_paths())
    }

    pub(super) fn has_sticky_paths(&self) -> bool {
        self.mailbox.permissions().kind().is_mqtt()
    }

    pub(super) fn subscriber(
        &self,
        options: SubscribeOptions,
        subscription_id: Option<std::num::NonZeroU32>,
        path: DeliveryPath,
    ) -> Subscriber {
        if self.is_durable {
            self.mailbox.note_path(path.queued);
        }
        Subscriber {
            key: self.key,
            client_id: self.client_id().clone(),
            mailbox: Arc::clone(&self.mailbox),
            options,
            subscription_id,
            durable: self.is_durable,
            path,
            covered: AtomicU64::default(),
            saturated_samples: AtomicU8::default(),
        }
    }

    async fn subscribe_transient(
        self,
        requests: Vec<FilterRequest>,
        barrier: BarrierGuard,
    ) -> Vec<ReasonCode> {
        let filters = requests.iter().map(|request| request.filter.filter.clone()).collect();
        let reasons = reason_codes(&requests, &self.route(filters).await);
        let wanted = requests.into_iter().filter_map(|request| {
            let is_new = request.is_new;
            request.into_wanted_replay(is_new)
        });
        let replays = self.retained.look_up(wanted.collect()).await;
        // Boxed because most subscriptions have nothing to replay.
        let is_replayed = replays.is_empty() || Box::pin(self.replay_transient(replays, barrier)).await;
        fail_unless(is_replayed, reasons)
    }

    /// Starts the replays of a clean session, and queues their heads. Returns false if one of them could not be read.
    async fn replay_transient(self, mut replays: Vec<Replay>, barrier: BarrierGuard) -> bool {
        debug_assert!(self.replays.is_some(), "only a connection adds subscriptions");
        let Some(slots) = self.replays else { return false };
        let budget = Budget::new(barrier);
        let heads: Vec<_> = replays.iter_mut().map(|replay| replay.head(budget.clone())).collect();
        // To bound memory, the SUBACK waits for an older replay to finish if the client has too many.
        let slot = match Arc::clone(&slots).try_acquire_owned() {
            Ok(slot) => Ok(slot),
            Err(_) => {
                // Release the barrier. The older replay waits for acknowledgments, which may be stuck behind the
                // client's publishes.
                budget.release_barrier();
                slots.acquire_owned().await
            }
        };
        // The semaphore is never closed.
        let Ok(slot) = slot else { return false };
        let retained = self.retained;
        self.tasks.spawn("subscription change", async move {
            retained.replay(replays).await;
            drop(slot);
        });
        let heads = join_all(heads).await;
        // There is no await from here to the reply. So the SUBACK goes out first.
        let is_complete = heads.iter().all(Result::is_ok);
        heads.into_iter().flatten().for_each(Head::queue);
        budget.release_barrier();
        is_complete
    }

    /// Subscribes a persistent session. The reply waits until all retained messages are committed to its queue.
    async fn subscribe_durable(self, requests: Vec<FilterRequest>, barrier: BarrierGuard) -> Vec<ReasonCode> {
        let client_id = self.client_id().to_string();
        let epoch = self.epoch;
        let replay = requests.iter().any(|request| request.replay_guard.is_some());
        let shard = self.cluster.shard_of(&client_id).map(Destination::Shard);
        let implied = |filter| shard.is_some_and(|shard| is_implied(&self.cluster, filter, shard));
        let subscribe = records::Subscribe {
            client_id: client_id.clone(),
            epoch,
            subscriptions: requests
                .iter()
                .map(|request| request.record(implied(&request.filter.filter)))
                .collect(),
            replay,
            only_keeps: false,
        };
        let (subscribed, queue_end) = match self.cluster.shards.subscribe(subscribe).await {
            Ok(subscribed) => (subscribed.filters, subscribed.queue_end),
            Err(error) => {
                tracing::debug!(%error, "failed to commit a subscription of a persistent session");
                return requests.iter().map(|_| ReasonCode::UnspecifiedError).collect();
            }
        };
        self.left_over.note_subscribe(queue_end);
        let wanted =
            requests.iter().zip(&subscribed).map(|(request, done)| (&request.filter.filter, done.since));
        let local = self.route(requests.iter().map(|request| request.filter.filter.clone()).collect());
        let (local, shard) = tokio::join!(local, self.wait_shard_routes(wanted));
        let routed: Vec<bool> = local.iter().zip(&shard).map(|(local, shard)| *local && *shard).collect();
        let reasons = reason_codes(&requests, &routed);
        let switching = requests.iter().zip(&routed).filter(|(_, routed)| **routed);
        let switching: Vec<_> = switching
            .filter(|(request, _)| request.subscriber.path != request.subscriber.path.confirmed())
            .map(|(request, _)| (request.filter.filter.clone(), Arc::clone(&request.subscriber)))
            .collect();
        let wanted = requests
            .into_iter()
            .zip(&subscribed)
            .filter_map(|(request, done)| request.into_wanted_replay(!done.existed));
        let replays = self.retained.look_up(wanted.collect()).await;
        self.finish_switch(switching).await;
        let replays: Vec<Replay> = replays
            .into_iter()
            .map(|replay| replay.into_durable(epoch, queue_end, barrier.clone()))
            .collect();
        drop(barrier);
        // Boxed because most subscriptions have nothing to replay.
        let is_replayed = replays.is_empty() || Box::pin(self.retained.replay(replays)).await;
        if replay && let Err(error) = self.cluster.shards.end_replay(EndReplay { client_id, epoch }).await {
            tracing::debug!(%error, "failed to submit the end of a retained replay");
        }
        fail_unless(is_replayed, reasons)
    }

    /// Publishes this node's route for each filter, and returns for each whether every node has applied it.
    pub(super) async fn route(&self, filters: Vec<TopicFilter>) -> Vec<bool> {
        let mut sent: Vec<Option<Routed>> = Vec::with_capacity(filters.len());
        for filter in &filters {
            sent.push(route(&self.cluster, &self.local.subscriptions, filter).await);
        }
        let mut routed = Vec::with_capacity(sent.len());
        for sent in sent {
            routed.push(match sent {
                Some(sent) => sent.await.is_ok(),
                None => false,
            });
        }
        routed
    }

    /// Waits until every node routes these filters to the client's shard, as of these versions.
    pub(super) async fn wait_shard_routes<'a>(
        &self,
        wanted: impl Iterator<Item = (&'a TopicFilter, u64)>,
    ) -> Vec<bool> {
        let Some(shard) = self.cluster.shard_of(self.client_id()) else { return Vec::new() };
        let cluster = &self.cluster;
        join_all(wanted.map(|(filter, since)| cluster.routed.wait(shard, filter, since))).await
    }

    /// See [`Attachment::unsubscribe`](crate::Attachment::unsubscribe).
    pub(crate) fn unsubscribe(self, filters: Vec<TopicFilter>) -> BoxFuture<'static, Vec<ReasonCode>> {
        let dependents = self.keep_dependents(&filters);
        if dependents.is_empty() {
            return self.remove(filters);
        }
        async move {
            self.switch_to_queue(dependents).await;
            self.remove(filters).await
        }
        .boxed()
    }

    fn remove(self, filters: Vec<TopicFilter>) -> BoxFuture<'static, Vec<ReasonCode>> {
        let remove = |filter: &TopicFilter| self.local.subscriptions.remove(filter, self.key);
        let existed: Vec<bool> = filters.iter().map(remove).collect();
        self.mailbox.cancel_replays(&filters);
        self.forget_decisions(&filters);
        self.stop_readers(&filters);
        async move {
            let mut existed = existed;
            for (filter, _) in filters.iter().zip(&existed).filter(|(_, existed)| **existed) {
                // Local delivery has already stopped, so there is no need to wait for the route.
                drop(route(&self.cluster, &self.local.subscriptions, filter).await);
            }
            if self.is_durable {
                let client_id = self.client_id().to_string();
                let epoch = self.epoch;
                let filters = filters.iter().map(ToString::to_string).collect();
                let unsubscribe = records::Unsubscribe { client_id, epoch, filters };
                match self.cluster.shards.unsubscribe(unsubscribe).await {
                    Ok(unsubscribed) => existed = unsubscribed.existed,
                    Err(error) => {
                        tracing::debug!(%error, "failed to remove a subscription of a persistent session");
                        return existed.iter().map(|_| ReasonCode::UnspecifiedError).collect();
                    }
                }
            }
            existed.into_iter().map(unsubscribed).collect()
        }
        .boxed()
    }
}

impl FilterRequest {
    /// Returns the request for retained messages, unless the subscription gets none. `is_new` is false if it existed.
    fn into_wanted_replay(self, is_new: bool) -> Option<WantedReplay> {
        let Self { subscriber, filter: SubscribeFilter { filter, options }, replay_guard, .. } = self;
        let guard =
            replay_guard.filter(|_| is_new || options.retain_handling != RetainHandling::SendIfNew)?;
        Some(WantedReplay { filter, subscriber, guard })
    }

    fn record(&self, implied: bool) -> Subscription {
        let options = &self.filter.options;
        let mut record = Subscription {
            filter: self.filter.filter.to_string(),
            qos: u32::from(options.qos as u8),
            no_local: options.no_local,
            retain_as_published: options.retain_as_published,
            identifier: self.subscriber.subscription_id.map_or(0, std::num::NonZeroU32::get),
            implied,
            ..Subscription::default()
        };
        self.subscriber.path.write_to(&mut record);
        record
    }
}

fn reason_codes(requests: &[FilterRequest], routed: &[bool]) -> Vec<ReasonCode> {
    let code = |(request, routed): (&FilterRequest, &bool)| {
        if *routed { granted(request.filter.options.qos) } else { ReasonCode::UnspecifiedError }
    };
    requests.iter().zip(routed).map(code).collect()
}

/// Turns all reason codes into errors if the retained messages could not be replayed.
fn fail_unless(is_replayed: bool, mut reasons: Vec<ReasonCode>) -> Vec<ReasonCode> {
    if !is_replayed {
        reasons.fill(ReasonCode::UnspecifiedError);
    }
    reasons
}

fn granted(qos: QoS) -> ReasonCode {
    match qos {
        QoS::AtMostOnce => ReasonCode::Success,
        QoS::AtLeastOnce => ReasonCode::GrantedQoS1,
        QoS::ExactlyOnce => ReasonCode::GrantedQoS2,
    }
}

fn unsubscribed(existed: bool) -> ReasonCode {
    if existed { ReasonCode::Success } else { ReasonCode::NoSubscriptionExisted }
}
