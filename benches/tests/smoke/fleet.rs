//! The fleet benchmark measures its targets.

use anyhow::{Result, ensure};

use crate::quick_run::QuickRun;

#[test]
#[ignore = "slow: ./tests/run --full"]
fn the_fleet_targets_of_one_node_are_measured() -> Result<()> {
    let run = QuickRun::of(&["fleet", "--only", "admission", "--only", "1 node, persistent"])?;
    for target in ["| Resident bytes per persistent device", "| Joins per second, default against"] {
        ensure!(run.tables.contains(target), "no line for {target}");
    }
    Ok(())
}
