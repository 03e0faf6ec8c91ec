//! Starts the export of OpenTelemetry spans if `telemetry.otlp` is set.

use std::sync::Arc;

use zwerm_broker::Broker;
use zwerm_config::Config;
use zwerm_otlp::{Collector, ExportCounters};
use zwerm_runtime::Tasks;

/// Returns the configured collector, without contacting it.
///
/// # Errors
/// Fails if the URL is invalid or its TLS settings cannot be loaded.
pub(crate) fn collector(config: &Config) -> anyhow::Result<Option<Collector>> {
    config.telemetry.otlp.as_deref().map(Collector::new).transpose()
}

/// Spawns the task that exports spans until `tasks` stop, unless the export is disabled.
///
/// # Errors
/// See [`collector`].
pub(crate) fn spawn(
    config: &Config,
    broker: &Broker,
    counters: Arc<ExportCounters>,
    tasks: &Tasks,
) -> anyhow::Result<()> {
    let Some(collector) = collector(config)? else { return Ok(()) };
    let trace = broker.tracer().follow_sampled();
    let node_name = broker.node().own.name.clone();
    let export = zwerm_otlp::export(trace, collector, node_name, counters, tasks.stopping());
    tasks.spawn_uncancelled("span export", export);
    Ok(())
}
