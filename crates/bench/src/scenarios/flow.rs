//! The scenarios with connected publishers and subscribers: pub-sub, fan-out, fan-in and shared.
//!
//! They differ only in topology. Start at [`Flow::measure`].

use std::mem;
use std::sync::Arc;

use anyhow::{Result, ensure};

use super::idle::Idle;
use super::parallel::{CONNECT_CONCURRENCY, in_parallel};
use super::run::Run;
use super::workers::Workers;
use crate::arguments::{Common, FanIn, FanOut, PubSub, Shared, Traffic};
use crate::connection::Connection;
use crate::pace::Pace;
use crate::packet::Template;
use crate::publisher::Publisher;
use crate::report::{Phase, Report};
use crate::run_state::{RunState, Stage, histogram};
use crate::tally::{Tally, messages};

/// The topology: which subscribers receive from which publishers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Topology {
    /// Each subscriber receives from the publisher with the same number.
    Paired,
    /// Each subscriber receives from all publishers.
    All,
    /// The subscribers share one subscription to all publishers.
    Shared,
}

#[derive(Debug)]
struct Flow<'a> {
    name: &'static str,
    publishers: u32,
    subscribers: u32,
    topology: Topology,
    traffic: &'a Traffic,
    common: &'a Common,
}

pub(super) async fn pub_sub(arguments: &PubSub, common: &Common) -> Result<Report> {
    let PubSub { pairs, traffic } = arguments;
    let publishers = *pairs;
    let subscribers = *pairs;
    Flow { name: "pub-sub", publishers, subscribers, topology: Topology::Paired, traffic, common }
        .measure()
        .await
}

pub(super) async fn fan_out(arguments: &FanOut, common: &Common) -> Result<Report> {
    let FanOut { publishers, subscribers, traffic } = arguments;
    let publishers = *publishers;
    let subscribers = *subscribers;
    Flow { name: "fan-out", publishers, subscribers, topology: Topology::All, traffic, common }
        .measure()
        .await
}

pub(super) async fn fan_in(arguments: &FanIn, common: &Common) -> Result<Report> {
    let FanIn { publishers, subscribers, traffic } = arguments;
    let publishers = *publishers;
    let subscribers = *subscribers;
    Flow { name: "fan-in", publishers, subscribers, topology: Topology::All, traffic, common }.measure().await
}

pub(super) async fn shared(arguments: &Shared, common: &Common) -> Result<Report> {
    let Shared { publishers, subscribers, traffic } = arguments;
    let publishers = *publishers;
    let subscribers = *subscribers;
    Flow { name: "shared", publishers, subscribers, topology: Topology::Shared, traffic, common }
        .measure()
        .await
}

