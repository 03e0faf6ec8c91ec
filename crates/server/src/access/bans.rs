//! Converts bans between the JSON of the HTTP API and the policy. It performs no I/O. Start at [`ban`].

use std::sync::Arc;

use jiff::Timestamp;
use zwerm_access::{Ban, BanTarget, Policy};
use zwerm_admin::ControlError;
use zwerm_api_types::{BanRow, BanSubject, NewBan};

/// How an asterisk is written in a banned name. A bare one is rejected: it looks like a wildcard, and treating it as one would let
/// a client with the ID `*` have a script ban all clients.
const ESCAPED_STAR: &str = r"\*";

/// Adds a ban to the policy, replacing any existing ban on the same target.
pub(super) fn ban(mut policy: Policy, new: &NewBan, now_ms: u64) -> Result<Policy, ControlError> {
    let NewBan { on, for_s, reason } = new;
    if *for_s == Some(0) {
        return Err(ControlError::Invalid(
            "for_s must be at least 1; omit it for a permanent ban".to_owned(),
        ));
    }
    if let BanSubject::ClientId(name) | BanSubject::User(name) = on
        && name.replace(ESCAPED_STAR, "").contains('*')
    {
        return Err(ControlError::Invalid(format!(
            "{name:?}: bans do not support wildcards; ban each name, or deny the pattern in a rule. If the name really contains \
             an asterisk, write it as {ESCAPED_STAR}"
        )));
    }
    let until_ms = for_s.map(|seconds| now_ms.saturating_add(seconds.saturating_mul(1_000)));
    policy.bans.insert(banned(on, unescape)?, Arc::new(Ban { until_ms, reason: reason.clone() }));
    Ok(policy)
}

/// Removes a ban from the policy.
pub(super) fn unban(mut policy: Policy, on: &BanSubject) -> Result<Policy, ControlError> {
    // Accept a name both as the list of bans shows it and as it was written when the ban was added.
    let listed = banned(on, |name| name.into())?;
    let banned = if policy.bans.contains_key(&listed) { listed } else { banned(on, unescape)? };
    match policy.bans.remove(&banned) {
        Some(_) => Ok(policy),
        None => Err(ControlError::Refused(format!("there is no ban on {banned}"))),
    }
}

fn unescape(name: &str) -> Arc<str> {
    name.replace(ESCAPED_STAR, "*").into()
}

fn banned(on: &BanSubject, exact: fn(&str) -> Arc<str>) -> Result<BanTarget, ControlError> {
    Ok(match on {
        BanSubject::ClientId(id) => BanTarget::ClientId(BanTarget::stored_name(&exact(id))),
        BanSubject::User(name) => BanTarget::User(BanTarget::stored_name(&exact(name))),
        BanSubject::Address(text) => {
            BanTarget::address(text).map_err(|error| ControlError::Invalid(error.to_string()))?
        }
    })
}

/// Converts a ban to its API representation.
pub(super) fn row(target: &BanTarget, ban: &Ban) -> BanRow {
    let on = match target {
        BanTarget::ClientId(_) => BanSubject::ClientId(target.name()),
        BanTarget::User(_) => BanSubject::User(target.name()),
        BanTarget::Address(_) => BanSubject::Address(target.name()),
    };
    BanRow { on, until_ms: ban.until_ms, reason: ban.reason.clone() }
}

/// Describes the expiry and the reason of a ban.
pub(super) fn details(ban: &Ban) -> Vec<String> {
    let reason = Some(&ban.reason).filter(|reason| !reason.is_empty());
    std::iter::once(describe_expiry(ban.until_ms))
        .chain(reason.map(|reason| format!("reason: {reason}")))
        .collect()
}

/// Describes when a ban expires.
pub fn describe_expiry(until_ms: Option<u64>) -> String {
    let Some(until_ms) = until_ms else { return "until it is removed".to_owned() };
    let at = i64::try_from(until_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    at.map_or_else(|| "forever".to_owned(), |at| format!("until {at:.0}"))
}
