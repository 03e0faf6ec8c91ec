//! The client side of TLS between nodes, layered over another [`Dial`]. Start at [`TlsDial`].

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use rustls::pki_types::{DnsName, ServerName};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::failures::FailureReason;
use super::{HANDSHAKE_TIMEOUT, PeerTls, PlaintextPolicy};
use crate::{Dial, PeerStream};

/// A dialer that adds TLS to the connections of another.
pub struct TlsDial {
    tls: Arc<PeerTls>,
    inner: Arc<dyn Dial>,
}

impl TlsDial {
    /// Wraps the dialer `inner`.
    pub fn new(tls: Arc<PeerTls>, inner: impl Dial) -> Self {
        Self { tls, inner: Arc::new(inner) }
    }
}

impl std::fmt::Debug for TlsDial {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsDial").field("tls", &self.tls).finish_non_exhaustive()
    }
}

impl Dial for TlsDial {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<PeerStream>> {
        let tls = Arc::clone(&self.tls);
        let inner = Arc::clone(&self.inner);
        Box::pin(async move {
            // Pass this error through unchanged, because takeovers detect a crashed process by `ConnectionRefused`.
            let stream = inner.dial(address.clone()).await?;
            let error = match tls.connect(stream).await {
                Ok(stream) => {
                    tls.failures.clear(&address);
                    return Ok(stream);
                }
                Err(error) => error,
            };
            let reason = FailureReason::from_error(&error);
            // The fallback is not cached, because a plaintext peer may have restarted and now accept only TLS.
            if reason == FailureReason::Plaintext && tls.plaintext == PlaintextPolicy::Accepted {
                return inner.dial(address).await;
            }
            tls.failures.record(&address, reason, &tls.credentials, &error);
            // A handshake failure must never be reported as `ConnectionRefused`.
            Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("TLS handshake with {address} failed: {error}"),
            ))
        })
    }
}

impl PeerTls {
    async fn connect(&self, stream: PeerStream) -> io::Result<PeerStream> {
        let connector = TlsConnector::from(Arc::clone(&self.config.load().client));
        // This name is not checked. The verifier decides which names are valid.
        let name = DnsName::try_from("node.zwerm.internal").map_err(io::Error::other)?;
        let stream =
            timeout(HANDSHAKE_TIMEOUT, connector.connect(ServerName::DnsName(name), stream)).await??;
        Ok(PeerStream::new(stream))
    }
}
