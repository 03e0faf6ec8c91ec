//! Graceful drain of a node: it stops accepting connections, transfers its leaderships, and then disconnects its
//! clients at a limited rate.
//!
//! Operators request a drain over HTTP ([`NodeControl`]), and shutdown requests one through [`Drainer::finish`]. A request
//! changes the node's state at once, and one task does the slow steps. The gateway closes the listeners and the broker
//! disconnects the clients. Start at [`Drainer::change`] and [`Drainer::run`].

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use zwerm_admin::{Archive, ControlError, ControlFuture, NodeControl};
use zwerm_api_types::{
    DeleteClientRequest, DeletedClient, Drain, DrainRequest, DrainState, Leaving, NodeId, RemoveRequest,
    Replicas, Verifying,
};
use zwerm_broker::Broker;
use zwerm_cluster::{Backup, BackupError, Cluster, LeaveError, ReplicasError};
use zwerm_gateway::{AcceptGate, TokenBucket};
use zwerm_state_machine::limits::MAX_CLIENT_ID;
use zwerm_wire::ReasonCode;

/// How long to wait for leadership transfers before disconnecting clients, so that their reconnects do not depend on
/// this node.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval for disconnecting a batch of clients and for polling progress.
const TICK: Duration = Duration::from_millis(50);
/// The interval between two progress lines in the log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The share of the shutdown grace period, in tenths, within which all disconnects are started. The rest lets them
/// complete.
const DISCONNECT_GRACE_TENTHS: u32 = 7;

/// How long a request waits for the listeners to reopen.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for a session to be deleted.
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of a requested drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DrainOptions {
    permanent: bool,
    /// The deadline for starting all disconnects, which overrides the configured rate.
    deadline: Option<Instant>,
}

impl DrainOptions {
    /// Returns the reason code for MQTT 5.0 clients (MQTT 5.0 section 4.11).
    fn reason(self) -> ReasonCode {
        if self.permanent { ReasonCode::ServerMoved } else { ReasonCode::UseAnotherServer }
    }
}

/// Drains and undrains the node, and implements the other node operations of the HTTP API.
#[derive(Debug)]
pub(crate) struct Drainer {
    broker: Broker,
    cluster: Cluster,
    accept_gate: AcceptGate,
    /// The number of clients to disconnect per second.
    rate: NonZeroU32,
    /// The requested drain, or `None` if the node should serve clients.
    options: watch::Sender<Option<DrainOptions>>,
    /// Changed only while `options` is locked.
    state: watch::Sender<DrainState>,
    /// Whether the process is shutting down, after which the drain cannot be changed or undone.
    is_shutting_down: AtomicBool,
}

impl Drainer {
    pub(crate) fn new(broker: Broker, cluster: Cluster, accept_gate: AcceptGate, rate: NonZeroU32) -> Self {
        let options = watch::Sender::default();
        let state = watch::Sender::default();
        Self { broker, cluster, accept_gate, rate, options, state, is_shutting_down: AtomicBool::new(false) }
    }

    /// Completes the requested drains until `stop` is cancelled.
    pub(crate) async fn run(&self, stop: CancellationToken) {
        let mut requests = self.options.subscribe();
        loop {
            let options = *requests.borrow_and_update();
            let request = requests.clone();
            let work = async {
                if let Some(options) = options {
                    self.drain(options).await;
                    let current = request.borrow();
                    if !current.has_changed() {
                        self.state.send_replace(DrainState::Drained);
                        tracing::info!("drained: no clients left");
                    }
                }
                std::future::pending::<()>().await;
            };
            // A new request cancels the current work and starts over. That is safe, because disconnecting a client is
            // idempotent.
            tokio::select! {
                () = stop.cancelled() => return,
                changed = requests.changed() => if changed.is_err() { return },
                () = work => {}
            }
        }
    }

    /// Returns the progress of the drain.
    pub(crate) fn status(&self) -> Drain {
        let state = *self.state.borrow();
        let permanent = self.options.borrow().is_some_and(|options| options.permanent);
        Drain {
            state,
            permanent,
            clients_left: self.broker.connections() as u64,
            groups_led: self.cluster.groups_led() as u64,
        }
    }

    /// Returns why the node is not ready for clients, or `None` if it is serving.
    pub(crate) fn not_ready(&self) -> Option<String> {
        let state = *self.state.borrow();
        match state {
            DrainState::Serving => None,
            DrainState::Draining => {
                Some(format!("this node is draining: {} clients left", self.broker.connections()))
            }
            DrainState::Drained => {
                let name = &self.cluster.own.name;
                Some(format!(
                    "this node is drained; run `zwerm ctl node undrain {name}` to accept clients again"
                ))
            }
        }
    }

