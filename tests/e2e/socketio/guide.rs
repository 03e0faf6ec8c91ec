//! Runs the three example programs of `docs/guides/socketio.md` exactly as written. The checks are in `pages.js`.

use std::path::Path;

use anyhow::Result;
use zwerm_harness::{Cluster, chromium, python, skip};

use super::{NO_CHROMIUM, addresses, cluster, run};

/// Runs one example, in Chromium or Python.
async fn run_example(cluster: &Cluster, name: &str, program: &Path) -> Result<()> {
    let more = [name, "--program", &program.display().to_string()].map(str::to_owned);
    run("pages.js", &[addresses(cluster), more.to_vec()].concat()).await
}

#[tokio::test]
async fn the_chat_and_the_chart_of_the_manual_work_across_nodes() -> Result<()> {
    let Some(chromium) = chromium() else { return skip(NO_CHROMIUM) };
    let cluster = cluster(3, "").await?;
    run_example(&cluster, "chat", &chromium).await?;
    run_example(&cluster, "chart", &chromium).await?;
    cluster.finish().await
}

#[tokio::test]
async fn the_back_end_of_the_manual_misses_nothing_while_it_restarts() -> Result<()> {
    let cluster = cluster(3, "").await?;
    run_example(&cluster, "backend", &python()?).await?;
    cluster.finish().await
}
