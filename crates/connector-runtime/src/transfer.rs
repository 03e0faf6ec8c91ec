//! Runs an endpoint against an attached session, with a new link after each failure.
//!
//! The endpoint runs in the worker's task, and each wake-up moves everything that is ready. Start at [`Transfer::run`].

use std::future::{pending, poll_fn, ready};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use futures::{FutureExt as _, StreamExt};
use tokio::time::{Instant, sleep};
use zwerm_api_types::ConnectorState;
use zwerm_broker::Attachment;
use zwerm_cluster::ClusterData;
use zwerm_connector::{Backoff, Context, Definition, Event, Failure, FailureKind, Link, RuntimeEnd};

use crate::dead_letters::DeadLetterWriter;
use crate::health::STABLE_MS;
use crate::inbound::Intake;
use crate::look_ahead::Samples;
use crate::outbound::{Fed, MAX_READ, Outbound};
use crate::queue::Queue;
use crate::retained::Retained;
use crate::status::Status;

/// How long an interrupted link may finish the messages that it has, which would otherwise be delivered twice.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest time between two links, which bounds the cost of an endpoint that keeps asking to reconnect.
const MIN_LINK_INTERVAL: Duration = Duration::from_millis(100);
/// The most events, and the most inbound messages, that are taken from the link at once.
const MAX_BATCH: usize = 1_024;

/// Why a worker gives up its session.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The connector or its placement has changed.
    Interrupted,
    /// The session was taken over, or the cluster could not be reached.
    Lost,
    /// A rejected message pauses the connector, for this reason.
    Stopped(String),
}

/// The state of a worker while it owns its session.
pub(crate) struct Transfer<'a> {
    pub(crate) cluster: &'a ClusterData,
    pub(crate) attachment: &'a mut Attachment,
    pub(crate) outbound: Outbound<'a>,
    pub(crate) intake: Intake<'a>,
    pub(crate) dead_letters: DeadLetterWriter<'a>,
    pub(crate) status: &'a Status,
    /// Whether the connector has other workers.
    pub(crate) is_shared: bool,
    /// The version of the connector.
    pub(crate) version: u64,
}

/// The runtime's side of one run of the endpoint.
struct Run<'a> {
    end: RuntimeEnd,
    events: Vec<Event>,
    connected_at: Option<Instant>,
    /// Whether the link was interrupted, and only finishes what it has.
    is_finishing: bool,
    /// The samples behind the current window, once the endpoint has asked for one.
    samples: Option<Samples<'a>>,
    wants_sample: bool,
    /// Whether the destination has rejected all messages of the endpoint, so that only a new one can show who is at fault.
    is_blocked: bool,
}

impl<'a> Transfer<'a> {
    /// Moves messages until `interrupted` resolves or the session must be given up.
    pub(crate) async fn run(
        &mut self,
        definition: &Definition,
        context: &Context,
        interrupted: impl Future<Output = ()> + Send,
    ) -> Ending {
        let mut interrupted = interrupted.boxed();
        let mut backoff = Backoff::default();
        loop {
            let (mut link, end) = Link::new(definition.common.on_rejected);
            if !self.is_shared {
                let queue = Queue::new(self.cluster, self.status.client_id.clone());
                link.retained = Some(Arc::new(Retained::new(queue, definition, self.version)));
            }
            let mut run = Run {
                end,
                events: Vec::new(),
                connected_at: None,
                is_finishing: false,
                samples: None,
                wants_sample: false,
                is_blocked: false,
            };
            let started = Instant::now();
            let outcome =
                self.run_link(definition.endpoint.run(context, link), &mut run, &mut interrupted).await;
            // The endpoint is gone, but its last reports may not have been read.
            run.events.extend(std::iter::from_fn(|| run.end.events.try_recv().ok()));
            self.handle_events(&mut run);
            self.attachment.is_flushed();
            self.outbound.window.rewind();
            self.intake.abandon();
            let failure = match outcome {
                Ok(_) if run.is_finishing => return Ending::Interrupted,
                Ok(failure) => failure,
                Err(ending) => return ending,
            };
            if run.connected_at.is_some_and(|at| at.elapsed() >= Duration::from_millis(STABLE_MS)) {
                backoff.reset();
            }
            drop(run);
            let delay = if failure.kind == FailureKind::Reconnect {
                MIN_LINK_INTERVAL.saturating_sub(started.elapsed())
            } else {
                self.status.failed(&failure);
                backoff.next_delay(failure.retry_after)
            };
            if failure.kind == FailureKind::Stop {
                return Ending::Stopped(failure.message);
            }
            if let Some(ending) = self.wait(sleep(delay), &mut interrupted).await {
                return ending;
            }
        }
    }

