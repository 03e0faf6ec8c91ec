//! Reading streams over MQTT, by subscribing to `$SYS/stream/NAME/START/FILTER`.

pub(super) mod client;
mod cluster;
mod deliveries;
mod gaps;
mod lag;
mod load;
mod starts;
mod subscriptions;
mod third_party;
mod why;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use zwerm_harness::ctl::ctl_json;
use zwerm_harness::{Cluster, DEADLINE, get, until_ok};

use crate::security::backends::expect_ctl;

/// Starts one node with one shard and additional settings.
pub(super) async fn start(settings: &[&str]) -> Result<Cluster> {
    Cluster::start_with(1, &[&["cluster.shards=1"], settings].concat()).await
}

/// Runs a command of `zwerm ctl` that must succeed. Its arguments are separated by spaces.
pub(super) async fn run(cluster: &Cluster, arguments: &str) -> Result<()> {
    expect_ctl(cluster, arguments, true, "").await
}

/// Runs `zwerm ctl connector add-stream`.
pub(super) async fn add_stream(cluster: &Cluster, arguments: &str) -> Result<()> {
    run(cluster, &format!("connector add-stream {arguments}")).await
}

/// Returns the elements of a JSON array.
pub(super) fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Checks that `zwerm ctl refusals` lists a filter of a client, with `words` in the reason.
pub(super) async fn expect_refusal(cluster: &Cluster, client: &str, filter: &str, words: &str) -> Result<()> {
    let refusals = ctl_json(cluster, 1, &["refusals"]).await?;
    find_refusal(&refusals, client, filter, words)
}

fn find_refusal(refusals: &Value, client: &str, filter: &str, words: &str) -> Result<()> {
    let is_meant = |row: &&Value| {
        row["client_id"] == client
            && row["topic"] == filter
            && row["reason"].as_str().is_some_and(|reason| reason.contains(words))
    };
    let row = list(refusals).find(is_meant);
    row.map(drop).with_context(|| format!("{client} has no refusal of {filter} with {words:?}: {refusals:#}"))
}

/// Waits until node 1 has this number of readers, of all streams together.
pub(super) async fn wait_for_readers(cluster: &Cluster, expected: u32) -> Result<()> {
    let check = async || {
        let page = get(cluster.node(1).http(), "/metrics").await?.body;
        let samples = page.lines().filter(|line| line.starts_with("zwerm_stream_readers{"));
        let found: u32 = samples.filter_map(|line| line.rsplit(' ').next()?.parse::<u32>().ok()).sum();
        ensure!(found == expected, "there are {found}");
        Ok(())
    };
    until_ok(&format!("{expected} readers"), DEADLINE, check).await.map(drop)
}

/// Returns the number of messages that the readers of node 1 have missed for a reason.
async fn skipped_metric(cluster: &Cluster, reason: &str) -> Result<f64> {
    cluster.node(1).metric(&format!("zwerm_stream_skipped_messages_total{{reason=\"{reason}\"}}")).await
}

/// Returns the number of messages that were dropped for a connected client, for a reason.
async fn dropped(cluster: &Cluster, client: &str, reason: &str) -> Result<u64> {
    let detail = ctl_json(cluster, 1, &["client", "show", client]).await?;
    let drops = list(&detail["connection"]["drops"]).find(|drops| drops["reason"] == reason);
    drops.and_then(|drops| drops["count"].as_u64()).with_context(|| format!("no drop is {reason}: {detail}"))
}
