//! Power-loss tests on a real file system: one node's disk repeatedly loses unsynced writes.
//!
//! Each sector that was written since the last flush is lost or kept independently. The power is cut at any time,
//! including during startup. Everything that the node acknowledged must be present afterward. Start at `run`.

mod disk;
mod load;
mod sectors;

use std::slice::from_mut;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;
use tokio::time::Instant;
use zwerm_harness::zwerm_binary;

use self::disk::Disk;
pub(crate) use self::disk::missing_prerequisite;
use self::load::Load;
use crate::bug::{self, Bug};
use crate::network::Network;
use crate::node::Node;
use crate::plan::ClusterShape;
use crate::watchdog;

/// The exit code of a node that fails to write to its disk.
const WRITE_FAILED: i32 = 1;
/// The ranges of time until the power is cut, in milliseconds: from the first acknowledgment, or from the start of
/// the node for a cut during startup.
const CUT_UNDER_LOAD_MS: std::ops::Range<u64> = 50..1_500;
const CUT_AT_STARTUP_MS: std::ops::Range<u64> = 0..600;

/// Cuts the power `cuts` times and checks the data afterward. `sync` is the value of `storage.sync`.
///
/// # Errors
/// An acknowledged message is lost, or the node panics, exits unexpectedly or hangs.
pub(crate) async fn run(seed: u64, cuts: u32, sync: &str, bug: Option<Bug>) -> Result<()> {
    ensure!(cuts > 0, "a run without power cuts proves nothing");
    println!("zwerm-chaos: {cuts} power cuts, --seed {seed}");
    let dir = TempDir::with_prefix("zwerm-power-")?;
    Network::build(1).await?;
    let shape = ClusterShape { initial_nodes: 1, max_nodes: 1, replicas: 3 };
    let mut node = Node::configure(1, shape, &dir.path().join("node-1"), &zwerm_binary()?)?;
    node.set_variable("ZWERM_STORAGE__SYNC", sync);
    node.set_variable("ZWERM_MQTT__SESSION_QUEUE_MESSAGES", "0");
    node.set_variable("ZWERM_MQTT__SESSION_QUEUE_BYTES", "0");
    let disk = Disk::new(dir.path(), &node.data()).await?;
    let result = rounds(&mut node, &disk, &mut StdRng::seed_from_u64(seed), cuts, bug).await;
    let result = watchdog::conclude(from_mut(&mut node), result);
    if result.is_err() {
        // Only this process can complete the disk's writes, so the disk must be unmounted before the process ends.
        let _ = node.kill().await;
        let _ = disk.unmount().await;
    }
    result
}

async fn rounds(
    node: &mut Node,
    disk: &Disk,
    random: &mut StdRng,
    cuts: u32,
    mut bug: Option<Bug>,
) -> Result<()> {
    let mut load = Load::new(node.mqtt());
    let mut lost = 0;
    let mut early = 0;
    for cut in 0..cuts {
        disk.switch_on().await.with_context(|| format!("after cut {cut}"))?;
        node.start()?;
        let is_early = cut > 0 && random.random_ratio(1, 4);
        if is_early {
            early += 1;
            let delay = Duration::from_millis(random.random_range(CUT_AT_STARTUP_MS));
            watchdog::watch_until(from_mut(node), Instant::now() + delay).await?;
        } else {
            watchdog::wait_ready(from_mut(node)).await.with_context(|| format!("after cut {cut}"))?;
            bug::inject(from_mut(node), bug.take())?;
            watchdog::wait_serving(from_mut(node)).await.with_context(|| format!("after cut {cut}"))?;
            if cut == 0 {
                load.create_session().await?;
            } else {
                load.check().await.with_context(|| format!("after cut {cut}"))?;
            }
            let before = load.progress();
            load.publish().await?;
            watchdog::wait_until(from_mut(node), "the load to start", async |_| {
                ensure!(load.progress() > before, "no message was acknowledged");
                Ok(())
            })
            .await?;
            let delay = Duration::from_millis(random.random_range(CUT_UNDER_LOAD_MS));
            watchdog::watch_until(from_mut(node), Instant::now() + delay).await?;
        }
        // Lose none, some or all of the unsynced sectors.
        let loss_probability = [0.0, 0.1, 0.5, 0.9, 1.0][random.random_range(0..5)];
        // Use a separate RNG, because the seed does not determine the number of unsynced sectors.
        let mut sector_rng = StdRng::seed_from_u64(random.random());
        lost += disk.cut(|| sector_rng.random_bool(loss_probability));
        // The process outlives its disk for a moment.
        node.allow_exit(Some(WRITE_FAILED));
        node.kill().await?;
        load.join().await?;
        disk.unmount().await?;
        if cut % 10 == 9 {
            println!("{} cuts", cut + 1);
        }
    }
    disk.switch_on().await?;
    node.start()?;
    watchdog::wait_serving(from_mut(node)).await.context("after the last cut")?;
    load.check().await.context("after the last cut")?;
    node.terminate()?;
    watchdog::wait_for_exit(from_mut(node), 0).await?;
    disk.unmount().await?;
    let acknowledged = load.acknowledged();
    println!(
        "no messages lost: {cuts} power cuts, {early} of them during startup, discarded {lost} sectors; \
         {acknowledged} messages were acknowledged"
    );
    Ok(())
}
