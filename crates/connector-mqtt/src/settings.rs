//! The settings of a bridge, and their validation.
//!
//! Start at [`Settings::parse`].

use std::num::{NonZeroU16, NonZeroU32};
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};
use zwerm_connector::{Common, Context, Invalid, SecretFile, Template, TlsFiles, TlsMode, parse_settings};
use zwerm_wire::{Protocol, TopicName};

use crate::address::Address;
use crate::credentials::{AzureSas, Credentials, Password};
use crate::limits::{Limits, Profile};
use crate::routes::{Entry, QosSetting, Routes};
use crate::version::{ProtocolChoice, Version};

const MAX_ADDRESSES: usize = 16;
/// The highest `max_inflight`, and the most messages that a bridge takes from its queue at once.
pub(crate) const MAX_INFLIGHT: usize = 8_192;
/// The highest `lazy.messages`. The runtime offers an endpoint only a limited part of the queue.
const MAX_LAZY_MESSAGES: u16 = 1_000;
/// The length of a generated client ID, and the most that MQTT 3.1 allows.
const PORTABLE_CLIENT_ID_LENGTH: usize = 23;
/// Most brokers queue 1,000 messages for a session by default.
const DEFAULT_RETAINED_FETCH: u32 = 900;
const ONE_WEEK_S: u32 = 7 * 24 * 3_600;
/// The default and the highest value of `receive_maximum`, which the inbox has room for.
const MAX_RECEIVE_MAXIMUM: u16 = 1_024;

/// One string, or a list of them.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a string or a list of strings")]
enum Strings {
    One(String),
    Many(Vec<String>),
}

impl Strings {
    fn as_slice(&self) -> &[String] {
        match self {
            Self::One(text) => std::slice::from_ref(text),
            Self::Many(list) => list,
        }
    }
}

/// The setting `lazy`.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Lazy {
    pub(crate) messages: u16,
    pub(crate) idle_s: u32,
}

impl Default for Lazy {
    fn default() -> Self {
        Self { messages: 10, idle_s: 60 }
    }
}

/// The settings as they are written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    address: Strings,
    prefer_first: Option<bool>,
    profile: Option<Profile>,
    protocol: Option<ProtocolChoice>,
    bridge_bit: Option<bool>,
    client_id: Option<String>,
    user: Option<String>,
    password_file: Option<SecretFile>,
    azure_sas: Option<AzureSas>,
    tls_mode: Option<TlsMode>,
    ca: Option<SecretFile>,
    cert: Option<SecretFile>,
    key: Option<SecretFile>,
    alpn: Option<Strings>,
    #[serde(default)]
    out: Vec<Entry>,
    #[serde(default, rename = "in")]
    inbound: Vec<Entry>,
    remote_topic: Option<Template>,
    state_topic: Option<String>,
    lazy: Option<Lazy>,
    drop_qos0_offline: Option<bool>,
    sync_retained: Option<bool>,
    repair_qos0: Option<bool>,
    max_retained_fetch: Option<u32>,
    keep_alive_s: Option<NonZeroU16>,
    session_expiry_s: Option<NonZeroU32>,
    receive_maximum: Option<NonZeroU16>,
    connect_timeout_s: Option<NonZeroU16>,
    ack_timeout_s: Option<NonZeroU16>,
    max_qos: Option<QosSetting>,
    retain: Option<bool>,
    will: Option<bool>,
    max_packet_size: Option<NonZeroU32>,
    max_payload_size: Option<NonZeroU32>,
    max_retained_size: Option<NonZeroU32>,
    max_property_size: Option<NonZeroU32>,
    max_user_properties_size: Option<NonZeroU32>,
    max_topic_levels: Option<NonZeroU32>,
    max_topic_length: Option<NonZeroU32>,
    max_messages_per_s: Option<NonZeroU32>,
    max_bytes_per_s: Option<NonZeroU32>,
    max_inflight: Option<NonZeroU32>,
    max_inflight_bytes: Option<NonZeroU32>,
    max_subscriptions: Option<NonZeroU32>,
    max_filters_per_subscribe: Option<NonZeroU32>,
    max_keep_alive_s: Option<NonZeroU32>,
    max_client_id_length: Option<NonZeroU32>,
}

