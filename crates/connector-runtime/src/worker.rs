//! The task of one worker. It attaches the session, brings its subscriptions in line with the definition, and moves its
//! messages. After any change to the connector or its files, it starts over. Start at [`Worker::run`].

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use zwerm_api_types::ConnectorState;
use zwerm_broker::{Attached, Attachment, Broker, Detach};
use zwerm_cluster::ClusterData;
use zwerm_connector::{Context, Definition, Failure, RetainedState, Secrets};
use zwerm_state_machine::QueueIds;
use zwerm_state_machine::records::set_connector::Change;
use zwerm_state_machine::records::{Connector, PauseConnector, WorkerReady};

use crate::checks::Checked;
use crate::dead_letters::DeadLetterWriter;
use crate::inbound::Intake;
use crate::outbound::Outbound;
use crate::panics::PanicGuard;
use crate::queue::Queue;
use crate::status::Status;
use crate::text::shorten;
use crate::transfer::{Ending, Transfer};
use crate::{session, stream};

/// The delay before a lost session is claimed again. The supervisor ends the worker meanwhile if it has moved.
const RECLAIM_DELAY: Duration = Duration::from_secs(1);

/// What a worker should run. The supervisor drops the sender to end the worker.
pub(crate) type Assignments = watch::Receiver<Arc<Checked>>;

/// One worker of a connector.
#[derive(Debug)]
pub(crate) struct Worker {
    pub(crate) broker: Broker,
    pub(crate) cluster: ClusterData,
    pub(crate) secrets: Secrets,
    pub(crate) max_message_bytes: usize,
    pub(crate) status: Arc<Status>,
}

/// Resolves when there is a new assignment, or no more. The assignment still counts as unseen afterwards.
async fn changed(assignments: &Assignments) {
    drop(assignments.clone().changed().await);
}

impl Worker {
    /// Runs until there is no assignment any more.
    pub(crate) async fn run(self, mut assignments: Assignments) {
        let mut guard = PanicGuard::default();
        while assignments.has_changed().is_ok() {
            let checked = Arc::clone(&assignments.borrow_and_update());
            let Ok(definition) = &checked.definition else {
                // The session keeps the subscriptions that a node which understood the definition has made.
                self.status.set(ConnectorState::Unplaced);
                changed(&assignments).await;
                continue;
            };
            let ending = guard.run(self.own_session(&checked, definition, &assignments)).await;
            let retry = async {
                match ending {
                    Ok(Ending::Interrupted) => return,
                    Ok(Ending::Lost) => {}
                    Ok(Ending::Stopped(reason)) => self.pause(&checked.record, &reason).await,
                    Err((failure, delay)) => {
                        self.status.failed(&failure);
                        return sleep(delay).await;
                    }
                }
                sleep(RECLAIM_DELAY).await;
            };
            tokio::select! {
                () = retry => {}
                () = changed(&assignments) => {}
            }
        }
    }

    /// Returns the connector as the control group has it now, unless it no longer has this worker.
    fn current(&self) -> Option<Arc<Connector>> {
        let control = self.cluster.control.state();
        control
            .connectors()
            .get(&self.status.connector)
            .filter(|record| self.status.index < record.workers)
            .cloned()
    }

