//! A fake Kubernetes API server for tests. It serves TLS on loopback, with a certificate from a generated CA.
//!
//! Start at [`fake`] and [`fake_with_replies`].

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, crypto};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::*;

/// The token of the service account.
pub(super) const TOKEN: &str = "a token";

/// How the fake server handles a request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum FakeReply {
    /// Answers with this status and body.
    Respond(&'static str, &'static str),
    /// Closes the connection.
    HangUp,
    /// Reads the request and never responds.
    Silence,
}

/// A fake API server, with a client and a service account for it.
#[derive(Debug)]
pub(crate) struct FakeApiServer {
    pub(crate) api: Api,
    pub(super) account: TempDir,
    /// Receives the first request.
    pub(super) served: oneshot::Receiver<String>,
}

/// Starts a server that sends this response to every request.
pub(crate) async fn fake(status: &str, body: &str) -> FakeApiServer {
    start(vec![Some(response(status, body))]).await
}

/// Starts a server that handles successive requests with `answers`, and repeats the last one.
pub(crate) async fn fake_with_replies(answers: Vec<FakeReply>) -> FakeApiServer {
    let turns = answers.into_iter().map(|answer| match answer {
        FakeReply::Respond(status, body) => Some(response(status, body)),
        FakeReply::Silence => Some(String::new()),
        FakeReply::HangUp => None,
    });
    start(turns.collect()).await
}

fn response(status: &str, body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}")
}

/// Starts a server that uses one of `answers` per connection. `None` closes the connection, and an empty string never
/// responds.
#[expect(deprecated, reason = "ring is the only TLS provider; it lacks post-quantum key exchange")]
async fn start(answers: Vec<Option<String>>) -> FakeApiServer {
    let authority_key = KeyPair::generate().unwrap();
    let mut authority = CertificateParams::new(Vec::new()).unwrap();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let account = TempDir::new().unwrap();
    let ca = authority.self_signed(&authority_key).unwrap();
    for (name, text) in [("ca.crt", ca.pem()), ("token", format!("{TOKEN}\n")), ("namespace", "mqtt".into())]
    {
        fs::write(account.path().join(name), text).unwrap();
    }
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(vec!["127.0.0.1".to_owned()])
        .unwrap()
        .signed_by(&key, &Issuer::new(authority, authority_key))
        .unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(
            vec![certificate.der().clone()],
            PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
        )
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let (first, served) = oneshot::channel();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    // The task stops with the test's runtime.
    tokio::spawn(async move {
        let mut first = Some(first);
        let mut answers = answers.into_iter();
        let mut held = Vec::new();
        let mut answer = None;
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            answer = answers.next().unwrap_or(answer);
            let Some(answer) = &answer else { continue };
            let request = exchange(&acceptor, stream, answer, &mut held).await;
            if let Some(first) = first.take() {
                drop(first.send(request));
            }
        }
    });
    let api = Api { host: "127.0.0.1".to_owned(), port, account: account.path().to_owned() };
    FakeApiServer { api, account, served }
}

/// Reads a request and responds. If `answer` is empty, the connection is kept open in `held` instead.
async fn exchange(
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    answer: &str,
    held: &mut Vec<TlsStream<TcpStream>>,
) -> String {
    let Ok(mut stream) = acceptor.accept(stream).await else { return "no TLS".to_owned() };
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        match stream.read_u8().await {
            Ok(byte) => request.push(byte),
            Err(_) => break,
        }
    }
    if answer.is_empty() {
        held.push(stream);
    } else {
        let _ = stream.write_all(answer.as_bytes()).await;
        let _ = stream.shutdown().await;
    }
    String::from_utf8(request).unwrap()
}

impl Api {
    /// Points the client at another port, with the same service account.
    pub(crate) fn set_port(&mut self, port: u16) {
        self.port = port;
    }
}
