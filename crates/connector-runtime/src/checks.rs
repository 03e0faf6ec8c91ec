//! Finds out which connectors this node can run, notices changes to their files, and reports to the control group.
//!
//! Start at [`check_connectors`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use xxhash_rust::xxh3::xxh3_64_with_seed;
use zwerm_broker::{Broker, QueuedFilters};
use zwerm_cluster::ClusterData;
use zwerm_connector::{Definition, Invalid, Secrets};
use zwerm_state_machine::limits::MAX_CONNECTOR_PROBLEMS;
use zwerm_state_machine::records::set_connector::Change;
use zwerm_state_machine::records::{Connector, ConnectorProblem, ConnectorReport};

use crate::catalog::parse_stored;
use crate::session::{client_id, subscriptions};
use crate::text::shorten;

/// How often the files are read.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a report may take before the checks continue. It is sent again if it is still needed.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// One version of a connector as this node sees it.
#[derive(Debug, Clone)]
pub(crate) struct Checked {
    pub(crate) record: Arc<Connector>,
    pub(crate) definition: Result<Definition, Invalid>,
    /// Why this node cannot run it. It can if this is empty.
    pub(crate) problems: Vec<String>,
    /// A hash of the contents of its files. A change restarts its workers.
    fingerprint: u64,
}

/// The connectors by name.
pub(crate) type Checks = BTreeMap<String, Arc<Checked>>;

/// Keeps `checks` and this node's report up to date, forever. An entry is replaced only if it has changed.
pub(crate) async fn check_connectors(
    broker: &Broker,
    cluster: &ClusterData,
    secrets: &Secrets,
    checks: &watch::Sender<Checks>,
) {
    let mut topology = cluster.control.watch_topology();
    let mut version = 0;
    let mut next_poll = Instant::now();
    loop {
        topology.mark_unchanged();
        let connectors = Arc::clone(cluster.control.state().connectors());
        if connectors.version() != version || Instant::now() >= next_poll {
            let before = checks.borrow().clone();
            let mut after = Checks::new();
            for record in connectors.iter() {
                after.insert(record.name.clone(), check(record, before.get(&record.name), secrets).await);
            }
            let queued = after.iter().map(|(name, checked)| (name.clone(), queued_filters(cluster, checked)));
            broker.connector_drops().set_connectors(queued.collect());
            checks.send_replace(after);
            version = connectors.version();
            next_poll = Instant::now() + POLL_INTERVAL;
        }
        let has_connectors = connectors.iter().next().is_some();
        if has_connectors {
            let problems = problems(&checks.borrow());
            report(cluster, version, problems).await;
        }
        tokio::select! {
            changed = topology.changed() => if changed.is_err() { return },
            () = sleep_until(next_poll), if has_connectors => {}
        }
    }
}

async fn check(record: &Arc<Connector>, before: Option<&Arc<Checked>>, secrets: &Secrets) -> Arc<Checked> {
    let same_version = before.filter(|before| before.record.version == record.version);
    let definition =
        same_version.map_or_else(|| parse_stored(&record.document), |same| same.definition.clone());
    let mut problems = Vec::new();
    let mut fingerprint = 0;
    match &definition {
        Err(invalid) => problems.push(format!(
            "this node does not support the definition, probably because it runs another version or build: {invalid}"
        )),
        Ok(definition) => {
            for file in definition.endpoint.files() {
                match secrets.read(&file).await {
                    Ok(secret) => fingerprint = xxh3_64_with_seed(secret.bytes(), fingerprint),
                    Err(failure) => problems.push(failure.message),
                }
            }
        }
    }
    problems.dedup();
    if let Some(same) =
        same_version.filter(|same| same.fingerprint == fingerprint && same.problems == problems)
    {
        return Arc::clone(same);
    }
    for problem in
        problems.iter().filter(|problem| before.is_none_or(|before| !before.problems.contains(problem)))
    {
        tracing::warn!(connector = record.name, problem, "this node cannot run a connector");
    }
    Arc::new(Checked { record: Arc::clone(record), definition, problems, fingerprint })
}

fn queued_filters(cluster: &ClusterData, Checked { record, definition, .. }: &Checked) -> QueuedFilters {
    let queuing = definition.iter().filter(|definition| definition.common.queue_qos0);
    QueuedFilters {
        shards: (0..record.workers)
            .filter_map(|worker| cluster.shard_of(&client_id(&record.name, worker)))
            .collect(),
        filters: queuing
            .flat_map(|definition| subscriptions(record, definition))
            .map(|entry| entry.filter)
            .collect(),
    }
}

fn problems(checks: &Checks) -> Vec<ConnectorProblem> {
    let mut all = Vec::new();
    for (name, checked) in checks {
        all.extend(checked.problems.iter().take(MAX_CONNECTOR_PROBLEMS).map(|text| ConnectorProblem {
            connector: name.clone(),
            text: shorten(text),
            unsupported: checked.definition.is_err(),
        }));
    }
    all
}

/// Sends a report, unless the control group has it already or would reject it.
async fn report(cluster: &ClusterData, version: u64, problems: Vec<ConnectorProblem>) {
    let node = cluster.own.id;
    let incarnation = cluster.own.incarnation();
    let report = ConnectorReport { node, incarnation, version, problems };
    let is_known = cluster.control.state().connectors().report(node) == Some(&report);
    if is_known || !cluster.control.is_up(node, incarnation) {
        return;
    }
    let outcome = timeout(REPORT_TIMEOUT, cluster.change_connector("", Change::Report(report), "")).await;
    if !matches!(outcome, Ok(Ok(()))) {
        tracing::debug!(?outcome, "failed to report which connectors this node can run");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_definition_of_an_unknown_type_is_reported_as_unsupported() {
        let document = r#"{"name":"c","type":"from-a-newer-version"}"#.to_owned();
        let record = Arc::new(Connector { name: "c".to_owned(), document, ..Connector::default() });
        let secrets = Secrets::new("/nonexistent".as_ref());
        let checked = check(&record, None, &secrets).await;
        assert!(Arc::ptr_eq(&checked, &check(&record, Some(&checked), &secrets).await));
        let reported = problems(&Checks::from([("c".to_owned(), checked)]));
        assert!(matches!(&reported[..], [problem] if problem.unsupported && problem.text.contains("type")));
    }
}