    /// Keeps the session without delivering anything, until `interrupted` resolves or the session must be given up.
    pub(crate) async fn hold(&mut self, interrupted: impl Future<Output = ()>) -> Ending {
        self.wait(pending(), interrupted).await.unwrap_or(Ending::Interrupted)
    }

    /// Serves the attachment without a link. Returns `None` when `delay` is over.
    async fn wait(
        &mut self,
        delay: impl Future<Output = ()>,
        interrupted: impl Future<Output = ()>,
    ) -> Option<Ending> {
        let mut delay = pin!(delay);
        let mut interrupted = pin!(interrupted);
        while self.attachment.kicked().is_none() {
            self.report_load(true);
            self.attachment.is_flushed();
            self.intake.finish(self.attachment, &mut Vec::new());
            tokio::select! {
                () = &mut delay => return None,
                () = &mut interrupted => return Some(Ending::Interrupted),
                () = self.attachment.wait() => {}
                stored = self.dead_letters.stored() => self.outbound.release(self.attachment, &stored),
            }
        }
        Some(Ending::Lost)
    }

    async fn run_link(
        &mut self,
        mut endpoint: BoxFuture<'_, Failure>,
        run: &mut Run<'a>,
        interrupted: &mut BoxFuture<'_, ()>,
    ) -> Result<Failure, Ending> {
        let mut finish_timeout = pin!(sleep(Duration::ZERO));
        while self.attachment.kicked().is_none() {
            self.handle_events(run);
            let is_sending = || self.outbound.window.has_in_flight() && self.status.is_working();
            if run.is_finishing && !is_sending() && self.dead_letters.is_empty() {
                return Err(Ending::Interrupted);
            }
            let fed = if run.is_finishing { Fed::WindowFull } else { self.feed(run) };
            let is_full = matches!(fed, Fed::LinkFull | Fed::WindowFull);
            self.report_load(!run.is_blocked && (is_full || !self.status.is_working()));
            self.intake.publish(self.attachment);
            // This submits the acknowledgments.
            self.attachment.is_flushed();
            let (finished, failure) = self.intake.finish(self.attachment, &mut run.events);
            if finished > 0 {
                run.end.accepted.send_modify(|accepted| *accepted += finished);
            }
            if let Some(failure) = failure {
                self.let_acknowledge(&mut endpoint).await;
                return Ok(failure);
            }
            let has_more =
                fed == Fed::Part || !run.events.is_empty() || self.intake.can_continue(self.attachment);
            let attachment = &*self.attachment;
            let waiting = &mut self.intake.waiting;
            // Without a lease the session may have another owner, so the endpoint is not allowed to continue (P3). The
            // attachment signals when the lease is back.
            let running =
                poll_fn(|cx| if attachment.is_serving() { endpoint.poll_unpin(cx) } else { Poll::Pending });
            let takes_inbound = waiting.is_empty();
            // A channel that the endpoint has closed does not match its pattern, which disables the branch.
            tokio::select! {
                failure = running => return Ok(failure),
                () = attachment.wait() => {}
                1.. = run.end.events.recv_many(&mut run.events, MAX_BATCH) => {}
                1.. = run.end.inbound.recv_many(waiting, MAX_BATCH), if takes_inbound => {}
                Ok(_) = run.end.outbound.reserve_many(MAX_READ), if fed == Fed::LinkFull => {}
                stored = self.dead_letters.stored() => self.outbound.release(self.attachment, &stored),
                Some(sample) = OptionFuture::from(run.samples.as_mut().map(StreamExt::next)), if run.wants_sample => {
                    run.wants_sample = false;
                    run.end.sample.send_replace(sample.flatten());
                }
                () = ready(()), if has_more => {}
                () = &mut *interrupted, if !run.is_finishing => {
                    run.is_finishing = true;
                    finish_timeout.as_mut().reset(Instant::now() + FINISH_TIMEOUT);
                }
                () = &mut finish_timeout, if run.is_finishing => return Err(Ending::Interrupted),
            }
            tokio::task::consume_budget().await;
        }
        Err(Ending::Lost)
    }

