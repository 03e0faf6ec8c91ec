//! Reports what keeps the subscriber or the publisher from connecting: a ban, the state of its user, a limit, a failing
//! backend or a revoked certificate.

use zwerm_api_types::{Cause, ClientEvent, EventCause};

use super::authorization::REPAIR_THE_BACKEND;
use super::facts::{ActiveBan, BlockedUser, Facts, Party};
use super::finding::{Finding, Weight};
use super::wording::{argument, duration, quote};

pub(super) fn is_connection_limit(event: &ClientEvent) -> bool {
    matches!(event.cause, EventCause::ConnectionLimit | EventCause::TenantLimit)
}

/// `who` is the subject of the sentences.
pub(super) fn check(facts: &Facts, who: &str, party: &Party) -> Vec<Finding> {
    let ban = party.ban.iter().map(|ban| banned(facts, who, ban));
    ban.chain(party.blocked_user.iter().map(|user| blocked(who, user)))
        .chain(turned_away(facts, who, party))
        .collect()
}

/// Reports the causes that only the client's last rejection or disconnection reveals.
fn turned_away(facts: &Facts, who: &str, party: &Party) -> Option<Finding> {
    if party.detail().is_some_and(|detail| detail.client.connected) {
        return None;
    }
    let event = party.last_end().into_iter().chain(party.rejection()).max_by_key(|event| event.at_ms)?;
    let (cause, remedy) = match event.cause {
        EventCause::CertificateRevoked => (
            Cause::CertificateRevoked,
            "Give the client a new certificate. Its later attempts fail in the TLS handshake, before it sends its ID, so \
             only the log of the node shows them.",
        ),
        _ if !facts.is_recent(event.at_ms) => return None,
        EventCause::TenantLimit => (
            Cause::RoleLimit,
            "Close other connections with this mount point, or raise the limit with `zwerm ctl role set ROLE \
             --max-tenant-connections N`.",
        ),
        EventCause::ConnectionLimit => (
            Cause::RoleLimit,
            "Close other connections of the user, which `zwerm ctl client list --user USER` lists, or raise the limit \
             with `zwerm ctl role set ROLE --max-connections N`.",
        ),
        EventCause::BackendUnavailable => (Cause::BackendUnavailable, REPAIR_THE_BACKEND),
        _ => return None,
    };
    let summary = format!(
        "{who} is not connected. It was refused {} on {}: {}.",
        facts.ago(event.at_ms),
        event.node,
        event.detail
    );
    Some(Finding::new(Weight::Blocking, cause, summary).remedy(remedy))
}

fn banned(facts: &Facts, who: &str, ban: &ActiveBan) -> Finding {
    let end = ban.until_ms.map_or_else(
        || "is permanent".to_owned(),
        |until_ms| format!("ends in {}", duration(until_ms.saturating_sub(facts.now_ms).div_ceil(1_000))),
    );
    let reason =
        if ban.reason.is_empty() { String::new() } else { format!(" Its reason is {}.", quote(&ban.reason)) };
    Finding::new(Weight::Blocking, Cause::Banned, format!("{who} cannot connect, because it is banned."))
        .detail(format!("The ban on {} {end}.{reason}", quote(&ban.target)))
        .remedy("If the ban is no longer needed, remove it with `zwerm ctl ban remove`.")
}

fn blocked(who: &str, user: &BlockedUser) -> Finding {
    let (name, state, command) = match user {
        BlockedUser::Disabled(name) => (name, "is disabled", "enable"),
        BlockedUser::Deleted(name) => (name, "was deleted", "add"),
        BlockedUser::WrongClientId(name) => (name, "may not use this client ID", "show"),
    };
    let summary = format!("{who} cannot connect, because its user {} {state}.", quote(name));
    Finding::new(Weight::Blocking, Cause::UserDisabled, summary).remedy(format!(
        "If this is not intended, run `zwerm ctl user {command} {}`.",
        argument(name, "USER")
    ))
}
