//! Builds the requests to an HTTP backend from templates. Start at [`RequestTemplate::parse`].

use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::template::{Purpose, Template, Variable, old_placeholder};

/// Everything except the unreserved characters of RFC 3986.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The longest URL or header value, in bytes. Servers may close the connection for more, which would look like an outage.
const MAX_LINE: usize = 8_000;

/// How the service reports its decisions. All modes but the first are those of mosquitto-go-auth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ResponseMode {
    /// The status 204, or the field `result`.
    #[default]
    Emqx,
    /// A 2xx status.
    Status,
    /// The body `ok`.
    Text,
    /// The JSON field `ok`.
    Json,
}

/// An HTTP method.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Method {
    /// POST.
    #[default]
    Post,
    /// GET.
    Get,
    /// PUT.
    Put,
}

/// The format of a request body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Encoding {
    /// A JSON object.
    #[default]
    Json,
    /// A URL-encoded form.
    Form,
}

/// A request as it is configured.
#[derive(Debug, Clone, Copy, Default)]
pub struct RequestSettings<'a> {
    /// The URL, with placeholders in its path and query.
    pub url: &'a str,
    /// The method.
    pub method: Method,
    /// The format of the body.
    pub encoding: Encoding,
    /// Entries of the form `Name: template`.
    pub headers: &'a [String],
    /// Entries of the form `field=template`. Without any, the default fields are sent.
    pub body: &'a [String],
    /// The kind of service, which selects the default fields.
    pub response: ResponseMode,
}

impl RequestSettings<'_> {
    /// Describes a part of the request that looks like a placeholder, but is none.
    #[must_use]
    pub fn unbound(&self) -> Option<String> {
        let entries = self.headers.iter().chain(self.body).map(String::as_str).chain([self.url]);
        entries.flat_map(|entry| entry.split(['/', '?', '&', '=', ' '])).find_map(old_placeholder)
    }
}

/// The setting that is invalid, and the reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {problem}")]
pub struct RequestError {
    /// `url`, `headers` or `body`.
    pub setting: &'static str,
    /// The problem and its remedy.
    pub problem: String,
}

/// A request that is ready to be sent.
#[derive(Clone)]
pub struct Request {
    /// The method.
    pub method: Method,
    /// The encoded URL.
    pub url: String,
    /// The names, in lower case, and values of the headers.
    pub headers: Vec<(String, String)>,
    /// The body, which may be empty.
    pub body: String,
}

/// A valid template.
#[derive(Clone)]
pub struct RequestTemplate {
    method: Method,
    /// The URL without its query, split at each `/`.
    segments: Vec<Template>,
    query: Option<Template>,
    headers: Vec<(String, Template)>,
    fields: Vec<(String, Field)>,
    /// The format of the body, or `None` if the fields are appended to the query.
    encoding: Option<Encoding>,
}

#[derive(Clone)]
enum Field {
    Text(Template),
    /// A value that is `null` in JSON if it is missing.
    Optional(Variable),
    /// `acc`, which is a number in JSON.
    Acc,
}

/// Omits the parts that may contain a password.
impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").field("method", &self.method).finish_non_exhaustive()
    }
}

/// Omits the parts that may contain a secret.
impl fmt::Debug for RequestTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestTemplate").field("method", &self.method).finish_non_exhaustive()
    }
}

impl RequestTemplate {
    /// Parses the templates. The caller checks that the URL is one that it can call.
    ///
    /// # Errors
    /// An entry is malformed, or a placeholder is unknown or could select another server.
    pub fn parse(settings: &RequestSettings<'_>, purpose: Purpose) -> Result<Self, RequestError> {
        let RequestSettings { url, method, encoding, headers, body, response } = *settings;
        let invalid = |setting| move |problem| RequestError { setting, problem };
        let url = url.split('#').next().unwrap_or_default();
        let (path, query) = url.split_once('?').map_or((url, None), |(path, query)| (path, Some(query)));
        let url_part = |text| Template::parse(text, purpose).map_err(invalid("url"));
        let segments = path.split('/').map(url_part).collect::<Result<Vec<_>, _>>()?;
        if !segments.iter().take(3).all(Template::is_constant) {
            return Err(invalid("url")("placeholders are allowed only in the path and the query".to_owned()));
        }
        let has_body = method != Method::Get || response != ResponseMode::Emqx;
        // A URL with its own parameters must not get the password appended to it.
        let fields = if body.is_empty() && (has_body || !url.contains("${")) {
            default_fields(response, purpose)
        } else {
            body.iter().map(|entry| field(entry, purpose)).collect()
        };
        let headers: Result<_, _> = headers.iter().map(|entry| header(entry, purpose)).collect();
        Ok(Self {
            method,
            segments,
            query: query.map(url_part).transpose()?,
            headers: headers.map_err(invalid("headers"))?,
            fields: fields.map_err(invalid("body"))?,
            encoding: has_body.then_some(encoding),
        })
    }

    /// Returns whether the request contains a variable.
    #[must_use]
    pub fn uses(&self, variable: &Variable) -> bool {
        let mut templates =
            self.segments.iter().chain(&self.query).chain(self.headers.iter().map(|(_, value)| value));
        templates.any(|template| template.uses(variable))
            || self.fields.iter().any(|(_, field)| match field {
                Field::Text(template) => template.uses(variable),
                Field::Optional(own) => own == variable,
                Field::Acc => *variable == Variable::Acc,
            })
    }

