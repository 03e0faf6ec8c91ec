//! Which records a trace wants.

use ipnet::IpNet;
use zwerm_wire::TopicFilter;

use super::record::{Observation, Path, Step};
use crate::message::{Message, is_sys};

/// The conditions of a trace. A record must satisfy all that are set.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// A client: what happens to it, and to the messages that it publishes.
    pub client_id: Option<String>,
    /// The topics of the messages. Connects and disconnects are then included only for a selected client or network.
    pub filter: Option<TopicFilter>,
    /// The network of the client that the step happens to.
    pub network: Option<IpNet>,
    /// Only [`Step::Published`], and only once for each message.
    pub published_only: bool,
    /// With `published_only`, also [`Step::Rejected`].
    pub with_rejected: bool,
    /// Only messages whose `traceparent` has the sampled flag.
    pub sampled_only: bool,
}

impl Selection {
    pub(super) fn selects(&self, seen: &Observation<'_>) -> bool {
        let is_client = |wanted: &String| {
            let ids = [seen.client.map(|(id, _)| id), seen.message.map(Message::publisher)];
            ids.into_iter().flatten().any(|id| id == wanted.as_str())
        };
        let is_topic = |filter: &TopicFilter| match seen.message {
            Some(message) => filter.matches(message.topic()),
            None => self.client_id.is_some() || self.network.is_some(),
        };
        let is_in = |network: &IpNet| {
            let address = seen.client.and_then(|(_, address)| address);
            address.is_some_and(|address| network.contains(&address.to_canonical()))
        };
        let is_sampled = || seen.message.and_then(Message::trace_parent).is_some_and(|parent| parent.sampled);
        let is_on_path = match seen.path {
            Path::Direct => true,
            // The record of the outbox takes its place, but has no address.
            Path::ToOutbox => !self.published_only || self.network.is_some(),
            // As for a subscriber, `$SYS` must be asked for.
            Path::FromBroker => {
                !self.sampled_only
                    && (self.filter.is_some() || !seen.message.is_some_and(|message| is_sys(message.topic())))
            }
        };
        (!self.published_only
            || seen.step == Step::Published
            || (self.with_rejected && seen.step == Step::Rejected))
            && is_on_path
            && self.client_id.as_ref().is_none_or(is_client)
            && self.filter.as_ref().is_none_or(is_topic)
            && self.network.as_ref().is_none_or(is_in)
            && (!self.sampled_only || is_sampled())
    }
}

#[cfg(test)]
mod tests {
    use bytestring::ByteString;
    use zwerm_wire::{QoS, TopicName};

    use super::*;

    #[test]
    fn a_record_must_satisfy_every_condition() {
        let topic = TopicName::new("plant/4").unwrap();
        let message = Message::plain("pump".into(), topic, QoS::AtMostOnce, false, "1".into());
        let panel = ByteString::from("panel");
        let client = (&panel, Some("::ffff:10.0.4.7".parse().unwrap()));
        let sent = Observation::of_message(Step::Sent, &message).client(client);
        let connected = Observation::of_client(Step::Connected, client);
        let select = |client: Option<&str>, filter: Option<&str>, network: Option<&str>| Selection {
            client_id: client.map(str::to_owned),
            filter: filter.map(|filter| TopicFilter::new(filter).unwrap()),
            network: network.map(|network| network.parse().unwrap()),
            ..Selection::default()
        };
        for (selection, expected) in [
            (select(Some("panel"), None, None), (true, true)),
            (select(Some("pump"), None, None), (true, false)),
            (select(Some("other"), Some("#"), None), (false, false)),
            (select(None, Some("plant/+"), None), (true, false)),
            (select(Some("panel"), Some("home/#"), None), (false, true)),
            (select(None, None, Some("10.0.4.0/24")), (true, true)),
            (select(None, None, Some("10.0.5.0/24")), (false, false)),
            (Selection { published_only: true, ..Selection::default() }, (false, false)),
            (Selection { sampled_only: true, ..Selection::default() }, (false, false)),
        ] {
            assert_eq!((selection.selects(&sent), selection.selects(&connected)), expected, "{selection:?}");
        }
    }
}
