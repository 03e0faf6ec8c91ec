//! What a back end asks for at `$io/<namespace>/do`: a client of MQTT publishes there, and its connection carries it out.
//!
//! All that comes of it is published as if the client itself had: so it reaches nobody whom the client may not reach, and is
//! acknowledged when all of it is safe. Start at [`asked`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};
use zwerm_broker::{Attachment, Broker, Detach, Grant, Identity, transient_socket};
use zwerm_socketio::event::{Arguments, Deed, Meaning, Place, Request, Wrong};
use zwerm_socketio::packet::{Namespace, quoted};
use zwerm_wire::{Publish, QoS, ReasonCode, TopicName};

use super::command::listen_alone;
use super::directory::{Directory, Wanted, shown};
use super::joining::{connect, line};
use super::saying::{Saying, arguments_of};
use super::socket::settle;

/// How long sockets have to say that they are there.
const FETCHED: Duration = Duration::from_secs(5);

/// What is asked, and where its answer goes.
pub(crate) struct Asked {
    namespace: Namespace,
    place: Place,
    request: Request,
    answer: Option<(TopicName, Option<Bytes>)>,
}

/// Reads a message as one that asks for something; `None`: it does not. One that cannot be read is answered with what is wrong.
pub(crate) fn asked(publish: &Publish) -> Option<Result<Asked, Publish>> {
    let level = publish.topic.as_ref()?.strip_prefix("$io/")?.strip_suffix("/do")?;
    let (namespace, place) = Place::of_level(level)?;
    let properties = publish.properties.as_deref();
    let answer = properties.and_then(|properties| {
        Some((properties.response_topic.clone()?, properties.correlation_data.clone()))
    });
    let request = Request::parse(&publish.payload).and_then(|request| match request.namespace {
        None => Ok(request),
        Some(_) => Err(Wrong("the namespace is in the topic")),
    });
    match request {
        Ok(request) => Some(Ok(Asked { namespace, place, request, answer })),
        Err(wrong) => {
            let (topic, correlation) = answer?;
            let said = format!("{{\"error\":{}}}", quoted(&wrong.to_string()));
            Some(Err(answer_to(topic, correlation, said)))
        }
    }
}

fn answer_to(topic: TopicName, correlation: Option<Bytes>, json: String) -> Publish {
    Saying { qos: QoS::AtMostOnce, correlation, ..Saying::new(topic, json.into()) }.publish(None)
}

impl Asked {
    /// The messages that it comes to, and its answer. `None`: it needs more than messages.
    pub(crate) fn messages(&self) -> Option<Vec<Publish>> {
        let Self { place, request: Request { to, except, deed, .. }, answer, .. } = self;
        let (name, arguments) = match deed {
            Deed::Emit { name, arguments, timeout: None } => (name.as_str(), arguments.clone()),
            Deed::Join(rooms) => ("$join", rooms_of(rooms)),
            Deed::Leave(rooms) => ("$leave", rooms_of(rooms)),
            Deed::Disconnect => ("$disconnect", Arguments::default()),
            Deed::Emit { .. } | Deed::Fetch => return None,
        };
        let sayings = Saying::to(place, to.as_deref(), (name, &arguments), except.clone());
        let messages = sayings.into_iter().flatten().map(|saying| saying.publish(None));
        let answer = answer.clone();
        let answer = answer.map(|(topic, correlation)| answer_to(topic, correlation, "{\"ok\":true}".into()));
        Some(messages.chain(answer).collect())
    }

    /// Carries out what needs more, as another client with the same rights, for whose answers the first need not listen.
    pub(crate) fn carry_out(
        self,
        (broker, directory): (Broker, Arc<Directory>),
        identity: Identity,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let Some(mut asking) = Asking::begin(&broker, &self.place, identity).await else { return };
            let answer = self.answer.clone();
            let said = self.ask((&broker, &directory), &mut asking).await;
            if let Some((topic, correlation)) = answer {
                asking.say(answer_to(topic, correlation, said.to_string()));
            }
            // what is lost now was never acknowledged
            let _in_time = asking.end().await;
        })
    }

    /// Asks those whom it is about.
    async fn ask(self, (broker, directory): (&Broker, &Directory), asking: &mut Asking) -> Value {
        let Self { namespace, request: Request { to, except, deed, .. }, .. } = self;
        let wanted = Wanted { namespace, rooms: to.unwrap_or_default(), except };
        let sockets = directory.fetch(broker.cluster(), wanted).await;
        match deed {
            Deed::Emit { name, arguments, timeout } => {
                let until = Instant::now() + timeout.map_or(FETCHED, Duration::from_millis);
                let ids = sockets.into_iter().map(|socket| socket.id).collect();
                asking.ask_all(ids, (&name, &arguments), until).await
            }
            _ => shown(&sockets),
        }
    }
}

/// What other programs may ask for without being clients: the same, with all rights.
#[derive(Debug, Clone)]
pub struct Sockets {
    pub(super) broker: Broker,
    pub(super) directory: Arc<Directory>,
}

