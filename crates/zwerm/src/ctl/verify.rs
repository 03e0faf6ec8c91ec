//! `zwerm ctl node verify`: starts a pass of the scrub on a node, and follows it to its result.
//!
//! A node that finds damage is usually rebuilt before its status shows it. Its HTTP port then goes away briefly, and comes back
//! under a new node ID. Start at [`run`].

use std::io::{self, Write as _};
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use serde_json::json;
use tokio::time::{Instant, sleep};
use zwerm_api_types::{NodeStatus, Scrub, Verifying};
use zwerm_terminal::{print, print_json, size};

use super::selected_node::SelectedNode;
use super::target::Target;
use crate::status::NotStarted;

pub(super) const EXAMPLES: &str = "\
Examples:
  zwerm ctl node verify                          the node at 127.0.0.1:8080
  zwerm ctl node verify node-2                   the node with this name
  zwerm ctl node verify node-2 --json | jq .intact

The node reads all its data at the rate of storage.scrub_rate, and keeps serving. The exit code is 0 if the data is intact, and 1
if it is damaged or could not be checked. A damaged node is rebuilt from the other replicas automatically.";

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// How long the node may be unreachable, as it is while it restarts to be rebuilt.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(super) struct Arguments {
    /// Name or ID of the node; the default is the node at the first address of --http
    name: Option<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, PartialEq, Eq)]
enum Finding {
    Intact(Scrub),
    Damaged { cause: String, is_rebuilt: bool },
}

pub(super) async fn run(Arguments { name, target }: Arguments) -> anyhow::Result<()> {
    let node = SelectedNode::find(&target, name.as_deref()).await?;
    let verifying: Verifying = node.operate("verify", &json!({})).await?;
    let name = &node.name;
    match follow(&node, verifying, !target.json).await? {
        Finding::Intact(Scrub { bytes, messages, .. }) if target.json => {
            print_json(&json!({ "name": name, "intact": true, "bytes": bytes, "messages": messages }))
        }
        Finding::Intact(Scrub { bytes, messages, .. }) => {
            print(&format!("{name}: the data is intact; checked {} with {messages} messages\n", size(bytes)))
        }
        Finding::Damaged { cause, is_rebuilt } => {
            if target.json {
                print_json(&json!({ "name": name, "intact": false, "cause": cause, "rebuilt": is_rebuilt }))?;
            }
            let next = if is_rebuilt {
                "the node has discarded its data and copies it from the other replicas; check its disk"
            } else {
                "`zwerm status` shows whether the node can be rebuilt"
            };
            bail!("{name}: storage is damaged: {cause}; {next}")
        }
    }
}

async fn follow(node: &SelectedNode, verifying: Verifying, shows_progress: bool) -> anyhow::Result<Finding> {
    let mut last_response = Instant::now();
    let mut reported = Instant::now();
    let mut uptime_s = 0;
    loop {
        sleep(POLL_INTERVAL).await;
        let status = match node.status().await {
            Ok(status) => status.known,
            Err(error) => {
                if let Some(NotStarted { damage: Some(cause), .. }) = error.downcast_ref() {
                    return Ok(Finding::Damaged { cause: cause.to_owned(), is_rebuilt: false });
                }
                if last_response.elapsed() > UNREACHABLE_TIMEOUT {
                    bail!(
                        "{} stopped responding during the check ({error:#}); see its log for any damage that it found",
                        node.name
                    );
                }
                continue;
            }
        };
        last_response = Instant::now();
        if let Some(finding) = finding(&status, verifying) {
            return Ok(finding);
        }
        if std::mem::replace(&mut uptime_s, status.node.uptime_s) > uptime_s
            || status.storage.scrub.started + 1 < verifying.pass
        {
            bail!("{} restarted during the check; run the command again", node.name);
        }
        if shows_progress && reported.elapsed() >= PROGRESS_INTERVAL {
            reported = Instant::now();
            let Scrub { bytes, messages, messages_total, .. } = status.storage.scrub;
            // The result does not depend on whether the progress can be shown.
            writeln!(
                io::stderr(),
                "{}: checked {messages} of {messages_total} messages ({})",
                node.name,
                size(bytes)
            )
            .ok();
        }
    }
}

/// The result of the pass, or `None` while it is running.
fn finding(status: &NodeStatus, verifying: Verifying) -> Option<Finding> {
    let storage = &status.storage;
    if status.node.id != verifying.node {
        let cause = storage.rebuilt.as_ref().map_or("the node's log has the cause", |rebuilt| &rebuilt.cause);
        return Some(Finding::Damaged { cause: cause.to_owned(), is_rebuilt: true });
    }
    if let Some(damage) = &storage.damage {
        return Some(Finding::Damaged { cause: damage.cause.clone(), is_rebuilt: false });
    }
    (storage.scrub.completed >= verifying.pass).then_some(Finding::Intact(storage.scrub))
}

#[cfg(test)]
mod tests {
    use zwerm_api_types::{NodeId, Rebuilt, StorageDamage};

    use super::*;
    use crate::status::report::tests::status;

    #[test]
    fn damage_and_a_new_node_id_count_even_after_a_completed_pass() {
        let mut status = status(1).known;
        let verifying = Verifying { node: NodeId(1), pass: 2 };
        status.storage.rebuilt = Some(Rebuilt { cause: "truncated".into(), damaged_copy: None });
        assert_eq!(finding(&status, verifying), None, "an earlier rebuild must be ignored");
        status.storage.scrub.completed = 2;
        assert_eq!(finding(&status, verifying), Some(Finding::Intact(status.storage.scrub)));
        status.storage.damage = Some(StorageDamage { cause: "flipped".into(), rebuild_blocked: None });
        assert_eq!(
            finding(&status, verifying),
            Some(Finding::Damaged { cause: "flipped".into(), is_rebuilt: false })
        );
        status.node.id = NodeId(9);
        assert_eq!(
            finding(&status, verifying),
            Some(Finding::Damaged { cause: "truncated".into(), is_rebuilt: true })
        );
    }
}
