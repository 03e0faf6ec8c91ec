//! Selects the node that a `zwerm ctl` command addresses, and sends requests to it.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use clap::Args;
use reqwest::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use zwerm_admin::read_token;
use zwerm_api_types::{NodeId, Status};
use zwerm_http_client::{HttpAddress, Lines};
use zwerm_terminal::one_line;

use crate::status::report::{NodeReport, Report};
use crate::status::{self, Addresses};

/// The default request timeout.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for requests that involve other nodes. It is longer than the node waits for them, so that its error arrives.
pub(super) const INSPECT_TIMEOUT: Duration = Duration::from_secs(15);

/// The connection and output options that all subcommands share.
#[derive(Debug, Args)]
pub(super) struct Target {
    #[command(flatten)]
    pub(super) addresses: Addresses,
    /// File with an API token: one from `zwerm ctl token add`, or the one in the nodes' http.token_file
    #[arg(long, value_name = "FILE", env = "ZWERM_TOKEN_FILE")]
    token_file: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// The node that requests are sent to.
pub(super) struct NodeClient {
    pub(super) name: String,
    pub(super) address: HttpAddress,
    pub(super) token: Option<String>,
}

impl Target {
    /// Returns the given addresses and the token. If one address uses TLS, the token is sent to none that does not.
    pub(super) fn addresses_and_token(&self) -> anyhow::Result<(Vec<HttpAddress>, Option<String>)> {
        let token = self.token_file.as_deref().map(read_token).transpose()?;
        let addresses = self.addresses.parse()?;
        if token.is_some()
            && addresses.iter().any(HttpAddress::has_tls)
            && let Some(plain) = addresses.iter().find(|address| !address.has_tls())
        {
            bail!(
                "--http contains https:// addresses, so the token is not sent to the unencrypted {plain}; remove it"
            );
        }
        Ok((addresses, token))
    }

    /// Selects the node with this name or ID. Without a name, selects the node at the first address and never falls
    /// back to another.
    pub(super) async fn choose(&self, name: Option<&str>) -> anyhow::Result<NodeClient> {
        let (addresses, token) = self.addresses_and_token()?;
        let Some(name) = name else {
            let address = addresses.into_iter().next().context("--http is empty")?;
            let status = status::fetch_status(&address, REQUEST_TIMEOUT).await;
            let name = status.context("specify a node by name, or by address with --http")?.known.node.name;
            return Ok(NodeClient { name, address, token });
        };
        let report = status::collect(&addresses).await?;
        let node = find(&report, name)?;
        if let Some((_, near)) = direct(&addresses, token.clone()).await.find(|(id, _)| *id == node.id) {
            return Ok(near);
        }
        let client = NodeClient::advertised(node, &addresses, token)?;
        // With port forwarding, an advertised address may lead to a different node from here, so check the ID.
        let actual = client.status().await?.known.node;
        if actual.id != node.id {
            bail!(
                "{} is the advertised HTTP address of {}, but {} responds there; pass the correct address with \
                 --http and omit the name",
                client.address,
                client.name,
                actual.name
            );
        }
        Ok(client)
    }

    /// Returns the first node that responds, with its status.
    pub(super) async fn any(&self) -> anyhow::Result<(NodeClient, Status)> {
        let (addresses, token) = self.addresses_and_token()?;
        let (address, status) = status::first_responding(&addresses).await?;
        let name = status.known.node.name.clone();
        Ok((NodeClient { name, address, token }, status))
    }

