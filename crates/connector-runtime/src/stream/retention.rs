//! Removes the messages of a stream that are too old, or that exceed limits which were lowered.
//!
//! It needs no new message and no free disk space. Start at [`enforce_retention`].

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use zwerm_api_types::{ConnectorState, StreamUsage};
use zwerm_cluster::{ClusterData, StreamError};
use zwerm_connector::Failure;
use zwerm_state_machine::format_time;
use zwerm_state_machine::records::{Connector, QueueDetails, StreamSettings};

use crate::status::Status;

/// How often the oldest message is checked.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long one check searches for the end of the expired messages, before it removes those that it has found.
const SEARCH_TIME: Duration = Duration::from_secs(5);
/// How far the newest message may be ahead of the clock without a report.
const MAX_LEAD_MS: u64 = 60_000;
/// How long one check may take.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Keeps a stream within its limits. Returns if its session has to be claimed again.
pub(crate) async fn enforce_retention(cluster: &ClusterData, record: &Connector, status: &Status) {
    let Some(settings) = &record.stream else { return };
    // A restored stream is paused, and must not age away before an operator has looked at it.
    let is_paused = record.paused_reason.is_some();
    loop {
        let checking = timeout(TIMEOUT, check(cluster, &record.name, settings, is_paused, status));
        match checking.await.unwrap_or(Err(StreamError::Unavailable)) {
            Ok(Some(usage)) => {
                status.set_stream(usage);
                status.set(if is_paused { ConnectorState::Paused } else { ConnectorState::Running });
            }
            Ok(None) | Err(StreamError::NotFound | StreamError::Deleted) => return,
            Err(error) => {
                return status.failed(&Failure::temporary(format!("cannot remove old messages: {error}")));
            }
        }
        sleep(INTERVAL).await;
    }
}

/// Trims a stream, and returns what it holds. Returns `None` if `settings` may be outdated, or are not in effect.
async fn check(
    cluster: &ClusterData,
    name: &str,
    settings: &StreamSettings,
    is_paused: bool,
    status: &Status,
) -> Result<Option<StreamUsage>, StreamError> {
    let limit = settings.queue_limit();
    let mut cursor = cluster.open_stream(name).await?;
    if cursor.settings() != settings || cursor.details().limit != Some(limit) || !cluster.lease.is_valid() {
        return Ok(None);
    }
    let cutoff_ms = cluster.now_ms().saturating_sub(settings.max_age_ms);
    let mut oldest_ms = cursor.oldest_ms().await?;
    let has_expired = !is_paused && oldest_ms.is_some_and(|at_ms| at_ms < cutoff_ms);
    if has_expired {
        cursor.pass_older(cutoff_ms, Instant::now() + SEARCH_TIME).await?;
    }
    if has_expired || limit.is_exceeded(cursor.details().messages, cursor.details().bytes) {
        cursor.trim(if has_expired { cutoff_ms } else { 0 }).await?;
        cursor = cluster.open_stream(name).await?;
        oldest_ms = cursor.oldest_ms().await?;
    }
    status.set_obstacle(find_frozen_time(cursor.details(), cluster.now_ms()));
    Ok(Some(StreamUsage { messages: cursor.details().messages, bytes: cursor.details().bytes, oldest_ms }))
}

/// Describes a stream whose new messages all get the same time, because the clock is behind its newest one.
fn find_frozen_time(details: &QueueDetails, now_ms: u64) -> Option<String> {
    let latest_ms = details.stream_times?.latest_ms;
    (details.messages > 0 && latest_ms > now_ms + MAX_LEAD_MS).then(|| {
        format!(
            "the cluster's clock is behind the newest message, so new ones also get its time {}; correct the clock, or \
             export and purge the stream if that time is wrong",
            format_time(latest_ms)
        )
    })
}
