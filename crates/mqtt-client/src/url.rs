//! Parses the URL of the `-L` flag, `mqtt(s)://[username[:password]@]host[:port]/topic`, as mosquitto's clients do.
//!
//! There is no percent-decoding. Start at [`Url::from_str`].

use std::str::FromStr;

/// A broker address with optional credentials and a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Url {
    pub(super) tls: bool,
    pub(super) username: Option<String>,
    pub(super) password: Option<String>,
    pub(super) host: String,
    pub(super) port: Option<u16>,
    pub(super) topic: String,
}

impl FromStr for Url {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (scheme, rest) = text.split_once("://").ok_or("expected mqtt://host/topic")?;
        let tls = match scheme.to_ascii_lowercase().as_str() {
            "mqtt" => false,
            "mqtts" => true,
            _ => return Err(format!("unsupported scheme {scheme}; use mqtt or mqtts")),
        };
        let (authority, topic) =
            rest.split_once('/').filter(|(_, topic)| !topic.is_empty()).ok_or("the topic is missing")?;
        Ok(Self { tls, topic: topic.to_owned(), ..Self::from_authority(authority)? })
    }
}

/// Removes the brackets around an IPv6 address.
pub(super) fn without_brackets(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

impl Url {
    /// Parses `[username[:password]@]host[:port]` into a URL without TLS or a topic.
    pub(super) fn from_authority(authority: &str) -> Result<Self, String> {
        // Split at the last `@`, because a password may contain one.
        let (user, authority) =
            authority.rsplit_once('@').map_or((None, authority), |(user, authority)| (Some(user), authority));
        let (username, password) = match user.map(|user| user.split_once(':').ok_or(user)) {
            None => (None, None),
            Some(Ok((name, password))) => (Some(name), Some(password)),
            Some(Err(name)) => (Some(name), None),
        };
        // A colon inside the brackets of an IPv6 address does not introduce a port.
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => {
                (host, Some(port.parse().map_err(|_| format!("invalid port {port:?}"))?))
            }
            _ => (authority, None),
        };
        if host.is_empty() {
            return Err("the host is missing".to_owned());
        }
        let owned = |text: &str| text.to_owned();
        Ok(Self {
            tls: false,
            username: username.map(owned),
            password: password.map(owned),
            host: owned(host),
            port,
            topic: String::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_parts_are_parsed_and_most_are_optional() {
        let whole: Url = "mqtts://anna:p@:w@[::1]:8884/a//b".parse().unwrap();
        assert_eq!(
            (whole.tls, whole.host.as_str(), whole.port, whole.topic.as_str()),
            (true, "[::1]", Some(8884), "a//b")
        );
        assert_eq!((whole.username.as_deref(), whole.password.as_deref()), (Some("anna"), Some("p@:w")));
        let short: Url = "MQTT://anna@host/t".parse().unwrap();
        assert_eq!((short.tls, short.host.as_str(), short.port), (false, "host", None));
        assert_eq!((short.username.as_deref(), short.password), (Some("anna"), None));
        assert_eq!("mqtt://[::1]/t".parse::<Url>().unwrap().port, None);
        for (text, problem) in [
            ("host/t", "expected mqtt://"),
            ("http://host/t", "unsupported scheme http"),
            ("mqtt://host", "the topic is missing"),
            ("mqtt://host/", "the topic is missing"),
            ("mqtt://:1883/t", "the host is missing"),
            ("mqtt://host:port/t", "invalid port \"port\""),
        ] {
            let error = text.parse::<Url>().unwrap_err();
            assert!(error.starts_with(problem), "{text}: {error}");
        }
    }
}
