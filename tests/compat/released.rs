//! Checks the current version against the stored data and the public API of each release.
//!
//! The fixtures and scripts are in `released/`. `write.py` created the fixtures with the released binary. `kept.py`
//! describes and checks the data directories of three nodes and a backup, and each `kept_0_N.py` adds the data of that
//! version's features. `surface.py` checks the public API, and each `surface_0_N.py` the interfaces that its version added.
//! [`Cluster::finish`] fails each test if a node has panicked.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;
use zwerm_harness::{
    Certificates, Cluster, DEADLINE, Node, Program, Transport, python, repository, until, zwerm_binary,
};

fn files() -> PathBuf {
    repository().join("tests/compat/released")
}

async fn run(command: &mut Command) -> Result<Vec<u8>> {
    let done = timeout(2 * DEADLINE, command.kill_on_drop(true).output()).await??;
    ensure!(done.status.success(), "{command:?}: {}", String::from_utf8_lossy(&done.stderr));
    Ok(done.stdout)
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}

/// The files of a release in `released/`. Releases are ordered by their versions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Release {
    version: [u8; 3],
    archive: &'static str,
    surface: &'static str,
}

/// Commit 95a1594, with storage format 1.
const V0_1_0: Release = Release { version: [0, 1, 0], archive: "kept.tar.gz", surface: "surface.tsv" };
/// Commit 7815b46, with storage format 3.
const V0_2_0: Release =
    Release { version: [0, 2, 0], archive: "kept-0.2.0.tar.gz", surface: "surface-0.2.0.tsv" };
/// Commit ca4f501, with feature level 4.
const V0_3_0: Release =
    Release { version: [0, 3, 0], archive: "kept-0.3.0.tar.gz", surface: "surface-0.3.0.tsv" };
/// Commit 38c9d16d, with feature level 5.
const V0_4_0: Release =
    Release { version: [0, 4, 0], archive: "kept-0.4.0.tar.gz", surface: "surface-0.4.0.tsv" };
/// Commit 0fbc66bf, with feature level 6.
const V0_5_0: Release =
    Release { version: [0, 5, 0], archive: "kept-0.5.0.tar.gz", surface: "surface-0.5.0.tsv" };

/// The newest feature level that is released, and the number of lines in `samples.tsv` up to that level.
const RELEASED_LEVEL: u32 = 6;
const RELEASED_SAMPLES: usize = 532;

