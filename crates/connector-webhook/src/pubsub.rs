//! The profile `google-pubsub`, which publishes through the REST API of Google Cloud Pub/Sub.
//!
//! Start at the `Sink` implementation of [`Publisher`].

mod message;
mod token;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use reqwest::StatusCode;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue};
use serde::Deserialize;
use serde_json::Value;
use url::Url;
use zwerm_connector::{
    BatchLimits, Context, Endpoint, Event, Failure, Invalid, Link, Message, Rejection, Reporter, SecretFile,
    Secrets, SendError, Sink, Template, Test, TestReport, TlsFiles, deliver,
};

use self::message::{Encoded, MAX_BATCH_BYTES, MAX_BATCH_MESSAGES};
use self::token::{Credentials, Tokens};
use crate::body::message_list;
use crate::reply::Reply;
use crate::settings::batch_limits;
use crate::target::{parse_origin, plaintext_warning};
use crate::transport::{Http, Transport};
use crate::trial::send_one;

const DEFAULT_ENDPOINT: &str = "https://pubsub.googleapis.com";
/// The most ordering keys that are sent at once. Each takes a connection.
const MAX_CONCURRENT_REQUESTS: usize = 64;

/// The settings of the profile. The manual describes them.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    project: String,
    topic: String,
    credentials_file: Option<SecretFile>,
    token_file: Option<SecretFile>,
    endpoint: Option<String>,
    ordering_key: Option<Template>,
    batch: Option<u32>,
    linger_ms: Option<u32>,
    timeout_s: Option<u32>,
    proxy: Option<String>,
    ca: Option<SecretFile>,
}

/// A valid connector with this profile.
#[derive(Debug)]
pub(crate) struct PubSub {
    /// `projects/PROJECT/topics/TOPIC`.
    topic: String,
    url: Url,
    transport: Transport,
    credentials: Credentials,
    ordering_key: Option<Template>,
    limits: BatchLimits,
}

impl PubSub {
    pub(crate) fn new(settings: Settings) -> Result<Self, Invalid> {
        let topic = topic_name(&settings.project, &settings.topic)?;
        let mut url = parse_origin("endpoint", settings.endpoint.as_deref().unwrap_or(DEFAULT_ENDPOINT))?;
        url.set_path(&format!("/v1/{}:publish", topic.replace('%', "%25").replace('+', "%2B")));
        let tls = TlsFiles::new(settings.ca, None, None)?;
        let batch = settings.batch.unwrap_or(MAX_BATCH_MESSAGES);
        Ok(Self {
            topic,
            url,
            transport: Transport::new(tls, settings.proxy.as_deref(), settings.timeout_s)?,
            credentials: Credentials::new(settings.credentials_file, settings.token_file)?,
            ordering_key: settings.ordering_key,
            limits: batch_limits(batch, settings.linger_ms, MAX_BATCH_BYTES)?,
        })
    }

    fn publisher<'a>(&'a self, context: &'a Context, reporter: Option<Reporter>) -> Publisher<'a> {
        let tokens = Tokens::new(&self.credentials, &self.transport, &context.secrets);
        Publisher { settings: self, secrets: &context.secrets, reporter, tokens, http: None }
    }
}

/// Checks both IDs against the rules of Google Cloud, which also keeps them from changing the path of the URL.
fn topic_name(project: &str, topic: &str) -> Result<String, Invalid> {
    let consists_of = |text: &str, others: &str| {
        text.chars().all(|character| character.is_ascii_alphanumeric() || others.contains(character))
    };
    if !project.starts_with(|first: char| first.is_ascii_alphanumeric()) || !consists_of(project, "-.:") {
        return Err(Invalid::new("project", "expected a project ID such as \"my-project\""));
    }
    let starts_well =
        topic.starts_with(|first: char| first.is_ascii_alphabetic()) && !topic.starts_with("goog");
    if !starts_well || !(3..=255).contains(&topic.len()) || !consists_of(topic, "-_.~+%") {
        let problem = "expected a topic ID such as \"telemetry\": 3 to 255 letters, digits and -_.~+%, which start \
                       with a letter and not with \"goog\"";
        return Err(Invalid::new("topic", problem));
    }
    Ok(format!("projects/{project}/topics/{topic}"))
}

impl Endpoint for PubSub {
    fn files(&self) -> Vec<SecretFile> {
        self.transport.files().into_iter().chain([self.credentials.file().clone()]).collect()
    }

    fn run<'a>(&'a self, context: &'a Context, link: Link) -> BoxFuture<'a, Failure> {
        Box::pin(deliver(self.publisher(context, Some(link.reporter.clone())), link))
    }

    fn test<'a>(&'a self, context: &'a Context, test: Test) -> BoxFuture<'a, Result<TestReport, Failure>> {
        Box::pin(async move {
            let mut report = send_one(self.publisher(context, None), &test.message).await?;
            report.warnings.extend(plaintext_warning(&self.url));
            Ok(report)
        })
    }
}

