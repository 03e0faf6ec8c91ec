//! Derives a sizing guide, and the needs of 100 nodes with 100 million clients, from the measurements. Start at [`all`].

use serde::Serialize;

use super::device::Profile;
use super::measure::Measurement;
use super::tables::{Table, number, runs_of};

const NODES: f64 = 100.0;
const CLIENTS: f64 = 100e6;
const SHARDS: f64 = 1_024.0;
const REPLICAS: f64 = 3.0;
/// The log cache of a Raft replica, and the rest of an idle one.
const REPLICA_BYTES: f64 = (4.0 + 1.3) * 1_048_576.0;
const SECONDS_PER_DAY: f64 = 86_400.0;
/// The rows of the sizing guide, as nodes and millions of clients.
const GUIDE: [(u32, u32); 4] = [(3, 1), (9, 5), (25, 20), (50, 50)];

/// The costs that only a real process shows. The defaults are from the largest runs in
/// benches/results/growth.md.
#[derive(Debug, Clone, Copy, clap::Args, Serialize)]
pub(super) struct UnitCosts {
    /// For the model, the memory of an idle connection on a single node.
    #[arg(long, default_value_t = 2_900)]
    connection_bytes: u32,
    /// For the model, the memory of a filter on its subscriber's node.
    #[arg(long, default_value_t = 570)]
    filter_bytes: u32,
}

/// The memory of one node by item, in gigabytes.
struct Memory {
    connections: f64,
    filters: f64,
    routes: f64,
    shard_state: f64,
    replicas: f64,
}

impl Memory {
    fn estimate(run: &Measurement, costs: UnitCosts, nodes: f64, clients: f64, shards: f64) -> Self {
        let local = clients / nodes / 1e9;
        Self {
            connections: local * f64::from(costs.connection_bytes),
            filters: local * f64::from(run.setup.profile.filters()) * f64::from(costs.filter_bytes),
            routes: clients / 1e9 * run.routes_per_device * run.route_bytes,
            shard_state: local * REPLICAS * run.shard_bytes,
            replicas: shards * REPLICAS / nodes * REPLICA_BYTES / 1e9,
        }
    }

    fn total(&self) -> f64 {
        self.connections + self.filters + self.routes + self.shard_state + self.replicas
    }
}

/// Returns the tables of the model.
pub(super) fn all(measurements: &[Measurement], costs: UnitCosts) -> String {
    let largest = [Profile::Minimal, Profile::Clean, Profile::Persistent]
        .map(|profile| runs_of(measurements, profile).pop());
    let largest: Vec<&Measurement> = largest.into_iter().flatten().collect();
    format!("{}{}{}\n", guide(&largest, costs), memory(&largest, costs), traffic(measurements))
}

fn guide(runs: &[&Measurement], costs: UnitCosts) -> String {
    let mut table = Table::new("Memory per node in GB", runs, |run| format!("{} devices", run.setup.profile));
    for (nodes, millions) in GUIDE {
        let shards = u64::from(nodes).next_power_of_two().max(super::DEFAULT_SHARDS) as f64;
        let clients = f64::from(millions) * 1e6;
        let label = format!("{millions} million clients on {nodes} nodes");
        // The unit costs have two significant digits, so a second decimal would be noise.
        table.text_row(&label, |run| {
            format!("{:.1}", Memory::estimate(run, costs, nodes.into(), clients, shards).total())
        });
    }
    table.finish()
}

fn memory(runs: &[&Measurement], costs: UnitCosts) -> String {
    let title = "Memory per node in GB, for 100 million clients on 100 nodes";
    let mut table = Table::new(title, runs, |run| format!("{} devices", run.setup.profile));
    let memory = |run: &Measurement| Memory::estimate(run, costs, NODES, CLIENTS, SHARDS);
    let [connection, filter] = [costs.connection_bytes, costs.filter_bytes].map(|bytes| number(bytes.into()));
    table.row(&format!("Connections: c × {connection} B"), |run| memory(run).connections);
    table.row(&format!("Filters of local clients: c × f × {filter} B"), |run| memory(run).filters);
    table.text_row("Routes: C × routes per device × bytes per route", |run| {
        let factors = format!("{:.0} × {:.1} B", run.routes_per_device, run.route_bytes);
        format!("{} ({factors})", number(memory(run).routes))
    });
    table.text_row("Shard state: R × c × bytes per device", |run| {
        format!("{} ({} B)", number(memory(run).shard_state), number(run.shard_bytes))
    });
    table.row("Raft replicas: S × R / N × 5.3 MiB", |run| memory(run).replicas);
    table.text_row("**Total**", |run| format!("**{:.1}**", memory(run).total()));
    table.finish()
}

/// Extends the line through the two largest runs to 100 nodes. A falling value stays at that of the largest run.
fn extrapolate(runs: &[&Measurement], value: impl Fn(&Measurement) -> f64) -> f64 {
    let [.., smaller, larger] = runs else { return runs.last().map_or(0.0, |run| value(run)) };
    let slope = (value(larger) - value(smaller)) / (larger.setup.nodes - smaller.setup.nodes) as f64;
    value(larger) + slope.max(0.0) * (NODES - larger.setup.nodes as f64)
}

fn traffic(measurements: &[Measurement]) -> String {
    let columns =
        [Profile::Clean, Profile::Persistent].map(|profile| (profile, runs_of(measurements, profile)));
    let rate = measurements.first().map_or(0.0, |run| (run.setup.rate / run.setup.nodes) as f64);
    let title = format!("Traffic of 100 nodes that each accept {} devices per second", number(rate));
    let mut table = Table::new(&title, &columns, |(profile, _)| format!("{profile} devices"));
    let mut row = |label: &str, factor: f64, value: fn(&Measurement) -> f64| {
        table.row(label, |(_, runs)| factor * extrapolate(runs, value));
    };
    row("Calls per join", 1.0, |run| run.per_join.all_nodes.total.calls);
    row("Writes per second and node", rate, |run| run.per_join.all_nodes.writes);
    row("MB per second and node", rate / 1e6, |run| run.per_join.all_nodes.total.bytes);
    row("Log entries per second in the control group", 1.0, |run| {
        run.per_join.control_entries * run.setup.rate as f64
    });
    row("Calls per second from the control leader", rate * NODES, |run| {
        run.per_join.control_leader.total.calls
    });
    row("MB per second from the control leader", rate * NODES / 1e6, |run| {
        run.per_join.control_leader.total.bytes
    });
    row("Calls per second from the control leader when idle", 1.0, |run| {
        run.idle_per_second.control_leader.total.calls
    });
    let minutes = CLIENTS / (rate * NODES) / 60.0;
    format!(
        "{}\nAt that rate, all clients have joined after {minutes:.0} minutes. If each client reconnects once a day, a node \
         sees {:.0} joins per second.\n",
        table.finish(),
        CLIENTS / NODES / SECONDS_PER_DAY
    )
}