    /// Drains the node before shutdown, if another node can accept its clients. Returns when no client is left, or
    /// after `grace`.
    pub(crate) async fn finish(&self, grace: Duration) {
        self.is_shutting_down.store(true, Ordering::Relaxed);
        if grace.is_zero() || self.broker.redirect_addresses().is_empty() {
            return;
        }
        let deadline = Instant::now() + grace * DISCONNECT_GRACE_TENTHS / 10;
        self.options.send_modify(|options| {
            let permanent = options.is_some_and(|options| options.permanent);
            *options = Some(DrainOptions { permanent, deadline: Some(deadline) });
            self.apply(*options);
        });
        let mut state = self.state.subscribe();
        let drained = async {
            while *state.borrow_and_update() != DrainState::Drained {
                tokio::select! {
                    changed = state.changed() => if changed.is_err() { return },
                    () = sleep(TICK) => if self.broker.redirect_addresses().is_empty() {
                        // All other nodes are stopping too, so none can accept the clients.
                        return;
                    },
                }
            }
        };
        if timeout(grace, drained).await.is_err() {
            let clients_left = self.broker.connections();
            tracing::warn!(clients_left, ?grace, "node.shutdown_grace expired before the drain finished");
        }
    }

    /// Requests a drain or its end, and returns the resulting status.
    fn change(&self, options: Option<DrainOptions>) -> Result<Drain, ControlError> {
        let mut state = None;
        self.options.send_if_modified(|current| {
            if self.is_shutting_down.load(Ordering::Relaxed) {
                return false;
            }
            let is_changed = std::mem::replace(current, options) != options;
            if is_changed {
                self.apply(options);
            }
            state = Some(*self.state.borrow());
            is_changed
        });
        let state = state.ok_or_else(|| ControlError::Refused("this node is shutting down".to_owned()))?;
        Ok(Drain { state, ..self.status() })
    }

    /// Starts or stops rejecting clients. The caller has locked `options`.
    fn apply(&self, options: Option<DrainOptions>) {
        self.cluster.set_draining(options.is_some());
        if let Some(options) = options {
            self.accept_gate.close(options.reason());
            self.state.send_replace(DrainState::Draining);
        } else {
            self.accept_gate.open();
            self.state.send_replace(DrainState::Serving);
            tracing::info!("drain canceled; accepting clients again");
        }
    }

    async fn drain(&self, options: DrainOptions) {
        let Drain { clients_left, groups_led, .. } = self.status();
        tracing::info!(clients_left, groups_led, "draining: no longer accepting connections");
        if timeout(LEADERSHIP_TRANSFER_TIMEOUT, self.wait_for_leadership_transfer()).await.is_err() {
            let groups_led = self.cluster.groups_led();
            tracing::warn!(
                groups_led,
                "timed out transferring leaderships; this node still leads some Raft groups"
            );
        }
        self.disconnect_clients(options).await;
    }

    /// Waits until this node leads no group, or no other node is available to take over.
    async fn wait_for_leadership_transfer(&self) {
        let cluster = &self.cluster;
        while cluster.groups_led() > 0 && !cluster.alternatives().is_empty() {
            sleep(TICK).await;
        }
    }

    /// Disconnects clients at the drain rate until none is left.
    async fn disconnect_clients(&self, options: DrainOptions) {
        let clients = self.broker.connections();
        let rate = disconnect_rate(
            self.rate,
            clients,
            options.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now())),
        );
        let mut tokens = TokenBucket::new(rate, per_tick(rate), Instant::now().into_std());
        let mut leaving = self.broker.drain_clients();
        let mut reported = Instant::now();
        loop {
            let due = tokens.take(usize::MAX, Instant::now().into_std());
            if leaving.disconnect_next(due, options.reason()) < due {
                let clients_left = self.broker.connections();
                if clients_left == 0 {
                    return;
                }
                // Some clients are still disconnecting, and others may have been admitted just before the listeners
                // closed.
                leaving = self.broker.drain_clients();
            }
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                tracing::info!(clients_left = self.broker.connections(), "draining");
            }
            sleep(TICK).await;
        }
    }
}

/// Returns the number of clients to disconnect per second: the configured rate, or more if that is needed to finish
/// `within` the time.
fn disconnect_rate(rate: NonZeroU32, clients: usize, within: Option<Duration>) -> NonZeroU32 {
    let Some(within) = within else { return rate };
    let needed = clients as u128 * 1_000 / within.as_millis().max(1) + 1;
    rate.max(NonZeroU32::new(u32::try_from(needed).unwrap_or(u32::MAX)).unwrap_or(rate))
}

/// Returns the maximum number of clients to disconnect in one round.
fn per_tick(rate: NonZeroU32) -> NonZeroU32 {
    let rounds = u32::try_from(Duration::from_secs(1).as_millis() / TICK.as_millis()).unwrap_or(1);
    NonZeroU32::MIN.saturating_add(rate.get() / rounds)
}

impl NodeControl for Drainer {
    fn log_level(&self, level: Option<&str>) -> Result<String, ControlError> {
        crate::telemetry::log_level(level)
    }