    /// Returns a responsive node to send the removal request to, and the ID of the node to remove.
    pub(super) async fn choose_for_removal(&self, name: &str) -> anyhow::Result<(NodeClient, NodeId)> {
        let (addresses, token) = self.addresses_and_token()?;
        let report = status::collect(&addresses).await?;
        let dead = find(&report, name)?;
        if let Some((_, near)) = direct(&addresses, token.clone()).await.find(|(id, _)| *id != dead.id) {
            return Ok((near, dead.id));
        }
        let can_remove =
            |node: &&NodeReport| node.id != dead.id && node.status.is_some() && node.member.is_some();
        let other = report.nodes.iter().find(can_remove);
        let other = other.with_context(|| format!("no other node is reachable to remove {name:?}"))?;
        Ok((NodeClient::advertised(other, &addresses, token)?, dead.id))
    }
}

/// The nodes at the addresses that were given. These are preferred to advertised addresses: they may use TLS, and in a pod only a
/// request to the loopback address counts as local.
pub(super) async fn direct(
    addresses: &[HttpAddress],
    token: Option<String>,
) -> impl Iterator<Item = (NodeId, NodeClient)> + use<> {
    status::all_responding(addresses).await.into_iter().map(move |(address, status)| {
        let node = status.known.node;
        (node.id, NodeClient { name: node.name, address, token: token.clone() })
    })
}

/// Appends the fields of `query` that are set to a path, which may already have parameters.
pub(super) fn with_query(path: &str, query: &impl Serialize) -> anyhow::Result<String> {
    let query = serde_urlencoded::to_string(query)?;
    let separator = if path.contains('?') { '&' } else { '?' };
    Ok(if query.is_empty() { path.to_owned() } else { format!("{path}{separator}{query}") })
}

/// Returns the path of a client, or of its `part` such as `/queue`. The ID is a parameter, because URL libraries and
/// proxies remove the path segments `.` and `..`, which are valid client IDs.
pub(super) fn client_path(client_id: &str, part: &str) -> anyhow::Result<String> {
    with_query(&format!("/api/v1/clients/-{part}"), &[("id", client_id)])
}

/// Finds the node with this name or ID.
fn find<'a>(report: &'a Report, name: &str) -> anyhow::Result<&'a NodeReport> {
    let is_match = |node: &&NodeReport| node.name == name || node.id.to_string() == name;
    let mut named = report.nodes.iter().filter(is_match);
    let Some(node) = named.next() else {
        let known: Vec<&str> = report.nodes.iter().map(|node| node.name.as_str()).collect();
        bail!("there is no node {name:?}; the cluster has {}", known.join(", "));
    };
    if let Some(other) = named.next() {
        bail!("{} and {} are both named {name:?}; specify one by its ID", node.id, other.id);
    }
    Ok(node)
}

impl NodeClient {
    /// The node at the address that it advertises. A user who gave `https://` addresses expects the token to stay
    /// encrypted, so it is not sent to a node that serves plain HTTP.
    pub(super) fn advertised(
        node: &NodeReport,
        given: &[HttpAddress],
        token: Option<String>,
    ) -> anyhow::Result<Self> {
        let name = node.name.clone();
        let member = node
            .member
            .as_ref()
            .with_context(|| format!("{name} does not respond at any address in --http"))?;
        let address = status::advertised_address(member, given)?;
        ensure!(
            token.is_none() || address.has_tls() || !given.iter().any(HttpAddress::has_tls),
            "{name} does not respond at any address in --http, and the token is not sent to its unencrypted port; \
             add its https:// address to --http"
        );
        Ok(Self { name, address, token })
    }

    /// Sends a POST request with the default timeout.
    pub(super) async fn change<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> anyhow::Result<T> {
        self.send(path, body, REQUEST_TIMEOUT).await
    }

