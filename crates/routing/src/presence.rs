//! The topics of presence events, `$events/<kind>/<client ID>`, and the number of routes that lead to their subscribers.
//!
//! Start at [`EventKind`].

use zwerm_wire::TopicFilter;

/// The first level of the topics, with its separator.
pub const EVENTS_PREFIX: &str = "$events/";

/// The kind of a presence event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// A client connected.
    Connected,
    /// A connection ended.
    Disconnected,
    /// A client subscribed to a filter.
    Subscribed,
    /// A client unsubscribed from a filter.
    Unsubscribed,
}

impl EventKind {
    const ALL: [Self; 4] = [Self::Connected, Self::Disconnected, Self::Subscribed, Self::Unsubscribed];

    /// Returns the second level of its topics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Connected => "connected",
            Self::Disconnected => "disconnected",
            Self::Subscribed => "subscribed",
            Self::Unsubscribed => "unsubscribed",
        }
    }

    /// Returns the kind to which a topic is reserved, if any.
    #[must_use]
    pub fn of_topic(topic: &str) -> Option<Self> {
        let level = topic.strip_prefix(EVENTS_PREFIX)?.split('/').next()?;
        Self::ALL.into_iter().find(|kind| kind.name() == level)
    }

    /// Returns the kinds whose topics a filter may match. A wildcard in the first level matches none of them.
    pub fn of_filter(filter: &TopicFilter) -> impl Iterator<Item = Self> {
        let level = filter.parts().filter.strip_prefix(EVENTS_PREFIX).and_then(|rest| rest.split('/').next());
        let matches = move |kind: &Self| level.is_some_and(|level| ["+", "#", kind.name()].contains(&level));
        Self::ALL.into_iter().filter(matches)
    }
}

/// The number of routes that may match each kind of event.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EventRoutes([usize; 4]);

impl EventRoutes {
    pub(crate) fn add(&mut self, filter: &TopicFilter) {
        self.update(filter, |count| count + 1);
    }

    pub(crate) fn remove(&mut self, filter: &TopicFilter) {
        self.update(filter, |count| count.saturating_sub(1));
    }

    fn update(&mut self, filter: &TopicFilter, change: impl Fn(usize) -> usize) {
        for kind in EventKind::of_filter(filter) {
            if let Some(count) = self.0.get_mut(kind as usize) {
                *count = change(*count);
            }
        }
    }

    pub(crate) fn contains(&self, kind: EventKind) -> bool {
        self.0.get(kind as usize).is_some_and(|count| *count > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::EventKind::{Connected, Disconnected, Subscribed};
    use super::*;
    use crate::{Destination, Interest, RouteTable};

    fn filter(text: &str) -> TopicFilter {
        TopicFilter::new(text).unwrap()
    }

    #[test]
    fn only_filters_that_name_the_first_level_match_events() {
        for (text, expected) in [
            ("$events/#", &EventKind::ALL[..]),
            ("$events/+/#", &EventKind::ALL),
            ("$share/g/$events/+/pump", &EventKind::ALL),
            ("$events/connected/+", &[Connected]),
            ("$exclusive/$events/subscribed/#", &[Subscribed]),
            ("$events/mine/#", &[]),
            ("$events", &[]),
            ("#", &[]),
            ("+/connected/#", &[]),
        ] {
            assert_eq!(EventKind::of_filter(&filter(text)).collect::<Vec<_>>(), expected, "{text}");
        }
    }

    #[test]
    fn events_are_wanted_until_their_last_route_is_gone() {
        let node = Destination::Node(1);
        let shard = Destination::Shard(0);
        let all = filter("$events/#");
        let mut table = RouteTable::new();
        table.set(node, &all, Interest::new(1));
        table.set(node, &all, Interest::new(2));
        table.set(shard, &filter("$events/connected/a"), Interest::new(1));
        table.set(shard, &all, Interest::NONE);
        assert!(table.routes_events(Disconnected));
        table.remove(node);
        assert!(table.routes_events(Connected) && !table.routes_events(Disconnected));
        table.replace(shard, []);
        assert!(!table.routes_events(Connected));
    }
}
