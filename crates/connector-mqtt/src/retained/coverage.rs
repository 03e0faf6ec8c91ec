//! Which topics the bridge has forwarded so far, so that an edited filter makes only its additional topics new.
//!
//! Start at [`Coverage::outbound`].

use serde::{Deserialize, Serialize};
use zwerm_wire::{TopicFilter, TopicName};

use super::rules::Novelty;
use crate::routes::{RemoteFilter, Route, Routes};

/// The local topics that match a filter, when they are forwarded with one [mapping](Route::mapping).
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "(String, u32)", into = "(String, u32)")]
struct Area {
    filter: TopicFilter,
    mapping: u32,
}

impl TryFrom<(String, u32)> for Area {
    type Error = String;

    fn try_from((filter, mapping): (String, u32)) -> Result<Self, String> {
        Ok(Self { filter: TopicFilter::new(filter).map_err(|error| error.to_string())?, mapping })
    }
}

impl From<Area> for (String, u32) {
    fn from(area: Area) -> Self {
        (area.filter.to_string(), area.mapping)
    }
}

/// The areas of one direction.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Areas(Vec<Area>);

impl Areas {
    fn filters(&self, mapping: u32) -> impl Iterator<Item = &TopicFilter> {
        self.0.iter().filter(move |area| area.mapping == mapping).map(|area| &area.filter)
    }

    fn includes(&self, filter: &TopicFilter, mapping: u32) -> bool {
        self.filters(mapping).any(|known| known.covers(filter))
    }

    fn add(&mut self, filter: &TopicFilter, mapping: u32) {
        if !self.includes(filter, mapping) {
            self.0.push(Area { filter: filter.clone(), mapping });
        }
    }

    fn restrict(&mut self, routes: &[Route]) {
        let before = std::mem::take(self);
        for route in routes {
            for known in before.filters(route.mapping) {
                if let Some(shared) = intersection(known, &route.local.pattern) {
                    self.add(&shared, route.mapping);
                }
            }
        }
    }
}

/// The topics whose existing values have been exchanged, and that have been forwarded ever since.
///
/// The default is that they are unknown, as in a checkpoint of 0.5.0.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Coverage {
    is_known: bool,
    /// Whether some of the other topics have been exchanged, so that none of them is certainly new.
    pub(super) is_partly_exchanged: bool,
    outbound: Areas,
    inbound: Areas,
}

impl Coverage {
    /// Returns that of a new bridge.
    pub(super) fn empty() -> Self {
        Self { is_known: true, ..Self::default() }
    }

    /// Forgets the topics that a definition does not forward. They are new again if a later one does.
    pub(super) fn restrict(&mut self, routes: &Routes) {
        self.outbound.restrict(&routes.outbound);
        self.inbound.restrict(&routes.inbound);
    }

    /// Adds the entries of `out` and of `in` whose values have been exchanged.
    pub(super) fn extend(&mut self, routes: &Routes, outbound: &[&Route], inbound: &[&Route]) {
        if outbound.len() == routes.outbound.len() && inbound.len() == routes.inbound.len() {
            *self = Self::empty();
        }
        for (areas, entries) in [(&mut self.outbound, outbound), (&mut self.inbound, inbound)] {
            for route in entries {
                areas.add(&route.local.pattern, route.mapping);
            }
        }
    }

    /// Classifies a local topic of an entry of `out`.
    pub(super) fn outbound(&self, route: &Route, topic: &TopicName) -> Novelty {
        self.novelty(&self.outbound, route, topic)
    }

    /// Classifies a local topic of an entry of `in`.
    pub(super) fn inbound(&self, route: &Route, topic: &TopicName) -> Novelty {
        self.novelty(&self.inbound, route, topic)
    }

    fn novelty(&self, areas: &Areas, route: &Route, topic: &TopicName) -> Novelty {
        if areas.filters(route.mapping).any(|filter| filter.matches(topic)) && self.is_known {
            Novelty::Covered
        } else if self.is_known && !self.is_partly_exchanged {
            Novelty::New
        } else {
            Novelty::Unknown
        }
    }

    /// Returns whether a remote filter certainly brings no new topic.
    pub(super) fn includes(&self, routes: &Routes, filter: &RemoteFilter) -> bool {
        let mut served = routes.inbound.iter().filter(|route| filter.serves(route));
        self.is_known && served.all(|route| self.inbound.includes(&route.local.pattern, route.mapping))
    }
}

/// Returns the filter for the topics that match both, if there are any.
fn intersection(left: &TopicFilter, right: &TopicFilter) -> Option<TopicFilter> {
    if !left.overlaps(right) {
        return None;
    }
    let (mut left, mut right) = (left.levels(), right.levels());
    let mut levels = Vec::new();
    loop {
        match (left.next(), right.next()) {
            (Some("#"), level) => break levels.extend(level.into_iter().chain(right)),
            (level, Some("#")) => break levels.extend(level.into_iter().chain(left)),
            (Some("+"), Some(level)) | (Some(level), _) => levels.push(level),
            (None, _) => break,
        }
    }
    TopicFilter::new(levels.join("/")).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn routes(entry: &Value) -> Routes {
        Routes::new(vec![serde_json::from_value(entry.clone()).unwrap()], Vec::new(), None).unwrap()
    }

    #[test]
    fn a_topic_is_covered_if_every_definition_has_sent_it_to_the_same_remote_topic() {
        let filter = |filter: &str| json!({ "filter": filter });
        let prefixed = json!({ "filter": "#", "local": "a/", "remote": "site/a/" });
        let cases = [
            (vec![filter("#"), filter("a/#")], "a/1", Novelty::Covered),
            (vec![filter("a/#"), filter("#")], "a/1", Novelty::Covered),
            (vec![filter("a/#"), filter("#")], "b/1", Novelty::New),
            (vec![filter("a/#"), filter("+/1")], "a/1", Novelty::Covered),
            (vec![filter("a/#"), filter("+/1")], "b/1", Novelty::New),
            (vec![filter("a/#"), filter("a")], "a", Novelty::Covered),
            (vec![filter("#"), filter("a/#"), filter("#")], "b/1", Novelty::New),
            (vec![filter("#"), prefixed.clone()], "a/1", Novelty::New),
            (vec![json!({ "filter": "#", "remote": "site/" }), prefixed], "a/1", Novelty::Covered),
        ];
        for (definitions, topic, expected) in cases {
            // Only the first definition completes an exchange.
            let mut last = routes(&definitions[0]);
            let mut coverage = Coverage::default();
            coverage.extend(&last, &[&last.outbound[0]], &[]);
            for definition in &definitions[1..] {
                last = routes(definition);
                coverage = serde_json::from_value(serde_json::to_value(&coverage).unwrap()).unwrap();
                coverage.restrict(&last);
            }
            let found = coverage.outbound(&last.outbound[0], &TopicName::new(topic).unwrap());
            assert_eq!(found, expected, "{topic} after {definitions:?}");
        }
    }
}
