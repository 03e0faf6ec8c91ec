//! The check `subscription`: whether a filter matches, and whether its options or its group keep messages away.

use zwerm_api_types::{Cause, ClientDetail, ClientRow, Socket, Subscription};
use zwerm_wire::TopicFilter;

use super::authorization;
use super::facts::Facts;
use super::finding::{Finding, Weight};
use super::near_miss::{Miss, closest};
use super::session::{CLOCK_TOLERANCE_MS, ROUNDING_MS};
use super::wording::{argument, count, list, number, quote};

pub(super) fn check(facts: &Facts, detail: &ClientDetail) -> Finding {
    let parse = |subscription: &Subscription| TopicFilter::new(subscription.filter.as_str()).ok();
    let parsed =
        detail.subscriptions.iter().filter_map(|subscription| Some((subscription, parse(subscription)?)));
    let (matching, others): (Vec<_>, Vec<_>) = parsed.partition(|(_, filter)| filter.matches(&facts.topic));
    let publisher = facts.publisher.as_ref().map(|publisher| &publisher.id);
    let excludes_own = publisher.is_none_or(|id| *id == detail.client.id);
    // The subscription that delivers the most decides.
    let best = matching.iter().min_by_key(|(subscription, filter)| {
        (excludes_own && subscription.no_local, filter.is_shared(), u8::MAX - subscription.qos)
    });
    let Some((subscription, filter)) = best else {
        let filters: Vec<TopicFilter> = others.into_iter().map(|(_, filter)| filter).collect();
        return unchecked(facts, detail)
            .or_else(|| denied(facts, &detail.client))
            .or_else(|| rejected(facts))
            .unwrap_or_else(|| unmatched(facts, &detail.client, &filters));
    };
    let matches =
        format!("The filter {} matches, with QoS {}.", quote(&subscription.filter), subscription.qos);
    if subscription.no_local && excludes_own {
        no_local(facts, &detail.client, subscription)
    } else if subscription.qos == 0 && !detail.client.connected {
        let summary = format!(
            "{} is offline and subscribed to {} with QoS 0, so messages are not queued for it.",
            facts.quoted_client(),
            quote(&subscription.filter)
        );
        Finding::new(Weight::Blocking, Cause::Offline, summary)
            .detail(format!(
                "{matches} Only a subscription with QoS 1 or 2 queues messages for an offline client."
            ))
            .remedy("Subscribe and publish with QoS 1 or 2.")
    } else if filter.is_shared() {
        shared(facts, &detail.client, filter, &matches)
    } else {
        Finding::fine(matches)
    }
}

fn no_local(facts: &Facts, client: &ClientRow, subscription: &Subscription) -> Finding {
    let name = facts.quoted_client();
    let topic = facts.quoted_topic();
    let filter = quote(&subscription.filter);
    let matches =
        format!("The filter {filter} matches, but its No Local option excludes the client's own messages.");
    let is_retainer = facts.retained.as_ref().is_some_and(|retained| retained.publisher == client.id);
    let has_not_published = client.connection.as_ref().is_some_and(|connection| connection.messages_in == 0);
    let own = format!(
        "{name} does not receive its own messages to {topic}, because it subscribed to {filter} with No Local."
    );
    let (weight, summary) = match &facts.publisher {
        Some(_) => (Weight::Blocking, own),
        None if is_retainer => {
            (Weight::Likely, format!("{own} It published the retained message of this topic itself."))
        }
        None if has_not_published => {
            return Finding::fine(format!("{matches} It has published none on this connection."));
        }
        None => (Weight::Possible, format!("{own} Messages from other clients are not affected.")),
    };
    Finding::new(weight, Cause::NoLocal, summary)
        .detail(matches)
        .remedy("If the client must receive what it publishes, subscribe again without No Local.")
}

