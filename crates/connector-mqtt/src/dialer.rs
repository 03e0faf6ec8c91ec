//! Finds an address that works and the best version of MQTT that it supports.
//!
//! Some brokers refuse a version clearly, but others close the connection or stay silent, just as an overloaded or
//! restarting broker does. After such an unclear failure, a lower version is used only if the better one fails again right
//! after the lower one has worked, and only for an hour. Start at [`Dialer::dial`].

use std::num::NonZeroU16;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::time::{Instant, timeout};
use zwerm_connector::{Context, Failure, FailureKind};
use zwerm_mqtt_client::{Client, ClientError};
use zwerm_wire::{Connect, ConnectProperties, Protocol, QoS, ReasonCode, Will};

use crate::connection::{Connection, Loss, describe};
use crate::credentials::generated_client_id;
use crate::settings::Settings;
use crate::transport;
use crate::version::Version;

/// How long the result of a negotiation is used.
const REMEMBER_FOR: Duration = Duration::from_secs(3_600);
/// The timeout for CONNACK does not grow beyond this by itself.
const MAX_TIMEOUT: Duration = Duration::from_secs(60);

/// Why an attempt with one version failed.
enum Refusal {
    /// The broker said that it does not support the version.
    Unsupported,
    /// The version may be the cause.
    Unclear(Failure),
    /// Another version would not help.
    Final(Failure),
}

/// The result of a negotiation.
#[derive(Clone, Copy)]
struct Known {
    version: Version,
    unanswered: Option<Version>,
    until: Instant,
}

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// It has the persistent session and the will.
    Bridge,
    /// It has a persistent session, so that it destroys nothing if the broker gives it that of the bridge.
    Probe,
    /// It has a clean session and the widest window, which a replay must fit in.
    Reader,
    Test,
}

/// Returns a client ID for a connection besides that of the bridge.
pub(crate) fn other_client_id(settings: &Settings, context: &Context, purpose: &str) -> String {
    let mut client_id = generated_client_id(context, purpose);
    client_id.drain(..client_id.len().saturating_sub(settings.limits.max_client_id_length));
    client_id
}

/// Opens the connections of one run of a bridge.
pub(crate) struct Dialer<'a> {
    settings: &'a Settings,
    context: &'a Context,
    client_id: String,
    role: Role,
    /// What is known about each address.
    known: Vec<Option<Known>>,
    /// The address that worked last.
    current: usize,
    /// The timeout for CONNACK.
    timeout: Duration,
    has_timed_out: bool,
    /// Whether a CONNECT has got no CONNACK since the last connection was returned.
    may_have_new_session: bool,
}

impl<'a> Dialer<'a> {
    /// Creates a dialer for the bridge's persistent session.
    pub(crate) fn new(settings: &'a Settings, context: &'a Context) -> Self {
        Self {
            settings,
            context,
            client_id: settings.credentials.client_id(context),
            role: Role::Bridge,
            known: vec![None; settings.addresses.len()],
            current: 0,
            timeout: settings.connect_timeout,
            has_timed_out: false,
            may_have_new_session: false,
        }
    }

    /// Creates a dialer for a clean session with another client ID.
    pub(crate) fn temporary(settings: &'a Settings, context: &'a Context, client_id: String) -> Self {
        Self { client_id, role: Role::Test, ..Self::new(settings, context) }
    }

    /// Opens a second connection, with a clean session. A failure of the kind `Stop` means that the broker can never admit one.
    ///
    /// Some brokers replace the client ID with the user name, and a clean start would then delete the bridge's session. A probe
    /// with an ID that was never used finds that out first.
    pub(crate) async fn dial_reader(
        settings: &'a Settings,
        context: &'a Context,
        address: usize,
        protocol: Protocol,
    ) -> Result<Connection, Failure> {
        let purpose = format!("reader {:?}", SystemTime::now());
        let client_id = other_client_id(settings, context, &purpose);
        let mut dialer = Self { client_id, role: Role::Probe, ..Self::new(settings, context) };
        let version = Version { protocol, bridge_bit: false };
        let failure = |refusal| match refusal {
            Refusal::Unsupported => Failure::configuration(format!("the broker refused {version}")),
            Refusal::Unclear(failure) | Refusal::Final(failure) => failure,
        };
        let probe = dialer.attempt(address, version, MAX_TIMEOUT).await.map_err(failure)?;
        if probe.is_session_present {
            return Err(Failure::new(
                FailureKind::Stop,
                "the broker gives each connection of this user the same session",
            ));
        }
        probe.close().await;
        dialer.role = Role::Reader;
        dialer.attempt(address, version, MAX_TIMEOUT).await.map_err(failure)
    }

