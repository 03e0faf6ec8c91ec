//! Reads a PEM or DER file of revocation lists, and merges the lists of each issuer.
//!
//! A file is used completely or not at all, because a skipped list would admit revoked clients. Start at [`read`].

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use thiserror::Error;
use x509_parser::oid_registry::{OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_ISSUER};
use x509_parser::prelude::{
    ASN1Time, CertificateRevocationList, FromDer as _, ParsedExtension, X509Certificate, X509Extension,
};

use super::CrlVersion;
use super::certificate::{Certificate, Serial, name_text};
use crate::pem::{Pem, Sections};

/// The size limit of a file, which is enough for about a million entries.
const MAX_FILE_MIB: u64 = 64;

/// The ASN.1 tag of an object identifier. Every DER list has this byte, and text does not.
const OID_TAG: u8 = 0x06;

/// The reason why a file of revocation lists is unusable.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CrlProblem {
    /// The file cannot be read.
    #[error("cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    /// The file exceeds the size limit.
    #[error("is larger than {MAX_FILE_MIB} MiB; remove superseded lists from it")]
    TooLarge,
    /// The file is empty, or holds something else.
    #[error(
        "contains no revocation list (expected DER, or a PEM section X509 CRL); {0}; create a list with: openssl ca -gencrl"
    )]
    NoList(Sections),
    /// The file holds a certificate in DER.
    #[error("contains a certificate in DER, and no revocation list; create a list with: openssl ca -gencrl")]
    Certificate,
    /// The file cannot be parsed.
    #[error("is truncated or invalid; expected complete revocation lists, either all in PEM or all in DER")]
    Malformed,
    /// The list of this issuer was not signed by the trusted CA of that name.
    #[error(
        "the signature on the list of {0:?} does not match that CA in client_ca; sign the list with the CA's key, and \
         not with SHA-1 or MD5"
    )]
    Signature(String),
    /// A list cannot be interpreted by itself.
    #[error(
        "the list of {issuer:?} {feature}, which is unsupported; use a complete list of the CA's own certificates"
    )]
    Unsupported {
        /// The issuer of the list.
        issuer: String,
        /// What is unsupported about it.
        feature: String,
    },
}

/// The validity period of a list, in Unix time. Newer lists sort last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Validity {
    pub(super) this_update_s: u64,
    pub(super) next_update_s: Option<u64>,
}

impl Validity {
    pub(super) fn end_s(&self) -> u64 {
        self.next_update_s.unwrap_or(u64::MAX)
    }
}

/// The certificates of an issuer that a list is about. A list supersedes only those with the same scope.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Scope {
    /// The position of the signer in the CA file. A CA that changes its key has two certificates with one name.
    signer: Option<usize>,
    /// The issuing distribution point in DER, if the CA partitions its list.
    partition: Option<Vec<u8>>,
}

/// All lists of one issuer.
#[derive(Debug, Default)]
pub(super) struct IssuerLists {
    /// The serial numbers that are on any of them.
    pub(super) revoked: HashSet<Serial>,
    /// Whether any of them is about client certificates, and not only about subordinate CAs.
    pub(super) covers_clients: bool,
    newest: BTreeMap<Scope, Validity>,
    /// If the issuer is not among the authorities, the lists themselves, which only a client's chain can verify.
    pub(super) unverified: Vec<SignedList>,
}

/// The signed part of a list, its signature, and the Unix time at which it expires.
#[derive(Debug)]
pub(super) struct SignedList {
    pub(super) contents: Box<[u8]>,
    pub(super) signature: Box<[u8]>,
    pub(super) end_s: u64,
}

impl IssuerLists {
    /// Returns the validity of the current list that expires first.
    pub(super) fn validity(&self) -> Validity {
        self.newest.values().copied().min_by_key(Validity::end_s).unwrap_or_default()
    }

    pub(super) fn version(&self) -> CrlVersion {
        let this_update_s =
            self.newest.values().map(|validity| validity.this_update_s).max().unwrap_or_default();
        CrlVersion { this_update_s, revoked: self.revoked.len() }
    }

