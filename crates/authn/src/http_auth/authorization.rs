//! Asks the HTTP service about one operation of one client. The broker caches the decisions, and retries failures.
//!
//! Services deny with a bare 400, 401 or 404, and a proxy sends the same during a deployment. Taking that for a denial would
//! discard queued messages, and taking it for a failure would block a device behind one forbidden message. Such a denial is
//! therefore *confirmed*: the service must allow something else, and then deny the same question again. An outage can begin or end
//! between these three requests, but it cannot fail the first and the last and spare the second.
//!
//! An unconfirmed denial is a failure for a service that was written for EMQX, as it is there. For mosquitto-go-auth, it is a
//! [doubtful](Ruling::is_doubtful) denial. Start at [`ClientService::ask_acl`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;
use zwerm_broker::{AuthorizationService, Decision, Operation, Question, Ruling, ServiceSettings};
use zwerm_credentials::backend::{Request, RequestTemplate, ResponseMode, Variable};
use zwerm_wire::QoS;

use super::AuthBackend;
use super::decision::TopicReply;
use super::recently_allowed::RecentlyAllowed;
use crate::client_values::{ClientValues, has_wildcard};
use crate::monitor::BackendError;

/// For how long a denial is cached whose status a proxy or an expired token may have caused.
const DOUBTFUL_AGE: Duration = Duration::from_secs(1);

/// The service, bound to a client.
#[derive(Debug)]
pub(crate) struct ClientService {
    backend: Arc<AuthBackend>,
    client: ClientValues,
    /// Whether the client has proved its user name, which a superuser must.
    is_verified: bool,
    superuser: Mutex<Option<Flag>>,
    /// Its subscriptions can confirm a denial even if no other client of this node is active.
    allowed_filters: RecentlyAllowed<(QoS, Arc<str>)>,
}

/// The cached answer of `superuser_url`.
#[derive(Debug, Clone, Copy)]
struct Flag {
    ruling: Ruling,
    expires_at: Instant,
    generation: u64,
}

/// A request to `acl_url`, which has no password.
#[derive(Debug, Clone)]
pub(super) struct AclRequest(Request);

impl PartialEq for AclRequest {
    fn eq(&self, Self(other): &Self) -> bool {
        self.0.url == other.url && self.0.body == other.body && self.0.headers == other.headers
    }
}

impl From<TopicReply> for Ruling {
    fn from(reply: TopicReply) -> Self {
        match reply {
            TopicReply::Decided(decision) => decision.into(),
            TopicReply::Forbidden(_) => Decision::Deny.into(),
            TopicReply::Doubtful(_) => {
                Self { decision: Decision::Deny, max_age: DOUBTFUL_AGE, is_doubtful: true }
            }
        }
    }
}

impl ClientService {
    pub(crate) fn new(backend: Arc<AuthBackend>, client: ClientValues, is_verified: bool) -> Self {
        Self {
            backend,
            client,
            is_verified,
            superuser: Mutex::default(),
            allowed_filters: RecentlyAllowed::new(),
        }
    }

    /// Returns whether the client is a superuser, if that is cached. What follows from the answer expires with it.
    fn cached_superuser(&self) -> Option<Ruling> {
        let generation = self.backend.generation.load(Ordering::Acquire);
        let flag = self.superuser.lock().filter(|flag| flag.generation == generation)?;
        let max_age = flag.expires_at.saturating_duration_since(Instant::now());
        (!max_age.is_zero()).then_some(Ruling { max_age, ..flag.ruling })
    }

    /// Asks whether the client is a superuser, and caches the answer.
    async fn ask_superuser(&self, question: Question<'_>) -> Result<Ruling, String> {
        let AuthBackend { settings, generation, topics, .. } = &*self.backend;
        let Some(template) = settings.superuser.as_ref().filter(|_| self.is_verified) else {
            return Ok(Decision::Ignore.into());
        };
        let Some(request) = self.render(template, question) else { return Ok(Decision::Deny.into()) };
        let generation = generation.load(Ordering::Acquire);
        let reply = topics.call("superuser_url", &self.client.username, self.send(request)).await;
        let ruling = Ruling::from(reply.map_err(|error| error.to_string())?);
        let max_age = settings.acl_cache_ttl.min(ruling.max_age);
        *self.superuser.lock() = Some(Flag { ruling, expires_at: Instant::now() + max_age, generation });
        Ok(Ruling { max_age, ..ruling })
    }

