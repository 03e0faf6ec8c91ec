//! Asks the HTTP service about one operation of one client. The broker caches the decisions, and retries failures.

use std::sync::Arc;

use futures::future::BoxFuture;
use zwerm_auth::backend::{RequestTemplate, ResponseMode, Variable};
use zwerm_broker::{AuthorizationService, Decision, Operation, Question, ServiceSettings};
use zwerm_wire::QoS;

use super::AuthBackend;
use crate::client_values::{ClientValues, has_wildcard};
use crate::monitor::BackendError;

/// The service, bound to a client.
#[derive(Debug)]
pub(crate) struct ClientService {
    pub(crate) backend: Arc<AuthBackend>,
    pub(crate) client: ClientValues,
    /// Whether the client has proved its user name, which a superuser must.
    pub(crate) is_verified: bool,
}

impl ClientService {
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
    ) -> Result<Decision, String> {
        let Some(template) = template else { return Ok(Decision::Ignore) };
        let request = template.render(&|variable| self.value(variable, question));
        let Some(request) = request else { return Ok(Decision::Deny) };
        let AuthBackend { transport, settings, topics, .. } = &*self.backend;
        let exchange = async {
            let response = transport.send(request).await.map_err(BackendError::Unavailable)?;
            response.decision(settings.response).map_err(BackendError::InvalidResponse)
        };
        topics.call(key, &self.client.username, exchange).await.map_err(|error| error.to_string())
    }
}

impl AuthorizationService for ClientService {
    fn ask<'a>(&'a self, question: Question<'a>) -> BoxFuture<'a, Result<Decision, String>> {
        Box::pin(async move {
            let settings = &self.backend.settings;
            if settings.response != ResponseMode::Emqx
                && has_wildcard(&self.client.username, question.client_id)
            {
                return Ok(Decision::Deny);
            }
            // The flag is part of each decision, so it expires and is cleared with them.
            let template = settings.superuser.as_ref().filter(|_| self.is_verified);
            let superuser = self.request("superuser_url", template, question).await;
            if superuser == Ok(Decision::Allow) {
                return superuser;
            }
            match self.request("acl_url", settings.acl.as_ref(), question).await? {
                Decision::Allow => Ok(Decision::Allow),
                // This applies only if the client is known not to be a superuser.
                decision => superuser.map(|_| decision),
            }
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
    use zwerm_auth::backend::{Purpose, Request, RequestSettings};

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
            let service = ClientService { backend: Arc::clone(&backend), client, is_verified };
            let question = Question { client_id, mount_point: "", operation: Operation::Receive, topic };
            assert_eq!(service.ask(question).await.ok(), expected, "{user} {client_id} {topic}");
        }
    }
}
