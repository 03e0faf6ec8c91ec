//! Tracks connections that a client closed without waiting for acknowledgments, and records when their packets must
//! have taken effect.
//!
//! Start at [`EarlyCloses::push`].

use std::collections::VecDeque;
use std::sync::Arc;

use zwerm_oracle::EventKind;

use super::Environment;

/// How long sent packets may need to take effect on all nodes while no fault is active.
const EFFECT_MS: u64 = 800;

/// Connections that were closed without waiting for acknowledgments, oldest first.
#[derive(Debug, Default)]
pub(crate) struct EarlyCloses(VecDeque<(u64, Arc<str>, u32)>);

impl EarlyCloses {
    /// Adds a connection that the client closed after sending all its packets.
    pub(crate) fn push(&mut self, now_ms: u64, client: &Arc<str>, connection: u32) {
        self.0.push_back((now_ms, Arc::clone(client), connection));
    }

    /// Records the connections whose packets must have taken effect by now.
    pub(crate) fn tick(&mut self, now_ms: u64, env: &mut impl Environment) {
        while let Some((closed_ms, client, connection)) =
            self.0.pop_front_if(|(closed_ms, ..)| *closed_ms + EFFECT_MS <= now_ms)
        {
            if env.fault_free_since_ms() <= closed_ms {
                env.recorder().push(now_ms, &client, connection, EventKind::Taken);
            }
        }
    }

    /// Returns whether nothing remains to be recorded.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
