//! What the connection and the headers of a request say about its sender. Start at [`Head`].

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, header};
use zwerm_access::is_forwarding_header;

use super::denied::Denied;
use crate::listener::Peer;

/// The beginning of the name of every session cookie. The rest identifies the cluster, because a browser shares its
/// cookies between all ports of a host.
pub(crate) const COOKIE_PREFIX: &str = "zwerm_session_";

/// The maximum number of session cookies that are looked up for one request.
const MAX_COOKIES: usize = 64;

const FETCH_SITE: &str = "sec-fetch-site";

/// The connection and the headers of a request.
#[derive(Debug, Clone)]
pub(crate) struct Head {
    pub(crate) peer: Peer,
    pub(crate) headers: HeaderMap,
}

impl Head {
    /// Returns the bearer token of the Authorization header (RFC 6750, section 2.1).
    pub(super) fn bearer(&self) -> Option<&[u8]> {
        const SCHEME: &[u8] = b"bearer ";
        let (scheme, token) =
            self.headers.get(header::AUTHORIZATION)?.as_bytes().split_at_checked(SCHEME.len())?;
        scheme.eq_ignore_ascii_case(SCHEME).then_some(token.trim_ascii())
    }

    /// Returns the values of the session cookies, which may include those of other clusters.
    pub(super) fn session_secrets(&self) -> Vec<&[u8]> {
        let lines = self.headers.get_all(header::COOKIE).into_iter();
        let cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let ours = cookies.filter_map(|cookie| cookie.trim_ascii().strip_prefix(COOKIE_PREFIX.as_bytes()));
        let secrets = ours.filter_map(|rest| rest.splitn(2, |byte| *byte == b'=').nth(1));
        secrets.filter(|secret| !secret.is_empty()).take(MAX_COOKIES).collect()
    }

    /// Checks that the request comes from the node's machine, and not through a proxy there.
    pub(crate) fn check_direct_loopback(&self) -> Result<(), Denied> {
        if !self.peer.is_local() {
            return Err(Denied::Remote);
        }
        if self.headers.keys().any(|name| is_forwarding_header(name.as_str())) {
            return Err(Denied::Proxied);
        }
        Ok(())
    }

    /// Returns whether the sender uses HTTPS, to this node or, according to a proxy, to that proxy.
    pub(crate) fn uses_https(&self) -> bool {
        let schemes = self.headers.get("x-forwarded-proto").and_then(|value| value.to_str().ok());
        let first = schemes.and_then(|schemes| schemes.split(',').next());
        self.peer.has_tls || first.is_some_and(|scheme| scheme.trim().eq_ignore_ascii_case("https"))
    }

    /// Returns whether the sender uses HTTPS or is on this machine. It believes proxy headers, so it can protect senders
    /// from their own mistakes, but must never grant access.
    pub(crate) fn is_confidential(&self) -> bool {
        let is_loopback =
            |hop: &str| hop.trim().parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback());
        let lines = self.headers.get_all("x-forwarded-for").into_iter();
        let mut hops = lines.flat_map(|line| line.to_str().unwrap_or_default().split(',')).peekable();
        self.uses_https()
            || match self.check_direct_loopback() {
                Err(Denied::Proxied) => hops.peek().is_some() && hops.all(is_loopback),
                direct => direct.is_ok(),
            }
    }

    /// Returns whether the request has one of the headers that a browser adds and a page cannot remove.
    pub(crate) fn is_from_browser(&self) -> bool {
        self.headers.contains_key(header::ORIGIN) || self.headers.contains_key(FETCH_SITE)
    }

    /// Returns whether a page that this node served under a loopback name sent the request.
    pub(super) fn is_from_local_page(&self) -> bool {
        let is_loopback = |host: String| {
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
        };
        self.headers.get(FETCH_SITE).is_some_and(|site| site == "same-origin")
            && self.host().is_some_and(is_loopback)
    }

    /// Returns whether a page of another origin sent the request. `SameSite` lets other ports and subdomains through.
    pub(super) fn is_cross_origin(&self) -> bool {
        self.headers.get(FETCH_SITE).is_some_and(|site| site != "same-origin" && site != "none")
    }

    /// Returns whether the request could come from a site whose DNS name was changed to point at this machine. Over
    /// plain HTTP, a browser adds neither `Origin` nor `Sec-Fetch-Site` to the GET requests of such a site.
    pub(crate) fn may_be_rebound(&self) -> bool {
        let is_fixed = |host: String| host == "localhost" || host.parse::<IpAddr>().is_ok();
        !self.peer.has_tls && self.headers.contains_key(header::HOST) && !self.host().is_some_and(is_fixed)
    }

    /// Checks for the header that a page of another origin can send only with a CORS permission, which zwerm never gives.
    pub(crate) fn check_csrf_header(&self) -> Result<(), Denied> {
        let is_set = self.headers.get("x-zwerm").is_some_and(|value| value == "1");
        if is_set { Ok(()) } else { Err(Denied::MissingCsrfHeader) }
    }

    /// Returns the host of the Host header in lower case, without the port or brackets.
    fn host(&self) -> Option<String> {
        let authority = Authority::try_from(self.headers.get(header::HOST)?.as_bytes()).ok()?;
        Some(authority.host().trim_matches(['[', ']']).to_ascii_lowercase())
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use super::*;

    fn head(ip: &str, headers: &[(&str, &str)]) -> Head {
        let address = SocketAddr::new(ip.parse().unwrap(), 1);
        let peer = Peer { address, destination: address, has_tls: false, owner_check: Arc::default() };
        let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        Head { peer, headers: headers.collect() }
    }

    #[test]
    fn only_direct_requests_from_a_loopback_address_are_local() {
        for local in ["127.0.0.1", "127.8.8.8", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(head(local, &[]).check_direct_loopback(), Ok(()), "{local}");
        }
        for remote in ["10.0.0.1", "::ffff:10.0.0.1", "2001:db8::1", "0.0.0.0"] {
            assert_eq!(head(remote, &[]).check_direct_loopback(), Err(Denied::Remote), "{remote}");
        }
        for name in ["x-forwarded-for", "forwarded", "x-forwarded-proto", "via"] {
            assert_eq!(head("::1", &[(name, "x")]).check_direct_loopback(), Err(Denied::Proxied), "{name}");
        }
    }

    #[test]
    fn a_sidecar_that_forwards_from_a_loopback_address_is_not_local() {
        for (source, destination, expected) in [
            ("127.0.0.1", "127.0.1.1", Ok(())),
            ("::ffff:127.0.0.1", "::ffff:127.0.1.1", Ok(())),
            ("127.0.0.6", "10.0.0.1", Err(Denied::Remote)),
            ("127.0.0.6", "127.0.0.1", Err(Denied::Remote)),
            ("127.0.0.1", "10.0.0.1", Err(Denied::Remote)),
            ("::1", "2001:db8::1", Err(Denied::Remote)),
        ] {
            let mut head = head(source, &[]);
            head.peer.destination.set_ip(destination.parse().unwrap());
            assert_eq!(head.check_direct_loopback(), expected, "{source} to {destination}");
        }
    }

    #[test]
    fn the_bearer_scheme_is_case_insensitive() {
        let cases =
            [("Bearer a", Some("a")), ("bearer  a", Some("a")), ("Bearer", None), ("Basic abc", None)];
        for (value, token) in cases {
            assert_eq!(
                head("::1", &[("authorization", value)]).bearer(),
                token.map(str::as_bytes),
                "{value}"
            );
        }
    }
}