/// The validated settings of a bridge.
#[derive(Debug)]
pub(crate) struct Settings {
    /// It is not empty.
    pub(crate) addresses: Vec<Address>,
    pub(crate) prefer_first: bool,
    pub(crate) profile: Option<Profile>,
    /// The versions to try, in order. It is not empty.
    pub(crate) versions: Vec<Version>,
    pub(crate) credentials: Credentials,
    pub(crate) tls: TlsFiles,
    pub(crate) alpn: Vec<String>,
    pub(crate) routes: Routes,
    pub(crate) state_topic: Option<TopicName>,
    pub(crate) lazy: Option<Lazy>,
    pub(crate) drop_qos0_offline: bool,
    pub(crate) sync_retained: bool,
    pub(crate) repair_qos0: bool,
    /// How many messages the remote broker is known to queue for a session. It is not 0.
    pub(crate) max_retained_fetch: usize,
    pub(crate) keep_alive_s: u16,
    pub(crate) session_expiry_s: u32,
    /// The number of unacknowledged messages that an MQTT 5 broker may send.
    pub(crate) receive_maximum: u16,
    pub(crate) connect_timeout: Duration,
    pub(crate) ack_timeout: Duration,
    pub(crate) limits: Limits,
}

/// Fails with a problem unless a condition holds.
fn require(condition: bool, path: &str, problem: impl Into<String>) -> Result<(), Invalid> {
    if condition { Ok(()) } else { Err(Invalid::new(path, problem)) }
}

impl Document {
    fn addresses(&self) -> Result<Vec<Address>, Invalid> {
        let list = self.address.as_slice();
        let problem = format!("expected 1 to {MAX_ADDRESSES} addresses");
        require((1..=MAX_ADDRESSES).contains(&list.len()), "address", problem)?;
        let parse = |(index, text): (usize, &String)| {
            Address::parse(text).map_err(|problem| Invalid::new(format!("address[{index}]"), problem))
        };
        list.iter().enumerate().map(parse).collect()
    }

    fn limits(&self, protocol: ProtocolChoice) -> Limits {
        let preset = Limits::of(self.profile, protocol);
        let given = |value: Option<NonZeroU32>| value.map(|value| value.get() as usize);
        let or = |value, default| given(value).unwrap_or(default);
        Limits {
            max_qos: self.max_qos.map_or(preset.max_qos, |qos| qos.0),
            retain: self.retain.or(preset.retain),
            will: self.will.unwrap_or(preset.will),
            max_packet_size: or(self.max_packet_size, preset.max_packet_size),
            max_payload_size: or(self.max_payload_size, preset.max_payload_size),
            max_retained_size: or(self.max_retained_size, preset.max_retained_size),
            max_property_size: or(self.max_property_size, preset.max_property_size),
            max_user_properties_size: or(self.max_user_properties_size, preset.max_user_properties_size),
            max_topic_levels: or(self.max_topic_levels, preset.max_topic_levels),
            max_topic_length: or(self.max_topic_length, preset.max_topic_length),
            max_messages_per_s: given(self.max_messages_per_s).or(preset.max_messages_per_s),
            max_bytes_per_s: given(self.max_bytes_per_s).or(preset.max_bytes_per_s),
            max_inflight: given(self.max_inflight).or(preset.max_inflight),
            max_inflight_bytes: or(self.max_inflight_bytes, preset.max_inflight_bytes),
            max_subscriptions: or(self.max_subscriptions, preset.max_subscriptions),
            max_filters_per_subscribe: or(self.max_filters_per_subscribe, preset.max_filters_per_subscribe),
            max_keep_alive_s: or(self.max_keep_alive_s, preset.max_keep_alive_s),
            max_client_id_length: or(self.max_client_id_length, preset.max_client_id_length),
            has_property_bag: preset.has_property_bag,
        }
    }

    fn credentials(&self) -> Result<Credentials, Invalid> {
        let password = match (self.password_file.clone(), self.azure_sas.clone()) {
            (Some(_), Some(_)) => {
                return Err(Invalid::new("azure_sas", "set either azure_sas or password_file"));
            }
            (Some(file), None) => Password::File(file),
            (None, Some(sas)) => {
                require(sas.ttl_s >= 2, "azure_sas.ttl_s", "expected at least 2 seconds")?;
                Password::AzureSas(sas)
            }
            (None, None) => Password::None,
        };
        let is_iot_hub = self.profile == Some(Profile::AzureIotHub) || self.azure_sas.is_some();
        require(
            !is_iot_hub || self.client_id.is_some(),
            "client_id",
            "set it to the ID of the Azure device",
        )?;
        for (path, text) in [("client_id", &self.client_id), ("user", &self.user)] {
            let is_valid =
                text.as_ref().is_none_or(|text| !text.is_empty() && !text.contains(char::is_control));
            require(is_valid, path, "expected text that is not empty and has no control characters")?;
        }
        if let (Some(Profile::IbmMq), Some(id)) = (self.profile, &self.client_id) {
            // IBM MQ treats the client ID as the name of a queue manager.
            let is_valid = id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._/%".contains(&byte));
            let problem =
                "IBM MQ allows only ASCII letters, digits and the characters ._/%; replace the others with _";
            require(is_valid, "client_id", problem)?;
        }
        Ok(Credentials { client_id: self.client_id.clone(), user: self.user.clone(), password, is_iot_hub })
    }
}

