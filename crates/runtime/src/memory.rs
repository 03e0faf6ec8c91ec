//! The memory budget of a node, which components consult before they allocate for a client.
//!
//! It compares the allocated bytes with [`Watermarks`], at which one source of messages after another has to wait. Publishers wait
//! first, so that consumers can still free memory. Nothing is reserved or returned: a buffer counts for as long as it exists,
//! whoever holds it. `docs/internals/memory.md` explains the design. Start at [`MemoryBudget::is_low`].

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicIsize, AtomicUsize};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep};

/// How often the first waiter checks for room.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time after which the first waiter goes on without room, because those who hold the memory may be waiting for it.
const MAX_WAIT: Duration = Duration::from_secs(1);
/// The same for a read above the critical watermark. Slow downloads would otherwise begin faster than they end.
const MAX_CRITICAL_WAIT: Duration = Duration::from_secs(10);

/// A part of the memory limit that bounds a cache or a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryShare {
    /// The database's page cache.
    PageCache,
    /// The recent messages of all shards.
    MessageCaches,
    /// The cached entries of all Raft logs.
    LogCaches,
    /// The index of all Raft logs.
    LogIndex,
    /// The log that one group reads at a restart.
    LogReplay,
    /// The records of superseded retained messages in all shards.
    Superseded,
    /// The history of client events.
    History,
    /// The subscriptions that clean sessions can always make.
    Subscriptions,
    /// One packet.
    Packet,
    /// The forwarding queue to one node.
    Lane,
    /// The messages that wait for all shards, and separately the large ones until they are committed.
    Proposals,
    /// The payloads that are being sent to several shards.
    Payloads,
    /// The messages that all outboxes are publishing.
    Outboxes,
    /// One Raft request.
    RaftRequest,
    /// The unsent bytes of one socket in the kernel.
    SendBuffer,
}

impl MemoryShare {
    /// Returns the size of this share in bytes.
    #[must_use]
    pub fn of(self, limit: usize) -> usize {
        let divisor = match self {
            Self::LogReplay | Self::Payloads | Self::Outboxes => 16,
            Self::PageCache | Self::MessageCaches | Self::Lane => 32,
            Self::LogCaches | Self::LogIndex | Self::Superseded | Self::Packet => 64,
            Self::History | Self::Subscriptions => 128,
            Self::Proposals => 256,
            Self::RaftRequest => 1_024,
            Self::SendBuffer => 4_096,
        };
        limit / divisor
    }
}

/// The allocated bytes at which a node restricts messages in transit, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermarks {
    /// Each connection buffers only about [`MemoryBudget::MIN_BUFFER`] bytes.
    pub low: usize,
    /// Larger packets from clients wait.
    pub packets: usize,
    /// Reads of stored messages wait.
    pub high: usize,
    /// Messages from other nodes wait, and new clients are rejected.
    pub critical: usize,
    /// A large packet waits unless all of its [copies](MemoryBudget::PACKET_COPIES) fit below this.
    pub copies: usize,
}

/// A handle to the budget. The default is unlimited.
#[derive(Debug, Clone)]
pub struct MemoryBudget(Arc<State>);

#[derive(Debug)]
struct State {
    /// The limit at startup, from which the shares are derived.
    limit: usize,
    allocated: &'static AtomicIsize,
    low: AtomicUsize,
    packets: AtomicUsize,
    high: AtomicUsize,
    critical: AtomicUsize,
    copies: AtomicUsize,
    connection_bytes: AtomicUsize,
    max_connection_bytes: AtomicUsize,
    growth: AtomicUsize,
    evictions: AtomicUsize,
    loads: Semaphore,
    first_load: Semaphore,
    first_batch: Semaphore,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        static NOTHING: AtomicIsize = AtomicIsize::new(0);
        Self::new(usize::MAX, Semaphore::MAX_PERMITS, &NOTHING)
    }
}

impl MemoryBudget {
    /// The bytes that each buffer of a connection may always hold. Packets up to this size never wait for memory.
    pub const MIN_BUFFER: usize = 2 << 10;
    /// How many copies of a packet exist at once while it is forwarded and replicated.
    pub const PACKET_COPIES: usize = 10;

    /// Creates a budget of `limit` bytes that allows `loads` concurrent reads from the disk. It restricts nothing else
    /// until its watermarks and allowances are set.
    #[must_use]
    pub fn new(limit: usize, loads: usize, allocated: &'static AtomicIsize) -> Self {
        let unlimited = || AtomicUsize::new(usize::MAX);
        Self(Arc::new(State {
            limit,
            allocated,
            low: unlimited(),
            packets: unlimited(),
            high: unlimited(),
            critical: unlimited(),
            copies: unlimited(),
            connection_bytes: AtomicUsize::new(0),
            max_connection_bytes: unlimited(),
            growth: unlimited(),
            evictions: AtomicUsize::new(0),
            loads: Semaphore::new(loads),
            first_load: Semaphore::new(1),
            first_batch: Semaphore::new(1),
        }))
    }

    /// Returns the size of a share in bytes.
    #[must_use]
    pub fn share(&self, share: MemoryShare) -> usize {
        share.of(self.0.limit)
    }

    /// Returns how many user properties or filters fit into the share of a packet.
    #[must_use]
    pub fn max_packet_items(&self) -> u32 {
        const ITEM_BYTES: usize = 256;
        u32::try_from(self.share(MemoryShare::Packet) / ITEM_BYTES).unwrap_or(u32::MAX)
    }

