//! Sends a large payload to a node once, however many shards and replicas store it.
//!
//! The node that proposes a payload gives it an ID. A call that contains it is first sent without it, and completely only if the callee
//! lacks it. The callee restores the exact bytes before anything else sees the call, so logs and state machines do not depend on this
//! cache. Start at [`PayloadCache::offer`].

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use ring::rand::{SystemRandom, generate};
use tokio::time::{Instant, sleep};
use zwerm_raft::NodeId;

use crate::proto::{CachedPart, RaftCall};

/// The size in bytes from which a payload is worth a second round trip.
pub(crate) const MIN_CACHED_BYTES: usize = 256 << 10;
/// How long an unused payload is kept at least.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The bytes of a payload that are searched for, and the number of matches that are then compared with all of it.
const PREFIX_BYTES: usize = 16;
const MAX_COMPARISONS: usize = 4;

#[derive(Debug, Clone)]
struct Entry {
    origin: NodeId,
    id: u64,
    payload: Bytes,
    used_at: Instant,
}

/// The latest large payload of each node, which proposes one after another.
#[derive(Debug)]
pub struct PayloadCache {
    /// Beyond this, the oldest entries are evicted.
    max_bytes: usize,
    entries: Mutex<VecDeque<Entry>>,
}

impl PayloadCache {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, entries: Mutex::default() }
    }

    /// Announces that the calls of `origin`, which is this node, are about to contain this payload.
    pub fn offer(&self, origin: NodeId, payload: &Bytes) {
        let is_same = |entry: &Entry| std::ptr::eq(&*entry.payload, &**payload) || entry.payload == *payload;
        if payload.len() >= MIN_CACHED_BYTES
            && !self.snapshot().iter().any(is_same)
            && let Ok(id) = generate(&SystemRandom::new())
        {
            self.insert(origin, u64::from_le_bytes(id.expose()), payload.clone());
        }
    }

    /// Locates a cached payload in an encoded request.
    pub(crate) fn find_in(&self, request: &[u8]) -> Option<CachedPart> {
        let part = self.snapshot().into_iter().rev().find_map(|Entry { origin, id, payload, .. }| {
            let offset = find_field(request, &payload)?.try_into().ok()?;
            Some(CachedPart { origin, id, offset, length: payload.len().try_into().ok()?, omitted: false })
        })?;
        self.get(part).map(|_| part)
    }

    /// Inserts the part that a received call omits, or caches the one that it contains. Returns `None` if that is not possible.
    #[inline]
    pub fn restore(&self, cached: Option<CachedPart>, request: Bytes) -> Option<Bytes> {
        let Some(part) = cached else { return Some(request) };
        let (before, after) = request.split_at_checked(part.offset as usize)?;
        if part.omitted {
            return Some([before, &self.get(part)?, after].concat().into());
        }
        self.insert(part.origin, part.id, request.slice_ref(after.get(..part.length as usize)?));
        Some(request)
    }

    /// Evicts unused payloads until it is cancelled.
    pub async fn expire(&self) {
        loop {
            sleep(IDLE_TIMEOUT).await;
            self.entries.lock().retain(|entry| entry.used_at.elapsed() < IDLE_TIMEOUT);
        }
    }

    /// Megabytes are compared outside the lock.
    fn snapshot(&self) -> VecDeque<Entry> {
        self.entries.lock().clone()
    }

    fn get(&self, part: CachedPart) -> Option<Bytes> {
        let mut entries = self.entries.lock();
        let entry = entries.iter_mut().find(|entry| (entry.origin, entry.id) == (part.origin, part.id))?;
        entry.used_at = Instant::now();
        Some(entry.payload.clone())
    }

    fn insert(&self, origin: NodeId, id: u64, payload: Bytes) {
        let mut entries = self.entries.lock();
        entries.retain(|entry| entry.origin != origin);
        entries.push_back(Entry { origin, id, payload, used_at: Instant::now() });
        while entries.iter().map(|entry| entry.payload.len()).sum::<usize>() > self.max_bytes {
            entries.pop_front();
        }
    }
}

/// Returns a call without the part that was found in it.
pub(crate) fn omit(call: &RaftCall, part: CachedPart) -> RaftCall {
    let start = part.offset as usize;
    let payload =
        [call.payload.slice(..start), call.payload.slice(start + part.length as usize..)].concat().into();
    RaftCall { payload, cached: Some(CachedPart { omitted: true, ..part }), ..*call }
}

/// Returns the offset of a Protobuf field's value. The length before it keeps a uniform value from matching everywhere.
fn find_field(message: &[u8], value: &[u8]) -> Option<usize> {
    let mut needle = Vec::new();
    prost::encode_length_delimiter(value.len(), &mut needle).ok()?;
    let width = needle.len();
    needle.extend_from_slice(value.get(..PREFIX_BYTES)?);
    let possible = message.get(..message.len().checked_sub(value.len())? + PREFIX_BYTES)?;
    let mut offsets = memchr::memmem::find_iter(possible, &needle).take(MAX_COMPARISONS).map(|at| at + width);
    offsets.find(|offset| message.get(*offset..).is_some_and(|rest| rest.starts_with(value)))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn payload(last: u8) -> Bytes {
        [vec![0; MIN_CACHED_BYTES], vec![last]].concat().into()
    }

    fn call_with(payload: Bytes, placement: u64) -> RaftCall {
        let inner = RaftCall { id: placement, payload, placement, ..RaftCall::default() };
        RaftCall { payload: inner.encode_to_vec().into(), ..RaftCall::default() }
    }

    #[test]
    fn a_callee_restores_the_exact_request_once_it_has_received_the_payload() {
        let [caller, callee] = [usize::MAX; 2].map(PayloadCache::new);
        caller.offer(1, &payload(1));
        for (placement, is_cached) in [(0, false), (0, true), (1 << 40, true)] {
            let call = call_with(payload(1), placement);
            let part = caller.find_in(&call.payload).unwrap();
            let short = omit(&call, part);
            assert!(short.payload.len() < 32);
            assert_eq!(callee.restore(short.cached, short.payload), is_cached.then(|| call.payload.clone()));
            assert_eq!(callee.restore(Some(part), call.payload.clone()), Some(call.payload));
        }
        let similar = call_with(payload(2), 0);
        assert_eq!(caller.find_in(&similar.payload), None);
        caller.offer(1, &payload(2));
        let short = omit(&similar, caller.find_in(&similar.payload).unwrap());
        assert_eq!(callee.restore(short.cached, short.payload), None);
    }

    #[tokio::test(start_paused = true)]
    async fn payloads_are_evicted_by_size_and_by_age() {
        let cache = PayloadCache::new(3 * MIN_CACHED_BYTES);
        (1..=3).for_each(|node| cache.offer(node.into(), &payload(node)));
        let cached = || [1, 2, 3].map(|node| cache.find_in(&call_with(payload(node), 0).payload).is_some());
        assert_eq!(cached(), [false, true, true]);
        tokio::time::timeout(2 * IDLE_TIMEOUT, cache.expire()).await.unwrap_err();
        assert_eq!(cached(), [false; 3]);
    }
}
