//! The report of a run: one row for each kind of fault, the totals, and all violations.
//!
//! Start at `Report::new`.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;
use zwerm_harness::{BenchEnvironment, percentile};
use zwerm_oracle::{Counts, Event, EventKind, History, Report as Verdicts, Violation, ViolationKind};

use crate::fault::Kind;
use crate::interruption_table::{self, InterruptionRow};
use crate::measure::Effect;
use crate::nemesis::Incident;
use crate::table::seconds;

/// The maximum number of failures that are printed. The JSON output contains all of them.
const MAX_SHOWN_FAILURES: usize = 20;

/// The raw record of a run, before the oracle has checked it.
#[derive(Debug)]
pub(crate) struct RunRecord {
    pub(crate) seed: u64,
    pub(crate) seconds: u64,
    pub(crate) every: u64,
    /// The command line options that repeat the schedule.
    pub(crate) options: String,
    /// Whether the load included the clients that measure interruptions in detail.
    pub(crate) has_residents: bool,
    pub(crate) incidents: Vec<(Incident, Effect)>,
    /// The time from the end of the load until the system was idle.
    pub(crate) settle_time: Duration,
    /// Failures that the oracle does not see, such as a run that did not settle.
    pub(crate) notes: Vec<String>,
    /// The number of connections that ended in each way.
    pub(crate) endings: BTreeMap<String, u64>,
}

/// The number of violations of each guarantee.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Violations {
    /// Acknowledged messages that were never delivered.
    pub(crate) lost: usize,
    /// QoS 2 messages that were delivered twice.
    pub(crate) duplicated: usize,
    /// Wills that were missing, duplicated or wrongly published.
    pub(crate) wills: usize,
    /// Connections that stayed active after a takeover.
    pub(crate) double_owners: usize,
    /// All other violations: sessions, retained values, ordering, forged messages and availability.
    pub(crate) other: usize,
}

impl Violations {
    fn add(&mut self, breach: ViolationKind) {
        *match breach {
            ViolationKind::Lost => &mut self.lost,
            ViolationKind::Twice => &mut self.duplicated,
            ViolationKind::WillMissed | ViolationKind::WillTwice | ViolationKind::WillWrong => {
                &mut self.wills
            }
            ViolationKind::OldOwner => &mut self.double_owners,
            _ => &mut self.other,
        } += 1;
    }
}

/// One row of the table.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Row {
    pub(crate) fault: String,
    pub(crate) times: usize,
    pub(crate) acknowledged: usize,
    pub(crate) broken: Violations,
    /// The longest unavailability over all occurrences, in milliseconds.
    pub(crate) unavailable_ms: u128,
    /// The longest time from healing until all nodes were ready, in milliseconds.
    pub(crate) recovery_ms: u128,
    pub(crate) takeovers: usize,
    pub(crate) takeover_p50_ms: Option<u128>,
    pub(crate) takeover_p99_ms: Option<u128>,
    pub(crate) takeover_worst_ms: Option<u128>,
    /// The number of persistent subscribers that received nothing before the next fault.
    pub(crate) stranded: usize,
}

/// The complete result of a run.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) surroundings: BenchEnvironment,
    pub(crate) seed: u64,
    pub(crate) seconds: u64,
    pub(crate) every: u64,
    /// The command line options that repeat the schedule.
    pub(crate) options: String,
    pub(crate) rows: Vec<Row>,
    pub(crate) total: Row,
    /// This is empty in a run without residents.
    pub(crate) interruptions: Vec<InterruptionRow>,
    pub(crate) connections: usize,
    pub(crate) published: usize,
    pub(crate) delivered: usize,
    pub(crate) subscriptions: usize,
    pub(crate) wills: usize,
    /// How many times the policy was changed to deny a topic.
    pub(crate) forbidden: usize,
    pub(crate) rest_ms: u128,
    /// The injected faults, with their times.
    pub(crate) faults: Vec<String>,
    /// Other events during the faults.
    pub(crate) notes: Vec<String>,
    /// Failures other than the oracle's verdicts.
    pub(crate) failures: Vec<String>,
    pub(crate) verdicts: Vec<String>,
    pub(crate) endings: BTreeMap<String, u64>,
}

