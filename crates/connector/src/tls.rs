//! The TLS settings of a connection to another system.

use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::failure::Failure;
use crate::secrets::{SecretFile, Secrets};
use crate::settings::Invalid;

/// The settings `ca`, `cert` and `key`. The server's certificate and host name are always verified.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The trusted authorities, or `None` for those of the system.
    ca: Option<SecretFile>,
    /// The client's certificate chain and private key.
    identity: Option<(SecretFile, SecretFile)>,
}

impl TlsFiles {
    /// Combines the three settings.
    ///
    /// # Errors
    /// Fails if only one of `cert` and `key` is set.
    pub fn new(
        ca: Option<SecretFile>,
        cert: Option<SecretFile>,
        key: Option<SecretFile>,
    ) -> Result<Self, Invalid> {
        match (cert, key) {
            (Some(_), None) => {
                Err(Invalid::new("cert", "a client certificate needs its private key; set key"))
            }
            (None, Some(_)) => Err(Invalid::new("key", "a private key needs its certificate; set cert")),
            (cert, key) => Ok(Self { ca, identity: cert.zip(key) }),
        }
    }

    /// Returns the files that are set.
    #[must_use]
    pub fn files(&self) -> Vec<SecretFile> {
        let identity = self.identity.iter().flat_map(|(cert, key)| [cert, key]);
        self.ca.iter().chain(identity).cloned().collect()
    }

    /// Returns whether a client certificate is set.
    #[must_use]
    pub fn has_identity(&self) -> bool {
        self.identity.is_some()
    }

    /// Reads the files and builds a configuration without ALPN.
    ///
    /// # Errors
    /// Fails if a file cannot be read or used.
    #[expect(deprecated, reason = "ring is the only TLS provider; it lacks post-quantum key exchange")]
    pub async fn load(&self, secrets: &Secrets) -> Result<ClientConfig, Failure> {
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| Failure::configuration(format!("failed to configure TLS: {error}")))?
            .with_root_certificates(self.roots(secrets).await?);
        let Some((cert, key)) = &self.identity else { return Ok(builder.with_no_client_auth()) };
        let chain = certificates(secrets, cert).await?;
        // The parser's error may quote the file, so it is not passed on.
        let private_key = PrivateKeyDer::from_pem_slice(secrets.read(key).await?.bytes()).map_err(|_| {
            Failure::configuration(format!("{key} has no unencrypted private key in PEM format"))
        })?;
        builder
            .with_client_auth_cert(chain, private_key)
            .map_err(|error| Failure::configuration(format!("cannot use {cert} with {key}: {error}")))
    }

    async fn roots(&self, secrets: &Secrets) -> Result<RootCertStore, Failure> {
        let authorities = match &self.ca {
            Some(file) => certificates(secrets, file).await?,
            None => tokio::task::spawn_blocking(|| rustls_native_certs::load_native_certs().certs)
                .await
                .unwrap_or_default(),
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities);
        if roots.is_empty() {
            return Err(Failure::configuration("found no usable CA certificate; set ca to a PEM file"));
        }
        Ok(roots)
    }
}

async fn certificates(secrets: &Secrets, file: &SecretFile) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let pem = secrets.read(file).await?;
    let parsed = CertificateDer::pem_slice_iter(pem.bytes()).collect::<Result<Vec<_>, _>>();
    let found = parsed.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| Failure::configuration(format!("{file} has no valid certificate in PEM format")))
}
