//! The scaling benchmark measures every figure at the smallest and the largest size.

use anyhow::{Context, Result, ensure};
use zwerm_benches::growth::series::{SERIES, Workload};

use crate::quick_run::{QuickRun, ensure_nothing_lost};

#[test]
#[ignore = "slow: ./tests/run --full"]
fn every_figure_is_measured_at_both_ends() -> Result<()> {
    let QuickRun { tables, reports } = QuickRun::of(&["growth"])?;
    for series in SERIES {
        let from = tables
            .lines()
            .skip_while(|line| !line.starts_with(&format!("| {} | {}", series.name, series.points[0].name)));
        let table: Vec<&str> = from.take_while(|line| !line.is_empty()).collect();
        for (_, figure) in series.figures() {
            let line = table.iter().find(|line| line.starts_with(&format!("| {} |", figure.name)));
            let line = line.with_context(|| format!("no line for {} of {}", figure.name, series.name))?;
            let cells: Vec<&str> = line.split(" | ").collect();
            for column in [1, series.points.len()] {
                ensure!(
                    cells[column].starts_with(|digit: char| digit.is_ascii_digit()),
                    "nothing was measured: {line}"
                );
            }
        }
    }
    let loads = SERIES.iter().flat_map(|series| series.loads);
    let loads = loads.filter(|load| matches!(load.workload, Workload::Bench(_))).count();
    ensure!(reports.len() == 2 * loads, "{} reports of {loads} loads at two sizes", reports.len());
    reports.iter().try_for_each(ensure_nothing_lost)
}
