//! `zwerm ctl connector apply`: makes the connectors of a cluster match a file.
//!
//! The whole file is validated first. The connectors are then changed one at a time, and deletions come last, so a
//! failure never costs a queue. Start at [`run`].

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use clap::Args;
use serde::Serialize;
use serde_json::json;
use zwerm_api_types::{ConnectorDefinition, ConnectorOutcome, ConnectorRow};
use zwerm_connector_runtime::MAX_CONNECTORS;
use zwerm_terminal::{count, note, one_line, print, print_json};

use super::super::target::Target;
use super::file::{Entry, Source};
use super::losses;
use super::requests::Connectors;
use super::text::settings;

/// Arguments of `zwerm ctl connector apply`.
#[derive(Debug, Args)]
pub(in crate::ctl) struct Arguments {
    /// TOML file with a table for each connector, or - for standard input
    file: PathBuf,
    /// Show what would change without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Delete the connectors that are not in the file, with their queues
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    target: Target,
}

/// What happens to one connector.
#[derive(Debug, Serialize)]
struct Step<'a> {
    name: &'a str,
    outcome: ConnectorOutcome,
    /// The settings that are removed (`-`) and added (`+`).
    differences: Vec<String>,
    warnings: Vec<String>,
    /// The new definition, or `None` to delete the connector.
    #[serde(skip)]
    definition: Option<&'a ConnectorDefinition>,
}

pub(super) async fn run(Arguments { file, dry_run, prune, target }: Arguments) -> anyhow::Result<()> {
    let source = Source::read(&file)?;
    let entries = source.validate_or_report(target.json)?;
    // An empty file is more often the result of a failed command than a wish to delete everything.
    ensure!(
        entries.is_some() || !prune,
        "{} defines no connectors, so --prune would delete all of them; to do that, write `connector = []` in it",
        source.name
    );
    let entries = entries.unwrap_or_default();
    let connectors = Connectors::at(&target).await?;
    let existing = connectors.list().await?.items;
    let mut steps = plan(&entries, &existing, prune);
    let total =
        existing.len() + steps.iter().filter(|step| step.outcome == ConnectorOutcome::Created).count();
    ensure!(
        total <= MAX_CONNECTORS,
        "the cluster would have {total} connectors, but the limit is {MAX_CONNECTORS}; delete some first"
    );
    // These warnings come first, because they may be about messages that a later step destroys.
    for step in &steps {
        step.print_warnings(0);
    }
    for step in &mut steps {
        let printed = step.warnings.len();
        if !dry_run {
            let name = step.name;
            step.execute(&connectors).await.with_context(|| {
                format!("stopped at the connector {name}; earlier changes remain, and it is safe to apply the file again")
            })?;
        }
        if !target.json {
            print(&step.describe())?;
            step.print_warnings(printed);
        }
    }
    if target.json {
        print_json(&json!({ "dry_run": dry_run, "connectors": steps }))
    } else if steps.iter().all(|step| step.outcome == ConnectorOutcome::Unchanged) {
        let defined = count(entries.len() as u64, "connector");
        print(&format!(
            "nothing to change: the cluster already matches the {defined} in {}\n",
            one_line(&source.name)
        ))
    } else {
        print(if dry_run { "dry run: nothing was changed\n" } else { "" })
    }
}

fn plan<'a>(entries: &'a [Entry], existing: &'a [ConnectorRow], prune: bool) -> Vec<Step<'a>> {
    let put = |Entry { name, definition }: &'a Entry| {
        let old = existing.iter().find(|row| row.name == *name);
        let outcome = match old {
            None => ConnectorOutcome::Created,
            Some(old) if old.definition == *definition => ConnectorOutcome::Unchanged,
            Some(_) => ConnectorOutcome::Updated,
        };
        let differences = differences(old.map(|old| &old.definition), definition);
        // The files that the nodes reported may not be those of a new definition.
        let missing = old
            .filter(|_| outcome == ConnectorOutcome::Unchanged)
            .into_iter()
            .flat_map(|old| &old.missing_files);
        let mut warnings: Vec<_> =
            missing.map(|file| format!("node {}: {}", file.node.name, file.problem)).collect();
        if old.is_some_and(|old| old.paused_reason.is_some()) {
            warnings.push(format!("it is paused; `zwerm ctl connector resume {name}` starts it"));
        }
        warnings.extend(old.into_iter().flat_map(|old| losses::of_changing(old, definition)));
        Step { name, outcome, differences, warnings, definition: Some(definition) }
    };
    let delete = |row: &'a ConnectorRow| {
        let warnings = losses::of_deleting(row).into_iter().collect();
        Step {
            name: &row.name,
            outcome: ConnectorOutcome::Deleted,
            differences: Vec::new(),
            warnings,
            definition: None,
        }
    };
    let pruned = existing.iter().filter(|row| prune && entries.iter().all(|entry| entry.name != row.name));
    entries.iter().map(put).chain(pruned.map(delete)).collect()
}

