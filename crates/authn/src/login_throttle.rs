//! Brute-force protection. After too many failed logins a client is rejected for a while, before the expensive password
//! hash is computed.
//!
//! Failures are counted per user name and address, so that one misconfigured device does not lock out its whole site.
//! They are also counted per address across all names, with ten times the limit. Start at [`LoginThrottle::is_blocked`].

use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::window_counter::WindowCounter;

/// The per-address limit, as a multiple of the per-name limit.
const ADDRESS_LIMIT_FACTOR: u32 = 10;

/// The failed login counts, shared by all listeners of a node.
#[derive(Debug)]
pub(crate) struct LoginThrottle(Mutex<Counts>);

#[derive(Debug)]
struct Counts {
    names: WindowCounter,
    addresses: WindowCounter,
}

/// The scope and duration of a new lockout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lockout {
    /// This name from this address.
    Name(Duration),
    /// All logins from this address.
    Address(Duration),
}

impl LoginThrottle {
    /// Allows `limit` failed logins per minute, or any number if it is 0.
    pub(crate) fn new(limit: u32) -> Self {
        let names = WindowCounter::new(limit);
        let addresses = WindowCounter::new(limit.saturating_mul(ADDRESS_LIMIT_FACTOR));
        Self(Mutex::new(Counts { names, addresses }))
    }

    /// Returns whether a login is locked out. `address` is `None` if it is unknown.
    pub(crate) fn is_blocked(&self, name: &str, address: Option<IpAddr>, now: Instant) -> bool {
        let address = address.map(network);
        let counts = self.0.lock();
        counts.names.is_blocked(&(name, address), now)
            || address.is_some_and(|address| counts.addresses.is_blocked(&address, now))
    }

    /// Like [`record_failure`](Self::record_failure), but does not count it against the other names at the address.
    pub(crate) fn record_name_failure(&self, name: &str, address: Option<IpAddr>, now: Instant) {
        self.0.lock().names.record(&(name, address.map(network)), now);
    }

    /// Records a failed login, and returns the lockout that it starts, if any.
    pub(crate) fn record_failure(
        &self,
        name: &str,
        address: Option<IpAddr>,
        now: Instant,
    ) -> Option<Lockout> {
        let address = address.map(network);
        let mut counts = self.0.lock();
        let lockout =
            address.and_then(|address| counts.addresses.record(&address, now)).map(Lockout::Address);
        let name = counts.names.record(&(name, address), now).map(Lockout::Name);
        lockout.or(name)
    }
}

/// Returns the network that one subscriber typically controls: an IPv4 address, or an IPv6 /64.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Option<IpAddr> {
        Some(text.parse().unwrap())
    }

    #[test]
    fn blocking_one_name_spares_others_at_the_same_address() {
        let throttle = LoginThrottle::new(2);
        let now = Instant::now();
        let site = address("192.0.2.1");
        assert_eq!(
            [throttle.record_failure("pump", site, now), throttle.record_failure("pump", site, now)],
            [None, None]
        );
        assert_eq!(throttle.record_failure("pump", site, now), Some(Lockout::Name(Duration::from_secs(60))));
        let lockout = |name, from| throttle.is_blocked(name, from, now);
        assert!(lockout("pump", site) && !lockout("lamp", site) && !lockout("pump", address("192.0.2.2")));
        assert!(lockout("pump", address("::ffff:192.0.2.1")) && !lockout("pump", None));
    }

    #[test]
    fn failures_across_many_names_block_the_address() {
        let throttle = LoginThrottle::new(2);
        let now = Instant::now();
        let tries =
            (0..=20).map(|name| throttle.record_failure(&name.to_string(), address("2001:db8::1"), now));
        assert_eq!(tries.last(), Some(Some(Lockout::Address(Duration::from_secs(60)))));
        assert!(throttle.is_blocked("new", address("2001:db8::ffff"), now), "the whole /64 is blocked");
        assert!(!throttle.is_blocked("new", address("2001:db8:0:1::1"), now));
    }
}
