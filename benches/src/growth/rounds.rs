//! Runs all measurements in rounds, so that a temporary disturbance affects only one sample of each figure.
//!
//! Each measurement uses a newly started cluster. The entry point is [`run`].

use anyhow::{Context, Result};
use zwerm_bench::Report;

use super::series::{Point, SERIES, Series};
use super::table::Results;
use crate::broker::Broker;
use crate::options::is_selected;
use crate::work::{Measure, Task};

/// What is measured.
#[derive(Debug)]
pub struct Plan {
    /// The selected entries of [`SERIES`].
    pub series: Vec<&'static Series>,
    /// How often each is measured.
    pub rounds: usize,
    /// Run only the smallest and largest size with tiny workloads, as a smoke test.
    pub tiny: bool,
}

impl Plan {
    /// Returns the series whose names contain one of `words`, or all if `words` is empty.
    #[must_use]
    pub fn select(words: &[String]) -> Vec<&'static Series> {
        let wanted = |series: &&Series| is_selected(words, series.name);
        SERIES.iter().filter(wanted).collect()
    }

    /// Returns the sizes to measure with their columns. Each round starts with a different size.
    fn points(&self, series: &'static Series, round: usize) -> Vec<(usize, &'static Point)> {
        let mut points: Vec<_> = series.points.iter().enumerate().collect();
        if self.tiny {
            points.retain(|(column, _)| *column == 0 || column + 1 == series.points.len());
        }
        let first = round % points.len().max(1);
        points.rotate_left(first);
        points
    }
}

/// Measures everything. `each` gets the report of each measurement, with the name of the series and of the size.
///
/// # Errors
/// When zwerm fails.
pub async fn run(plan: &Plan, mut each: impl FnMut(&str, &str, &Report)) -> Result<Results> {
    let mut results = Results::new(&plan.series);
    for round in 0..plan.rounds {
        for (table, series) in plan.series.iter().enumerate() {
            let mut row = 0;
            for load in series.loads {
                for (column, point) in plan.points(series, round) {
                    let line = load.line(point);
                    let measures: Vec<Measure> = load.figures.iter().map(|figure| figure.measure).collect();
                    let task = Task {
                        broker: Broker::Zwerm,
                        nodes: point.nodes,
                        settings: series.settings,
                        work: load.work(line.as_deref()),
                        measures: &measures,
                        tiny: plan.tiny,
                    };
                    let label =
                        format!("round {}/{}: {}: {}", round + 1, plan.rounds, series.name, point.name);
                    let outcome = task
                        .perform(&label)
                        .await
                        .with_context(|| format!("{}: {}", series.name, point.name))?;
                    results.add(table, row, column, &outcome.figures);
                    outcome.violations.iter().for_each(|broken| results.add_note(table, column, broken));
                    if let Some(report) = &outcome.report {
                        each(series.name, point.name, report);
                    }
                }
                row += load.figures.len();
            }
        }
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_rotate_between_rounds_and_a_tiny_run_uses_the_extremes() {
        let columns = |tiny, round| {
            let plan = Plan { series: Plan::select(&[]), rounds: 1, tiny };
            plan.points(&SERIES[1], round).iter().map(|(column, _)| *column).collect::<Vec<usize>>()
        };
        assert_eq!(columns(false, 0), [0, 1, 2, 3]);
        assert_eq!(columns(false, 5), [1, 2, 3, 0]);
        assert_eq!(columns(true, 1), [3, 0]);
    }

    #[test]
    fn words_choose_series() {
        let chosen = |word: &str| Plan::select(&[word.to_owned()]).len();
        assert_eq!((chosen("filters"), chosen("e"), chosen("nothing")), (1, SERIES.len(), 0));
    }
}
