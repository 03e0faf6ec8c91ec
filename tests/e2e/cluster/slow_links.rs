//! Clients on slow links stay connected, and dead ones are detected on time. The scenarios are in `tests/external/clients/slow_links.py`.

use std::path::Path;

use anyhow::Result;
use tempfile::TempDir;
use tokio::process::Command;
use zwerm_harness::{Certificates, Program, clients_dir, python, skip, zwerm_binary};

/// Returns the flags with which `unshare` can create a link with a rate limit on this machine, if there are any.
async fn namespace_flags() -> Option<&'static str> {
    const PROBE: &str = "ip link add name a type veth peer name b && tc qdisc add dev a root tbf rate 1mbit burst 4k latency 1s";
    for flags in ["--net", "--net --map-root-user"] {
        let mut command = Command::new("unshare");
        command.args(flags.split(' ')).args(["--pid", "--fork", "--mount-proc", "sh", "-c", PROBE]);
        if command.output().await.is_ok_and(|output| output.status.success()) {
            return Some(flags);
        }
    }
    None
}

async fn run(protocol: &str) -> Result<()> {
    let Some(flags) = namespace_flags().await else {
        return skip("this machine does not allow a network namespace with a rate limit");
    };
    let dir = TempDir::with_prefix("zwerm-slow-links-")?;
    let (cert, key) = Certificates::generate(dir.path())?.server();
    let option = |name: &str, path: &Path| format!("--{name}={}", path.display());
    let arguments = [
        format!("--protocol={protocol}"),
        format!("--unshare={flags}"),
        option("zwerm", &zwerm_binary()?),
        option("dir", dir.path()),
        option("cert", &cert),
        option("key", &key),
    ];
    let arguments = arguments.each_ref().map(String::as_str);
    let program = Program::start(&python()?, &clients_dir().join("slow_links.py"), &[], &arguments)?;
    for check in program.finish().await? {
        println!("{}: {}", check.name, check.detail);
    }
    Ok(())
}

#[tokio::test]
async fn slow_mqtt_clients_stay_and_dead_ones_are_detected() -> Result<()> {
    run("mqtt").await
}

#[tokio::test]
async fn slow_socketio_clients_stay_and_dead_ones_are_detected() -> Result<()> {
    run("socketio").await
}
