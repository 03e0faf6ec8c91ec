//! The check `topics`: whether a topic with a control character disconnects the client, or is a misspelling of the wanted one.

use zwerm_api_types::Cause;
use zwerm_wire::{TopicFilter, TopicName, is_discouraged};

use super::evidence::ControlTopic;
use super::facts::Facts;
use super::finding::{Finding, Weight};
use super::session::CLOCK_TOLERANCE_MS;
use super::wording::quote;

/// A connection that ends within this time after such a message has probably ended because of it.
const REACTION_MS: u64 = 5_000;

pub(super) fn check(facts: &Facts) -> Option<Finding> {
    let recent = facts.control_topics.iter().filter(|found| facts.is_recent(found.at_ms));
    recent.filter_map(|found| judge(facts, found)).max_by_key(|finding| finding.weight)
}

/// Escapes a character as Bash expects it in `$'...'`.
fn escape(char: char) -> String {
    match u32::from(char) {
        _ if !is_discouraged(char) => char.into(),
        _ if matches!(char, '\r' | '\n' | '\t') => char.escape_default().to_string(),
        code @ ..=0xffff => format!("\\u{code:04x}"),
        code => format!("\\U{code:08x}"),
    }
}

fn judge(facts: &Facts, found: &ControlTopic) -> Option<Finding> {
    let party = &facts.subscriber;
    let topic = quote(&found.topic.chars().map(escape).collect::<String>());
    let name = facts.quoted_client();
    let publisher = quote(&found.publisher);
    let verb = if found.is_retained { "retained" } else { "published" };
    let place = if found.topic.contains(is_discouraged) { "topic" } else { "MQTT 5 properties" };
    let origin =
        format!("{publisher} has {verb} a message to {topic}, with a control character in its {place}");
    let has_reacted = found.sent_ms.zip(party.last_end()).is_some_and(|(sent_ms, end)| {
        (sent_ms.saturating_sub(CLOCK_TOLERANCE_MS)..sent_ms + REACTION_MS).contains(&end.at_ms)
    });
    let parsed = TopicName::new(found.topic.as_str()).ok()?;
    let mut filters = party.detail().into_iter().flat_map(|detail| &detail.subscriptions);
    let is_subscribed = filters
        .any(|entry| TopicFilter::new(entry.filter.as_str()).is_ok_and(|filter| filter.matches(&parsed)));
    let library =
        "Clients that use libmosquitto, such as mosquitto_sub, disconnect when they receive such a message.";
    let (weight, summary) = if has_reacted {
        (
            Weight::Blocking,
            format!("{origin}, and {name} lost its connection just after that was sent to it. {library}"),
        )
    } else if found.topic != *facts.topic && found.topic.replace(is_discouraged, "") == *facts.topic {
        (Weight::Likely, format!("{origin}, which is therefore not {}.", facts.quoted_topic()))
    } else if is_subscribed {
        (Weight::Background, format!("{origin}. It matches a subscription of {name}. {library}"))
    } else {
        return None;
    };
    let deletion = if found.is_retained {
        " Delete the retained message with `zwerm ctl retained delete`; in Bash, write the topic as $'a/b\\r'."
    } else {
        ""
    };
    let purge = if party
        .detail()
        .is_some_and(|detail| detail.client.persistent && detail.client.queued_messages > 0)
    {
        " Such a message also blocks the client's queue, until another program receives it with this client ID, or \
         `zwerm ctl client purge` deletes the whole queue."
    } else {
        ""
    };
    Some(Finding::new(weight, Cause::ControlCharacter, summary).remedy(format!(
        "Correct the publisher.{deletion}{purge} Set `mqtt.strict_utf8` to reject such messages, as Mosquitto does."
    )))
}
