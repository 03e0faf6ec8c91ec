//! A stream reveals nothing that a live subscription would not. Start at [`compare`].

mod logins;
mod roles;
mod service;

use anyhow::{Context, Result, ensure};
use tempfile::NamedTempFile;
use zwerm_harness::Cluster;
use zwerm_harness::ctl::{ctl_json, ctl_with};
use zwerm_wire::Connect;

use super::reading::client::{Client, DENIED, GRANTED, login};
use super::reading::{add_stream, run};
use crate::security::backends::PASSWORD;

/// The topics of most comparisons. No leading wildcard matches the last one.
const TOPICS: [&str; 5] = ["plant/secret", "plant/1", "plant/2", "office/1", "$private/1"];

/// A client with a filter, and the topics that it receives, or `None` if it may not subscribe.
type Case<'a> = (Connect, &'a str, Option<&'a [&'a str]>);

/// Returns the CONNECT of a user with the usual password.
fn user(name: &str) -> Connect {
    login(name, PASSWORD)
}

async fn add_user(cluster: &Cluster, name: &str, role: &str) -> Result<()> {
    let output =
        ctl_with(cluster, 1, &["user", "add", name, "--role", role], &format!("{PASSWORD}\n")).await?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

async fn apply_policy(cluster: &Cluster, policy: &str) -> Result<()> {
    let file = NamedTempFile::new()?;
    std::fs::write(&file, policy)?;
    ctl_json(cluster, 1, &["policy", "apply", &file.path().to_string_lossy()]).await.map(drop)
}

/// Makes the cluster grant a filter that is only partly allowed, so that each delivery must be checked.
async fn filter_wide_subscriptions(cluster: &Cluster) -> Result<()> {
    apply_policy(cluster, "version = 1\n[settings]\nwide_subscriptions = 'filter'").await
}

/// Checks that each client gets exactly the expected topics, first live and then from a new stream that has all of them.
async fn compare(
    cluster: &Cluster,
    publisher: Connect,
    reader_role: &str,
    topics: &[&str],
    cases: &[Case<'_>],
) -> Result<()> {
    let node = cluster.mqtt(1);
    add_stream(cluster, &format!("compared {} --reader {reader_role}", topics.join(" "))).await?;
    let subscribe = async |index: usize, prefix: &str| {
        let (connect, filter, expected) = &cases[index];
        let connect =
            Connect { client_id: format!("{}-{index}", connect.client_id).into(), ..connect.clone() };
        let mut client = Client::connect(node, connect).await?;
        let reply = client.try_subscribe(&format!("{prefix}{filter}")).await?;
        let code = if expected.is_some() { GRANTED } else { DENIED };
        ensure!(reply.codes == [code], "case {index}, {prefix}{filter}: {reply:x?}");
        // A denial must come from the ACL, or the case would show nothing.
        ensure!(!reply.reason.unwrap_or_default().contains("readers"), "case {index} lacks the role");
        Ok(client)
    };
    let check = async |index: usize, prefix: &str, mut client: Client| {
        let (_, filter, expected) = &cases[index];
        if let Some(expected) = expected {
            let received =
                first_round(&mut client).await.with_context(|| format!("case {index}, {prefix}{filter}"))?;
            let expected: Vec<_> = expected.iter().map(|topic| format!("{prefix}{topic}")).collect();
            ensure!(received == expected, "case {index}, {prefix}{filter}: received {received:?}");
        }
        client.disconnect().await
    };

    let mut live = Vec::new();
    for index in 0..cases.len() {
        live.push(subscribe(index, "").await?);
    }
    let mut publisher = Client::connect(node, publisher).await?;
    for round in ["first", "second"] {
        for topic in topics {
            publisher.publish(topic, round).await.with_context(|| format!("publishing to {topic}"))?;
        }
    }
    let prefix = "$SYS/stream/compared/earliest/";
    for (index, client) in live.into_iter().enumerate() {
        check(index, "", client).await?;
        check(index, prefix, subscribe(index, prefix).await?).await?;
    }
    run(cluster, "connector delete compared").await
}

/// Returns the topics of the messages before the second round.
async fn first_round(client: &mut Client) -> Result<Vec<String>> {
    let mut topics = Vec::new();
    loop {
        let delivery = client.receive().await?;
        if delivery.text != "first" {
            return Ok(topics);
        }
        topics.push(delivery.topic);
    }
}
