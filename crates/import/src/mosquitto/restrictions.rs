//! Listeners that are not imported, because they would not work or would admit clients that mosquitto kept out.

use super::super::report::{Report, Severity};
use super::mounts::mount_point;
use super::scope::{Directive, Scope};

const IMPORT_WITHOUT: &str =
    "To import it without this restriction, remove the line from a copy of the configuration.";

/// Returns whether a listener must be left out, and reports the reasons.
pub(super) fn is_left_out(scope: &Scope, is_unix_socket: bool, report: &mut Report) -> bool {
    let reasons = reasons(scope, is_unix_socket);
    for (directive, reason, remedy) in &reasons {
        report.note(
            Severity::Attention,
            &directive.location,
            &directive.line,
            format!("{reason} The listener is left out. {remedy}"),
        );
    }
    !reasons.is_empty()
}

/// Returns the directives that zwerm cannot honor, each with an explanation and a remedy.
fn reasons(scope: &Scope, is_unix_socket: bool) -> Vec<(&Directive, &'static str, &'static str)> {
    let has_tls = scope.get("certfile").is_some() && scope.get("keyfile").is_some();
    let certificate = scope.enabled("require_certificate");
    let identity = scope.enabled("use_identity_as_username").or(scope.enabled("use_subject_as_username"));
    let is_proxied = !has_tls && scope.number("enable_proxy_protocol") == Some(2);
    let candidates = [
        (
            scope.get("protocol").filter(|directive| directive.value == "http_api"),
            "zwerm does not serve mosquitto's HTTP API.",
            "zwerm has its own API and metrics at http.bind.",
        ),
        (scope.get("psk_hint"), "TLS-PSK is not supported.", "Give its clients certificates or passwords."),
        (
            scope.get("mount_point").filter(|directive| mount_point(directive).is_err()),
            "A mount point must end with /, and must not begin with $ or contain +, # or //.",
            "Change it and the ACLs in a copy of the configuration, and import that.",
        ),
        (
            certificate.filter(|_| has_tls && scope.get("cafile").is_none()),
            "Certificate authorities are read from one PEM file, not from a directory (capath).",
            "Concatenate them, name the file in cafile, and import again.",
        ),
        (
            identity.filter(|_| has_tls && certificate.is_none()),
            "Without require_certificate no client sends a certificate, so mosquitto rejected them all.",
            "Add require_certificate true and import again.",
        ),
        (
            identity
                .or(certificate)
                .or(scope.enabled("proxy_protocol_v2_require_tls"))
                .filter(|_| is_proxied),
            "zwerm does not read the TLS fields of a PROXY header, so it cannot check this.",
            IMPORT_WITHOUT,
        ),
        (
            scope.get("certfile").filter(|_| has_tls && is_unix_socket),
            "TLS is not supported on a Unix socket.",
            IMPORT_WITHOUT,
        ),
    ];
    candidates
        .into_iter()
        .filter_map(|(directive, reason, remedy)| Some((directive?, reason, remedy)))
        .collect()
}
