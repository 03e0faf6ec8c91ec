//! The scenario for every broker: numbered messages cross the bridge in both directions while things fail.
//!
//! The link is cut, the node that runs the connector is killed, and the other broker is restarted if it stores
//! messages on disk. Start at [`run`].

use std::net::SocketAddr;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use tokio::try_join;
use zwerm_api_types::ConnectorState;
use zwerm_harness::{Options, Signal, Version};

use super::remote::Remote;
use super::systems::{PASSWORD, Resumption, System};
use super::{guide, message_count};
use crate::connectors::harness::{ConnectorCluster, Publisher, Relay, Subscriber};

/// The publishers' window, which is large so that the test does not wait for thousands of disk syncs.
const WINDOW: u16 = 500;
const HISTORIAN: &str = "historian";

/// A stream of numbered messages in each direction, on the topics of the guide's examples.
pub(super) struct Streams {
    local_publisher: Publisher,
    remote_subscriber: Subscriber,
    remote_publisher: Publisher,
    local_subscriber: Subscriber,
    /// The number of the last message that the publishers may send.
    released: u64,
    /// The number of messages that are released at a time.
    step: u64,
    total: u64,
}

impl Streams {
    pub(super) async fn start(local: &[SocketAddr], remote: SocketAddr, total: u64) -> Result<Self> {
        Self::start_with(local, remote, Options::new(remote, HISTORIAN, Version::V311), total).await
    }

    /// `historian` has the options of the subscriber at the other broker.
    async fn start_with(
        local: &[SocketAddr],
        remote: SocketAddr,
        historian: Options,
        total: u64,
    ) -> Result<Self> {
        Ok(Self {
            local_publisher: Publisher::start_with_window(local, "sensor", "plant/press/count", WINDOW),
            remote_subscriber: Subscriber::start_with(&[remote], historian, "site-4/plant/#").await?,
            remote_publisher: Publisher::start_with_window(
                &[remote],
                "operator",
                "site-4/commands/press",
                WINDOW,
            ),
            local_subscriber: Subscriber::start(local, "press", "commands/press").await?,
            released: 0,
            step: total.div_ceil(40),
            total,
        })
    }

    /// Lets both publishers send some more messages, without waiting.
    fn release(&mut self) {
        self.released = self.total.min(self.released + self.step);
        self.local_publisher.release(self.released);
        self.remote_publisher.release(self.released);
    }

    /// Publishes some more messages at both ends, and waits until the two brokers have acknowledged them.
    pub(super) async fn publish(&mut self) -> Result<()> {
        self.release();
        let last = self.released;
        try_join!(self.local_publisher.publish_until(last), self.remote_publisher.publish_until(last))?;
        Ok(())
    }

    /// Waits until all messages that were released have arrived.
    pub(super) async fn catch_up(&mut self) -> Result<()> {
        self.wait_for(self.released).await
    }

    async fn wait_for(&mut self, number: u64) -> Result<()> {
        try_join!(
            async { self.remote_subscriber.wait_for(number).await.context("from zwerm to the other broker") },
            async { self.local_subscriber.wait_for(number).await.context("from the other broker to zwerm") },
        )?;
        Ok(())
    }

    /// Streams until this percentage has arrived at both ends. The publishers stay ahead, so that whatever happens next
    /// finds messages on their way.
    pub(super) async fn flow_until(&mut self, percent: u64) -> Result<()> {
        let goal = self.total * percent / 100;
        while self.released < self.total.min(goal + self.step) {
            self.wait_for(self.released.saturating_sub(self.step)).await?;
            self.release();
        }
        self.wait_for(goal).await
    }

    /// Checks that both streams have begun, and that messages which were released have yet to arrive.
    pub(super) fn assert_in_mid_stream(&self, event: &str) -> Result<()> {
        let outbound = self.remote_subscriber.sequence();
        let inbound = self.local_subscriber.sequence();
        let progress = format!("{event}: released {}, out {outbound:?}, in {inbound:?}", self.released);
        println!("{progress}");
        let is_under_way = |highest| (1..self.released).contains(&highest);
        ensure!(
            is_under_way(outbound.highest) && is_under_way(inbound.highest),
            "not in mid-stream: {progress}"
        );
        Ok(())
    }

    /// Streams the rest, and checks that all of it arrives.
    pub(super) async fn finish(mut self) -> Result<()> {
        self.flow_until(100).await?;
        println!("out {:?}, in {:?}", self.remote_subscriber.sequence(), self.local_subscriber.sequence());
        Ok(())
    }
}

