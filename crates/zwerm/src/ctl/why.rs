//! `zwerm ctl why`: explains why a client does or does not receive a topic. Start at [`run`].

use clap::Args;
use zwerm_api_types::{Check, Explanation, WhyQuery};
use zwerm_terminal::{one_line, print, print_json};

use super::listing::report_missing;
use super::target::{NodeClient, Target, client_path, with_query};
use super::values::label;

const EXAMPLES: &str = "\
Examples:
  zwerm ctl why pump-7 plant/4/setpoint          explain why pump-7 does or does not receive this topic
  zwerm ctl why pump-7 plant/4/setpoint --publisher hmi-1
  zwerm ctl why pump-7 plant/4/setpoint --json | jq -r .cause

The answer comes first, followed by the checks that led to it. It is based on the current state and on recent events, so
nothing has to be enabled in advance. The exit code is 0 whenever there is an answer, whatever it says.

For a client with a mount point, give its full ID, such as '$mount/tenants/acme//pump-7', and the full topic. If no other
client has the same ID, you can instead give the ID and the topic that the client itself uses.";

/// Arguments of `zwerm ctl why`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    /// Client ID of the subscriber
    #[arg(value_name = "CLIENT")]
    client_id: String,
    /// Topic name of the message, without wildcards
    topic: String,
    /// Client ID of the publisher, which is then checked too
    #[arg(long, value_name = "ID")]
    publisher: Option<String>,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(Arguments { client_id, topic, publisher, target }: Arguments) -> anyhow::Result<()> {
    let (node, _) = target.any().await?;
    let explanation = fetch(&node, &client_id, &WhyQuery { topic, publisher }).await?;
    report_missing(&explanation.missing);
    if target.json { print_json(&explanation) } else { print(&describe(&explanation)) }
}

pub(super) async fn fetch(
    node: &NodeClient,
    client_id: &str,
    query: &WhyQuery,
) -> anyhow::Result<Explanation> {
    node.inspect(&with_query(&client_path(client_id, "/why")?, query)?).await
}

/// Formats the answer, and then each check with its remedy.
pub(super) fn describe(explanation: &Explanation) -> String {
    let mut text = format!("{}\n\nChecks:\n", one_line(&explanation.answer));
    for Check { result, message, remedy, .. } in &explanation.checks {
        text += &format!("  {:<7}  {}\n", label(result), one_line(message));
        if let Some(remedy) = remedy {
            text += &format!("  {:<7}  What to do: {}\n", "", one_line(remedy));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::values::tests::{HOSTILE, response};
    use super::*;

    #[test]
    fn the_answer_precedes_the_checks() {
        let answer = format!("No subscription matches {HOSTILE}.");
        insta::assert_snapshot!(describe(&response(json!({
            "client_id": "pump-7", "topic": HOSTILE, "result": "failed", "answer": answer, "missing": [],
            "checks": [
                {"name": "session", "result": "ok", "message": "The client is connected to node-2."},
                {"name": "subscription", "result": "failed", "message": answer, "remedy": format!("Subscribe to {HOSTILE}.")},
                {"name": "nodes", "result": "warning", "message": "node-3 is down."},
            ],
        }))));
    }
}
