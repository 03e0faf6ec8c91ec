//! The checks for a client that reads a stream, and for a stream itself. Start at [`reader`].

use zwerm_api_types::{Cause, ClientDetail, ConnectorRow, EventCause, StreamStatus, Subscription};
use zwerm_broker::{StreamFilter, is_stream_filter};
use zwerm_wire::{TopicFilter, TopicName};

use super::facts::Facts;
use super::finding::{Finding, Weight};
use super::wording::{argument, count, duration, list, quote};

/// A lag up to this age is normal for a busy reader.
const NORMAL_LAG_MS: u64 = 2_000;

fn matches(filter: &str, topic: &TopicName) -> bool {
    TopicFilter::new(filter).is_ok_and(|filter| filter.matches(topic))
}

/// Returns whether a filter was meant to get a topic, live or from a stream. A malformed one for a stream may be meant for any.
pub(super) fn is_meant_for(filter: &TopicFilter, topic: &TopicName) -> bool {
    if !is_stream_filter(filter) {
        return filter.matches(topic);
    }
    StreamFilter::parse(filter.parts().filter).is_none_or(|parts| matches(parts.filter, topic))
}

/// Returns the client's subscriptions that read a topic from a stream.
pub(super) fn readings<'a>(detail: &'a ClientDetail, topic: &TopicName) -> Vec<StreamFilter<'a>> {
    let parsed =
        detail.subscriptions.iter().filter_map(|subscription| StreamFilter::parse(&subscription.filter));
    parsed.filter(|parts| matches(parts.filter, topic)).collect()
}

/// Replaces the check `subscription` for a client that gets the topic only from a stream, or has tried to.
pub(super) fn reader(facts: &Facts) -> Vec<Finding> {
    let detail = facts.subscriber.detail();
    let mut subscriptions = detail.iter().flat_map(|detail| &detail.subscriptions);
    if subscriptions.any(|subscription| matches(&subscription.filter, &facts.topic)) {
        return Vec::new();
    }
    let readings = detail.map(|detail| readings(detail, &facts.topic)).unwrap_or_default();
    let with_stream = |parts: &StreamFilter<'_>| {
        Some(reading(facts, parts.start, facts.streams.iter().find(|stream| stream.name == parts.stream)?))
    };
    // The subscription that delivers the most decides.
    match readings.iter().filter_map(with_stream).min_by_key(|finding| finding.weight) {
        Some(finding) if finding.weight == Weight::Blocking => {
            [finding].into_iter().chain(gap(facts)).collect()
        }
        Some(finding) => {
            let of_streams = facts.streams.iter().flat_map(|stream| [lag(facts, stream), losses(stream)]);
            [finding].into_iter().chain(gap(facts)).chain(of_streams.flatten()).collect()
        }
        None => Vec::from_iter(rejected(facts).or_else(|| unmatched(facts, detail?))),
    }
}

/// Reports a client that only reads streams, none of them with a filter for the topic.
fn unmatched(facts: &Facts, detail: &ClientDetail) -> Option<Finding> {
    let inner = |subscription: &Subscription| Some(quote(StreamFilter::parse(&subscription.filter)?.filter));
    let filters: Vec<_> = detail.subscriptions.iter().map(inner).collect::<Option<_>>()?;
    let summary = format!(
        "{} reads streams only with {}, which {} does not match.",
        facts.quoted_client(),
        list(&filters),
        facts.quoted_topic()
    );
    let finding = Finding::new(Weight::Blocking, Cause::NoMatchingFilter, summary);
    (!filters.is_empty()).then(|| finding.remedy("Correct the filter after `$SYS/stream/NAME/START/`."))
}

fn rejected(facts: &Facts) -> Option<Finding> {
    let denial = facts.denied_subscription.as_ref().filter(|denial| facts.is_recent(denial.at_ms))?;
    TopicFilter::new(denial.topic.as_str()).ok().filter(is_stream_filter)?;
    let summary = format!(
        "The subscription of {} to {} was rejected or ended {}: {}.",
        facts.quoted_client(),
        quote(&denial.topic),
        facts.ago(denial.at_ms),
        denial.reason
    );
    Some(Finding::new(Weight::Blocking, Cause::SubscriptionRejected, summary))
}

fn reading(facts: &Facts, start: &str, stream: &ConnectorRow) -> Finding {
    let (name, client, topic) = (&stream.name, facts.quoted_client(), facts.quoted_topic());
    let from = stream.definition.0.get("from").and_then(|from| from.as_array());
    let from: Vec<&str> = from.into_iter().flatten().filter_map(|filter| filter.as_str()).collect();
    if !from.iter().any(|filter| matches(filter, &facts.topic)) {
        let kept = list(&from.into_iter().map(quote).collect::<Vec<_>>());
        let summary = format!(
            "{client} reads the stream {name}, which does not keep {topic}. Its `from` has only {kept}."
        );
        return Finding::new(Weight::Blocking, Cause::NoMatchingFilter, summary).remedy(
            "Add a filter to `from`. The stream then keeps the messages that are published afterward.",
        );
    }
    if start != "earliest" {
        let summary = format!(
            "{client} reads the stream {name} from {}, so it does not get earlier messages to {topic}.",
            quote(start)
        );
        let reach =
            retention(facts, stream).map(|finding| format!(" {}", finding.summary)).unwrap_or_default();
        return Finding::new(Weight::Possible, Cause::BeforeStreamStart, summary + &reach).remedy(format!(
            "Find the message with `zwerm ctl connector messages {name} --topic {}`, and subscribe with an earlier start.",
            argument(&facts.topic, "TOPIC")
        ));
    }
    let fine = || Finding::fine(format!("The client reads all of the stream {name}, which keeps the topic."));
    retention(facts, stream).unwrap_or_else(fine)
}