    /// Tries each address once.
    pub(crate) async fn dial(&mut self) -> Result<Connection, Failure> {
        let addresses = &self.settings.addresses;
        let first = if self.settings.prefer_first { 0 } else { self.current };
        let mut kind = FailureKind::Temporary;
        let mut messages = Vec::new();
        self.has_timed_out = false;
        for index in (first..addresses.len()).chain(0..first) {
            match self.negotiate(index).await {
                Ok(connection) => {
                    self.current = index;
                    let may_hide_new_session = std::mem::take(&mut self.may_have_new_session);
                    return Ok(Connection { may_hide_new_session, ..connection });
                }
                Err(failure) => {
                    if failure.kind == FailureKind::Configuration {
                        kind = failure.kind;
                    }
                    messages.push(format!("{}: {failure}", addresses[index]));
                }
            }
        }
        if self.has_timed_out {
            self.timeout = (self.timeout * 2).min(MAX_TIMEOUT).max(self.timeout);
        }
        Err(Failure::new(kind, messages.join("; ")))
    }

    async fn negotiate(&mut self, address: usize) -> Result<Connection, Failure> {
        if let Some(known) = self.known[address].filter(|known| known.until > Instant::now()) {
            match self.attempt(address, known.version, self.timeout).await {
                Ok(connection) => return Ok(known.apply(connection)),
                Err(Refusal::Unclear(failure) | Refusal::Final(failure)) => return Err(failure),
                Err(Refusal::Unsupported) => {}
            }
        }
        self.known[address] = None;
        let (mut connection, mut unclear) =
            self.descend(address, &self.settings.versions, self.timeout).await?;
        if !unclear.is_empty() {
            unclear.push(connection.version);
            let was_session_present = connection.is_session_present;
            self.may_have_new_session |= !was_session_present;
            connection.close().await;
            (connection, unclear) = self.descend(address, &unclear, self.timeout * 2).await?;
            connection.is_session_present &= was_session_present;
        }
        let version = connection.version;
        if !version.prevents_echo()
            && let Err(invalid) = self.settings.routes.check_separation()
        {
            connection.close().await;
            return Err(Failure::configuration(format!("the broker accepts only {version}: {invalid}")));
        }
        let known =
            Known { version, unanswered: unclear.first().copied(), until: Instant::now() + REMEMBER_FOR };
        self.known[address] = Some(known);
        Ok(known.apply(connection))
    }

    /// Connects with the first version that works, and also returns the better ones that failed for an unclear reason.
    async fn descend(
        &mut self,
        address: usize,
        versions: &[Version],
        first_timeout: Duration,
    ) -> Result<(Connection, Vec<Version>), Failure> {
        let mut unclear = Vec::new();
        let mut first_failure = None;
        for (index, &version) in versions.iter().enumerate() {
            let limit = if index == 0 { first_timeout } else { self.timeout };
            match self.attempt(address, version, limit).await {
                Ok(connection) => return Ok((connection, unclear)),
                Err(Refusal::Unsupported) => {}
                Err(Refusal::Unclear(failure)) => {
                    unclear.push(version);
                    first_failure.get_or_insert(failure);
                }
                Err(Refusal::Final(failure)) => return Err(failure),
            }
        }
        Err(first_failure.unwrap_or_else(|| {
            let names: Vec<_> = versions.iter().map(Version::to_string).collect();
            Failure::configuration(format!(
                "the broker does not support {}; change protocol",
                names.join(" or ")
            ))
        }))
    }

