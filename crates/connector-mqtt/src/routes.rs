//! The entries of `out` and `in`, which select topics and map them to the other side.
//!
//! The first entry that matches a message decides, so a message is forwarded once even if entries overlap.

use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_64;
use zwerm_connector::{Filter, Invalid, Message, Rejection, Template};
use zwerm_wire::{QoS, TopicFilter, TopicName};

/// The maximum number of entries in each direction.
pub(crate) const MAX_ROUTES: usize = 200;

/// A QoS in the settings.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "i64")]
pub(crate) struct QosSetting(pub(crate) QoS);

impl TryFrom<i64> for QosSetting {
    type Error = &'static str;

    fn try_from(number: i64) -> Result<Self, Self::Error> {
        match number {
            0 => Ok(Self(QoS::AtMostOnce)),
            1 => Ok(Self(QoS::AtLeastOnce)),
            2 => Ok(Self(QoS::ExactlyOnce)),
            _ => Err("expected QoS 0, 1 or 2"),
        }
    }
}

/// An entry as it is written.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Entry {
    filter: String,
    #[serde(default)]
    local: String,
    #[serde(default)]
    remote: String,
    qos: Option<QosSetting>,
    min_qos: Option<QosSetting>,
    remote_topic: Option<Template>,
}

/// The topics of an entry on one side.
#[derive(Debug)]
pub(crate) struct Side {
    prefix: String,
    /// The prefix and the filter. For a template, it matches at least the topics that the template can produce.
    pub(crate) pattern: TopicFilter,
}

/// A validated entry.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) local: Side,
    pub(crate) remote: Side,
    template: Option<Template>,
    /// The highest QoS with which its messages are forwarded.
    pub(crate) qos: QoS,
    /// The lowest QoS with which they are forwarded.
    pub(crate) min_qos: QoS,
    /// A hash of its patterns, which identifies it in the saved state of a bridge.
    pub(crate) key: u32,
    /// A hash of how it maps topics, which stays the same if only its filter changes.
    pub(crate) mapping: u32,
}

/// A subscription at the remote broker.
#[derive(Debug)]
pub(crate) struct RemoteFilter {
    pub(crate) filter: TopicFilter,
    pub(crate) qos: QoS,
    /// A hash of its QoS and of the keys of the entries that it serves.
    pub(crate) key: u32,
}

/// All entries of a bridge.
#[derive(Debug)]
pub(crate) struct Routes {
    pub(crate) outbound: Vec<Route>,
    pub(crate) inbound: Vec<Route>,
    remote_filters: Vec<RemoteFilter>,
    pub(crate) has_two_way_topics: bool,
}

impl Side {
    fn new(path: &str, key: &str, prefix: String, filter: &str) -> Result<Self, Invalid> {
        let invalid = |key: &str, problem: String| Invalid::new(format!("{path}.{key}"), problem);
        if prefix.contains(['+', '#']) {
            return Err(invalid(key, "a prefix cannot contain a wildcard; put it in filter".to_owned()));
        }
        if prefix.is_empty() && filter.is_empty() {
            return Err(invalid(
                key,
                "an empty filter maps one topic, so set both local and remote".to_owned(),
            ));
        }
        let text = format!("{prefix}{filter}");
        let pattern = TopicFilter::new(text.as_str()).map_err(|error| {
            let hint =
                if prefix.is_empty() || prefix.ends_with('/') { "" } else { "; end the prefix with /" };
            invalid("filter", format!("invalid topic filter {text:?}: {error}{hint}"))
        })?;
        if pattern.is_shared() || pattern.is_exclusive() {
            return Err(invalid(
                "filter",
                "expected a filter that is neither shared nor exclusive".to_owned(),
            ));
        }
        Ok(Self { prefix, pattern })
    }

    fn of_template(path: &str, template: &Template) -> Result<Self, Invalid> {
        let invalid = |error| Invalid::new(format!("{path}.remote_topic"), format!("invalid topic: {error}"));
        TopicName::new(template.example("x")).map_err(invalid)?;
        let pattern = match template.prefix().rsplit_once('/') {
            _ if template.is_constant() => template.prefix().to_owned(),
            Some((levels, _)) => format!("{levels}/#"),
            None => "#".to_owned(),
        };
        Ok(Self { prefix: String::new(), pattern: TopicFilter::new(pattern).map_err(invalid)? })
    }

    /// Returns whether the filter of an inbound side matches a topic that this outbound side publishes.
    fn reaches(&self, inbound: &Self) -> bool {
        // Only a template has such a pattern. Its prefix is part of the topic, and no inbound filter can have it.
        !self.pattern.is_shared() && !self.pattern.is_exclusive() && self.pattern.overlaps(&inbound.pattern)
    }

    /// Moves a topic that matches this side to the other side.
    fn map(&self, topic: &TopicName, to: &Self) -> Result<TopicName, Rejection> {
        if self.prefix == to.prefix {
            return Ok(topic.clone());
        }
        topic_name(match topic.strip_prefix(&self.prefix) {
            Some(rest) => [&to.prefix, rest].concat(),
            // `a/#` also matches `a`, which is shorter than the prefix.
            None => to.prefix.strip_suffix('/').unwrap_or(&to.prefix).to_owned(),
        })
    }
}

