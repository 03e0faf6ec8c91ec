//! The `[http.sso]` section and its validation. The keys that verify tokens are read at startup. Start at [`check`].

use std::path::PathBuf;

use crate::check_backends::{dependencies, reject};
use crate::{ANY_AUDIENCE, Config, InvalidKey, JwtConfig, OneOrMore, jwks_url};

/// The `[http.sso]` section.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SsoConfig {
    /// The file or URL of the public keys. `None` disables single sign-on.
    pub keys: Option<String>,
    /// The PEM file with the CAs for the URL in `keys`. `None` means the system's CAs.
    pub ca: Option<PathBuf>,
    /// The required issuer. It is set if and only if `keys` is.
    pub issuer: Option<String>,
    /// The accepted audiences.
    pub audience: OneOrMore,
    /// The claim with the name of the person.
    pub user: String,
    /// The claim with the groups.
    pub groups: String,
    /// The groups that have the role `read`.
    pub read_groups: OneOrMore,
    /// The groups that have the role `operate`.
    pub operate_groups: OneOrMore,
    /// The groups that have the role `admin`.
    pub admin_groups: OneOrMore,
    /// The page that ends a browser's session with the proxy.
    pub logout_url: String,
}

impl Default for SsoConfig {
    fn default() -> Self {
        Self {
            keys: None,
            ca: None,
            issuer: None,
            audience: OneOrMore::default(),
            user: "email".into(),
            groups: "groups".into(),
            read_groups: OneOrMore::default(),
            operate_groups: OneOrMore::default(),
            admin_groups: OneOrMore::default(),
            logout_url: "/oauth2/sign_out".into(),
        }
    }
}

/// Returns the first key that is invalid, or that would be ignored.
pub(super) fn check(config: &Config) -> Result<(), InvalidKey> {
    let sso = &config.http.sso;
    let Some(keys) = &sso.keys else { return dependencies(config, "http.sso", |_| Some("http.sso.keys")) };
    let url = jwks_url(keys).map_err(|problem| InvalidKey { key: "http.sso.keys".into(), problem })?;
    if sso.ca.is_some() && !url.is_some_and(|url| url.has_tls()) {
        return reject("http.sso.ca", "has no effect without an https:// URL in http.sso.keys");
    }
    values(sso)?;
    let Some(issuer) = &sso.issuer else {
        return reject("http.sso.keys", "requires http.sso.issuer, the value of iss in the ID tokens");
    };
    if sso.audience.0.is_empty() {
        return reject("http.sso.keys", "requires http.sso.audience, the client ID of the proxy");
    }
    if [&sso.read_groups, &sso.operate_groups, &sso.admin_groups].iter().all(|groups| groups.0.is_empty()) {
        let problem = "requires http.sso.read_groups, http.sso.operate_groups or http.sso.admin_groups, because only \
             a group gives a person a role";
        return reject("http.sso.keys", problem);
    }
    if overlaps(&config.auth.jwt, issuer, &sso.audience.0) {
        let problem = "overlaps with auth.jwt.audience, so the tokens of MQTT clients cannot be told from those of \
             people; give the two different audiences, or list only other issuers in auth.jwt.issuer";
        return reject("http.sso.audience", problem);
    }
    Ok(())
}

fn values(sso: &SsoConfig) -> Result<(), InvalidKey> {
    for (key, values) in [
        ("http.sso.issuer", sso.issuer.as_slice()),
        ("http.sso.audience", sso.audience.0.as_slice()),
        ("http.sso.read_groups", sso.read_groups.0.as_slice()),
        ("http.sso.operate_groups", sso.operate_groups.0.as_slice()),
        ("http.sso.admin_groups", sso.admin_groups.0.as_slice()),
        ("http.sso.keys", sso.keys.as_slice()),
        ("http.sso.user", std::slice::from_ref(&sso.user)),
        ("http.sso.groups", std::slice::from_ref(&sso.groups)),
    ] {
        if values.iter().any(String::is_empty) {
            return reject(key, "is empty");
        }
        if values.iter().any(|value| value == "*") {
            return reject(key, "does not support wildcards; give the exact value");
        }
    }
    // The dashboard navigates to it, so other schemes could run scripts.
    if !["/", "https://", "http://"].iter().any(|start| sso.logout_url.starts_with(start)) {
        let problem = "invalid URL: expected a path such as \"/oauth2/sign_out\", or an https:// URL";
        return reject("http.sso.logout_url", problem);
    }
    Ok(())
}