    async fn own_session(
        &self,
        checked: &Checked,
        definition: &Definition,
        assignments: &Assignments,
    ) -> Ending {
        let cluster = &self.cluster;
        let is_stream = checked.record.stream.is_some();
        if !cluster.lease.is_valid() || self.current().is_none() {
            return Ending::Lost;
        }
        let attaching =
            self.broker.attach_connector(&self.status.client_id, false, definition.common.queue_qos0);
        let mut attached = match attaching.await {
            Ok(attached) => attached,
            Err(error) => {
                self.status
                    .failed(&Failure::temporary(format!("cannot open the connector's queue: {error}")));
                return Ending::Lost;
            }
        };
        let is_prepared = tokio::select! {
            is_prepared = self.prepare(&mut attached, &checked.record, definition) => is_prepared,
            () = changed(assignments) => false,
        };
        let Attached { mut attachment, session_present, .. } = attached;
        let ending = if is_prepared && !is_stream {
            self.transfer(&mut attachment, checked, definition, assignments).await
        } else {
            Ending::Lost
        };
        if !matches!(ending, Ending::Stopped(_)) {
            self.status.set(ConnectorState::Starting);
        }
        // If the connector was deleted during the claim, its cleanup may be over, and nothing else would remove this session.
        // A session that was in use is left to the cleanup, which first saves its messages.
        let session_expiry = (!session_present && !is_prepared && self.current().is_none()).then_some(0);
        attachment.detach(Detach { session_expiry, ..Detach::default() }).await;
        if !(is_prepared && is_stream) {
            return ending;
        }
        // A stream's session stays offline, because nothing is delivered from it.
        tokio::select! {
            () = stream::enforce_retention(cluster, &checked.record, &self.status) => Ending::Lost,
            () = changed(assignments) => {
                self.status.set(ConnectorState::Starting);
                Ending::Interrupted
            }
        }
    }

    /// Updates the subscriptions if necessary, and tells the control group. Returns false if that failed.
    async fn prepare(&self, attached: &mut Attached, record: &Connector, definition: &Definition) -> bool {
        let Some(current) = self.current().filter(|current| current.version == record.version) else {
            return false;
        };
        let queue = Queue::new(&self.cluster, self.status.client_id.clone());
        if session::unless_kicked(&mut attached.attachment, queue.count_drops()).await != Some(Ok(())) {
            return false;
        }
        let worker = self.status.index;
        let wanted = session::subscriptions(record, definition);
        let existing: Vec<String> = attached.filters().map(str::to_owned).collect();
        if current.is_ready(worker) && session::has_filters(&existing, &wanted) {
            return true;
        }
        if !session::subscribe(&mut attached.attachment, &existing, wanted).await {
            self.status
                .failed(&Failure::temporary("cannot subscribe to the connector's topics at the moment"));
            return false;
        }
        let ready = Change::Ready(WorkerReady { worker, version: record.version });
        let reported = self.cluster.change_connector(&record.name, ready, "");
        session::unless_kicked(&mut attached.attachment, reported).await == Some(Ok(()))
    }

    async fn transfer(
        &self,
        attachment: &mut Attachment,
        checked: &Checked,
        definition: &Definition,
        assignments: &Assignments,
    ) -> Ending {
        let cluster = &self.cluster;
        let status = &*self.status;
        let context = Context {
            name: status.connector.clone(),
            worker: status.index,
            cluster_id: cluster.cluster_id().await,
            secrets: self.secrets.clone(),
        };
        let queue = Queue::new(cluster, status.client_id.clone());
        let Some(Ok(listing)) = session::unless_kicked(attachment, queue.list(0)).await else {
            return Ending::Lost;
        };
        let ids = QueueIds::new(
            &context.cluster_id,
            &status.client_id,
            attachment.session_number(),
            listing.kept_ids,
        );
        let common = &definition.common;
        let mut transfer = Transfer {
            cluster,
            outbound: Outbound::new(ids, &common.conditions, status),
            intake: Intake::new(common.on_rejected, self.max_message_bytes, status),
            dead_letters: DeadLetterWriter::new(&self.broker, status),
            attachment,
            status,
            is_shared: checked.record.workers > 1,
            version: checked.record.version,
        };
        status.set_retained(RetainedState::default());
        if checked.record.paused_reason.is_some() {
            status.set(ConnectorState::Paused);
        } else if !checked.problems.is_empty() {
            status.set(ConnectorState::Unplaced);
        } else {
            status.set(ConnectorState::Starting);
            return transfer.run(definition, &context, changed(assignments)).await;
        }
        transfer.hold(changed(assignments)).await
    }

    /// Pauses the connector, unless an operator has changed it meanwhile.
    async fn pause(&self, record: &Connector, reason: &str) {
        let pause = Change::Pause(PauseConnector { reason: Some(shorten(reason)), base: record.version });
        if let Err(error) = self.cluster.change_connector(&record.name, pause, &self.status.client_id).await {
            tracing::debug!(connector = record.name, %error, "failed to pause a connector");
        }
    }
}
