//! Reads session queues from a replica on another node, by credit-based long polling over one stream per shard.
//!
//! A reader has at most one open request, so pending requests and buffered replies are bounded by the readers and their
//! credit. If the stream breaks, or its replica is suspended or partitioned from the shard, all open requests are resent
//! to the next replica. Start at [`RemoteReader::read`]; `serve.rs` is the server side.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use zwerm_control::NodeContext;
use zwerm_lanes::ack::Notifier;
use zwerm_peers::proto::{DeliverReply, DeliverRequest, QueueEntry};
use zwerm_peers::{CallError, Peers, Renewal};
use zwerm_raft::NodeId;
use zwerm_runtime::{MemoryBudget, Tasks};
use zwerm_state_machine::records::Message;
use zwerm_wire::QoS;

use super::local::Fence;
use super::message::QueuedMessage;
use crate::replicas::Replicas;
use crate::stale_target::{is_available, until_unavailable};

/// The maximum number of requests handed to gRPC and not yet written.
const STREAM_BUFFER: usize = 64;
/// The maximum number of messages per request.
const MAX_CREDIT: usize = 256;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a withdrawal waits for a request to share a write with. Meanwhile, the replica may send one needless reply.
const WITHDRAWAL_DELAY: Duration = Duration::from_millis(200);

/// The remote queue reads of this node, by shard.
#[derive(Debug)]
pub struct RemoteQueues {
    context: NodeContext,
    replicas: Arc<Replicas>,
    peers: Peers,
    tasks: Tasks,
    memory: MemoryBudget,
    by_shard: Mutex<BTreeMap<u32, Arc<Requests>>>,
}

impl RemoteQueues {
    /// Creates the client. `replicas` are the local replicas, which are preferred over remote reads.
    #[must_use]
    pub fn new(
        context: NodeContext,
        replicas: Arc<Replicas>,
        peers: Peers,
        tasks: Tasks,
        memory: MemoryBudget,
    ) -> Self {
        Self { context, replicas, peers, tasks, memory, by_shard: Mutex::default() }
    }

    /// Returns the request table of a shard. The first call spawns the task that maintains its stream.
    fn requests_for(self: &Arc<Self>, shard: u32) -> Arc<Requests> {
        let mut all = self.by_shard.lock();
        if let Some(requests) = all.get(&shard) {
            return Arc::clone(requests);
        }
        let requests = Arc::<Requests>::default();
        all.insert(shard, Arc::clone(&requests));
        let running = Arc::clone(self);
        let table = Arc::clone(&requests);
        self.tasks
            .spawn_essential("remote queue stream", async move { running.run_stream(shard, &table).await });
        requests
    }

