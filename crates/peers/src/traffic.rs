//! Counters for what this node sends to other nodes: messages and bytes by kind, and writes to connections.
//!
//! The sender counts, so the sum over all nodes counts everything once. A message is a request, a response or an item
//! of a stream. Messages are found by their length prefixes in the HTTP bodies, so no call can be overlooked. Start at
//! [`Traffic::snapshot`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use http_body_util::BodyExt as _;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::transport::Channel;
use tower::Service;

/// Each RPC of `peer.proto`, with the kinds of the caller's and the callee's messages. The last row is for any other.
const KINDS: &[(&str, [&str; 2])] = &[
    ("Hello", ["hello", "hello_reply"]),
    ("Form", ["form", "form_reply"]),
    ("Join", ["join", "join_reply"]),
    ("Raft", ["raft", "raft_reply"]),
    ("Lease", ["lease", "lease_reply"]),
    ("Propose", ["propose", "propose_reply"]),
    ("Batches", ["batches", "batches_reply"]),
    ("Proposals", ["proposals", "proposals_reply"]),
    ("Forward", ["forward", "forward_reply"]),
    ("Flush", ["flush", "flush_reply"]),
    ("ReadIndices", ["read_indices", "read_indices_reply"]),
    ("Retained", ["retained", "retained_reply"]),
    ("Lookups", ["lookups", "lookups_reply"]),
    ("Deliver", ["deliver", "deliver_reply"]),
    ("Settle", ["settle", "settle_reply"]),
    ("Kick", ["kick", "kick_reply"]),
    ("Probe", ["probe", "probe_reply"]),
    ("Backup", ["backup", "backup_reply"]),
    ("Relay", ["relay", "relay_reply"]),
    ("Inspect", ["inspect", "inspect_reply"]),
    ("", ["other", "other_reply"]),
];

/// The size of the prefix of a gRPC message: a compression flag and a big-endian length.
const PREFIX_BYTES: usize = 5;

/// What a node has sent of one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KindTraffic {
    /// The name of the RPC in snake case, followed by `_reply` for what the callee sends.
    pub kind: &'static str,
    /// The number of requests, responses and stream items.
    pub calls: u64,
    /// Their size, without the overhead of HTTP/2 and TLS.
    pub bytes: u64,
}

/// What a node has sent to other nodes since it started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrafficSnapshot {
    /// All kinds, always in the same order.
    pub kinds: Vec<KindTraffic>,
    /// The number of writes to connections. One write may carry many calls.
    pub writes: u64,
}

impl TrafficSnapshot {
    /// Returns the number of calls of all kinds.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.kinds.iter().map(|kind| kind.calls).sum()
    }

    /// Returns the number of bytes of all kinds.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.kinds.iter().map(|kind| kind.bytes).sum()
    }
}

#[derive(Debug, Default)]
struct KindCounters {
    calls: AtomicU64,
    bytes: AtomicU64,
}

/// The counters of one node.
#[derive(Debug)]
pub struct Traffic {
    /// The counters of each row of [`KINDS`].
    kinds: Vec<[Arc<KindCounters>; 2]>,
    writes: Arc<AtomicU64>,
}

impl Default for Traffic {
    fn default() -> Self {
        Self { kinds: KINDS.iter().map(|_| Default::default()).collect(), writes: Arc::default() }
    }
}

impl Traffic {
    /// Returns the current values.
    #[must_use]
    pub fn snapshot(&self) -> TrafficSnapshot {
        let names = KINDS.iter().flat_map(|(_, names)| names);
        let kinds = names.zip(self.kinds.iter().flatten()).map(|(kind, counters)| KindTraffic {
            kind,
            calls: counters.calls.load(Ordering::Relaxed),
            bytes: counters.bytes.load(Ordering::Relaxed),
        });
        TrafficSnapshot { kinds: kinds.collect(), writes: self.writes.load(Ordering::Relaxed) }
    }

    /// Returns the counter of writes.
    pub(crate) fn writes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.writes)
    }

    /// Returns the counters for the caller and the callee of the RPC at `path`.
    fn counters(&self, path: &str) -> [Arc<KindCounters>; 2] {
        let rpc = path.rsplit('/').next();
        let row = KINDS.iter().position(|(name, _)| Some(*name) == rpc).unwrap_or(KINDS.len() - 1);
        self.kinds.get(row).cloned().unwrap_or_default()
    }
}

/// Finds the starts of the messages in a body, which may be split anywhere.
#[derive(Debug, Default)]
struct Framing {
    /// How much of the current prefix has been seen.
    prefix_bytes: usize,
    /// The length in the current prefix so far, or else the rest of the current message.
    remaining: usize,
}

impl Framing {
    /// Returns the number of messages whose prefix ends in `data`.
    fn count(&mut self, mut data: &[u8]) -> u64 {
        let mut messages = 0;
        loop {
            if self.prefix_bytes == 0 {
                let skipped = self.remaining.min(data.len());
                self.remaining -= skipped;
                data = data.get(skipped..).unwrap_or_default();
            }
            let Some((byte, rest)) = data.split_first() else { return messages };
            data = rest;
            if self.prefix_bytes > 0 {
                self.remaining = self.remaining << 8 | usize::from(*byte);
            }
            self.prefix_bytes = (self.prefix_bytes + 1) % PREFIX_BYTES;
            messages += u64::from(self.prefix_bytes == 0);
        }
    }
}

fn count_body(body: Body, counters: Arc<KindCounters>) -> Body {
    let mut framing = Framing::default();
    Body::new(body.map_frame(move |frame| {
        if let Some(data) = frame.data_ref() {
            counters.calls.fetch_add(framing.count(data), Ordering::Relaxed);
            counters.bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        }
        frame
    }))
}

/// A channel that counts its requests.
#[derive(Debug, Clone)]
pub(crate) struct CountedChannel(pub(crate) Channel, pub(crate) Arc<Traffic>);

impl Service<http::Request<Body>> for CountedChannel {
    type Response = http::Response<Body>;
    type Error = tonic::transport::Error;
    type Future = <Channel as Service<http::Request<Body>>>::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let [counters, _] = self.1.counters(request.uri().path());
        self.0.call(request.map(|body| count_body(body, counters)))
    }
}

/// A service that counts its responses.
#[derive(Debug, Clone)]
pub(crate) struct CountedService<S>(pub(crate) S, pub(crate) Arc<Traffic>);

impl<S: NamedService> NamedService for CountedService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for CountedService<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Future: Send + 'static>,
{
    type Response = http::Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let [_, counters] = self.1.counters(request.uri().path());
        self.0.call(request).map_ok(|response| response.map(|body| count_body(body, counters))).boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_wherever_the_body_is_split() {
        let mut body = Vec::new();
        for length in [0_u32, 3, 300, 0, 1] {
            body.push(0);
            body.extend(length.to_be_bytes());
            body.extend(vec![0; length as usize]);
        }
        for size in 1..=body.len() {
            let mut framing = Framing::default();
            assert_eq!(body.chunks(size).map(|data| framing.count(data)).sum::<u64>(), 5, "{size}");
        }
    }

    #[test]
    fn every_rpc_has_a_kind() {
        let lines = include_str!("../../../proto/peer.proto").lines();
        let rpcs: Vec<_> = lines.filter_map(|line| line.strip_prefix("  rpc ")?.split('(').next()).collect();
        for rpc in &rpcs {
            assert!(KINDS.iter().any(|(name, _)| name == rpc), "add {rpc} to KINDS");
        }
        assert_eq!(rpcs.len() + 1, KINDS.len());
    }
}
