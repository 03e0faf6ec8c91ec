//! Runs an operation on many clients or messages: counts them, asks for confirmation, and reports progress.
//!
//! Start at [`Bulk::run`].

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use serde_json::json;
use tokio::time::Instant;
use zwerm_api_types::{BulkResult, MissingReason};
use zwerm_terminal::{count, note, print, print_json};

use super::listing::report_missing;
use super::target::{NodeClient, Target, with_query};
use super::values::cell;

/// The interval between two lines of progress.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The options that replace the question.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct Confirmation {
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(super) yes: bool,
    /// Only count what would be affected
    #[arg(long, conflicts_with = "yes")]
    pub(super) dry_run: bool,
}

/// What an operation does, in the words of its messages.
#[derive(Debug, Clone, Copy)]
pub(super) struct Verb {
    present: &'static str,
    past: &'static str,
}

impl Verb {
    pub(super) const CANCEL: Self = Self { present: "cancel", past: "cancelled" };
    pub(super) const DELETE: Self = Self { present: "delete", past: "deleted" };
    pub(super) const DISCONNECT: Self = Self { present: "disconnect", past: "disconnected" };
}

/// An operation to run.
pub(super) struct Bulk {
    /// The path with all parameters except `confirm` and `after`.
    pub(super) path: String,
    pub(super) verb: Verb,
    /// What it acts on, in the singular.
    pub(super) noun: &'static str,
}

impl Bulk {
    pub(super) async fn run(&self, target: &Target, confirmation: Confirmation) -> anyhow::Result<()> {
        let (node, _) = target.any().await?;
        if !confirmation.yes {
            let found = self.visit_pages(&node, false).await?;
            let plan = self.describe(&found);
            if confirmation.dry_run || found.count == 0 {
                return report(target, &found, &plan);
            }
            report_missing(&found.missing);
            ask(&plan)?;
        }
        let done = self.visit_pages(&node, true).await?;
        report(target, &done, &format!("{} {}\n", self.verb.past, count(done.count, self.noun)))
    }

    /// Follows the cursors to the end, and returns the sum of all pages.
    async fn visit_pages(&self, node: &NodeClient, confirmed: bool) -> anyhow::Result<BulkResult> {
        let verb = if confirmed { self.verb.past } else { "counted" };
        let progress = |number| format!("{verb} {} so far", count(number, self.noun));
        let path = with_query(&self.path, &[("confirm", confirmed)])?;
        let mut total = BulkResult { confirmed, ..BulkResult::default() };
        let mut reported = Instant::now();
        loop {
            let after: Vec<_> = total.next.iter().map(|cursor| ("after", cursor)).collect();
            let page = node.change::<BulkResult>(&with_query(&path, &after)?, &json!({})).await;
            let mut page = if total.count > 0 { page.with_context(|| progress(total.count))? } else { page? };
            total.count += page.count;
            total.examples.extend(page.examples);
            total.examples.truncate(BulkResult::MAX_EXAMPLES);
            page.missing.retain(|part| !total.missing.contains(part));
            total.missing.extend(page.missing);
            total.next = page.next;
            if total.next.is_none() {
                return Ok(total);
            }
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                note(&progress(total.count));
            }
        }
    }

    fn describe(&self, found: &BulkResult) -> String {
        if found.count == 0 {
            return format!("there is no {} to {}\n", self.noun, self.verb.present);
        }
        let mut lines = vec![format!("this would {} {}", self.verb.present, count(found.count, self.noun))];
        lines.extend(found.examples.iter().map(|name| format!("  {}", cell(name))));
        let more = found.count.saturating_sub(found.examples.len() as u64);
        lines.extend((more > 0 && more < found.count).then(|| format!("  and {more} more")));
        lines.join("\n") + "\n"
    }
}

/// Shows the plan, and fails unless the user confirms it.
pub(super) fn ask(plan: &str) -> anyhow::Result<()> {
    write!(io::stderr(), "{plan}")?;
    ensure!(io::stdin().is_terminal(), "nothing was changed; add --yes to confirm");
    write!(io::stderr(), "Continue? [y/N] ")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    ensure!(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"), "nothing was changed");
    Ok(())
}

/// Prints a result, and fails if it may be incomplete. A node that is down has no clients, and others store its shards.
fn report(target: &Target, result: &BulkResult, text: &str) -> anyhow::Result<()> {
    if target.json { print_json(result) } else { print(text) }?;
    report_missing(&result.missing);
    let is_complete = result.missing.iter().all(|part| part.reason == MissingReason::Down);
    ensure!(is_complete, "a part of the cluster did not respond; run the command again when it does");
    Ok(())
}
