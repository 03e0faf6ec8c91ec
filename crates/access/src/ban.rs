//! Bans, which block a client ID, user name or IP range from connecting, temporarily or permanently, regardless of ACL
//! rules.
//!
//! The caller supplies the current time. Start at [`crate::Policy::find_ban`].

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use sha2::{Digest as _, Sha256};

use crate::pattern::is_name;
use crate::rule::{RuleError, address};

/// The maximum number of bans.
pub const MAX_BANS: usize = 10_000;

/// The number of characters that an abbreviated name keeps. With its hash, it must fit into a name.
const ABBREVIATED_CHARS: usize = 48;

/// The target of a ban.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BanTarget {
    /// Any client with this client ID.
    ClientId(Arc<str>),
    /// Any client that presents this user name, whether or not it is authenticated.
    User(Arc<str>),
    /// Any client in this address range. This must remain the last variant; see [`crate::Policy::find_ban`].
    Address(IpNet),
}

/// The expiry and reason of a ban.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ban {
    /// The expiry in milliseconds since the Unix epoch, or `None` for a permanent ban.
    pub until_ms: Option<u64>,
    /// A human-readable reason; may be empty.
    pub reason: String,
}

impl Ban {
    /// Returns whether the ban is still active at `now_ms`.
    #[must_use]
    pub fn is_active(&self, now_ms: u64) -> bool {
        self.until_ms.is_none_or(|until_ms| now_ms < until_ms)
    }
}

impl BanTarget {
    /// Returns the name under which a client ID or user name is banned. One that is too long for the policy, or has control
    /// characters, is abbreviated to its printable beginning and a hash. Bans store the result, so it must never change.
    #[must_use]
    pub fn stored_name(name: &str) -> Arc<str> {
        if name.is_empty() || is_name(name) {
            return name.into();
        }
        let printable = name.chars().map(|character| if character.is_control() { '?' } else { character });
        let beginning: String = printable.take(ABBREVIATED_CHARS).collect();
        let hash = Sha256::digest(name).iter().take(16).fold(0, |hash, byte| hash << 8 | u128::from(*byte));
        format!("{beginning}~{hash:032x}").into()
    }

    /// Parses an IP address or a range such as `10.0.0.0/24`.
    ///
    /// # Errors
    /// Fails if `text` is neither.
    pub fn address(text: &str) -> Result<Self, RuleError> {
        address(text).map(Self::range)
    }

    /// Returns the client ID, user name or range, without its kind.
    #[must_use]
    pub fn name(&self) -> String {
        match self {
            Self::ClientId(name) | Self::User(name) => name.to_string(),
            Self::Address(range) if range.prefix_len() == range.max_prefix_len() => range.addr().to_string(),
            Self::Address(range) => range.to_string(),
        }
    }

    /// Normalizes a range: clears the host bits and converts an IPv4-mapped range to IPv4.
    fn range(range: IpNet) -> Self {
        let mapped = match range.addr().to_canonical() {
            address @ IpAddr::V4(_) => {
                let beyond = range.max_prefix_len().saturating_sub(32);
                range.prefix_len().checked_sub(beyond).and_then(|length| IpNet::new(address, length).ok())
            }
            IpAddr::V6(_) => None,
        };
        Self::Address(mapped.unwrap_or(range).trunc())
    }
}

/// Formats the target as `client id pump-7`, `user anna` or `address 10.0.0.0/24`.
impl fmt::Display for BanTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self {
            Self::ClientId(_) => "client id",
            Self::User(_) => "user",
            Self::Address(_) => "address",
        };
        write!(f, "{kind} {}", self.name())
    }
}

/// Returns every range that contains `address`, one per prefix length.
pub(crate) fn ranges(address: IpAddr) -> impl Iterator<Item = BanTarget> {
    let host = IpNet::from(address.to_canonical());
    let range =
        move |length| IpNet::new(host.addr(), length).ok().map(|range| BanTarget::Address(range.trunc()));
    (0..=host.max_prefix_len()).filter_map(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_has_a_valid_and_stable_stored_form() {
        assert_eq!(&*BanTarget::stored_name("pump-7"), "pump-7");
        assert_eq!(&*BanTarget::stored_name("pump-7\n"), "pump-7?~b0cfde127681ff59d98eec75ebb8fe9d");
        let [one, other] = ["a", "b"].map(|end| BanTarget::stored_name(&("🦀".repeat(16_000) + end)));
        assert!(is_name(&one) && one != other);
    }
}
