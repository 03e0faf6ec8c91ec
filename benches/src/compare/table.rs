//! Renders the results of a comparison: medians, and zwerm's ratios to the other brokers. The entry point is
//! [`Results`].

use std::collections::{BTreeMap, BTreeSet};

use super::rounds::Plan;
use super::scenario::Scenario;
use crate::broker::Broker;
use crate::figures::{median, range, ratio, rounded};

/// A column that follows those of the brokers.
#[derive(Debug, Clone, Copy)]
enum Summary {
    Range,
    Rounds,
    AgainstMosquitto,
    AgainstBest,
}

impl Summary {
    fn title(self) -> &'static str {
        match self {
            Self::Range => "zwerm's range",
            Self::Rounds => "rounds",
            Self::AgainstMosquitto => "zwerm : mosquitto",
            Self::AgainstBest => "zwerm : best other",
        }
    }
}

/// The results of all rounds.
#[derive(Debug)]
pub struct Results {
    brokers: Vec<Broker>,
    scenarios: Vec<&'static Scenario>,
    figures: BTreeMap<(usize, usize, Broker), Vec<f64>>,
    notes: BTreeSet<(usize, Broker, String)>,
}

impl Results {
    pub(super) fn new(plan: &Plan) -> Self {
        let brokers = plan.brokers.clone();
        let scenarios = plan.scenarios.clone();
        Self { brokers, scenarios, figures: BTreeMap::new(), notes: BTreeSet::new() }
    }

    /// The figures of one measurement, in the order of the scenario's measures.
    pub(super) fn add(&mut self, scenario: usize, broker: Broker, figures: &[Option<f64>]) {
        for (measure, figure) in figures.iter().enumerate() {
            if let Some(figure) = figure {
                self.figures.entry((scenario, measure, broker)).or_default().push(*figure);
            }
        }
    }

    /// Adds a note about a broker in a scenario, unless an equivalent one exists.
    pub(super) fn add_note(&mut self, scenario: usize, broker: Broker, what: &str) {
        // Ignore digits, because counts differ between rounds.
        let words: String =
            what.chars().map(|letter| if letter.is_ascii_digit() { '#' } else { letter }).collect();
        let existing = self.notes.iter().any(|(row, of, existing)| {
            let masked: String =
                existing.chars().map(|letter| if letter.is_ascii_digit() { '#' } else { letter }).collect();
            (*row, *of) == (scenario, broker) && masked == words
        });
        if !existing {
            self.notes.insert((scenario, broker, what.replace(['\n', '|'], " ")));
        }
    }

    /// Brokers with a column, zwerm first.
    #[must_use]
    pub fn brokers(&self) -> &[Broker] {
        &self.brokers
    }

    /// Returns the number of rounds that were begun, which a time limit can make smaller than planned.
    pub(super) fn rounds(&self) -> usize {
        self.figures.values().map(Vec::len).max().unwrap_or_default()
    }

    /// The table, in Markdown.
    #[must_use]
    pub fn table(&self) -> String {
        let summaries = self.summaries();
        let mut header = vec!["scenario", "measured"];
        header.extend(self.brokers.iter().map(|broker| broker.name()));
        header.extend(summaries.iter().map(|summary| summary.title()));
        let mut lines = vec![header.join(" | "), vec!["---"; header.len()].join(" | ")];
        for (row, scenario) in self.scenarios.iter().enumerate() {
            for (index, measure) in scenario.measures.iter().enumerate() {
                let name = if index == 0 { scenario.name } else { "" };
                let mut cells = vec![name.to_owned(), measure.name()];
                cells.extend(self.brokers.iter().map(|broker| self.broker_cell(row, index, *broker)));
                cells.extend(summaries.iter().map(|summary| self.summary_cell(row, index, *summary)));
                lines.push(cells.join(" | "));
            }
        }
        lines.iter().map(|line| format!("| {line} |\n")).collect()
    }

    /// Returns the summaries that say more than the heading and the other columns do.
    fn summaries(&self) -> Vec<Summary> {
        let rounds = self.rounds();
        let is_informative = |summary: &Summary| match summary {
            Summary::Range => rounds > 1,
            Summary::Rounds => self.figures.values().any(|all| all.len() < rounds),
            Summary::AgainstMosquitto => self.brokers.contains(&Broker::Mosquitto),
            Summary::AgainstBest => {
                self.brokers.iter().any(|broker| !matches!(broker, Broker::Zwerm | Broker::Mosquitto))
            }
        };
        let all = [Summary::Range, Summary::Rounds, Summary::AgainstMosquitto, Summary::AgainstBest];
        all.into_iter().filter(is_informative).collect()
    }

    fn broker_cell(&self, row: usize, index: usize, broker: Broker) -> String {
        let figure = median(self.of(row, index, broker)).map_or_else(|| "–".to_owned(), rounded);
        let mark = if self.has_note(row, broker) { "*" } else { "" };
        format!("{figure}{mark}")
    }

