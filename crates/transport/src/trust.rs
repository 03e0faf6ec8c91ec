//! TLS for connections to other systems: which servers are trusted, and the client's own certificate.
//!
//! The system's authorities are held to the rules of the web. Certificates that an operator has configured also vouch for
//! what OpenSSL accepts: a server with one of these very certificates, X.509 version 1, and a host name that is only in
//! the common name. Start at [`Trust`].

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, InconsistentKeys, RootCertStore,
    SignatureScheme,
};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use crate::authority::authorities;
use crate::certificates::key_matches;
use crate::cryptography::provider;
use crate::version1;

/// What is checked about a server's certificate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Verification {
    /// Its authority, its validity period and its host name.
    #[default]
    Full,
    /// Its authority and its validity period.
    Authority,
    /// Only that it is one of the configured certificates.
    Pinned,
}

/// A client's certificate chain and private key.
#[derive(Debug)]
pub struct ClientIdentity(CertifiedKey);

impl ClientIdentity {
    /// Loads the key.
    ///
    /// # Errors
    /// Fails if the key is unsupported, or does not belong to the first certificate.
    pub fn new(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<Self, Error> {
        let key = provider().key_provider.load_private_key(key)?;
        if !key_matches(&*key, &chain)? {
            return Err(InconsistentKeys::KeyMismatch.into());
        }
        Ok(Self(CertifiedKey::new(chain, key)))
    }
}

/// The servers that a client accepts. The default accepts none.
#[derive(Debug)]
pub struct Trust {
    roots: RootCertStore,
    /// The configured certificates. Those that are not authorities are not in `roots`, and stand only for themselves.
    configured: Vec<CertificateDer<'static>>,
    verification: Verification,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Default for Trust {
    fn default() -> Self {
        let algorithms = provider().signature_verification_algorithms;
        Self {
            roots: RootCertStore::empty(),
            configured: Vec::new(),
            verification: Verification::Full,
            algorithms,
        }
    }
}

impl Trust {
    /// Trusts the configured certificates, or else the system's authorities, which it reads from the disk. Returns `None` if
    /// no certificate is usable.
    #[must_use]
    pub fn new(configured: Option<Vec<CertificateDer<'static>>>, verification: Verification) -> Option<Self> {
        let mut roots = RootCertStore::empty();
        match &configured {
            Some(certificates) => roots.add_parsable_certificates(authorities(certificates)),
            None => roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs),
        };
        let configured = configured.unwrap_or_default();
        let is_usable = !roots.is_empty() || configured.iter().any(|certificate| parse(certificate).is_ok());
        is_usable.then(|| Self { roots, configured, verification, ..Self::default() })
    }

    /// Builds a configuration without ALPN.
    ///
    /// # Errors
    /// Fails if rustls rejects the crypto provider.
    pub fn client_config(self, identity: Option<ClientIdentity>) -> Result<ClientConfig, Error> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self));
        Ok(match identity {
            Some(ClientIdentity(key)) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
            }
            None => builder.with_no_client_auth(),
        })
    }

    fn check_chain(
        &self,
        server: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let is_configured = self.configured.iter().any(|known| known == server);
        if self.verification == Verification::Pinned {
            return if is_configured { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) };
        }
        if is_configured {
            return Ok(version1::check_validity(&parse(server)?, now)?);
        }
        if let Some(old) = version1::parse(server) {
            return Ok(version1::verify(&old, &self.configured, &self.algorithms, now)?);
        }
        let server = ParsedCertificate::try_from(server)?;
        verify_server_cert_signed_by_trust_anchor(
            &server,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )
    }

    fn check_name(
        &self,
        server: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
    ) -> Result<(), Error> {
        // webpki applies name constraints only to alternative names, so the common name could evade them.
        let is_unconstrained = |issuer: &CertificateDer<'_>| {
            parse(issuer).is_ok_and(|issuer| matches!(issuer.name_constraints(), Ok(None)))
        };
        let may_use_common_name = || {
            !self.configured.is_empty()
                && self.configured.iter().all(is_unconstrained)
                && intermediates.iter().all(is_unconstrained)
        };
        let Some(legacy) =
            parse(server).ok().filter(|server| lacks_host_names(server, host) && may_use_common_name())
        else {
            return verify_server_name(&ParsedCertificate::try_from(server)?, host);
        };
        let names = legacy.subject().iter_common_name().filter_map(|name| name.as_str().ok());
        let presented: Vec<_> = names.map(str::to_owned).collect();
        if presented.iter().any(|name| matches_host(name, host)) {
            return Ok(());
        }
        Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into())
    }
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, CertificateError> {
    Ok(X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?.1)
}

/// As in libpq, the common name counts only if no alternative name is of the same kind as the host.
fn lacks_host_names(certificate: &X509Certificate<'_>, host: &ServerName<'_>) -> bool {
    let is_host = |name: &GeneralName<'_>| {
        matches!(
            (name, host),
            (GeneralName::DNSName(_), ServerName::DnsName(_))
                | (GeneralName::IPAddress(_), ServerName::IpAddress(_))
        )
    };
    let names = certificate.subject_alternative_name();
    names.is_ok_and(|names| names.is_none_or(|names| !names.value.general_names.iter().any(is_host)))
}