/// One run of the connector.
struct Publisher<'a> {
    settings: &'a PubSub,
    secrets: &'a Secrets,
    /// It is `None` during a test.
    reporter: Option<Reporter>,
    tokens: Tokens<'a>,
    http: Option<Http>,
}

/// A message that is ready to be sent.
struct Item {
    message: Encoded,
    /// A batch takes one request for each ordering key. If one fails, the others are not repeated.
    is_published: AtomicBool,
}

impl Sink for Publisher<'_> {
    type Item = Item;

    fn limits(&self) -> BatchLimits {
        self.settings.limits
    }

    async fn connect(&mut self) -> Result<String, Failure> {
        let http = self.http.insert(self.settings.transport.open(self.secrets, &self.settings.url).await?);
        self.tokens.authorization().await?;
        Ok(format!("{} at {}", self.settings.topic, http.server))
    }

    fn prepare(&mut self, message: &Message) -> Result<(Item, usize), Rejection> {
        let message = Encoded::new(message, self.settings.ordering_key.as_ref())?;
        let bytes = message.json.len() + ",".len();
        Ok((Item { message, is_published: AtomicBool::new(false) }, bytes))
    }

    fn forget_progress(&self, item: &Item) {
        item.is_published.store(false, Ordering::Relaxed);
    }

    async fn send(&mut self, batch: &[Item]) -> Result<(), SendError> {
        let mut may_renew = true;
        loop {
            let authorization = self.tokens.authorization().await?;
            let Err(Refusal { error, is_unauthorized }) = self.publish_all(batch, &authorization).await
            else {
                return Ok(());
            };
            // A token can be revoked before it expires. That needs no operator unless a new one fails too.
            if is_unauthorized {
                self.tokens.discard();
            }
            if !(is_unauthorized && std::mem::take(&mut may_renew)) {
                return Err(error);
            }
        }
    }
}

/// Why a request has failed.
struct Refusal {
    error: SendError,
    is_unauthorized: bool,
}

impl<E: Into<SendError>> From<E> for Refusal {
    fn from(error: E) -> Self {
        Self { error: error.into(), is_unauthorized: false }
    }
}

impl Publisher<'_> {
    /// Sends one request for each ordering key. After a failure it starts no more, but awaits those that are in flight,
    /// whose messages would otherwise be repeated.
    async fn publish_all(&self, batch: &[Item], authorization: &HeaderValue) -> Result<(), Refusal> {
        let mut by_key: BTreeMap<&str, Vec<&Item>> = BTreeMap::new();
        for item in batch.iter().filter(|item| !item.is_published.load(Ordering::Relaxed)) {
            by_key.entry(&item.message.ordering_key).or_default().push(item);
        }
        let mut waiting = by_key.values();
        let mut in_flight = FuturesUnordered::new();
        let mut outcome = Ok(());
        loop {
            let room = if outcome.is_ok() { MAX_CONCURRENT_REQUESTS - in_flight.len() } else { 0 };
            in_flight.extend(waiting.by_ref().take(room).map(|items| self.publish(items, authorization)));
            let Some(result) = in_flight.next().await else { return outcome };
            outcome = outcome.and(result);
        }
    }

    async fn publish(&self, items: &[&Item], authorization: &HeaderValue) -> Result<(), Refusal> {
        let http = self.http.as_ref().ok_or_else(|| Failure::temporary("not connected"))?;
        let headers = HeaderMap::from_iter([
            (AUTHORIZATION, authorization.clone()),
            (CONTENT_TYPE, HeaderValue::from_static("application/json")),
        ]);
        let body = message_list(items.iter().map(|item| &item.message.json));
        let reply = http.post(&self.settings.url, headers, body).await?;
        let is_unauthorized = reply.status == StatusCode::UNAUTHORIZED;
        check(&reply, &http.server, items.len()).map_err(|error| Refusal { error, is_unauthorized })?;
        for item in items {
            item.is_published.store(true, Ordering::Relaxed);
            if let Some(reporter) = self.reporter.as_ref().filter(|_| item.message.omits_properties) {
                reporter.report(Event::Counted("properties_omitted")).await?;
            }
        }
        Ok(())
    }
}

/// Succeeds if the response says that `count` messages were published.
fn check(reply: &Reply, server: &str, count: usize) -> Result<(), SendError> {
    let body: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
    let remedy = match reply.status.as_u16() {
        200..=299 if body["messageIds"].as_array().map(Vec::len) != Some(count) => {
            "the response lacks a message ID for each message, so check endpoint"
        }
        400 if body["error"]["status"] == "FAILED_PRECONDITION" => {
            "the topic accepts no messages, so check its encryption key and its storage policy"
        }
        403 => "grant the role roles/pubsub.publisher on the topic to the service account",
        404 => "check project and topic, and create the topic if it does not exist",
        409 => return Err(reply.temporary(server).into()),
        _ => return reply.check(server),
    };
    Err(reply.misconfigured(server, remedy).into())
}
