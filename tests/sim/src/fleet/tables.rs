//! Formats measurements as Markdown tables, with one column for each size of cluster. Start at [`all`].

use std::collections::BTreeSet;

use super::device::Profile;
use super::measure::{Calls, Measurement};

/// The share of all calls below which a kind gets no row of its own.
const MIN_LISTED_SHARE: f64 = 0.005;

/// A Markdown table with one column for each item, after the column of labels.
pub(super) struct Table<'a, T> {
    items: &'a [T],
    text: String,
}

impl<'a, T> Table<'a, T> {
    pub(super) fn new(title: &str, items: &'a [T], heading: impl Fn(&T) -> String) -> Self {
        let mut table = Self { items, text: "\n".to_owned() };
        table.text_row(title, heading);
        table.text.push_str(&format!("|---|{}\n", "--:|".repeat(items.len())));
        table
    }

    pub(super) fn text_row(&mut self, label: &str, cell: impl Fn(&T) -> String) {
        let cells: String = self.items.iter().map(|item| format!(" {} |", cell(item))).collect();
        self.text.push_str(&format!("| {label} |{cells}\n"));
    }

    pub(super) fn row(&mut self, label: &str, value: impl Fn(&T) -> f64) {
        self.text_row(label, |item| number(value(item)));
    }

    pub(super) fn finish(self) -> String {
        self.text
    }
}

/// Formats a number with two decimals below 10, one below 100, and otherwise none and separators for thousands.
pub(super) fn number(value: f64) -> String {
    if value < 100.0 {
        return format!("{value:.*}", if value < 10.0 { 2 } else { 1 });
    }
    let mut text = format!("{value:.0}");
    for position in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(position, ',');
    }
    text
}

/// Returns the runs of one profile, in ascending order of size.
pub(super) fn runs_of(measurements: &[Measurement], profile: Profile) -> Vec<&Measurement> {
    measurements.iter().filter(|run| run.setup.profile == profile).collect()
}

/// Returns all tables, for runs in which each node got `devices` devices at `rate` per second.
pub(super) fn all(measurements: &[Measurement], devices: u64, rate: u64) -> String {
    let clean = runs_of(measurements, Profile::Clean);
    let persistent = runs_of(measurements, Profile::Persistent);
    format!(
        "\nEach node was joined by {devices} devices, at {rate} per second.\n{}{}{}\n",
        joins("One join with a clean session", &clean),
        joins("One join with a persistent session", &persistent),
        idle(&clean),
    )
}

fn by_size<'a, 'm>(title: &str, runs: &'a [&'m Measurement]) -> Table<'a, &'m Measurement> {
    Table::new(title, runs, |run| format!("{} nodes, {} shards", run.setup.nodes, run.setup.shards))
}

fn joins(title: &str, runs: &[&Measurement]) -> String {
    let mut table = by_size(title, runs);
    table.row("**Calls between nodes**", |run| run.per_join.all_nodes.total.calls);
    table.row("**Bytes**", |run| run.per_join.all_nodes.total.bytes);
    table.row("**Writes**", |run| run.per_join.all_nodes.writes);
    let mut kinds = BTreeSet::new();
    for sent in runs.iter().map(|run| &run.per_join.all_nodes) {
        let listed =
            sent.by_kind.iter().filter(|(_, kind)| kind.calls >= sent.total.calls * MIN_LISTED_SHARE);
        kinds.extend(listed.map(|(kind, _)| *kind));
    }
    for kind in kinds {
        table.text_row(&format!("`{kind}`: calls (bytes)"), |run| {
            let Calls { calls, bytes } =
                run.per_join.all_nodes.by_kind.get(kind).copied().unwrap_or_default();
            format!("{} ({})", number(calls), number(bytes))
        });
    }
    table.row("Log entries of the shards", |run| run.per_join.shard_entries);
    table.row("Log entries of the control group", |run| run.per_join.control_entries);
    table.row("Calls that the control leader sends", |run| run.per_join.control_leader.total.calls);
    table.row("Bytes that the control leader sends", |run| run.per_join.control_leader.total.bytes);
    table.row("The control leader's writes, as a multiple of the average node's", |run| {
        run.per_join.control_leader.writes * run.setup.nodes as f64 / run.per_join.all_nodes.writes
    });
    table
        .text_row("Duration in ms, median / p99", |run| format!("{} / {}", run.join_p50_ms, run.join_p99_ms));
    table.row("Routes", |run| run.routes_per_device);
    table.row("Memory per route on every node, in bytes", |run| run.route_bytes);
    table.row("Shard memory per replica, in bytes", |run| run.shard_bytes);
    table.finish()
}

fn idle(runs: &[&Measurement]) -> String {
    let mut table = by_size("One second without clients", runs);
    table.row("Calls per node", |run| run.idle_per_second.all_nodes.total.calls / run.setup.nodes as f64);
    table.row("Bytes per node", |run| run.idle_per_second.all_nodes.total.bytes / run.setup.nodes as f64);
    table.row("Writes per node", |run| run.idle_per_second.all_nodes.writes / run.setup.nodes as f64);
    table.row("Calls that the control leader sends", |run| run.idle_per_second.control_leader.total.calls);
    table.row("Log entries", |run| run.idle_per_second.control_entries + run.idle_per_second.shard_entries);
    table.finish()
}