impl Report {
    /// Combines the record of a run with the oracle's verdicts.
    pub(crate) fn new(
        surroundings: BenchEnvironment,
        record: &RunRecord,
        history: &History,
        verdicts: &Verdicts,
    ) -> Self {
        let blamed = blame(record, history.events(), &verdicts.violations);
        let mut kinds: Vec<Kind> = record.incidents.iter().map(|(incident, _)| incident.fault.kind).collect();
        kinds.sort_unstable();
        kinds.dedup();
        let rows = kinds.iter().map(|kind| row(kind.name(), record, &blamed, |of| of == *kind)).collect();
        let mut total = row("all", record, &blamed, |_| true);
        total.broken = Violations::default();
        verdicts.violations.iter().for_each(|verdict| total.broken.add(verdict.kind));
        let Counts { connections, published, acknowledged, delivered, subscriptions, wills, .. } =
            verdicts.counts;
        total.acknowledged = acknowledged;
        let incidents = || record.incidents.iter().map(|(incident, _)| incident);
        let seconds = |time: Duration| time.as_secs_f64();
        let interruptions = record.incidents.iter().map(|(incident, effect)| (incident, effect.interruption));
        Self {
            surroundings,
            seed: record.seed,
            seconds: record.seconds,
            every: record.every,
            options: record.options.clone(),
            rows,
            total,
            interruptions: if record.has_residents {
                interruption_table::rows(interruptions)
            } else {
                Vec::new()
            },
            connections,
            published,
            delivered,
            subscriptions,
            wills,
            forbidden: history
                .events()
                .iter()
                .filter(|it| matches!(it.kind, EventKind::Forbidden { .. }))
                .count(),
            rest_ms: record.settle_time.as_millis(),
            faults: incidents().map(|it| format!("{:.1} s {}", seconds(it.at), it.fault)).collect(),
            notes: incidents()
                .flat_map(|it| it.notes.iter().map(|note| format!("{}: {note}", it.fault)))
                .collect(),
            failures: record.notes.clone(),
            verdicts: verdicts.violations.iter().map(ToString::to_string).collect(),
            endings: record.endings.clone(),
        }
    }

    /// Returns the first failures and verdicts, followed by the number of omitted ones.
    pub(crate) fn failure_lines(&self) -> Vec<String> {
        let all = self.failures.len() + self.verdicts.len();
        let shown = self.failures.iter().chain(&self.verdicts).take(MAX_SHOWN_FAILURES).cloned();
        let more = (all > MAX_SHOWN_FAILURES).then(|| format!("and {} more", all - MAX_SHOWN_FAILURES));
        shown.chain(more).collect()
    }

    /// Returns whether all guarantees held and nothing else failed.
    pub(crate) fn passed(&self) -> bool {
        self.verdicts.is_empty() && self.failures.is_empty()
    }
}

/// Attributes each verdict to the last fault before its message was sent or, failing that, before its last event.
fn blame(record: &RunRecord, events: &[Event], verdicts: &[Violation]) -> Vec<(usize, ViolationKind)> {
    let sent = |number: u64| {
        events.iter().find(|event| match &event.kind {
            EventKind::Publish { message, .. } => *message == number,
            EventKind::Connect { will: Some(will), .. } => will.message == number,
            _ => false,
        })
    };
    let shown = |verdict: &Violation| verdict.events.last().and_then(|position| events.get(*position));
    let blamed = verdicts.iter().filter_map(|verdict| {
        let event = verdict.message.and_then(sent).or_else(|| shown(verdict))?;
        let earlier = record.incidents.iter().take_while(|(incident, _)| incident.at <= event.at).count();
        Some((earlier.checked_sub(1)?, verdict.kind))
    });
    blamed.collect()
}

