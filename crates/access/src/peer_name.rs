//! Patterns for the names in node certificates, in which `*` matches one whole component. Start at [`PeerName`].

use std::str::FromStr;

/// A DNS name (`*.zwerm-headless.mqtt.svc.cluster.local`) or a URI (`spiffe://example.org/ns/mqtt/sa/zwerm`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerName {
    text: String,
    kind: NameKind,
}

/// The type of a name, which determines the separator of its components.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameKind {
    /// A DNS name, whose components are separated by dots.
    Dns,
    /// A URI, whose components are separated by slashes.
    Uri,
}

impl NameKind {
    fn separator(self) -> char {
        match self {
            Self::Dns => '.',
            Self::Uri => '/',
        }
    }
}

impl PeerName {
    /// Creates a pattern for a DNS name without wildcards.
    #[must_use]
    pub fn exactly(name: &str) -> Self {
        Self { text: name.to_owned(), kind: NameKind::Dns }
    }

    /// Returns whether a name from a certificate matches this pattern.
    #[must_use]
    pub fn matches(&self, kind: NameKind, name: &str) -> bool {
        let separator = kind.separator();
        let fits = |(pattern, part): (&str, &str)| match kind {
            _ if pattern == "*" => !part.is_empty(),
            NameKind::Dns => pattern.eq_ignore_ascii_case(part),
            NameKind::Uri => pattern == part,
        };
        self.kind == kind
            && self.text.split(separator).count() == name.split(separator).count()
            && self.text.split(separator).zip(name.split(separator)).all(fits)
    }
}

impl FromStr for PeerName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let kind = if text.contains("://") { NameKind::Uri } else { NameKind::Dns };
        let mut parts = text.split(kind.separator());
        let is_valid_part =
            |part: &str| part == "*" || !part.contains('*') && (kind == NameKind::Uri || !part.is_empty());
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) || !parts.clone().all(is_valid_part) {
            return Err(format!(
                "invalid peer name {text:?}: expected a DNS name or a URI in which * matches one whole component, \
                 such as \"*.zwerm.example\""
            ));
        }
        if parts.all(|part| part == "*") {
            return Err(format!(
                "peer name {text:?} matches any name; specify the part that all nodes have in common"
            ));
        }
        Ok(Self { text: text.to_owned(), kind })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_one_whole_component() {
        let matches = |pattern: &str, kind, name| pattern.parse::<PeerName>().unwrap().matches(kind, name);
        let cases = [
            ("*.zwerm.mqtt.svc", NameKind::Dns, "zwerm-0.ZWERM.mqtt.svc", true),
            ("*.zwerm.mqtt.svc", NameKind::Dns, "*.zwerm.mqtt.svc", true),
            ("*.zwerm.mqtt.svc", NameKind::Dns, "a.b.zwerm.mqtt.svc", false),
            ("*.zwerm.mqtt.svc", NameKind::Dns, "zwerm.mqtt.svc", false),
            ("*.zwerm.mqtt.svc", NameKind::Dns, ".zwerm.mqtt.svc", false),
            ("node", NameKind::Dns, "node", true),
            ("node", NameKind::Dns, "node.example", false),
            ("spiffe://a/ns/*/sa/zwerm", NameKind::Uri, "spiffe://a/ns/mqtt/sa/zwerm", true),
            ("spiffe://a/ns/*/sa/zwerm", NameKind::Uri, "spiffe://a/ns/mqtt/x/sa/zwerm", false),
            ("spiffe://a/zwerm", NameKind::Uri, "spiffe://a/Zwerm", false),
            ("spiffe://a/zwerm", NameKind::Dns, "spiffe://a/zwerm", false),
        ];
        for (pattern, kind, name, wanted) in cases {
            assert_eq!(matches(pattern, kind, name), wanted, "{pattern} {name}");
        }
    }

    #[test]
    fn invalid_and_match_all_patterns_are_rejected() {
        for wrong in ["", "a b", "a..b", "node-*.example", "spiffe://x/a*", "ä.example"] {
            assert!(wrong.parse::<PeerName>().unwrap_err().contains("invalid peer name"), "{wrong}");
        }
        for wrong in ["*", "*.*.*"] {
            assert!(wrong.parse::<PeerName>().unwrap_err().contains("matches any name"), "{wrong}");
        }
    }
}
