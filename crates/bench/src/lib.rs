//! `zwerm bench`: a load generator for any MQTT broker that also verifies delivery.
//!
//! Every message carries its publisher, sequence number and send time, so loss, duplicates, ordering and latency are
//! measured exactly. The crate speaks MQTT 3.1.1 through mqttbytes and depends on no other zwerm crate, because a
//! broker should not be measured with its own codec on both ends. To keep the broker the bottleneck, packets are
//! encoded once and then patched (`packet`), and connections are tasks on a few threads (`connection`).
//!
//! Start at [`run`]. The workloads are in `scenarios`, and delivery verification is in `tally`.

mod arguments;
mod connection;
mod costs;
mod endpoints;
mod metrics;
mod pace;
mod packet;
mod peer_traffic;
mod process;
mod publisher;
mod report;
mod run_state;
mod scenarios;
mod stamp;
mod stream;
mod subscriber;
mod tally;

use std::io::{self, Write as _};

use anyhow::{Context as _, Result, ensure};
use tokio::runtime::{Builder, Runtime};

pub use arguments::{Arguments, Common, Scenario};
pub use costs::Costs;
pub use peer_traffic::{PeerCalls, PeerTraffic};
pub use process::{cpu_seconds, peak_resident_bytes, raise_open_files, resident_bytes};
pub use report::{Joins, Latency, Messages, Phase, Report};

/// Runs one scenario and prints its report as text, or as JSON with `--json`.
///
/// # Errors
/// Fails if the broker is unreachable or closes a connection. It also fails, after printing the report, if QoS 1 or 2
/// messages were lost or reordered, if QoS 2 messages were duplicated, or if unexpected messages arrived.
pub fn run(arguments: &Arguments) -> Result<()> {
    let report = measure(arguments)?;
    let text = report.render(arguments.common.json)?;
    io::stdout().write_all(text.as_bytes()).context("failed to write the report")?;
    let violations = report.violations();
    ensure!(violations.is_empty(), "{}", violations.join("; "));
    Ok(())
}

/// Runs one scenario on its own runtime and returns the report.
///
/// # Errors
/// Fails if the broker is unreachable or closes a connection. Lost messages are not an error here; see
/// [`Report::violations`].
pub fn measure(arguments: &Arguments) -> Result<Report> {
    let runtime = runtime(arguments.common.threads)?;
    let report = runtime.block_on(scenarios::measure(&arguments.scenario, &arguments.common));
    runtime.shutdown_background();
    report
}

fn runtime(threads: usize) -> Result<Runtime> {
    let built = if threads <= 1 {
        Builder::new_current_thread().enable_all().build()
    } else {
        Builder::new_multi_thread().worker_threads(threads).enable_all().build()
    };
    built.context("failed to start the load generator threads")
}
