//! The boundaries of the start positions that lie at or after the end of a stream.

use anyhow::{Context as _, Result, ensure};
use zwerm_harness::{DEADLINE, until_ok};
use zwerm_state_machine::{StreamStart, format_time};

use super::client::{Client, anonymous};
use super::{add_stream, start};

#[tokio::test]
async fn a_reader_of_new_messages_gets_no_old_one_and_an_id_to_resume_from() -> Result<()> {
    let cluster = start(&[]).await?;
    let node = cluster.mqtt(1);
    add_stream(&cluster, "s t --reader everyone").await?;
    let mut publisher = Client::connect(node, anonymous("publisher")).await?;
    // The stream is empty in the first round. In the others, its last message may have this very millisecond.
    for round in 0..20 {
        let mut reader = Client::connect(node, anonymous("")).await?;
        let reply = reader.try_subscribe("$SYS/stream/s/-0s/t").await?;
        let [id] = &reply.ids[..] else { anyhow::bail!("expected one ID in {reply:?}") };
        let payload = round.to_string();
        publisher.publish("t", &payload).await?;
        reader.expect(&[&payload]).await?;
        let mut resumed = Client::reading(node, anonymous(""), &format!("$SYS/stream/s/{id}/t")).await?;
        resumed.expect(&[&payload]).await?;
    }
    cluster.finish().await
}

#[tokio::test]
async fn a_start_that_is_slightly_ahead_omits_what_is_stored_before_it() -> Result<()> {
    let cluster = start(&[]).await?;
    let node = cluster.mqtt(1);
    add_stream(&cluster, "s t --reader everyone").await?;
    let mut publisher = Client::connect(node, anonymous("publisher")).await?;
    let mut witness = Client::reading(node, anonymous("witness"), "$SYS/stream/s/earliest/t").await?;
    let mut store = async || {
        publisher.publish("t", "x").await?;
        let delivery = witness.receive().await?;
        match StreamStart::parse(delivery.property("zwerm-time").context("no time")?, 0)? {
            StreamStart::Time(at_ms) => Ok((delivery.id()?.to_owned(), at_ms)),
            other => anyhow::bail!("expected a time, got {other:?}"),
        }
    };
    let start_ms = store().await?.1 + 1_000;
    let filter = format!("$SYS/stream/s/{}/t", format_time(start_ms));
    let mut reader = Client::reading(node, anonymous("reader"), &filter).await?;
    let is_due = async || {
        let (id, at_ms) = store().await?;
        ensure!(at_ms >= start_ms, "the start is still ahead");
        Ok(id)
    };
    let (first, _) = until_ok("a message after the start", DEADLINE, is_due).await?;
    assert_eq!(reader.receive().await?.id()?, first);
    cluster.finish().await
}
