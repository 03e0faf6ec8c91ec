//! `zwerm ctl connector replay`: counts the messages, asks for confirmation, and copies them step by step.
//!
//! The cluster stores no job, so every line of progress says how to continue. Start at [`run`].

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use clap::Args;
use tokio::time::{Instant, sleep};
use zwerm_api_types::{ReplayRequest, ReplayStep};
use zwerm_terminal::{TerminationSignals, count, note, one_line, print, print_json};

use super::super::bulk::{Confirmation, PROGRESS_INTERVAL, ask};
use super::super::target::Rejected;
use super::Named;
use super::requests::Connectors;
use super::streams::Selection;

/// How long to wait when the target has taken nothing.
const WAIT_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Where to begin
    #[arg(long, value_name = "START", allow_hyphen_values = true)]
    from: String,
    #[command(flatten)]
    selection: Selection,
    /// Copy into the persistent session with this client ID; for a shared subscription, name one member
    #[arg(long, value_name = "ID", required_unless_present = "to_connector")]
    to_client: Option<String>,
    /// Copy into the queue of this connector
    #[arg(long, value_name = "NAME", conflicts_with = "to_client")]
    to_connector: Option<String>,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    stream: Named,
}

pub(super) async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let Arguments {
        from,
        selection: Selection { until, topic },
        to_client,
        to_connector,
        confirmation,
        stream,
    } = arguments;
    let Named { name, target } = stream;
    let connectors = Connectors::at(&target).await?;
    let destination = match (&to_client, &to_connector) {
        (Some(id), _) => format!("the client {}", one_line(id)),
        (_, name) => format!("the connector {}", one_line(name.as_deref().unwrap_or_default())),
    };
    let report =
        |total: &ReplayStep, text: String| if target.json { print_json(total) } else { print(&text) };
    let mut request = ReplayRequest { from, until, topic, to_client, to_connector, confirm: false };
    if !confirmation.yes {
        let mut found = ReplayStep::default();
        follow(&connectors, &name, request.clone(), &mut found, &OnceLock::new()).await?;
        warn_about_omissions(&found);
        let mut plan = format!("this would copy {} to {destination}\n", count(found.messages, "message"));
        if found.messages == 0 && found.expired == 0 && found.skipped == 0 && found.warnings.is_empty() {
            let topic = if request.topic.is_some() { "--topic and " } else { "" };
            plan = format!("no message of that period matches {topic}the subscriptions of {destination}\n");
        }
        if confirmation.dry_run || found.messages == 0 {
            report(&found, plan)?;
            return ensure_complete(&found);
        }
        if found.skipped > 0 {
            note(&format!("warning: {}", describe_gap(&found)));
        }
        ask(&format!(
            "{plan}It will process them as new messages, so a device would execute old commands again.\n"
        ))?;
        // An age means another time by now. A full stream loses its oldest messages all the time, so `earliest` stays.
        request.until = Some(found.end);
        if request.from.starts_with('-') && !found.truncated {
            request.from = found.start;
        }
    }
    request.confirm = true;
    let mut signals = TerminationSignals::listen()?;
    let mut total = ReplayStep::default();
    // Abandoning a step would leave its copies uncounted, and continuing would repeat them.
    let interruption = OnceLock::new();
    let second_signal = async {
        let signal = signals.next().await;
        interruption.get_or_init(|| signal.to_string());
        note("stopping after the current step; a second signal stops at once");
        signals.next().await
    };
    let outcome = tokio::select! {
        outcome = follow(&connectors, &name, request, &mut total, &interruption) => outcome,
        signal = second_signal => Err(anyhow!("received {signal}")),
    };
    let bound = count(ReplayStep::MAX_COPIES, "message");
    if total.last.is_empty() {
        // Without an answer, the node may have copied the first messages.
        return outcome.map_err(|error| match error.is::<Rejected>() {
            true => error,
            false => anyhow!("{error:#}; starting the replay again can repeat up to {bound}"),
        });
    }
    warn_about_omissions(&total);
    // The continuation begins after the gap, so it cannot report it.
    if outcome.is_err() && total.skipped > 0 {
        note(&format!("warning: {}", describe_gap(&total)));
    }
    if total.in_doubt > 0 {
        note(&format!(
            "warning: up to {} may be copied twice, because the target's shard did not confirm the first attempt",
            count(total.in_doubt, "message")
        ));
    }
    report(&total, format!("copied {} to {destination}\n", count(total.messages, "message")))?;
    outcome.map_err(|error| {
        let is_exact = error.is::<Interrupted>() && total.in_doubt == 0;
        let risk = if is_exact { String::new() } else { format!(" which can repeat up to {bound},") };
        anyhow!("the replay has stopped: {error:#}; to continue it,{risk} use {}", continuation(&total))
    })?;
    ensure_complete(&total)
}