/// Why nothing came of what was asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unasked {
    /// It is not understood, and would not be later.
    #[error("{0}")]
    Wrong(&'static str),
    /// The node cannot say that it was done.
    #[error("it is not known to be done: this node has no cluster behind it now")]
    Unavailable,
}

impl Sockets {
    /// Does what a back end would publish to `$io/<namespace>/do`; its answer, when all that was said is safe.
    ///
    /// # Errors
    /// See [`Unasked`].
    pub async fn ask(&self, request: Bytes) -> Result<Value, Unasked> {
        let mut request = Request::parse(&request).map_err(|Wrong(why)| Unasked::Wrong(why))?;
        let named = request.namespace.take();
        let namespace = named.map_or_else(|| Some(Namespace::main()), |name| Namespace::new(&name));
        let place = namespace.and_then(|namespace| Some((Place::new(&namespace)?, namespace)));
        let (place, namespace) = place.ok_or(Unasked::Wrong("a namespace is like \"/chat\""))?;
        let all = "{ allow = \"all\" }".parse().map(Arc::new);
        let grant = Grant { rules: all.into_iter().collect(), ..Grant::default() };
        let identity = Identity { token: Some(Box::new(grant)), ..Identity::default() };
        let asked = Asked { namespace, place, request, answer: None };
        let messages = asked.messages();
        let asking = match messages {
            Some(_) => Asking::attach(&self.broker, &asked.place, identity).await,
            None => Asking::begin(&self.broker, &asked.place, identity).await,
        };
        let mut asking = asking.ok_or(Unasked::Unavailable)?;
        let said = match messages {
            Some(messages) => {
                messages.into_iter().for_each(|message| asking.say(message));
                json!({ "ok": true })
            }
            None => asked.ask((&self.broker, &self.directory), &mut asking).await,
        };
        if asking.end().await { Ok(said) } else { Err(Unasked::Unavailable) }
    }
}

fn rooms_of(rooms: &[String]) -> Arguments {
    Arguments::one(json!(rooms).to_string())
}

/// A client for the time of one question, with the rights of whoever asked: answers come to it.
struct Asking {
    place: Place,
    id: ByteString,
    attachment: Attachment,
}

impl Asking {
    /// One that hears no answers.
    async fn attach(broker: &Broker, place: &Place, identity: Identity) -> Option<Self> {
        let id = transient_socket(broker.cluster().own.id, rand::random());
        let attached = broker.attach(&connect(id.clone()), identity).await.ok()?;
        Some(Self { place: place.clone(), id: id.into(), attachment: attached.attachment })
    }

    async fn begin(broker: &Broker, place: &Place, identity: Identity) -> Option<Self> {
        let mut asking = Self::attach(broker, place, identity).await?;
        let filters = vec![line(place.of_answers(&asking.id)?, QoS::AtLeastOnce)];
        if listen_alone(&mut asking.attachment, filters).await.is_none_or(ReasonCode::is_error) {
            asking.attachment.detach(Detach::default()).await;
            return None;
        }
        Some(asking)
    }

    fn say(&mut self, publish: Publish) {
        let _taken = self.attachment.publish(publish, Instant::now());
    }

    /// Goes; whether all that it said is safe.
    async fn end(mut self) -> bool {
        let is_safe = settle(&mut self.attachment).await;
        self.attachment.detach(Detach::default()).await;
        is_safe
    }

    /// Asks each socket, and waits for what they say.
    async fn ask_all(
        &mut self,
        sockets: Vec<String>,
        (name, arguments): (&str, &Arguments),
        until: Instant,
    ) -> Value {
        for (number, socket) in (0..).zip(&sockets) {
            let Some(topic) = self.place.to(socket, name) else { continue };
            let saying = Saying {
                answer: self.place.answer(&self.id, name, number),
                ..Saying::event(topic, arguments)
            };
            self.say(saying.publish(None));
        }
        let mut missing: Vec<Option<String>> = sockets.into_iter().map(Some).collect();
        let mut answers = Vec::new();
        let (mut accepted, mut batch) = (Vec::new(), Vec::new());
        while missing.iter().any(Option::is_some) {
            self.attachment.take_accepted(&mut accepted);
            self.attachment.take(64, &mut batch);
            if batch.is_empty() {
                if timeout_at(until, self.attachment.wait()).await.is_err() {
                    break;
                }
                continue;
            }
            for delivery in batch.drain(..) {
                let Some(Meaning::Answer(number)) = self.place.heard(delivery.message.topic()) else {
                    continue;
                };
                let number = usize::try_from(number).ok();
                let socket = number.and_then(|number| missing.get_mut(number)).and_then(Option::take);
                if let Some(socket) = socket {
                    let said = format!("[{}]", arguments_of(&delivery).list());
                    let said: Value = serde_json::from_str(&said).unwrap_or_default();
                    answers.push(json!({ "socket": socket, "args": said }));
                }
            }
        }
        let missing: Vec<String> = missing.into_iter().flatten().collect();
        json!({ "answers": answers, "missing": missing })
    }
}
