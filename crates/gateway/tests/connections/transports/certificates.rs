//! Test certificates, and TLS clients that trust them. Start at `TestCa::new`.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion};
use tempfile::TempDir;
use zwerm_transport::{ClientCertificates, TlsConfig, TlsVersion};

use super::dial;

/// A self-signed CA.
pub struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    der: CertificateDer<'static>,
}

/// A certificate and its private key.
pub struct CertWithKey {
    pub cert: String,
    pub key: String,
    der: CertificateDer<'static>,
    key_der: Vec<u8>,
    serial: u64,
}

fn params(names: &[&str], common_name: &str) -> CertificateParams {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.distinguished_name = DistinguishedName::new();
    if !common_name.is_empty() {
        params.distinguished_name.push(DnType::CommonName, common_name);
    }
    params
}

impl TestCa {
    pub fn new(name: &str) -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = params(&[], name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).unwrap();
        Self { pem: certificate.pem(), der: certificate.der().clone(), issuer: Issuer::new(params, key) }
    }

    fn sign(&self, names: &[&str], common_name: &str, usage: ExtendedKeyUsagePurpose) -> CertWithKey {
        let key = KeyPair::generate().unwrap();
        let mut params = params(names, common_name);
        params.extended_key_usages = vec![usage];
        let serial: u64 = rand::random();
        params.serial_number = Some(serial.into());
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let cert = certificate.pem();
        let der = certificate.der().clone();
        CertWithKey { cert, key: key.serialize_pem(), der, key_der: key.serialize_der(), serial }
    }

    /// Issues a server certificate for 127.0.0.1 and localhost.
    pub fn server(&self) -> CertWithKey {
        self.sign(&["127.0.0.1", "localhost"], "node", ExtendedKeyUsagePurpose::ServerAuth)
    }

    /// Issues a client certificate with an optional subject alternative name. An empty common name is omitted.
    pub fn client(&self, common_name: &str, alternative: Option<&str>) -> CertWithKey {
        let names: Vec<&str> = alternative.into_iter().collect();
        self.sign(&names, common_name, ExtendedKeyUsagePurpose::ClientAuth)
    }

    /// Returns a revocation list in PEM.
    pub fn crl(&self, revoked: &[&CertWithKey], expiry_year: i32) -> String {
        let this_update = date_time_ymd(2020, 1, 1);
        let entries = revoked.iter().map(|certificate| RevokedCertParams {
            serial_number: certificate.serial.into(),
            revocation_time: this_update,
            reason_code: None,
            invalidity_date: None,
        });
        let params = CertificateRevocationListParams {
            this_update,
            next_update: date_time_ymd(expiry_year, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: entries.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).unwrap().pem().unwrap()
    }

    /// Returns a TLS client that trusts this CA.
    pub fn tls_client(&self) -> TlsClient {
        TlsClient::new(&self.der, rustls::DEFAULT_VERSIONS, None)
    }

    pub fn tls_client_with(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        identity: Option<&CertWithKey>,
    ) -> TlsClient {
        TlsClient::new(&self.der, versions, identity)
    }
}

/// A TLS client whose connections can resume its earlier sessions.
#[derive(Clone)]
pub struct TlsClient(Arc<ClientConfig>);

pub type TlsStream = StreamOwned<ClientConnection, TcpStream>;

impl TlsClient {
    #[expect(deprecated, reason = "ring is the only TLS provider; it lacks post-quantum key exchange")]
    fn new(
        root: &CertificateDer<'static>,
        versions: &[&'static SupportedProtocolVersion],
        identity: Option<&CertWithKey>,
    ) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add(root.clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_protocol_versions(versions)
            .unwrap()
            .with_root_certificates(roots);
        let config = match identity {
            Some(identity) => {
                let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(identity.key_der.clone()));
                builder.with_client_auth_cert(vec![identity.der.clone()], key).unwrap()
            }
            None => builder.with_no_client_auth(),
        };
        Self(Arc::new(config))
    }

    /// Connects. The handshake runs on the first read or write.
    pub fn dial(&self, address: SocketAddr) -> TlsStream {
        self.over(dial(address))
    }

    pub fn over(&self, stream: TcpStream) -> TlsStream {
        let connection = ClientConnection::new(Arc::clone(&self.0), "127.0.0.1".try_into().unwrap()).unwrap();
        StreamOwned::new(connection, stream)
    }
}

/// The certificate and key files of a listener.
pub struct Files {
    dir: TempDir,
}

impl Files {
    pub fn new(server: &CertWithKey) -> Self {
        let files = Self { dir: tempfile::tempdir().unwrap() };
        files.replace(server);
        files
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        // Replace the file atomically, as certificate renewal tools do.
        fs::write(self.path("new"), text).unwrap();
        fs::rename(self.path("new"), self.path(name)).unwrap();
    }

    pub fn replace(&self, server: &CertWithKey) {
        self.write("cert.pem", &server.cert);
        self.write("key.pem", &server.key);
    }

    pub fn config(&self) -> TlsConfig {
        let cert = self.path("cert.pem");
        let key = self.path("key.pem");
        TlsConfig { cert, key, min_version: TlsVersion::V1_2, client: None }
    }

    /// Like `config`, but verifies client certificates against the given CA.
    pub fn config_with(&self, client_ca: &TestCa, required: bool, as_username: bool) -> TlsConfig {
        self.write("clients.pem", &client_ca.pem);
        let client = ClientCertificates { ca: self.path("clients.pem"), required, as_username, crl: None };
        TlsConfig { client: Some(client), ..self.config() }
    }
}