    /// Asks `acl_url`, and tries to confirm a doubtful denial.
    async fn ask_acl(&self, question: Question<'_>) -> Result<Ruling, String> {
        let AuthBackend { settings, topics, topic_denials, .. } = &*self.backend;
        let Some(template) = &settings.acl else { return Ok(Decision::Ignore.into()) };
        let Some(request) = self.render(template, question) else { return Ok(Decision::Deny.into()) };
        // The monitor sees the confirmation as part of one request, because only its outcome shows the health of the service.
        let exchange = async {
            let mut reply = self.send_and_remember(request.clone()).await?;
            if matches!(reply, TopicReply::Doubtful(_)) && self.service_works(template, question).await {
                reply = match self.send_and_remember(request).await? {
                    TopicReply::Doubtful(_) => TopicReply::Decided(Decision::Deny),
                    reply => reply,
                };
            }
            match reply {
                TopicReply::Doubtful(status) if settings.response == ResponseMode::Emqx => {
                    Err(BackendError::InvalidResponse(format!(
                        "the service returned status {status} without a decision, and has allowed nothing since"
                    )))
                }
                reply => Ok(reply),
            }
        };
        let reply = topics
            .call("acl_url", &self.client.username, exchange)
            .await
            .map_err(|error| error.to_string())?;
        let ruling = Ruling::from(reply);
        if let Operation::Subscribe(qos) = question.operation
            && ruling.decision != Decision::Deny
        {
            self.allowed_filters.record((qos, question.topic.into()));
        }
        let bare_status = match reply {
            TopicReply::Decided(_) => None,
            TopicReply::Forbidden(status) | TopicReply::Doubtful(status) => Some(status),
        };
        let is_outage = topic_denials.record(question.client_id, bare_status);
        if ruling.is_doubtful && !matches!(question.operation, Operation::Publish { .. }) {
            topic_denials.record_waiting();
        }
        Ok(if is_outage { Ruling { max_age: Duration::ZERO, ..ruling } } else { ruling })
    }

    /// Returns whether the service still allows a recent question of this node, or else one of the client's subscriptions. Each call
    /// tries other ones, which limits the additional requests to a service that is down.
    async fn service_works(&self, template: &RequestTemplate, question: Question<'_>) -> bool {
        if let Some(AclRequest(request)) = self.backend.allowed_requests.take_turn()
            && self.send_and_remember(request).await.is_ok_and(proves_service)
        {
            return true;
        }
        let Some((qos, filter)) = self.allowed_filters.take_turn() else { return false };
        let subscription = Question { operation: Operation::Subscribe(qos), topic: &filter, ..question };
        let Some(request) = self.render(template, subscription) else { return false };
        self.send_and_remember(request).await.is_ok_and(proves_service)
    }

    fn render(&self, template: &RequestTemplate, question: Question<'_>) -> Option<Request> {
        template.render(&|variable| self.value(variable, question))
    }

    fn value(&self, variable: &Variable, question: Question<'_>) -> Option<String> {
        let (action, access, acc, qos) = match question.operation {
            Operation::Publish { qos, .. } => ("publish", "2", "2", qos),
            Operation::Subscribe(qos) => ("subscribe", "1", "4", qos),
            Operation::Receive => ("subscribe", "1", "1", QoS::AtMostOnce),
        };
        Some(match variable {
            Variable::ClientId => question.client_id.to_owned(),
            Variable::MountPoint => question.mount_point.to_owned(),
            Variable::Topic => question.topic.to_owned(),
            Variable::Action => action.to_owned(),
            Variable::Access => access.to_owned(),
            Variable::Acc => acc.to_owned(),
            Variable::Qos => (qos as u8).to_string(),
            Variable::Retain => {
                matches!(question.operation, Operation::Publish { retain: true, .. }).to_string()
            }
            _ => return self.client.get(variable),
        })
    }

