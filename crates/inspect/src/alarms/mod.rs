//! Alarms: the conditions that need the attention of an operator.
//!
//! Each node computes its own with [`evaluate`], a pure function, and dates them with [`AlarmStarts`]. [`KINDS`] lists
//! all alarms.

mod availability;
mod connectors;
pub(crate) mod kinds;
mod node;
mod stability;

use std::collections::BTreeMap;

use zwerm_api_types::Alarm;

pub use self::availability::Availability;
pub use self::connectors::FailingConnectors;
pub use self::kinds::{KINDS, Kind};
pub use self::node::{CertificateExpiry, FullQueue, NEAR_LIMIT_PERCENT, NodeCondition, Observed, evaluate};
pub use self::stability::PastPause;

/// Remembers when each active alarm began, by its name and node.
#[derive(Debug, Default)]
pub struct AlarmStarts(BTreeMap<(String, Option<String>), u64>);

impl AlarmStarts {
    /// Gives each alarm that was already active its earlier start, and forgets the alarms that have ended.
    pub fn backdate(&mut self, alarms: &mut [Alarm]) {
        let before = std::mem::take(&mut self.0);
        for alarm in alarms {
            let key = (alarm.name.clone(), alarm.node.clone());
            alarm.since_ms = before.get(&key).copied().unwrap_or(alarm.since_ms);
            self.0.insert(key, alarm.since_ms);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
