//! Listing the messages of a stream through the API and the CLI.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::json;
use zwerm_api_types::{MissingReason, Page, StreamMessage};
use zwerm_harness::ctl::ctl_json;
use zwerm_harness::{DEADLINE, QoS, until_ok};
use zwerm_state_machine::{MessageId, format_time};

use super::{
    FOREIGN_ID, define, expect_listed, expect_refusal, go_offline, messages, numbers, page, publish, queued,
    run, start,
};
use crate::connectors::harness::{ConnectorCluster, numbered_payload};

/// The range, the topic, the pages and the samples of a listing, and the gaps that it reports.
#[tokio::test]
async fn a_listing_selects_by_time_id_and_topic_and_reports_gaps() -> Result<()> {
    let nodes = start(&[], "max_messages = 40").await?;
    let mut shop = nodes.client("shop").await?;
    for number in 1..=30 {
        let topic = format!("orders/{}", ["even", "odd"][number as usize % 2]);
        shop.publish(&topic, &numbered_payload(number), QoS::One, false).await?;
    }
    shop.publish("other/topic", b"not kept", QoS::One, false).await?;
    let all = expect_listed(&nodes, "orders", "", 1..=30).await?;
    ensure!(BTreeSet::from_iter(all.iter().map(|message| &message.id)).len() == 30, "an ID was reused");
    check_ranges(&nodes, &all).await?;
    check_samples(&nodes, &all).await?;
    check_cli(&nodes, &all).await?;
    check_pages_and_gaps(&nodes, &all).await?;
    check_contents(&nodes).await?;
    nodes.finish().await
}

async fn check_ranges(nodes: &ConnectorCluster, all: &[StreamMessage]) -> Result<()> {
    let id = |number: usize| &all[number - 1].id;
    expect_listed(nodes, "orders", "from=-1h&limit=7", 1..=30).await?;
    expect_listed(nodes, "orders", "until=-1h", []).await?;
    expect_listed(nodes, "orders", &format!("from={}", id(10)), 11..=30).await?;
    expect_listed(nodes, "orders", &format!("from={}", id(30)), []).await?;
    expect_listed(nodes, "orders", &format!("from={}&until={}&limit=3", id(10), id(20)), 11..=20).await?;
    expect_listed(nodes, "orders", "topic=%2B/odd&limit=4", (1..=30).step_by(2)).await?;
    expect_listed(nodes, "orders", "topic=other/%23", []).await?;
    expect_listed(nodes, "orders", "from=-0s", []).await?;
    expect_listed(nodes, "orders", "newest_first=true&limit=7", (1..=30).rev()).await?;
    let middle = format!("from={}&until={}&topic=%2B/odd&newest_first=true&limit=2", id(10), id(20));
    expect_listed(nodes, "orders", &middle, [19, 17, 15, 13, 11]).await?;
    expect_listed(nodes, "orders", "search=ORDERS/", [1, 2]).await?;
    expect_listed(nodes, "orders", "search=od&newest_first=true", [29]).await?;
    // Several messages can have the same time.
    for at_ms in all.iter().flat_map(|message| [message.received_ms, message.received_ms + 1]) {
        let before = all.iter().filter(|message| message.received_ms < at_ms).count() as u64;
        expect_listed(nodes, "orders", &format!("from={}", format_time(at_ms)), before + 1..=30).await?;
        expect_listed(nodes, "orders", &format!("until={}", format_time(at_ms)), 1..=before).await?;
    }
    Ok(())
}

/// A sample is the first matching message of its interval, also if a page ends within that interval.
async fn check_samples(nodes: &ConnectorCluster, all: &[StreamMessage]) -> Result<()> {
    let period_ms = all[29].received_ms - all[0].received_ms;
    for sample_ms in [1, period_ms / 4 + 1, 86_400_000] {
        let mut expected: Vec<_> =
            all.iter().filter(|message| message.topic == "orders/even").cloned().collect();
        expected.dedup_by_key(|message| message.received_ms / sample_ms);
        for limit in [1, 100] {
            let query = format!("topic=orders/even&sample_ms={sample_ms}&limit={limit}");
            expect_listed(nodes, "orders", &query, numbers(&expected)?).await?;
        }
    }
    Ok(())
}

