//! The check `authorization`: whether the ACL lets the client receive the topic.

use zwerm_api_types::{Cause, ClientRow};

use super::evidence::Decision;
use super::facts::Facts;
use super::finding::{Finding, Weight};
use super::wording::{argument, quote};

pub(super) const REPAIR_THE_BACKEND: &str =
    "Repair the database or the HTTP service. `zwerm ctl alarms` names the cause.";

pub(super) fn check(facts: &Facts, client: &ClientRow) -> Finding {
    let name = facts.quoted_client();
    let topic = facts.quoted_topic();
    let Some(decision) = &facts.subscriber.decision else {
        if client.connected {
            let summary =
                format!("The ACL could not be checked for {name}, because only its node knows its identity.");
            return Finding::new(Weight::Unknown, None, summary);
        }
        return Finding::fine(format!(
            "The ACL was not checked, because the user of the offline client is unknown. It applies when the client \
             reconnects, and `zwerm ctl acl test USER subscribe {}` evaluates it.",
            argument(&facts.topic, "TOPIC")
        ));
    };
    if decision.is_undecided {
        return undecided(&format!("{name} may receive {topic}"), decision);
    }
    let who = identity(decision);
    let reason = &decision.reason;
    let caveat = if client.connected {
        ""
    } else {
        " The client is offline, so rules that depend on its token, certificate or listener were not considered, and neither \
         were ACL rows or an authorization service."
    };
    if decision.is_allowed {
        return Finding::fine(format!("The ACL allows {who} to receive the topic ({reason}).{caveat}"));
    }
    let (weight, summary) = if client.connected {
        (Weight::Blocking, format!("The ACL does not allow {name} to receive {topic} ({reason})."))
    } else {
        let outcome = "If so, its queued messages with this topic are discarded when it reconnects.";
        (
            Weight::Lost,
            format!(
                "{name} is offline, and the ACL may not allow it to receive {topic} ({reason}). {outcome}"
            ),
        )
    };
    Finding::new(weight, Cause::AclDenied, summary)
        .detail(format!("The ACL does not allow {who} to receive the topic ({reason}).{caveat}"))
        .remedy(remedy(facts, "subscribe", reason))
}

/// Reports that the authorization service has not answered `question`.
pub(super) fn undecided(question: &str, decision: &Decision) -> Finding {
    let summary = format!(
        "It is undecided whether {question} ({}). Whatever needs a new decision of the authorization service waits or fails.",
        decision.reason
    );
    Finding::new(Weight::Likely, Cause::BackendUnavailable, summary).remedy(REPAIR_THE_BACKEND)
}

/// Names the user that a decision is about.
pub(super) fn identity(decision: &Decision) -> String {
    decision
        .user
        .as_deref()
        .map_or_else(|| "this anonymous client".to_owned(), |user| format!("user {}", quote(user)))
}

/// Names what decided, if that was the database or the authorization service.
pub(super) fn backend_of(reason: &str) -> Option<&'static str> {
    // The topics of a rule follow the colon.
    let source = reason.split(':').next()?;
    [("ACL row", "the rows in the database"), ("authorization service", "the answer of the service")]
        .into_iter()
        .find_map(|(words, name)| source.contains(words).then_some(name))
}

/// Returns the remedy for a denial. `action` is `subscribe` or `publish`.
pub(super) fn remedy(facts: &Facts, action: &str, reason: &str) -> String {
    if let Some(source) = backend_of(reason) {
        return format!("If this is not intended, change {source}, and run `zwerm ctl acl clear-cache`.");
    }
    // Any other reason is either `rule 1 of the token...` or `role plant, rule 1...`, and no role can override a token.
    if reason.starts_with("rule ") {
        return "The rule comes from the client's JWT or from the HTTP authentication backend. If it is not intended, \
                change it there, and reconnect the client."
            .to_owned();
    }
    format!(
        "If this is not intended, change the rules, for example with `zwerm ctl role allow ROLE {action} {} \
         --first`. The first \
         matching rule decides.",
        argument(&facts.topic, "TOPIC")
    )
}