    fn feed(&mut self, run: &mut Run<'a>) -> Fed {
        let position = self.outbound.position;
        let fed = self.outbound.feed(self.attachment, &run.end.outbound, self.cluster.now_ms());
        // A sample that has entered the window must not be sent again after its successors.
        if self.outbound.position != position && run.samples.take().is_some() {
            run.end.sample.send_replace(None);
        }
        fed
    }

    /// Gives the endpoint a moment to acknowledge the inbound messages that precede a failed one.
    async fn let_acknowledge(&mut self, endpoint: &mut BoxFuture<'_, Failure>) {
        if self.attachment.is_serving() {
            drop(tokio::time::timeout(MIN_LINK_INTERVAL, endpoint).await);
        }
    }

    fn handle_events(&mut self, run: &mut Run<'a>) {
        for event in run.events.drain(..) {
            let mut finish = |id| self.outbound.finish(self.attachment, id);
            match event {
                Event::Connected(remote) => {
                    run.connected_at.get_or_insert_with(Instant::now);
                    self.status.connected(&remote);
                }
                Event::Idle => self.status.set(ConnectorState::Idle),
                Event::Retrying(failure) => self.status.failed(&failure),
                Event::Delivered(ids) => {
                    run.is_blocked = false;
                    self.status.delivered(ids.into_iter().filter_map(finish).count() as u64)
                }
                Event::Unconfirmed(ids) => {
                    self.status.unconfirmed(ids.into_iter().filter_map(finish).count() as u64)
                }
                Event::Filtered(id) => finish(id).iter().for_each(|_| self.status.filtered()),
                Event::Skipped(id, rejection) => {
                    finish(id).iter().for_each(|message| self.status.skipped(&message.topic, &rejection));
                }
                Event::DeadLetter(id, rejection) => {
                    if let Some(unfinished) = self.outbound.window.set_aside(id) {
                        self.dead_letters.push(unfinished, rejection);
                    }
                }
                Event::Blocked => {
                    run.is_blocked = true;
                    // Otherwise the endpoint gets all messages that there are.
                    run.wants_sample = self.outbound.window.room() == 0;
                    if run.wants_sample && run.samples.is_none() {
                        run.samples = Some(self.outbound.samples(self.cluster));
                    }
                }
                Event::Discarded(topic, rejection) => self.status.skipped(&topic, &rejection),
                Event::Retained(state) => self.status.set_retained(state),
                Event::Counted(name) => self.status.count(name),
            }
        }
        debug_assert_eq!(
            self.outbound.window.aside(),
            self.dead_letters.len(),
            "a rejected message stays in the window until its dead letter is stored"
        );
    }

    /// Directs new messages to the other workers while this one is stalled.
    fn report_load(&mut self, is_stalled: bool) {
        if self.is_shared {
            self.attachment.set_saturated(is_stalled);
        }
    }
}
