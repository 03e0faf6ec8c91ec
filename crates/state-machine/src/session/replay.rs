//! Tracks the retained messages that a session gets live during a replay, so that the replay does not queue older
//! values after them. Start at [`Replay`].

use std::sync::Arc;

use imbl::OrdMap;

use crate::limits::{MAX_REPLAY_BYTES, MAX_REPLAY_TOPICS};
use crate::records::Message;

/// The replays in progress. Beyond the tracking limits, an older retained value may follow a newer live one.
/// It takes one word in a session without a replay.
#[derive(Debug, Clone, Default)]
pub(crate) struct Replay(Option<Arc<Tracked>>);

#[derive(Debug, Clone, Default)]
struct Tracked {
    running: u32,
    /// The newest version by topic.
    live: OrdMap<Arc<str>, u64>,
    bytes: usize,
}

impl Replay {
    pub(crate) fn is_running(&self) -> bool {
        self.running() > 0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn begin(&mut self) {
        let tracked = Arc::make_mut(self.0.get_or_insert_default());
        tracked.running = tracked.running.saturating_add(1);
    }

    /// Ends a replay. The last one clears the tracked topics.
    pub(crate) fn end(&mut self) {
        match &mut self.0 {
            Some(tracked) if tracked.running > 1 => Arc::make_mut(tracked).running -= 1,
            _ => self.0 = None,
        }
    }

    /// Records a live message with the RETAIN flag.
    pub(crate) fn record_live(&mut self, topic: &Arc<str>, version: u64) {
        let Some(tracked) = self.0.as_mut().filter(|tracked| tracked.running > 0) else { return };
        let Tracked { live, bytes, .. } = Arc::make_mut(tracked);
        if let Some(newest) = live.get_mut(topic) {
            *newest = version.max(*newest);
        } else if live.len() < MAX_REPLAY_TOPICS && *bytes < MAX_REPLAY_BYTES {
            live.insert(Arc::clone(topic), version);
            *bytes += topic.len();
        }
    }

    /// Returns whether a live message on the same topic is at least as new, so that this one must be skipped.
    pub(crate) fn is_superseded(&self, retained: &Message) -> bool {
        let newest = self.0.as_ref().and_then(|tracked| tracked.live.get(retained.topic.as_str()));
        newest.is_some_and(|newest| *newest >= retained.version)
    }

    pub(super) fn running(&self) -> u32 {
        self.0.as_ref().map_or(0, |tracked| tracked.running)
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = &Arc<str>> {
        self.0.iter().flat_map(|tracked| tracked.live.keys())
    }

    /// Returns the versions in topic order, or an empty list if all are 0.
    pub(super) fn versions(&self) -> Vec<u64> {
        let versions = || self.0.iter().flat_map(|tracked| tracked.live.values().copied());
        if versions().any(|version| version > 0) { versions().collect() } else { Vec::new() }
    }

    pub(super) fn restore(running: u32, topics: Vec<String>, versions: &[u64]) -> Self {
        if running == 0 && topics.is_empty() {
            return Self::default();
        }
        let bytes = topics.iter().map(String::len).sum();
        let versions = versions.iter().copied().chain(std::iter::repeat(0));
        let live = topics.into_iter().map(Arc::from).zip(versions).collect();
        Self(Some(Arc::new(Tracked { running, live, bytes })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn retained(topic: &str, version: u64) -> Message {
        Message { topic: topic.into(), version, ..Message::default() }
    }

    #[test]
    fn retained_message_is_superseded_by_a_live_one_that_is_not_older() {
        let mut replay = Replay::default();
        replay.record_live(&"a".into(), 5);
        assert!(!replay.is_superseded(&retained("a", 1)), "nothing is recorded while no replay is running");
        replay.begin();
        for (topic, version) in [("a", 5), ("a", 3), ("b", 0)] {
            replay.record_live(&topic.into(), version);
        }
        let topics = replay.topics().map(ToString::to_string).collect();
        let versions = replay.versions();
        assert_eq!(versions, [5, 0]);
        for replay in [&replay, &Replay::restore(1, topics, &versions)] {
            let outrun = [("a", 0), ("a", 5), ("a", 6), ("b", 0), ("b", 1), ("c", 0)]
                .map(|(topic, version)| replay.is_superseded(&retained(topic, version)));
            assert_eq!(outrun, [true, true, false, true, false, false]);
        }
    }

    #[test]
    fn versions_are_omitted_if_all_are_zero() {
        let mut replay = Replay::default();
        replay.begin();
        replay.record_live(&"a".into(), 0);
        assert_eq!(replay.versions(), [0_u64; 0]);
        assert!(Replay::restore(1, vec!["a".into()], &[]).is_superseded(&retained("a", 0)));
    }
}
