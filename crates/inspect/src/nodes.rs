//! Returns the state of all nodes and shards, their recent history and their alarms.
//!
//! This file asks the nodes. `nodes/report.rs` combines their answers.

mod report;
mod summary;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use zwerm_admin::ControlError;
use zwerm_api_types::{
    Alarm, ClusterReport, History, HistoryQuery, NodeHistory, Page, PastAlarm, Sample, Status,
};

use self::report::{Answer, Answers};
use crate::local::Local;
use crate::query::{Gathered, Query, ask, ask_all, find_member};

/// Asks a node for its status and its recent figures.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct NodeOverview {}

impl Query for NodeOverview {
    const NAME: &'static str = "node_overview";
    type Reply = Answer;

    async fn answer(self, local: &Arc<Local>) -> Answer {
        Answer { status: local.view.status(), figures: local.view.figures() }
    }
}

/// Asks a node for its samples of the last minutes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct NodeSamples {
    minutes: u32,
}

impl Query for NodeSamples {
    const NAME: &'static str = "node_samples";
    type Reply = Vec<Sample>;

    async fn answer(self, local: &Arc<Local>) -> Vec<Sample> {
        local.view.history(self.minutes)
    }
}

/// Returns the state of all nodes and shards.
pub(crate) async fn cluster(local: &Arc<Local>) -> Result<ClusterReport, ControlError> {
    let Gathered { replies, missing } = ask_all(local, NodeOverview {}).await;
    let replies: Vec<Answer> = replies.into_iter().map(|(_, answer)| answer).collect();
    let cluster = &local.cluster;
    let own = replies.iter().find(|answer| answer.status.node.id.0 == cluster.own.id);
    let own = own.map_or_else(|| local.view.status(), |answer| answer.status.clone());
    let placement = cluster.control.state().placement().to_vec();
    Ok(Answers { own, placement, now_ms: cluster.now_ms(), replies, missing }.report())
}

/// Returns the recent samples of all nodes.
pub(crate) async fn history(local: &Arc<Local>, query: HistoryQuery) -> Result<History, ControlError> {
    let minutes = query.minutes.unwrap_or(History::MAX_MINUTES);
    if !(1..=History::MAX_MINUTES).contains(&minutes) {
        let message = format!("invalid minutes {minutes}: expected 1 to {}", History::MAX_MINUTES);
        return Err(ControlError::Invalid(message));
    }
    let Gathered { replies, missing } = ask_all(local, NodeSamples { minutes }).await;
    let nodes = replies.into_iter().map(|(node, samples)| NodeHistory { node: node.name, samples }).collect();
    Ok(History { interval_s: History::INTERVAL_S, nodes, missing })
}

/// Returns the active alarms of all nodes, most severe first.
pub(crate) async fn alarms(local: &Arc<Local>) -> Result<Page<Alarm>, ControlError> {
    let ClusterReport { alarms, missing, .. } = cluster(local).await?;
    Ok(Page::whole(alarms, missing))
}

/// Asks a node for the alarms that have recently ended.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PastAlarms {}

impl Query for PastAlarms {
    const NAME: &'static str = "past_alarms";
    type Reply = Vec<PastAlarm>;

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        local.view.past_alarms()
    }
}

/// Returns the recently ended alarms of all nodes, newest first.
pub(crate) async fn past_alarms(local: &Arc<Local>) -> Result<Page<PastAlarm>, ControlError> {
    let Gathered { replies, missing } = ask_all(local, PastAlarms {}).await;
    let ended = replies.into_iter().flat_map(|(_, ended)| ended).collect();
    Ok(Page::whole(crate::alarms::history::merge(ended), missing))
}

/// Returns the status of the node with this name or ID.
pub(crate) async fn status(local: &Arc<Local>, node: String) -> Result<Status, ControlError> {
    let answer = ask(local, find_member(local, &node)?.id, NodeOverview {}).await;
    let Answer { status, figures } = answer.map_err(|missing| ControlError::Unavailable(missing.message))?;
    Ok(Status { known: status, rates: figures.rates })
}

#[cfg(test)]
mod tests;
