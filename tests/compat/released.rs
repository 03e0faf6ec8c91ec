//! Checks the current version against the stored data and the public API of each release.
//!
//! The fixtures and scripts are in `released/`. `write.py` created the fixtures with the released binary. `kept.py`
//! describes and checks the data directories of three nodes and a backup, and `kept_0_2.py` adds the data of the
//! features of 0.2.0. `surface.py` checks the public API. Every `Release` gets the same checks.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;
use zwerm_harness::{Certificates, Cluster, DEADLINE, Node, Program, Transport, python, until, zwerm_binary};

fn files() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("formats/released")
}

async fn run(command: &mut Command) -> Result<Vec<u8>> {
    let done = timeout(2 * DEADLINE, command.kill_on_drop(true).output()).await??;
    ensure!(done.status.success(), "{command:?}: {}", String::from_utf8_lossy(&done.stderr));
    Ok(done.stdout)
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}

/// The files of a release in `released/`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Release {
    archive: &'static str,
    surface: &'static str,
}

/// Commit 95a1594, with storage format 1.
const V0_1_0: Release = Release { archive: "kept.tar.gz", surface: "surface.tsv" };
/// Commit 7815b46, with storage format 3.
const V0_2_0: Release = Release { archive: "kept-0.2.0.tar.gz", surface: "surface-0.2.0.tsv" };

/// The unpacked data that a release wrote.
struct ReleaseData {
    release: Release,
    dir: TempDir,
    certificates: Certificates,
}

impl ReleaseData {
    async fn unpack(release: Release) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let archive = files().join(release.archive);
        run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir.path())).await?;
        Ok(Self { release, certificates: Certificates::generate(dir.path())?, dir })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Configures a cluster with the release's users file, without starting it.
    fn cluster(&self, nodes: u16) -> Result<Cluster> {
        let cluster =
            Cluster::configure(nodes, &[&format!("auth.users_file={}", self.path("users").display())])?;
        cluster.node(1).enable_all_transports(&self.certificates)?;
        Ok(cluster)
    }
}

/// Runs one of the scripts in `released/` against the cluster.
async fn check(cluster: &Cluster, program: &str, arguments: &[&str]) -> Result<()> {
    let endpoints: Vec<_> = cluster.nodes().iter().map(Node::mqtt).collect();
    let checks = Program::start(&python()?, &files().join(program), &endpoints, arguments)?.finish().await?;
    println!("{program}: {} checks", checks.len());
    Ok(())
}

fn http(node: &Node) -> String {
    format!("http://{}", node.http())
}

/// Checks that all stored data is intact, and that the cluster reaches the newest feature level.
async fn check_data(data: &ReleaseData, cluster: &Cluster, arguments: &[&str]) -> Result<()> {
    if data.release != V0_1_0 {
        let web = cluster.node(1).address(Transport::Ws).to_string();
        check(cluster, "kept_0_2.py", &["--web", &web, "--folder", text(data.dir.path())?]).await?;
    }
    check(cluster, "kept.py", arguments).await?;
    // A message that is due in a century can only be seen in a backup.
    let dir = tempfile::tempdir()?;
    let backup = dir.path().join("today");
    let mut command = Command::new(zwerm_binary()?);
    command.args(["ctl", "backup", "--json", "--http", &http(cluster.node(1))]).arg(&backup);
    let summary: Value = serde_json::from_slice(&run(&mut command).await?)?;
    let payload = b"due in a century";
    let has_payload = fs::read(&backup)?.windows(payload.len()).any(|bytes| bytes == payload);
    ensure!(summary["delayed"] == 1 && has_payload, "the delayed message is gone: {summary}");

    until("the newest feature level", DEADLINE, async || {
        let levels = &cluster.node(1).status().await.ok()?["levels"];
        (levels["cluster"] == levels["newest"]).then_some(())
    })
    .await
    .map(drop)
}

/// Starts three nodes on the data directories of the release.
async fn start_cluster(data: &ReleaseData) -> Result<Cluster> {
    let mut cluster = data.cluster(3)?;
    for number in 1..=3 {
        fs::rename(data.path(&format!("node-{number}")), cluster.node(number).data_dir())?;
    }
    cluster.run().await?;
    Ok(cluster)
}

async fn check_data_directories(release: Release) -> Result<()> {
    let data = ReleaseData::unpack(release).await?;
    let cluster = start_cluster(&data).await?;
    check_data(&data, &cluster, &[]).await?;
    cluster.finish().await
}

