//! Requests that the access control subcommands share: reading the policy, changing it, and printing the outcome.
//!
//! The node computes each change against the current policy, and retries if it conflicts with a concurrent change.
//! Start at [`change`].

use std::io::{self, Write as _};
use std::time::Duration;

use zwerm_api_types::{AccessPolicy, ChangeKind, ChangeOutcome, ChangeRequest, Difference, PolicyChange};
use zwerm_terminal::{one_line, print, print_json};

use super::target::Target;

/// The request timeout. It is long because a large policy is replicated to all nodes before the response is sent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Fetches the current policy from the first node that responds.
pub(super) async fn fetch_policy(target: &Target) -> anyhow::Result<AccessPolicy> {
    let (node, _) = target.any().await?;
    node.read("/api/v1/access", REQUEST_TIMEOUT).await
}

/// Applies one change to the cluster and prints the difference.
pub(super) async fn change(target: &Target, change: PolicyChange) -> anyhow::Result<()> {
    request(target, ChangeRequest { changes: vec![change], ..ChangeRequest::default() }).await
}

/// Sends a full change request, which may be a dry run, and prints the outcome.
pub(super) async fn request(target: &Target, request: ChangeRequest) -> anyhow::Result<()> {
    let (node, _) = target.any().await?;
    let outcome: ChangeOutcome = node.send("/api/v1/access/change", &request, REQUEST_TIMEOUT).await?;
    if target.json {
        return print_json(&outcome);
    }
    for warning in &outcome.warnings {
        // The request has already succeeded, so a failure to print a warning is ignored.
        let _ = writeln!(io::stderr(), "warning: {}", one_line(warning));
    }
    print(&format_outcome(&outcome, request.dry_run))
}

fn format_outcome(outcome: &ChangeOutcome, dry_run: bool) -> String {
    if outcome.changed.is_empty() {
        return "nothing to change: the policy is already up to date\n".to_owned();
    }
    let mut text: String = outcome.changed.iter().map(lines).collect();
    if dry_run {
        text.push_str("dry run: nothing was changed\n");
    }
    text
}

fn lines(difference: &Difference) -> String {
    let is = match difference.is {
        ChangeKind::New => "new",
        ChangeKind::Changed => "changed",
        ChangeKind::Deleted => "deleted",
    };
    let details = difference.details.iter().map(|detail| format!("  {}\n", one_line(detail)));
    format!("{}: {is}\n{}", one_line(&difference.subject()), details.collect::<String>())
}
