//! The persistent session of a worker: its client ID and its subscriptions.

use zwerm_broker::{Attachment, CONNECTOR_PREFIX};
use zwerm_connector::{Definition, Filter};
use zwerm_state_machine::records::Connector;
use zwerm_wire::{
    PacketId, QoS, RetainHandling, Subscribe, SubscribeFilter, SubscribeOptions, TopicFilter, Unsubscribe,
};

/// Returns the client ID of a worker's session.
#[must_use]
pub fn client_id(connector: &str, worker: u32) -> String {
    match worker {
        0 => format!("{CONNECTOR_PREFIX}{connector}"),
        _ => format!("{CONNECTOR_PREFIX}{connector}/{worker}"),
    }
}

/// Returns the subscriptions that each worker of a connector has, without duplicates.
///
/// A connector that has had several workers keeps its shared subscriptions, through which the last one inherits the queues of
/// the others. Their name contains a random number, so that a client cannot guess it and take a share of the messages.
pub(crate) fn subscriptions(record: &Connector, definition: &Definition) -> Vec<SubscribeFilter> {
    let mapped = definition.endpoint.filters();
    let subscription = |filter: &Filter| {
        let is_shared = record.share != 0;
        // A bridge mirrors the retained state of the topics that it maps. The other types deliver only new messages. Without a
        // checkpoint, a bridge cannot tell that a filter is new.
        let is_copied = definition.endpoint.copies_retained() && record.checkpoint.is_some();
        let wants_retained = !is_shared && !is_copied && mapped.contains(filter);
        let options = SubscribeOptions {
            qos: QoS::AtLeastOnce,
            no_local: !is_shared,
            retain_as_published: true,
            retain_handling: if wants_retained {
                RetainHandling::SendIfNew
            } else {
                RetainHandling::DoNotSend
            },
        };
        let shared =
            || TopicFilter::new(format!("$share/{}-{:016x}/{}", record.name, record.share, filter.0)).ok();
        Some(SubscribeFilter { filter: if is_shared { shared()? } else { filter.0.clone() }, options })
    };
    let mut subscriptions: Vec<_> = definition.filters().iter().filter_map(subscription).collect();
    subscriptions.sort_by(|one, other| one.filter.as_str().cmp(other.filter.as_str()));
    subscriptions.dedup();
    subscriptions
}

/// Returns whether a session has exactly the wanted filters.
pub(crate) fn has_filters(existing: &[String], wanted: &[SubscribeFilter]) -> bool {
    existing.len() == wanted.len() && obsolete(existing, wanted).is_empty()
}

fn obsolete(existing: &[String], wanted: &[SubscribeFilter]) -> Vec<TopicFilter> {
    let is_obsolete = |filter: &&String| !wanted.iter().any(|wanted| wanted.filter.as_str() == *filter);
    existing.iter().filter(is_obsolete).filter_map(|filter| TopicFilter::new(filter.as_str()).ok()).collect()
}

/// Makes the wanted subscriptions, and then removes the others, so that no message falls between the two. Returns false
/// if that failed, or if the session was taken over meanwhile.
pub(crate) async fn subscribe(
    attachment: &mut Attachment,
    existing: &[String],
    wanted: Vec<SubscribeFilter>,
) -> bool {
    let packet_id = PacketId::MIN;
    let obsolete = obsolete(existing, &wanted);
    if !wanted.is_empty() {
        let request =
            Subscribe { packet_id, subscription_id: None, user: Default::default(), filters: wanted };
        let reply = attachment.subscribe(request);
        if unless_kicked(attachment, reply).await.is_none_or(|codes| codes.iter().any(|code| code.is_error()))
        {
            return false;
        }
    }
    if obsolete.is_empty() {
        return true;
    }
    let reply =
        attachment.unsubscribe(Unsubscribe { packet_id, user: Default::default(), filters: obsolete });
    unless_kicked(attachment, reply).await.is_some_and(|codes| !codes.iter().any(|code| code.is_error()))
}

/// Waits for `work`, or returns `None` as soon as the session must be given up. A new owner waits for that.
pub(crate) async fn unless_kicked<T>(
    attachment: &mut Attachment,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = std::pin::pin!(work);
    while attachment.kicked().is_none() {
        // A subscription change starts only when the pipeline has advanced to it.
        attachment.is_flushed();
        tokio::select! {
            result = &mut work => return Some(result),
            () = attachment.wait() => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::parse_stored;

    #[test]
    fn client_ids_name_their_connector() {
        assert_eq!([client_id("db", 0), client_id("db", 2)], ["$connector/db", "$connector/db/2"]);
        assert_eq!(
            ["$connector/db", "$connector/db/2", "db"].map(zwerm_api_types::connector_of),
            [Some("db"), Some("db"), None]
        );
    }

    #[test]
    fn subscriptions_are_shared_once_there_were_several_workers() {
        let definition =
            parse_stored(r#"{"name":"r","type":"republish","from":["b","a/#","b"],"topic":"t"}"#).unwrap();
        let of = |share| {
            subscriptions(&Connector { name: "r".to_owned(), share, ..Connector::default() }, &definition)
        };
        let shown = |share| {
            of(share).iter().map(|one| format!("{} {}", one.filter, one.options.no_local)).collect::<Vec<_>>()
        };
        assert_eq!(shown(0), ["a/# true", "b true"]);
        assert_eq!(shown(255), ["$share/r-00000000000000ff/a/# false", "$share/r-00000000000000ff/b false"]);
        let has = |existing: &[&str]| {
            has_filters(&existing.iter().map(|&text| text.to_owned()).collect::<Vec<_>>(), &of(0))
        };
        assert!(has(&["a/#", "b"]) && !has(&["b"]) && !has(&["b", "c"]) && !has(&["a/#", "b", "c"]));
    }
}
