//! The Command API: requests that a back end publishes to `$io/<namespace>/do`, or sends over HTTP. `sequencer.rs`
//! decides when they take effect.
//!
//! The resulting messages are published as the requesting client. They are therefore subject to its ACL rules, and the
//! request is acknowledged only when all of them are accepted. Start at [`api_request`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use futures::future::BoxFuture;
use serde_json::json;
use tokio::time::Instant;
use zwerm_broker::{Attachment, BarrierGuard, Broker, Detach, Grant, Identity, transient_socket};
use zwerm_cluster::{Relays, SocketEntry};
use zwerm_socketio::event::{
    Arguments, CommandError, DeliveryKind, NamespaceTopics, Request, SocketOperation,
};
use zwerm_socketio::json::Object;
use zwerm_socketio::packet::{Namespace, quoted};
use zwerm_wire::{Publish, QoS, ReasonCode, TopicName};

use super::attachment::{FLUSH_TIMEOUT, accepted, connect, flush, subscribe_filter, subscribe_unless_kicked};
use super::confirmation::{Confirmation, Outcome};
use super::directory::{FetchTimeout, SocketDirectory, SocketSelector, listing};
use super::publish::{SocketPublish, arguments_of};

/// How long to wait for the sockets' acknowledgments if a request sets no timeout.
const DEFAULT_ACK_TIMEOUT: Duration = Duration::from_secs(5);

/// A parsed request and its reply address.
pub(super) struct ApiRequest {
    namespace: Namespace,
    topics: NamespaceTopics,
    request: Request,
    reply_to: Option<ReplyTo>,
}

/// The Response Topic and Correlation Data of a request.
#[derive(Debug, Clone)]
pub(super) struct ReplyTo {
    topic: TopicName,
    correlation: Option<Bytes>,
}

impl ReplyTo {
    /// Returns the message that carries this answer.
    pub(super) fn answer(self, json: String) -> Publish {
        let Self { topic, correlation } = self;
        SocketPublish { qos: QoS::AtMostOnce, correlation, ..SocketPublish::new(topic, json.into()) }
            .into_publish(None)
    }
}

/// Returns the namespace level of a message's topic, if that is the topic for requests.
pub(super) fn request_level(publish: &Publish) -> Option<&str> {
    publish.topic.as_ref()?.strip_prefix("$io/")?.strip_suffix("/do")
}

/// Parses a message as a request, and returns `None` if it is not one. An invalid request yields an error reply if it
/// has a Response Topic.
pub(super) fn api_request(publish: &Publish) -> Option<Result<ApiRequest, Publish>> {
    let (namespace, topics) = NamespaceTopics::from_level(request_level(publish)?)?;
    let reply_to = publish.properties.as_deref().and_then(|properties| {
        Some(ReplyTo {
            topic: properties.response_topic.clone()?,
            correlation: properties.correlation_data.clone(),
        })
    });
    let request = Request::parse(&publish.payload).and_then(|request| match request.namespace {
        None => Ok(request),
        Some(_) => Err(CommandError("namespace must not be set: it is taken from the topic")),
    });
    match request {
        Ok(request) => Some(Ok(ApiRequest { namespace, topics, request, reply_to })),
        Err(CommandError(why)) => Some(Err(reply_to?.answer(format!("{{\"error\":{}}}", quoted(why))))),
    }
}

impl ApiRequest {
    pub(super) fn operation(&self) -> &SocketOperation {
        &self.request.operation
    }

    pub(super) fn reply_to(&self) -> Option<ReplyTo> {
        self.reply_to.clone()
    }

    /// Returns the selector for the sockets that it addresses.
    pub(super) fn selector(&self) -> SocketSelector {
        let Request { to, except, .. } = &self.request;
        SocketSelector {
            namespace: self.namespace.clone(),
            rooms: to.clone().unwrap_or_default(),
            except: except.clone(),
        }
    }

    /// Returns whether the sockets execute and confirm it themselves.
    pub(super) fn is_command(&self) -> bool {
        matches!(
            self.operation(),
            SocketOperation::Join(_) | SocketOperation::Leave(_) | SocketOperation::Disconnect
        )
    }

    /// Returns the messages that carry it out, or `None` if it needs more than messages. Sockets confirm a command by this ID.
    pub(super) fn messages(&self, command: u64) -> Option<Vec<Publish>> {
        let Self { topics, request: Request { to, except, operation, .. }, .. } = self;
        let (name, arguments) = match operation {
            SocketOperation::Emit { name, arguments, timeout: None } => (name.as_str(), arguments.clone()),
            SocketOperation::Join(rooms) | SocketOperation::Leave(rooms) if rooms.is_empty() => {
                return Some(Vec::new());
            }
            SocketOperation::Join(rooms) => ("$join", rooms_of(rooms)),
            SocketOperation::Leave(rooms) => ("$leave", rooms_of(rooms)),
            SocketOperation::Disconnect => ("$disconnect", Arguments::default()),
            SocketOperation::Emit { .. } | SocketOperation::Fetch => return None,
        };
        let correlation = self.is_command().then(|| Bytes::copy_from_slice(&command.to_be_bytes()));
        let publishes = SocketPublish::to_rooms(topics, to.as_deref(), name, &arguments, except.clone())
            .into_iter()
            .flatten();
        Some(
            publishes
                .map(|message| {
                    SocketPublish { correlation: correlation.clone(), ..message }.into_publish(None)
                })
                .collect(),
        )
    }

