//! Tests against a small server on loopback, with and without TLS.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::pki_types::PrivateKeyDer;
use tempfile::TempDir;
use tokio::io::{self, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use super::endpoint::MAX_RESPONSE;
use super::*;

const KEYS: &str = r#"{"keys":[]}"#;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Answers the requests of one connection according to their paths.
async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    for number in 1_u32.. {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(char::from(stream.read_u8().await?));
        }
        let (status, body) = match head.split(' ').nth(1).unwrap() {
            "/certs?of=plant" => ("200 OK", KEYS.to_owned()),
            "/moved" => ("302 Found\r\nLocation: /certs?of=plant", String::new()),
            "/endless" => ("200 OK", " ".repeat(MAX_RESPONSE + 1)),
            "/lines" => ("200 OK", format!("a\n\n{}\nincomplete", "b".repeat(1 << 20))),
            "/endless-line" => ("200 OK", " ".repeat(lines::MAX_LINE + 1)),
            "/once" if number > 1 => break,
            "/once" | "/count" => ("200 OK", number.to_string()),
            "/silent" => std::future::pending().await,
            _ => ("404 Not Found", String::new()),
        };
        let response = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes()).await?;
        stream.flush().await?;
    }
    Ok(())
}

/// Starts a server that runs until the returned set is dropped.
async fn server(tls: Option<TlsAcceptor>) -> (SocketAddr, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let mut task = JoinSet::new();
    task.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            match tls.clone() {
                None => connections.spawn(serve(stream)),
                Some(tls) => connections.spawn(async move { serve(tls.accept(stream).await?).await }),
            };
        }
    });
    (at, task)
}

fn endpoint(url: &str, ca: Option<&Path>, timeout: Duration) -> anyhow::Result<Endpoint> {
    Endpoint::new(Url::parse(url).unwrap(), "auth.jwt.ca", ca, timeout)
}

async fn get(endpoint: &Endpoint) -> Result<String, String> {
    endpoint.fetch(endpoint.request(Method::GET)).await.map(|body| String::from_utf8(body).unwrap())
}

async fn fetch(url: &str, ca: Option<&Path>) -> Result<String, String> {
    get(&endpoint(url, ca, TIMEOUT).map_err(|error| format!("{error:#}"))?).await
}

#[tokio::test]
async fn only_a_bounded_response_with_status_200_is_accepted() {
    let (at, _server) = server(None).await;
    assert_eq!(fetch(&format!("http://{at}/certs?of=plant"), None).await.as_deref(), Ok(KEYS));
    for (path, problem) in [
        ("/moved", "the status is 302 Found; redirects are not followed, so configure the final URL"),
        ("", "the status is 404 Not Found"),
        ("/endless", "the response is larger than 262144 bytes"),
    ] {
        assert_eq!(fetch(&format!("http://{at}{path}"), None).await.unwrap_err(), problem);
    }
    let silent = endpoint(&format!("http://{at}/silent"), None, Duration::from_millis(50)).unwrap();
    assert_eq!(get(&silent).await.unwrap_err(), "the request timed out after 50ms");
    // The port is bound, so that no other test takes it, but it is not listening.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let problem = fetch(&format!("http://{}", closed.local_addr().unwrap()), None).await.unwrap_err();
    assert!(problem.starts_with("cannot connect: Connection refused"), "{problem}");
}

#[tokio::test]
async fn connections_are_reused_and_one_that_the_server_closes_fails_no_request() {
    let (at, _server) = server(None).await;
    let counting = endpoint(&format!("http://{at}/count"), None, TIMEOUT).unwrap();
    let mut attempts = 0..100;
    while get(&counting).await.unwrap() == "1" {
        assert!(attempts.next().is_some(), "every request opened a new connection");
    }
    let closing = endpoint(&format!("http://{at}/once"), None, TIMEOUT).unwrap();
    for _ in 0..10 {
        // These leave several connections in the pool, which all fail when they are used again.
        let responses: [_; 3] = tokio::join!(get(&closing), get(&closing), get(&closing)).into();
        for response in responses.into_iter().chain([get(&closing).await]) {
            assert_eq!(response.as_deref(), Ok("1"));
        }
    }
}

