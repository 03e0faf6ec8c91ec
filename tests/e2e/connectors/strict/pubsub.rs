//! A strict stand-in for the REST API of Google Cloud Pub/Sub, and for the endpoint that issues its access tokens.
//!
//! Start at [`PubSub::start`].

use std::collections::{BTreeMap, HashMap};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use ring::signature::{RSA_PKCS1_2048_8192_SHA256, RsaKeyPair, UnparsedPublicKey};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::rules::Budget;
use super::sas::decode;
use crate::connectors::http_server::{HttpServer, Request};

pub(crate) const ACCOUNT: &str = "zwerm@my-project.iam.gserviceaccount.com";
pub(crate) const AUDIENCE: &str = "https://oauth2.googleapis.com/token";
pub(crate) const SCOPE: &str = "https://www.googleapis.com/auth/pubsub";
pub(crate) const PUBLISH_PATH: &str = "/v1/projects/my-project/topics/telemetry:publish";
/// What all access tokens start with.
pub(crate) const TOKEN_PREFIX: &str = "access-token-";
const KEY_ID: &str = "key-1";

/// A `PubsubMessage`: <https://cloud.google.com/pubsub/docs/reference/rest/v1/PubsubMessage>.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Message {
    pub(crate) data: String,
    pub(crate) attributes: BTreeMap<String, String>,
    pub(crate) ordering_key: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PublishRequest {
    messages: Vec<Message>,
}

/// What the server has seen, and what it has issued.
pub(crate) struct State {
    pub(crate) violations: Vec<&'static str>,
    pub(crate) received: Vec<Message>,
    pub(crate) token_lifetime_s: u64,
    /// When each access token expires.
    pub(crate) tokens: Vec<Instant>,
    /// The number of requests with a token that had expired. A token can expire in transit, so this is no violation.
    pub(crate) expired_requests: usize,
    /// Returns the status for a request with this message, if the topic's permissions or its schema do not allow it.
    pub(crate) refuse: fn(&Message) -> Option<u16>,
    public_key: Vec<u8>,
    started: Instant,
    ordering_keys: HashMap<String, Budget>,
}

pub(crate) struct PubSub {
    server: HttpServer,
    state: Arc<Mutex<State>>,
    private_key: String,
    holds_replies: watch::Sender<bool>,
}