/// Reports how far back a stream reaches, if a limit determines that.
fn retention(facts: &Facts, stream: &ConnectorRow) -> Option<Finding> {
    let StreamStatus { usage, limited_by, .. } = stream.stream?;
    let limit = limited_by?.name();
    let since = usage.oldest_ms.map(|at_ms| format!(" The oldest one was stored {}.", facts.ago(at_ms)));
    let summary = format!(
        "The stream {} removes messages because of its `{limit}`.{}",
        stream.name,
        since.unwrap_or_default()
    );
    Some(
        Finding::new(Weight::Possible, Cause::StreamRetention, summary)
            .remedy(format!("To keep more, raise `{limit}`.")),
    )
}

/// Reports that the client has not reached the end of a stream.
fn lag(facts: &Facts, stream: &ConnectorRow) -> Option<Finding> {
    let reader = stream.stream_readers.iter().find(|reader| {
        reader.client_id == facts.subscriber.id
            && reader.lag_ms > NORMAL_LAG_MS
            && StreamFilter::parse(&reader.filter).is_some_and(|parts| matches(parts.filter, &facts.topic))
    })?;
    let summary = format!(
        "{} is {} behind in the stream {}, so it has yet to read what was stored in the last {}.",
        facts.quoted_client(),
        count(reader.lag_messages, "message"),
        stream.name,
        duration(reader.lag_ms / 1_000)
    );
    let remedy = "If the lag does not shrink, make the client process and acknowledge messages faster.";
    Some(Finding::new(Weight::Delayed, Cause::Queued, summary).remedy(remedy))
}

/// Reports the messages, of any topic, that a stream has never stored, or has lost.
fn losses(stream: &ConnectorRow) -> Option<Finding> {
    let lost = stream.workers.iter().filter_map(|worker| worker.dropped).max().unwrap_or_default();
    let parts = [
        (lost, "message", "above `max_bytes` or to a full disk"),
        (
            stream.not_queued,
            "QoS 0 message",
            "because `queue_qos0` was off, or its shard was stalled or full",
        ),
    ];
    let parts = parts.into_iter().filter(|(number, ..)| *number > 0);
    let parts: Vec<_> = parts.map(|(number, noun, why)| format!("{} {why}", count(number, noun))).collect();
    let summary = format!("The stream {} has lost {}.", stream.name, parts.join(", and "));
    (!parts.is_empty()).then(|| Finding::new(Weight::Possible, None, summary))
}

/// Reports that retention has overtaken the client.
fn gap(facts: &Facts) -> Option<Finding> {
    let drops = facts.subscriber.connection()?.drops.iter().find(|drops| drops.reason == "stream_gap");
    let at_ms = drops
        .map(|drops| drops.last_ms)
        .or(facts.subscriber.last_event(EventCause::StreamGap).map(|it| it.at_ms));
    let summary = format!(
        "{} missed {} of a stream {}, which removed them before the client had read them.",
        facts.quoted_client(),
        drops.map_or_else(|| "messages".to_owned(), |drops| count(drops.count, "message")),
        facts.ago(at_ms.filter(|at_ms| facts.is_recent(*at_ms))?)
    );
    let remedy = "Unless the stream was purged, or trimmed on a full disk, make the client read faster or resume sooner, or \
        raise the limits of the stream.";
    Some(Finding::new(Weight::Likely, Cause::StreamRetention, summary).remedy(remedy))
}

/// Replaces the checks `queue` and `drops` for a stream, in which no message waits.
pub(super) fn contents(facts: &Facts, stream: &ConnectorRow) -> Vec<Finding> {
    let name = &stream.name;
    let mut findings = Vec::from_iter(retention(facts, stream));
    if let Some(overflow) = facts.overflow.as_ref().filter(|overflow| facts.is_recent(overflow.last_ms)) {
        let summary = format!(
            "The stream {name} did not store a message {}, because it was larger than `max_bytes`.",
            facts.ago(overflow.last_ms)
        );
        findings
            .push(Finding::new(Weight::Likely, Cause::MessageTooLarge, summary).remedy("Raise `max_bytes`."));
    }
    findings.extend(losses(stream));
    let search = format!("zwerm ctl connector messages {name} --topic {}", argument(&facts.topic, "TOPIC"));
    findings.push(Finding::fine(format!("`{search}` lists what the stream has kept.")));
    findings
}
