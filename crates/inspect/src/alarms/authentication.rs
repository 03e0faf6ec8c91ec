//! The alarms about authentication backends, blocked logins and certificate revocation lists (CRLs).

use std::net::IpAddr;

use zwerm_api_types::Alarm;
use zwerm_terminal::one_line;

use super::kinds::{
    AUTH_BACKEND_FAILING, CRL_EXPIRING, CRL_OUTDATED, CRL_RELOAD_FAILED, Kind, LOGINS_BLOCKED,
};

const HOUR_S: u64 = 3_600;
const DAY_S: u64 = 24 * HOUR_S;
/// The longest time before its expiry for which a list raises an alarm.
const MAX_NOTICE_S: u64 = 14 * DAY_S;
/// The number of addresses that a message names.
const MAX_SHOWN_ADDRESSES: usize = 3;

/// The state of a node's logins, and of the outside sources on which they depend.
#[derive(Debug, Clone, Default)]
pub struct Authentication {
    /// The backends that are failing.
    pub failing_backends: Vec<FailingBackend>,
    /// The addresses from which some logins are blocked after failures, the latest first.
    pub blocked_addresses: Vec<IpAddr>,
    /// The files of revocation lists.
    pub crls: Vec<CrlFile>,
    /// A description of a list that is older than another one of its issuer.
    pub outdated_crl: Option<String>,
}

/// A database or an HTTP service that gives no valid responses.
#[derive(Debug, Clone)]
pub struct FailingBackend {
    /// Its name, as in the metrics.
    pub name: &'static str,
    /// The last error.
    pub cause: String,
    /// Whether it only denies everything, which may also be correct.
    pub is_only_denying: bool,
}

/// A file of revocation lists. The times are those of the list that expires first, in seconds since the Unix epoch.
#[derive(Debug, Clone, Default)]
pub struct CrlFile {
    /// Its path.
    pub path: String,
    /// When the list was issued.
    pub this_update_s: u64,
    /// When the list expires, if it does.
    pub next_update_s: Option<u64>,
    /// Whether clients are rejected after that.
    pub rejects_when_expired: bool,
    /// Why the last reload failed.
    pub load_error: Option<String>,
}

impl CrlFile {
    /// Returns the seconds that remain, once the list is in the last tenth of its validity. With a fixed notice, a list
    /// that is issued daily would always raise the alarm.
    fn expires_soon(&self, now_s: u64) -> Option<u64> {
        let expiry_s = self.next_update_s?;
        let notice_s = (expiry_s.saturating_sub(self.this_update_s) / 10).min(MAX_NOTICE_S);
        Some(expiry_s.saturating_sub(now_s)).filter(|left_s| *left_s <= notice_s)
    }
}

impl Authentication {
    /// Returns at most one alarm of each kind about `node`.
    pub(super) fn alarms(&self, node: &str, now_ms: u64) -> impl Iterator<Item = Alarm> {
        let outdated =
            self.outdated_crl.as_ref().map(|problem| (CRL_OUTDATED, format!("On {node}, {problem}.")));
        let findings = [
            self.backends(node),
            self.blocked(node),
            self.expiry(node, now_ms / 1_000),
            self.reload(node),
            outdated,
        ];
        findings
            .into_iter()
            .flatten()
            .map(move |(kind, message)| kind.raise(Some(node), now_ms, one_line(&message)))
    }

    fn backends(&self, node: &str) -> Option<(Kind, String)> {
        let describe = |FailingBackend { name, cause, .. }: &FailingBackend| {
            format!("The backend {name} is failing on {node}: {}.", cause.trim_end_matches('.'))
        };
        let sentences: Vec<String> = self.failing_backends.iter().map(describe).collect();
        let kind = AUTH_BACKEND_FAILING
            .critical_if(self.failing_backends.iter().any(|backend| !backend.is_only_denying));
        (!sentences.is_empty()).then(|| (kind, sentences.join(" ")))
    }

    fn blocked(&self, node: &str) -> Option<(Kind, String)> {
        let shown: Vec<_> =
            self.blocked_addresses.iter().take(MAX_SHOWN_ADDRESSES).map(IpAddr::to_string).collect();
        let more = if self.blocked_addresses.len() > shown.len() { " and other addresses" } else { "" };
        let message = format!("{node} blocks logins that keep failing from {}{more}.", shown.join(", "));
        (!shown.is_empty()).then_some((LOGINS_BLOCKED, message))
    }

    fn expiry(&self, node: &str, now_s: u64) -> Option<(Kind, String)> {
        let expiring = self.crls.iter().filter_map(|file| Some((file.expires_soon(now_s)?, file)));
        let (left_s, file) = expiring.min_by_key(|(left_s, file)| (*left_s, !file.rejects_when_expired))?;
        let state = match left_s {
            0 if file.rejects_when_expired => "has expired, so client certificates are rejected".to_owned(),
            0 => "has expired, and is still enforced".to_owned(),
            1..=HOUR_S => "expires within an hour".to_owned(),
            _ if left_s <= DAY_S => format!("expires within {} hours", left_s.div_ceil(HOUR_S)),
            _ => format!("expires within {} days", left_s.div_ceil(DAY_S)),
        };
        let kind = CRL_EXPIRING.critical_if(left_s == 0 && file.rejects_when_expired);
        Some((kind, format!("A revocation list in {} on {node} {state}.", file.path)))
    }

    fn reload(&self, node: &str) -> Option<(Kind, String)> {
        let (path, error) =
            self.crls.iter().find_map(|file| Some((&file.path, file.load_error.as_ref()?)))?;
        Some((
            CRL_RELOAD_FAILED,
            format!("{node} failed to reload {path}, so new revocations have no effect: {error}."),
        ))
    }
}