fn row(name: &str, record: &RunRecord, blamed: &[(usize, ViolationKind)], of: impl Fn(Kind) -> bool) -> Row {
    let mut row = Row { fault: name.to_owned(), ..Row::default() };
    let mut takeovers = Vec::new();
    for (number, (incident, effect)) in record.incidents.iter().enumerate() {
        if !of(incident.fault.kind) {
            continue;
        }
        row.times += 1;
        row.acknowledged += effect.acknowledged;
        row.unavailable_ms = row.unavailable_ms.max(effect.interruption.puback.as_millis());
        row.recovery_ms = row.recovery_ms.max(incident.ready.saturating_sub(incident.healed).as_millis());
        row.stranded += effect.stranded;
        takeovers.extend(effect.takeovers.iter().copied());
        blamed.iter().filter(|(at, _)| *at == number).for_each(|(_, breach)| row.broken.add(*breach));
    }
    row.takeovers = takeovers.len();
    let mut at = |percent| percentile(&mut takeovers, percent).map(|time| time.as_millis());
    (row.takeover_p50_ms, row.takeover_p99_ms, row.takeover_worst_ms) = (at(50), at(99), at(100));
    row
}

/// The names of the columns and their widths in a terminal.
pub(crate) const COLUMNS: [(&str, usize); 10] = [
    ("fault", 31),
    ("times", 5),
    ("acknowledged", 12),
    ("lost", 4),
    ("QoS 2 twice", 11),
    ("wills wrong", 11),
    ("two owners", 10),
    ("other", 5),
    ("longest unavailable", 19),
    ("takeover p50 / p99", 18),
];

impl Row {
    /// The row's cells, in the order of [`COLUMNS`].
    pub(crate) fn cells(&self) -> [String; 10] {
        let Violations { lost, duplicated, wills, double_owners, other } = self.broken;
        let takeover = match (self.takeover_p50_ms, self.takeover_p99_ms) {
            (Some(p50), Some(p99)) => format!("{} / {}", seconds(p50), seconds(p99)),
            _ => String::new(),
        };
        let numbers = [self.times, self.acknowledged, lost, duplicated, wills, double_owners, other];
        let [times, acknowledged, lost, duplicated, wills, double_owners, other] =
            numbers.map(|number| number.to_string());
        let unavailable = if self.times == 0 { String::new() } else { seconds(self.unavailable_ms) };
        let fault = self.fault.clone();
        [fault, times, acknowledged, lost, duplicated, wills, double_owners, other, unavailable, takeover]
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f)?;
        let head = COLUMNS.map(|(name, _)| name.to_owned());
        for cells in [head].into_iter().chain(self.rows.iter().chain([&self.total]).map(Row::cells)) {
            for (cell, (_, width)) in cells.iter().zip(COLUMNS) {
                write!(f, "{cell:<width$}  ")?;
            }
            writeln!(f)?;
        }
        if !self.interruptions.is_empty() {
            write!(f, "\n{}", interruption_table::render(&self.interruptions))?;
        }
        let Self { connections, published, delivered, subscriptions, wills, forbidden, .. } = self;
        writeln!(
            f,
            "\n\
             {connections} connections, {published} messages published, {delivered} deliveries, {subscriptions} \
             subscriptions, {wills} wills, a topic denied {forbidden} times; idle {} after the load ended",
            seconds(self.rest_ms)
        )?;
        writeln!(
            f,
            "slowest recovery {}; {} takeovers, {} persistent clients received nothing until the next fault",
            seconds(self.total.recovery_ms),
            self.total.takeovers,
            self.total.stranded
        )?;
        for (how, times) in &self.endings {
            writeln!(f, "  {times:>6} connections: {how}")?;
        }
        for note in &self.notes {
            writeln!(f, "note: {note}")?;
        }
        for failure in self.failure_lines() {
            writeln!(f, "FAILED: {failure}")?;
        }
        let result = if self.passed() { "all guarantees held" } else { "GUARANTEES VIOLATED" };
        writeln!(f, "{result} (--seed {})", self.seed)
    }
}
