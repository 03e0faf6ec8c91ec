//! The `[auth.postgres]` and `[auth.http]` tables that an import generates, for any broker.
//!
//! Start at [`Backends`].

use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};

use super::section::Section;

/// The upper bound of `auth.http.timeout`.
pub(super) const MAX_TIMEOUT_S: u32 = 10;

/// The tables of the backends, and what the rest of the configuration needs to know about them.
#[derive(Debug, Default)]
pub(super) struct Backends {
    pub(super) sections: Vec<Section>,
    /// The name and contents of each file that the tables refer to.
    pub(super) files: Vec<(String, String)>,
    /// The addresses of the services on this machine, which the node must not listen on.
    pub(super) local_addresses: Vec<String>,
    /// Whether the backends expect topics with the mount point.
    pub(super) include_mount_point: bool,
}

/// A secret or a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FileSource {
    /// The path of an existing file.
    Path(String),
    /// Text from the old configuration, which gets a file of its own.
    Content(String),
}

/// The connection to a PostgreSQL server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Database {
    /// `HOST:PORT`.
    pub(super) address: String,
    pub(super) user: String,
    pub(super) name: String,
    pub(super) sslmode: &'static str,
    /// The keys that name a file, such as `password_file`.
    pub(super) files: Vec<(&'static str, FileSource)>,
}

impl Backends {
    /// Starts `[auth.postgres]`. `dir` is the directory that its files will be in.
    pub(super) fn postgres_section(&mut self, database: &Database, dir: &Path) -> Section {
        let Database { address, user, name, sslmode, files } = database;
        let mut section = Section::new("[auth.postgres]");
        section.set(
            "url",
            format!("postgres://{}@{address}/{}?sslmode={sslmode}", encoded(user), encoded(name)),
        );
        for (key, source) in files {
            let name = format!("postgres.{}", key.trim_end_matches("_file"));
            section.set(key, self.path_of(source, &name, dir));
        }
        section
    }

    /// Returns the path of a file, and adds it under `name` if it does not exist yet.
    pub(super) fn path_of(&mut self, source: &FileSource, name: &str, dir: &Path) -> String {
        match source {
            FileSource::Path(path) => path.clone(),
            FileSource::Content(content) => {
                self.files.push((name.to_owned(), content.clone()));
                dir.join(name).display().to_string()
            }
        }
    }

    /// Records the port of a service if it is local. Otherwise the node might send the requests to its own API.
    pub(super) fn reserve_port(&mut self, url: &str) {
        let Some((host, Some(port))) = authority(url).map(split_port) else { return };
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        if host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified()) {
            self.local_addresses.push(format!("127.0.0.1:{port}"));
        }
    }
}

/// Returns the host and port of an HTTP or HTTPS URL.
pub(super) fn authority(url: &str) -> Option<&str> {
    url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?.split(['/', '?']).next()
}

/// Splits `HOST` or `HOST:PORT`.
pub(super) fn split_port(text: &str) -> (&str, Option<&str>) {
    let parts = text.rsplit_once(':').filter(|_| !text.ends_with(']'));
    parts.map_or((text, None), |(host, port)| (host, Some(port)))
}

/// Returns `HOST:PORT` for a URL, or `None` if either part is invalid.
pub(super) fn address(host: &str, port: &str) -> Option<String> {
    let port: u16 = port.parse().ok()?;
    if let Ok(ip) = host.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        return Some(format!("[{ip}]:{port}"));
    }
    (!host.is_empty() && host.bytes().all(is_unreserved)).then(|| format!("{host}:{port}"))
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_')
}

fn encoded(text: &str) -> PercentEncode<'_> {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, ESCAPED)
}