fn shared(facts: &Facts, client: &ClientRow, filter: &TopicFilter, matches: &str) -> Finding {
    let group = facts.groups.iter().find(|(text, _)| text == filter.as_str());
    let others: Vec<String> =
        group.iter().flat_map(|(_, members)| members).map(|member| quote(member)).collect();
    if group.is_some() && others.is_empty() {
        return Finding::fine(format!(
            "{matches} It is a shared subscription, and no other member was found."
        ));
    }
    let members = match others.as_slice() {
        [] => String::new(),
        [other] => format!(" The other member is {other}."),
        _ => format!(" The other members are {}.", list(&others)),
    };
    let offline = if client.connected {
        ""
    } else {
        " An offline member gets messages only while no member is connected."
    };
    let summary = format!(
        "Another member of the group may have received the message: {} has the shared subscription {}, which gives each \
         message to only one member.{members}",
        facts.quoted_client(),
        quote(filter.as_str())
    );
    Finding::new(Weight::Possible, Cause::SharedSubscription, summary)
        .detail(format!("{matches} It is a shared subscription, so each message goes to only one \
            member.{members}{offline}"))
        .remedy(format!(
            "If the client needs every message, subscribe it to {} or give it a group of its own. `mqtt.shared_strategy` \
             decides which member is chosen.",
            facts.quoted_as_sent(filter.parts().filter)
        ))
}

/// Reports that a subscription may match that is not among those that could be read.
fn unchecked(facts: &Facts, detail: &ClientDetail) -> Option<Finding> {
    let name = facts.quoted_client();
    let listed = detail.subscriptions.len() as u64;
    let Some(total) = detail.client.subscription_count else {
        let summary =
            format!("The subscriptions of {name} could not be checked, because only its node knows them.");
        return Some(Finding::new(Weight::Unknown, None, summary));
    };
    (total > listed).then(|| {
        let summary = format!(
            "Only the first {} of the {} of {name} were checked, and none of them matches {}.",
            number(listed),
            count(total, "subscription"),
            facts.quoted_topic()
        );
        Finding::new(Weight::Unknown, None, summary)
            .remedy("`GET /api/v1/subscriptions?topic=` lists all subscriptions that match a topic.")
    })
}

/// Reports that the client tried to have a matching subscription, during the life of its session.
fn denied(facts: &Facts, client: &ClientRow) -> Option<Finding> {
    let start_ms = client
        .connection
        .as_ref()
        .filter(|_| !client.persistent)
        .map_or(0, |connection| connection.connected_ms);
    let denial =
        facts.denied_subscription.as_ref().filter(|denial| denial.at_ms + CLOCK_TOLERANCE_MS >= start_ms)?;
    let filter = quote(&denial.topic);
    let when = facts.ago(denial.at_ms);
    // Only these are removed when the rules change.
    let is_revocable = TopicFilter::new(denial.topic.as_str())
        .is_ok_and(|filter| filter.is_shared() || filter.is_exclusive());
    let verb = if is_revocable { "denied or revoked" } else { "denied" };
    let summary = format!(
        "{} does not receive {}, because the ACL {verb} its subscription to {filter} {when} ({}).",
        facts.quoted_client(),
        facts.quoted_topic(),
        denial.reason
    );
    let remedy = if authorization::backend_of(denial.source()).is_some() {
        "Allow the filter there, run `zwerm ctl acl clear-cache`, and then make the client subscribe again."
    } else if facts.subscriber.decision.as_ref().is_some_and(|decision| decision.is_allowed) {
        "The ACL allows the topic itself. Make the client subscribe again, with a filter that the ACL allows entirely."
    } else {
        "Change the ACL so that it allows the filter, and then make the client subscribe again."
    };
    let detail =
        format!("No subscription matches. The ACL {verb} the filter {filter} {when} ({}).", denial.reason);
    Some(Finding::new(Weight::Blocking, Cause::AclDenied, summary).detail(detail).remedy(remedy))
}