    fn summary_cell(&self, row: usize, index: usize, summary: Summary) -> String {
        let zwerm = self.of(row, index, Broker::Zwerm);
        let baseline = |broker| median(self.of(row, index, broker)).filter(|_| !self.has_note(row, broker));
        let brokers = self.brokers.iter().copied();
        match summary {
            Summary::Range => range(zwerm).unwrap_or_else(|| "–".to_owned()),
            Summary::Rounds => {
                let counts = brokers.map(|broker| self.of(row, index, broker).len());
                counts.filter(|count| *count > 0).min().unwrap_or_default().to_string()
            }
            Summary::AgainstMosquitto => ratio(median(zwerm), baseline(Broker::Mosquitto)),
            Summary::AgainstBest => {
                let others = brokers.filter(|broker| *broker != Broker::Zwerm).filter_map(baseline);
                let more_is_better = self.scenarios[row].measures[index].more_is_better();
                let best = if more_is_better { others.reduce(f64::max) } else { others.reduce(f64::min) };
                ratio(median(zwerm), best)
            }
        }
    }

    /// Returns a broker's figures for one measure of a scenario, one for each round that measured it.
    fn of(&self, row: usize, index: usize, broker: Broker) -> &[f64] {
        self.figures.get(&(row, index, broker)).map_or(&[], Vec::as_slice)
    }

    fn has_note(&self, row: usize, broker: Broker) -> bool {
        self.notes.iter().any(|(noted, of, _)| (*noted, *of) == (row, broker))
    }

    /// Returns the notes, one line each.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let existing = self
            .notes
            .iter()
            .map(|(row, broker, what)| format!("{}, {}: {what}", broker.name(), self.scenarios[*row].name));
        existing.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn results() -> Results {
        let scenarios = Plan::select(&["1 to 1, QoS 0".to_owned()]);
        let brokers = vec![Broker::Zwerm, Broker::Mosquitto, Broker::Rumqttd];
        let in_clusters = Vec::new();
        let time_limit = Duration::MAX;
        Results::new(&Plan { brokers, in_clusters, scenarios, rounds: 3, time_limit, tiny: false })
    }

    #[test]
    fn rounds_that_never_began_are_not_counted() {
        let mut results = results();
        for broker in [Broker::Zwerm, Broker::Mosquitto, Broker::Zwerm] {
            results.add(0, broker, &[Some(1.0), Some(1.0)]);
        }
        assert_eq!(results.rounds(), 2);
    }

    #[test]
    fn medians_and_ratios_are_in_the_table() {
        let mut results = results();
        for (cpu, rate) in [(0.5, 900_000.0), (0.4, 1_000_000.0), (9.0, 1_100_000.0)] {
            results.add(0, Broker::Zwerm, &[Some(cpu), Some(rate)]);
            results.add(0, Broker::Mosquitto, &[Some(5.0), Some(500_000.0)]);
            results.add(0, Broker::Rumqttd, &[Some(1.0), None]);
        }
        let table = results.table();
        let lines: Vec<&str> = table.lines().skip(2).collect();
        assert_eq!(
            lines,
            [
                "| 1 to 1, QoS 0 | CPU s per million (deliver) | 0.50 | 5.0 | 1.0 | 0.40 to 9.0 | 0.10 | 0.50 |",
                "|  | per second (deliver) | 1,000,000 | 500,000 | – | 900,000 to 1,100,000 | 2.0 | 2.0 |",
            ]
        );
    }

    #[test]
    fn columns_that_add_nothing_are_omitted() {
        let header = |results: &Results| results.table().lines().next().unwrap().to_owned();
        let mut results = results();
        results.brokers.pop();
        results.add(0, Broker::Zwerm, &[Some(1.0), Some(1.0)]);
        results.add(0, Broker::Mosquitto, &[Some(2.0), Some(2.0)]);
        assert_eq!(header(&results), "| scenario | measured | zwerm | mosquitto | zwerm : mosquitto |");

        // The time limit ends the second round before Mosquitto's turn.
        results.add(0, Broker::Zwerm, &[Some(3.0), Some(3.0)]);
        assert!(header(&results).ends_with("| mosquitto | zwerm's range | rounds | zwerm : mosquitto |"));
        assert!(results.table().contains("| 2.0 | 2.0 | 1.0 to 3.0 | 1 | 1.0 |"), "{}", results.table());
    }

    #[test]
    fn broker_that_violated_a_guarantee_is_marked_and_not_the_baseline() {
        let mut results = results();
        results.add(0, Broker::Zwerm, &[Some(1.0), Some(10.0)]);
        results.add(0, Broker::Mosquitto, &[Some(2.0), Some(20.0)]);
        results.add(0, Broker::Rumqttd, &[Some(0.1), Some(99.0)]);
        results.add_note(0, Broker::Rumqttd, "messages lost: 12");
        results.add_note(0, Broker::Rumqttd, "messages lost: 13");
        assert!(results.table().contains("| 1.0 | 2.0 | 0.10* | 0.50 | 0.50 |"), "{}", results.table());
        assert_eq!(results.notes(), ["rumqttd, 1 to 1, QoS 0: messages lost: 12"]);
    }
}
