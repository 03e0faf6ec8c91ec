//! Runs the commands of a guide as they are written, except that it gives them free ports.

use std::env;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;
use zwerm_harness::{DEADLINE, PortBlock, check_log_for_panics, zwerm_binary};

use crate::connectors::manual::code_blocks;
use crate::connectors::postgres::server::Postgres;

/// Runs the shell blocks of `page`. A command with the comment `# fails: TEXT` must fail and print that text.
pub(crate) async fn run_guide(page: &str, postgres: Option<&Postgres>) -> Result<()> {
    let ports = PortBlock::reserve()?;
    let directory = tempfile::tempdir()?;
    let [mqtt, http, peers, service] = [0, 1, 2, 3].map(|index| ports.port(index));
    let mut script = "set -ex\ntrap 'jobs -p | xargs -r kill || true; wait' EXIT\n".to_owned();
    for line in code_blocks(page, "sh")?.concat().lines() {
        script += &match line.split_once("# fails: ") {
            Some((command, text)) => {
                format!("if output=$({command} 2>&1); then exit 1; fi; [[ $output == *'{text}'* ]]\n")
            }
            None => format!("{line}\n"),
        };
    }
    let addresses = format!(
        "--set listener.bind=127.0.0.1:{mqtt} --set http.bind=127.0.0.1:{http} --set cluster.listen=127.0.0.1:{peers}"
    );
    let backend = postgres.map_or(("9000", service), |postgres| ("5432", postgres.port()));
    for (written, actual) in [
        (backend.0, backend.1.to_string()),
        (":8080", format!(":{http}")),
        ("zwerm pub", format!("zwerm pub -p {mqtt}")),
        ("zwerm serve", format!("zwerm serve {addresses}")),
    ] {
        ensure!(script.contains(written), "the guide no longer contains {written}");
        script = script.replace(written, &actual);
    }

    let mut programs = vec![zwerm_binary()?.parent().context("no directory")?.to_owned()];
    programs.extend(postgres.map(|postgres| postgres.bin.clone()));
    programs.extend(env::split_paths(&env::var("PATH")?));
    // `timeout` signals its whole process group, and thereby the node too.
    let mut command = Command::new("timeout");
    command.args([&(4 * DEADLINE).as_secs().to_string(), "bash", "-c", &script]).current_dir(&directory);
    command
        .env_clear()
        .env("PATH", env::join_paths(programs)?)
        .env("ZWERM_HTTP", format!("http://127.0.0.1:{http}"));
    let output = command.envs(postgres.into_iter().flat_map(Postgres::environment)).output().await?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    let log = directory.path().join("node.log");
    ensure!(output.status.success(), "{text}\n{}", std::fs::read_to_string(&log).unwrap_or_default());
    check_log_for_panics(&log)
}
