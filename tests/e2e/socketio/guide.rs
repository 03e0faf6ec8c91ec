//! Runs the three example programs of `docs/guides/socketio.md` exactly as written. The checks are in `pages.js`.

use std::path::Path;

use anyhow::Result;
use zwerm_harness::{chromium, python};

/// Runs one example on its own cluster, in Chromium or Python.
async fn run(name: &str, program: &Path) -> Result<()> {
    let cluster = super::cluster(3, "").await?;
    let more = [name, "--program", &program.display().to_string()].map(str::to_owned);
    super::run("pages.js", &[super::addresses(&cluster), more.to_vec()].concat()).await?;
    cluster.finish().await
}

async fn run_in_a_browser(name: &str) -> Result<()> {
    let Some(chromium) = chromium() else {
        println!(
            "SKIPPED: there is no chromium on the PATH; ./tests/tools/prepare installs it where the system has it"
        );
        return Ok(());
    };
    run(name, &chromium).await
}

#[tokio::test]
async fn the_chat_of_the_manual_has_rooms_on_all_nodes() -> Result<()> {
    run_in_a_browser("chat").await
}

#[tokio::test]
async fn the_chart_of_the_manual_draws_what_sensors_publish() -> Result<()> {
    run_in_a_browser("chart").await
}

#[tokio::test]
async fn the_back_end_of_the_manual_misses_nothing_while_it_restarts() -> Result<()> {
    run("backend", &python()?).await
}
