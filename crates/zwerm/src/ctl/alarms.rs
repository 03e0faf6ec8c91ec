//! `zwerm ctl alarms`: lists the active alarms of the cluster with their remedies. Start at [`run`].

use clap::Args;
use zwerm_api_types::{Alarm, Page, PastAlarm};
use zwerm_terminal::{one_line, print, print_json};

use super::listing::{report_missing, table};
use super::target::Target;
use super::values::{between, label, now_ms, or_dash, time};

const EXAMPLES: &str = "\
Examples:
  zwerm ctl alarms                               show what needs attention, most severe first
  zwerm ctl alarms --recent                      list the alarms that have ended, newest first
  zwerm ctl alarms --json | jq -e 'all(.severity != \"critical\")'

An alarm ends by itself when its cause is gone. The exit code is 0 even if alarms are active; see `zwerm status --check`.";

/// Arguments of `zwerm ctl alarms`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    /// List the alarms that have recently ended, instead of the active ones
    #[arg(long)]
    recent: bool,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(Arguments { recent, target }: Arguments) -> anyhow::Result<()> {
    let (node, _) = target.any().await?;
    if recent {
        let ended: Page<PastAlarm> = node.inspect("/api/v1/alarms/recent").await?;
        report_missing(&ended.missing);
        return if target.json { print_json(&ended.items) } else { print(&describe_ended(&ended.items)) };
    }
    let alarms: Page<Alarm> = node.inspect("/api/v1/alarms").await?;
    report_missing(&alarms.missing);
    if target.json { print_json(&alarms.items) } else { print(&describe(&alarms.items, now_ms())) }
}

fn describe_ended(alarms: &[PastAlarm]) -> String {
    if alarms.is_empty() {
        return "no alarms have ended since the nodes started\n".to_owned();
    }
    let row = |PastAlarm { alarm, ended_ms }: &PastAlarm| {
        vec![
            time(*ended_ms),
            between(alarm.since_ms, *ended_ms),
            label(&alarm.severity),
            one_line(&alarm.name),
            or_dash(alarm.node.as_ref()),
            one_line(&alarm.message),
        ]
    };
    table(&["<ENDED", ">LASTED", "<SEVERITY", "<ALARM", "<NODE", "<MESSAGE"], alarms.iter().map(row))
}

fn describe(alarms: &[Alarm], now_ms: u64) -> String {
    if alarms.is_empty() {
        return "no alarms are active\n".to_owned();
    }
    let paragraph = |Alarm { name, severity, node, since_ms, message, remedy, docs, .. }: &Alarm| {
        let node = node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        let severity = label(severity).to_uppercase();
        let since = time(*since_ms);
        let ago = between(*since_ms, now_ms);
        let lines = [
            format!("{severity}: {name}{node}, since {since} ({ago} ago)"),
            format!("  {message}"),
            format!("  What to do: {remedy}"),
            format!("  Manual: docs/{docs}"),
        ];
        lines.map(|line| one_line(&line) + "\n").concat()
    };
    alarms.iter().map(paragraph).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::values::tests::{HOSTILE, NOW, response};
    use super::*;

    #[test]
    fn each_alarm_has_its_remedy() {
        let alarms: Vec<Alarm> = response(json!([
            {"name": "node_down", "severity": "critical", "node": "node-3", "since_ms": NOW - 75_000,
             "message": "node-3 is down.", "remedy": "Start it again.", "docs": "operations/monitoring.md#node_down"},
            {"name": "session_queue_near_limit", "severity": "warning", "since_ms": NOW, "docs": "operations/monitoring.md",
             "message": format!("The queue of {HOSTILE} is nearly full."), "remedy": "Connect the client."},
        ]));
        insta::assert_snapshot!(describe(&alarms, NOW));
    }
}
