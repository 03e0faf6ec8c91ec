//! `zwerm ctl audit`: prints the audit log of changes to the access policy, and the nodes' logs of other
//! administrative requests. Start at [`run`].

use clap::Args;
use serde_json::json;
use zwerm_api_types::{Action, Audit, AuditRow, Page};
use zwerm_terminal::{one_line, print, print_json};

use super::listing::{self, report_missing};
use super::target::{INSPECT_TIMEOUT, Target};
use super::values::{cell, label, or_dash, time};
use crate::status::table::Table;

const EXAMPLES: &str = "\
Examples:
  zwerm ctl audit                                show the last 1,000 changes, newest last
  zwerm ctl audit --all                          also show logins, kicks, drains and all other changes
  zwerm ctl audit --json | jq -r '.[] | select(.by == \"local\") | .what[]'

The audit log is replicated, so it is the same on every node. The requests that --all adds are kept in the memory of the
node that served them, up to 1,000 each. Neither contains passwords, password hashes, tokens or payloads.";

/// Arguments of `zwerm ctl audit`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    /// Also show logins and all requests that change state, from all nodes
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(Arguments { all, target }: Arguments) -> anyhow::Result<()> {
    let (node, _) = target.any().await?;
    let Audit { changes } = node.read("/api/v1/access/audit", INSPECT_TIMEOUT).await?;
    if !all {
        return if target.json { print_json(&changes) } else { print(&table(&changes)) };
    }
    let actions: Page<Action> = node.inspect("/api/v1/audit").await?;
    report_missing(&actions.missing);
    if target.json {
        return print_json(&json!({ "changes": changes, "actions": actions.items }));
    }
    print(&both_logs(&changes, &actions.items))
}

fn both_logs(changes: &[AuditRow], actions: &[Action]) -> String {
    let row = |action: &Action| {
        vec![
            time(action.at_ms),
            cell(&action.node),
            cell(&action.by),
            or_dash(action.role.as_ref().map(label)),
            cell(&action.address),
            cell(&format!("{} {}", action.method, action.route)),
            action.status.to_string(),
            or_dash(action.object.as_ref()),
        ]
    };
    let headings = &["<TIME", "<NODE", "<ACTOR", "<ROLE", "<FROM", "<REQUEST", ">STATUS", "<OBJECT"];
    let changes = if changes.is_empty() { "none\n".to_owned() } else { table(changes) };
    let actions = if actions.is_empty() {
        "none\n".to_owned()
    } else {
        listing::table(headings, actions.iter().map(row))
    };
    format!("Changes to the access policy:\n{changes}\nLogins and requests that change state:\n{actions}")
}

fn table(changes: &[AuditRow]) -> String {
    let mut table = Table::new(&["<TIME", ">VERSION", "<ACTOR", "<CHANGES"]);
    for AuditRow { at_ms, version, by, what } in changes {
        table.row(vec![time(*at_ms), version.to_string(), one_line(by), one_line(&what.join(", "))]);
    }
    table.draw()
}

#[cfg(test)]
mod tests {
    use super::super::values::tests::{HOSTILE, NOW, response};
    use super::*;

    #[test]
    fn requests_follow_the_policy_changes() {
        let actions: Vec<Action> = response(json!([
            {"at_ms": NOW, "node": "node-1", "by": "ci", "role": "operate", "address": "10.0.0.7", "method": "DELETE",
             "route": "/api/v1/clients/{id}", "object": HOSTILE, "status": 200},
            {"at_ms": NOW, "node": "node-2", "by": "unknown", "address": "10.0.0.8", "method": "POST",
             "route": "/api/v1/login", "status": 401},
        ]));
        insta::assert_snapshot!(both_logs(&[], &actions));
    }

    #[test]
    fn table_has_one_row_per_change() {
        let what = vec!["user b\u{202e}en: new".to_owned(), "role plant: changed".to_owned()];
        let by = "token from 10.0.0.7".to_owned();
        let page = table(&[AuditRow { at_ms: 1_700_000_000_000, version: 12, by, what }]);
        let wanted = "\
TIME                  VERSION  ACTOR                CHANGES
2023-11-14T22:13:20Z       12  token from 10.0.0.7  user b\\u{202e}en: new, role plant: changed
";
        assert_eq!(page, wanted, "\n{page}");
    }
}
