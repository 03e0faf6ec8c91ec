//! Sends appends to a slow follower without waiting for the replies to earlier ones.
//!
//! A follower replies after its sync, but applies committed entries without waiting for it. If appends were sequential,
//! each entry and each commit index would reach it one sync late, and so would everything that waits for all nodes to
//! apply an entry. The next append therefore leaves when all earlier ones are answered, or [`OVERLAP_AFTER`] after the
//! last one. A fast follower never has more than one in flight.
//!
//! # Why this is safe
//!
//! Results are reported in the order of their requests. The network may reorder calls, so a conflict can merely mean that a
//! request overtook another. openraft would conclude that the follower has lost entries. Such a conflict ends the stream
//! instead, and openraft starts a new one after the last acknowledged entry.
//!
//! Start at [`pipeline`].

use std::collections::VecDeque;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{Fuse, FuturesOrdered};
use futures::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::errors::RPCError;
use openraft::raft::{AppendError, AppendResult};
use tokio::time::{Instant, sleep_until};

use crate::commit_notify::Append;
use crate::consensus::{Entry, LogId, Types};

/// The minimum time between two appends that overlap. The entries that arrive meanwhile share one request.
const OVERLAP_AFTER: Duration = Duration::from_millis(10);
/// The maximum number of unanswered appends. Further entries wait in the log.
const MAX_IN_FLIGHT: usize = 64;

type Reply = Result<AppendResult<Types>, RPCError<Types>>;

/// Sends `appends` with `send`, and returns their results. Nothing more is sent while `max_bytes` of commands are in
/// flight.
pub(crate) fn pipeline<'a, S: Stream<Item = Append> + Unpin>(
    appends: S,
    max_bytes: usize,
    send: impl Fn(Append) -> BoxFuture<'a, Reply>,
) -> impl Stream<Item = Reply> {
    let pipeline = Pipeline {
        appends: appends.fuse(),
        send,
        max_bytes,
        sent: VecDeque::new(),
        replies: FuturesOrdered::new(),
        overlap_at: Instant::now(),
        is_exhausted: false,
    };
    futures::stream::unfold(Some(pipeline), |pipeline| async {
        let mut pipeline = pipeline?;
        let (outcome, is_complete) = pipeline.next().await?;
        Some((outcome, is_complete.then_some(pipeline)))
    })
}

struct Pipeline<'a, S, F> {
    appends: Fuse<S>,
    send: F,
    max_bytes: usize,
    /// The requests in flight, in the order of `replies`.
    sent: VecDeque<Sent>,
    replies: FuturesOrdered<BoxFuture<'a, Reply>>,
    /// When the next request may leave although others are in flight.
    overlap_at: Instant,
    /// Whether `appends` has ended.
    is_exhausted: bool,
}

/// A request in flight.
struct Sent {
    prev: Option<LogId>,
    /// Its last entry, or `prev` if it has none.
    last: Option<LogId>,
    bytes: usize,
    /// Whether another request was in flight when it left.
    overlaps: bool,
}

impl<'a, S: Stream<Item = Append> + Unpin, F: Fn(Append) -> BoxFuture<'a, Reply>> Pipeline<'a, S, F> {
    /// Returns the next result, and whether the follower accepted the whole request, so that the stream may continue.
    async fn next(&mut self) -> Option<(Reply, bool)> {
        let reply = self.next_reply().await?;
        let Sent { prev, last, overlaps, .. } = self.sent.pop_front()?;
        match reply {
            Ok(Ok(upto)) => Some((reply, upto == last)),
            // Without entries nothing is missing, because the preceding reply has acknowledged `last`.
            Ok(Err(AppendError::Conflict { .. })) if overlaps => {
                (prev == last).then_some((Ok(Ok(last)), true))
            }
            _ => Some((reply, false)),
        }
    }

    /// Sends requests until the oldest one is answered.
    async fn next_reply(&mut self) -> Option<Reply> {
        if self.sent.is_empty() {
            let append = self.appends.next().await?;
            self.start(append);
        }
        loop {
            let bytes: usize = self.sent.iter().map(|sent| sent.bytes).sum();
            let has_room = !self.is_exhausted && self.sent.len() < MAX_IN_FLIGHT && bytes < self.max_bytes;
            let overlapping = async {
                sleep_until(self.overlap_at).await;
                self.appends.next().await
            };
            // Both branches are cancel safe.
            let append = tokio::select! {
                biased;
                reply = self.replies.next() => return reply,
                append = overlapping, if has_room => append,
            };
            match append {
                Some(append) => self.start(append),
                None => self.is_exhausted = true,
            }
        }
    }

    fn start(&mut self, append: Append) {
        let size = |entry: &Entry| {
            if let EntryPayload::Normal(command) = &entry.payload { command.0.len() } else { 0 }
        };
        self.sent.push_back(Sent {
            prev: append.prev_log_id,
            last: append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id),
            bytes: append.entries.iter().map(size).sum(),
            overlaps: !self.sent.is_empty(),
        });
        self.replies.push_back((self.send)(append));
        self.overlap_at = Instant::now() + OVERLAP_AFTER;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use parking_lot::Mutex;

    use super::*;
    use crate::consensus::{LeaderId, Vote};

    /// Runs a script in which `e` is an append with one entry and `n` a commit notification. Each is answered after
    /// 100 ms, with a conflict if its letter is uppercase. Returns what is reported at which millisecond.
    async fn reported(script: &str) -> String {
        let id = |index| LogId::new(LeaderId { term: 1, node_id: 1 }, index);
        let appends = script.chars().scan(0, |last, step| {
            let prev_log_id = Some(id(*last));
            let has_entry = step.eq_ignore_ascii_case(&'e');
            *last += u64::from(has_entry);
            let entries = Vec::from_iter(
                has_entry.then_some(Entry { log_id: id(*last), payload: EntryPayload::Blank }),
            );
            Some(Append { vote: Vote::new_committed(1, 1), prev_log_id, leader_commit: None, entries })
        });
        let steps = Mutex::new(script.chars());
        let send = |append: Append| {
            let conflicts = steps.lock().next().unwrap().is_uppercase();
            let prev = append.prev_log_id.unwrap();
            let last = append.entries.last().map_or(prev, |entry| entry.log_id);
            let reply = if conflicts {
                Err(AppendError::Conflict { log_id: prev, hint: None })
            } else {
                Ok(Some(last))
            };
            tokio::time::sleep(Duration::from_millis(100)).map(|()| Ok(reply)).boxed()
        };
        let began = Instant::now();
        let describe = |outcome: Reply| {
            let result =
                outcome.unwrap().map_or("conflict".to_owned(), |last| last.unwrap().index.to_string());
            format!("{result}@{}", began.elapsed().as_millis())
        };
        let appends = futures::stream::iter(appends);
        pipeline(appends, 1, send).map(describe).collect::<Vec<_>>().await.join(" ")
    }

    #[tokio::test(start_paused = true)]
    async fn results_are_ordered_and_claim_no_more_than_the_follower_has_answered() {
        for (script, expected) in [
            ("eee", "1@100 2@110 3@120"),
            ("enne", "1@100 1@110 1@120 2@130"),
            ("Ee", "conflict@100"),
            ("eEe", "1@100"),
            ("eNe", "1@100 1@110 2@120"),
        ] {
            assert_eq!(reported(script).await, expected, "{script}");
        }
    }
}
