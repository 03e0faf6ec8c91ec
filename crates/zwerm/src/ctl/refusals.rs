//! `zwerm ctl refusals`: lists recent ACL denials and the rules that caused them.
//!
//! Start at [`run`].

use clap::Args;
use zwerm_api_types::{NodeDenial, Page};
use zwerm_terminal::{print, print_json};

use super::listing::report_missing;
use super::target::Target;
use super::values::{cell, or_dash, time};
use crate::status::table::Table;

const EXAMPLES: &str = "\
Examples:
  zwerm ctl refusals                             show recent ACL denials from all nodes, newest last
  zwerm ctl refusals --client-id pump-7          show the denials for one client
  zwerm ctl refusals --json | jq -r '.[].topic' | sort | uniq -c

Each node keeps its last 1,000 denials until it exits. Most clients do not report that an operation was denied.";

/// Arguments of `zwerm ctl refusals`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    /// Show only denials for this client ID
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(Arguments { client_id, target }: Arguments) -> anyhow::Result<()> {
    let (node, _) = target.any().await?;
    let Page::<NodeDenial> { items: mut rows, missing, .. } = node.inspect("/api/v1/access/denials").await?;
    report_missing(&missing);
    rows.retain(|row| client_id.as_ref().is_none_or(|id| row.denial.client_id == *id));
    if target.json { print_json(&rows) } else { print(&table(&rows)) }
}

fn table(rows: &[NodeDenial]) -> String {
    let mut table = Table::new(&[
        "<LAST SEEN",
        ">COUNT",
        "<NODE",
        "<CLIENT",
        "<USER",
        "<FROM",
        "<ACTION",
        "<TOPIC",
        "<REASON",
    ]);
    for NodeDenial { node, denial } in rows {
        table.row(vec![
            time(denial.at_ms),
            denial.times.to_string(),
            node.clone(),
            cell(&denial.client_id),
            or_dash(denial.user.as_ref()),
            or_dash(denial.address.map(|address| address.to_string())),
            denial.what.clone(),
            cell(&denial.topic),
            cell(&denial.reason),
        ]);
    }
    table.draw()
}

#[cfg(test)]
mod tests {
    use zwerm_api_types::DenialRow;

    use super::*;

    #[test]
    fn control_characters_from_clients_are_escaped() {
        let denial = DenialRow {
            at_ms: 1_700_000_000_000,
            times: 3,
            what: "publish".to_owned(),
            client_id: "pump\u{1b}[2J".to_owned(),
            user: Some("a\nb".to_owned()),
            address: None,
            topic: "home/safe".to_owned(),
            reason: "role plant, rule 1: deny all home/safe/#".to_owned(),
        };
        let page = table(&[NodeDenial { node: "node-1".to_owned(), denial }]);
        let wanted = "\
LAST SEEN             COUNT  NODE    CLIENT         USER  FROM  ACTION   TOPIC      REASON
2023-11-14T22:13:20Z      3  node-1  pump\\u{1b}[2J  a\\nb  -     publish  home/safe  role plant, rule 1: deny all home/safe/#
";
        assert_eq!(page, wanted, "\n{page}");
    }
}
