//! Checks through the members' HTTP APIs that shards and leadership are balanced.
//!
//! Start at `leaders`.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use zwerm_harness::get;

/// Returns the number of shards that each member leads.
///
/// # Errors
/// A shard has the wrong number of voters or a voter that is not a member, or the leader counts differ by more than
/// one.
pub(crate) async fn leaders<M: Copy + Debug + Ord>(
    members: impl Iterator<Item = (M, SocketAddr)>,
) -> Result<BTreeMap<M, usize>> {
    let mut ids = BTreeMap::new();
    let mut leaders = BTreeMap::new();
    let mut shards: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut replicas = 0;
    for (member, http) in members {
        let status: Value = serde_json::from_str(&get(http, "/api/v1/status").await?.body)?;
        ids.insert(status.pointer("/node/id").context("the status has no node ID")?.to_string(), member);
        leaders.insert(member, 0);
        replicas =
            status.pointer("/replicas").and_then(Value::as_u64).context("the status has no replica count")?;
        for group in
            status.pointer("/groups").and_then(Value::as_array).context("the status has no groups")?
        {
            let name = group.pointer("/group").and_then(Value::as_str).context("a group has no name")?;
            if !name.starts_with("shard-") {
                continue;
            }
            // The list stays empty until a member reports that it leads the shard.
            let shard_voters = shards.entry(name.to_owned()).or_default();
            if group.pointer("/state").and_then(Value::as_str) == Some("leader") {
                ensure!(shard_voters.is_empty(), "{name} has two leaders");
                let voters =
                    group.pointer("/voters").and_then(Value::as_array).context("a group has no voters")?;
                *shard_voters = voters.iter().map(Value::to_string).collect();
                *leaders.entry(member).or_default() += 1;
            }
        }
    }
    for (shard, voters) in shards {
        let expected = ids.len().min(usize::try_from(replicas)?);
        ensure!(voters.len() == expected, "{shard} has {} voters", voters.len());
        ensure!(voters.iter().all(|id| ids.contains_key(id)), "{shard} has a voter that is not a member");
    }
    let max = leaders.values().max();
    let min = leaders.values().min();
    let difference = max.zip(min).map_or(0, |(max, min)| max - min);
    ensure!(difference <= 1, "leaders are not spread evenly: {leaders:?}");
    Ok(leaders)
}
