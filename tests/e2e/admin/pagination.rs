//! Reads the paginated lists of the HTTP API.

use anyhow::{Context, Result, ensure};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use zwerm_harness::Node;

/// Percent-encodes a path segment or a query parameter.
pub(crate) fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Sends a request to a path below `/api/v1`, and returns the status and the JSON body.
pub(crate) async fn call(node: &Node, method: &str, path: &str) -> Result<(u16, Value)> {
    let response = node.api(method, path, "").await?;
    let body = serde_json::from_str(&response.body).with_context(|| format!("{path}: {}", response.body))?;
    Ok((response.status, body))
}

/// Returns the body of a successful GET.
pub(crate) async fn fetch(node: &Node, path: &str) -> Result<Value> {
    let (status, body) = call(node, "GET", path).await?;
    ensure!(status == 200, "{path}: status {status}: {body}");
    Ok(body)
}

/// Follows the cursors of a list to its end, and returns all items. `path` must have a query string.
pub(crate) async fn all_items(node: &Node, path: &str) -> Result<Vec<Value>> {
    let mut items = Vec::new();
    let mut after = String::new();
    loop {
        let mut page = fetch(node, &format!("{path}{after}")).await?;
        items.append(page["items"].as_array_mut().context("the page has no items")?);
        let Some(next) = page["next"].as_str() else { return Ok(items) };
        let next = format!("&after={next}");
        ensure!(next != after, "{path} does not advance");
        after = next;
    }
}