    fn drain(&self, request: DrainRequest) -> ControlFuture<'_, Drain> {
        Box::pin(async move {
            if !request.force && self.broker.redirect_addresses().is_empty() {
                let reason =
                    "no other node is available to accept the clients; start one first, or force the drain";
                return Err(ControlError::Refused(reason.to_owned()));
            }
            let options = DrainOptions { permanent: request.permanent, deadline: None };
            self.change(Some(options))
        })
    }

    fn undrain(&self) -> ControlFuture<'_, Drain> {
        Box::pin(async move {
            let status = self.change(None)?;
            if timeout(LISTEN_TIMEOUT, self.accept_gate.wait_listening()).await.is_err() {
                let reason = if self.options.borrow().is_some() {
                    "another drain began before the listeners had reopened"
                } else {
                    "the drain is canceled, but a listener has not reopened; the node keeps trying, and its log names \
                     the address and the cause"
                };
                return Err(ControlError::Unavailable(reason.to_owned()));
            }
            Ok(status)
        })
    }

    fn leave(&self) -> ControlFuture<'_, Leaving> {
        Box::pin(async move {
            let cluster = &self.cluster;
            let node = cluster.own.id;
            cluster.leave(node).await.map_err(|error| leave_error(&error))?;
            Ok(Leaving { node: NodeId(node) })
        })
    }

    fn remove(&self, request: RemoveRequest) -> ControlFuture<'_, Leaving> {
        Box::pin(async move {
            self.cluster.remove(request.node.0).await.map_err(|error| leave_error(&error))?;
            Ok(Leaving { node: request.node })
        })
    }

    fn set_replicas(&self, request: Replicas) -> ControlFuture<'_, Replicas> {
        Box::pin(async move {
            let set = self.cluster.set_replicas(request.replicas).await;
            set.map(|()| request).map_err(|error| replicas_error(&error))
        })
    }

    fn verify(&self) -> ControlFuture<'_, Verifying> {
        let cluster = &self.cluster;
        Box::pin(async move { Ok(Verifying { node: NodeId(cluster.own.id), pass: cluster.scrub.request() }) })
    }

    fn delete_client(
        &self,
        DeleteClientRequest { client_id }: DeleteClientRequest,
    ) -> ControlFuture<'_, DeletedClient> {
        Box::pin(async move {
            if !(1..=MAX_CLIENT_ID).contains(&client_id.len()) {
                return Err(ControlError::Invalid(format!(
                    "invalid client ID: it must have 1 to {MAX_CLIENT_ID} bytes"
                )));
            }
            match timeout(DELETE_TIMEOUT, self.broker.delete_session(&client_id)).await {
                Ok(Ok(Some(deleted))) => Ok(DeletedClient { client_id, was_connected: deleted.was_connected }),
                Ok(Ok(None)) => Err(ControlError::Refused(format!(
                    "unknown client {client_id:?}: it is not connected and has no session; check the ID, which is case-sensitive"
                ))),
                Ok(Err(error)) => {
                    Err(ControlError::Unavailable(format!("failed to delete the session: {error}; try another node")))
                }
                Err(_) => Err(ControlError::Unavailable(
                    "timed out waiting for the client's shard, which may still delete the session; check `zwerm status`".to_owned(),
                )),
            }
        })
    }

    fn backup(&self) -> ControlFuture<'_, Archive> {
        Box::pin(async move {
            let begun = self.cluster.backup(env!("CARGO_PKG_VERSION")).await;
            let backup = begun.map_err(|error| match error {
                BackupError::Rejected(_) => ControlError::Refused(error.to_string()),
                _ => ControlError::Unavailable(error.to_string()),
            })?;
            let chunks = async |mut backup: Backup| backup.next().await.map(|chunk| (chunk, backup));
            Ok(Box::pin(futures::stream::unfold(backup, chunks)) as Archive)
        })
    }
}

fn replicas_error(error: &ReplicasError) -> ControlError {
    match error {
        ReplicasError::Unavailable => ControlError::Unavailable(error.to_string()),
        _ => ControlError::Refused(error.to_string()),
    }
}

fn leave_error(error: &LeaveError) -> ControlError {
    match error {
        LeaveError::Unavailable => ControlError::Unavailable(error.to_string()),
        _ => ControlError::Refused(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rate(rate: u32) -> NonZeroU32 {
        NonZeroU32::new(rate).unwrap()
    }

    #[test]
    fn rate_exceeds_the_configured_one_only_to_meet_a_deadline() {
        let secs = Duration::from_secs;
        assert_eq!(disconnect_rate(rate(500), 1_000_000, None), rate(500));
        assert_eq!(disconnect_rate(rate(500), 5_000, Some(secs(20))), rate(500));
        assert_eq!(disconnect_rate(rate(500), 100_000, Some(secs(20))), rate(5_001));
        assert_eq!(disconnect_rate(rate(500), 0, Some(Duration::ZERO)), rate(500));
        assert_eq!(disconnect_rate(rate(500), 1_000, Some(Duration::ZERO)), rate(1_000_001));
    }

    #[test]
    fn tick_disconnects_its_share_and_at_least_one_client() {
        assert_eq!([per_tick(rate(1)), per_tick(rate(500))], [rate(1), rate(26)]);
    }
}
