//! The steady benchmark measures every figure of its tables.

use anyhow::{Result, ensure};

use crate::quick_run::QuickRun;

#[test]
#[ignore = "slow: ./tests/run --full"]
fn the_costs_of_a_steady_fleet_are_measured_over_tls() -> Result<()> {
    let run = QuickRun::of(&["steady", "--only", "TLS"])?;
    let row = run.tables.lines().find(|line| line.starts_with("| 3 nodes |"));
    // The first figure is a ratio, which is missing if Mosquitto is not installed.
    ensure!(row.is_some_and(|row| row.split(" | ").skip(2).all(|cell| !cell.contains('–'))), "{row:?}");
    Ok(())
}
