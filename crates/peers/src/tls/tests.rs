//! Tests that authenticated nodes can connect and that all others are rejected.

use std::{fs, io};

use futures::StreamExt as _;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;

use super::*;
use crate::{Dial, Incoming, MemoryNet, PeerStream, TcpDial, tcp_incoming};

const ONE: &str = "one-secret-of-32-characters-or-more";
const OTHER: &str = "another-secret-of-32-characters-too";
const HERE: &str = "here:7100";

/// An in-memory network and a temporary directory.
struct Fixture {
    net: MemoryNet,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        Self { net: MemoryNet::new(), dir: tempfile::tempdir().unwrap() }
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        fs::write(&path, text).unwrap();
        path
    }

    /// Creates a node whose secret is stored in the file `name`.
    fn node(&self, name: &str, secret: &str, plain: PlaintextPolicy) -> Arc<PeerTls> {
        PeerTls::load(PeerCredentials::Secret(self.write(name, secret)), plain).unwrap()
    }

    /// Responds to each byte sent to [`HERE`] with the next byte value.
    fn serve(&self, tls: &Arc<PeerTls>) -> JoinHandle<()> {
        answer(tls_incoming(Arc::clone(tls), self.net.listen(HERE)))
    }

    /// Dials as this node and returns the response.
    async fn ask(&self, tls: &Arc<PeerTls>) -> io::Result<u8> {
        let dial = TlsDial::new(Arc::clone(tls), self.net.dialer("there"));
        ask(dial.dial(HERE.to_owned()).await?).await
    }
}

fn answer(mut incoming: Incoming) -> JoinHandle<()> {
    tokio::spawn(async move {
        while let Some(Ok(mut stream)) = incoming.next().await {
            let byte = stream.read_u8().await.unwrap();
            stream.write_u8(byte + 1).await.unwrap();
            stream.flush().await.unwrap();
        }
    })
}

async fn ask(mut stream: PeerStream) -> io::Result<u8> {
    stream.write_u8(b'P').await?;
    stream.flush().await?;
    stream.read_u8().await
}

fn failed(tls: &PeerTls, reason: &str) -> u64 {
    tls.failure_counts().find(|(name, _)| *name == reason).unwrap().1
}

#[tokio::test]
async fn only_nodes_with_the_same_secret_connect() {
    let world = Fixture::new();
    let here = world.node("here", ONE, PlaintextPolicy::Rejected);
    // Use TCP, because an in-memory pipe accepts less per write, and the client sends its alert in its last write.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let _serving = answer(tls_incoming(Arc::clone(&here), tcp_incoming(listener)));
    let dial = |tls: Arc<PeerTls>| TlsDial::new(tls, TcpDial).dial(address.clone());
    let same = dial(world.node("same", ONE, PlaintextPolicy::Rejected)).await.unwrap();
    assert_eq!(ask(same).await.unwrap(), b'Q');

    let stranger = world.node("stranger", OTHER, PlaintextPolicy::Rejected);
    let error = dial(Arc::clone(&stranger)).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
    assert_eq!(stranger.problems(), [format!("{address} has a different secret in cluster.secret_file")]);
    // The server sees the failure a moment later.
    while here.failure_counts().all(|(_, count)| count == 0) {
        tokio::task::yield_now().await;
    }
    assert_eq!(here.problems(), ["inbound peer 127.0.0.1 has a different secret in cluster.secret_file"]);
    assert_eq!((failed(&here, "untrusted"), failed(&stranger, "untrusted")), (1, 1));
}

#[tokio::test]
async fn peer_without_certificate_or_tls_is_disconnected() {
    let world = Fixture::new();
    let here = world.node("here", ONE, PlaintextPolicy::Rejected);
    let _serving = world.serve(&here);

    let plain = world.net.dialer("there").dial(HERE.to_owned()).await.unwrap();
    assert!(ask(plain).await.is_err());
    assert_eq!(failed(&here, "plain"), 1);

    // This client trusts the server but presents no certificate.
    let terms = here.config.load_full();
    let mut client = ClientConfig::clone(&terms.client);
    client.client_auth_cert_resolver = Arc::new(NoCertificate);
    let stream = world.net.dialer("there").dial(HERE.to_owned()).await.unwrap();
    let connector = TlsConnector::from(Arc::new(client));
    let stream = connector.connect("anything".try_into().unwrap(), stream).await.unwrap();
    assert!(ask(PeerStream::new(stream)).await.is_err());
    assert_eq!(failed(&here, "no_certificate"), 1);
}

#[derive(Debug)]
struct NoCertificate;

