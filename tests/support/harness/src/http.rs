//! A minimal HTTP client for querying a node's health and status.
//!
//! It supports only HTTP/1.1 with `Connection: close`. Start at [`get`].

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::wait::DEADLINE;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a response in bytes.
const MAX_RESPONSE_BYTES: u64 = 4 << 20;

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The body as text.
    pub body: String,
    head: String,
}

impl Response {
    /// Returns the value of the first header with this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(':'));
        headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }
}

/// Sends a GET request and reads the whole response.
///
/// # Errors
/// Fails if no valid HTTP response arrives within five seconds.
pub async fn get(address: SocketAddr, path: &str) -> Result<Response> {
    send(address, "GET", path, "").await
}

/// Sends a POST request and reads the whole response.
///
/// # Errors
/// Fails if no valid HTTP response arrives within five seconds.
pub async fn post(address: SocketAddr, path: &str, body: &str) -> Result<Response> {
    send(address, "POST", path, body).await
}

async fn send(address: SocketAddr, method: &str, path: &str, body: &str) -> Result<Response> {
    timeout(REQUEST_TIMEOUT, request(address, method, path, &[], body))
        .await
        .with_context(|| format!("request to {address}{path} timed out"))?
}

/// Sends a request with additional headers, each as `Name: value`, and reads the whole response.
///
/// # Errors
/// Fails if no valid HTTP response arrives within [`DEADLINE`].
pub async fn request(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[&str],
    body: &str,
) -> Result<Response> {
    let length = body.len();
    let headers = headers.iter().flat_map(|header| [*header, "\r\n"]).collect::<String>();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
    );
    timeout(DEADLINE, exchange(address, &request))
        .await
        .with_context(|| format!("request to {address}{path} timed out"))?
}

async fn exchange(address: SocketAddr, request: &str) -> Result<Response> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut raw = Vec::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut raw).await?;
    parse(&String::from_utf8_lossy(&raw))
}

fn parse(raw: &str) -> Result<Response> {
    let (head, body) =
        raw.split_once("\r\n\r\n").context("invalid HTTP response: the headers are incomplete")?;
    let status = head
        .split(' ')
        .nth(1)
        .and_then(|code| code.parse().ok())
        .context("invalid HTTP response: no status code")?;
    Ok(Response { status, body: body.to_owned(), head: head.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_and_body_are_read() {
        let response = parse("HTTP/1.1 503 Service Unavailable\r\nX: y\r\n\r\nnot yet").unwrap();
        assert_eq!((response.status, response.body.as_str()), (503, "not yet"));
    }

    #[test]
    fn a_response_without_headers_is_an_error() {
        assert!(parse("nonsense").is_err());
    }
}