    /// Replaces the watermarks.
    pub fn set_watermarks(&self, Watermarks { low, packets, high, critical, copies }: Watermarks) {
        debug_assert!(
            [low, packets, high, critical, copies].is_sorted(),
            "publishers wait before consumers do"
        );
        self.0.low.store(low, Relaxed);
        self.0.packets.store(packets, Relaxed);
        self.0.high.store(high, Relaxed);
        self.0.critical.store(critical, Relaxed);
        self.0.copies.store(copies, Relaxed);
    }

    /// Returns the bytes that the process has allocated.
    #[inline(always)]
    #[must_use]
    pub fn allocated(&self) -> usize {
        self.0.allocated.load(Relaxed).max(0).cast_unsigned()
    }

    /// Returns whether [`Watermarks::low`] is reached.
    #[inline(always)]
    #[must_use]
    pub fn is_low(&self) -> bool {
        self.allocated() >= self.0.low.load(Relaxed)
    }

    /// Returns whether [`Watermarks::high`] is reached.
    #[must_use]
    pub fn is_scarce(&self) -> bool {
        self.allocated() >= self.0.high.load(Relaxed)
    }

    /// Returns whether [`Watermarks::critical`] is reached.
    #[inline]
    #[must_use]
    pub fn is_critical(&self) -> bool {
        self.allocated() >= self.0.critical.load(Relaxed)
    }

    /// Returns whether the buffer for a whole packet may be allocated. Its copies must fit too, because replication does not
    /// wait. While memory is low, it must also leave as much room as it takes, so that smaller ones still pass.
    #[must_use]
    pub fn admits_packet(&self, bytes: usize) -> bool {
        let room = |watermark: &AtomicUsize| watermark.load(Relaxed).saturating_sub(self.allocated());
        // A larger packet was allowed explicitly, and must not wait forever.
        let copies_fit =
            Self::PACKET_COPIES * bytes.min(self.share(MemoryShare::Packet)) <= room(&self.0.copies);
        bytes <= Self::MIN_BUFFER || (copies_fit && (!self.is_low() || bytes <= room(&self.0.packets) / 2))
    }

    /// Waits until stored messages may be read. Keep the permit until they are in memory. Cancel safe.
    pub async fn admit_load(&self) -> Option<SemaphorePermit<'_>> {
        // The semaphores are never closed.
        let permit = self.0.loads.acquire().await.ok();
        self.admit_stored().await;
        permit
    }

    /// Waits until there is room for stored messages, from the disk or from another node. Cancel safe.
    pub async fn admit_stored(&self) {
        if self.is_scarce() {
            let max_wait = || if self.is_critical() { MAX_CRITICAL_WAIT } else { MAX_WAIT };
            Box::pin(self.wait_while(Self::is_scarce, &self.0.first_load, max_wait)).await;
        }
    }

    /// Waits until a batch of messages from or for another node may be passed on. Cancel safe.
    pub async fn admit_forwarded(&self) {
        if self.is_critical() {
            Box::pin(self.wait_while(Self::is_critical, &self.0.first_batch, || MAX_WAIT)).await;
        }
    }

    async fn wait_while(
        &self,
        is_reached: fn(&Self) -> bool,
        first: &Semaphore,
        max_wait: impl Fn() -> Duration,
    ) {
        let _turn = first.acquire().await;
        let since = Instant::now();
        while is_reached(self) && since.elapsed() < max_wait() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sets the bytes that [`try_grow`](Self::try_grow) grants from now on.
    pub fn allow_growth(&self, bytes: usize) {
        self.0.growth.store(bytes, Relaxed);
    }

    /// Takes bytes for state that may also grow into the reserve, and returns whether there were enough.
    #[must_use]
    pub fn try_grow(&self, bytes: usize) -> bool {
        self.0.growth.try_update(Relaxed, Relaxed, |left| left.checked_sub(bytes)).is_ok()
    }

    /// Sets the bytes that all connections together may take.
    pub fn allow_connections(&self, bytes: usize) {
        self.0.max_connection_bytes.store(bytes, Relaxed);
    }

    /// Returns the bytes that are counted for open connections.
    #[must_use]
    pub fn connection_bytes(&self) -> usize {
        self.0.connection_bytes.load(Relaxed)
    }

    /// Counts a new connection if it fits. A sixteenth more than the limit does, so that clients can be told of their rejection.
    #[must_use]
    pub fn try_add_connection(&self, bytes: usize) -> bool {
        let max = self.0.max_connection_bytes.load(Relaxed);
        let add = |used: usize| Some(used + bytes).filter(|used| *used <= max.saturating_add(max / 16));
        self.0.connection_bytes.try_update(Relaxed, Relaxed, add).is_ok()
    }

    /// Reverts [`try_add_connection`](Self::try_add_connection).
    pub fn remove_connection(&self, bytes: usize) {
        self.0.connection_bytes.fetch_sub(bytes, Relaxed);
    }

    /// Sets how many stalled connections must close, so that the kernel frees their socket buffers.
    pub fn request_evictions(&self, count: usize) {
        self.0.evictions.store(count, Relaxed);
    }

    /// Returns whether the calling connection is one of them.
    #[inline(always)]
    #[must_use]
    pub fn evicts(&self, is_stalled: impl FnOnce() -> bool) -> bool {
        self.0.evictions.load(Relaxed) > 0
            && is_stalled()
            && self.0.evictions.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok()
    }

    /// Returns whether a client may log in.
    #[must_use]
    pub fn admits_clients(&self) -> bool {
        self.connection_bytes() <= self.0.max_connection_bytes.load(Relaxed)
            && !self.is_critical()
            && self.0.evictions.load(Relaxed) == 0
    }
}