    async fn attempt(
        &mut self,
        index: usize,
        version: Version,
        limit: Duration,
    ) -> Result<Connection, Refusal> {
        let Self { settings, context, .. } = *self;
        let address = &settings.addresses[index];
        let replace_at = settings.credentials.renewal().map(|lifetime| Instant::now() + lifetime);
        let password = settings.credentials.password(&context.secrets, &address.host).await;
        let connect = self.connect_packet(version, &address.host, password.map_err(Refusal::Final)?);
        let stream = transport::open(settings, &context.secrets, address).await.map_err(Refusal::Final)?;
        let started = Instant::now();
        let Ok(opened) = timeout(limit, Client::open(stream, connect)).await else {
            (self.has_timed_out, self.may_have_new_session) = (true, true);
            let message = format!("timed out after {limit:?} while waiting for CONNACK with {version}");
            return Err(Refusal::Unclear(Failure::temporary(message)));
        };
        self.may_have_new_session |=
            opened.as_ref().is_err_and(|error| !matches!(error, ClientError::Refused(..)));
        let (client, connack) = opened.map_err(|error| classify(error, version))?;
        self.timeout = (started.elapsed() * 2).min(MAX_TIMEOUT).max(settings.connect_timeout);
        Ok(Connection {
            client,
            address: index,
            version,
            limits: settings.limits.lowered_by(version.protocol, &connack.properties),
            is_session_present: connack.session_present,
            session_expiry_s: connack.properties.session_expiry.unwrap_or(settings.session_expiry_s),
            may_hide_new_session: false,
            unanswered: None,
            replace_at,
        })
    }

    fn connect_packet(&self, version: Version, host: &str, password: Option<Bytes>) -> Connect {
        let Settings { limits, credentials, .. } = self.settings;
        let mut properties = ConnectProperties::default();
        let is_persistent = matches!(self.role, Role::Bridge | Role::Probe);
        if version.protocol == Protocol::V5 {
            let window = if self.role == Role::Reader { u16::MAX } else { self.settings.receive_maximum };
            properties.session_expiry = is_persistent.then_some(self.settings.session_expiry_s);
            properties.receive_maximum = NonZeroU16::new(window);
        }
        let will_topic =
            self.settings.state_topic_of(self.context).filter(|_| self.role == Role::Bridge && limits.will);
        let will = will_topic.map(|topic| Will {
            topic: topic.clone(),
            payload: Bytes::from_static(b"0"),
            qos: limits.max_qos.min(QoS::AtLeastOnce),
            retain: limits.allows_retain(),
            delay: 0,
            properties: None,
        });
        Connect {
            protocol: version.protocol,
            bridge: version.bridge_bit,
            clean_start: !is_persistent,
            keep_alive: self.settings.keep_alive_s,
            client_id: self.client_id.as_str().into(),
            will,
            username: credentials.user(host).map(Into::into),
            password,
            properties,
        }
    }
}

impl Known {
    fn apply(self, mut connection: Connection) -> Connection {
        connection.unanswered = self.unanswered;
        if self.unanswered.is_some() {
            connection.replace_at = Some(connection.replace_at.map_or(self.until, |at| at.min(self.until)));
        }
        connection
    }
}

fn classify(error: ClientError, version: Version) -> Refusal {
    match &error {
        ClientError::Refused(reason, _) => classify_reason(*reason, version),
        ClientError::Io(cause) if let Some(failure) = transport::tls_failure(cause) => {
            Refusal::Final(failure)
        }
        _ => Refusal::Unclear(Failure::temporary(format!(
            "no CONNACK with {version}: {}",
            Loss::from(error).failure
        ))),
    }
}

fn classify_reason(reason: ReasonCode, version: Version) -> Refusal {
    let message = format!("the broker refused the connection with {version}: {}", describe(reason));
    let misconfigured = |remedy: &str| Refusal::Final(Failure::configuration(format!("{message}; {remedy}")));
    match reason {
        ReasonCode::UnsupportedProtocolVersion => Refusal::Unsupported,
        ReasonCode::BadUserNameOrPassword
        | ReasonCode::NotAuthorized
        | ReasonCode::Banned
        | ReasonCode::BadAuthenticationMethod => misconfigured("check the credentials and their permissions"),
        // A broker that does not know the bridge bit may give any reason.
        _ if version.bridge_bit => Refusal::Unclear(Failure::temporary(message)),
        ReasonCode::MalformedPacket | ReasonCode::ProtocolError => {
            Refusal::Unclear(Failure::temporary(message))
        }
        ReasonCode::ClientIdentifierNotValid => {
            misconfigured("set client_id to at most 23 letters and digits")
        }
        ReasonCode::RetainNotSupported => misconfigured("set retain = false"),
        ReasonCode::QoSNotSupported => misconfigured("lower max_qos"),
        ReasonCode::TopicNameInvalid => misconfigured("change state_topic"),
        _ => Refusal::Final(Failure::temporary(message)),
    }
}