/// A refused request: its status, and the rule that it violates, if any.
type Refusal = (u16, Option<&'static str>);

fn require(holds: bool, rule: &'static str) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err((400, Some(rule))) }
}

impl PubSub {
    /// Creates a service account and starts the server.
    pub(crate) async fn start(tls: Option<Arc<ServerConfig>>) -> Result<Self> {
        let arguments = ["genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"];
        let output = Command::new("openssl").args(arguments).output().context("running openssl")?;
        ensure!(output.status.success(), "openssl failed: {output:?}");
        let private_key = String::from_utf8(output.stdout)?;
        let state = Arc::new(Mutex::new(State {
            violations: Vec::new(),
            received: Vec::new(),
            token_lifetime_s: 3_600,
            tokens: Vec::new(),
            expired_requests: 0,
            refuse: |_| None,
            public_key: parse_key(&private_key).public().as_ref().to_vec(),
            started: Instant::now(),
            ordering_keys: HashMap::new(),
        }));
        let shared = Arc::clone(&state);
        let (holds_replies, is_held) = watch::channel(false);
        let respond = move |request: Request| {
            let response = shared.lock().unwrap().respond(&request);
            let mut is_held = is_held.clone();
            async move {
                drop(is_held.wait_for(|is_held| !is_held || request.target != PUBLISH_PATH).await);
                response
            }
        };
        let server = HttpServer::start_async(0, tls, respond).await?;
        Ok(Self { server, state, private_key, holds_replies })
    }

    /// While this is set, messages are recorded, but their requests stay in flight.
    pub(crate) fn hold_replies(&self, is_held: bool) {
        self.holds_replies.send_replace(is_held);
    }

    pub(crate) fn port(&self) -> u16 {
        self.server.port
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(crate) fn key(&self) -> RsaKeyPair {
        parse_key(&self.private_key)
    }

    /// Returns the key file of the service account, whose `token_uri` is this server.
    pub(crate) fn key_file(&self) -> Value {
        json!({
            "type": "service_account",
            "project_id": "my-project",
            "private_key_id": KEY_ID,
            "private_key": self.private_key,
            "client_email": ACCOUNT,
            "token_uri": format!("https://localhost:{}/token", self.port()),
        })
    }
}

fn parse_key(pem: &str) -> RsaKeyPair {
    RsaKeyPair::from_pkcs8(PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).unwrap().secret_pkcs8_der())
        .unwrap()
}

impl State {
    fn respond(&mut self, request: &Request) -> Response {
        let result = match (&*request.method, &*request.target) {
            ("POST", "/token") => self.issue_token(request),
            ("POST", PUBLISH_PATH) => self.publish(request),
            _ => Err((404, Some("path"))),
        };
        let (status, rule) = match result {
            Ok(body) => return Json(body).into_response(),
            Err(refusal) => refusal,
        };
        self.violations.extend(rule);
        let error =
            if request.target == "/token" { json!("invalid_grant") } else { json!({ "code": status }) };
        (StatusCode::from_u16(status).unwrap(), Json(json!({ "error": error }))).into_response()
    }

    /// See <https://developers.google.com/identity/protocols/oauth2/service-account#httprest>.
    fn issue_token(&mut self, request: &Request) -> Result<Value, Refusal> {
        let body = String::from_utf8_lossy(&request.body);
        let field = |name: &str| body.split('&').find_map(|pair| decode(pair.strip_prefix(name)?));
        require(request.header("content-type") == "application/x-www-form-urlencoded", "content type")?;
        let grant_type = field("grant_type=").unwrap_or_default();
        require(grant_type == "urn:ietf:params:oauth:grant-type:jwt-bearer", "grant type")?;
        let claims = field("assertion=").and_then(|jwt| self.verify(&jwt)).ok_or((400, Some("signature")))?;
        require(claims["iss"] == ACCOUNT, "iss")?;
        require(
            claims["scope"].as_str().is_some_and(|scopes| scopes.split(' ').any(|s| s == SCOPE)),
            "scope",
        )?;
        require(claims["aud"] == AUDIENCE, "aud")?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let [iat, exp] = ["iat", "exp"].map(|name| claims[name].as_u64().unwrap_or_default());
        require((iat..exp).contains(&now) && exp - iat <= 3_600, "lifetime")?;
        let token = format!("{TOKEN_PREFIX}{}", self.tokens.len());
        self.tokens.push(Instant::now() + Duration::from_secs(self.token_lifetime_s));
        Ok(json!({ "access_token": token, "token_type": "Bearer", "expires_in": self.token_lifetime_s }))
    }

    /// Returns the claims of a JWT that the account's key has signed.
    fn verify(&self, jwt: &str) -> Option<Value> {
        let (signed, signature) = jwt.rsplit_once('.')?;
        let key = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, &self.public_key);
        key.verify(signed.as_bytes(), &BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;
        let parse = |part| serde_json::from_slice::<Value>(&BASE64_URL_SAFE_NO_PAD.decode(part).ok()?).ok();
        let (header, claims) = signed.split_once('.')?;
        let header = parse(header)?;
        let is_known = header["alg"] == "RS256" && header["typ"] == "JWT";
        parse(claims).filter(|_| is_known && header.get("kid").is_none_or(|id| id == KEY_ID))
    }

    /// The limits are those of <https://cloud.google.com/pubsub/quotas#resource_limits>.
    fn publish(&mut self, request: &Request) -> Result<Value, Refusal> {
        let token = request.header("authorization").strip_prefix(&format!("Bearer {TOKEN_PREFIX}"));
        let expiry = token.and_then(|index| self.tokens.get(index.parse::<usize>().ok()?));
        if *expiry.ok_or((401, Some("token")))? <= Instant::now() {
            self.expired_requests += 1;
            return Err((401, None));
        }
        require(request.body.len() <= 10_000_000, "request size")?;
        require(request.header("content-type") == "application/json", "content type")?;
        let PublishRequest { messages } =
            serde_json::from_slice(&request.body).map_err(|_| (400, Some("JSON")))?;
        require((1..=1_000).contains(&messages.len()), "message count")?;
        messages.iter().try_for_each(check_message)?;
        let key = &messages[0].ordering_key;
        require(messages.iter().all(|message| message.ordering_key == *key), "one ordering key")?;
        if let Some(status) = messages.iter().find_map(self.refuse) {
            return Err((status, None));
        }
        // Exceeding the throughput of a key is an error that clients are meant to retry.
        let budget = self.ordering_keys.entry(key.clone()).or_insert(Budget::new(1_000_000, self.started));
        if !key.is_empty() && !budget.spend(messages.iter().map(|message| message.data.len() / 4 * 3).sum()) {
            return Err((429, None));
        }
        let ids: Vec<_> = (self.received.len()..).take(messages.len()).map(|id| id.to_string()).collect();
        self.received.extend(messages);
        Ok(json!({ "messageIds": ids }))
    }
}

fn check_message(message: &Message) -> Result<(), Refusal> {
    require(BASE64_STANDARD.decode(&message.data).is_ok(), "Base64")?;
    require(!message.data.is_empty() || !message.attributes.is_empty(), "empty message")?;
    require(message.attributes.len() <= 100, "attribute count")?;
    // https://cloud.google.com/pubsub/docs/ordering
    require(message.ordering_key.len() <= 1_024, "ordering key size")?;
    // The prefix is reserved according to https://cloud.google.com/pubsub/docs/publisher.
    message.attributes.iter().try_for_each(|(key, value)| {
        require((1..=256).contains(&key.len()) && !key.starts_with("goog"), "attribute key")?;
        require(value.len() <= 1_024, "attribute value")
    })
}
