//! Applies one version of a listener's revocation lists to certificate chains. Start at [`Checker::check`].

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::ASN1Time;

use super::certificate::Certificate;
use super::file::{self, IssuerLists, Lists, Validity};
use super::{CrlRejection, CrlStatus, CrlVersion};
use crate::certificates::CertificateProblem;
use crate::tls_config::CrlConfig;

/// The number of CAs above a certificate that are followed in the CA file, where CAs may have signed each other.
const MAX_DEPTH: u8 = 8;
/// The most certificates of a client whose signatures are followed.
const MAX_CHAIN: usize = 16;
/// The number of intermediate CAs for which the verification of their lists is remembered.
const MAX_SIGNERS: usize = 1_024;

/// The certificates that a client has presented, and the CA file with which they were verified. The file may supply
/// intermediate CAs, whose revocation must reach the client even after they are removed from it.
#[derive(Debug)]
pub(crate) struct Chain {
    presented: Box<[Certificate]>,
    authorities: Arc<[Certificate]>,
}

/// The revocation lists and CAs of a listener, as they were loaded together.
#[derive(Debug)]
pub(crate) struct Checker {
    config: CrlConfig,
    lists: Lists,
    authorities: Arc<[Certificate]>,
    /// The newest version of each issuer's lists that the listener has ever loaded.
    newest: BTreeMap<String, CrlVersion>,
    /// The results of [`signed_until`](Self::signed_until), because a list can be large.
    signers: Mutex<BTreeMap<Signer, Option<u64>>>,
}

/// The name and the public key of a CA.
type Signer = (String, Vec<u8>);

impl Checker {
    /// Reads the lists. Unchanged CAs are shared with `previous`, because open connections keep them in memory.
    pub(crate) fn load(
        config: &CrlConfig,
        authorities: &[CertificateDer<'_>],
        previous: Option<&Self>,
    ) -> Result<Self, CertificateProblem> {
        let authorities = Certificate::parse_all(authorities).map_err(|_| {
            CertificateProblem::UnusableCertificate(rustls::CertificateError::BadEncoding.into())
        })?;
        let authorities = match previous {
            Some(previous) if *previous.authorities == *authorities => Arc::clone(&previous.authorities),
            _ => authorities.into(),
        };
        let lists = file::read(&config.file, &authorities).map_err(CertificateProblem::Crl)?;
        let mut newest = previous.map(|previous| previous.newest.clone()).unwrap_or_default();
        for (issuer, lists) in &lists {
            let known = newest.entry(issuer.clone()).or_default();
            *known = lists.version().max(*known);
        }
        Ok(Self { config: config.clone(), lists, authorities, newest, signers: Mutex::default() })
    }

    /// Parses the verified certificates of a client, which begin with its own.
    pub(crate) fn chain<'a>(
        &self,
        presented: impl IntoIterator<Item = &'a CertificateDer<'a>>,
    ) -> Result<Chain, CrlRejection> {
        Ok(Chain {
            presented: Certificate::parse_all(presented)?,
            authorities: Arc::clone(&self.authorities),
        })
    }

    /// Checks a new client. Only the issuer of its own certificate must have a list.
    pub(crate) fn check(&self, chain: &Chain, now: UnixTime) -> Result<(), CrlRejection> {
        self.check_not_revoked(chain)?;
        let issuer = &chain.presented.first().ok_or(CrlRejection::Malformed)?.issuer;
        let lists = self.lists.get(issuer).filter(|lists| lists.covers_clients);
        let lists = lists.ok_or_else(|| CrlRejection::NoList(issuer.clone()))?;
        if self.config.reject_expired && lists.validity().end_s() <= now.as_secs() {
            return Err(CrlRejection::Expired(issuer.clone()));
        }
        self.check_signatures(chain, now)
    }

    /// Verifies the lists of the CAs that only the client's chain has (RFC 5280 section 6.3.3). It follows the signatures up from
    /// the client's own certificate, because a client can present any others.
    fn check_signatures(
        &self,
        Chain { presented, authorities }: &Chain,
        now: UnixTime,
    ) -> Result<(), CrlRejection> {
        if self.lists.values().all(|lists| lists.unverified.is_empty()) {
            return Ok(());
        }
        let mut reached: Vec<_> = presented.first().into_iter().collect();
        let mut at = 0;
        while let Some(&certificate) = reached.get(at) {
            let name = &certificate.issuer;
            let is_issuer = |other: &&Certificate| other.subject == *name && other.has_issued(certificate);
            for issuer in presented.iter().filter(is_issuer) {
                if !reached.contains(&issuer) {
                    reached.push(issuer);
                }
            }
            if reached.len() > MAX_CHAIN {
                return Err(CrlRejection::Malformed);
            }
            if let Some(lists) = self.lists.get(name).filter(|lists| !lists.unverified.is_empty()) {
                // The CA may have left the CA file during the handshake.
                let issuer = reached.iter().copied().chain(authorities.iter()).find(is_issuer);
                let end_s = issuer.and_then(|issuer| self.signed_until(issuer, lists));
                let end_s = end_s.ok_or_else(|| CrlRejection::Signature(name.clone()))?;
                if at == 0 && self.config.reject_expired && end_s <= now.as_secs() {
                    return Err(CrlRejection::Expired(name.clone()));
                }
            }
            at += 1;
        }
        Ok(())
    }

