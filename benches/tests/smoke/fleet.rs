//! The fleet benchmark measures its figures and ratios.

use anyhow::{Result, ensure};

use crate::quick_run::QuickRun;

#[test]
#[ignore = "slow: ./tests/run --full"]
fn the_fleet_costs_of_one_node_are_measured() -> Result<()> {
    let run = QuickRun::of(&["fleet", "--only", "admission", "--only", "1 node, persistent"])?;
    for row in ["| 1 node, persistent |", "| Joins per second, default against"] {
        ensure!(run.tables.contains(row), "no line for {row}");
    }
    let cells = |row| run.tables.lines().find(|line| line.starts_with(row)).unwrap_or_default().split(" | ");
    let memory =
        cells("| Setup |").zip(cells("| 1 node, persistent |")).find(|(name, _)| *name == "Memory, B");
    ensure!(
        memory.is_some_and(|(_, bytes)| bytes.contains(char::is_numeric)),
        "no memory figure: {memory:?}"
    );
    Ok(())
}
