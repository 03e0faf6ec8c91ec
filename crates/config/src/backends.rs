//! The sections `[auth.http]` and `[auth.postgres]`, and their conversion to requests and queries.

use std::path::PathBuf;

use zwerm_credentials::backend::{
    Encoding, Method, Purpose, Query, QueryFormat, RequestSettings, RequestTemplate, ResponseMode,
};
use zwerm_credentials::{HashAlgorithm, HashFormat, HashFunction, SaltEncoding, SaltPosition};
use zwerm_http_client::Url;

use crate::entries::Entries;
use crate::value::{Limits, Setting, Value, choices, named_values};

/// A key whose value is unusable.
#[derive(Debug, thiserror::Error)]
#[error("{key}: {problem}")]
pub struct InvalidKey {
    pub(crate) key: String,
    pub(crate) problem: String,
}

/// The `[auth.http]` section.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpAuthConfig {
    /// The request that authenticates a client.
    pub login: HttpRequestConfig,
    /// The request that authorizes an operation. Its keys begin with `acl_`.
    pub acl: HttpRequestConfig,
    /// The URL that reports whether a user may do everything.
    pub superuser_url: Option<String>,
    /// How the service reports its decisions.
    pub response: ResponseMode,
    /// The names of the listeners that use the service. An empty list means all.
    pub listeners: Vec<String>,
    /// The request timeout in seconds.
    pub timeout: u64,
    /// How long the response to a login is cached, in seconds.
    pub cache: u64,
    /// The file with the bearer token to send to the backend.
    pub token_file: Option<PathBuf>,
    /// The PEM file with the CAs for the backend's certificate. `None` means the system's CAs.
    pub ca: Option<PathBuf>,
    /// How long a decision about a topic is cached, in seconds.
    pub acl_cache: u64,
    /// The number of topics for which a client caches decisions.
    pub acl_cache_size: usize,
    /// How long an undecided packet waits, in seconds.
    pub acl_wait: u64,
    /// The only 4xx statuses that deny an operation. An empty list means that any may.
    pub acl_deny_statuses: Vec<u16>,
}

/// The keys that describe one request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HttpRequestConfig {
    /// The URL, or `None` if the request is not used.
    pub url: Option<String>,
    /// The method.
    pub method: Method,
    /// The format of the body.
    pub encoding: Encoding,
    /// The templates of the headers.
    pub headers: Entries,
    /// The templates of the fields.
    pub body: Entries,
}

impl Default for HttpAuthConfig {
    fn default() -> Self {
        Self {
            login: HttpRequestConfig::default(),
            acl: HttpRequestConfig::default(),
            superuser_url: None,
            response: ResponseMode::Emqx,
            listeners: Vec::new(),
            timeout: 2,
            cache: 60,
            token_file: None,
            ca: None,
            acl_cache: 60,
            acl_cache_size: 200_000,
            acl_wait: 10,
            acl_deny_statuses: Vec::new(),
        }
    }
}

impl HttpAuthConfig {
    /// Returns the valid URLs that are set.
    pub fn urls(&self) -> impl Iterator<Item = Url> {
        let urls = [&self.login.url, &self.superuser_url, &self.acl.url];
        urls.into_iter().flatten().filter_map(|url| Url::parse(url).ok())
    }

    /// Returns the template of a request, or `None` if its URL is not set.
    ///
    /// # Errors
    /// The URL or a template is invalid.
    pub fn request(&self, purpose: Purpose) -> Result<Option<RequestTemplate>, InvalidKey> {
        let (prefix, own) = match purpose {
            Purpose::Login | Purpose::Superuser => ("", &self.login),
            Purpose::Topic | Purpose::AclRows => ("acl_", &self.acl),
        };
        let is_superuser = purpose == Purpose::Superuser;
        let (url, body) =
            if is_superuser { (&self.superuser_url, &[][..]) } else { (&own.url, &own.body.0[..]) };
        let Some(url) = url else { return Ok(None) };
        let invalid = |setting: &str, problem| {
            let prefix = if is_superuser && setting == "url" { "superuser_" } else { prefix };
            InvalidKey { key: format!("auth.http.{prefix}{setting}"), problem }
        };
        let settings = RequestSettings {
            url,
            method: own.method,
            encoding: own.encoding,
            headers: &own.headers.0,
            body,
            response: self.response,
        };
        let template = RequestTemplate::parse(&settings, purpose)
            .map_err(|error| invalid(error.setting, error.problem))?;
        Url::parse(url).map_err(|problem| invalid("url", problem))?;
        Ok(Some(template))
    }

    /// Describes the parts of the requests that look like placeholders, but are none.
    pub fn unbound(&self) -> impl Iterator<Item = String> {
        let requests = [
            ("url", &self.login.url, &self.login),
            ("superuser_url", &self.superuser_url, &self.login),
            ("acl_url", &self.acl.url, &self.acl),
        ];
        requests.into_iter().filter_map(|(key, url, own)| {
            let settings = RequestSettings {
                url: url.as_ref()?,
                headers: &own.headers.0,
                body: &own.body.0,
                ..RequestSettings::default()
            };
            Some(format!("auth.http.{key}: {}", settings.unbound()?))
        })
    }
}

