//! Where requests go: a fixed URL, a URL in a secret file, or a template.
//!
//! No error repeats a URL, because its path and query often contain a token. Start at [`Target::new`].

use url::{Host, Url};
use zwerm_connector::{Escape, Failure, Invalid, Message, Rejection, SecretFile, Secrets, Template};

/// The longest URL. Common servers reject a request line of more than 8 KiB.
const MAX_URL_BYTES: usize = 8_000;

/// Parses an `http://` or `https://` URL without user information. The error says what is expected.
pub(crate) fn parse_url(text: &str) -> Result<Url, &'static str> {
    const EXPECTED: &str =
        "expected a URL such as \"https://hooks.example/zwerm\", without spaces or a fragment";
    // The parser would repair these mistakes, and the request would not go where the text says.
    let is_repaired =
        |character: char| character.is_whitespace() || character.is_control() || character == '\\';
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")).ok_or(EXPECTED)?;
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    if authority.contains('@') {
        return Err("a URL must not contain a user name or password; give credentials as a secret file");
    }
    if authority.is_empty() || text.contains(is_repaired) || text.contains('#') || text.len() > MAX_URL_BYTES
    {
        return Err(EXPECTED);
    }
    Url::parse(text).map_err(|_| EXPECTED)
}

/// Parses a setting that names a server, and has neither a path nor a query.
pub(crate) fn parse_origin(setting: &str, text: &str) -> Result<Url, Invalid> {
    let url = parse_url(text).map_err(|problem| Invalid::new(setting, problem))?;
    if url.path() != "/" || url.query().is_some() {
        return Err(Invalid::new(
            setting,
            "expected only a scheme, a host and a port; remove the path and query",
        ));
    }
    Ok(url)
}

/// Returns the scheme, host and port, which are all that may be shown of a URL.
pub(crate) fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}

/// Returns a warning if requests to the URL leave the node unencrypted.
pub(crate) fn plaintext_warning(url: &Url) -> Option<String> {
    let is_local = match url.host() {
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        host => host == Some(Host::Domain("localhost")),
    };
    (url.scheme() == "http" && !is_local)
        .then(|| format!("Messages and credentials travel to {} unencrypted. Use https.", origin(url)))
}

/// The setting `url` or `url_file`.
#[derive(Debug)]
pub(crate) enum Target {
    Fixed(Url),
    File(SecretFile),
    /// All URLs of the template have the scheme, host and port of the example.
    Template {
        template: Template,
        example: Url,
    },
}

impl Target {
    pub(crate) fn new(url: Option<String>, url_file: Option<SecretFile>) -> Result<Self, Invalid> {
        match (url, url_file) {
            (Some(text), None) => Self::parse(text).map_err(|problem| Invalid::new("url", problem)),
            (None, Some(file)) => Ok(Self::File(file)),
            (Some(_), Some(_)) => Err(Invalid::new("url_file", "set either url or url_file, but not both")),
            (None, None) => Err(Invalid::new("url", "set url, or url_file if the URL is a secret")),
        }
    }

    fn parse(text: String) -> Result<Self, String> {
        if text.contains(":json}") {
            return Err("values in a URL are always percent-encoded; remove :json".to_owned());
        }
        let template = Template::try_from(text)?.escaped_by_default(Escape::Url);
        if template.is_constant() {
            return Ok(Self::Fixed(parse_url(template.prefix())?));
        }
        if !template.prefix().split_once("://").is_some_and(|(_, rest)| rest.contains(['/', '?'])) {
            return Err(
                "the scheme, host and port cannot be templates; use placeholders in the path or query"
                    .to_owned(),
            );
        }
        let text = template.example("x");
        let example = parse_url(&text)?;
        if segments(&text).any(has_dot_segment) {
            return Err("remove the segments \".\" and \"..\" from the path".to_owned());
        }
        Ok(Self::Template { template, example })
    }

    pub(crate) fn file(&self) -> Option<&SecretFile> {
        if let Self::File(file) = self { Some(file) } else { None }
    }

    /// Returns the URL of all requests, or an example if it is a template.
    pub(crate) async fn load(&self, secrets: &Secrets) -> Result<Url, Failure> {
        match self {
            Self::Fixed(url) | Self::Template { example: url, .. } => Ok(url.clone()),
            Self::File(file) => parse_url(secrets.read(file).await?.text()?.trim())
                .map_err(|problem| Failure::configuration(format!("invalid URL in {file}: {problem}"))),
        }
    }

    /// Returns the URL for a message, or `None` if it is the same for all messages.
    pub(crate) fn render(&self, message: &Message) -> Result<Option<Url>, Rejection> {
        let Self::Template { template, .. } = self else { return Ok(None) };
        let invalid = |detail: &str| Rejection::new("invalid_url", detail);
        let text = template.render(message)?;
        let example = template.example("x");
        if text.len() > MAX_URL_BYTES {
            return Err(invalid("its URL would be longer than 8,000 bytes"));
        }
        // Slashes in values are escaped, so the segments of both paths correspond. Servers often merge adjacent slashes.
        let mut pairs = segments(&text).zip(segments(&example));
        if pairs.any(|(actual, usual)| has_dot_segment(actual) || (actual.is_empty() && !usual.is_empty())) {
            return Err(invalid(
                "a value in the path of its URL is empty, or has the segment \".\" or \"..\"",
            ));
        }
        Url::parse(&text).map(Some).map_err(|_| invalid("its URL would be invalid"))
    }
}

fn segments(url: &str) -> impl Iterator<Item = &str> {
    url.split('?').next().unwrap_or_default().split('/').skip(3)
}

/// Escaping does not neutralize dots. Some servers also decode slashes, or drop `;parameters`, before they resolve a path.
fn has_dot_segment(segment: &str) -> bool {
    let decoded = segment.to_ascii_lowercase().replace("%2e", ".").replace("%3b", ";");
    let decoded = decoded.replace("%2f", "/").replace("%5c", "/");
    decoded.split('/').any(|part| matches!(part.split(';').next(), Some("." | "..")))
}