    async fn send(&self, request: Request) -> Result<TopicReply, BackendError> {
        let AuthBackend { transport, settings, .. } = &*self.backend;
        let response = transport.send(request).await.map_err(BackendError::Unavailable)?;
        response
            .topic_reply(settings.response, &settings.acl_deny_statuses)
            .map_err(BackendError::InvalidResponse)
    }

    /// Sends a request to `acl_url`, and keeps it for later confirmations if it is allowed.
    async fn send_and_remember(&self, request: Request) -> Result<TopicReply, BackendError> {
        let reply = self.send(request.clone()).await?;
        if proves_service(reply) {
            self.backend.allowed_requests.record(AclRequest(request));
        }
        Ok(reply)
    }
}

/// Returns whether a reply shows that the service does not deny everything.
fn proves_service(reply: TopicReply) -> bool {
    matches!(reply, TopicReply::Decided(Decision::Allow | Decision::Ignore))
}

impl AuthorizationService for ClientService {
    fn ask<'a>(&'a self, question: Question<'a>) -> BoxFuture<'a, Result<Ruling, String>> {
        Box::pin(async move {
            let settings = &self.backend.settings;
            if settings.response != ResponseMode::Emqx
                && has_wildcard(&self.client.username, question.client_id)
            {
                return Ok(Decision::Deny.into());
            }
            let superuser = match self.cached_superuser() {
                Some(cached) => Ok(cached),
                None => self.ask_superuser(question).await,
            };
            if superuser.as_ref().is_ok_and(|ruling| ruling.decision == Decision::Allow) {
                return superuser;
            }
            let ruling = self.ask_acl(question).await?;
            if ruling.decision == Decision::Allow {
                return Ok(ruling);
            }
            let superuser = superuser?;
            if superuser.is_doubtful && ruling.decision == Decision::Deny && !ruling.is_doubtful {
                // The service works now, but the earlier answer may be from an outage. The same answer again confirms it.
                let repeated = self.ask_superuser(question).await?;
                return Ok(if repeated.decision == Decision::Allow { repeated } else { ruling });
            }
            // This applies only while the client is known not to be a superuser.
            Ok(Ruling { max_age: superuser.max_age.min(ruling.max_age), ..ruling })
        })
    }

