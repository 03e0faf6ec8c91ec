//! The retained replays of one client. They can be cancelled, and a replayed message never follows a newer one that the
//! client has already received live.

use std::collections::HashMap;

use tokio::sync::oneshot;
use zwerm_wire::{TopicFilter, TopicName};

use crate::message::{Message, is_sys};

/// The maximum number of topics tracked during a retained replay. Beyond it, an older retained value may follow a newer
/// live one.
const MAX_REPLAY_TOPICS: usize = 65_536;

/// The retained replays that are in progress for one client.
#[derive(Debug, Default)]
pub(super) struct Replays {
    pub(super) running: usize,
    /// The filters that are being read. Dropping a sender cancels its read.
    pub(super) reads: Vec<(TopicFilter, oneshot::Sender<()>)>,
    /// The newest version delivered live during the replays, by topic. An older one must not follow it.
    live_retained: HashMap<TopicName, u64>,
}

impl Replays {
    /// Records a retained message that arrives live during a replay, so that an older value does not follow it.
    pub(super) fn note_live(&mut self, message: &Message) {
        if !message.retain() && !is_sys(message.topic()) {
            return;
        }
        if let Some(newest) = self.live_retained.get_mut(message.topic()) {
            *newest = message.version().max(*newest);
        } else if self.live_retained.len() < MAX_REPLAY_TOPICS {
            self.live_retained.insert(message.topic().detached(), message.version());
        }
    }

    /// Returns whether this replayed message, or a newer one, was already delivered live. Versions are compared because
    /// a stalled lane can deliver older ones.
    pub(super) fn is_outdated(&self, message: &Message) -> bool {
        self.live_retained.get(message.topic()).is_some_and(|newest| *newest >= message.version())
    }
}