/// Returns whether `[auth.jwt]` accepts tokens with this issuer and one of these audiences. Its public keys are not compared,
/// because two files or URLs can have the same keys. A shared secret never verifies an ID token.
fn overlaps(devices: &JwtConfig, issuer: &str, audiences: &[String]) -> bool {
    let issuers = &devices.issuer.0;
    !devices.keys.0.is_empty()
        && (issuers.is_empty() || issuers.iter().any(|accepted| accepted == issuer))
        && devices.audience.0.iter().any(|accepted| accepted == ANY_AUDIENCE || audiences.contains(accepted))
}

#[cfg(test)]
mod tests {
    use crate::{Config, Override, Sources};

    const MINIMAL: [&str; 4] =
        ["http.sso.keys=k", "http.sso.issuer=id", "http.sso.audience=web", "http.sso.read_groups=staff"];

    /// Returns the error, or an empty string.
    fn error(settings: &[&str]) -> String {
        let flag = |setting: &&str| {
            let (key, value) = setting.split_once('=').unwrap();
            Override { flag: "--set".into(), key: key.into(), value: value.into() }
        };
        let sources = Sources { flags: settings.iter().map(flag).collect(), ..Sources::default() };
        Config::load(&sources).err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn keys_an_issuer_an_audience_and_a_group_are_required() {
        assert_eq!(error(&MINIMAL), "");
        for (index, setting) in MINIMAL.iter().enumerate() {
            let mut others = MINIMAL.to_vec();
            others.remove(index);
            let (missing, _) = setting.split_once('=').unwrap();
            let verb = if index == 0 { "has no effect without" } else { "requires" };
            assert!(error(&others).contains(&format!("{verb} {missing}")), "{missing}: {}", error(&others));
        }
    }

    #[test]
    fn invalid_values_are_rejected() {
        for (setting, expected) in [
            ("http.sso.keys=ftp://id", "http.sso.keys: "),
            ("http.sso.issuer=", "http.sso.issuer: "),
            ("http.sso.audience=*", "http.sso.audience: does not support wildcards"),
            ("http.sso.admin_groups=*", "http.sso.admin_groups: does not support wildcards"),
            ("http.sso.admin_groups=", "http.sso.admin_groups: is empty"),
            ("http.sso.ca=ca.pem", "http.sso.ca: has no effect"),
            ("http.sso.logout_url=javascript:void(0)", "http.sso.logout_url: invalid URL"),
        ] {
            let found = error(&[&MINIMAL[..], &[setting]].concat());
            assert!(found.contains(expected), "{setting}: {found}");
        }
    }

    #[test]
    fn the_tokens_of_clients_must_differ_in_issuer_or_audience() {
        for (devices, is_distinct) in [
            (&["auth.jwt.keys=k", "auth.jwt.audience=mqtt", "auth.jwt.issuer=id"][..], true),
            (&["auth.jwt.keys=k", "auth.jwt.audience=*", "auth.jwt.issuer=other"], true),
            (&["auth.jwt.secret_file=s", "auth.jwt.audience=*"], true),
            (&["auth.jwt.keys=k", r#"auth.jwt.audience=["mqtt", "web"]"#, "auth.jwt.issuer=id"], false),
            (&["auth.jwt.keys=k", "auth.jwt.audience=*", "auth.jwt.issuer=id"], false),
            (&["auth.jwt.keys=other", "auth.jwt.audience=web"], false),
            (&["auth.jwt.keys=k", "auth.jwt.audience=web", "auth.jwt.audience_claim=azp"], false),
        ] {
            let found = error(&[&MINIMAL[..], devices].concat());
            let is_expected =
                if is_distinct { found.is_empty() } else { found.contains("overlaps with auth.jwt") };
            assert!(is_expected, "{devices:?}: {found}");
        }
    }
}
