//! Converts RMQTT's listeners and limits to `[[listener]]` tables and the `[mqtt]` section.
//!
//! Start at [`draft`].

use std::path::Path;

use super::super::configuration::{Configuration, Port, clamp_packet_size, tables};
use super::super::report::{Location, Report, Severity};
use super::super::section::Section;
use super::super::tree::{Value, size};
use super::settings::Settings;

/// RMQTT's listener types, and the corresponding zwerm kinds.
const KINDS: [(&str, &str); 4] = [("tcp", "mqtt"), ("tls", "mqtts"), ("ws", "ws"), ("wss", "wss")];
/// RMQTT's default listen address.
const DEFAULT_BIND: &str = "0.0.0.0:1883";

/// A listener in RMQTT's configuration.
struct RmqttListener<'a> {
    name: String,
    config: &'a Value,
    location: Location,
}

/// Builds the new configuration. `is_open` means that the rules admit clients without a password.
pub(super) fn draft(settings: &Settings, is_open: bool, report: &mut Report) -> Configuration {
    let mut old = Vec::new();
    let mut ports = Vec::new();
    for (kind, converted) in KINDS {
        let configured = settings.toml.get(&format!("listener.{kind}")).and_then(Value::members);
        for (name, config) in
            configured.into_iter().flatten().filter(|(_, config)| !config.is_false("enable"))
        {
            let listener =
                RmqttListener { name: format!("{name}/{kind}"), config, location: settings.location(config) };
            // Without rules, the listener decides. Its default differs between versions.
            let is_open =
                is_open && (settings.acl.is_some() || config.text_of("allow_anonymous") == Some("true"));
            ports.extend(listener.port(converted, is_open, settings, report));
            old.push(listener);
        }
    }
    if old.is_empty() {
        let mut section = Section::new("[[listener]]");
        section.set("bind", DEFAULT_BIND);
        let explanation = "No listener is enabled in this file, so the default one is used, and it rejects anonymous clients.";
        report.note(Severity::Access, &settings.main_file, "listener", explanation);
        ports.push(Port { bind: DEFAULT_BIND.to_owned(), allows_anonymous: false, section });
    }
    let mqtt = limits(&old, report);
    Configuration::new("rmqtt", &tables(ports, mqtt, &[], &settings.main_file, report), Vec::new())
}

impl RmqttListener<'_> {
    /// Converts the listener. Returns `None` if it is left out, which is reported.
    fn port(&self, kind: &str, is_open: bool, settings: &Settings, report: &mut Report) -> Option<Port> {
        let text = |key| self.config.text_of(key).filter(|text| !text.is_empty());
        let bind = match text("addr").unwrap_or(DEFAULT_BIND) {
            port if port.parse::<u16>().is_ok() => format!("0.0.0.0:{port}"),
            address => address.to_owned(),
        };
        let mut section = Section::new("[[listener]]");
        section.set("name", self.name.as_str());
        if kind != "mqtt" {
            section.set("kind", kind);
        }
        section.set("bind", bind.as_str());
        let highest = text("max_connections").and_then(|highest| highest.parse::<i64>().ok());
        section.set_some("max_connections", highest.map(|highest| highest.clamp(1, 10_000_000)));
        if text("proxy_protocol") == Some("true") {
            section.set("proxy_protocol", true);
        }
        if matches!(kind, "mqtts" | "wss") {
            let file = |key| text(key).map(|file| settings.path(file));
            let Some((cert, key)) = file("cert").zip(file("key")) else {
                let explanation = "This listener is left out, because it has no certificate. Add a [[listener]] with `cert` and \
                     `key` (docs/guides/listeners-and-tls.md).";
                report.note(Severity::Attention, &self.location, &self.name, explanation);
                return None;
            };
            if !Path::new(&cert).exists() {
                let explanation = format!(
                    "{cert} was not found. Copy the certificate and key from the RMQTT host, and update `cert` and \
                     `key`."
                );
                report.note(Severity::Attention, &self.location, &self.name, explanation);
            }
            section.set("cert", cert);
            section.set("key", key);
            if text("cross_certificate") == Some("true") {
                self.require_certificates(&mut section, is_open, settings, report)?;
            }
        }
        let rejects_anonymous = self.config.is_false("allow_anonymous");
        if is_open {
            let explanation = if rejects_anonymous {
                "Anonymous clients are rejected here, because allow_anonymous is false. RMQTT's rules may have admitted them anyway."
            } else {
                "Anonymous clients can connect here, as in RMQTT."
            };
            report.note(Severity::Access, &self.location, &self.name, explanation);
        }
        Some(Port { bind, allows_anonymous: is_open && !rejects_anonymous, section })
    }

    /// Adds the settings for client certificates, or reports why the listener is left out.
    fn require_certificates(
        &self,
        section: &mut Section,
        is_open: bool,
        settings: &Settings,
        report: &mut Report,
    ) -> Option<()> {
        let is_on = |key| self.config.text_of(key) == Some("true");
        let reason = match self.config.text_of("client_ca_certs").filter(|file| !file.is_empty()) {
            None => "it requires client certificates and does not name their CA",
            Some(_) if is_on("cert_subject_dn_as_username") => {
                "its user names were whole certificate subjects, and zwerm uses the common name"
            }
            Some(_) if is_on("cert_cn_as_username") && !is_open => {
                "RMQTT also authenticated the names from certificates, whereas certificate_as_username skips the password"
            }
            Some(file) => {
                section.set("client_ca", settings.path(file));
                section.set_some("certificate_as_username", is_on("cert_cn_as_username").then_some(true));
                return Some(());
            }
        };
        let explanation = format!(
            "This listener is left out, because {reason}. Add a [[listener]] with `client_ca` (docs/guides/listeners-and-tls.md)."
        );
        report.note(Severity::Access, &self.location, &self.name, explanation);
        None
    }
}

/// Builds the `[mqtt]` section. Limits are per listener in RMQTT but global in zwerm, so the highest value is used.
fn limits(listeners: &[RmqttListener<'_>], report: &mut Report) -> Section {
    let mut section = Section::new("[mqtt]");
    let mut highest = |key: &str| {
        let configured: Vec<_> =
            listeners.iter().filter_map(|old| Some((old, size(old.config.text_of(key)?)?))).collect();
        let highest = configured.iter().map(|(_, size)| *size).max()?;
        for (old, _) in configured.iter().filter(|(_, size)| *size != highest) {
            let explanation = "In zwerm this limit applies to all listeners, so the new configuration uses the highest value.";
            report.note(Severity::Differs, &old.location, format!("{} {key}", old.name), explanation);
        }
        Some(highest)
    };
    let number = |highest: u64, bound: i64| i64::try_from(highest).unwrap_or(bound).min(bound);
    section.set_some(
        "max_packet_size",
        highest("max_packet_size").filter(|highest| *highest > 0).map(clamp_packet_size),
    );
    section.set_some("max_qos", highest("max_qos_allowed").map(|highest| number(highest, 2)));
    let inflight = highest("max_inflight").unwrap_or(16);
    section.set("max_inflight", number(inflight, 65_535).max(1));
    // In zwerm, the queue limit includes the messages in flight.
    let queue =
        highest("max_mqueue_len").map(|highest| number(highest.saturating_add(inflight), 1_000_000_000));
    section.set_some("session_queue_messages", queue);
    for (key, converted) in
        [("retain_available", "retain_available"), ("shared_subscription", "shared_subscriptions")]
    {
        if !listeners.is_empty() && listeners.iter().all(|old| old.config.is_false(key)) {
            section.set(converted, false);
        }
    }
    section
}
