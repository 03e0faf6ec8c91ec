//! The rustls client and server configurations: the certificate that this node presents, and the peers that it trusts.
//! Start at [`PeerTlsConfig::new`].

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, RootCertStore, ServerConfig, version};

use super::PeerName;
use super::error::TlsProblem;
use super::verifier::Verifier;

/// The TLS configurations for new connections.
#[derive(Debug)]
pub(super) struct PeerTlsConfig {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
}

impl PeerTlsConfig {
    /// Builds configurations that present `chain`, and trust certificates that are signed by one of `roots` and match
    /// one of `names`.
    #[expect(deprecated, reason = "ring is the only TLS provider; it lacks post-quantum key exchange")]
    pub(super) fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        roots: RootCertStore,
        names: Vec<PeerName>,
    ) -> Result<Self, TlsProblem> {
        let provider: Arc<CryptoProvider> = Arc::new(ring::default_provider());
        let verifier = Arc::new(Verifier::new(roots, names, &provider)?);
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&verifier) as _)
            .with_client_auth_cert(chain.clone(), key.clone_key())?;
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&version::TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)?;
        // Disable resumption. Connections are few, and a peer that was trusted once may no longer be.
        client.resumption = Resumption::disabled();
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Ok(Self { client: Arc::new(client), server: Arc::new(server) })
    }
}
