//! Tests that a spent cooperative budget, which makes a socket of Tokio look empty, hides no input.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use futures::FutureExt as _;
use tokio::task::coop::{consume_budget, has_budget_remaining, poll_proceed};
use zwerm_transport::{Link, MemoryLink};
use zwerm_wire::{Packet, Protocol, QoS};

use crate::client::{Client, Server, publish, transient};

/// A link whose next read finds the budget spent if `is_starved` is set. Until then, its connection does not get to read.
struct StarvedLink {
    inner: MemoryLink,
    is_starved: Arc<AtomicBool>,
}

impl Link for StarvedLink {
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        drop(ready!(poll_proceed(context)));
        if self.is_starved.load(Ordering::Relaxed) {
            Poll::Pending
        } else {
            self.inner.poll_readable(context)
        }
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner.poll_writable(context)
    }

    fn read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        if self.is_starved.swap(false, Ordering::Relaxed) {
            while consume_budget().now_or_never().is_some() {}
        }
        if has_budget_remaining() { self.inner.read(buffer) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }

    fn write(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.inner.write(pieces)
    }

    fn finish(&mut self) -> io::Result<()> {
        self.inner.finish()
    }
}

#[tokio::test]
async fn a_takeover_reads_the_last_packets_of_a_connection_without_budget() {
    let server = Server::start().await;
    let (client_end, inner) = MemoryLink::pair(1_024);
    let is_starved = Arc::<AtomicBool>::default();
    server.serve(StarvedLink { inner, is_starved: Arc::clone(&is_starved) });
    let (mut before, _) = Client::connect_over(client_end, transient(Protocol::V5, "c")).await;
    let (mut subscriber, _) = Client::connect(&server, transient(Protocol::V5, "s")).await;
    subscriber.subscribe("t", QoS::AtMostOnce).await;
    is_starved.store(true, Ordering::Relaxed);
    before.send(Packet::Publish(publish("t", "first", QoS::AtMostOnce, 0))).await;
    let (mut after, _) = Client::connect(&server, transient(Protocol::V5, "c")).await;
    after.publish("t", "second").await;
    assert_eq!(subscriber.next_publish().await.payload, "first");
    assert_eq!(subscriber.next_publish().await.payload, "second");
    drop((before, after, subscriber));
    server.shutdown().await;
}