    /// Builds a request, in which missing values are empty. Returns `None` if a value cannot be encoded for its position.
    #[must_use]
    pub fn render(&self, value: &dyn Fn(&Variable) -> Option<String>) -> Option<Request> {
        let text = |variable: &Variable| value(variable).unwrap_or_default();
        let segments: Option<Vec<_>> = self.segments.iter().map(|own| segment(own, &text)).collect();
        let mut url = segments?.join("/");
        if let Some(query) = &self.query {
            url = format!("{url}?{}", query.render(|variable| Some(encoded(&text(variable))))?);
        }
        let mut headers = Vec::new();
        for (name, template) in &self.headers {
            // A server strips surrounding spaces, and would then see another client's name.
            let is_safe = |text: &String| !text.contains(char::is_control) && text.trim() == text;
            let line = template.render(|variable| Some(text(variable)).filter(is_safe));
            headers.push((name.clone(), line.filter(|line| line.len() <= MAX_LINE)?));
        }
        let fields = self.fields.iter().map(|(name, field)| (name.as_str(), field.value(value)));
        let (body, content_type) = match self.encoding {
            Some(Encoding::Json) => (json(fields), Some("application/json")),
            Some(Encoding::Form) => (form(fields), Some("application/x-www-form-urlencoded")),
            None if self.fields.is_empty() => (String::new(), None),
            None => {
                url = format!("{url}{}{}", if self.query.is_some() { '&' } else { '?' }, form(fields));
                (String::new(), None)
            }
        };
        if !headers.iter().any(|(name, _)| name == "content-type") {
            headers.extend(content_type.map(|value| ("content-type".to_owned(), value.to_owned())));
        }
        (url.len() <= MAX_LINE).then_some(Request { method: self.method, url, headers, body })
    }
}

impl Field {
    fn value(&self, value: &dyn Fn(&Variable) -> Option<String>) -> Value {
        match self {
            Self::Text(template) => {
                template.render(|variable| Some(value(variable).unwrap_or_default())).into()
            }
            Self::Optional(variable) => value(variable).into(),
            Self::Acc => value(&Variable::Acc).and_then(|acc| acc.parse::<u8>().ok()).into(),
        }
    }
}

fn default_fields(response: ResponseMode, purpose: Purpose) -> Result<Vec<(String, Field)>, String> {
    let names: &[&str] = match (purpose, response) {
        (Purpose::Login, ResponseMode::Emqx) => {
            let optional =
                |name: &str| Ok((name.to_owned(), Field::Optional(Variable::named(name, purpose)?)));
            return ["username", "password", "clientid", "peerhost", "cert_common_name"]
                .into_iter()
                .map(optional)
                .collect();
        }
        (Purpose::Login, _) => &["username", "password", "clientid"],
        (Purpose::Topic, ResponseMode::Emqx) => {
            &["username", "clientid", "peerhost", "topic", "action", "qos", "retain"]
        }
        (Purpose::Topic, _) => &["username", "clientid", "topic", "acc"],
        (Purpose::Superuser | Purpose::AclRows, _) => &["username"],
    };
    names.iter().map(|name| field(&format!("{name}=${{{name}}}"), purpose)).collect()
}

fn field(entry: &str, purpose: Purpose) -> Result<(String, Field), String> {
    let parts = entry.split_once('=').filter(|(name, _)| !name.is_empty() && !name.contains("${"));
    let (name, text) = parts.ok_or("expected entries such as \"user=${username}\", with a fixed name")?;
    let template = Template::parse(text, purpose)?;
    Ok((name.to_owned(), if text == "${acc}" { Field::Acc } else { Field::Text(template) }))
}

fn header(entry: &str, purpose: Purpose) -> Result<(String, Template), String> {
    let is_token = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
    let parts = entry.split_once(':').filter(|(name, text)| {
        !name.is_empty() && name.chars().all(is_token) && !text.contains(char::is_control)
    });
    let (name, text) =
        parts.ok_or("expected entries such as \"X-User: ${username}\", without control characters")?;
    let name = name.to_ascii_lowercase();
    if matches!(name.as_str(), "content-length" | "transfer-encoding") {
        return Err(format!("the header {name} is set automatically; remove it"));
    }
    Ok((name, Template::parse(text.trim(), purpose)?))
}

/// Renders a path segment, unless it would select another resource. Some proxies decode `%2F` before they resolve `..`.
fn segment(template: &Template, text: &dyn Fn(&Variable) -> String) -> Option<String> {
    let segment = template.render(|variable| Some(encoded(&text(variable))))?;
    let has_dots =
        segment.split("%2F").flat_map(|part| part.split("%5C")).any(|part| matches!(part, "." | ".."));
    (template.is_constant() || !(has_dots || segment.is_empty())).then_some(segment)
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Writes the fields in their configured order.
fn json<'a>(fields: impl Iterator<Item = (&'a str, Value)>) -> String {
    let members: Vec<_> = fields.map(|(name, value)| format!("{}:{value}", Value::from(name))).collect();
    format!("{{{}}}", members.join(","))
}

fn form<'a>(fields: impl Iterator<Item = (&'a str, Value)>) -> String {
    let pairs = fields.map(|(name, value)| match value {
        Value::Number(number) => format!("{}={number}", encoded(name)),
        text => format!("{}={}", encoded(name), encoded(text.as_str().unwrap_or_default())),
    });
    pairs.collect::<Vec<_>>().join("&")
}
