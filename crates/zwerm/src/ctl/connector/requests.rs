//! The requests to `/api/v1/connectors`. Start at [`Connectors::at`].

use std::time::Duration;

use anyhow::ensure;
use serde_json::json;
use zwerm_api_types::{
    AffectedMessages, ConnectorChange, ConnectorDefinition, ConnectorRow, ConnectorTest,
    ConnectorTestRequest, Page, QueueAction, ReplayRequest, ReplayStep, StreamMessage,
};

use super::super::target::{NodeClient, Target};

const PATH: &str = "/api/v1/connectors";
/// It is longer than a node waits for a change or a test, so that the node's explanation arrives.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The connectors of a cluster, as one of its nodes serves them.
pub(super) struct Connectors(NodeClient);

impl Connectors {
    /// Selects the first node that responds.
    pub(super) async fn at(target: &Target) -> anyhow::Result<Self> {
        Ok(Self(target.any().await?.0))
    }

    /// Returns all connectors, which fit in one page.
    pub(super) async fn list(&self) -> anyhow::Result<Page<ConnectorRow>> {
        self.0.inspect(PATH).await
    }

    pub(super) async fn get(&self, name: &str) -> anyhow::Result<ConnectorRow> {
        self.0.inspect(&path(name, "")?).await
    }

    pub(super) async fn put(
        &self,
        name: &str,
        definition: &ConnectorDefinition,
    ) -> anyhow::Result<ConnectorChange> {
        self.0.put(&path(name, "")?, definition, TIMEOUT).await
    }

    pub(super) async fn delete(&self, name: &str) -> anyhow::Result<ConnectorChange> {
        self.0.delete_within(&path(name, "")?, TIMEOUT).await
    }

    pub(super) async fn set_paused(&self, name: &str, is_paused: bool) -> anyhow::Result<ConnectorChange> {
        let path = path(name, if is_paused { "/pause" } else { "/resume" })?;
        self.0.send(&path, &json!({}), TIMEOUT).await
    }

    pub(super) async fn act_on_queue(
        &self,
        name: &str,
        action: &QueueAction,
    ) -> anyhow::Result<AffectedMessages> {
        let (route, body) = match action {
            QueueAction::Retry(range) => ("/dead-letters/retry", json!(range)),
            QueueAction::Drop(range) => ("/dead-letters/drop", json!(range)),
            QueueAction::Skip(request) => ("/skip", json!(request)),
        };
        self.0.send(&path(name, route)?, &body, TIMEOUT).await
    }

    /// Returns whether a stream has a message of more than this age, by the cluster's clock.
    pub(super) async fn has_older_message(&self, name: &str, age_s: u64) -> anyhow::Result<bool> {
        let path = path(name, &format!("/messages?until=-{age_s}s&limit=1&payload_bytes=0"))?;
        let page: Page<StreamMessage> = self.0.inspect(&path).await?;
        Ok(!page.items.is_empty() || page.next.is_some())
    }

    pub(super) async fn replay(&self, name: &str, request: &ReplayRequest) -> anyhow::Result<ReplayStep> {
        self.0.send(&path(name, "/replay")?, request, TIMEOUT).await
    }

    pub(super) async fn test(
        &self,
        name: &str,
        request: &ConnectorTestRequest,
    ) -> anyhow::Result<ConnectorTest> {
        self.0.send(&path(name, "/test")?, request, TIMEOUT).await
    }
}

/// No connector has a name that would need escaping, or that would lead to another route.
pub(super) fn path(name: &str, action: &str) -> anyhow::Result<String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    ensure!(
        !name.is_empty() && name.bytes().all(is_plain),
        "there is no connector {name:?}; see `zwerm ctl connector list`"
    );
    Ok(format!("{PATH}/{name}{action}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_select_another_route() {
        assert_eq!(path("site-4_a", "/pause").unwrap(), "/api/v1/connectors/site-4_a/pause");
        for name in ["", "..", "../tokens/ci", "a?b", "a#b", "a/pause"] {
            assert!(path(name, "").is_err(), "{name}");
        }
    }
}
