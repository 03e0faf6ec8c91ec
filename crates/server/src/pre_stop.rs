//! The pre-stop phase, between the termination signal and the drain. The node leaves the cluster if its StatefulSet was
//! scaled in. Otherwise it waits until it can stop without costing a group its quorum.
//!
//! When in doubt, the node remains a member. That loses nothing, and the operator can still run `zwerm ctl node remove`
//! later. Start at [`run`].

use std::error::Error;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use zwerm_cluster::{Cluster, LeaveError};
use zwerm_config::Config;
use zwerm_runtime::Backoff;

use crate::kubernetes::{Api, KubernetesError, TerminationKind};

/// The delay before a request to leave the cluster is retried.
const LEAVE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The timeouts and backoff for querying the Kubernetes API.
#[derive(Debug, Clone, Copy)]
struct RetryPolicy {
    /// The timeout for one request.
    request_timeout: Duration,
    /// The delay before the first retry. It doubles with each retry, up to `max_backoff`.
    backoff: Duration,
    max_backoff: Duration,
    /// The time limit for all attempts together.
    total_timeout: Duration,
}

impl RetryPolicy {
    /// Allots half of `leave_grace` to the queries, so that the other half remains for leaving.
    fn for_leave_grace(leave_grace: Duration) -> Self {
        Self {
            request_timeout: Duration::from_secs(5),
            backoff: Duration::from_millis(500),
            max_backoff: Duration::from_secs(10),
            total_timeout: leave_grace / 2,
        }
    }
}

/// Waits, while the node keeps serving, until it can stop safely or the grace period expires. Returns `true` if it has
/// left the cluster.
pub(crate) async fn run(config: &Config, cluster: &Cluster) -> bool {
    if let Some(left) = leave_if_scaled_in(config, cluster).await {
        return left;
    }
    let timing = Duration::from_secs(config.cluster.quorum_grace);
    if !timing.is_zero() {
        cluster.wait_safe_to_stop(timing).await;
    }
    false
}

/// Leaves the cluster if this node was removed by a scale-in of its StatefulSet. Returns whether it finished in time,
/// or `None` if the node remains a member.
async fn leave_if_scaled_in(config: &Config, cluster: &Cluster) -> Option<bool> {
    let stateful_set = config.cluster.kubernetes_statefulset.as_deref()?;
    let started = Instant::now();
    let grace = Duration::from_secs(config.cluster.leave_grace);
    let api = Api::from_pod_environment(|name| std::env::var_os(name));
    if !is_scaled_in(api, stateful_set, &config.node.name, RetryPolicy::for_leave_grace(grace)).await {
        return None;
    }
    let remaining = grace.saturating_sub(started.elapsed());
    tracing::info!(stateful_set, grace = ?remaining, "the StatefulSet was scaled in; this node is leaving the cluster");
    let leaving = async {
        request_leave(cluster).await?;
        cluster.decommissioned().await;
        Ok::<(), LeaveError>(())
    };
    match tokio::time::timeout(remaining, leaving).await {
        Ok(Ok(())) => Some(true),
        Ok(Err(error)) => {
            tracing::warn!(
                error = &error as &dyn Error,
                "failed to leave the cluster; shutting down as for a restart"
            );
            None
        }
        Err(_) => {
            tracing::warn!(
                "cluster.leave_grace expired; the other nodes finish the removal if they received the leave request; \
                 otherwise remove this node with `zwerm ctl node remove`"
            );
            Some(false)
        }
    }
}

/// Asks the cluster to let this node leave, and retries while the cluster is unavailable or too few nodes are up.
async fn request_leave(cluster: &Cluster) -> Result<(), LeaveError> {
    loop {
        match cluster.leave(cluster.own.id).await {
            Err(error @ (LeaveError::Unavailable | LeaveError::TooFewUp { .. })) => {
                tracing::warn!(
                    error = &error as &dyn Error,
                    "cannot leave the cluster yet; still serving, and retrying"
                );
                sleep(LEAVE_RETRY_INTERVAL).await;
            }
            done => return done,
        }
    }
}

/// Returns whether the pod was removed by a scale-in, or `false` if that cannot be determined.
async fn is_scaled_in(
    api: Result<Api, KubernetesError>,
    stateful_set: &str,
    pod: &str,
    timing: RetryPolicy,
) -> bool {
    let kind = match api {
        Ok(api) => query_with_retries(&api, stateful_set, pod, timing).await,
        Err(error) => Err(error),
    };
    match kind {
        Ok(kind) => kind == TerminationKind::Leaving,
        Err(error) => {
            tracing::warn!(
                error = &error as &dyn Error,
                node = pod,
                "failed to determine whether the StatefulSet was scaled in; shutting down as for a restart and \
                 remaining a member; if this node does not return, remove it with `zwerm ctl node remove`"
            );
            false
        }
    }
}