    /// Sends a POST request with the given timeout.
    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
        timeout: Duration,
    ) -> anyhow::Result<T> {
        self.parse_response(
            self.address.post(path, self.token.as_deref(), serde_json::to_vec(body)?, timeout).await?,
        )
    }

    /// Sends a GET request with the token, for endpoints that require the same authorization as changes.
    pub(super) async fn read<T: DeserializeOwned>(&self, path: &str, timeout: Duration) -> anyhow::Result<T> {
        self.parse_response(self.address.get(path, self.token.as_deref(), timeout).await?)
    }

    /// Sends a GET request that the node answers with the help of other nodes.
    pub(super) async fn inspect<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        self.read(path, INSPECT_TIMEOUT).await
    }

    /// Sends a PUT request.
    pub(super) async fn put<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
        timeout: Duration,
    ) -> anyhow::Result<T> {
        let body = serde_json::to_vec(body)?;
        self.parse_response(self.address.put(path, self.token.as_deref(), body, timeout).await?)
    }

    /// Sends a DELETE request.
    pub(super) async fn delete<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        self.delete_within(path, INSPECT_TIMEOUT).await
    }

    /// Sends a DELETE request with the given timeout.
    pub(super) async fn delete_within<T: DeserializeOwned>(
        &self,
        path: &str,
        timeout: Duration,
    ) -> anyhow::Result<T> {
        self.parse_response(self.address.delete(path, self.token.as_deref(), timeout).await?)
    }

    /// Opens a stream of JSON lines, which fails if nothing arrives for `stall`.
    pub(super) async fn lines(&self, path: &str, stall: Duration) -> anyhow::Result<Lines> {
        let opened = self.address.lines(path, self.token.as_deref(), stall).await?;
        opened.map_err(|(code, answer)| self.response_error(code, &answer))
    }

    fn parse_response<T: DeserializeOwned>(&self, response: (StatusCode, Bytes)) -> anyhow::Result<T> {
        let (code, answer) = response;
        if code.is_success() {
            return serde_json::from_slice(&answer).with_context(|| {
                format!("invalid response from {}: this version of zwerm cannot parse it", self.address)
            });
        }
        Err(self.response_error(code, &answer))
    }

    /// Converts an error response into an error for the user.
    pub(super) fn response_error(&self, code: StatusCode, answer: &[u8]) -> anyhow::Error {
        let json: Option<Value> = serde_json::from_slice(answer).ok();
        let reason = json.as_ref().and_then(|json| json.get("error")?.as_str());
        // Only the response for an unknown route lists the known ones. Other 404s concern a client, topic or token.
        let is_unknown_route =
            code == StatusCode::NOT_FOUND && json.iter().any(|json| json.get("paths").is_some());
        let node = format!("{} ({})", self.name, self.address);
        match reason.map(one_line) {
            Some(_) if is_unknown_route => {
                anyhow!("{node} runs an older version that does not support this command; upgrade the node")
            }
            Some(reason) if code == StatusCode::NOT_FOUND => anyhow!(reason),
            Some(_) if code == StatusCode::UNAUTHORIZED && self.token.is_none() => {
                anyhow!("{node} requires a token; pass a file that contains one with --token-file")
            }
            Some(reason) => anyhow!("{node} rejected the request: {reason}"),
            None => anyhow!("{node} responded with {code}"),
        }
    }

    pub(super) async fn status(&self) -> anyhow::Result<Status> {
        status::fetch_status(&self.address, REQUEST_TIMEOUT).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_id_is_passed_as_a_parameter() {
        let path = with_query(&client_path("../a b&c#+", "/why").unwrap(), &[("topic", "x/y")]).unwrap();
        assert_eq!(path, "/api/v1/clients/-/why?id=..%2Fa+b%26c%23%2B&topic=x%2Fy");
    }

    #[test]
    fn an_unknown_route_is_distinguished_from_an_unknown_client() {
        let address = HttpAddress::parse("127.0.0.1:1", None).unwrap();
        let node = NodeClient { name: "node-1".to_owned(), address, token: None };
        let error = |body: &str| node.response_error(StatusCode::NOT_FOUND, body.as_bytes()).to_string();
        let of_first_release = r#"{"error":"not found","path":"/api/v1/clients","paths":["/healthz"]}"#;
        assert!(error(of_first_release).starts_with("node-1 (127.0.0.1:1) runs an older version"));
        assert_eq!(error(r#"{"error":"no client a\u009b","code":"not_found"}"#), r"no client a\u{9b}");
    }
}
