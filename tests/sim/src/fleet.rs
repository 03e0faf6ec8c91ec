//! Fleet mode: counts what joining devices cost clusters of different sizes, without faults.
//!
//! Computing takes no simulated time, so the counts do not depend on the machine. Every node gets the same number of
//! devices at the same rate, whatever the size of the cluster. Start at [`run`].

mod device;
mod measure;
mod model;
mod tables;

use std::path::PathBuf;

use anyhow::Context as _;
use serde::Serialize;
use zwerm_harness::GeneratedSection;

use self::device::Profile;
use self::measure::{Measurement, Setup};
use self::model::UnitCosts;

const MEASURED: GeneratedSection = GeneratedSection {
    begin: "<!-- measured: written by zwerm-sim fleet; do not edit -->\n",
    end: "<!-- end of what was measured by fleet -->\n",
};
const DERIVED: GeneratedSection = GeneratedSection {
    begin: "<!-- derived: written by zwerm-sim fleet; do not edit -->\n",
    end: "<!-- end of what was derived by fleet -->\n",
};

/// The default of `cluster.shards`.
const DEFAULT_SHARDS: u64 = 16;

/// The options of fleet mode.
#[derive(Debug, Clone, clap::Args, Serialize)]
pub(crate) struct FleetArguments {
    /// The sizes of the clusters.
    #[arg(long, value_delimiter = ',', default_value = "3,9,25,50", value_parser = clap::value_parser!(u64).range(3..=200))]
    nodes: Vec<u64>,
    /// The number of devices that join each node.
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    devices: u64,
    /// The devices that arrive at each node per simulated second.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    rate: u64,
    /// The number of shards. By default it is the next power of two from the number of nodes, and at least 16.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_024))]
    shards: Option<u64>,
    #[command(flatten)]
    unit_costs: UnitCosts,
    /// Writes the results to this file as JSON.
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    json: Option<PathBuf>,
    /// Writes the tables and the model between the markers of this page, which is benches/results/scalability.md.
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    document: Option<PathBuf>,
}

impl FleetArguments {
    /// Returns the runs in ascending order of size. Minimal devices are measured only for the model, in the largest one.
    fn setups(&self) -> Vec<Setup> {
        let mut sizes = self.nodes.clone();
        sizes.sort_unstable();
        sizes.dedup();
        let setup = |profile, nodes: u64| Setup {
            profile,
            nodes,
            shards: self.shards.unwrap_or(nodes.next_power_of_two().max(DEFAULT_SHARDS)),
            devices: self.devices * nodes,
            rate: self.rate * nodes,
        };
        let all_sizes = |profile| sizes.iter().map(move |nodes| setup(profile, *nodes));
        let minimal = sizes.last().map(|nodes| setup(Profile::Minimal, *nodes));
        all_sizes(Profile::Clean).chain(all_sizes(Profile::Persistent)).chain(minimal).collect()
    }
}

/// Measures all clusters, prints the tables, and writes the files that were asked for.
///
/// # Errors
/// Fails if a cluster does not form, a device cannot join or misses a message, or a file cannot be written.
pub(crate) fn run(arguments: &FleetArguments) -> anyhow::Result<()> {
    let mut measurements: Vec<Measurement> = Vec::new();
    for setup in arguments.setups() {
        let name = format!("{} devices on {} nodes", setup.profile, setup.nodes);
        eprintln!("simulating {} {name}", setup.devices);
        measurements.push(crate::entropy::run_seeded(0, move || measure::run(setup)).context(name)?);
    }
    let measured = tables::all(&measurements, arguments.devices, arguments.rate);
    let derived = model::all(&measurements, arguments.unit_costs);
    print!("{measured}{derived}");
    if let Some(path) = &arguments.json {
        let json = serde_json::json!({ "options": arguments, "runs": measurements });
        std::fs::write(path, format!("{json:#}\n"))
            .with_context(|| format!("failed to write {}", path.display()))?;
    }
    if let Some(path) = &arguments.document {
        MEASURED.update(path, &measured)?;
        DERIVED.update(path, &derived)?;
    }
    Ok(())
}