/// The zones of the three nodes from 0.3.0 on, as `kept_0_3.py` defines them.
const ZONES: [&str; 3] = ["zone-a", "zone-b", "zone-c"];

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

    /// Configures a cluster with the release's users file and zones, without starting it.
    fn cluster(&self, nodes: u16) -> Result<Cluster> {
        let users = format!("auth.users_file={}", self.path("users").display());
        let secrets = format!("connectors.secrets_dir={}", self.path("secrets").display());
        let mut cluster = Cluster::configure(nodes, &[&users, &secrets])?;
        if self.release >= V0_3_0 {
            for (number, zone) in (1..=nodes.into()).zip(ZONES) {
                cluster.node_mut(number).set_settings(&[&users, &secrets, &format!("node.zone={zone}")]);
            }
        }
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

fn http_of_all(cluster: &Cluster) -> String {
    cluster.nodes().iter().map(http).collect::<Vec<_>>().join(",")
}

/// Checks that all stored data is intact, and that the cluster reaches the newest feature level.
async fn check_data(data: &ReleaseData, cluster: &Cluster, arguments: &[&str]) -> Result<()> {
    if data.release != V0_1_0 {
        let web = cluster.node(1).address(Transport::Ws).to_string();
        check(cluster, "kept_0_2.py", &["--web", &web, "--folder", text(data.dir.path())?]).await?;
    }
    check(cluster, "kept.py", arguments).await?;
    let urls = http_of_all(cluster);
    let mut arguments = [&["--http", &urls, "--folder", text(data.dir.path())?], arguments].concat();
    if data.release >= V0_5_0 {
        check(cluster, "kept_0_5.py", &arguments).await?;
    }
    if data.release >= V0_4_0 {
        check(cluster, "kept_0_4.py", &arguments).await?;
        arguments.push("--backup-has-ids");
    }
    if data.release >= V0_3_0 {
        check(cluster, "kept_0_3.py", &arguments).await?;
    }
    // A node that finds its storage damaged copies the data from the others, which would hide that it could not read its own.
    for node in cluster.nodes() {
        for evidence in ["damage.toml", "damaged"].map(|name| node.data_dir().join(name)) {
            ensure!(!evidence.exists(), "a node considered its data damaged: {} exists", evidence.display());
        }
    }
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

/// Configures three nodes on the data directories of the release, without starting them.
fn configure_cluster(data: &ReleaseData) -> Result<Cluster> {
    let cluster = data.cluster(3)?;
    for number in 1..=3 {
        fs::rename(data.path(&format!("node-{number}")), cluster.node(number).data_dir())?;
    }
    Ok(cluster)
}

/// Starts three nodes on the data directories of the release.
async fn start_cluster(data: &ReleaseData) -> Result<Cluster> {
    let mut cluster = configure_cluster(data)?;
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
    let http = http_of_all(&cluster);
    let surface = files().join(release.surface);
    let zwerm = zwerm_binary()?;
    let dir = text(data.dir.path())?;
    let surface = text(&surface)?;
    let zwerm = text(&zwerm)?;
    let arguments = ["--http", &http, "--folder", dir, "--surface", surface, zwerm];
    check(&cluster, "surface.py", &arguments).await?;
    if release >= V0_3_0 {
        check(&cluster, "surface_0_3.py", &arguments).await?;
    }
    if release >= V0_4_0 {
        check(&cluster, "surface_0_4.py", &arguments).await?;
    }
    if release >= V0_5_0 {
        check(&cluster, "surface_0_5.py", &arguments).await?;
    }
    cluster.finish().await
}

/// A new sample gets the newest level. If that is released, its nodes would claim to support what they do not know.
#[test]
fn released_feature_levels_gain_nothing() {
    let samples = crate::lines().iter().filter(|sample| sample.level <= RELEASED_LEVEL).count();
    assert_eq!(
        samples,
        RELEASED_SAMPLES,
        "feature level {RELEASED_LEVEL} is released: restore samples.tsv, and add level {} before new samples",
        RELEASED_LEVEL + 1
    );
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

#[tokio::test]
async fn the_data_of_0_3_0_opens_intact() -> Result<()> {
    check_data_directories(V0_3_0).await
}

/// A node that starts reports the zone in its configuration, so only one that stays down shows the stored zone.
#[tokio::test]
async fn the_zones_of_0_3_0_are_kept() -> Result<()> {
    let data = ReleaseData::unpack(V0_3_0).await?;
    let mut cluster = configure_cluster(&data)?;
    for number in 1..=2 {
        cluster.node_mut(number).start()?;
    }
    cluster.all_ready().await?;
    for number in 1..=2 {
        let status = cluster.node(number).status().await?;
        let nodes = status["nodes"].as_array().context("the status lists no nodes")?;
        for (zone, member) in ZONES.into_iter().zip(1..) {
            let row = nodes.iter().find(|row| row["name"] == format!("node-{member}"));
            ensure!(row.is_some_and(|row| row["zone"] == zone), "node-{member} is not in {zone}: {nodes:?}");
        }
    }
    cluster.finish().await
}

#[tokio::test]
async fn the_backup_of_0_3_0_is_restored_intact() -> Result<()> {
    check_backup(&ReleaseData::unpack(V0_3_0).await?, "cluster.zwermbak", None).await
}

#[tokio::test]
// CI does the same with the oldest and the newest release.
#[ignore = "slow: ./tests/run --full"]
async fn the_backup_of_0_3_0_is_intact_with_fewer_shards() -> Result<()> {
    check_backup(&ReleaseData::unpack(V0_3_0).await?, "cluster.zwermbak", Some(5)).await
}

#[tokio::test]
// CI does the same with the oldest and the newest release.
#[ignore = "slow: ./tests/run --full"]
async fn the_data_of_0_3_0_is_recovered_intact() -> Result<()> {
    check_recovery(V0_3_0).await
}

#[tokio::test]
// In CI, the oldest and the newest release are checked.
#[ignore = "slow: ./tests/run --full"]
async fn the_public_api_of_0_3_0_still_works() -> Result<()> {
    check_surface(V0_3_0).await
}

#[tokio::test]
async fn the_data_of_0_4_0_opens_intact() -> Result<()> {
    check_data_directories(V0_4_0).await
}

#[tokio::test]
async fn the_backup_of_0_4_0_is_restored_intact() -> Result<()> {
    check_backup(&ReleaseData::unpack(V0_4_0).await?, "cluster.zwermbak", None).await
}

#[tokio::test]
// CI does the same with the oldest and the newest release.
#[ignore = "slow: ./tests/run --full"]
async fn the_backup_of_0_4_0_is_intact_with_fewer_shards() -> Result<()> {
    check_backup(&ReleaseData::unpack(V0_4_0).await?, "cluster.zwermbak", Some(5)).await
}

#[tokio::test]
// CI does the same with the oldest and the newest release.
#[ignore = "slow: ./tests/run --full"]
async fn the_data_of_0_4_0_is_recovered_intact() -> Result<()> {
    check_recovery(V0_4_0).await
}

#[tokio::test]
// In CI, the oldest and the newest release are checked.
#[ignore = "slow: ./tests/run --full"]
async fn the_public_api_of_0_4_0_still_works() -> Result<()> {
    check_surface(V0_4_0).await
}

#[tokio::test]
async fn the_data_of_0_5_0_opens_intact() -> Result<()> {
    check_data_directories(V0_5_0).await
}

#[tokio::test]
async fn the_backup_of_0_5_0_is_restored_intact() -> Result<()> {
    check_backup(&ReleaseData::unpack(V0_5_0).await?, "cluster.zwermbak", None).await
}

#[tokio::test]
async fn the_backup_of_0_5_0_is_intact_with_fewer_shards() -> Result<()> {
    check_backup(&ReleaseData::unpack(V0_5_0).await?, "cluster.zwermbak", Some(5)).await
}

#[tokio::test]
async fn the_data_of_0_5_0_is_recovered_intact() -> Result<()> {
    check_recovery(V0_5_0).await
}

#[tokio::test]
async fn the_public_api_of_0_5_0_still_works() -> Result<()> {
    check_surface(V0_5_0).await
}
