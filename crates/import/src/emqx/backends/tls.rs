//! The `ssl` settings of EMQX's connection to a database or a service. Start at [`file()`].

use crate::backends::FileSource;
use crate::emqx::settings::Settings;
use crate::tree::Value;

pub(super) fn is_enabled(source: &Value) -> bool {
    source.text_of("ssl.enable") == Some("true")
}

/// Returns whether EMQX used TLS without verifying the server, which is its default.
pub(super) fn is_unverified(source: &Value) -> bool {
    let is_https = source.text_of("url").is_some_and(|url| url.starts_with("https://"));
    (is_https || is_enabled(source)) && source.text_of("ssl.verify") != Some("verify_peer")
}

/// Returns the file of a setting such as `cacertfile`, if it is used. Fails if its location is unknown.
pub(super) fn file(source: &Value, key: &str, settings: &Settings) -> Result<Option<FileSource>, String> {
    let value = source.text_of(&format!("ssl.{key}")).filter(|value| is_enabled(source) && !value.is_empty());
    value
        .map(|value| settings.pem_file(value).ok_or_else(|| format!("its ssl.{key} was not found")))
        .transpose()
}
