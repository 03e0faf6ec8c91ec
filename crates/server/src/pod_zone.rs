//! Takes the zone of a pod from its Kubernetes node, unless `node.zone` is set.
//!
//! Since version 1.35, Kubernetes copies the node's zone label to the pod, from where the chart passes it on. With older
//! versions, the chart can pass the node's name instead, and the label is read from the API. The two variables are not
//! configuration keys, because only the chart sets them. Start at [`resolve`].

use std::ffi::OsString;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use zwerm_config::is_label;

use crate::kubernetes::{Api, KubernetesError};

/// The variable with the pod's zone label, which is empty if it has none.
const ZONE_VARIABLE: &str = "ZWERM_POD_ZONE";
/// The variable with the name of the Kubernetes node. It is set only if the pod may read that node.
const HOST_VARIABLE: &str = "ZWERM_POD_HOST";

const ATTEMPTS: u32 = 5;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns the zone of this node, which is empty if it has none.
///
/// # Errors
/// Fails if the zone is invalid or cannot be read. Starting without it would make the cluster move replicas, and put
/// two of them in one zone.
pub(crate) async fn resolve(
    configured: &str,
    environment: impl Fn(&str) -> Option<OsString>,
) -> anyhow::Result<String> {
    let variable = |name| environment(name).unwrap_or_default().to_string_lossy().into_owned();
    let labeled = variable(ZONE_VARIABLE);
    let host = variable(HOST_VARIABLE);
    let zone = if !configured.is_empty() {
        configured.to_owned()
    } else if !labeled.is_empty() || host.is_empty() {
        labeled
    } else {
        let read = async { read_zone(&Api::from_pod_environment(&environment)?, &host).await };
        read.await.with_context(|| {
            format!(
                "failed to read the zone of the Kubernetes node {host:?}; the pod needs permission to get nodes, or set \
                 serviceAccount.readsNodes to false in the chart"
            )
        })?
    };
    ensure!(
        is_label(&zone),
        "invalid zone {zone:?} from Kubernetes: correct the node's label, or set node.zone"
    );
    Ok(zone)
}

async fn read_zone(api: &Api, host: &str) -> Result<String, KubernetesError> {
    for _ in 1..ATTEMPTS {
        match api.zone_of(host, REQUEST_TIMEOUT).await {
            Err(error) if error.is_transient() => {
                tracing::warn!(%error, "failed to read the zone of the Kubernetes node; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            result => return result,
        }
    }
    api.zone_of(host, REQUEST_TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::fake::{FakeReply, fake, fake_with_replies};

    #[tokio::test]
    async fn the_key_precedes_the_pod_label_which_precedes_the_api() {
        for (configured, labeled, host, expected) in [
            ("a", "b", "host", Ok("a")),
            ("", "b", "host", Ok("b")),
            ("", "", "", Ok("")),
            ("", "b c", "", Err("invalid zone \"b c\"")),
            ("", "", "host", Err("not running in a Kubernetes pod")),
        ] {
            let environment = |name: &str| match name {
                ZONE_VARIABLE => Some(labeled.into()),
                HOST_VARIABLE => Some(host.into()),
                _ => None,
            };
            match (resolve(configured, environment).await, expected) {
                (Ok(zone), Ok(expected)) => assert_eq!(zone, expected),
                (Err(error), Err(expected)) => assert!(format!("{error:#}").contains(expected), "{error:#}"),
                (found, _) => panic!("{found:?} instead of {expected:?}"),
            }
        }
    }

    #[tokio::test]
    async fn the_label_is_read_after_a_transient_failure_but_not_after_a_denial() {
        let labeled =
            FakeReply::Respond("200 OK", r#"{"metadata":{"labels":{"topology.kubernetes.io/zone":"a"}}}"#);
        let server = fake_with_replies(vec![FakeReply::HangUp, labeled]).await;
        assert_eq!(read_zone(&server.api, "host").await.unwrap(), "a");
        let server = fake_with_replies(vec![FakeReply::Respond("403 Forbidden", "{}"), labeled]).await;
        let error = read_zone(&server.api, "host").await.unwrap_err().to_string();
        assert!(error.contains("the node \"host\": 403"), "{error}");
        let server = fake("200 OK", r#"{"metadata":{}}"#).await;
        assert_eq!(read_zone(&server.api, "host").await.unwrap(), "");
    }
}
