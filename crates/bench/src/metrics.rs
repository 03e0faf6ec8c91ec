//! Reads the Prometheus metrics of a zwerm node. Start at [`scrape`].

use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::connection::with_timeout;

/// The default port of zwerm's metrics.
pub(crate) const METRICS_PORT: u16 = 8080;

/// The maximum size of a node's metrics in bytes.
const MAX_RESPONSE_BYTES: u64 = 16 << 20;

/// Returns a node's response, whose lines [`sample`] parses.
///
/// # Errors
/// Fails if the address does not serve metrics over plain HTTP.
pub(crate) async fn scrape(node: SocketAddr) -> Result<String> {
    with_timeout(get_metrics(node)).await.with_context(|| {
        format!("failed to read http://{node}/metrics; --metrics needs the nodes' plain HTTP addresses")
    })
}

/// Splits a line of the exposition format into the name, the label `kind` (or nothing) and the value.
pub(crate) fn sample(line: &str) -> Option<(&str, &str, f64)> {
    let (series, value) = line.rsplit_once(' ')?;
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    let kind = labels.split_once("kind=\"").and_then(|(_, rest)| rest.split('"').next());
    Some((name, kind.unwrap_or_default(), value.parse().ok()?))
}

async fn get_metrics(node: SocketAddr) -> Result<String> {
    let mut stream = TcpStream::connect(node).await?;
    // With HTTP/1.0, the body is not chunked and ends with the connection.
    stream.write_all(format!("GET /metrics HTTP/1.0\r\nHost: {node}\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_string(&mut response).await?;
    let status: String = response.lines().next().unwrap_or_default().chars().take(80).collect();
    ensure!(status.split(' ').nth(1) == Some("200"), "expected the status 200, received {status:?}");
    Ok(response)
}
