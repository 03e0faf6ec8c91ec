//! Reports what keeps the subscriber or the publisher from connecting: a ban, or the state of its user.

use zwerm_api_types::Cause;

use super::facts::{ActiveBan, BlockedUser, Facts, Party};
use super::finding::{Finding, Weight};
use super::wording::{argument, duration, quote};

/// `who` is the subject of the sentences.
pub(super) fn check(facts: &Facts, who: &str, party: &Party) -> Vec<Finding> {
    let ban = party.ban.iter().map(|ban| banned(facts, who, ban));
    ban.chain(party.blocked_user.iter().map(|user| blocked(who, user))).collect()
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