    /// Returns when the last of the lists that a CA has signed expires, or `None` if it has signed none.
    fn signed_until(&self, issuer: &Certificate, lists: &IssuerLists) -> Option<u64> {
        let signer = (issuer.subject.clone(), issuer.public_key().unwrap_or_default().to_vec());
        let known = self.signers.lock().get(&signer).copied();
        known.unwrap_or_else(|| {
            let signed =
                lists.unverified.iter().filter(|list| issuer.has_signed(&list.contents, &list.signature));
            let end_s = signed.map(|list| list.end_s).max();
            let mut signers = self.signers.lock();
            if signers.len() < MAX_SIGNERS {
                signers.insert(signer, end_s);
            }
            end_s
        })
    }

    /// Checks a connected client, which a missing or expired list does not affect.
    pub(super) fn check_not_revoked(&self, chain: &Chain) -> Result<(), CrlRejection> {
        let Chain { presented, authorities } = chain;
        let own = presented.first().filter(|own| self.is_listed(own));
        let revoked =
            own.or_else(|| presented.iter().find_map(|each| self.find_revoked(each, authorities, MAX_DEPTH)));
        revoked.map_or(Ok(()), |revoked| {
            Err(CrlRejection::Revoked {
                serial: revoked.serial.to_string(),
                subject: revoked.subject.clone(),
                issuer: revoked.issuer.clone(),
            })
        })
    }

    fn is_listed(&self, certificate: &Certificate) -> bool {
        self.lists.get(&certificate.issuer).is_some_and(|lists| lists.revoked.contains(&certificate.serial))
    }

    /// Returns the certificate if it is revoked, or else a revoked CA above it in the CA file.
    fn find_revoked<'a>(
        &self,
        certificate: &'a Certificate,
        authorities: &'a [Certificate],
        depth: u8,
    ) -> Option<&'a Certificate> {
        // A root cannot revoke itself, and often has the same serial number as the first certificate that it issued.
        if self.is_listed(certificate) && !certificate.is_root(authorities) {
            return Some(certificate);
        }
        let depth = depth.checked_sub(1)?;
        let mut revoked = None;
        let mut valid = Vec::new();
        for issuer in authorities.iter().filter(|authority| authority.subject == certificate.issuer) {
            let depth = if issuer.subject == issuer.issuer { 0 } else { depth };
            match self.find_revoked(issuer, authorities, depth) {
                None => valid.push(issuer),
                found => revoked = found,
            }
        }
        // The successor of a revoked CA may have the same name.
        revoked.filter(|_| !valid.iter().any(|issuer| issuer.has_issued(certificate)))
    }

    pub(crate) fn status(&self, load_error: Option<String>, rejected_total: u64) -> CrlStatus {
        let first =
            self.lists.values().map(IssuerLists::validity).min_by_key(Validity::end_s).unwrap_or_default();
        let is_rolled_back =
            |(issuer, lists): &(&String, &IssuerLists)| self.newest.get(*issuer) > Some(&lists.version());
        CrlStatus {
            versions: self.lists.iter().map(|(issuer, lists)| (issuer.clone(), lists.version())).collect(),
            rolled_back: self.lists.iter().find(is_rolled_back).map(|(issuer, _)| issuer.clone()),
            path: self.config.file.clone(),
            this_update_s: first.this_update_s,
            next_update_s: first.next_update_s,
            revoked: self.lists.values().map(|lists| lists.revoked.len()).sum(),
            rejects_when_expired: self.config.reject_expired,
            load_error,
            rejected_total,
        }
    }

    /// Describes the lists that have expired, and the CAs that are revoked or have no list.
    pub(crate) fn warnings(&self, now: UnixTime) -> Vec<String> {
        let consequence = if self.config.reject_expired {
            "new clients of this CA are rejected"
        } else {
            "later revocations may be missing"
        };
        let expired = self.lists.iter().filter_map(|(issuer, lists)| {
            let end_s = lists.validity().next_update_s.filter(|end_s| *end_s <= now.as_secs())?;
            let end = ASN1Time::from_timestamp(end_s.try_into().ok()?).ok()?;
            Some(format!("the list of {issuer:?} expired on {end}, so {consequence}; renew the list"))
        });
        let unusable = self.authorities.iter().filter_map(|authority| {
            let name = &authority.subject;
            if self.find_revoked(authority, &self.authorities, MAX_DEPTH).is_some() {
                return Some(format!("the CA {name:?} is revoked, so its clients are rejected; remove it from client_ca"));
            }
            (!self.lists.contains_key(name)).then(|| {
                format!("the CA {name:?} has no list, so client certificates that it signed itself are rejected; add its list")
            })
        });
        expired
            .chain(unusable)
            .map(|warning| format!("crl: {}: {warning}", self.config.file.display()))
            .collect()
    }
}
