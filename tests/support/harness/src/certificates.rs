//! Test certificates: a generated CA, with a server and a client certificate that it has signed.
//!
//! Start at [`Certificates::generate`].

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore, ServerConfig, crypto};

/// The common name in the client certificate.
pub const CLIENT_NAME: &str = "pump-7";

/// A set of PEM files in one directory.
#[derive(Debug, Clone)]
pub struct Certificates {
    dir: PathBuf,
}

impl Certificates {
    /// Generates a CA, a server certificate for 127.0.0.1 and localhost, and a client certificate.
    ///
    /// # Errors
    /// Fails if the directory cannot be written.
    pub fn generate(dir: &Path) -> Result<Self> {
        Self::generate_for(dir, &["127.0.0.1", "localhost"])
    }

    /// Generates the same files as `generate`, with these names and addresses in the server certificate.
    ///
    /// # Errors
    /// Fails if the directory cannot be written.
    pub fn generate_for(dir: &Path, server: &[&str]) -> Result<Self> {
        let key = KeyPair::generate()?;
        let mut params = params(&[], "zwerm test authority")?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // Strict clients, such as Python's, require this and the authority key identifier below.
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        fs::write(dir.join("ca.pem"), params.self_signed(&key)?.pem())?;
        let issuer = Issuer::new(params, key);
        let list = rcgen::CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2020, 1, 1),
            next_update: rcgen::date_time_ymd(2120, 1, 1),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        fs::write(dir.join("crl.pem"), list.signed_by(&issuer)?.pem()?)?;
        let signed = [
            ("server", server, "node", ExtendedKeyUsagePurpose::ServerAuth),
            ("client", &[], CLIENT_NAME, ExtendedKeyUsagePurpose::ClientAuth),
        ];
        for (file, names, common_name, usage) in signed {
            let key = KeyPair::generate()?;
            let mut params = self::params(names, common_name)?;
            params.extended_key_usages = vec![usage];
            params.use_authority_key_identifier_extension = true;
            fs::write(dir.join(format!("{file}.pem")), params.signed_by(&key, &issuer)?.pem())?;
            fs::write(dir.join(format!("{file}.key")), key.serialize_pem())?;
        }
        Ok(Self { dir: dir.to_owned() })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Returns the path of the CA certificate.
    #[must_use]
    pub fn ca(&self) -> PathBuf {
        self.file("ca.pem")
    }

    /// Returns the path of the CA's revocation list, which is empty.
    #[must_use]
    pub fn crl(&self) -> PathBuf {
        self.file("crl.pem")
    }

    /// Returns the paths of the server certificate and its key.
    #[must_use]
    pub fn server(&self) -> (PathBuf, PathBuf) {
        (self.file("server.pem"), self.file("server.key"))
    }

    /// Returns the paths of the client certificate and its key.
    #[must_use]
    pub fn client(&self) -> (PathBuf, PathBuf) {
        (self.file("client.pem"), self.file("client.key"))
    }

    /// Returns a TLS configuration for rumqttc that trusts the CA and presents the client certificate.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub fn rustls(&self) -> Result<Arc<ClientConfig>> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.ca()).context("reading the CA certificate")?)?;
        let (cert, key) = self.client();
        let (chain, key) = identity(&cert, &key)?;
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)?;
        Ok(Arc::new(config))
    }

    /// Returns a TLS configuration for a test's own server, which does not request client certificates.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub fn rustls_server(&self) -> Result<Arc<ServerConfig>> {
        let (cert, key) = self.server();
        let (chain, key) = identity(&cert, &key)?;
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, key)?;
        Ok(Arc::new(config))
    }
}

#[expect(
    deprecated,
    reason = "ring is the only provider in the build, and tests need no post-quantum algorithms"
)]
fn provider() -> Arc<crypto::CryptoProvider> {
    Arc::new(crypto::ring::default_provider())
}

fn identity(cert: &Path, key: &Path) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
    let cert = CertificateDer::from_pem_file(cert).context("reading the certificate")?;
    Ok((vec![cert], PrivateKeyDer::from_pem_file(key).context("reading the key")?))
}

fn params(names: &[&str], common_name: &str) -> Result<CertificateParams> {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    Ok(params)
}