/// Lists the changed settings by key, with the old value before the new one.
fn differences(old: Option<&ConnectorDefinition>, new: &ConnectorDefinition) -> Vec<String> {
    let old = old.map(settings).unwrap_or_default();
    let new = settings(new);
    let removed = old.iter().filter(|line| !new.contains(line)).map(|line| ('-', line));
    let added = new.iter().filter(|line| !old.contains(line)).map(|line| ('+', line));
    let mut lines: Vec<_> = removed.chain(added).collect();
    lines.sort_by_key(|(_, line)| line.split(' ').next());
    lines.into_iter().map(|(sign, line)| format!("{sign} {line}")).collect()
}

impl Step<'_> {
    /// An unchanged definition is sent too, because the list may have come from a node that lags behind.
    async fn execute(&mut self, connectors: &Connectors) -> anyhow::Result<()> {
        let change = match self.definition {
            Some(definition) => connectors.put(self.name, definition).await?,
            None => connectors.delete(self.name).await?,
        };
        self.outcome = change.outcome;
        for warning in change.warnings {
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
        Ok(())
    }

    fn print_warnings(&self, printed: usize) {
        for warning in self.warnings.iter().skip(printed) {
            note(&format!("warning: connector {}: {warning}", self.name));
        }
    }

    fn describe(&self) -> String {
        let outcome = match self.outcome {
            ConnectorOutcome::Unchanged => return String::new(),
            ConnectorOutcome::Created => "new",
            ConnectorOutcome::Updated => "changed",
            ConnectorOutcome::Deleted => "deleted",
        };
        let details: String = self.differences.iter().map(|line| format!("  {}\n", one_line(line))).collect();
        format!("connector {}: {outcome}\n{details}", one_line(self.name))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::super::values::tests::response;
    use super::*;

    #[test]
    fn the_plan_shows_changed_settings_and_deletes_last() {
        let row = |name: &str, definition: Value| -> ConnectorRow {
            response(json!({
                "name": name, "type": "webhook", "state": "running", "definition": definition, "changed_ms": 0,
                "lag_messages": 2, "dead_letters": 0, "not_queued": 0, "workers": [], "missing_files": [], "missing": [],
            }))
        };
        let entry =
            |name: &str, definition| Entry { name: name.to_owned(), definition: response(definition) };
        let existing = [
            row("old", json!({})),
            row("same", json!({"batch": 1})),
            row("edited", json!({"batch": 1, "url": "a", "workers": 2})),
        ];
        let entries = [
            entry("same", json!({"batch": 1})),
            entry("edited", json!({"batch": 5, "from": ["a/#"], "url": "a"})),
            entry("added", json!({"where": [{"pointer": "/a", "equals": 1.5}]})),
        ];
        let text = |prune| plan(&entries, &existing, prune).iter().map(Step::describe).collect::<String>();
        let kept = "connector edited: changed\n  - batch = 1\n  + batch = 5\n  + from = [\"a/#\"]\n  - workers = 2\n\
                    connector added: new\n  + where = [{ equals = 1.5, pointer = \"/a\" }]\n";
        assert_eq!(text(false), kept);
        assert_eq!(text(true), format!("{kept}connector old: deleted\n"));
        assert_eq!(plan(&[], &existing, true)[0].warnings, ["deleting it discards 2 queued messages"]);
    }
}
