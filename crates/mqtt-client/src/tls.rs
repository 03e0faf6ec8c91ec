//! Client-side TLS, with the same flags as mosquitto's clients.
//!
//! Start at [`TlsArguments::connector`].

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use clap::Args;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio_rustls::TlsConnector;
use zwerm_transport::{certificates, private_key};

/// The trusted CAs and the client certificate.
#[derive(Debug, Args)]
pub(super) struct TlsArguments {
    /// PEM file of the CAs to trust; enables TLS [default with mqtts://: the system's CAs]
    #[arg(long, value_name = "FILE")]
    cafile: Option<PathBuf>,
    /// PEM file of the client certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// PEM file of the client's private key
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Skip host name verification of the server certificate; for testing only
    #[arg(long)]
    insecure: bool,
}

impl TlsArguments {
    /// Returns whether the flags enable TLS.
    pub(super) fn is_enabled(&self) -> bool {
        self.cafile.is_some() || self.cert.is_some()
    }

    /// Loads the files and builds a TLS connector.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid, or if there is no CA to trust.
    #[expect(deprecated, reason = "ring is the only TLS provider; it lacks post-quantum key exchange")]
    pub(super) fn connector(&self) -> anyhow::Result<TlsConnector> {
        let provider = Arc::new(ring::default_provider());
        let mut roots = RootCertStore::empty();
        let authorities = match &self.cafile {
            Some(file) => certificates("--cafile", file)?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let (known, _) = roots.add_parsable_certificates(authorities);
        ensure!(known > 0, "found no usable CA certificate; specify a PEM file with --cafile");
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build()?;
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier { verifier, any_name: self.insecure }));
        let config = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => {
                let chain = certificates("--cert", cert)?;
                let key = private_key("--key", key)?;
                builder.with_client_auth_cert(chain, key).context("--cert and --key")?
            }
            _ => builder.with_no_client_auth(),
        };
        Ok(TlsConnector::from(Arc::new(config)))
    }
}

/// Verifies the certificate chain, and also the host name unless `any_name` is set.
#[derive(Debug)]
struct Verifier {
    verifier: Arc<WebPkiServerVerifier>,
    any_name: bool,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        let verified =
            self.verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        match verified {
            // The name is checked last, so this error implies that the chain is valid.
            Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }))
                if self.any_name =>
            {
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rustls::ServerConfig;
    use rustls::pki_types::PrivateKeyDer;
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
        let arguments = TlsArguments { cafile: Some(cafile.into()), cert: None, key: None, insecure };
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
