//! Logging to standard error as text or JSON, including panics.
//!
//! The text format escapes control characters, so that client-chosen names cannot inject log lines. Start at [`start_logging`].

use std::fmt;

use anyhow::Context as _;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use zwerm_config::{LogConfig, LogFormat, log_filter, log_level_warning};
use zwerm_terminal::one_line;

use crate::panics;

/// Libraries that never log, whatever `log.level` says. Their lines can contain URLs, credentials and payloads, and anyone
/// who can open a connection could make rustls write some. zwerm logs their errors itself.
const SILENCED: [&str; 7] =
    ["hyper_util", "krafka", "reqwest", "rustls", "tokio_postgres", "tokio_tungstenite", "tungstenite"];

/// Installs the global logger and the panic hook. Call it once.
///
/// # Errors
/// Fails if the level is not a valid filter, or a logger is already installed.
pub fn start_logging(config: &LogConfig) -> anyhow::Result<()> {
    let filter = log_filter(&config.level).context("invalid log.level")?;
    // A closed or full standard error must not make the logging task panic, so internal errors are not reported.
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .log_internal_errors(false);
    let allowed =
        filter_fn(|metadata| !SILENCED.iter().any(|library| metadata.target().starts_with(library)));
    let installed = match config.format {
        LogFormat::Text => log.with_ansi(false).map_event_format(OneLine).finish().with(allowed).try_init(),
        LogFormat::Json => log.json().flatten_event(true).finish().with(allowed).try_init(),
    };
    installed.map_err(|error| anyhow::anyhow!("failed to initialize logging: {error}"))?;
    panics::install_hook();
    if let Some(warning) = log_level_warning(&config.level) {
        // This filter would hide a warning.
        tracing::error!("{warning}");
    }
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