pub(crate) fn topic_name(text: String) -> Result<TopicName, Rejection> {
    TopicName::new(text)
        .map_err(|error| Rejection::new("invalid_topic", format!("the mapped topic is invalid: {error}")))
}

/// Hashes the beginnings in which two patterns differ, wherever the entry puts the boundary between prefix and filter.
fn mapping(local: &TopicFilter, remote: &TopicFilter) -> u32 {
    let [local, remote] = [local, remote].map(|pattern| pattern.as_str().as_bytes());
    let shared = local.iter().rev().zip(remote.iter().rev()).take_while(|(one, other)| one == other).count();
    xxh3_64(&[&local[..local.len() - shared], &remote[..remote.len() - shared]].join(&0)) as u32
}

impl RemoteFilter {
    /// Returns whether it brings the messages of an entry of `in`.
    pub(crate) fn serves(&self, route: &Route) -> bool {
        self.filter.covers(&route.remote.pattern)
    }
}

impl Route {
    fn new(path: &str, entry: Entry, default_template: Option<&Template>) -> Result<Self, Invalid> {
        let Entry { filter, local, remote, qos, min_qos, remote_topic } = entry;
        let qos = qos.map_or(QoS::AtLeastOnce, |qos| qos.0);
        let min_qos = min_qos.map_or(QoS::AtMostOnce, |qos| qos.0);
        if min_qos > qos {
            return Err(Invalid::new(
                format!("{path}.min_qos"),
                "it exceeds qos, which is the highest QoS; raise qos too",
            ));
        }
        if remote_topic.is_some() && !remote.is_empty() {
            return Err(Invalid::new(format!("{path}.remote"), "set either remote or remote_topic"));
        }
        let template = remote_topic.or_else(|| default_template.filter(|_| remote.is_empty()).cloned());
        let local = Side::new(path, "local", local, &filter)?;
        let remote = match &template {
            Some(template) => Side::of_template(path, template)?,
            None => Side::new(path, "remote", remote, &filter)?,
        };
        let key = xxh3_64(format!("{}\0{}", local.pattern, remote.pattern).as_bytes()) as u32;
        let mapping = match template {
            Some(_) => xxh3_64(remote.pattern.as_str().as_bytes()) as u32,
            None => mapping(&local.pattern, &remote.pattern),
        };
        Ok(Self { local, remote, template, qos, min_qos, key, mapping })
    }

    /// Returns the remote topic of an outbound message.
    pub(crate) fn remote_topic(&self, message: &Message) -> Result<TopicName, Rejection> {
        match &self.template {
            Some(template) => topic_name(template.render(message)?),
            None => self.local.map(&message.topic, &self.remote),
        }
    }

    /// Returns whether the remote topic of a message belongs to its local topic alone, which a template need not ensure.
    pub(crate) fn keeps_topics_apart(&self, message: &Message) -> bool {
        self.template.is_none()
            || self.remote_topic(message).is_ok_and(|topic| topic.contains(&*message.topic))
    }

    /// Returns the local topic of an inbound message.
    pub(crate) fn local_topic(&self, remote: &TopicName) -> Result<TopicName, Rejection> {
        self.remote.map(remote, &self.local)
    }
}

impl Routes {
    /// Validates the entries. `template` applies to each outbound entry that has neither `remote` nor `remote_topic`.
    pub(crate) fn new(
        outbound: Vec<Entry>,
        inbound: Vec<Entry>,
        template: Option<&Template>,
    ) -> Result<Self, Invalid> {
        if outbound.is_empty() && inbound.is_empty() {
            return Err(Invalid::new(
                "out",
                "a bridge needs out or in, such as out = [{ filter = \"plant/#\" }]",
            ));
        }
        if let Some(index) = inbound.iter().position(|entry| entry.remote_topic.is_some()) {
            return Err(Invalid::new(
                format!("in[{index}].remote_topic"),
                "only entries of out have a template",
            ));
        }
        let validate = |key: &str, entries: Vec<Entry>, template| {
            if entries.len() > MAX_ROUTES {
                return Err(Invalid::new(
                    key,
                    format!("expected at most {MAX_ROUTES} entries; use wildcards"),
                ));
            }
            let route = |(index, entry)| Route::new(&format!("{key}[{index}]"), entry, template);
            entries.into_iter().enumerate().map(route).collect()
        };
        let outbound = validate("out", outbound, template)?;
        let inbound: Vec<Route> = validate("in", inbound, None)?;
        let with_key = |(filter, qos): (TopicFilter, QoS)| {
            let served = inbound.iter().filter(|route| filter.covers(&route.remote.pattern));
            let key = served.fold(qos as u32, |key, route| key.wrapping_add(route.key));
            RemoteFilter { filter, qos, key }
        };
        let filters = widest(inbound.iter().map(|route| (&route.remote.pattern, route.qos)));
        let remote_filters = filters.into_iter().map(with_key).collect();
        let routes = Self { outbound, inbound, remote_filters, has_two_way_topics: false };
        Ok(Self { has_two_way_topics: routes.loop_through(&routes), ..routes })
    }