    /// Executes a request that needs more than messages. It uses a temporary client with the same permissions, so the
    /// requester need not subscribe to the sockets' replies. The requester's messages are paused from `turn` until the
    /// request has taken effect.
    pub(super) fn execute(
        self,
        Sockets { broker, directory, relays }: Sockets,
        identity: Identity,
        turn: impl Future<Output = BarrierGuard> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let fetched = async {
                let barrier = turn.await;
                let sockets = directory.fetch(&relays, self.selector()).await;
                (sockets, (*self.operation() != SocketOperation::Fetch).then_some(barrier))
            };
            let (requester, (sockets, barrier)) =
                tokio::join!(Requester::begin(&broker, &self.topics, identity), fetched);
            let Some(mut requester) = requester else { return };
            let result = match sockets {
                Ok(sockets) => self.fetch_or_emit(sockets, &mut requester, barrier).await,
                Err(timeout) => timeout.to_json(),
            };
            if let Some(reply_to) = self.reply_to {
                requester.publish(reply_to.answer(result));
            }
            // Anything that is lost on timeout was never acknowledged.
            let _ = requester.detach().await;
        })
    }

    /// Returns the result of a `fetch`, or emits to the sockets and collects their acknowledgments. The ordering
    /// barrier is released once the events are routed.
    async fn fetch_or_emit(
        &self,
        sockets: Vec<SocketEntry>,
        requester: &mut Requester,
        barrier: Option<BarrierGuard>,
    ) -> String {
        let SocketOperation::Emit { name, arguments, timeout } = self.operation() else {
            return listing(&sockets).to_string();
        };
        let start = Instant::now();
        let timeout = timeout.map_or(DEFAULT_ACK_TIMEOUT, Duration::from_millis);
        let ids: Vec<String> = sockets.into_iter().map(|socket| socket.id).collect();
        requester.emit_all(&ids, name, arguments).await;
        drop(barrier);
        requester.collect_acks(ids, start, timeout).await
    }
}

/// The Command API for callers that are not MQTT clients. Its requests have all permissions.
#[derive(Debug, Clone)]
pub struct Sockets {
    pub(super) broker: Broker,
    pub(super) directory: Arc<SocketDirectory>,
    pub(super) relays: Arc<Relays>,
}

/// The reason why a request failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CommandApiError {
    /// The request is invalid, so a retry will not help.
    #[error("{0}")]
    Invalid(&'static str),
    /// The node cannot confirm that the request took effect.
    #[error(
        "the request could not be confirmed, and may still take effect: a node is unreachable, or a receiver is too slow"
    )]
    Unavailable,
    /// The sockets that the request addresses are not all known.
    #[error(transparent)]
    Incomplete(#[from] FetchTimeout),
}

impl Sockets {
    /// Returns the namespace of a socket of this node, and up to `max_rooms` of the rooms that it has joined.
    #[must_use]
    pub fn describe(&self, id: &str, max_rooms: usize) -> Option<(String, Vec<String>)> {
        self.directory.describe(id, max_rooms)
    }

    /// Executes a request like one published to `$io/<namespace>/do`, and returns the JSON response once it has taken
    /// effect.
    ///
    /// # Errors
    /// See [`CommandApiError`].
    pub async fn execute(&self, request: Bytes) -> Result<String, CommandApiError> {
        let mut request =
            Request::parse(&request).map_err(|CommandError(why)| CommandApiError::Invalid(why))?;
        let named = request.namespace.take();
        let namespace = named.map_or_else(|| Some(Namespace::main()), |name| Namespace::new(&name));
        let resolved = namespace.and_then(|namespace| Some((NamespaceTopics::new(&namespace)?, namespace)));
        let (topics, namespace) = resolved
            .ok_or(CommandApiError::Invalid("invalid namespace: expected a name such as \"/chat\""))?;
        let all = "{ allow = \"all\" }".parse().map(Arc::new);
        let grant = Grant { rules: all.into_iter().collect(), ..Grant::default() };
        let identity = Identity { token: Some(Box::new(grant)), ..Identity::default() };
        let api_request = ApiRequest { namespace, topics, request, reply_to: None };
        let command = rand::random();
        let messages = api_request.messages(command);
        let requester = match messages {
            Some(_) => Requester::attach(&self.broker, &api_request.topics, identity).await,
            None => Requester::begin(&self.broker, &api_request.topics, identity).await,
        };
        let mut requester = requester.ok_or(CommandApiError::Unavailable)?;
        let result = match messages {
            Some(messages) if api_request.is_command() && !messages.is_empty() => {
                let confirmation = Confirmation::begin(
                    &self.broker,
                    &self.directory,
                    &self.relays,
                    command,
                    api_request.selector(),
                )
                .await;
                messages.into_iter().for_each(|message| requester.publish(message));
                let outcome = if flush(&mut requester.attachment).await {
                    confirmation.finish(&self.broker).await
                } else {
                    Outcome::TimedOut
                };
                (outcome != Outcome::TimedOut).then(|| outcome.to_json())
            }
            Some(messages) => {
                messages.into_iter().for_each(|message| requester.publish(message));
                // The next request may go to another node, and must not overtake this one.
                let is_accepted = accepted(&mut requester.attachment, FLUSH_TIMEOUT).await;
                is_accepted.then(|| json!({ "ok": true }).to_string())
            }
            None => match self.directory.fetch(&self.relays, api_request.selector()).await {
                Ok(sockets) => Some(api_request.fetch_or_emit(sockets, &mut requester, None).await),
                Err(timeout) => {
                    requester.detach().await;
                    return Err(timeout.into());
                }
            },
        };
        let is_routed = requester.detach().await;
        result.filter(|_| is_routed).ok_or(CommandApiError::Unavailable)
    }
}