/// A wildcard stands for the first label of a DNS name.
fn matches_host(common_name: &str, host: &ServerName<'_>) -> bool {
    match (common_name.strip_prefix("*."), host) {
        (Some(domain), ServerName::DnsName(host)) => {
            host.as_ref().split_once('.').is_some_and(|(_, parent)| parent.eq_ignore_ascii_case(domain))
        }
        _ => common_name.eq_ignore_ascii_case(&host.to_str()),
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_chain(server, intermediates, now)?;
        if self.verification == Verification::Full {
            self.check_name(server, intermediates, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        version1::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        version1::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, GeneralSubtree, IsCa, KeyPair,
        NameConstraints,
    };
    use rustls::pki_types::pem::PemObject as _;

    use super::*;

    fn params(common_name: &str, names: &[&str]) -> CertificateParams {
        let mut params =
            CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>()).unwrap();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params
    }

    fn authority(mut params: CertificateParams) -> CertifiedIssuer<'static, KeyPair> {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    fn issue(params: &CertificateParams, issuer: &CertifiedIssuer<'_, KeyPair>) -> CertificateDer<'static> {
        params.signed_by(&KeyPair::generate().unwrap(), issuer).unwrap().into()
    }

    fn accepts(trust: &Trust, server: &CertificateDer<'_>, host: &str) -> bool {
        trust.verify_server_cert(server, &[], &host.try_into().unwrap(), &[], UnixTime::now()).is_ok()
    }

    #[test]
    fn each_verification_accepts_only_what_it_promises() {
        let ca = authority(params("ca", &["db"]));
        let mut constrained = params("ca", &[]);
        let permitted_subtrees = vec![GeneralSubtree::DnsName("example".to_owned())];
        constrained.name_constraints =
            Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
        let constrained = authority(constrained);
        let mut expired = params("db", &[]);
        expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
        let expired = issue(&expired, &ca);
        let pem = |text: &[u8]| CertificateDer::from_pem_slice(text).unwrap();
        let p521 = pem(include_bytes!("../tests/certificates/authority.crt"));
        let version1 = pem(include_bytes!("../tests/certificates/server.crt"));
        let named = |common_name, names| issue(&params(common_name, names), &ca);
        for (case, configured, server, host, expected) in [
            ("ordinary", ca.der(), &named("x", &["db"]), "db", [true, true, false]),
            ("self-signed", ca.der(), ca.der(), "db", [true, true, true]),
            ("self-signed for another host", ca.der(), ca.der(), "other", [false, true, true]),
            ("common name", ca.der(), &named("DB", &[]), "db", [true, true, false]),
            ("overridden common name", ca.der(), &named("db", &["other"]), "db", [false, true, false]),
            ("common name and an address", ca.der(), &named("db", &["10.0.0.5"]), "db", [true, true, false]),
            ("wildcard", ca.der(), &named("*.b.c", &[]), "a.b.c", [true, true, false]),
            ("wildcard for two labels", ca.der(), &named("*.b.c", &[]), "x.a.b.c", [false, true, false]),
            ("wildcard for an address", ca.der(), &named("*.0.0.1", &[]), "127.0.0.1", [false, true, false]),
            (
                "constrained",
                constrained.der(),
                &issue(&params("db", &[]), &constrained),
                "db",
                [false, true, false],
            ),
            ("another authority", constrained.der(), &named("db", &[]), "db", [false; 3]),
            ("expired", ca.der(), &expired, "db", [false; 3]),
            ("expired and configured", &expired, &expired, "db", [false, false, true]),
            ("version 1", &p521, &version1, "127.0.0.1", [true, true, false]),
            ("version 1 for another host", &p521, &version1, "127.0.0.2", [false, true, false]),
            ("version 1 of another authority", ca.der(), &version1, "127.0.0.1", [false; 3]),
        ] {
            let verdicts =
                [Verification::Full, Verification::Authority, Verification::Pinned].map(|verification| {
                    accepts(&Trust::new(Some(vec![configured.clone()]), verification).unwrap(), server, host)
                });
            assert_eq!(verdicts, expected, "{case}");
        }
    }

    #[test]
    fn a_configured_certificate_that_is_no_authority_stands_only_for_itself() {
        for is_ca in [IsCa::ExplicitNoCa, IsCa::NoCa] {
            let mut own = params("other", &["other"]);
            own.is_ca = is_ca;
            let own = CertifiedIssuer::self_signed(own, KeyPair::generate().unwrap()).unwrap();
            let trust = Trust::new(Some(vec![own.der().clone()]), Verification::Full).unwrap();
            assert!(accepts(&trust, own.der(), "other"));
            assert!(!accepts(&trust, &issue(&params("db", &["db"]), &own), "db"));
        }
    }

    #[test]
    fn an_authority_of_the_system_does_not_vouch_for_a_common_name() {
        let ca = authority(params("ca", &[]));
        let mut trust = Trust::default();
        trust.roots.add(ca.der().clone()).unwrap();
        assert!(accepts(&trust, &issue(&params("x", &["db"]), &ca), "db"));
        assert!(!accepts(&trust, &issue(&params("db", &[]), &ca), "db"));
    }
}