/// Queries the API with exponential backoff until it answers, fails permanently or runs out of time.
async fn query_with_retries(
    api: &Api,
    stateful_set: &str,
    pod: &str,
    timing: RetryPolicy,
) -> Result<TerminationKind, KubernetesError> {
    let deadline = Instant::now() + timing.total_timeout;
    let mut backoff = Backoff::new(timing.backoff, timing.max_backoff);
    loop {
        let error = match api
            .termination_kind(stateful_set, pod, timing.request_timeout.min(timing.total_timeout))
            .await
        {
            Ok(kind) => return Ok(kind),
            Err(error) => error,
        };
        let delay = backoff.next_delay();
        if !error.is_transient() || Instant::now() + delay >= deadline {
            return Err(error);
        }
        tracing::warn!(
            error = &error as &dyn Error,
            retry_in = ?delay,
            remaining = ?deadline.saturating_duration_since(Instant::now()),
            "cannot determine yet whether the StatefulSet was scaled in; still serving, and retrying"
        );
        sleep(delay).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::kubernetes::fake::{FakeReply, fake, fake_with_replies};

    const THREE: &str = r#"{"kind":"StatefulSet","spec":{"replicas":3}}"#;
    const ERROR_BODY: &str = r#"{"kind":"Status","status":"Failure","message":"forbidden"}"#;

    /// Allows a single attempt.
    const ONCE: RetryPolicy = RetryPolicy {
        request_timeout: Duration::from_secs(20),
        backoff: Duration::from_secs(60),
        max_backoff: Duration::from_secs(60),
        total_timeout: Duration::from_secs(30),
    };
    /// Allows as many retries as a test needs.
    const RETRYING: RetryPolicy = RetryPolicy {
        request_timeout: Duration::from_secs(2),
        backoff: Duration::from_millis(1),
        max_backoff: Duration::from_millis(2),
        total_timeout: Duration::from_secs(600),
    };

    async fn leaves(pod: &str, status: &str, body: &str) -> bool {
        let fake = fake(status, body).await;
        is_scaled_in(Ok(fake.api), "zwerm", pod, ONCE).await
    }

    #[tokio::test]
    async fn pod_leaves_only_after_a_confirmed_scale_in() {
        let cases = [
            ("zwerm-3", "200 OK", THREE, true),
            ("zwerm-2", "200 OK", THREE, false),
            // The pod does not belong to this StatefulSet.
            ("other-3", "200 OK", THREE, false),
            ("zwerm-3", "200 OK", r#"{"spec":{"replicas":0}}"#, false),
            ("zwerm-3", "401 Unauthorized", ERROR_BODY, false),
            ("zwerm-3", "403 Forbidden", ERROR_BODY, false),
            ("zwerm-3", "404 Not Found", ERROR_BODY, false),
            // The body of an error response is ignored.
            ("zwerm-3", "503 Service Unavailable", THREE, false),
            ("zwerm-3", "200 OK", "", false),
            ("zwerm-3", "200 OK", "<html>", false),
            ("zwerm-3", "200 OK", r#"{"spec":{"replicas":"three"}}"#, false),
        ];
        for (pod, status, body, wanted) in cases {
            assert_eq!(leaves(pod, status, body).await, wanted, "{pod}: {status} {body}");
        }
    }

    #[tokio::test]
    async fn transient_api_errors_are_retried() {
        let failures = || {
            vec![
                FakeReply::HangUp,
                FakeReply::Respond("500 Internal Server Error", ERROR_BODY),
                FakeReply::Silence,
                FakeReply::Respond("429 Too Many Requests", ERROR_BODY),
                FakeReply::Respond("200 OK", "<html>"),
                FakeReply::Respond("200 OK", THREE),
            ]
        };
        for (pod, wanted) in [("zwerm-3", true), ("zwerm-2", false)] {
            let fake = fake_with_replies(failures()).await;
            assert_eq!(is_scaled_in(Ok(fake.api), "zwerm", pod, RETRYING).await, wanted, "{pod}");
        }
    }

    #[tokio::test]
    async fn permanent_api_errors_are_not_retried() {
        for status in ["401 Unauthorized", "403 Forbidden", "404 Not Found"] {
            // A retry would get the second response, according to which the pod is leaving.
            let fake = fake_with_replies(vec![
                FakeReply::Respond(status, ERROR_BODY),
                FakeReply::Respond("200 OK", THREE),
            ])
            .await;
            assert!(!is_scaled_in(Ok(fake.api), "zwerm", "zwerm-3", RETRYING).await, "{status}");
        }
    }

    #[tokio::test]
    async fn pod_stays_a_member_without_an_api_response() {
        let nobody = Api::from_pod_environment(|_| None);
        assert!(!is_scaled_in(nobody, "zwerm", "zwerm-3", RETRYING).await);
        let mut silent = fake("200 OK", THREE).await;
        // The kernel accepts the connection, but nothing responds.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        silent.api.set_port(port);
        let short = RetryPolicy {
            request_timeout: Duration::from_millis(50),
            total_timeout: Duration::from_millis(200),
            ..RETRYING
        };
        assert!(!is_scaled_in(Ok(silent.api.clone()), "zwerm", "zwerm-3", short).await);
        // Now the port is closed.
        drop(listener);
        assert!(!is_scaled_in(Ok(silent.api), "zwerm", "zwerm-3", short).await);
    }
}
