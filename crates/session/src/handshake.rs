//! The CONNECT/CONNACK handshake: validation, AUTH exchanges, negotiation of limits, and the response.
//!
//! The caller handles authentication and session takeover, in response to `Output::Authenticate` and `Output::Attach`.
//! Start at `Session::connect`.

use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use zwerm_wire::{
    Auth, ConnAck, ConnAckProperties, Connect, Packet, PacketType, Protocol, QoS, ReasonCode, Will,
};

use crate::authenticate::Authentication;
use crate::reason_codes::closest_allowed;
use crate::session::{Client, Phase};
use crate::{Attached, Cause, Limits, Output, Session};

/// The Receive Maximum that applies when the property is absent (section 3.1.2.11.3).
const DEFAULT_RECEIVE_MAXIMUM: u16 = u16::MAX;

impl Session {
    pub(crate) fn connect(&mut self, mut connect: Box<Connect>) {
        self.phase = Phase::Attaching;
        self.client.protocol = Some(connect.protocol);
        if let Some(reason) = check_connect(&connect, &self.limits) {
            return self.handle_refused(reason);
        }
        let requested = requested_expiry(&connect);
        connect.properties.session_expiry = Some(requested.min(self.limits.session_expiry_maximum));
        self.client = Client { requested_expiry: requested, ..negotiate(&connect, &self.limits) };
        let exactly_once_limit = if self.is_v5() { u16::MAX } else { self.limits.max_inflight_qos2_v3.get() };
        self.outbound.open(window(&connect, &self.limits), exactly_once_limit);
        let aliases = connect.properties.topic_alias_maximum.unwrap_or(0);
        self.aliases_out.open(aliases.min(self.limits.topic_alias_out_maximum));
        let method = connect.properties.authentication_method.take();
        let data = connect.properties.authentication_data.take();
        match method {
            Some(method) => self.authenticate(method, data, connect),
            None => self.emit(Output::Attach(connect)),
        }
    }

    /// Lowers the limits for an authenticated client. Call it before [`Input::Attached`](crate::Input::Attached), so that
    /// CONNACK advertises them.
    pub fn restrict(&mut self, max_packet_size: u32, session_expiry_maximum: u32) {
        let limits = Arc::make_mut(&mut self.limits);
        limits.max_packet_size = limits.max_packet_size.min(max_packet_size);
        limits.session_expiry_maximum = limits.session_expiry_maximum.min(session_expiry_maximum);
    }

    pub(crate) fn attached(&mut self, mut attached: Attached) {
        if self.phase != Phase::Attaching {
            return;
        }
        self.phase = Phase::Open;
        self.durable = attached.durable;
        if attached.expires_at.is_some() {
            self.login.get_or_insert_default().expires_at = attached.expires_at;
        }
        if attached.durable {
            self.inbound.resume(std::mem::take(&mut attached.received));
            self.outbound.resume(std::mem::take(&mut attached.released));
        }
        let session_present = attached.session_present;
        let properties =
            if self.is_v5() { self.connack_properties(attached) } else { ConnAckProperties::default() };
        self.send(Packet::ConnAck(Box::new(ConnAck {
            session_present,
            reason: ReasonCode::Success,
            properties,
        })));
    }

    pub(crate) fn handle_refused(&mut self, reason: ReasonCode) {
        match self.phase {
            Phase::Authenticating | Phase::Attaching => self.end(Cause::Refused(reason), Some(reason), None),
            Phase::Open => self.fail_reauthentication(reason),
            Phase::Connecting | Phase::Closed => {}
        }
    }

    /// Sends a failure CONNACK if `protocol` can represent the reason. MQTT 3.x has only five failure codes (section
    /// 3.2.2.3 of 3.1.1).
    pub(crate) fn send_connack_error(
        &mut self,
        protocol: Protocol,
        reason: ReasonCode,
        text: Option<String>,
    ) {
        let reason = closest_allowed(reason, PacketType::ConnAck);
        if protocol == Protocol::V5 || reason.connack_return_code().is_some() {
            self.send(error_connack(reason, text.filter(|_| protocol == Protocol::V5)));
        }
    }

    /// Builds the CONNACK properties, omitting values that equal the specification's defaults.
    fn connack_properties(&mut self, attached: Attached) -> ConnAckProperties {
        let (authentication_method, authentication_data) = self.take_connack_auth();
        let limits = &*self.limits;
        let granted = attached.session_expiry;
        let requested = self.client.requested_expiry;
        ConnAckProperties {
            session_expiry: (granted != requested).then_some(granted),
            receive_maximum: Some(limits.receive_maximum).filter(|max| max.get() < DEFAULT_RECEIVE_MAXIMUM),
            maximum_qos: Some(limits.max_qos).filter(|max| *max < QoS::ExactlyOnce),
            retain_available: false_if_unavailable(limits.retain_available),
            maximum_packet_size: limits.advertised_packet_size(),
            assigned_client_id: attached.assigned_client_id,
            topic_alias_maximum: Some(limits.topic_alias_maximum).filter(|max| *max > 0),
            wildcard_subscriptions: false_if_unavailable(limits.wildcard_subscriptions),
            subscription_identifiers: false_if_unavailable(limits.subscription_identifiers),
            shared_subscriptions: false_if_unavailable(limits.shared_subscriptions),
            server_keep_alive: self.client.is_keep_alive_imposed.then_some(self.client.keep_alive),
            response_information: attached.response_information,
            authentication_method,
            authentication_data,
            ..ConnAckProperties::default()
        }
    }

