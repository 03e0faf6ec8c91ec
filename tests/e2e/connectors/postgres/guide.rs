//! Runs the commands of the guide to PostgreSQL as they are written, except that it gives them free ports.

use std::{env, fs};

use anyhow::{Context, Result, ensure};
use tokio::process::Command;
use zwerm_harness::{PortBlock, check_log_for_panics, zwerm_binary};

use super::server::Postgres;
use crate::connectors::harness::CONNECTOR_DEADLINE;
use crate::connectors::manual::code_blocks;

const PAGE: &str = "postgresql.md";

#[tokio::test]
async fn the_guide_takes_sensor_data_into_a_table() -> Result<()> {
    let postgres = Postgres::start().await?;
    let ports = PortBlock::reserve()?;
    let directory = tempfile::tempdir()?;
    let [mqtt, http, peers] = [0, 1, 2].map(|index| ports.port(index));
    let config = directory.path().join("ports.toml");
    let listeners = format!(
        "[cluster]\nlisten = '127.0.0.1:{peers}'\n[http]\nbind = '127.0.0.1:{http}'\n\
         [[listener]]\nkind = 'mqtt'\nbind = '127.0.0.1:{mqtt}'\n"
    );
    fs::write(&config, listeners)?;
    let mut script = code_blocks(PAGE, "sh")?.concat();
    for (written, actual) in [
        ("zwerm serve", format!("zwerm serve --config {}", config.display())),
        ("-p 1883", format!("-p {mqtt}")),
        (":8080", format!(":{http}")),
        (":5432", format!(":{}", postgres.port())),
    ] {
        ensure!(script.contains(written), "the guide no longer contains {written}");
        script = script.replace(written, &actual);
    }

    let programs = [zwerm_binary()?.parent().context("no directory")?.to_owned(), postgres.bin.clone()];
    let path = env::join_paths(programs.into_iter().chain(env::split_paths(&env::var("PATH")?)))?;
    // `timeout` signals its whole process group, and thereby the node too.
    let mut command = Command::new("timeout");
    let script = format!("set -ex\ntrap 'jobs -p | xargs -r kill; wait' EXIT\n{script}");
    command
        .args([&CONNECTOR_DEADLINE.as_secs().to_string(), "bash", "-c", &script])
        .current_dir(directory.path());
    command.env_clear().env("PATH", path).env("ZWERM_HTTP", format!("http://127.0.0.1:{http}"));
    let output = command.envs(postgres.environment()).output().await?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    check_log_for_panics(&directory.path().join("zwerm-postgres/node.log"))
        .with_context(|| format!("{stdout}\n{stderr}"))?;
    ensure!(output.status.success(), "{stdout}\n{stderr}");
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let expected = code_blocks(PAGE, "text")?.into_iter().next().context("the guide shows no result")?;
    ensure!(words(&stdout).contains(&words(&expected)), "{stdout}");
    ensure!(stdout.contains("missing_value"), "{stdout}");
    Ok(())
}
