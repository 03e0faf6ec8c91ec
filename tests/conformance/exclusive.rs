//! Exclusive subscriptions (`$exclusive/filter`), an extension that several brokers support.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::case;
use crate::case::{Case, Env};
use crate::client::Client;
use crate::header::expect_disconnect_after;
use crate::packet::{Publish, reason, subscribe, unsubscribe};

pub(crate) const CASES: &[Case] = &[
    case!(a_filter_has_one_client_at_a_time, V311[], V5[]),
    case!(offline_session_keeps_its_filter, V311[], V5[]),
    case!(a_malformed_filter_ends_the_connection, V311[], V5[]),
];

/// How long a filter may take to become free after its client is gone.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

impl Client {
    async fn try_acquire(&mut self, filter: &str) -> Result<u8> {
        Ok(self.subscribe_codes(&[], &[(filter, 1)]).await?[0])
    }

    async fn expect_filter_taken(&mut self, filter: &str, env: &Env) -> Result<()> {
        let code = self.try_acquire(filter).await?;
        let expected = if env.is_v5() { reason::QUOTA } else { 0x80 };
        ensure!(code == expected, "{filter}: code {code:#04x}");
        Ok(())
    }

    /// Retries until the filter is free, because a disconnect takes a moment to propagate.
    async fn acquire_eventually(&mut self, filter: &str) -> Result<()> {
        let since = Instant::now();
        while self.try_acquire(filter).await? != 1 {
            ensure!(since.elapsed() < RELEASE_TIMEOUT, "timed out waiting for {filter} to be released");
        }
        Ok(())
    }
}

async fn a_filter_has_one_client_at_a_time(env: Env) -> Result<()> {
    let topic = env.topic("t/1");
    let filter = format!("$exclusive/{}", env.topic("t/+"));
    let mut one = env.client("one").await?;
    let mut two = env.client("two").await?;
    let mut publisher = env.client("p").await?;
    ensure!(one.try_acquire(&filter).await? == 1);
    two.expect_filter_taken(&filter, &env).await?;
    let codes = two.subscribe_codes(&[], &[(&topic, 0), (&filter, 1), (&env.topic("u"), 1)]).await?;
    ensure!((codes[0], codes[2]) == (0, 1), "codes {codes:02x?}");
    two.unsubscribe(&[&topic]).await?;
    publisher.publish(Publish::new(&topic, "for one"), 1).await?;
    one.expect_payload("for one").await?;
    one.unsubscribe(&[&filter]).await?;
    ensure!(two.try_acquire(&filter).await? == 1);
    publisher.publish(Publish::new(&topic, "for two"), 1).await?;
    two.expect_payload("for two").await?;
    two.disconnect().await?;
    one.acquire_eventually(&filter).await?;
    publisher.publish(Publish::new(&topic, "for one again"), 1).await?;
    one.expect_payload("for one again").await.map(drop)
}

async fn offline_session_keeps_its_filter(env: Env) -> Result<()> {
    let topic = env.topic("t");
    let filter = format!("$exclusive/{}", env.topic("t"));
    let mut holder = env.connect(&env.durable("holder")).await?;
    ensure!(holder.try_acquire(&filter).await? == 1);
    holder.disconnect().await?;
    let mut other = env.client("other").await?;
    other.expect_filter_taken(&filter, &env).await?;
    other.publish(Publish::new(&topic, "away"), 1).await?;
    let mut holder = env.connect(&env.durable("holder")).await?;
    holder.expect_payload("away").await?;
    other.expect_filter_taken(&filter, &env).await?;
    holder.disconnect().await?;
    env.client("holder").await?.disconnect().await?;
    other.acquire_eventually(&filter).await
}

async fn a_malformed_filter_ends_the_connection(env: Env) -> Result<()> {
    for filter in [
        "$exclusive",
        "$exclusive/",
        "$exclusive/$share/g/t",
        "$exclusive/$exclusive/t",
        "$exclusive/a#",
        "$share/g/$exclusive/t",
    ] {
        for bytes in [subscribe(env.version, 1, &[], &[(filter, 0)]), unsubscribe(env.version, 1, &[filter])]
        {
            expect_disconnect_after(&env, filter, bytes, &[reason::TOPIC_FILTER]).await?;
        }
    }
    Ok(())
}
