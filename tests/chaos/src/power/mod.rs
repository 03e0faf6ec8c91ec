//! Power-loss tests on a real file system: one node's disk repeatedly loses unsynced writes.
//!
//! Each sector that was written since the last flush is lost or kept independently. The power is cut at any time,
//! including during startup. Everything that the node acknowledged must be present afterward. Start at `run`.

mod disk;
mod load;
mod sectors;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;
use tokio::time::sleep;
use zwerm_harness::{Node, PortBlock};

use self::disk::Disk;
use self::load::Load;
use crate::network;

/// How long a node may take to start after a power cut.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The ranges of time until the power is cut, in milliseconds: from the start of the load, or from the start of the
/// node for a cut during startup.
const CUT_UNDER_LOAD_MS: std::ops::Range<u64> = 50..1_500;
const CUT_AT_STARTUP_MS: std::ops::Range<u64> = 0..600;

/// Cuts the power `cuts` times and checks the data afterward. `sync` is the value of `storage.sync`.
///
/// # Errors
/// An acknowledged message is lost, or the node does not start.
pub(crate) async fn run(seed: u64, cuts: u32, sync: &str) -> Result<()> {
    println!("zwerm-chaos: {cuts} power cuts, --seed {seed}");
    let dir = TempDir::with_prefix("zwerm-power-")?;
    let ports = PortBlock::reserve()?;
    let sync = format!("storage.sync={sync}");
    let unbounded = ["mqtt.session_queue_messages=0", "mqtt.session_queue_bytes=0"];
    let settings = [&sync, unbounded[0], unbounded[1]];
    let mut node = Node::configure(1, 1, dir.path(), &ports, &settings)?;
    let disk = match Disk::new(dir.path(), &node.data_dir()).await {
        Ok(disk) => disk,
        Err(error) => {
            println!("skipped: failed to create the emulated disk on this host: {error:#}");
            return Ok(());
        }
    };
    network::run("ip", "link set lo up", &[]).await?;
    let mut random = StdRng::seed_from_u64(seed);
    let result = rounds(&mut node, &disk, &mut random, cuts).await;
    if result.is_err() {
        println!("{}", node.log_tail(40));
    }
    result
}

async fn rounds(node: &mut Node, disk: &Disk, random: &mut StdRng, cuts: u32) -> Result<()> {
    let mut load = Load::new(node.mqtt());
    let mut lost = 0;
    let mut early = 0;
    for cut in 0..cuts {
        disk.switch_on().await.with_context(|| format!("after cut {cut}"))?;
        node.start()?;
        let is_early = cut > 0 && random.random_ratio(1, 4);
        if is_early {
            early += 1;
            sleep(Duration::from_millis(random.random_range(CUT_AT_STARTUP_MS))).await;
        } else {
            node.ready(START_TIMEOUT).await.with_context(|| format!("after cut {cut}"))?;
            if cut == 0 {
                load.create_session().await?;
            } else {
                load.check().await.with_context(|| format!("after cut {cut}"))?;
            }
            load.publish();
            sleep(Duration::from_millis(random.random_range(CUT_UNDER_LOAD_MS))).await;
        }
        // Lose none, some or all of the unsynced sectors.
        let loss_probability = [0.0, 0.1, 0.5, 0.9, 1.0][random.random_range(0..5)];
        // Use a separate RNG, because the seed does not determine the number of unsynced sectors.
        let mut sector_rng = StdRng::seed_from_u64(random.random());
        lost += disk.cut(|| sector_rng.random_bool(loss_probability));
        node.kill().await?;
        load.join().await?;
        disk.unmount().await?;
        if cut % 10 == 9 {
            println!("{} cuts", cut + 1);
        }
    }
    disk.switch_on().await?;
    node.start()?;
    node.ready(START_TIMEOUT).await?;
    load.check().await.context("after the last cut")?;
    node.terminate(START_TIMEOUT).await?;
    disk.unmount().await?;
    let acknowledged = load.acknowledged();
    ensure!(acknowledged > 0, "no message was acknowledged, so the run proves nothing");
    println!(
        "no messages lost: {cuts} power cuts, {early} of them during startup, discarded {lost} sectors; \
         {acknowledged} messages were acknowledged"
    );
    Ok(())
}
