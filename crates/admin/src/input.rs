//! Parses the query string, path segments and the body of a request, with errors that name the parameter and the cause.
//!
//! The names, types and ranges of query parameters come from their OpenAPI description, so the server enforces exactly
//! what the document states.

use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _, to_bytes};
use axum::http::StatusCode;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;
use utoipa::IntoParams;

use crate::error::ApiError;

/// The time limit for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The decoded names and values of a query string.
#[derive(Debug, Clone, Default)]
pub(crate) struct QueryString(Vec<(String, String)>);

impl QueryString {
    /// Decodes a query string in which each name occurs at most once.
    pub(crate) fn decode(query: &str) -> Result<Self, ApiError> {
        /// More than any route accepts. It bounds the search for duplicates.
        const MAX_PARAMETERS: usize = 32;
        let mut pairs: Vec<(String, String)> = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let decode =
                |text: &str| percent_decode(&text.replace('+', " ")).map_err(|cause| invalid(name, cause));
            let name = decode(name)?;
            let value = decode(value)?;
            if pairs.iter().any(|(earlier, _)| *earlier == name) {
                return Err(invalid(&name, "it is given more than once"));
            }
            if pairs.len() == MAX_PARAMETERS {
                return Err(ApiError::bad_request("too many query parameters"));
            }
            pairs.push((name, value));
        }
        Ok(Self(pairs))
    }

    /// Removes a parameter and returns its value.
    pub(crate) fn take(&mut self, name: &str) -> Option<String> {
        let index = self.0.iter().position(|(given, _)| given == name)?;
        Some(self.0.remove(index).1)
    }

    /// Removes a Boolean parameter and returns whether it was true.
    pub(crate) fn take_flag(&mut self, name: &str) -> Result<bool, ApiError> {
        let Some(value) = self.take(name) else { return Ok(false) };
        let schema = serde_json::json!({ "type": "boolean" });
        Ok(normalize(&value, &schema).map_err(|cause| invalid(name, &cause))? == "true")
    }

    /// Checks that no parameter is left.
    pub(crate) fn expect_empty(&self) -> Result<(), ApiError> {
        self.0.first().map_or(Ok(()), |(name, _)| Err(unknown(name, &[])))
    }

    /// Converts the parameters to the type that describes them.
    pub(crate) fn parse<T: DeserializeOwned + IntoParams>(self) -> Result<T, ApiError> {
        let described: Vec<Value> = T::into_params(|| None)
            .iter()
            .filter_map(|parameter| serde_json::to_value(parameter).ok())
            .collect();
        let mut normalized = form_urlencoded::Serializer::new(String::new());
        for (name, value) in &self.0 {
            let parameter = described.iter().find(|parameter| parameter["name"] == **name);
            let schema = &parameter.ok_or_else(|| unknown(name, &described))?["schema"];
            normalized.append_pair(name, normalize(value, schema).map_err(|cause| invalid(name, &cause))?);
        }
        let required = described.iter().filter(|parameter| parameter["required"] == true);
        let mut required = required.filter_map(|parameter| parameter["name"].as_str());
        if let Some(name) = required.find(|name| self.0.iter().all(|(given, _)| given != name)) {
            return Err(ApiError::bad_request(format!("missing query parameter `{name}`")));
        }
        let normalized = normalized.finish();
        let pairs = serde_urlencoded::Deserializer::new(form_urlencoded::parse(normalized.as_bytes()));
        serde_path_to_error::deserialize(pairs)
            .map_err(|error| invalid(&error.path().to_string(), &error.inner().to_string()))
    }
}

/// Checks a value against the type and range of its schema, and spells a Boolean as serde expects it.
fn normalize<'a>(value: &'a str, schema: &Value) -> Result<&'a str, String> {
    let has_type = |name: &str| {
        schema["type"] == name
            || schema["type"].as_array().is_some_and(|names| names.iter().any(|n| n == name))
    };
    if has_type("boolean") {
        return match value {
            "true" | "1" => Ok("true"),
            "false" | "0" => Ok("false"),
            _ => Err(format!("expected true, false, 1 or 0, found {value:?}")),
        };
    }
    if has_type("integer") {
        let min = schema["minimum"].as_u64().unwrap_or(0);
        let max = schema["maximum"].as_u64().unwrap_or(u64::MAX);
        if !value.parse().is_ok_and(|number: u64| (min..=max).contains(&number)) {
            return Err(format!("expected an integer from {min} to {max}, found {value:?}"));
        }
    }
    Ok(value)
}

fn invalid(name: &str, cause: &str) -> ApiError {
    ApiError::bad_request(format!("invalid query parameter `{name}`: {cause}"))
}

fn unknown(name: &str, described: &[Value]) -> ApiError {
    let names: Vec<_> = described.iter().filter_map(|parameter| parameter["name"].as_str()).collect();
    let remedy = if names.is_empty() {
        "remove it".to_owned()
    } else {
        format!("expected one of: {}", names.join(", "))
    };
    ApiError::bad_request(format!("unknown query parameter `{name}`; {remedy}"))
}

/// Decodes percent-encoded UTF-8. Unlike the lenient decoders of URL libraries, it rejects invalid input, which would
/// otherwise name another client or topic than the caller meant.
pub(crate) fn percent_decode(text: &str) -> Result<String, &'static str> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(is_escape) {
        return Err("invalid percent-encoding; write a percent sign as %25");
    }
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map(String::from).map_err(|_| "the percent-encoded bytes are not valid UTF-8")
}

/// Buffers a body, with a size limit and a timeout so that a stalled request cannot hold its connection forever.
pub(crate) async fn read_body(body: Body, max_bytes: usize) -> Result<Bytes, ApiError> {
    let too_large = || {
        let message = format!("the request body is too large: this route accepts at most {max_bytes} bytes");
        ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, message)
    };
    // The hint is the Content-Length, if there is one.
    if body.size_hint().lower() > max_bytes as u64 {
        return Err(too_large());
    }
    match timeout(BODY_TIMEOUT, to_bytes(body, max_bytes)).await {
        Ok(Ok(body)) => Ok(body),
        // This also covers an aborted body, in which case the client never reads the response.
        Ok(Err(_)) => Err(too_large()),
        Err(_) => Err(ApiError::new(StatusCode::REQUEST_TIMEOUT, "timed out waiting for the request body")),
    }
}

/// Parses a body as JSON, regardless of its content type.
pub(crate) fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    let mut json = serde_json::Deserializer::from_slice(body);
    let value = serde_path_to_error::deserialize(&mut json).map_err(|error| {
        let is_about_a_field = error.inner().is_data() && error.path().iter().next().is_some();
        if is_about_a_field { invalid_body(&error) } else { invalid_body(error.inner()) }
    })?;
    json.end().map_err(invalid_body)?;
    Ok(value)
}

pub(crate) fn invalid_body(cause: impl std::fmt::Display) -> ApiError {
    ApiError::bad_request(format!("invalid request body: {cause}"))
}