fn rooms_of(rooms: &[String]) -> Arguments {
    Arguments::one(json!(rooms).to_string())
}

/// A temporary client that has the requester's permissions and receives the replies to one request.
struct Requester {
    broker: Broker,
    topics: NamespaceTopics,
    id: ByteString,
    attachment: Attachment,
}

impl Requester {
    /// Attaches without subscribing to replies.
    async fn attach(broker: &Broker, topics: &NamespaceTopics, identity: Identity) -> Option<Self> {
        let id = transient_socket(broker.node().own.id, rand::random());
        let identity = Identity { is_internal: true, ..identity };
        let attached = broker.attach(&connect(id.clone()), identity).await.ok()?;
        Some(Self {
            broker: broker.clone(),
            topics: topics.clone(),
            id: id.into(),
            attachment: attached.attachment,
        })
    }

    async fn begin(broker: &Broker, topics: &NamespaceTopics, identity: Identity) -> Option<Self> {
        let mut requester = Self::attach(broker, topics, identity).await?;
        let filters = vec![subscribe_filter(topics.ack_filter(&requester.id)?, QoS::AtLeastOnce)];
        if subscribe_unless_kicked(&mut requester.attachment, filters).await.is_none_or(ReasonCode::is_error)
        {
            requester.attachment.detach(Detach::default()).await;
            return None;
        }
        Some(requester)
    }

    fn publish(&mut self, publish: Publish) {
        let _taken = self.attachment.publish(publish, Instant::now());
    }

    /// Detaches, and returns whether all of its messages were routed.
    async fn detach(mut self) -> bool {
        // A node that was declared down drops the messages, and disconnects its clients.
        let is_routed = flush(&mut self.attachment).await && self.attachment.kicked().is_none();
        self.attachment.detach(Detach::default()).await;
        is_routed
    }

    /// Sends each socket an event with a callback, and waits until those are routed.
    async fn emit_all(&mut self, sockets: &[String], name: &str, arguments: &Arguments) {
        for (number, socket) in (0..).zip(sockets) {
            let Some(topic) = self.topics.to_room(socket, name) else { continue };
            let message = SocketPublish {
                response_topic: self.topics.ack_topic(&self.id, name, number),
                ..SocketPublish::event(topic, arguments)
            };
            self.publish(message.into_publish(None));
        }
        flush(&mut self.attachment).await;
    }

    /// Collects the answers of those sockets, as JSON. The timeout does not count an interruption of this node.
    async fn collect_acks(&mut self, sockets: Vec<String>, start: Instant, timeout: Duration) -> String {
        let mut missing: Vec<Option<String>> = sockets.into_iter().map(Some).collect();
        let mut answers = Vec::new();
        let mut accepted = Vec::new();
        let mut batch = Vec::new();
        while missing.iter().any(Option::is_some) && self.attachment.kicked().is_none() {
            self.attachment.take_accepted(&mut accepted);
            self.attachment.take(64, &mut batch);
            if batch.is_empty() {
                tokio::select! {
                    biased;
                    () = self.attachment.wait() => continue,
                    () = self.broker.sleep_serving(start, timeout) => break,
                }
            }
            for delivery in batch.drain(..) {
                let Some(DeliveryKind::Ack(number)) = self.topics.classify(delivery.message.topic()) else {
                    continue;
                };
                let number = usize::try_from(number).ok();
                let socket = number.and_then(|number| missing.get_mut(number)).and_then(Option::take);
                if let Some(socket) = socket {
                    let result = format!("[{}]", arguments_of(&delivery).list());
                    answers.push(
                        Object::default().with("socket", quoted(&socket)).with("args", result).to_string(),
                    );
                }
            }
        }
        let missing: Vec<String> = missing.into_iter().flatten().collect();
        format!(r#"{{"answers":[{}],"missing":{}}}"#, answers.join(","), json!(missing))
    }
}