    /// Starts the exchange requested in CONNECT.
    fn authenticate(&mut self, method: ByteString, data: Option<Bytes>, connect: Box<Connect>) {
        self.phase = Phase::Authenticating;
        self.emit(Output::Authenticate { method: Some(method.clone()), data: data.unwrap_or_default() });
        self.login.get_or_insert_default().authentication = Some(Authentication::new(method, connect));
    }

    /// Handles AUTH from the client.
    pub(crate) fn auth(&mut self, auth: Auth) {
        let Some(authentication) = self.authentication() else {
            return self.violate(ReasonCode::ProtocolError); // MQTT-4.12.0-7
        };
        match authentication.auth(auth) {
            Ok(output) => self.emit(output),
            Err(reason) => self.violate(reason),
        }
    }

    /// Sends a challenge to continue the exchange.
    pub(crate) fn challenge(&mut self, data: Bytes) {
        if let Some(challenge) = self.authentication().and_then(|exchange| exchange.challenge(data)) {
            self.send(challenge);
        }
    }

    /// Completes a successful exchange.
    pub(crate) fn authenticated(&mut self, name: ByteString, data: Bytes) {
        if let Some(output) = self.authentication().and_then(|exchange| exchange.authenticated(name, data)) {
            if matches!(output, Output::Attach(_)) {
                self.phase = Phase::Attaching;
            }
            self.emit(output);
        }
    }

    /// Closes the connection after a failed re-authentication (section 4.12.1).
    fn fail_reauthentication(&mut self, reason: ReasonCode) {
        if self.authentication().is_some_and(|exchange| exchange.is_reauthenticating()) {
            self.end(Cause::Refused(reason), Some(reason), None);
        }
    }

    /// Returns the method and final authentication data for CONNACK, if the client used enhanced authentication.
    fn take_connack_auth(&mut self) -> (Option<ByteString>, Option<Bytes>) {
        let (method, data) = self.authentication().map(Authentication::take_connack_auth).unzip();
        (method, data.flatten())
    }

    fn authentication(&mut self) -> Option<&mut Authentication> {
        self.login.as_mut()?.authentication.as_mut()
    }
}

/// Returns the reason to reject a well-formed CONNECT based on the limits alone, if any.
fn check_connect(connect: &Connect, limits: &Limits) -> Option<ReasonCode> {
    if connect.client_id.is_empty() && !may_assign_client_id(connect, limits) {
        return Some(ReasonCode::ClientIdentifierNotValid);
    }
    connect.will.as_ref().and_then(|will| check_will(will, limits))
}

/// Returns whether the server may assign this client's ID. A 3.1 client must send an ID (of 1 to 23 characters; like
/// other brokers, zwerm accepts longer ones). A 3.1.1 client may omit it only with a clean session (section 3.1.3.1 of
/// 3.1.1).
fn may_assign_client_id(connect: &Connect, limits: &Limits) -> bool {
    let by_version = match connect.protocol {
        Protocol::V31 => false,
        Protocol::V311 => connect.clean_start,
        Protocol::V5 => true,
    };
    by_version && limits.allow_zero_length_client_id
}

fn check_will(will: &Will, limits: &Limits) -> Option<ReasonCode> {
    if will.qos > limits.max_qos {
        return Some(ReasonCode::QoSNotSupported);
    }
    if will.retain && !limits.retain_available {
        return Some(ReasonCode::RetainNotSupported);
    }
    let is_invalid = || {
        will.properties.as_ref().is_some_and(|properties| properties.violates_payload_format(&will.payload))
    };
    (limits.validate_payload_format && is_invalid()).then_some(ReasonCode::PayloadFormatInvalid)
}

/// Returns the requested session expiry in seconds. In 3.x, Clean Session 0 means that the session never expires.
fn requested_expiry(connect: &Connect) -> u32 {
    match connect.protocol {
        Protocol::V5 => connect.properties.session_expiry.unwrap_or(0),
        Protocol::V31 | Protocol::V311 if connect.clean_start => 0,
        Protocol::V31 | Protocol::V311 => u32::MAX,
    }
}

fn negotiate(connect: &Connect, limits: &Limits) -> Client {
    let max = limits.keep_alive_maximum.filter(|_| connect.protocol == Protocol::V5);
    let overridden = max.map(|max| max.get()).filter(|max| {
        let requested = connect.keep_alive;
        requested == 0 || requested > *max
    });
    Client {
        protocol: Some(connect.protocol),
        bridge: connect.bridge,
        keep_alive: overridden.unwrap_or(connect.keep_alive),
        is_keep_alive_imposed: overridden.is_some(),
        maximum_packet_size: connect.properties.maximum_packet_size,
        accepts_reason_strings: connect.protocol == Protocol::V5
            && connect.properties.request_problem_information != Some(false),
        ..Client::default()
    }
}

/// Returns the maximum number of QoS 1 and 2 messages in flight to the client (section 4.9).
fn window(connect: &Connect, limits: &Limits) -> u16 {
    let client = connect.properties.receive_maximum.unwrap_or(limits.max_inflight);
    client.min(limits.max_inflight).get()
}

fn false_if_unavailable(available: bool) -> Option<bool> {
    (!available).then_some(false)
}

/// Builds a failure CONNACK.
fn error_connack(reason: ReasonCode, text: Option<String>) -> Packet {
    let properties =
        ConnAckProperties { reason_string: text.map(ByteString::from), ..ConnAckProperties::default() };
    Packet::ConnAck(Box::new(ConnAck { session_present: false, reason, properties }))
}