impl Settings {
    /// Validates the settings that are specific to a bridge.
    pub(crate) fn parse(common: &Common, document: Map<String, Value>) -> Result<Self, Invalid> {
        let problem = "a bridge selects its topics with out, such as out = [{ filter = \"plant/#\" }]";
        require(common.from.is_empty(), "from", problem)?;
        let document: Document = parse_settings(document)?;
        let profile = document.profile;
        let protocol = document.protocol.or(profile.map(Profile::protocol)).unwrap_or(ProtocolChoice::Auto);
        let limits = document.limits(protocol);
        let seconds = |value: Option<NonZeroU16>, default| value.map_or(default, NonZeroU16::get);
        let default_keep_alive = limits.max_keep_alive_s.min(60) as u16;
        let state_topic = document.state_topic.as_deref().map(TopicName::new).transpose();
        let credentials = document.credentials()?;
        let settings = Self {
            addresses: document.addresses()?,
            prefer_first: document.prefer_first.unwrap_or(true),
            profile,
            versions: protocol.versions(document.bridge_bit.unwrap_or(profile.is_none())),
            // The systems with a profile restrict client IDs, or replay nothing for a wildcard.
            sync_retained: document.sync_retained.unwrap_or(profile.is_none() && !credentials.is_iot_hub),
            repair_qos0: document.repair_qos0.unwrap_or(document.lazy.is_none()),
            max_retained_fetch: document
                .max_retained_fetch
                .filter(|limit| *limit > 0)
                .unwrap_or(DEFAULT_RETAINED_FETCH) as usize,
            credentials,
            tls: TlsFiles::new(document.ca, document.cert, document.key)?.with_mode(document.tls_mode)?,
            alpn: document.alpn.map(|alpn| alpn.as_slice().to_vec()).unwrap_or_default(),
            routes: Routes::new(document.out, document.inbound, document.remote_topic.as_ref())?,
            state_topic: state_topic
                .map_err(|error| Invalid::new("state_topic", format!("invalid topic: {error}")))?,
            lazy: document.lazy,
            drop_qos0_offline: document.drop_qos0_offline.unwrap_or_default(),
            keep_alive_s: seconds(document.keep_alive_s, default_keep_alive),
            session_expiry_s: document.session_expiry_s.map_or(ONE_WEEK_S, NonZeroU32::get),
            receive_maximum: document
                .receive_maximum
                .map_or(MAX_RECEIVE_MAXIMUM, |limit| limit.get().min(MAX_RECEIVE_MAXIMUM)),
            connect_timeout: Duration::from_secs(seconds(document.connect_timeout_s, 3).into()),
            ack_timeout: Duration::from_secs(seconds(document.ack_timeout_s, 30).into()),
            limits,
        };
        settings.check_connection()?;
        settings.check_workers(common.workers)?;
        settings.check_topics()?;
        settings.check_lazy()?;
        Ok(settings)
    }

    /// Returns the state topic of a worker. Only the first has one, because the others would contradict it.
    pub(crate) fn state_topic_of(&self, context: &Context) -> Option<&TopicName> {
        self.state_topic.as_ref().filter(|_| context.worker == 0)
    }