    fn settings(&self) -> ServiceSettings {
        let settings = &self.backend.settings;
        ServiceSettings {
            checks_deliveries: settings.response != ResponseMode::Emqx,
            cache_ttl: settings.acl_cache_ttl,
            cache_size: settings.acl_cache_size,
            wait: settings.acl_wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use zwerm_credentials::backend::{Purpose, RequestSettings};

    use super::*;
    use crate::{AuthTransport, HttpSettings, ServiceResponse};

    /// A service that responds with the status at the end of the URL.
    #[derive(Debug)]
    struct Echo;

    impl AuthTransport for Echo {
        fn send(&self, request: Request) -> BoxFuture<'_, Result<ServiceResponse, String>> {
            let status = request.url.rsplit('/').next().unwrap().parse().unwrap();
            Box::pin(async move { Ok(ServiceResponse { status, content_type: None, body: Vec::new() }) })
        }
    }

    /// A service that expects requests such as `b=404`, which names the end of the URL and the status to respond with.
    #[derive(Debug, Clone)]
    struct Script(Arc<Mutex<VecDeque<&'static str>>>);

    impl AuthTransport for Script {
        fn send(&self, request: Request) -> BoxFuture<'_, Result<ServiceResponse, String>> {
            let step =
                self.0.lock().pop_front().unwrap_or_else(|| panic!("unexpected request {}", request.url));
            let (end, status) = step.split_once('=').unwrap();
            assert_eq!(request.url, format!("http://h/{end}"));
            let status = status.parse().unwrap();
            Box::pin(async move { Ok(ServiceResponse { status, content_type: None, body: Vec::new() }) })
        }
    }

    fn template(url: &str, purpose: Purpose) -> Option<RequestTemplate> {
        RequestTemplate::parse(&RequestSettings { url, ..RequestSettings::default() }, purpose).ok()
    }

    /// Asks about the topic `q` after the service has allowed the client's subscription `own`, and then another client's `other`.
    async fn outcome(response: ResponseMode, has_superusers: bool, steps: &'static str) -> &'static str {
        let script = Script(Arc::new(Mutex::new(["own=204", "other=204"].into())));
        let settings = HttpSettings {
            superuser: template("http://h/root", Purpose::Superuser),
            acl: template("http://h/${topic}", Purpose::Topic),
            response,
            ..HttpSettings::default()
        };
        let backend = Arc::new(AuthBackend::new(Box::new(script.clone()), settings));
        let client = || ClientService::new(Arc::clone(&backend), ClientValues::default(), false);
        let question = |operation, topic| Question { client_id: "c", mount_point: "", operation, topic };
        let mut own = client();
        own.ask(question(Operation::Subscribe(QoS::AtLeastOnce), "own")).await.unwrap();
        client().ask(question(Operation::Receive, "other")).await.unwrap();
        own.is_verified = has_superusers;
        script.0.lock().extend(steps.split(' '));
        let ruling = own.ask(question(Operation::Receive, "q")).await;
        assert!(script.0.lock().is_empty(), "{steps}: requests are missing");
        match ruling {
            Err(_) => "failed",
            Ok(Ruling { is_doubtful: true, .. }) => "doubtful",
            Ok(Ruling { decision: Decision::Allow, .. }) => "allowed",
            Ok(_) => "denied",
        }
    }

    #[tokio::test]
    async fn a_bare_status_denies_only_if_the_service_allows_something_in_between() {
        use ResponseMode::{Emqx, Status};
        for (mode, has_superusers, steps, expected) in [
            (Status, false, "q=403", "denied"),
            (Status, false, "q=401 other=204 q=401", "denied"),
            (Emqx, false, "q=401 other=204 q=401", "denied"),
            (Status, false, "q=401 other=401 own=204 q=401", "denied"),
            (Status, false, "q=404 other=404 own=404", "doubtful"),
            (Status, false, "q=404 other=503 own=403", "doubtful"),
            (Emqx, false, "q=404 other=404 own=404", "failed"),
            (Status, false, "q=404 other=204 q=204", "allowed"),
            (Status, false, "q=404 other=204 q=503", "failed"),
            (Status, true, "root=404 q=404 other=404 own=404", "doubtful"),
            (Status, true, "root=404 q=403 root=204", "allowed"),
            (Status, true, "root=404 q=404 other=204 q=401 root=204", "allowed"),
            (Status, true, "root=401 q=401 other=204 q=401 root=401", "denied"),
            (Status, true, "root=403 q=403", "denied"),
        ] {
            assert_eq!(outcome(mode, has_superusers, steps).await, expected, "{mode:?}: {steps}");
        }
    }

    #[tokio::test]
    async fn either_request_can_allow_but_a_denial_needs_both() {
        let settings = HttpSettings {
            superuser: template("http://h/${username}", Purpose::Superuser),
            acl: template("http://h/${topic}", Purpose::Topic),
            response: ResponseMode::Status,
            ..HttpSettings::default()
        };
        let backend = Arc::new(AuthBackend::new(Box::new(Echo), settings));
        for (user, is_verified, client_id, topic, expected) in [
            ("200", true, "c", "500", Some(Decision::Allow)),
            ("200", false, "c", "403", Some(Decision::Deny)),
            ("200", true, "#", "200", Some(Decision::Deny)),
            ("403", true, "c", "200", Some(Decision::Allow)),
            ("403", true, "c", "403", Some(Decision::Deny)),
            ("403", true, "c", "..", Some(Decision::Deny)),
            ("403", true, "c", "500", None),
            ("500", true, "c", "200", Some(Decision::Allow)),
            ("500", true, "c", "403", None),
        ] {
            let client = ClientValues { username: user.into(), ..ClientValues::default() };
            let service = ClientService::new(Arc::clone(&backend), client, is_verified);
            let question = Question { client_id, mount_point: "", operation: Operation::Receive, topic };
            assert_eq!(
                service.ask(question).await.ok().map(|ruling| ruling.decision),
                expected,
                "{user} {client_id} {topic}"
            );
        }
    }
}