    /// Maintains the stream for one shard until the node shuts down.
    async fn run_stream(&self, shard: u32, queues: &Requests) {
        let mut attempt = 0;
        loop {
            queues.rewind();
            while !queues.has_open() {
                queues.more.notified().await;
            }
            if self.replicas.readable(shard).is_some() {
                queues.wake_all();
            } else if let Some(holder) = self.holder(shard, attempt)
                && let Err(error) = self.stream_while_available(holder, queues).await
            {
                tracing::debug!(shard, holder = format_args!("{holder:016x}"), %error, "queue read stream failed");
            }
            attempt += 1;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Picks a remote replica that is up, round-robin, starting with the preferred leader. A suspended one is picked only if
    /// there is no other.
    fn holder(&self, shard: u32, attempt: usize) -> Option<NodeId> {
        let control = self.context.control.state();
        let is_up = |node: &NodeId| control.node(*node).is_some_and(|node| node.up);
        let mut holders = control.placement_of(shard)?.voters.clone();
        holders.retain(|node| *node != self.context.own.id && is_up(node));
        let is_available = |node: &NodeId| is_available(&self.context.control, *node);
        if holders.iter().any(is_available) {
            holders.retain(is_available);
        }
        holders.get(attempt.checked_rem(holders.len())?).copied()
    }

    /// Runs one stream until it breaks, or its node is suspended or down.
    async fn stream_while_available(&self, holder: NodeId, queues: &Requests) -> Result<(), CallError> {
        // A request stays open until its reply is handled, so the stream can be dropped at any wait.
        tokio::select! {
            biased;
            ended = self.stream(holder, queues) => ended,
            () = until_unavailable(&self.context.control, holder) => Ok(()),
        }
    }

    /// Runs one stream until it breaks.
    async fn stream(&self, holder: NodeId, queues: &Requests) -> Result<(), CallError> {
        let (requests, receiver) = mpsc::channel(STREAM_BUFFER);
        let mut replies = self.peers.deliver(holder, ReceiverStream::new(receiver)).await?;
        let mut renewal = Renewal::default();
        // Each branch is cancel safe: a permit is returned, a reply stays in the stream, and a notification is stored.
        loop {
            let (has_more, withdrawals_due) = queues.pending();
            tokio::select! {
                permit = requests.reserve(), if has_more => match permit {
                    Ok(permit) => if let Some(request) = queues.next() {
                        permit.send(request);
                    },
                    Err(_) => return Ok(()),
                },
                reply = replies.next() => match reply {
                    Some(reply) => {
                        let reply = reply?;
                        let bytes = reply.entries.iter().map(|entry| entry.message.len()).sum();
                        queues.handle_reply(reply)?;
                        self.memory.admit_stored().await;
                        renewal.record(bytes);
                    }
                    None => return Ok(()),
                },
                () = renewal.due() => return Ok(()),
                () = queues.more.notified(), if !has_more => {}
                () = sleep_until(withdrawals_due.unwrap_or_else(Instant::now)),
                    if !has_more && withdrawals_due.is_some() => {}
            }
        }
    }
}

/// The open requests for the queues of one shard.
#[derive(Debug, Default)]
struct Requests {
    table: Mutex<Table>,
    /// Notified when there is something to send.
    more: Notify,
}

#[derive(Debug, Default)]
struct Table {
    last_id: u64,
    open: BTreeMap<u64, Request>,
    /// Open requests that have not been sent on the current stream.
    unsent: BTreeSet<u64>,
    /// Requests that were sent on the current stream and are no longer wanted.
    withdrawn: Vec<u64>,
    /// When they must be sent at the latest. It is meaningless while there are none.
    withdrawals_due: Option<Instant>,
}

#[derive(Debug)]
struct Request {
    wire: DeliverRequest,
    inbox: Arc<Mutex<Inbox>>,
    notifier: Notifier,
}

/// The messages that a reader has received and not read yet.
#[derive(Debug, Default)]
struct Inbox {
    messages: VecDeque<QueuedMessage>,
    /// The position that `messages`, or the reply to the open request, follow.
    after: u64,
    open: Option<u64>,
    lost: bool,
}

impl Requests {
    /// Registers a request and returns its ID.
    fn send_request(&self, request: Request) -> u64 {
        let mut table = self.table.lock();
        table.last_id += 1;
        let id = table.last_id;
        let wire = DeliverRequest { id, ..request.wire };
        table.open.insert(id, Request { wire, ..request });
        table.unsent.insert(id);
        drop(table);
        self.more.notify_one();
        id
    }

    fn withdraw(&self, id: u64) {
        let mut table = self.table.lock();
        if table.open.remove(&id).is_some() && !table.unsent.remove(&id) {
            table.withdrawn.push(id);
            if table.withdrawn.len() == 1 {
                table.withdrawals_due = Some(Instant::now() + WITHDRAWAL_DELAY);
                drop(table);
                self.more.notify_one();
            }
        }
    }

    /// Returns the next request to send. Withdrawals go first, because they free capacity on the server.
    fn next(&self) -> Option<DeliverRequest> {
        let mut table = self.table.lock();
        if let Some(id) = table.withdrawn.pop() {
            return Some(DeliverRequest { id, ..DeliverRequest::default() });
        }
        let id = table.unsent.pop_first()?;
        table.open.get(&id).map(|request| request.wire.clone())
    }

    /// Returns whether there is something to send now, and when the waiting withdrawals are due.
    fn pending(&self) -> (bool, Option<Instant>) {
        let table = self.table.lock();
        let due = table.withdrawals_due.filter(|_| !table.withdrawn.is_empty());
        (!table.unsent.is_empty() || due.is_some_and(|due| due <= Instant::now()), due)
    }

    fn has_open(&self) -> bool {
        !self.table.lock().open.is_empty()
    }

    /// Wakes all readers so that they reselect their source.
    fn wake_all(&self) {
        // Notify outside the lock, because a reader may run immediately.
        let notifiers: Vec<Notifier> =
            self.table.lock().open.values().map(|request| request.notifier.clone()).collect();
        notifiers.iter().for_each(Notifier::notify);
    }

    /// Marks all open requests as unsent, for a new stream.
    fn rewind(&self) {
        let mut table = self.table.lock();
        table.withdrawn.clear();
        table.unsent = table.open.keys().copied().collect();
    }

    /// Hands a reply to its reader.
    fn handle_reply(&self, reply: DeliverReply) -> Result<(), CallError> {
        let Some(Request { inbox, notifier, .. }) = self.table.lock().open.remove(&reply.id) else {
            return Ok(()); // withdrawn meanwhile
        };
        let entries: Result<Vec<_>, _> = reply.entries.into_iter().map(decode_entry).collect();
        {
            let mut inbox = inbox.lock();
            if inbox.open != Some(reply.id) {
                return Ok(()); // withdrawn just now
            }
            inbox.open = None;
            inbox.lost |= reply.lost;
            if let Ok(entries) = &entries {
                inbox.messages.extend(entries.iter().cloned());
            }
        }
        notifier.notify();
        entries.map(drop)
    }
}

fn decode_entry(entry: QueueEntry) -> Result<QueuedMessage, CallError> {
    let malformed = |what: &str| CallError::Failed(format!("malformed queue entry: {what}"));
    let message = Message::decode(entry.message).map_err(|error| malformed(&error.to_string()))?;
    let qos = match entry.qos {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        2 => QoS::ExactlyOnce,
        _ => return Err(malformed("invalid QoS")),
    };
    Ok(QueuedMessage {
        position: entry.position,
        message: Arc::new(message),
        qos,
        retain: entry.retain,
        identifiers: entry.identifiers.into(),
        group: entry.group,
    })
}

/// Reads one queue from another node.
pub(super) struct RemoteReader {
    shard: u32,
    queues: Arc<Requests>,
    client_id: Arc<str>,
    fence: Fence,
    inbox: Arc<Mutex<Inbox>>,
    notifier: Notifier,
}

impl RemoteReader {
    pub(super) fn new(
        remote: &Arc<RemoteQueues>,
        shard: u32,
        client_id: &Arc<str>,
        fence: Fence,
        notifier: Notifier,
    ) -> Self {
        let queues = remote.requests_for(shard);
        Self { shard, queues, client_id: Arc::clone(client_id), fence, inbox: Arc::default(), notifier }
    }

    /// Behaves like [`LocalReader::read`](super::local::LocalReader::read).
    pub(super) fn read(&mut self, after: u64, max: usize, into: &mut Vec<QueuedMessage>) -> bool {
        if max == 0 {
            return true;
        }
        let mut arrived = self.inbox.lock();
        if after < arrived.after {
            // The reader has rewound, so buffered and requested messages follow the wrong position.
            arrived.messages.clear();
            arrived.after = after;
            if let Some(id) = arrived.open.take() {
                self.queues.withdraw(id);
            }
        }
        while arrived.messages.front().is_some_and(|first| first.position <= after) {
            arrived.messages.pop_front();
        }
        let count = arrived.messages.len().min(max);
        into.extend(arrived.messages.drain(..count));
        let last = into.last().filter(|_| count > 0).map_or(after, |last| last.position);
        arrived.after = arrived.after.max(last);
        let is_done = arrived.lost && arrived.messages.is_empty();
        if count < max && arrived.open.is_none() && !is_done {
            arrived.open = Some(self.send_request(arrived.after, max - count));
        }
        !is_done
    }

    pub(super) fn known_end(&self) -> u64 {
        let arrived = self.inbox.lock();
        arrived.messages.back().map_or(arrived.after, |last| last.position)
    }

    fn send_request(&self, after: u64, max: usize) -> u64 {
        let (epoch, session) = match self.fence {
            Fence::Owner(epoch) => (epoch, 0),
            Fence::Stream(session) => (0, session),
        };
        let wire = DeliverRequest {
            shard: self.shard,
            client_id: self.client_id.to_string(),
            epoch,
            session,
            after,
            max: u32::try_from(max.min(MAX_CREDIT)).unwrap_or_default(),
            ..DeliverRequest::default()
        };
        let inbox = Arc::clone(&self.inbox);
        let notifier = self.notifier.clone();
        self.queues.send_request(Request { wire, inbox, notifier })
    }
}

impl Drop for RemoteReader {
    fn drop(&mut self) {
        let open = self.inbox.lock().open.take();
        if let Some(id) = open {
            self.queues.withdraw(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(queues: &Arc<Requests>, notifier: &Notifier) -> RemoteReader {
        let client_id = Arc::from("c");
        let notifier = notifier.clone();
        RemoteReader {
            shard: 2,
            queues: Arc::clone(queues),
            client_id,
            fence: Fence::Owner(9),
            inbox: Arc::default(),
            notifier,
        }
    }

    fn reply(id: u64, positions: std::ops::RangeInclusive<u64>) -> DeliverReply {
        let message = Message { topic: "t".to_owned(), ..Message::default() }.encode_to_vec();
        let entry = |position| QueueEntry {
            position,
            message: message.clone().into(),
            qos: 1,
            ..QueueEntry::default()
        };
        DeliverReply { id, entries: positions.map(entry).collect(), lost: false }
    }

    fn read(reader: &mut RemoteReader, after: u64, max: usize) -> Vec<u64> {
        let mut taken = Vec::new();
        assert!(reader.read(after, max, &mut taken));
        taken.iter().map(|message| message.position).collect()
    }

    #[test]
    fn reader_sends_one_request_for_its_whole_credit() {
        let queues = Arc::<Requests>::default();
        let notifier = Notifier::new();
        let mut reader = reader(&queues, &notifier);
        assert!(read(&mut reader, 7, 5).is_empty());
        assert!(read(&mut reader, 7, 5).is_empty());
        let request = queues.next().unwrap();
        assert_eq!((request.shard, request.epoch, request.after, request.max), (2, 9, 7, 5));
        assert_eq!(queues.next(), None);
        queues.handle_reply(reply(request.id, 8..=10)).unwrap();
        assert_eq!(read(&mut reader, 7, 2), [8, 9]);
        assert_eq!(queues.next(), None, "messages are still buffered");
        assert_eq!(read(&mut reader, 9, 5), [10]);
        let request = queues.next().unwrap();
        assert_eq!((request.after, request.max), (10, 4));
    }

    #[test]
    fn rewinding_discards_earlier_requests() {
        let queues = Arc::<Requests>::default();
        let notifier = Notifier::new();
        let mut reader = reader(&queues, &notifier);
        read(&mut reader, 7, 5);
        let first = queues.next().unwrap();
        assert!(read(&mut reader, 3, 5).is_empty());
        assert_eq!(queues.next(), Some(DeliverRequest { id: first.id, ..DeliverRequest::default() }));
        let second = queues.next().unwrap();
        assert_eq!(second.after, 3);
        queues.handle_reply(reply(first.id, 8..=9)).unwrap();
        assert!(read(&mut reader, 3, 5).is_empty());
        queues.handle_reply(reply(second.id, 4..=4)).unwrap();
        assert_eq!(read(&mut reader, 3, 5), [4]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_withdrawal_waits_for_the_next_request_or_its_deadline() {
        let queues = Arc::<Requests>::default();
        let notifier = Notifier::new();
        let mut first = reader(&queues, &notifier);
        let mut second = reader(&queues, &notifier);
        let send = || std::iter::from_fn(|| queues.pending().0.then(|| queues.next().unwrap().max));
        read(&mut first, 0, 5);
        assert!(send().eq([5]));
        drop(first);
        assert_eq!(send().count(), 0);
        read(&mut second, 0, 7);
        assert!(send().eq([0, 7]));
        drop(second);
        sleep_until(queues.pending().1.unwrap()).await;
        assert!(send().eq([0]));
        assert_eq!(queues.pending(), (false, None));
    }

    #[test]
    fn new_stream_resends_only_open_requests() {
        let queues = Arc::<Requests>::default();
        let notifier = Notifier::new();
        let mut stays = reader(&queues, &notifier);
        let mut goes = reader(&queues, &notifier);
        read(&mut stays, 1, 5);
        read(&mut goes, 2, 5);
        let still_pending = queues.next().unwrap();
        queues.next().unwrap();
        drop(goes);
        queues.rewind();
        assert_eq!(queues.next(), Some(still_pending));
        assert_eq!(queues.next(), None, "a dropped request is neither resent nor withdrawn");
        drop(stays);
        assert!(!queues.has_open());
    }

    #[test]
    fn superseded_reader_drains_its_buffer_and_then_ends() {
        let queues = Arc::<Requests>::default();
        let notifier = Notifier::new();
        let mut reader = reader(&queues, &notifier);
        read(&mut reader, 0, 5);
        let request = queues.next().unwrap();
        queues.handle_reply(DeliverReply { lost: true, ..reply(request.id, 1..=1) }).unwrap();
        let mut taken = Vec::new();
        assert!(!reader.read(0, 5, &mut taken));
        assert_eq!(taken.len(), 1);
        assert_eq!(queues.next(), None);
    }

    #[test]
    fn malformed_entry_fails_the_stream_but_not_the_reader() {
        let queues = Arc::<Requests>::default();
        let notifier = Notifier::new();
        let mut reader = reader(&queues, &notifier);
        read(&mut reader, 0, 5);
        let request = queues.next().unwrap();
        let mut malformed = reply(request.id, 1..=1);
        malformed.entries[0].qos = 3;
        assert!(queues.handle_reply(malformed).is_err());
        assert!(read(&mut reader, 0, 5).is_empty());
        assert_eq!(queues.next().unwrap().after, 0);
    }
}