/// Reports a matching filter that was rejected for another reason than the ACL.
fn rejected(facts: &Facts) -> Option<Finding> {
    let note = facts.filter_notes.iter().rfind(|note| note.rejection.is_some())?;
    let summary = format!(
        "The subscription of {} to {} was rejected {}, because {}.",
        facts.quoted_client(),
        quote(&note.filter),
        facts.ago(note.at_ms),
        note.rejection.as_ref()?
    );
    let finding = Finding::new(Weight::Blocking, Cause::SubscriptionRejected, summary);
    if note.is_role_limit {
        return Some(finding.remedy(
            "Use fewer filters, or raise the limit with `zwerm ctl role set ROLE --max-subscriptions N` and reconnect \
             the client.",
        ));
    }
    Some(finding.remedy(format!(
        "Make the client check the SUBACK, and subscribe again later or with another filter. `zwerm ctl subscriptions \
         --topic {}` lists the current subscribers.",
        argument(&facts.topic, "TOPIC")
    )))
}

/// Reports a retained message that is older than all matching subscriptions, if none of them was sent it.
pub(super) fn without_retained(facts: &Facts, detail: &ClientDetail) -> Option<Finding> {
    let published_ms = facts.retained.as_ref()?.received_ms.unwrap_or_default();
    let filters =
        detail.subscriptions.iter().filter_map(|entry| TopicFilter::new(entry.filter.as_str()).ok());
    let matching: Vec<_> = filters.filter(|filter| filter.matches(&facts.topic)).collect();
    let has_missed = |filter: &TopicFilter| {
        facts
            .filter_notes
            .iter()
            .any(|note| note.filter == filter.as_str() && note.at_ms + ROUNDING_MS >= published_ms)
    };
    let filter = matching.first().filter(|_| matching.iter().all(has_missed))?;
    let (reason, remedy) = if filter.is_shared() {
        ("is shared", "To get retained messages, subscribe without `$share/`.")
    } else {
        ("has Retain Handling 2", "To get retained messages, subscribe with Retain Handling 0.")
    };
    let summary = format!(
        "{} was not sent the retained message of {}, because its subscription to {} {reason}. New messages are not \
         affected.",
        facts.quoted_client(),
        facts.quoted_topic(),
        quote(filter.as_str())
    );
    Some(Finding::new(Weight::Possible, Cause::RetainedNotSent, summary).remedy(remedy))
}

fn unmatched(facts: &Facts, client: &ClientRow, filters: &[TopicFilter]) -> Finding {
    let name = facts.quoted_client();
    let topic = facts.quoted_topic();
    let socket = client.connection.as_ref().and_then(|connection| connection.socket.as_ref());
    if let Some((reason, remedy)) = socket.and_then(|socket| socket_miss(&facts.topic, socket)) {
        let summary = format!("The socket {name} does not receive {topic}. {reason}");
        return Finding::new(Weight::Blocking, Cause::NoMatchingFilter, summary)
            .detail(format!("No subscription of the socket matches. {reason}"))
            .remedy(remedy);
    }
    let Some((filter, miss)) = closest(filters, &facts.topic) else { return no_subscriptions(facts, client) };
    let cause =
        if matches!(miss, Miss::TooShort(_)) { Cause::FilterTooShort } else { Cause::NoMatchingFilter };
    let (difference, remedy) = describe(facts, filter, miss);
    let which = if filters.len() == 1 { "only" } else { "closest" };
    let nearest = format!("Its {which} filter, {}, {difference}.", quote(filter.as_str()));
    Finding::new(Weight::Blocking, cause, format!("No subscription of {name} matches {topic}. {nearest}"))
        .detail(format!("No subscription matches. {nearest}"))
        .remedy(remedy)
}