async fn check_cli(nodes: &ConnectorCluster, all: &[StreamMessage]) -> Result<()> {
    let listed = ctl_json(&nodes.cluster, 1, &["connector", "messages", "orders", "--from", "-1h"]).await?;
    assert_eq!(listed, json!(all));
    let line = format!("connector messages orders --from {} --until {} --topic +/odd", all[3].id, all[5].id);
    let time = format_time(all[4].received_ms);
    let table = run(nodes, &line, 0, &[&time, &all[4].id, "orders/odd", r#"{"n":5}"#]).await?;
    ensure!(table.lines().count() == 2, "expected the headings and one row:\n{table}");
    run(nodes, "connector messages orders --limit 2", 0, &["stopped at --limit 2"]).await?;
    run(nodes, "connector messages orders --topic none", 0, &["has no such messages"]).await.map(drop)
}

async fn check_pages_and_gaps(nodes: &ConnectorCluster, all: &[StreamMessage]) -> Result<()> {
    let first = page(nodes, "orders", "from=-1h&limit=5").await?;
    ensure!(first.items == all[..5] && first.missing.is_empty(), "{first:?}");
    let cursor = first.next.context("no second page")?;
    publish(nodes, "orders/new", 31..=52).await?;
    let gap = |page: &Page<StreamMessage>| match &page.missing[..] {
        [] => String::new(),
        [gap] if gap.reason == MissingReason::Retention => gap.message.clone(),
        other => format!("unexpected: {other:?}"),
    };
    // The stream now has the messages from 13 to 52. A listing ends where the stream ended at its first page.
    for (query, expected, words) in [
        (format!("after={cursor}"), 13..31, "7 messages were removed"),
        (format!("from={}", all[10].id), 13..53, "1 message was removed"),
        (format!("from={}&until={}", all[0].id, all[3].id), 0..0, "3 messages were removed"),
        ("from=-1h".to_owned(), 13..53, "The stream does not reach back"),
        (format!("from={}", all[11].id), 13..53, ""),
        ("from=earliest".to_owned(), 13..53, ""),
    ] {
        let found = page(nodes, "orders", &query).await?;
        assert_eq!(numbers(&found.items)?, Vec::from_iter(expected), "{query}");
        let gap = gap(&found);
        ensure!(gap.starts_with(words) && gap.is_empty() == words.is_empty(), "{query}: {gap:?}");
    }
    let line = format!("connector messages orders --from {}", all[0].id);
    run(nodes, &line, 0, &["results are incomplete: 11 messages were removed"]).await.map(drop)
}

async fn check_contents(nodes: &ConnectorCluster) -> Result<()> {
    define(nodes, "files", "").await?;
    let mut camera = nodes.client("camera").await?;
    let large = "x".repeat(100_000);
    camera.publish("files/large", large.as_bytes(), QoS::Two, true).await?;
    camera.publish("files/binary", &[0xff, 0], QoS::Zero, false).await?;
    let both = async || {
        let found = messages(nodes, "files", "payload_bytes=3").await?;
        <[_; 2]>::try_from(found).ok().context("expected two messages")
    };
    let ([text, binary], _) = until_ok("the QoS 0 message", DEADLINE, both).await?;
    assert_eq!((text.qos, text.retain, text.size, text.publisher.as_str()), (2, true, 100_000, "camera"));
    assert_eq!((text.payload.text.as_deref(), text.payload.truncated), (Some("xxx"), true));
    assert_eq!((binary.qos, binary.payload.base64.as_deref()), (0, Some("/wA=")));
    let whole = ctl_json(&nodes.cluster, 1, &["connector", "messages", "files"]).await?;
    ensure!(whole[0]["payload"]["text"] == *large, "--json has only a part of the payload");
    Ok(())
}

/// A bad start or an unknown stream gets an error that names the cause.
///
/// rabbitmq/rabbitmq-stream-dotnet-client#254: seconds were read as milliseconds, which replayed everything.
#[tokio::test]
async fn a_bad_start_is_an_error_that_names_the_cause() -> Result<()> {
    let nodes = start(&[], "").await?;
    define(&nodes, "other", "").await?;
    nodes
        .apply("[[connector]]\nname = 'copy'\ntype = 'republish'\nfrom = ['orders/#']\ntopic = 'copy'")
        .await?;
    publish(&nodes, "orders/1", 1..=1).await?;
    publish(&nodes, "other/1", 1..=1).await?;
    let last = MessageId::parse(&messages(&nodes, "orders", "").await?[0].id).context("invalid ID")?;
    let unassigned = MessageId(last.0 + 1).to_string();
    let foreign = messages(&nodes, "other", "").await?.remove(0).id;
    for (start, cause) in [
        ("1700000000", "a number without a unit"),
        ("1700000000000", "a number without a unit"),
        ("0", "a number without a unit"),
        ("-15", "a number without a unit"),
        ("15m", "an age such as -15m"),
        ("2026-05-01T12:00:00", "a time such as"),
        ("2999-01-01T00:00:00Z", "in the future"),
        (&unassigned, FOREIGN_ID),
        (&foreign, FOREIGN_ID),
    ] {
        let path = format!("/connectors/orders/messages?from={start}");
        expect_refusal(&nodes, ("GET", &path, ""), 400, cause).await?;
        let body = json!({ "from": start, "to_connector": "copy", "confirm": true }).to_string();
        expect_refusal(&nodes, ("POST", "/connectors/orders/replay", &body), 400, cause).await?;
        run(&nodes, &format!("connector messages orders --from {start}"), 1, &[cause]).await?;
    }
    let line = "connector replay orders --from 1700000000 --to-connector copy --yes";
    run(&nodes, line, 1, &["a number without a unit"]).await?;
    for (path, status, cause) in [
        ("orders/messages?until=1700000000", 400, "until: a number without a unit"),
        ("orders/messages?from=-1m&until=-1h", 400, "swap the two"),
        ("orders/messages?topic=a/%23/b", 400, "invalid topic filter"),
        ("orders/messages?after=x", 400, "invalid cursor"),
        ("orders/messages?since=-1h", 400, "since"),
        ("unknown/messages", 404, "no stream with this name"),
        ("copy/messages", 404, "no stream with this name"),
    ] {
        expect_refusal(&nodes, ("GET", &format!("/connectors/{path}"), ""), status, cause).await?;
    }
    run(&nodes, "connector messages unknown", 1, &["no stream with this name"]).await?;
    nodes.finish().await
}

/// The only shard has one replica, so one of the two nodes does everything through the other.
#[tokio::test]
async fn a_node_without_a_replica_lists_replays_and_purges() -> Result<()> {
    let nodes = ConnectorCluster::start_with(2, &["cluster.shards=1", "cluster.replicas=1"]).await?;
    define(&nodes, "orders", "").await?;
    let mut without_replica = Vec::new();
    for (node, number) in nodes.cluster.nodes().iter().zip(1..) {
        let status = node.status().await?;
        let groups = status["groups"].as_array().context("no groups")?;
        without_replica.extend(groups.iter().all(|group| group["group"] == "control").then_some(number));
    }
    let [remote] = without_replica[..] else { bail!("{without_replica:?} have no replica") };
    let ctl = async |line: &str| {
        let arguments: Vec<_> = ["connector"].into_iter().chain(line.split(' ')).collect();
        ctl_json(&nodes.cluster, remote, &arguments).await
    };
    let list = async |options: &str| {
        let listed = ctl(&format!("messages orders {options}")).await?;
        anyhow::Ok(serde_json::from_value::<Vec<StreamMessage>>(listed)?)
    };
    assert_eq!(list("--from -1h").await?, []);
    publish(&nodes, "orders/1", 1..=1_200).await?;
    let all = list("--from -1h").await?;
    assert_eq!(numbers(&all)?, Vec::from_iter(1..=1_200));
    assert_eq!(list(&format!("--from {} --until {}", all[499].id, all[509].id)).await?, all[500..510]);
    let at_ms = all[900].received_ms;
    let later = all.partition_point(|message| message.received_ms < at_ms);
    assert_eq!(list(&format!("--from {}", format_time(at_ms))).await?, all[later..]);

    go_offline(&nodes, "loader", "orders/#").await?;
    let replayed = ctl(&format!("replay orders --from {} --to-client loader --yes", all[899].id)).await?;
    assert_eq!((&replayed["messages"], queued(&nodes, "loader").await?), (&json!(300), 300));
    assert_eq!(ctl("purge orders --yes").await?["count"], 1_200);
    assert_eq!(list("--from earliest").await?, []);
    nodes.finish().await
}
