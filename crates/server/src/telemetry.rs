//! Logging to standard error as text or JSON, including panics.
//!
//! The text format escapes control characters, so that client-chosen names cannot inject log lines. Start at [`start_logging`].

use std::fmt;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::{EnvFilter, filter_fn};
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, Registry, reload};
use zwerm_admin::ControlError;
use zwerm_config::{LogConfig, LogFormat, log_filter};
use zwerm_terminal::one_line;

use crate::log_queue::LogQueue;
use crate::panics;

/// Libraries that never log, whatever `log.level` says. Their lines can contain URLs, credentials and payloads, and anyone
/// who can open a connection could make rustls write some. zwerm logs their errors itself.
const SILENCED: [&str; 7] =
    ["hyper_util", "krafka", "reqwest", "rustls", "tokio_postgres", "tokio_tungstenite", "tungstenite"];

/// The maximum length of a level that is set while the node runs.
const MAX_LEVEL_BYTES: usize = 1_024;

/// How long the end of the process waits for the log, whose destination may hang.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The lines on their way to standard error.
pub(crate) static LOG: LogQueue = LogQueue::new();

/// The level of the logger, which like it belongs to the process.
static LEVEL: OnceLock<Level> = OnceLock::new();

struct Level {
    filter: reload::Handle<EnvFilter, Registry>,
    current: Mutex<String>,
    read_configured: Box<dyn Fn() -> anyhow::Result<String> + Send + Sync>,
}

impl Level {
    fn set(&self, level: &str, directives: &str) -> anyhow::Result<()> {
        let invalid = "invalid log level: expected error, warn, info, debug or trace, or a filter such as info,zwerm_gateway=debug";
        anyhow::ensure!(level.len() <= MAX_LEVEL_BYTES, invalid);
        let filter = log_filter(directives).context(invalid)?;
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if *current != level {
            tracing::warn!(from = *current, to = level, "changing the log level");
        }
        self.filter.reload(filter)?;
        level.clone_into(&mut current);
        Ok(())
    }
}

/// See [`NodeControl::log_level`](zwerm_admin::NodeControl::log_level).
pub(crate) fn log_level(new: Option<&str>) -> Result<String, ControlError> {
    let level = LEVEL.get().ok_or_else(|| ControlError::Refused("this node has no logger".to_owned()))?;
    if let Some(new) = new {
        // The API cannot silence its own audit trail.
        let changed = level.set(new, &format!("{new},audit=info"));
        changed.map_err(|error| ControlError::Invalid(format!("{error:#}")))?;
    }
    Ok(level.current.lock().unwrap_or_else(PoisonError::into_inner).clone())
}

/// Reads the configuration again, and applies its `log.level`.
pub(crate) fn reload_log_level() {
    let Some(level) = LEVEL.get() else { return };
    if let Err(error) = (level.read_configured)().and_then(|configured| level.set(&configured, &configured)) {
        tracing::error!(error = format!("{error:#}"), "failed to reload log.level; the level is unchanged");
    }
}

/// Waits briefly for the queued log lines, and returns whether they were written. Call it before the process exits.
pub fn flush_log() -> bool {
    LOG.flush_within(FLUSH_TIMEOUT)
}

/// Installs the global logger and the panic hook. Call it once. `read_configured` returns the current `log.level` on SIGHUP.
///
/// # Errors
/// Fails if the level is not a valid filter, or a logger is already installed.
pub fn start_logging(
    config: &LogConfig,
    read_configured: impl Fn() -> anyhow::Result<String> + Send + Sync + 'static,
) -> anyhow::Result<()> {
    let (level, filter) = reload::Layer::new(log_filter(&config.level).context("invalid log.level")?);
    LOG.start(std::io::stderr()).context("failed to start the thread that writes the log")?;
    // Internal errors would be written to standard error directly, which can block or panic.
    let log = tracing_subscriber::fmt::layer().with_writer(|| &LOG).log_internal_errors(false);
    let log = match config.format {
        LogFormat::Text => log.with_ansi(false).map_event_format(OneLine).boxed(),
        LogFormat::Json => log.json().flatten_event(true).boxed(),
    };
    let allowed =
        filter_fn(|metadata| !SILENCED.iter().any(|library| metadata.target().starts_with(library)));
    let installed = Registry::default().with(level).with(log).with(allowed).try_init();
    installed.map_err(|error| anyhow::anyhow!("failed to initialize logging: {error}"))?;
    panics::install_hook();
    let current = Mutex::new(config.level.clone());
    LEVEL.get_or_init(|| Level { filter, current, read_configured: Box::new(read_configured) });
    Ok(())
}

/// A log formatter that escapes line breaks, terminal control sequences and bidirectional marks. Panics are exempt,
/// because a backtrace spans many lines.
struct OneLine<F>(F);

impl<S, N, F> FormatEvent<S, N> for OneLine<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        if event.metadata().target() == panics::LOG_TARGET {
            return writer.write_str(&line);
        }
        writeln!(writer, "{}", one_line(line.trim_end_matches('\n')))
    }
}
