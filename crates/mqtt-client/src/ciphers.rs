//! Evaluates an OpenSSL cipher list, for `--ciphers`. As in OpenSSL, the list does not apply to TLS 1.3.
//!
//! Start at [`Ciphers::parse`].

use rustls::{CipherSuite, SupportedCipherSuite};

/// The TLS 1.2 suites of rustls with their OpenSSL names, in OpenSSL's order.
const SUITES: [(&str, CipherSuite); 6] = [
    ("ECDHE-ECDSA-AES256-GCM-SHA384", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-RSA-AES256-GCM-SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-ECDSA-CHACHA20-POLY1305", CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("ECDHE-RSA-CHACHA20-POLY1305", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
    ("ECDHE-ECDSA-AES128-GCM-SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("ECDHE-RSA-AES128-GCM-SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
];

/// TLS 1.2 cipher suites in order of preference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ciphers(Vec<CipherSuite>);

impl Ciphers {
    /// Parses a list such as `ECDHE+AESGCM:!AES128`. Unknown words match nothing, and `@` directives are ignored.
    pub(super) fn parse(list: &str) -> Result<Self, String> {
        let mut chosen = Vec::new();
        let mut banned = Vec::new();
        for rule in list.split([':', ',', ' ', '@']) {
            let words = rule.trim_start_matches(['!', '-', '+']);
            let matching = SUITES.iter().filter(|(name, _)| words.split('+').all(|word| selects(word, name)));
            let mut matching: Vec<_> = matching.map(|(_, suite)| *suite).collect();
            match rule.chars().next() {
                Some('!') => banned.extend(matching),
                Some('-') => chosen.retain(|suite| !matching.contains(suite)),
                Some('+') => chosen.sort_by_key(|suite| matching.contains(suite)),
                _ => {
                    matching.retain(|suite| !chosen.contains(suite));
                    chosen.extend(matching);
                }
            }
        }
        chosen.retain(|suite| !banned.contains(suite));
        if chosen.is_empty() {
            let names = SUITES.map(|(name, _)| name).join(", ");
            return Err(format!("the list selects no supported cipher; include one of {names}"));
        }
        Ok(Self(chosen))
    }

    /// Removes the other TLS 1.2 suites, and orders the rest.
    pub(super) fn restrict(&self, suites: &mut Vec<SupportedCipherSuite>) {
        suites.retain(|suite| suite.tls13().is_some() || self.0.contains(&suite.suite()));
        suites.sort_by_key(|suite| self.0.iter().position(|chosen| *chosen == suite.suite()));
    }
}

fn selects(word: &str, name: &str) -> bool {
    match word {
        "ALL" | "DEFAULT" | "HIGH" | "TLSv1.2" | "ECDH" | "ECDHE" | "EECDH" | "kECDHE" | "kEECDH" => true,
        "AES" | "AES128" | "AES256" | "CHACHA20" | "ECDSA" => name.contains(word),
        "AESGCM" => name.contains("GCM"),
        "aECDSA" => name.contains("ECDSA"),
        "aRSA" => name.contains("RSA"),
        _ => word == name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected order is that of `openssl ciphers`.
    #[test]
    fn rules_add_remove_ban_and_reorder_suites() {
        let cases: [(&str, &[usize]); 5] = [
            ("DEFAULT@SECLEVEL=1", &[0, 1, 2, 3, 4, 5]),
            ("RC4-MD5:ECDHE-RSA-AES128-GCM-SHA256,CHACHA20", &[5, 2, 3]),
            ("ECDHE+AESGCM:!AES128:AES128", &[0, 1]),
            ("aRSA:-AES:AES128+aRSA", &[3, 5]),
            ("ECDSA:+AES256", &[2, 4, 0]),
        ];
        for (list, expected) in cases {
            let expected = expected.iter().map(|index| SUITES[*index].1).collect();
            assert_eq!(Ciphers::parse(list), Ok(Ciphers(expected)), "{list}");
        }
        assert!(Ciphers::parse("AES128-SHA").unwrap_err().contains("include one of ECDHE-"));
    }
}