    /// Returns the entry for a local topic.
    pub(crate) fn for_local(&self, topic: &TopicName) -> Option<&Route> {
        self.outbound.iter().find(|route| route.local.pattern.matches(topic))
    }

    /// Returns the entry for a remote topic.
    pub(crate) fn for_remote(&self, topic: &TopicName) -> Option<&Route> {
        self.inbound.iter().find(|route| route.remote.pattern.matches(topic))
    }

    /// Returns the entry of `in` that publishes to a local topic, and the remote topic that it takes the messages from.
    pub(crate) fn source_of(&self, local: &TopicName) -> Option<(&Route, TopicName)> {
        self.inbound.iter().filter(|route| route.local.pattern.matches(local)).find_map(|route| {
            let remote = route.local.map(local, &route.remote).ok()?;
            (self.for_remote(&remote)?.key == route.key).then_some((route, remote))
        })
    }

    /// Returns whether a local topic is forwarded in either direction.
    pub(crate) fn covers_local(&self, topic: &str) -> bool {
        let mut routes = self.outbound.iter().chain(&self.inbound);
        TopicName::new(topic).is_ok_and(|topic| routes.any(|route| route.local.pattern.matches(&topic)))
    }

    /// Returns whether a local topic is sent to a remote topic, and is also received from it.
    pub(crate) fn is_two_way(&self, local: &TopicName) -> bool {
        let round_trip = || {
            let outbound = self.for_local(local).filter(|route| route.template.is_none())?;
            let remote = outbound.local.map(local, &outbound.remote).ok()?;
            self.for_remote(&remote)?.local_topic(&remote).ok()
        };
        self.has_two_way_topics && round_trip().is_some_and(|topic| topic == *local)
    }

    /// Returns the filters to subscribe to in the cluster.
    pub(crate) fn local_filters(&self) -> Vec<Filter> {
        local_patterns(&self.outbound)
    }

    /// Returns the filters of the local topics that `in` publishes to.
    pub(crate) fn inbound_filters(&self) -> Vec<Filter> {
        local_patterns(&self.inbound)
    }

    /// Returns the filters to subscribe to at the remote broker.
    pub(crate) fn remote_filters(&self) -> &[RemoteFilter] {
        &self.remote_filters
    }

    /// Returns whether another bridge to the same broker receives what this one sends, on topics that this one sends.
    pub(crate) fn loop_through(&self, other: &Self) -> bool {
        let meets = |inbound: &Route, side: fn(&Route) -> &Side| {
            self.outbound.iter().any(|outbound| side(outbound).reaches(side(inbound)))
        };
        other
            .inbound
            .iter()
            .any(|inbound| meets(inbound, |route| &route.remote) && meets(inbound, |route| &route.local))
    }

    /// Checks that the remote broker cannot send the bridge its own messages, without relying on the protocol for that.
    pub(crate) fn check_separation(&self) -> Result<(), Invalid> {
        for (in_index, inbound) in self.inbound.iter().enumerate() {
            let subscribed = &inbound.remote.pattern;
            let mut published = self.outbound.iter().map(|route| &route.remote).enumerate();
            if let Some((index, found)) = published.find(|(_, found)| found.reaches(&inbound.remote)) {
                let problem = format!(
                    "the remote pattern {:?} overlaps {:?} of out[{index}], and without MQTT 5 or the bridge \
                     bit, messages would loop; separate them with prefixes, such as remote = \"from-zwerm/\" in \
                     out and remote = \"to-zwerm/\" in in",
                    subscribed.as_str(),
                    found.pattern.as_str(),
                );
                return Err(Invalid::new(format!("in[{in_index}]"), problem));
            }
        }
        Ok(())
    }
}

fn local_patterns(routes: &[Route]) -> Vec<Filter> {
    let filters = widest(routes.iter().map(|route| (&route.local.pattern, route.qos)));
    filters.into_iter().map(|(filter, _)| Filter(filter)).collect()
}

/// Merges each filter into another that covers it, because a broker may send one copy for each subscription.
fn widest<'a>(filters: impl Iterator<Item = (&'a TopicFilter, QoS)>) -> Vec<(TopicFilter, QoS)> {
    let mut kept: Vec<(TopicFilter, QoS)> = Vec::new();
    for (filter, qos) in filters {
        if let Some((_, highest)) = kept.iter_mut().find(|(outer, _)| outer.covers(filter)) {
            *highest = qos.max(*highest);
        } else {
            let covered = kept.extract_if(.., |(inner, _)| filter.covers(inner));
            let highest = covered.map(|(_, qos)| qos).fold(qos, QoS::max);
            kept.push((filter.clone(), highest));
        }
    }
    kept
}
