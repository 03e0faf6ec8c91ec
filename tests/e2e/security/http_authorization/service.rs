//! An authorization service whose answers a test controls. Start at [`Service::start`].

use anyhow::{Context, Result};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use serde_json::Value;
use tokio::sync::watch;
use zwerm_harness::{DEADLINE, PortBlock, until};

use crate::connectors::http_server::{HttpServer, Request};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    Allow,
    Deny,
    /// Allows the operation after [`Service::release`].
    Hold,
    /// This status and body.
    Raw(u16, &'static str),
}

/// A request with its decoded fields.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(super) request: Request,
    pub(crate) fields: Value,
    /// The first path segment and the main fields, such as `auth pump PASSWORD`, `acl pump publish a/b` or `acl pump 2 a/b`.
    summary: String,
}

#[derive(Default)]
struct State {
    answers: Vec<(String, Answer)>,
    calls: Vec<Call>,
    releases: u32,
}

pub(crate) struct Service {
    /// The value of `auth.http.response`.
    mode: &'static str,
    state: watch::Sender<State>,
    server: Option<HttpServer>,
    ports: PortBlock,
}

impl Service {
    /// Starts a service without superusers, which allows everything except the password `wrong` and topics with `secret`.
    pub(crate) async fn start(mode: &'static str) -> Result<Self> {
        let state = watch::Sender::new(State::default());
        let mut service = Self { mode, state, server: None, ports: PortBlock::reserve()? };
        for part in ["superuser", "wrong", "secret"] {
            service.answer(part, Answer::Deny);
        }
        service.listen().await?;
        Ok(service)
    }

    pub(super) async fn listen(&mut self) -> Result<()> {
        let state = self.state.clone();
        let mode = self.mode;
        let handler = move |request| respond(state.clone(), mode, Call::decode(request));
        self.server = Some(HttpServer::start_async(self.ports.port(0), None, handler).await?);
        Ok(())
    }

    pub(super) async fn stop(&mut self) -> Result<()> {
        self.server = None;
        let refusal = async || tokio::net::TcpStream::connect(("127.0.0.1", self.ports.port(0))).await.err();
        until("the service to stop", DEADLINE, refusal).await.map(drop)
    }

    /// Returns `[auth.http]` with `settings`, in which `URL` stands for this service.
    pub(crate) fn config(&self, settings: &str) -> String {
        let url = format!("http://127.0.0.1:{}", self.ports.port(0));
        format!("[auth.http]\nresponse = '{}'\n{}", self.mode, settings.replace("URL", &url))
    }

    /// Sets the answer to the calls whose summary contains `part`. It takes precedence over earlier ones.
    pub(crate) fn answer(&self, part: &str, answer: Answer) {
        self.state.send_modify(|state| state.answers.push((part.to_owned(), answer)));
    }

    /// Completes the calls that are being held.
    pub(crate) fn release(&self) {
        self.state.send_modify(|state| state.releases += 1);
    }

    pub(crate) fn count(&self, part: &str) -> usize {
        self.state.borrow().calls.iter().filter(|call| call.summary.contains(part)).count()
    }

    pub(crate) fn last(&self, part: &str) -> Result<Call> {
        let state = self.state.borrow();
        state
            .calls
            .iter()
            .rfind(|call| call.summary.contains(part))
            .cloned()
            .with_context(|| format!("no call has {part:?}"))
    }

    pub(crate) async fn wait_for(&self, part: &str, calls: usize) -> Result<()> {
        until(part, DEADLINE, async || (self.count(part) >= calls).then_some(())).await.map(drop)
    }
}

async fn respond(state: watch::Sender<State>, mode: &str, call: Call) -> Response {
    let mut answer = Answer::Allow;
    let releases = state.borrow().releases;
    state.send_modify(|state| {
        answer = state
            .answers
            .iter()
            .rfind(|(part, _)| call.summary.contains(part))
            .map_or(answer, |found| found.1);
        println!("{}: {answer:?}", call.summary);
        state.calls.push(call);
    });
    if answer == Answer::Hold {
        drop(state.subscribe().wait_for(|state| state.releases > releases).await);
    }
    let (status, body) = match (mode, answer) {
        (_, Answer::Raw(status, body)) => (status, body),
        ("status", Answer::Deny) => (403, ""),
        ("status", _) => (200, ""),
        ("text", Answer::Deny) => (200, "not ok"),
        ("text", _) => (200, "ok"),
        ("json", Answer::Deny) => (200, r#"{"ok": false, "error": "denied"}"#),
        ("json", _) => (200, r#"{"Ok": true, "Error": ""}"#),
        (_, Answer::Deny) => (200, r#"{"result": "deny"}"#),
        _ => (200, r#"{"result": "allow"}"#),
    };
    let kind =
        if body.starts_with("result=") { "application/x-www-form-urlencoded" } else { "application/json" };
    (StatusCode::from_u16(status).unwrap_or_default(), [("content-type", kind)], body).into_response()
}

impl Call {
    fn decode(request: Request) -> Self {
        let body = String::from_utf8_lossy(&request.body);
        let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
        let fields: Value =
            if !body.is_empty() && request.header("content-type").starts_with("application/json") {
                serde_json::from_str(&body).unwrap_or_default()
            } else {
                let pairs = query.split('&').chain(body.split('&')).filter_map(|pair| pair.split_once('='));
                pairs.map(|(name, value)| (name, percent_decode(&value.replace('+', " ")))).collect()
            };
        let values =
            ["username", "password", "action", "acc", "topic"].iter().filter_map(|name| fields.get(name));
        let mut words = vec![path.split('/').nth(1).unwrap_or_default().to_owned()];
        words.extend(values.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned)));
        Self { summary: words.join(" "), fields, request }
    }
}

pub(super) fn percent_decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}