fn no_subscriptions(facts: &Facts, client: &ClientRow) -> Finding {
    let summary = format!("{} has no subscriptions.", facts.quoted_client());
    let (summary, remedy) = match client.connection.as_ref().filter(|_| facts.subscriber.last_end().is_some()) {
        Some(connection) => (
            format!("{summary} It reconnected {}, and may not have subscribed again.", facts.ago(connection.connected_ms)),
            "A new session starts without subscriptions. Make the client subscribe after every CONNACK that does not \
             report an existing session, for example in its connect callback."
                .to_owned(),
        ),
        None => (summary, format!("Subscribe the client to {}, and check the reason code in the SUBACK.", facts.quoted_as_sent(&facts.topic))),
    };
    Finding::new(Weight::Blocking, Cause::NoMatchingFilter, summary).remedy(remedy)
}

/// Returns the predicate of a sentence about the filter, and a remedy.
fn describe(facts: &Facts, filter: &TopicFilter, miss: Miss<'_>) -> (String, String) {
    let levels =
        |levels: usize| if levels == 1 { "one level".to_owned() } else { count(levels as u64, "level") };
    let correct = format!(
        "Subscribe the client to {}, or correct the topic in the publisher.",
        facts.quoted_as_sent(&facts.topic)
    );
    match miss {
        Miss::Dollar => (
            "starts with a wildcard, which never matches a topic that starts with `$`".to_owned(),
            format!(
                "Subscribe to a filter that names the first level, such as {}.",
                quote(&format!("{}/#", facts.topic.levels().next().unwrap_or_default()))
            ),
        ),
        Miss::Case => ("differs in letter case, and topics are case-sensitive".to_owned(), correct),
        Miss::Slash => {
            ("differs by a leading or trailing slash, which adds an empty level".to_owned(), correct)
        }
        Miss::Space => ("differs by a space, which is part of the name of a level".to_owned(), correct),
        Miss::TooShort(missing) => {
            let rule = if filter.has_wildcard() {
                "`+` matches exactly one level"
            } else {
                "a filter without `#` does not match the topics below it"
            };
            let wider = facts.quoted_as_sent(&format!("{}/#", filter.as_str()));
            (
                format!("is {} too short: {rule}", levels(missing)),
                format!("Subscribe to {wider}, which also matches all deeper levels."),
            )
        }
        Miss::TooLong(extra) => (format!("requires {} more than the topic has", levels(extra)), correct),
        Miss::Level { number, in_filter, in_topic } => {
            let name =
                |level: &str| if level.is_empty() { "an empty level".to_owned() } else { quote(level) };
            let difference =
                format!("has {} at level {number}, where the topic has {}", name(in_filter), name(in_topic));
            let wildcards =
                "`*` is not a wildcard in MQTT. Use `+` for one level, or `#` for all remaining levels.";
            (difference, if in_filter.contains('*') { wildcards.to_owned() } else { correct })
        }
    }
}

/// Explains a miss in the terms of Socket.IO, and returns a remedy. A socket in `/mqtt` chooses its own filters.
fn socket_miss(topic: &str, socket: &Socket) -> Option<(String, String)> {
    let namespace = match socket.namespace.trim_start_matches('/') {
        "mqtt" => return None,
        "" => "main".to_owned(),
        name => name.replace('/', "%2F"),
    };
    let prefix = format!("$io/{namespace}/");
    let levels: Vec<&str> =
        topic.strip_prefix(&prefix).into_iter().flat_map(|rest| rest.split('/')).collect();
    if let ["to", room, _event] = levels.as_slice() {
        return Some((
            format!("It is not in the room {}.", quote(room)),
            "Add the socket to the room with the `join` command of a back end, or emit `$join` from the \
             client."
                .to_owned(),
        ));
    }
    let [room, all] = ["to/ROOM/EVENT", "all/EVENT"].map(|rest| quote(&format!("{prefix}{rest}")));
    Some((
        format!("It is in the namespace {}, whose events have other topics.", quote(&socket.namespace)),
        format!("Publish to {room} for a room or a socket, or to {all} for the whole namespace."),
    ))
}
