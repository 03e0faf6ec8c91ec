//! Remembers when alarms began and ended. Start at [`AlarmHistory`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use zwerm_api_types::{Alarm, PastAlarm};

/// The number of ended alarms that a node keeps. A new one displaces the oldest.
const MAX_ENDED: usize = 100;

/// The active and the recently ended alarms of one node.
#[derive(Debug, Default)]
pub struct AlarmHistory {
    /// The active alarms at their highest severity, by name and node.
    active: BTreeMap<(String, Option<String>), Alarm>,
    ended: VecDeque<PastAlarm>,
}

impl AlarmHistory {
    /// Gives each alarm that was already active its earlier start, and records the end of all others.
    pub fn update(&mut self, alarms: &mut [Alarm], now_ms: u64) {
        let mut before = std::mem::take(&mut self.active);
        for alarm in alarms {
            let key = (alarm.name.clone(), alarm.node.clone());
            let earlier = before.get(&key);
            alarm.since_ms = earlier.map_or(alarm.since_ms, |earlier| earlier.since_ms);
            let worst = earlier.filter(|earlier| earlier.severity > alarm.severity).unwrap_or(alarm);
            self.active.insert(key, worst.clone());
        }
        before.retain(|key, _| !self.active.contains_key(key));
        for alarm in before.into_values() {
            self.ended.push_front(PastAlarm { alarm, ended_ms: now_ms });
        }
        self.ended.truncate(MAX_ENDED);
    }

    /// Returns the ended alarms, newest first.
    #[must_use]
    pub fn ended(&self) -> Vec<PastAlarm> {
        self.ended.iter().cloned().collect()
    }
}

/// Sorts the ended alarms of several nodes, newest first. Overlapping reports of the same condition become one.
pub(crate) fn merge(mut ended: Vec<PastAlarm>) -> Vec<PastAlarm> {
    let subject = |past: &PastAlarm| (past.alarm.name.clone(), past.alarm.node.clone());
    ended.sort_by_cached_key(|past| (subject(past), past.alarm.since_ms));
    ended.dedup_by(|later, kept| {
        let overlaps = subject(later) == subject(kept) && later.alarm.since_ms <= kept.ended_ms;
        if overlaps {
            kept.ended_ms = kept.ended_ms.max(later.ended_ms);
        }
        overlaps
    });
    ended.sort_by_key(|past| Reverse(past.ended_ms));
    ended
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::kinds::NODE_DOWN;

    /// Returns what a node remembers after an alarm was active in each of these periods.
    fn ended(periods: impl IntoIterator<Item = (u64, u64)>) -> Vec<PastAlarm> {
        let mut history = AlarmHistory::default();
        for (from, to) in periods {
            for now_ms in from..to {
                history.update(&mut [NODE_DOWN.raise(Some("node-3"), now_ms, String::new())], now_ms);
            }
            history.update(&mut [], to);
        }
        history.ended()
    }

    #[test]
    fn an_outage_that_two_nodes_saw_is_listed_once() {
        let merged = merge([ended([(1, 5), (9, 11)]), ended([(2, 6)])].concat());
        let periods: Vec<_> = merged.iter().map(|past| (past.alarm.since_ms, past.ended_ms)).collect();
        assert_eq!(periods, [(9, 11), (1, 6)]);
    }

    #[test]
    fn only_the_newest_alarms_are_kept() {
        let kept = ended((0..500).map(|at| (at, at + 1)));
        assert_eq!((kept.len(), kept[0].ended_ms), (MAX_ENDED, 500));
    }
}