/// Restores a backup in the unpacked archive on one node, and checks the result.
async fn check_backup(data: &ReleaseData, backup: &str, shards: Option<u32>) -> Result<()> {
    let mut cluster = data.cluster(1)?;
    let mut restore = Command::new(zwerm_binary()?);
    restore.arg("restore").arg(data.path(backup)).arg("--data-dir").arg(cluster.node(1).data_dir());
    restore.args(shards.map(|shards| format!("--shards={shards}")));
    run(&mut restore).await.context("restoring")?;
    cluster.run().await?;
    let found = &cluster.node(1).status().await?["shards"]["all"];
    ensure!(shards.is_none_or(|shards| *found == shards), "the cluster has {found} shards");
    check_data(data, &cluster, &["--restored"]).await?;
    cluster.finish().await
}

/// Recovers a backup from the data directories, and checks it like the one that the release wrote.
async fn check_recovery(release: Release) -> Result<()> {
    let data = ReleaseData::unpack(release).await?;
    let mut recover = Command::new(zwerm_binary()?);
    recover.args(["recover", "node-1", "node-2", "node-3", "--json", "--out", "recovered"]);
    let report: Value = serde_json::from_slice(&run(recover.current_dir(data.dir.path())).await?)?;
    let is_undamaged = (0..3).all(|node| report["directories"][node]["damage"] == json!([]));
    ensure!(report["known_loss"] == false && is_undamaged, "{report:#}");
    check_backup(&data, "recovered", None).await
}

async fn check_surface(release: Release) -> Result<()> {
    let data = ReleaseData::unpack(release).await?;
    fs::write(data.path("token"), "0123456789abcdef\n")?;
    let cluster = Cluster::start_with(3, &["mqtt.sys_interval=1"]).await?;
    let http = cluster.nodes().iter().map(http).collect::<Vec<_>>().join(",");
    let surface = files().join(release.surface);
    let zwerm = zwerm_binary()?;
    let dir = text(data.dir.path())?;
    let surface = text(&surface)?;
    let zwerm = text(&zwerm)?;
    check(&cluster, "surface.py", &["--http", &http, "--folder", dir, "--surface", surface, zwerm]).await?;
    cluster.finish().await
}

#[tokio::test]
async fn the_data_of_0_1_0_opens_intact() -> Result<()> {
    check_data_directories(V0_1_0).await
}

#[tokio::test]
async fn the_data_of_0_2_0_opens_intact() -> Result<()> {
    check_data_directories(V0_2_0).await
}

#[tokio::test]
async fn the_data_of_0_1_0_is_intact_after_its_log_is_migrated() -> Result<()> {
    let data = ReleaseData::unpack(V0_1_0).await?;
    let mut cluster = start_cluster(&data).await?;
    for number in 1..=3 {
        let log = cluster.node(number).data_dir().join("db/log");
        let has_moved = || fs::read_dir(&log).is_ok_and(|mut files| files.next().is_some());
        ensure!(
            !has_moved(),
            "the log was migrated while a node of the release could still be in the cluster"
        );
        // The first restart may happen before the node has recorded the new feature level.
        while !has_moved() {
            cluster.node_mut(number).terminate(DEADLINE).await?;
            cluster.node_mut(number).start()?;
            cluster.all_ready().await?;
        }
    }
    check_data(&data, &cluster, &[]).await?;
    cluster.finish().await
}

#[tokio::test]
async fn the_backup_of_0_1_0_is_restored_intact() -> Result<()> {
    check_backup(&ReleaseData::unpack(V0_1_0).await?, "cluster.zwermbak", None).await
}

#[tokio::test]
async fn the_backup_of_0_1_0_is_intact_with_more_shards() -> Result<()> {
    check_backup(&ReleaseData::unpack(V0_1_0).await?, "cluster.zwermbak", Some(23)).await
}

#[tokio::test]
async fn the_backup_of_0_2_0_is_intact_with_fewer_shards() -> Result<()> {
    check_backup(&ReleaseData::unpack(V0_2_0).await?, "cluster.zwermbak", Some(3)).await
}

#[tokio::test]
async fn the_data_of_0_1_0_is_recovered_intact() -> Result<()> {
    check_recovery(V0_1_0).await
}

#[tokio::test]
async fn the_public_api_of_0_1_0_still_works() -> Result<()> {
    check_surface(V0_1_0).await
}

#[tokio::test]
async fn the_backup_of_0_2_0_is_restored_intact() -> Result<()> {
    check_backup(&ReleaseData::unpack(V0_2_0).await?, "cluster.zwermbak", None).await
}

#[tokio::test]
async fn the_data_of_0_2_0_is_recovered_intact() -> Result<()> {
    check_recovery(V0_2_0).await
}

#[tokio::test]
async fn the_public_api_of_0_2_0_still_works() -> Result<()> {
    check_surface(V0_2_0).await
}