impl Flow<'_> {
    async fn measure(&self) -> Result<Report> {
        let warm_up = self.traffic.warm_up()?;
        let time = self.traffic.time()?;
        let window =
            self.traffic.window(if self.topology == Topology::Paired { 1 } else { self.publishers })?;
        let run = Run::prepare(self.common).await?;
        let mut idle = Idle::open(&run, self.traffic).await?;
        let state = Arc::new(RunState::new(self.publishers, self.copies())?);
        let mut workers = Workers::new(&state, run.quiet);
        self.start(&run, &state, &mut workers, window).await?;

        workers.wait_until(state.now() + warm_up).await?;
        ensure!(
            warm_up.is_zero() || workers.is_publishing(),
            "all messages were published before the warm-up ended"
        );
        let published = state.published();
        let received = state.received();
        let cpu = run.cpu()?;
        state.measure();
        let from = state.measured_from();
        if let Some(time) = time {
            workers.wait_until(from + time).await?;
            state.enter(Stage::Draining);
        }
        workers.wait_published().await?;
        let publishing = state.now().saturating_sub(from);
        workers.wait_drained(self.common.stall_timeout(self.traffic.qos)).await?;
        let cpu = run.cpu_since(cpu)?;

        let delivering = state.last_received().saturating_sub(from);
        let latency = state.latency();
        let tallies = self.merge_shared(workers.end().await?);
        let brokers = run.brokers()?;
        let mut phases = mem::take(&mut idle.phases);
        idle.close().await?;
        let none = histogram()?;
        let sent = state.published() - published;
        let delivered = state.received() - received;
        phases.push(Phase::new("publish", "messages", sent, publishing, None, &none));
        phases.push(Phase::new("deliver", "deliveries", delivered, delivering, cpu, &latency));
        Ok(Report {
            scenario: self.name,
            load: self.load(window),
            messages: Some(messages(
                self.traffic.qos,
                self.traffic.size,
                state.published(),
                state.expected(),
                &tallies,
                |publisher| state.sent_by(publisher),
            )),
            phases,
            brokers,
            bytes_per_connection: None,
            joins: None,
            per_message: None,
            ordered: self.topology != Topology::Shared,
        })
    }

    /// Subscribes, connects the publishers, and starts them.
    async fn start(
        &self,
        run: &Run,
        state: &Arc<RunState>,
        workers: &mut Workers,
        window: u64,
    ) -> Result<()> {
        let Traffic { rate, messages, .. } = *self.traffic;
        let qos = self.traffic.qos();
        let subscribers = in_parallel(self.subscribers, CONNECT_CONCURRENCY, |number| {
            let address = run.endpoints.subscriber(number);
            let client = run.client("s", number);
            let filter = self.filter(run, number);
            async move {
                let mut connection = Connection::open(address, &client).await?;
                connection.subscribe(&filter, qos).await?;
                Ok(connection)
            }
        })
        .await?;
        let credit = self.traffic.qos == 0 && window > 0;
        for (number, connection) in (0..).zip(subscribers) {
            let tally = match self.topology {
                Topology::Paired => Tally::new(number, 1),
                Topology::All | Topology::Shared => Tally::new(0, self.publishers),
            };
            workers.subscribe(connection, tally, credit);
        }
        let publishers = in_parallel(self.publishers, CONNECT_CONCURRENCY, |number| {
            let address = run.endpoints.publisher(number);
            let client = run.client("p", number);
            async move { Connection::open(address, &client).await }
        })
        .await?;
        let begin = state.now();
        for (number, connection) in (0..).zip(publishers) {
            let template = Template::new(&run.topic(number), qos, false, self.traffic.size as usize)?;
            let pace = Pace::new(begin, rate, self.publishers, number);
            workers.publish(Publisher { number, template, qos, messages, window, pace }, connection);
        }
        Ok(())
    }

    fn filter(&self, run: &Run, subscriber: u32) -> String {
        match self.topology {
            Topology::Paired => run.topic(subscriber),
            Topology::All => run.topic('+'),
            Topology::Shared => format!("$share/{}/{}", run.name, run.topic('+')),
        }
    }

    /// Returns the number of subscribers that get each message.
    fn copies(&self) -> u32 {
        if self.topology == Topology::All { self.subscribers } else { 1 }
    }

    /// Merges the tallies of a shared subscription's members into one.
    fn merge_shared(&self, tallies: Vec<Tally>) -> Vec<Tally> {
        if self.topology != Topology::Shared {
            return tallies;
        }
        let mut members = tallies.into_iter();
        let Some(mut all) = members.next() else { return Vec::new() };
        members.for_each(|member| all.merge(&member));
        vec![all]
    }

    fn load(&self, window: u64) -> String {
        let Traffic { qos, size, rate, idle_connections, idle_filters, .. } = *self.traffic;
        let idle = match (idle_connections, idle_filters) {
            (0, 0) => String::new(),
            (connections, filters) => {
                format!(", with {connections} idle connections and {filters} idle filters")
            }
        };
        let inflight = if window == 0 { "unlimited".to_owned() } else { window.to_string() };
        let rate = if rate > 0.0 { format!("{rate} per second") } else { "unlimited rate".to_owned() };
        format!(
            "{} publishers, {} subscribers, QoS {qos}, {size} B, {inflight} in flight each, {rate}{idle}",
            self.publishers, self.subscribers
        )
    }
}