/// A signal has ended the replay between two steps.
#[derive(Debug, thiserror::Error)]
#[error("received {0}")]
struct Interrupted(String);

/// Takes all steps, unless `interruption` names a signal. `total` is kept up to date, also if this fails or is dropped.
async fn follow(
    connectors: &Connectors,
    name: &str,
    mut request: ReplayRequest,
    total: &mut ReplayStep,
    interruption: &OnceLock<String>,
) -> anyhow::Result<()> {
    let mut reported = Instant::now();
    loop {
        let step = connectors.replay(name, &request).await?;
        if step.truncated {
            note(
                "warning: the stream does not reach back to the start time; older messages were removed, and may be missing",
            );
        }
        let is_blocked = step.waiting.is_some() && step.messages == 0;
        *total = ReplayStep {
            messages: total.messages + step.messages,
            skipped: total.skipped + step.skipped,
            expired: total.expired + step.expired,
            warnings: Vec::from_iter(BTreeSet::from_iter(total.warnings.drain(..).chain(step.warnings))),
            in_doubt: total.in_doubt + step.in_doubt,
            truncated: total.truncated || step.truncated,
            start: if total.start.is_empty() { step.start } else { std::mem::take(&mut total.start) },
            ..step
        };
        if total.remaining == 0 {
            return Ok(());
        }
        // Unlike the destination of a connector, a client may have no ID by which to recognize a second copy.
        ensure!(
            total.in_doubt == 0 || request.to_client.is_none(),
            "the client's shard did not confirm all copies of the last step, but some of them may arrive"
        );
        (request.from, request.until) = (total.last.clone(), Some(total.end.clone()));
        if reported.elapsed() >= PROGRESS_INTERVAL {
            reported = Instant::now();
            note(&progress(total, request.confirm));
        }
        if is_blocked {
            sleep(WAIT_INTERVAL).await;
        }
        if let Some(signal) = interruption.get() {
            bail!(Interrupted(signal.clone()));
        }
    }
}

fn progress(total: &ReplayStep, is_confirmed: bool) -> String {
    let done =
        format!("{} so far, with {} left to examine", count(total.messages, "message"), total.remaining);
    let waiting =
        total.waiting.as_ref().map(|reason| format!("; waiting, because {reason}")).unwrap_or_default();
    match is_confirmed {
        true => format!("copied {done}{waiting} (after an interruption, use {})", continuation(total)),
        false => format!("counted {done}"),
    }
}

fn continuation(total: &ReplayStep) -> String {
    format!("--from {} --until {}", total.last, total.end)
}

fn warn_about_omissions(total: &ReplayStep) {
    if total.expired > 0 {
        let messages = count(total.expired, "matching message");
        note(&format!("warning: the replay omits {messages} whose Message Expiry Interval has passed"));
    }
    total.warnings.iter().for_each(|warning| note(&format!("warning: {}", one_line(warning))));
}

fn describe_gap(total: &ReplayStep) -> String {
    format!(
        "the stream removed {} of the period before the replay reached them",
        count(total.skipped, "message")
    )
}

fn ensure_complete(total: &ReplayStep) -> anyhow::Result<()> {
    ensure!(
        total.skipped == 0,
        "{}; unless it was purged, or trimmed on a full disk, raise its limits",
        describe_gap(total)
    );
    Ok(())
}