#[tokio::test]
#[expect(deprecated, reason = "ring is the only TLS provider; it lacks post-quantum key exchange")]
async fn the_certificate_must_come_from_a_trusted_authority() {
    let dir = TempDir::new().unwrap();
    let [own, other] = ["ca.pem", "other.pem"].map(|name| {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(dir.path().join(name), made.cert.pem()).unwrap();
        (dir.path().join(name), made)
    });
    let key = PrivateKeyDer::try_from(own.1.signing_key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![own.1.cert.der().clone()], key)
        .unwrap();
    let (at, _server) = server(Some(TlsAcceptor::from(Arc::new(config)))).await;
    let url = format!("https://{at}/certs?of=plant");
    assert_eq!(fetch(&url, Some(&own.0)).await.as_deref(), Ok(KEYS));
    let problem = fetch(&url, Some(&other.0)).await.unwrap_err();
    assert!(problem.starts_with("cannot connect: invalid peer certificate"), "{problem}");
    let distrusting = client(trusted_roots("ca", Some(&other.0)).unwrap()).unwrap();
    let error = send(distrusting.get(&url), MAX_RESPONSE, TIMEOUT).await.unwrap_err();
    assert!(matches!(error, HttpError::Certificate(_)), "{error:?}");
    let missing = fetch(&url, Some(&dir.path().join("none.pem"))).await.unwrap_err();
    assert!(missing.contains("auth.jwt.ca"), "{missing}");
    let address = HttpAddress::parse(&format!("https://{at}"), Some(&own.0)).unwrap();
    assert_eq!(address.to_string(), format!("https://{at}"));
    assert_eq!(address.get("/certs?of=plant", None, TIMEOUT).await.unwrap().1, KEYS);
}

#[test]
fn a_url_needs_a_scheme_and_a_host() {
    assert!(Url::parse("https://id.example.org/realms/plant").unwrap().has_tls());
    assert!(!Url::parse("http://[::1]:8080").unwrap().has_tls());
    for wrong in [
        "",
        "id.example.org",
        "ftp://id.example.org",
        "https://",
        "https:// id",
        "https:/certs",
        "https:///certs",
        "https://a:b@id.example.org/",
    ] {
        assert!(Url::parse(wrong).unwrap_err().starts_with("invalid URL"), "{wrong}");
    }
}

#[test]
fn the_address_of_a_node_may_omit_the_scheme_and_the_port() {
    for (text, expected) in [
        ("http://127.0.0.1:8080", Some("127.0.0.1:8080")),
        ("http://127.0.0.1:8080/", Some("127.0.0.1:8080")),
        ("node-1:8081", Some("node-1:8081")),
        ("http://node-1", Some("node-1:80")),
        ("http://[::1]:8080", Some("[::1]:8080")),
        ("ftp://node-1", None),
        ("http://proxy/mqtt/admin/", Some("proxy:80/mqtt/admin")),
        ("/api", None),
        ("", None),
    ] {
        let parsed = HttpAddress::parse(text, None).ok().map(|address| address.to_string());
        assert_eq!(parsed.as_deref(), expected, "{text}");
    }
}

#[tokio::test]
async fn a_stream_yields_complete_lines_of_a_limited_length() {
    let (at, _server) = server(None).await;
    let address = HttpAddress::parse(&at.to_string(), None).unwrap();
    let open = async |path| address.lines(path, None, TIMEOUT).await.unwrap();
    let mut lines = open("/lines").await.unwrap();
    for length in [Some(1), Some(0), Some(1 << 20), None] {
        assert_eq!(lines.next().await.unwrap().map(|line| line.len()), length);
    }
    assert!(matches!(open("/endless-line").await.unwrap().next().await, Err(HttpError::TooLarge(_))));
    assert_eq!(open("/absent").await.unwrap_err().0, 404);
}

#[tokio::test]
async fn a_read_is_repeated_if_the_first_connection_stays_silent() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = HttpAddress::parse(&listener.local_addr().unwrap().to_string(), None).unwrap();
    let _server = tokio::spawn(async move {
        let (mut silent, _) = listener.accept().await?;
        silent.read_u8().await?;
        tokio::time::pause();
        tokio::time::advance(TIMEOUT).await;
        tokio::time::resume();
        serve(listener.accept().await?.0).await
    });
    assert_eq!(address.get_with_retry("/certs?of=plant", None, TIMEOUT).await.unwrap().1, KEYS);
}
