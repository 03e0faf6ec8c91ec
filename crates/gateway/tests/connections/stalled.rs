//! Clients that do not read what they are sent.

use std::future::poll_fn;
use std::io::IoSlice;

use zwerm_gateway::Config;
use zwerm_transport::{Link as _, MemoryLink};
use zwerm_wire::{Connect, Packet, Protocol, QoS};

use crate::client::{Client, Server, publish, transient};
use crate::transports::bytes_of;
use zwerm_fixture::{soon, until};

#[tokio::test]
async fn client_is_read_despite_its_outgoing_backlog() {
    let server = Server::start().await;
    let (mut stalled, _) = Client::connect(&server, transient(Protocol::V5, "stalled")).await;
    let (mut other, _) = Client::connect(&server, transient(Protocol::V5, "other")).await;
    stalled.subscribe("down", QoS::AtLeastOnce).await;
    other.subscribe("up", QoS::AtMostOnce).await;
    other.publish("down", &"x".repeat(1_000_000)).await;
    let counters = server.connections.counters();
    until("the backlog", || counters.messages_sent_total.get() == 1).await;
    stalled.send(Packet::Publish(publish("up", "heard", QoS::AtMostOnce, 0))).await;
    assert_eq!(other.next_publish().await.payload, "heard");
    server.shutdown().await;
}

#[tokio::test]
async fn pending_replies_are_bounded() {
    let server = Server::start_with(Config { write_buffer_bytes: 4_096, ..Config::default() }).await;
    let (mut link, server_end) = MemoryLink::pair(1_024);
    server.serve(server_end);
    let connect = Connect { keep_alive: 1, ..transient(Protocol::V5, "deaf") };
    link.write(&[IoSlice::new(&bytes_of(&Packet::Connect(Box::new(connect))))]).unwrap();
    let pings = bytes_of(&Packet::PingReq).repeat(513);
    let mut sent = 0;
    // The node stops reading, and then the keep alive closes the link.
    while soon("the link is writable or closed", poll_fn(|context| link.poll_writable(context))).await.is_ok()
        && let Ok(count) = link.write(&[IoSlice::new(&pings[sent % 2..][..1_024])])
    {
        sent += count;
        let read = server.connections.counters().packets_received_total.get();
        assert!(read < 10_000, "{read} packets were read without room for their replies");
        tokio::task::yield_now().await;
    }
    server.wait_for_connections(0).await;
    server.shutdown().await;
}
