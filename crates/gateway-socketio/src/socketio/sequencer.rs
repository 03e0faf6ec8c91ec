//! Makes what one MQTT connection publishes for sockets take effect in order.
//!
//! Events, answers and commands for one socket take the same path, so they cannot overtake each other. But a message to a room is
//! routed by the subscriptions of that moment, so it has to wait until the connection's earlier `join` and `leave` commands have
//! taken effect. Commands overlap unless one selects its sockets by a room that another changes. Start at [`Sequencer::prepare`].

use std::collections::VecDeque;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, join_all};
use tokio::time::Instant;
use zwerm_access::ClientKind;
use zwerm_broker::Attachment;
use zwerm_gateway::PublishSequencer;
use zwerm_socketio::event::SocketOperation;
use zwerm_wire::{Publish, QoS, TopicName};

use super::confirmation::{Confirmation, Outcome};
use super::request::{ApiRequest, ReplyTo, Sockets, api_request};

/// Work that the connection has to poll.
type Task = BoxFuture<'static, ()>;

type PendingOutcome = Shared<BoxFuture<'static, Outcome>>;

/// A `join`, `leave` or `disconnect` that has not been answered yet.
#[derive(Debug)]
struct Command {
    /// The rooms whose members it changes.
    rooms: Vec<String>,
    outcome: PendingOutcome,
    reply_to: Option<ReplyTo>,
    /// Whether the connection's later messages already wait for it.
    is_awaited: bool,
}

/// The state of one MQTT connection that publishes below `$io/`.
#[derive(Debug)]
pub struct Sequencer {
    sockets: Sockets,
    /// Each has a task, and a connection with too many tasks is not read.
    commands: Vec<Command>,
    /// The answers to `emit` requests, each with the position of the messages that must be accepted first. Each request
    /// stays in the connection's pipeline until then, which bounds their number.
    emitted: VecDeque<(u64, Publish)>,
    /// Whether the connection has published an event with QoS 1 or 2.
    has_queued_events: bool,
}

impl PublishSequencer for Sequencer {
    /// Does what has to happen before the connection publishes a message. If it is a request, this carries it out.
    fn prepare(&mut self, publish: &mut Publish, attachment: &mut Attachment, now: Instant) -> Option<Task> {
        let Some(request) = api_request(publish) else {
            return if self.prepare_event(publish) { None } else { self.await_commands(attachment) };
        };
        if !publish.topic.as_ref().is_some_and(|topic| attachment.may_publish(topic)) {
            return None;
        }
        match request {
            Ok(request) => self.request(request, attachment, now),
            Err(answer) => {
                publish_all([answer], attachment, now);
                None
            }
        }
    }

    /// Publishes the answers to the requests that have finished.
    fn answer(&mut self, attachment: &mut Attachment, now: Instant) {
        while let Some((_, answer)) =
            self.emitted.pop_front_if(|(position, _)| attachment.has_accepted(*position))
        {
            publish_all([answer], attachment, now);
        }
        self.commands.retain_mut(|command| {
            let Some(outcome) = command.outcome.peek() else { return true };
            publish_all(command.reply_to.take().map(|to| to.answer(outcome.to_json())), attachment, now);
            false
        });
    }
}

impl Sequencer {
    pub(crate) fn new(sockets: Sockets) -> Self {
        Self { sockets, commands: Vec::new(), emitted: VecDeque::new(), has_queued_events: false }
    }

    /// Returns whether a connection needs a sequencer for this message.
    #[inline]
    pub(crate) fn is_needed_for(publish: &Publish) -> bool {
        publish.topic.as_ref().is_some_and(|topic| topic.starts_with("$io/"))
    }

    /// Returns the topics that a client must be allowed to publish to for a request.
    pub(crate) fn request_topics(publish: &Publish) -> Vec<TopicName> {
        let messages = api_request(publish).and_then(|request| request.ok()?.messages(0)).unwrap_or_default();
        std::iter::once(publish).chain(&messages).filter_map(|message| message.topic.clone()).collect()
    }

    /// Returns true if the message takes the same path as the commands for its only receiver, so that it need not wait for them.
    fn prepare_event(&mut self, publish: &mut Publish) -> bool {
        let Some(below_root) = publish.topic.as_ref().and_then(|topic| topic.strip_prefix("$io/")) else {
            return false;
        };
        let mut levels = below_root.split('/').skip(1);
        let room = if levels.next() == Some("to") { levels.next().unwrap_or_default() } else { "" };
        let is_answer = levels.nth(1).is_some();
        let kind = ClientKind::of(room);
        let is_recoverable = kind == ClientKind::RecoverableSocket;
        if publish.qos != QoS::AtMostOnce {
            self.has_queued_events |= !is_answer;
        } else if is_answer && is_recoverable && self.has_queued_events {
            // With QoS 0 it would bypass the events in the socket's queue.
            publish.qos = QoS::AtLeastOnce;
        }
        self.is_one_socket(room, kind) && (publish.qos != QoS::AtMostOnce || !is_recoverable)
    }

