//! The setting `url`, in the forms that database providers print.
//!
//! No error repeats a part of it, because any part of a malformed URL could be a password. Start at [`Url::parse`].

use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode, TargetSessionAttrs};
use zwerm_connector::TlsMode;

const EXPECTED: &str = "expected a URL such as postgres://USER@HOST:5432/DATABASE";
const HAS_PASSWORD: &str = "a URL must not contain a password; put it in a file, and set password_file";
/// This remedy applies only to the sink.
pub(crate) const TLS_SETTINGS: &str = "use the settings tls, tls_mode, ca, cert and key";
/// The parameters that the client library handles.
const PASSED_ON: [&str; 5] =
    ["application_name", "channel_binding", "connect_timeout", "options", "target_session_attrs"];

/// The server settings that change how a value is converted, or which table a name means.
const CONVERSION_SETTINGS: [&str; 6] =
    ["datestyle", "intervalstyle", "lc_monetary", "search_path", "timezone", "timezone_abbreviations"];

/// A valid URL.
#[derive(Debug)]
pub(crate) struct Url {
    /// It is not empty.
    pub(crate) servers: Vec<Server>,
    /// The mode that `sslmode` asks for, if that is not the default.
    pub(crate) tls_mode: Option<TlsMode>,
    /// Whether `options` says in which order dates have their day and month.
    pub(crate) has_date_style: bool,
    /// The [`CONVERSION_SETTINGS`] in `options`, which a pooler may drop.
    pub(crate) conversion_settings: Vec<(String, String)>,
}

/// One of the hosts of a URL.
#[derive(Debug)]
pub(crate) struct Server {
    /// `HOST:PORT`.
    pub(crate) address: String,
    pub(crate) config: Config,
}

impl Url {
    /// With `writes`, only a primary among several hosts is used.
    pub(crate) fn parse(url: &str, has_tls: bool, writes: bool) -> Result<Self, String> {
        if !url.starts_with("postgres://") && !url.starts_with("postgresql://") {
            return Err(EXPECTED.to_owned());
        }
        let (base, query) = url.split_once('?').unwrap_or((url, ""));
        let mut tls_mode = None;
        let mut passed_on = Vec::new();
        for parameter in query.split_terminator('&') {
            match parameter.split_once('=').unwrap_or((parameter, "")) {
                (name, _) if name.to_ascii_lowercase().contains("password") => {
                    return Err(HAS_PASSWORD.to_owned());
                }
                (name, _) if PASSED_ON.contains(&name) => passed_on.push(parameter),
                ("sslmode", "verify-ca") if has_tls => tls_mode = Some(TlsMode::VerifyCa),
                ("sslmode", "require" | "verify-full") | ("sslrootcert", "system") | ("ssl", "true")
                    if has_tls => {}
                ("sslmode", "disable") if !has_tls => {}
                ("sslmode", "allow" | "prefer") | ("pgbouncer", _) => {}
                (name, _) if name.starts_with("ssl") => {
                    return Err(format!(
                        "an ssl parameter is unsupported, or contradicts tls; remove it, and {TLS_SETTINGS}"
                    ));
                }
                _ => {
                    return Err(format!(
                        "unsupported parameter; expected sslmode or one of {}",
                        PASSED_ON.join(", ")
                    ));
                }
            }
        }
        let mut all: Config = format!("{base}?{}", passed_on.join("&")).parse().map_err(|_| EXPECTED)?;
        if all.get_password().is_some() {
            return Err(HAS_PASSWORD.to_owned());
        }
        all.ssl_mode(if has_tls { SslMode::Require } else { SslMode::Disable });
        if writes && all.get_hosts().len() > 1 {
            all.target_session_attrs(TargetSessionAttrs::ReadWrite);
        }
        let servers =
            all.get_hosts().iter().zip(all.get_ports()).map(|(host, port)| Server::new(&all, host, *port));
        let servers =
            servers.collect::<Option<Vec<_>>>().filter(|servers| !servers.is_empty()).ok_or(EXPECTED)?;
        let conversion_settings = conversion_settings(all.get_options().unwrap_or_default());
        let has_date_style = conversion_settings.iter().any(|(name, value)| {
            name == "datestyle"
                && ["dmy", "mdy", "ymd"].iter().any(|order| value.to_ascii_lowercase().contains(order))
        });
        Ok(Self { servers, tls_mode, has_date_style, conversion_settings })
    }
}

/// Reads `-c NAME=VALUE` and `--NAME=VALUE` as the server does: white space separates them, unless a backslash escapes it.
fn conversion_settings(options: &str) -> Vec<(String, String)> {
    let mut words = vec![String::new()];
    let mut characters = options.chars();
    while let Some(character) = characters.next() {
        if character.is_ascii_whitespace() {
            words.push(String::new());
        } else if let Some(word) = words.last_mut() {
            word.extend(if character == '\\' { characters.next() } else { Some(character) });
        }
    }
    let setting = |word: &String| {
        let (name, value) =
            word.strip_prefix("-c").or(word.strip_prefix("--")).unwrap_or(word).split_once('=')?;
        let name = name.to_ascii_lowercase().replace('-', "_");
        CONVERSION_SETTINGS.contains(&name.as_str()).then(|| (name, value.to_owned()))
    };
    words.iter().filter_map(setting).collect()
}

impl Server {
    /// The library would try all hosts by itself, but would wait forever for one that accepts connections and then hangs.
    fn new(all: &Config, host: &Host, port: u16) -> Option<Self> {
        // A Unix socket would authenticate whoever defines a connector as the user that runs the node.
        let Host::Tcp(name) = host else { return None };
        if name.is_empty() || name.contains('@') {
            return None;
        }
        let mut config = Config::new();
        config
            .host(name)
            .port(port)
            .user(all.get_user().filter(|user| !user.is_empty())?)
            .ssl_mode(all.get_ssl_mode())
            .channel_binding(all.get_channel_binding())
            .target_session_attrs(all.get_target_session_attrs());
        if let Some(database) = all.get_dbname() {
            config.dbname(database);
        }
        if let Some(options) = all.get_options() {
            config.options(options);
        }
        if let Some(application) = all.get_application_name() {
            config.application_name(application);
        }
        if let Some(timeout) = all.get_connect_timeout() {
            config.connect_timeout(*timeout);
        }
        let address = if name.contains(':') { format!("[{name}]:{port}") } else { format!("{name}:{port}") };
        Some(Self { address, config })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversion_settings_are_read_in_each_form() {
        let found = conversion_settings(
            r"-c DateStyle=ISO,\ DMY  -cTimeZone=UTC --search-path=a endpoint=x -c work_mem=1",
        );
        let found: Vec<_> = found.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(found, ["datestyle=ISO, DMY", "timezone=UTC", "search_path=a"]);
    }
}
