//! Asks the HTTP service about one operation of one client. The broker caches the decisions, and retries failures.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;
use zwerm_broker::{AuthorizationService, Decision, Operation, Question, Ruling, ServiceSettings};
use zwerm_credentials::backend::{RequestTemplate, ResponseMode, Variable};
use zwerm_wire::QoS;

use super::AuthBackend;
use crate::client_values::{ClientValues, has_wildcard};
use crate::monitor::BackendError;

const ACL: &str = "acl_url";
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
}

/// The cached answer of `superuser_url`.
#[derive(Debug, Clone, Copy)]
struct Flag {
    decision: Decision,
    expires_at: Instant,
    generation: u64,
}

impl ClientService {
    pub(crate) fn new(backend: Arc<AuthBackend>, client: ClientValues, is_verified: bool) -> Self {
        Self { backend, client, is_verified, superuser: Mutex::default() }
    }

    /// Asks whether the client is a superuser. What follows from the answer expires with it.
    async fn superuser(&self, question: Question<'_>) -> Result<Ruling, String> {
        let AuthBackend { settings, generation, .. } = &*self.backend;
        let Some(template) = settings.superuser.as_ref().filter(|_| self.is_verified) else {
            return Ok(Decision::Ignore.into());
        };
        let generation = generation.load(Ordering::Acquire);
        let cached = *self.superuser.lock();
        let flag =
            match cached.filter(|flag| flag.generation == generation && Instant::now() < flag.expires_at) {
                Some(flag) => flag,
                None => {
                    let Ruling { decision, max_age } =
                        self.request("superuser_url", Some(template), question).await?;
                    let expires_at = Instant::now() + settings.acl_cache_ttl.min(max_age);
                    *self.superuser.lock().insert(Flag { decision, expires_at, generation })
                }
            };
        Ok(Ruling {
            decision: flag.decision,
            max_age: flag.expires_at.saturating_duration_since(Instant::now()),
        })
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

    async fn request(
        &self,
        key: &'static str,
        template: Option<&RequestTemplate>,
        question: Question<'_>,
    ) -> Result<Ruling, String> {
        let Some(template) = template else { return Ok(Decision::Ignore.into()) };
        let request = template.render(&|variable| self.value(variable, question));
        let Some(request) = request else { return Ok(Decision::Deny.into()) };
        let AuthBackend { transport, settings, topics, topic_denials, .. } = &*self.backend;
        let exchange = async {
            let response = transport.send(request).await.map_err(BackendError::Unavailable)?;
            let decision =
                response.topic_decision(settings.response).map_err(BackendError::InvalidResponse)?;
            Ok((decision, response.bare_status(settings.response)))
        };
        let (decision, status) =
            topics.call(key, &self.client.username, exchange).await.map_err(|error| error.to_string())?;
        // Most users are no superusers.
        let is_outage = key == ACL && topic_denials.record(question.client_id, status);
        let max_age = match status {
            _ if is_outage => Duration::ZERO,
            None | Some(403) => Duration::MAX,
            Some(_) => DOUBTFUL_AGE,
        };
        Ok(Ruling { decision, max_age })
    }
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
            let superuser = self.superuser(question).await;
            if superuser.as_ref().is_ok_and(|ruling| ruling.decision == Decision::Allow) {
                return superuser;
            }
            let ruling = self.request(ACL, settings.acl.as_ref(), question).await?;
            if ruling.decision == Decision::Allow {
                return Ok(ruling);
            }
            // This applies only while the client is known not to be a superuser.
            Ok(Ruling { max_age: superuser?.max_age.min(ruling.max_age), ..ruling })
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
    use zwerm_credentials::backend::{Purpose, Request, RequestSettings};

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

    #[tokio::test]
    async fn either_request_can_allow_but_a_denial_needs_both() {
        let template = |url, purpose| {
            RequestTemplate::parse(&RequestSettings { url, ..RequestSettings::default() }, purpose).ok()
        };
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