    fn check_connection(&self) -> Result<(), Invalid> {
        let uses_tls = self.addresses.iter().any(|address| address.is_tls);
        let problem = "ca, cert, key and alpn need TLS; use the scheme mqtts or wss";
        require(uses_tls || (self.tls.files().is_empty() && self.alpn.is_empty()), "address", problem)?;
        let is_valid = self.alpn.iter().all(|name| (1..=255).contains(&name.len()));
        require(is_valid, "alpn", "expected protocol names of 1 to 255 bytes")?;
        let Credentials { user, password, is_iot_hub, .. } = &self.credentials;
        let is_only_v5 = self.versions.iter().all(|version| version.protocol == Protocol::V5);
        let is_complete = matches!(password, Password::None) || user.is_some() || *is_iot_hub || is_only_v5;
        require(is_complete, "password_file", "a password needs a user name; set user")?;
        let limit = self.limits.max_keep_alive_s;
        let problem = format!("the remote broker allows at most {limit} seconds (max_keep_alive_s)");
        require(usize::from(self.keep_alive_s) <= limit, "keep_alive_s", problem)?;
        let is_valid = self.limits.max_inflight.is_none_or(|limit| limit <= MAX_INFLIGHT);
        require(is_valid, "max_inflight", format!("expected a number from 1 to {MAX_INFLIGHT}"))
    }

    fn check_workers(&self, workers: u32) -> Result<(), Invalid> {
        let is_single = workers == 1;
        let problem =
            "each worker would receive every inbound message; move in to a connector with one worker";
        require(is_single || self.routes.inbound.is_empty(), "workers", problem)?;
        let problem = "an Azure device has only one connection; remove workers";
        require(is_single || !self.credentials.is_iot_hub, "workers", problem)?;
        let suffix = if is_single { 0 } else { format!("_{}", workers - 1).len() };
        let length =
            self.credentials.client_id.as_ref().map_or(PORTABLE_CLIENT_ID_LENGTH, |id| id.len() + suffix);
        let limit = self.limits.max_client_id_length;
        let problem = format!(
            "the client ID has {length} bytes, and the remote broker allows {limit} (max_client_id_length); \
             set a shorter one"
        );
        require(length <= limit, "client_id", problem)
    }

    fn check_topics(&self) -> Result<(), Invalid> {
        let Routes { outbound, inbound, .. } = &self.routes;
        let published = outbound.iter().enumerate();
        let published =
            published.map(|(index, route)| (format!("out[{index}]"), route.remote.pattern.as_str()));
        let state = self.state_topic.iter().map(|topic| ("state_topic".to_owned(), &**topic));
        for (path, pattern) in published.chain(state) {
            let shortest = pattern.strip_suffix("/#").unwrap_or(pattern);
            self.limits.check_topic(shortest).map_err(|rejection| Invalid::new(&path, rejection.detail))?;
            self.check_iot_hub_topic(&path, pattern, "events")?;
        }
        for (index, route) in inbound.iter().enumerate() {
            let path = format!("in[{index}]");
            let pattern = route.remote.pattern.as_str();
            self.limits.check_topic(pattern).map_err(|rejection| Invalid::new(&path, rejection.detail))?;
            self.check_iot_hub_topic(&path, pattern, "devicebound")?;
        }
        let limit = self.limits.max_subscriptions;
        let problem =
            format!("the remote broker allows {limit} subscriptions (max_subscriptions); use wildcards");
        require(self.routes.remote_filters().len() <= limit, "in", problem)?;
        if !self.versions.iter().any(|version| version.prevents_echo()) {
            self.routes.check_separation()?;
        }
        Ok(())
    }

    /// IoT Hub closes the connection of a device that uses any topic but its own.
    fn check_iot_hub_topic(&self, path: &str, pattern: &str, endpoint: &str) -> Result<(), Invalid> {
        let is_iot_hub = self.profile == Some(Profile::AzureIotHub);
        let client_id = self.credentials.client_id.as_ref();
        // Modules, whose IDs contain a slash, have other topics.
        let Some(device) = client_id.filter(|id| is_iot_hub && !id.contains('/')) else { return Ok(()) };
        let prefix = format!("devices/{device}/messages/{endpoint}/");
        let problem =
            format!("IoT Hub accepts only remote topics that start with {prefix:?} or \"$iothub/\"");
        require(pattern.starts_with(&prefix) || pattern.starts_with("$iothub/"), path, problem)
    }

    fn check_lazy(&self) -> Result<(), Invalid> {
        let Some(lazy) = self.lazy else { return Ok(()) };
        let problem = "a lazy bridge connects only to send messages; add out, or remove lazy";
        require(!self.routes.outbound.is_empty(), "lazy", problem)?;
        let problem = format!("expected a number from 1 to {MAX_LAZY_MESSAGES}");
        require((1..=MAX_LAZY_MESSAGES).contains(&lazy.messages), "lazy.messages", problem)?;
        require(lazy.idle_s > 0, "lazy.idle_s", "expected at least 1 second")
    }
}