    /// Returns whether this is the room of one socket, and no command is adding others to it.
    fn is_one_socket(&self, room: &str, kind: ClientKind) -> bool {
        kind.is_socket()
            && !self.commands.iter().flat_map(|command| &command.rooms).any(|changed| changed == room)
    }

    fn request(&mut self, request: ApiRequest, attachment: &mut Attachment, now: Instant) -> Option<Task> {
        self.has_queued_events |= matches!(request.operation(), SocketOperation::Emit { .. });
        let command = rand::random();
        let Some(messages) = request.messages(command) else {
            let pause = attachment.pause();
            let earlier = self.outcomes(|_| true);
            let turn = async move { tokio::join!(pause, earlier).0 };
            return Some(request.execute(self.sockets.clone(), attachment.identity().clone(), turn));
        };
        let is_allowed =
            messages.iter().filter_map(|it| it.topic.as_ref()).all(|topic| attachment.may_publish(topic));
        if is_allowed && !messages.is_empty() && request.is_command() {
            return Some(self.command(command, &request, messages, attachment, now));
        }
        let selector = request.selector();
        let is_for_sockets = !selector.rooms.is_empty()
            && selector.rooms.iter().all(|room| self.is_one_socket(room, ClientKind::of(room)));
        let task = if is_for_sockets { None } else { self.await_commands(attachment) };
        let answer = if is_allowed { r#"{"ok":true}"# } else { r#"{"error":"not authorized"}"# };
        publish_all(messages, attachment, now);
        let position = attachment.publish_position();
        self.emitted.extend(request.reply_to().map(|to| (position, to.answer(answer.to_owned()))));
        task
    }

    /// Publishes a command once all nodes watch it. The request is acknowledged and answered when it has taken effect.
    fn command(
        &mut self,
        command: u64,
        request: &ApiRequest,
        messages: Vec<Publish>,
        attachment: &mut Attachment,
        now: Instant,
    ) -> Task {
        let selector = request.selector();
        let selects_by = |room: &String| selector.rooms.contains(room) || selector.except.contains(room);
        let earlier = self.outcomes(|earlier| earlier.rooms.iter().any(selects_by));
        let pause = attachment.pause();
        publish_all(messages, attachment, now);
        let acknowledgments = attachment.delay_acknowledgments();
        let Sockets { broker, directory, relays } = self.sockets.clone();
        let outcome = async move {
            let watched = async {
                earlier.await;
                Confirmation::begin(&broker, &directory, &relays, command, selector).await
            };
            let (barrier, confirmation) = tokio::join!(pause, watched);
            drop(barrier);
            let outcome = confirmation.finish(&broker).await;
            drop(acknowledgments);
            outcome
        };
        let outcome = outcome.boxed().shared();
        let rooms = match request.operation() {
            SocketOperation::Join(rooms) | SocketOperation::Leave(rooms) => rooms.clone(),
            _ => Vec::new(),
        };
        self.commands.push(Command {
            rooms,
            outcome: outcome.clone(),
            reply_to: request.reply_to(),
            is_awaited: false,
        });
        outcome.map(drop).boxed()
    }

    /// Pauses the connection's messages until its commands have finished.
    fn await_commands(&mut self, attachment: &mut Attachment) -> Option<Task> {
        if self.commands.iter().all(|command| command.is_awaited) {
            return None;
        }
        self.commands.iter_mut().for_each(|command| command.is_awaited = true);
        let pause = attachment.pause();
        let outcomes = self.outcomes(|_| true);
        Some(async move { drop(tokio::join!(pause, outcomes)) }.boxed())
    }

    /// Waits until the matching commands have finished.
    fn outcomes(&self, matches: impl Fn(&Command) -> bool) -> Task {
        let commands = self.commands.iter().filter(|command| matches(command));
        join_all(commands.map(|command| command.outcome.clone())).map(drop).boxed()
    }
}

/// Publishes without checking for backpressure, which the connection does after the message that caused these.
fn publish_all(messages: impl IntoIterator<Item = Publish>, attachment: &mut Attachment, now: Instant) {
    for message in messages {
        let _admission = attachment.publish(message, now);
    }
}
