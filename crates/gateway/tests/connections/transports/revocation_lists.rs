//! Tests of revocation at each stage of a connection. `tests/e2e/security/revocation_lists.rs` covers the file formats.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use rustls::version::{TLS12, TLS13};
use zwerm_fixture::until;
use zwerm_gateway::ListenerConfig;
use zwerm_transport::CrlConfig;
use zwerm_wire::{Packet, QoS, ReasonCode};

use super::certificates::{CertWithKey, Files, TestCa, TlsClient, TlsStream};
use super::websocket::Ws;
use super::{Mqtt, Node, blocking, bytes_of, listener, read_until_closed};
use crate::client::publish;

/// Starts a TLS and a WSS listener with an empty list.
async fn start(ca: &TestCa) -> (Node, Files) {
    let files = Files::new(&ca.server());
    files.write("clients.crl", &ca.crl(&[], 2999));
    let mut tls = files.config_with(ca, false, true);
    tls.client.as_mut().unwrap().crl =
        Some(CrlConfig { file: files.path("clients.crl"), reject_expired: true });
    let tls = ListenerConfig { tls: Some(tls), handshake_timeout: Duration::from_secs(600), ..listener() };
    let wss = ListenerConfig { websocket: Some("/mqtt".into()), ..tls.clone() };
    (Node::start(vec![tls, wss]).await, files)
}

/// Replaces the list with one of another length, and waits until it is active.
async fn revoke(node: &Node, files: &Files, ca: &TestCa, revoked: &[&CertWithKey], expiry_year: i32) {
    files.write("clients.crl", &ca.crl(revoked, expiry_year));
    let lists = node.gateway.revocation();
    until("the reload", || lists.status().iter().all(|file| file.revoked == revoked.len())).await;
}

/// Sends the ClientHello and waits for the response, by which time the node has chosen its configuration.
fn begin_handshake(client: &TlsClient, address: SocketAddr) -> TlsStream {
    let mut stream = client.dial(address);
    stream.conn.write_tls(&mut stream.sock).unwrap();
    stream.sock.peek(&mut [0]).unwrap();
    stream
}

fn assert_not_authorized(packet: &Packet) {
    assert!(
        matches!(packet, Packet::Disconnect(end) if end.reason == ReasonCode::NotAuthorized),
        "{packet:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handshake_that_began_before_the_revocation_does_not_escape_it() {
    let ca = TestCa::new("zwerm test");
    let (node, files) = start(&ca).await;
    let address = node.address();
    let [kept, lost] = ["kept", "lost"].map(|name| ca.client(name, None));
    let mut pending = Vec::new();
    for (identity, is_admitted) in [(&kept, true), (&lost, false)] {
        for version in [&TLS12, &TLS13] {
            let client = ca.tls_client_with(&[version], Some(identity));
            let streams = blocking(move || {
                let full = begin_handshake(&client, address);
                read_until_closed(Mqtt::connect(client.dial(address), "ticket").disconnect());
                let resumed = begin_handshake(&client, address);
                [full, resumed]
            });
            pending.extend(streams.await.map(|stream| (stream, is_admitted)));
        }
    }
    revoke(&node, &files, &ca, &[&lost], 2999).await;
    for (stream, is_admitted) in pending {
        assert_eq!(blocking(|| Mqtt::try_connect(stream, "late")).await, is_admitted);
    }
    node.assert_rejected("client_certificate", 4).await;
    assert_eq!(node.counters().tls_resumed_total.get(), 2);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_closes_idle_busy_and_unfinished_connections() {
    let ca = TestCa::new("zwerm test");
    let (node, files) = start(&ca).await;
    let [tls, wss] = [0, 1].map(|index| node.binds()[index].tcp().unwrap());
    let lost = ca.client("lost", None);
    let client = ca.tls_client_with(&[&TLS13], Some(&lost));
    let again = client.clone();
    let (mut idle, mut websocket, mut busy, before_upgrade) = blocking(move || {
        let idle = Mqtt::connect(client.dial(tls), "idle");
        // The tracker discards these connections, but not the one above.
        for _ in 0..10 {
            read_until_closed(Mqtt::connect(client.dial(tls), "brief").disconnect());
        }
        let mut before_upgrade = client.dial(wss);
        before_upgrade.write_all(b"GET ").unwrap();
        let websocket = Mqtt::connect(Ws::open(client.dial(wss)), "websocket");
        (idle, websocket, Mqtt::connect(client.dial(tls), "busy"), before_upgrade)
    })
    .await;
    let batch = bytes_of(&Packet::Publish(publish("t", "", QoS::AtMostOnce, 0))).repeat(10_000);
    let sending = blocking(move || while busy.stream.write_all(&batch).is_ok() {});
    let revoked = [&lost];
    tokio::join!(sending, revoke(&node, &files, &ca, &revoked, 2999));
    blocking(move || {
        assert_not_authorized(&idle.next());
        assert_not_authorized(&websocket.next());
        assert!(read_until_closed(before_upgrade).is_empty());
        let error = again.dial(tls).read(&mut [0]).unwrap_err().to_string();
        assert!(error.contains("CertificateRevoked"), "{error}");
    })
    .await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_or_missing_list_rejects_only_new_clients_with_certificates() {
    let ca = TestCa::new("zwerm test");
    let (node, files) = start(&ca).await;
    let address = node.address();
    let [kept, lost] = ["kept", "lost"].map(|name| ca.client(name, None));
    let client = ca.tls_client_with(&[&TLS13], Some(&kept));
    let stream = client.dial(address);
    let mut connected = blocking(|| Mqtt::connect(stream, "connected")).await;
    for (issuer, revoked, year) in [(&ca, &[&lost][..], 2021), (&TestCa::new("another CA"), &[], 2999)] {
        revoke(&node, &files, issuer, revoked, year).await;
        let streams = [client.dial(address), ca.tls_client().dial(address)];
        assert_eq!(blocking(|| streams.map(|stream| Mqtt::try_connect(stream, "new"))).await, [false, true]);
    }
    blocking(move || connected.ping()).await;
    node.shutdown().await;
}
