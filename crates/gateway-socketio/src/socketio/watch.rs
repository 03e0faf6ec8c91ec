//! Tracks which sockets of this node have carried out one command of a back end. Start at [`Watch`].

use std::collections::BTreeSet;
use std::sync::Arc;

use bytestring::ByteString;
use tokio::sync::Notify;
use zwerm_cluster::CommandProgress;

/// The maximum number of IDs in each list of one report.
const MAX_REPORTED: usize = 1_000;

/// The progress of one command. It holds each socket of this node at most three times.
#[derive(Debug)]
pub(super) struct Watch {
    /// The sockets that the command is for, and that have not carried it out yet.
    waiting: BTreeSet<ByteString>,
    unreported: CommandProgress,
    changed: Arc<Notify>,
}

impl Watch {
    /// `changed` is notified when there is something new to report.
    pub(super) fn new(expected: BTreeSet<ByteString>, changed: Arc<Notify>) -> Self {
        let ids = expected.iter().map(ToString::to_string).collect();
        Self {
            waiting: expected,
            unreported: CommandProgress { expected: ids, ..CommandProgress::default() },
            changed,
        }
    }

    /// Returns the sockets that are still awaited.
    pub(super) fn waiting(&self) -> &BTreeSet<ByteString> {
        &self.waiting
    }

    /// Reports success, also for a socket that was expected on another node and has moved here.
    pub(super) fn applied(&mut self, socket: &ByteString) {
        self.waiting.remove(socket);
        self.unreported.applied.push(socket.to_string());
        self.changed.notify_one();
    }

    /// Stops waiting for a socket.
    pub(super) fn missing(&mut self, socket: &ByteString) {
        if self.waiting.remove(socket) {
            self.unreported.missing.push(socket.to_string());
            self.changed.notify_one();
        }
    }

    /// Takes the next report. The first ones list the expected sockets, even if there are none.
    pub(super) fn report(&mut self) -> Option<CommandProgress> {
        let take = |ids: &mut Vec<String>| ids.split_off(ids.len().saturating_sub(MAX_REPORTED));
        let CommandProgress { expected, ready, applied, missing } = &mut self.unreported;
        if !*ready {
            let some = take(expected);
            *ready = expected.is_empty();
            return Some(CommandProgress { expected: some, ready: *ready, ..CommandProgress::default() });
        }
        let applied = take(applied);
        let missing = take(missing);
        let has_news = !applied.is_empty() || !missing.is_empty();
        has_news.then_some(CommandProgress { expected: Vec::new(), ready: true, applied, missing })
    }
}