impl rustls::client::ResolvesClientCert for NoCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<rustls::sign::CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_handshake_does_not_block_others() {
    let world = Fixture::new();
    let here = world.node("here", ONE, PlaintextPolicy::Rejected);
    let _serving = world.serve(&here);
    let mut silent = world.net.dialer("there").dial(HERE.to_owned()).await.unwrap();
    let begin = tokio::time::Instant::now();
    assert_eq!(world.ask(&here).await.unwrap(), b'Q');
    assert!(begin.elapsed() < HANDSHAKE_TIMEOUT);
    assert!(silent.read_u8().await.is_err(), "the stalled connection is eventually closed");
    assert!(begin.elapsed() >= HANDSHAKE_TIMEOUT);
    assert_eq!(failed(&here, "timeout"), 1);
}

#[tokio::test]
async fn plaintext_peers_are_accepted_during_migration() {
    let world = Fixture::new();
    let changing = world.node("changing", ONE, PlaintextPolicy::Accepted);
    let changed = world.node("changed", ONE, PlaintextPolicy::Rejected);
    {
        let _serving = world.serve(&changing);
        let plain = world.net.dialer("there").dial(HERE.to_owned()).await.unwrap();
        assert_eq!(ask(plain).await.unwrap(), b'Q', "plaintext call");
        assert_eq!(world.ask(&changed).await.unwrap(), b'Q', "TLS call");
    }
    // Act like an HTTP/2 server, which sends first and closes if the client does not speak HTTP/2.
    let mut incoming = world.net.listen(HERE);
    let _plain = tokio::spawn(async move {
        while let Some(Ok(mut stream)) = incoming.next().await {
            stream.write_all(b"\0\0\x12\x04\0\0\0\0\0").await.unwrap();
            if stream.read_u8().await.unwrap() == b'P' {
                stream.write_u8(b'Q').await.unwrap();
            }
        }
    });
    let dial =
        |tls: &Arc<PeerTls>| TlsDial::new(Arc::clone(tls), world.net.dialer("there")).dial(HERE.to_owned());
    let mut stream = dial(&changing).await.unwrap();
    stream.write_u8(b'P').await.unwrap();
    let mut received = [0; 10];
    stream.read_exact(&mut received).await.unwrap();
    assert_eq!(received.last(), Some(&b'Q'));
    assert!(dial(&changed).await.is_err());
    assert_eq!(
        changed.problems(),
        ["here:7100 does not use TLS: it has neither cluster.secret_file nor cluster.cert"]
    );
}

#[tokio::test]
async fn secret_rotates_in_three_steps_without_interruption() {
    let world = Fixture::new();
    let here = world.node("here", ONE, PlaintextPolicy::Rejected);
    let there = world.node("there", ONE, PlaintextPolicy::Rejected);
    let _serving = world.serve(&here);
    let both = |first: &str, second: &str| format!("{first}\n{second}\n");
    for secrets in [both(ONE, OTHER), both(OTHER, ONE), OTHER.to_owned()] {
        for (name, tls) in [("here", &here), ("there", &there)] {
            world.write(name, &secrets);
            tls.reload().unwrap();
            assert_eq!(world.ask(&there).await.unwrap(), b'Q', "{name}: {secrets}");
        }
    }
    assert!(world.ask(&world.node("old", ONE, PlaintextPolicy::Rejected)).await.is_err());

    world.write("here", "short");
    let error = here.reload().unwrap_err().to_string();
    assert!(error.starts_with("cluster.secret_file: ") && error.contains("too short"), "{error}");
    assert_eq!(world.ask(&there).await.unwrap(), b'Q', "the previous secret stays active");
}

#[tokio::test]
async fn connection_refused_is_passed_through() {
    let world = Fixture::new();
    let error = world.ask(&world.node("there", ONE, PlaintextPolicy::Accepted)).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn file_certificates_must_have_a_peer_name() {
    let world = Fixture::new();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let ca = world.write("ca", &authority.pem());
    let node = |name: &str| {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new([name.to_owned()]).unwrap();
        let cert = world.write(&format!("{name}.crt"), &params.signed_by(&key, &authority).unwrap().pem());
        let key = world.write(&format!("{name}.key"), &key.serialize_pem());
        let names = vec!["*.zwerm.example".parse().unwrap()];
        PeerTls::load(
            PeerCredentials::Certificates { cert, key, ca: ca.clone(), names },
            PlaintextPolicy::Rejected,
        )
    };
    let here = node("node-1.zwerm.example").unwrap();
    let _serving = world.serve(&here);
    assert_eq!(world.ask(&node("node-2.zwerm.example").unwrap()).await.unwrap(), b'Q');
    // It trusts this node, but is not a node itself.
    assert!(world.ask(&node("web.example").unwrap()).await.is_err());
    assert_eq!(
        here.problems(),
        ["an inbound peer has a certificate with none of the names in cluster.peer_names"]
    );

    world.write("node-3.zwerm.example.key", "");
    let proof = PeerCredentials::Certificates {
        cert: ca.clone(),
        key: world.write("empty", ""),
        ca,
        names: vec!["a.example".parse().unwrap()],
    };
    let error = PeerTls::load(proof, PlaintextPolicy::Rejected).unwrap_err().to_string();
    assert!(error.starts_with("cluster.key: ") && error.contains("no readable private key"), "{error}");
}