    fn add(&mut self, list: &CertificateRevocationList<'_>, signer: Option<usize>) {
        self.revoked.extend(list.iter_revoked_certificates().map(|entry| Serial::new(entry.raw_serial())));
        let point = list.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::IssuingDistributionPoint(point) => Some((point, extension.value)),
            _ => None,
        });
        self.covers_clients |= point
            .is_none_or(|(point, _)| !point.only_contains_ca_certs && !point.only_contains_attribute_certs);
        let seconds = |time: ASN1Time| u64::try_from(time.timestamp()).unwrap_or_default();
        let validity = Validity {
            this_update_s: seconds(list.last_update()),
            next_update_s: list.next_update().map(seconds),
        };
        if signer.is_none() {
            let (contents, signature) =
                (list.tbs_cert_list.as_ref().into(), (*list.signature_value.data).into());
            self.unverified.push(SignedList { contents, signature, end_s: validity.end_s() });
        }
        let newest =
            self.newest.entry(Scope { signer, partition: point.map(|(_, der)| der.to_vec()) }).or_default();
        *newest = validity.max(*newest);
    }
}

/// The lists of a file, by the name of their issuer.
pub(super) type Lists = BTreeMap<String, IssuerLists>;

/// Reads at least one list, and verifies the signatures of those whose issuer is among the authorities.
pub(super) fn read(file: &Path, authorities: &[Certificate]) -> Result<Lists, CrlProblem> {
    let mut bytes = Vec::new();
    let mut reader = File::open(file)?.take((MAX_FILE_MIB << 20) + 1);
    reader.read_to_end(&mut bytes)?;
    if reader.limit() == 0 {
        return Err(CrlProblem::TooLarge);
    }
    let mut lists = Lists::new();
    let sections = if bytes.contains(&OID_TAG) { vec![bytes.into()] } else { decode_pem(&bytes)? };
    for der in &sections {
        let mut rest = add_list(&mut lists, der, authorities)?;
        while !rest.trim_ascii().is_empty() {
            rest = add_list(&mut lists, rest, authorities)?;
        }
    }
    Ok(lists)
}

fn decode_pem(bytes: &[u8]) -> Result<Vec<CertificateRevocationListDer<'static>>, CrlProblem> {
    let pem = Pem::new(bytes);
    let sections: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(pem.text()).collect();
    let sections = sections.map_err(|_| CrlProblem::Malformed)?;
    if sections.is_empty() {
        return Err(CrlProblem::NoList(pem.sections()));
    }
    // The PEM parser skips a section whose first line is damaged.
    let delimiters = pem.text().split(|byte| *byte == b'\n').filter(|line| line.ends_with(b" CRL-----"));
    if delimiters.count() == 2 * sections.len() { Ok(sections) } else { Err(CrlProblem::Malformed) }
}

/// Adds the list at the start of `der`, and returns the bytes after it.
fn add_list<'a>(
    lists: &mut Lists,
    der: &'a [u8],
    authorities: &[Certificate],
) -> Result<&'a [u8], CrlProblem> {
    let (rest, list) = CertificateRevocationList::from_der(der).map_err(|_| {
        if X509Certificate::from_der(der).is_ok() { CrlProblem::Certificate } else { CrlProblem::Malformed }
    })?;
    let issuer = name_text(list.issuer());
    let of_entries = list.iter_revoked_certificates().flat_map(|entry| entry.extensions());
    if let Some(feature) = list.extensions().iter().chain(of_entries).find_map(unsupported_feature) {
        return Err(CrlProblem::Unsupported { issuer, feature });
    }
    let signer = authorities.iter().position(|authority| {
        authority.subject == issuer
            && authority.has_signed(list.tbs_cert_list.as_ref(), &list.signature_value.data)
    });
    if signer.is_none() && authorities.iter().any(|authority| authority.subject == issuer) {
        return Err(CrlProblem::Signature(issuer));
    }
    lists.entry(issuer).or_default().add(&list, signer);
    Ok(rest)
}

fn unsupported_feature(extension: &X509Extension<'_>) -> Option<String> {
    const INDIRECT: &str = "is an indirect list";
    match extension.parsed_extension() {
        _ if extension.oid == OID_X509_EXT_DELTA_CRL_INDICATOR => Some("is a delta list".to_owned()),
        _ if extension.oid == OID_X509_EXT_ISSUER => Some(INDIRECT.to_owned()),
        ParsedExtension::IssuingDistributionPoint(point) if point.indirect_crl => Some(INDIRECT.to_owned()),
        ParsedExtension::UnsupportedExtension { .. } | ParsedExtension::ParseError { .. }
            if extension.critical =>
        {
            Some(format!("has the critical extension {}", extension.oid))
        }
        _ => None,
    }
}
