//! The routes that report the state of the whole cluster.

use axum::Json;
use zwerm_api_types::{Action, Alarm, ClusterReport, History, HistoryQuery, Page, PastAlarm, Top, TopQuery};

use super::call::{Call, Reply};

/// Returns the state of all nodes and shards, with totals, rates and alarms.
#[utoipa::path(get, path = "/api/v1/cluster", responses(
    (status = 200, description = "The state of the cluster.", body = ClusterReport),
))]
pub(super) async fn cluster(call: &Call) -> Reply<ClusterReport> {
    call.no_query()?;
    Ok(Json(call.node().cluster.cluster().await?))
}

/// Returns the samples that each node has taken in the last minutes.
#[utoipa::path(get, path = "/api/v1/history", params(HistoryQuery), responses(
    (status = 200, description = "The samples of each node.", body = History),
))]
pub(super) async fn history(call: &Call) -> Reply<History> {
    Ok(Json(call.node().cluster.history(call.query()?).await?))
}

/// Lists the active alarms of all nodes.
#[utoipa::path(get, path = "/api/v1/alarms", responses(
    (status = 200, description = "The alarms, most severe first.", body = Page<Alarm>),
))]
pub(super) async fn alarms(call: &Call) -> Reply<Page<Alarm>> {
    call.no_query()?;
    Ok(Json(call.node().cluster.alarms().await?))
}

/// Lists the alarms that have recently ended.
///
/// Each node keeps its last 100, until it restarts.
#[utoipa::path(get, path = "/api/v1/alarms/recent", responses(
    (status = 200, description = "The alarms, newest first.", body = Page<PastAlarm>),
))]
pub(super) async fn past_alarms(call: &Call) -> Reply<Page<PastAlarm>> {
    call.no_query()?;
    Ok(Json(call.node().cluster.past_alarms().await?))
}

/// Ranks topics, publishers or slow subscribers.
///
/// Topics and publishers are sampled on request, so the response takes `seconds` to arrive.
#[utoipa::path(get, path = "/api/v1/top", params(TopQuery), responses(
    (status = 200, description = "The ranking.", body = Top),
))]
pub(super) async fn top(call: &Call) -> Reply<Top> {
    Ok(Json(call.node().cluster.top(call.query()?).await?))
}

/// Lists the recent logins and changes on all nodes.
///
/// Each node keeps its last 1,000 changes, 200 logins and messages, and 100 denied requests, until it restarts.
#[utoipa::path(get, path = "/api/v1/audit", responses(
    (status = 200, description = "The actions, oldest first.", body = Page<Action>),
))]
pub(super) async fn actions(call: &Call) -> Reply<Page<Action>> {
    call.no_query()?;
    Ok(Json(call.node().cluster.actions().await?))
}
