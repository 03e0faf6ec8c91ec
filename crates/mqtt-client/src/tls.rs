//! Client-side TLS, with the same flags as mosquitto's clients.
//!
//! Start at [`TlsArguments::connector`].

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::version::{TLS12, TLS13};
use tokio_rustls::TlsConnector;
use zwerm_transport::{ClientIdentity, Trust, Verification, certificates, private_key};

use super::ciphers::Ciphers;
use super::verifier::EitherTrust;

/// The trusted CAs, the client certificate and the parameters of the handshake.
#[derive(Debug, Default, Args)]
pub(super) struct TlsArguments {
    /// PEM file of the CAs to trust; enables TLS [default with mqtts://: the system's CAs]
    #[arg(long, value_name = "FILE")]
    cafile: Option<PathBuf>,
    /// Directory with PEM files of the CAs to trust; enables TLS
    #[arg(long, value_name = "DIR")]
    capath: Option<PathBuf>,
    /// Trust the system's CAs, in addition to --cafile and --capath; enables TLS
    #[arg(long)]
    tls_use_os_certs: bool,
    /// PEM file of the client certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// PEM file of the client's private key
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Skip host name verification of the server certificate; for testing only
    #[arg(long)]
    insecure: bool,
    /// Lowest TLS version to accept; versions before 1.2 are never used; enables TLS
    #[arg(long, value_enum, value_name = "VERSION", ignore_case = true)]
    tls_version: Option<MinVersion>,
    /// Protocol name to request with ALPN; enables TLS
    #[arg(long, value_name = "PROTOCOL", value_parser = alpn)]
    tls_alpn: Option<String>,
    /// OpenSSL cipher list for TLS 1.2, of which ECDHE with AES-GCM or ChaCha20 is supported; enables TLS
    #[arg(long, value_name = "LIST", value_parser = Ciphers::parse)]
    ciphers: Option<Ciphers>,
}

/// The values of `--tls-version`.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum MinVersion {
    #[value(name = "tlsv1.2", alias = "tlsv1.1")]
    V12,
    #[value(name = "tlsv1.3")]
    V13,
}

fn alpn(name: &str) -> Result<String, &'static str> {
    if (1..=255).contains(&name.len()) { Ok(name.to_owned()) } else { Err("expected 1 to 255 bytes") }
}

impl TlsArguments {
    /// Returns whether the flags enable TLS.
    pub(super) fn is_enabled(&self) -> bool {
        self.cafile.is_some()
            || self.capath.is_some()
            || self.tls_use_os_certs
            || self.cert.is_some()
            || self.tls_version.is_some()
            || self.tls_alpn.is_some()
            || self.ciphers.is_some()
    }

    /// Loads the files and builds a TLS connector.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid, or if there is no CA to trust.
    pub(super) fn connector(&self) -> anyhow::Result<TlsConnector> {
        let verifier = self.verifier()?;
        let identity = self.cert.as_ref().zip(self.key.as_ref()).map(|(cert, key)| {
            ClientIdentity::new(certificates("--cert", cert)?, private_key("--key", key)?)
                .context("--cert and --key")
        });
        // The versions and ciphers of a configuration are fixed, so this one only supplies the provider and the identity.
        let defaults = Trust::default().client_config(identity.transpose()?)?;
        let mut provider = CryptoProvider::clone(defaults.crypto_provider());
        if let Some(ciphers) = &self.ciphers {
            ciphers.restrict(&mut provider.cipher_suites);
        }
        let versions = match self.tls_version {
            Some(MinVersion::V13) => vec![&TLS13],
            Some(MinVersion::V12) | None => vec![&TLS13, &TLS12],
        };
        let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&versions)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(defaults.client_auth_cert_resolver);
        config.alpn_protocols.extend(self.tls_alpn.clone().map(String::into_bytes));
        Ok(TlsConnector::from(Arc::new(config)))
    }

    fn verifier(&self) -> anyhow::Result<Arc<dyn ServerCertVerifier>> {
        let mut authorities = self.cafile.as_ref().map(|file| certificates("--cafile", file)).transpose()?;
        if let Some(directory) = &self.capath {
            authorities.get_or_insert_default().extend(certificates_in(directory)?);
        }
        let trusts_both = self.tls_use_os_certs && authorities.is_some();
        let verification = if self.insecure { Verification::Authority } else { Verification::Full };
        let trust = Trust::new(authorities, verification)
            .context("found no usable CA certificate; specify a PEM file with --cafile")?;
        if trusts_both && let Some(system) = Trust::new(None, verification) {
            return Ok(Arc::new(EitherTrust { configured: trust, system }));
        }
        Ok(Arc::new(trust))
    }
}

/// Reads the certificates in a directory, and skips its other files.
fn certificates_in(directory: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let name = directory.display();
    let entries = directory.read_dir().with_context(|| format!("cannot read --capath {name}"))?;
    let files = entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file());
    let found: Vec<_> = files.flat_map(|file| certificates("--capath", &file).unwrap_or_default()).collect();
    ensure!(!found.is_empty(), "--capath {name} contains no readable PEM certificate");
    Ok(found)
}

#[cfg(test)]
mod tests {
    use rustls::ServerConfig;
    use rustls::crypto::ring;
    use rustls::pki_types::{PrivateKeyDer, ServerName};
    use tokio::io::duplex;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    /// Returns whether a client with these flags accepts the server's certificate when it connects to `host`.
    async fn accepts_certificate(
        server: &ServerConfig,
        cafile: &Path,
        insecure: bool,
        host: &'static str,
    ) -> bool {
        let arguments = TlsArguments { cafile: Some(cafile.into()), insecure, ..TlsArguments::default() };
        let (client, stream) = duplex(1 << 16);
        let acceptor = TlsAcceptor::from(Arc::new(server.clone()));
        let connector = arguments.connector().unwrap();
        let name = ServerName::try_from(host).unwrap();
        let (connected, _) = tokio::join!(connector.connect(name, client), acceptor.accept(stream));
        connected.is_ok()
    }

    #[tokio::test]
    #[expect(deprecated, reason = "ring is the only TLS provider; it lacks post-quantum key exchange")]
    async fn insecure_skips_only_the_host_name_check() {
        let dir = tempfile::tempdir().unwrap();
        let make = |file: &str| {
            let made = rcgen::generate_simple_self_signed(["there.example".to_owned()]).unwrap();
            let path = dir.path().join(file);
            // Some Windows editors add a byte-order mark.
            std::fs::write(&path, format!("\u{feff}{}", made.cert.pem())).unwrap();
            (made, path)
        };
        let (made, known) = make("known.pem");
        let (_, unknown) = make("unknown.pem");
        let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
        let server = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key)
            .unwrap();
        assert!(accepts_certificate(&server, &known, false, "there.example").await);
        assert!(!accepts_certificate(&server, &known, false, "here.example").await);
        assert!(accepts_certificate(&server, &known, true, "here.example").await);
        assert!(!accepts_certificate(&server, &unknown, true, "there.example").await);
    }
}