struct Scenario<'a> {
    system: &'a System,
    cluster: ConnectorCluster,
    relay: Relay,
    streams: Streams,
}

/// Runs the scenario with this many messages in each direction, unless `ZWERM_TEST_MESSAGES` overrides the number.
pub(super) async fn run(system: &System, messages: u64) -> Result<()> {
    let mut remote = Remote::start(system.configure).await?;
    let outcome = run_against(system, &mut remote, message_count(messages)?).await;
    outcome.inspect_err(|_| println!("{}", remote.log_tail()))
}

async fn run_against(system: &System, remote: &mut Remote, messages: u64) -> Result<()> {
    let cluster = ConnectorCluster::start(3).await?;
    let relay = Relay::start(remote.address()).await?;
    cluster.write_secret("bridge-password", PASSWORD)?;
    cluster.apply(&guide::connector(system.name, relay.address())?).await?;
    let row = cluster.wait_for_state(system.name, ConnectorState::Running).await?;
    println!("connected to {:?}", row.workers[0].remote);

    // The clients avoid the node that will be killed. Otherwise, their own retries could hide a loss in the bridge.
    let mut survivors = cluster.mqtt();
    survivors.remove(cluster.owner(system.name).await? - 1);
    let historian = match system.resumption {
        Resumption::OneAtATime => {
            Options::new(remote.address(), HISTORIAN, Version::V5).with_receive_maximum(1)
        }
        _ => Options::new(remote.address(), HISTORIAN, Version::V311),
    };
    let streams = Streams::start_with(&survivors, remote.address(), historian, messages).await?;
    let mut scenario = Scenario { system, cluster, relay, streams };
    let outcome = scenario.stream_through_faults(remote).await;
    let Scenario { cluster, streams, relay: _relay, .. } = scenario;
    let outcome = async { outcome.map(|()| streams.finish())?.await }.await;
    let row = cluster.connector(system.name).await;
    outcome.with_context(|| format!("the connector is {row:#?}"))?;

    let row = cluster.wait_for(system.name, "an empty queue", |row| row.lag_messages == 0).await?;
    ensure!(row.workers.iter().all(|worker| worker.skipped.is_empty()), "messages were skipped: {row:#?}");
    cluster.assert_not_disclosed(PASSWORD).await?;
    cluster.finish().await
}

impl Scenario<'_> {
    async fn stream_through_faults(&mut self, remote: &mut Remote) -> Result<()> {
        let started = Instant::now();
        self.streams.flow_until(20).await?;
        self.cut_link().await?;
        self.streams.flow_until(45).await?;
        self.kill_node().await?;
        self.streams.flow_until(70).await?;
        if let Some(signal) = self.system.survives {
            self.restart(remote, signal).await?;
        }
        println!("the faults were over after {:.0?}", started.elapsed());
        Ok(())
    }

    /// The link first swallows what both sides send, so that each has unacknowledged messages when it breaks.
    async fn cut_link(&mut self) -> Result<()> {
        self.relay.freeze();
        self.streams.publish().await?;
        ensure!(self.relay.cut() > 0, "the bridge was not connected");
        self.streams.assert_in_mid_stream("link cut")?;
        self.restore_link().await
    }

    /// The link is intact, so the node dies with messages at every stage of delivery.
    async fn kill_node(&mut self) -> Result<()> {
        let owner = self.cluster.owner(self.system.name).await?;
        self.streams.flow_until(51).await?;
        self.cluster.cluster.node_mut(owner).kill().await?;
        self.streams.release();
        self.streams.assert_in_mid_stream("node killed")?;
        if self.system.resumption == Resumption::Overtaking {
            self.relay.cut();
            self.streams.publish().await?;
            self.restore_link().await?;
        }
        Ok(())
    }

    /// The broker has a queue for the bridge when it stops, and the bridge has one for the broker.
    async fn restart(&mut self, remote: &mut Remote, signal: Signal) -> Result<()> {
        self.relay.freeze();
        self.streams.publish().await?;
        remote.stop(signal).await?;
        self.relay.cut();
        self.streams.assert_in_mid_stream("other broker stopped")?;
        remote.start_again().await?;
        self.restore_link().await
    }

    async fn restore_link(&mut self) -> Result<()> {
        self.relay.restore();
        match self.system.resumption {
            Resumption::InOrder | Resumption::OneAtATime => Ok(()),
            Resumption::Overtaking => self.streams.catch_up().await,
        }
    }
}
