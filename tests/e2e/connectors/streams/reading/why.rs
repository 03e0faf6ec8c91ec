//! `zwerm ctl why` explains what a reader does not get.

use anyhow::{Result, ensure};
use zwerm_harness::ctl::ctl;
use zwerm_harness::{Cluster, DEADLINE, until_ok};
use zwerm_wire::Connect;

use super::client::{Client, FAILED, anonymous, publish_numbers, version_3};
use super::{add_stream, start};

/// The row "`why`".
#[tokio::test]
async fn why_names_each_reason_for_which_a_reader_lacks_a_message() -> Result<()> {
    let cluster = start(&[]).await?;
    let node = cluster.mqtt(1);
    add_stream(&cluster, "orders shop/+/order --reader everyone").await?;
    add_stream(&cluster, "short log --max-messages 3 --reader everyone").await?;
    add_stream(&cluster, "closed shop/#").await?;
    publish_numbers(node, "shop/1/order", 1).await?;
    publish_numbers(node, "log", 10).await?;

    let mut all = Client::reading(node, anonymous("all"), "$SYS/stream/orders/earliest/#").await?;
    let first = all.receive().await?;
    expect_cause(&cluster, "all", "shop/1/order", "", "Nothing prevents").await?;
    expect_cause(&cluster, "all", "shop/1/visit", "no_matching_filter", "Its `from` has only `shop/+/order`")
        .await?;

    let _late =
        Client::reading(node, anonymous("late"), &format!("$SYS/stream/orders/{}/#", first.id()?)).await?;
    expect_cause(&cluster, "late", "shop/1/order", "before_stream_start", "does not get earlier messages")
        .await?;

    let mut recent = Client::reading(node, anonymous("recent"), "$SYS/stream/short/earliest/#").await?;
    recent.expect(&["7", "8", "9"]).await?;
    expect_cause(&cluster, "recent", "log", "stream_retention", "because of its `max_messages`").await?;

    // An MQTT 3.1.1 client is told no cause, and often leaves at once.
    for (connect, stream, words) in [
        (version_3("roleless"), "closed", "among the readers"),
        (Connect { clean_start: false, ..version_3("persistent") }, "orders", "a persistent session cannot"),
    ] {
        let id = connect.client_id.clone();
        let mut client = Client::connect(node, connect).await?;
        assert_eq!(
            client.try_subscribe(&format!("$SYS/stream/{stream}/earliest/shop/#")).await?.codes,
            [FAILED]
        );
        expect_cause(&cluster, &id, "shop/1/order", "subscription_rejected", words).await?;
        client.disconnect().await?;
        expect_cause(&cluster, &id, "shop/1/order", "subscription_rejected", words).await?;
    }

    // The topic is compared with the filter after the start, and not with the prefix.
    let _other =
        Client::reading(node, anonymous("other"), "$SYS/stream/orders/earliest/shop/2/order").await?;
    let answer =
        expect_cause(&cluster, "other", "shop/1/order", "no_matching_filter", "shop/2/order").await?;
    ensure!(!answer.contains("has `$SYS`"), "{answer}");
    cluster.finish().await
}

/// Waits until the answer has a cause and these words, and returns it. An empty cause stands for none.
pub(super) async fn expect_cause(
    cluster: &Cluster,
    client: &str,
    topic: &str,
    cause: &str,
    words: &str,
) -> Result<String> {
    let check = async || {
        let output = ctl(cluster, 1, &["why", client, topic, "--json"]).await?;
        let explanation: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        let answer = explanation["answer"].as_str().unwrap_or_default();
        ensure!(
            explanation["cause"].as_str().unwrap_or_default() == cause && answer.contains(words),
            "{explanation:#}"
        );
        Ok(answer.to_owned())
    };
    until_ok(&format!("the cause {cause:?} for {client}"), DEADLINE, check).await.map(|(answer, _)| answer)
}
