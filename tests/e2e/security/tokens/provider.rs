//! The parts of an identity provider: signing keys, and an HTTP server on loopback.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{KeyPair, SigningKey as _};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use zwerm_harness::Certificates;

/// A key that signs tokens.
pub(crate) struct Key {
    pair: KeyPair,
    /// The header of its tokens.
    pub(super) header: Value,
    /// Its entry in a JWKS.
    pub(crate) jwk: Value,
}

impl Key {
    pub(crate) fn ed25519(id: &str) -> Result<Self> {
        let pair = KeyPair::generate_for(&rcgen::PKCS_ED25519)?;
        let x = URL_SAFE_NO_PAD.encode(pair.public_key_raw());
        let jwk = json!({ "kid": id, "kty": "OKP", "crv": "Ed25519", "x": x });
        Ok(Self { pair, header: json!({ "alg": "EdDSA", "kid": id }), jwk })
    }

    /// Always the same key, because `ring` cannot generate RSA keys.
    pub(super) fn rsa(id: &str) -> Result<Self> {
        let pair = KeyPair::from_pem(include_str!("../../../../crates/credentials/tests/keys/rsa.key"))?;
        // In DER, a 2048-bit modulus follows two headers and a zero byte.
        let n =
            URL_SAFE_NO_PAD.encode(pair.public_key_raw().get(9..9 + 256).context("the key is too short")?);
        let jwk = json!({ "kid": id, "kty": "RSA", "alg": "RS256", "use": "sig", "n": n, "e": "AQAB" });
        Ok(Self { pair, header: json!({ "alg": "RS256", "typ": "JWT", "kid": id }), jwk })
    }

    pub(crate) fn token(&self, claims: &Value) -> Result<String> {
        token(&self.header, claims, |message| Ok(self.pair.sign(message)?))
    }
}

/// Creates a token that is valid for an hour.
pub(super) fn token(
    header: &Value,
    claims: &Value,
    sign: impl Fn(&[u8]) -> Result<Vec<u8>>,
) -> Result<String> {
    let mut claims = claims.clone();
    claims["exp"] = json!(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() + 3_600);
    let message = [header, &claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    Ok(format!("{message}.{}", URL_SAFE_NO_PAD.encode(sign(message.as_bytes())?)))
}

/// An HTTP request.
pub(super) struct Request {
    pub(super) path: String,
    pub(super) host: String,
    pub(super) body: String,
}

/// An HTTP server that stops when it is dropped.
pub(super) struct Server {
    pub(super) url: String,
    _task: JoinSet<()>,
}

impl Server {
    /// Answers each request with the JSON that `respond` returns, or closes the connection if that fails.
    pub(super) async fn start(
        tls: Option<&Certificates>,
        respond: impl Fn(&Request) -> Result<Value> + Send + Sync + 'static,
    ) -> Result<Self> {
        let tls = tls.map(Certificates::rustls_server).transpose()?.map(TlsAcceptor::from);
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("{}://{}", if tls.is_some() { "https" } else { "http" }, listener.local_addr()?);
        let respond = Arc::new(respond);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let tls = tls.clone();
                let respond = Arc::clone(&respond);
                connections.spawn(async move {
                    match tls {
                        Some(tls) => exchange(tls.accept(stream).await?, &*respond).await,
                        None => exchange(stream, &*respond).await,
                    }
                });
            }
        });
        Ok(Self { url, _task: task })
    }
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    respond: impl Fn(&Request) -> Result<Value>,
) -> Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(char::from(stream.read_u8().await?));
    }
    let path = head.split(' ').nth(1).context("the request has no path")?.to_owned();
    head.make_ascii_lowercase();
    let header = |name: &str| head.lines().find_map(|line| line.strip_prefix(name));
    let mut body = vec![0; header("content-length: ").unwrap_or("0").parse()?];
    stream.read_exact(&mut body).await?;
    let host = header("host: ").context("the request has no host")?.to_owned();
    let body = respond(&Request { path, host, body: String::from_utf8(body)? })?.to_string();
    let head = format!(
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all((head + &body).as_bytes()).await?;
    Ok(stream.shutdown().await?)
}
