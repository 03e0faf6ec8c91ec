//! Delays a node's next election, so that the current one can finish on slow disks.
//!
//! An election takes four syncs in a row: the candidate's vote, the voter's, and then the result on both. openraft's
//! election timeout ignores that, so a candidate would abandon its own election, and a voter would depose the candidate
//! that it has just chosen. A node therefore withholds its pre-vote requests
//!
//! * after each change of its vote, for [`SYNCS_PER_DELAY`] times its recent sync time. The delay doubles with each term
//!   that has no leader, up to [`MAX_DELAY`]. On fast disks it is over long before the election timeout.
//! * from a peer that has yet to answer its request for a vote, because that peer's disk may be the slow one.
//! * while its disk hangs. The group would block until its vote is saved, and could not confirm a leader that returns.
//!
//! openraft repeats a pre-vote that found no quorum after a random timeout, which provides the jitter. An election for a
//! leadership transfer, or of a sole voter, has no pre-vote and is never delayed.
//!
//! This is safe because elections only start later, as they do when the network loses a pre-vote. Start at
//! [`ElectionDelay::allows_pre_vote`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::NodeId;
use crate::consensus::Vote;
use crate::log::writer::Writer;

/// A node waits for up to two writes of its peers, each of which may first wait for a sync that is already running.
const SYNCS_PER_DELAY: u32 = 4;
const MAX_DELAY: Duration = Duration::from_secs(10);

/// Decides when this node may stand for election in one group.
#[derive(Debug)]
pub(crate) struct ElectionDelay {
    writer: Arc<Writer>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// When the delay ends.
    until: Option<Instant>,
    /// The term of the last saved vote, unless it had a leader.
    undecided_term: Option<u64>,
    /// The number of consecutive terms before that one in which this node saw no leader.
    failures: u32,
    /// The number of unanswered vote requests to each peer that has any.
    awaited: BTreeMap<NodeId, usize>,
}

impl State {
    /// Returns the delay that follows the saving of `vote`.
    fn delay_after(&mut self, vote: Vote, sync_time: Duration) -> Duration {
        let term = (!vote.committed).then_some(vote.leader_id.term);
        match (self.undecided_term, term) {
            (Some(before), Some(now)) => self.failures = self.failures.saturating_add((now > before).into()),
            _ => self.failures = 0,
        }
        self.undecided_term = term;
        let syncs = SYNCS_PER_DELAY.saturating_mul(2_u32.saturating_pow(self.failures));
        sync_time.saturating_mul(syncs).min(MAX_DELAY)
    }
}

impl ElectionDelay {
    pub(crate) fn new(writer: Arc<Writer>) -> Self {
        Self { writer, state: Mutex::default() }
    }

    /// Starts the delay. It must be called before the group resumes, whose election timeout may have passed meanwhile.
    pub(crate) fn vote_saved(&self, vote: Vote) {
        let sync_time = self.writer.sync_time();
        let mut state = self.state.lock();
        state.until = Some(Instant::now() + state.delay_after(vote, sync_time));
    }

    /// Records that a vote request to `peer` is unanswered until the result is dropped.
    pub(crate) fn await_vote(&self, peer: NodeId) -> AwaitedVote<'_> {
        *self.state.lock().awaited.entry(peer).or_default() += 1;
        AwaitedVote { delay: self, peer }
    }

    /// Returns whether this node may ask `peer` for a pre-vote now.
    pub(crate) fn allows_pre_vote(&self, peer: NodeId) -> bool {
        let is_hung = self.writer.is_hung();
        let state = self.state.lock();
        !is_hung && !state.awaited.contains_key(&peer) && state.until.is_none_or(|at| at <= Instant::now())
    }
}

/// A vote request that has not been answered.
pub(crate) struct AwaitedVote<'a> {
    delay: &'a ElectionDelay,
    peer: NodeId,
}

impl Drop for AwaitedVote<'_> {
    fn drop(&mut self) {
        self.delay.state.lock().awaited.retain(|peer, requests| {
            *requests -= usize::from(*peer == self.peer);
            *requests > 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_with_each_term_until_there_is_a_leader() {
        let mut state = State::default();
        let votes = [(1, 1), (1, 2), (2, 1), (3, 1), (4, 1)].map(|(term, node)| Vote::new(term, node));
        let votes = votes.into_iter().chain([Vote::new_committed(4, 1), Vote::new(5, 2)]);
        let delays = votes.map(|vote| state.delay_after(vote, Duration::from_millis(500)).as_secs());
        assert_eq!(delays.collect::<Vec<_>>(), [2, 2, 4, 8, 10, 2, 2]);
    }
}