/// The `[auth.postgres]` section.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostgresAuthConfig {
    /// The servers, the user and the database, without a password.
    pub url: Option<String>,
    /// The file with the password of the database user.
    pub password_file: Option<PathBuf>,
    /// The PEM file with the CAs for the server's certificate. `None` means the system's CAs.
    pub ca: Option<PathBuf>,
    /// The PEM file with a client certificate.
    pub cert: Option<PathBuf>,
    /// The PEM file with the private key for `cert`.
    pub key: Option<PathBuf>,
    /// The maximum number of connections.
    pub pool_size: usize,
    /// The timeout for connecting and for each query, in seconds.
    pub timeout: u64,
    /// The names of the listeners that use the database. An empty list means all.
    pub listeners: Vec<String>,
    /// The placeholders and result columns of the queries.
    pub format: QueryFormat,
    /// The query for a password hash.
    pub login_query: Option<String>,
    /// The query that reports whether a user may do everything.
    pub superuser_query: Option<String>,
    /// The query for ACL rows.
    pub acl_query: Option<String>,
    /// What happens if no ACL row matches.
    pub acl_no_match: AclNoMatch,
    /// Whether a row that allows `#` excludes the topics that begin with `$`.
    pub acl_strict_wildcards: bool,
    /// The interval at which ACL rows are reloaded, in seconds.
    pub acl_refresh: u64,
    /// How passwords are stored.
    pub hash: HashFormat,
}

impl Default for PostgresAuthConfig {
    fn default() -> Self {
        Self {
            url: None,
            password_file: None,
            ca: None,
            cert: None,
            key: None,
            pool_size: 8,
            timeout: 2,
            listeners: Vec::new(),
            format: QueryFormat::Emqx,
            login_query: None,
            superuser_query: None,
            acl_query: None,
            acl_no_match: AclNoMatch::Deny,
            acl_strict_wildcards: false,
            acl_refresh: 60,
            hash: HashFormat::default(),
        }
    }
}

impl PostgresAuthConfig {
    /// Returns a query, or `None` if it is not set.
    ///
    /// # Errors
    /// The query is invalid.
    pub fn query(&self, purpose: Purpose) -> Result<Option<Query>, InvalidKey> {
        let (name, text) = match purpose {
            Purpose::Login => ("login_query", &self.login_query),
            Purpose::Superuser => ("superuser_query", &self.superuser_query),
            Purpose::AclRows | Purpose::Topic => ("acl_query", &self.acl_query),
        };
        let query = text.as_deref().map(|text| Query::parse(text, self.format, purpose)).transpose();
        query.map_err(|problem| InvalidKey { key: format!("auth.postgres.{name}"), problem })
    }

    /// Describes the parts of the queries that look like placeholders, but are none.
    pub fn unbound(&self) -> impl Iterator<Item = String> {
        let queries = [
            ("login_query", Purpose::Login),
            ("superuser_query", Purpose::Superuser),
            ("acl_query", Purpose::AclRows),
        ];
        queries.into_iter().filter_map(|(key, purpose)| {
            Some(format!("auth.postgres.{key}: {}", self.query(purpose).ok()??.unbound?))
        })
    }
}

choices! {
    /// What happens to an operation that no ACL row matches.
    AclNoMatch {
        /// It is denied.
        Deny = "deny",
        /// The HTTP service and then the roles decide.
        Continue = "continue",
    }
}

named_values!(ResponseMode { "emqx" => Self::Emqx, "status" => Self::Status, "text" => Self::Text, "json" => Self::Json });
named_values!(Method { "post" => Self::Post, "get" => Self::Get, "put" => Self::Put });
named_values!(Encoding { "json" => Self::Json, "form" => Self::Form });
named_values!(QueryFormat { "emqx" => Self::Emqx, "go-auth" => Self::GoAuth });
named_values!(SaltPosition { "prefix" => Self::Prefix, "suffix" => Self::Suffix, "disable" => Self::Disable });
named_values!(SaltEncoding { "base64" => Self::Base64, "utf-8" => Self::Utf8 });
named_values!(HashFunction {
    "sha" => Self::Sha1,
    "sha224" => Self::Sha224,
    "sha256" => Self::Sha256,
    "sha384" => Self::Sha384,
    "sha512" => Self::Sha512
});
named_values!(HashAlgorithm {
    "auto" => Self::Auto,
    "plain" => Self::Plain,
    "md5" => Self::Digest(HashFunction::Md5),
    "sha" => Self::Digest(HashFunction::Sha1),
    "sha256" => Self::Digest(HashFunction::Sha256),
    "sha512" => Self::Digest(HashFunction::Sha512),
    "pbkdf2" => Self::Pbkdf2,
    "bcrypt" => Self::Bcrypt
});
