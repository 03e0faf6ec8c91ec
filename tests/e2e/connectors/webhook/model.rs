//! Drives a connector with random faults of its destination, edits, pauses, operator actions and node failures (P16).
//!
//! Every round ends with an empty queue, and [`Ledger`] must then find each message. The counters of a worker end with it, so a
//! round with [`DISRUPTIONS`] is followed by one without, in which they must add up exactly. At no time may they claim more
//! than the receiver has.
//!
//! `ZWERM_TEST_SEED` selects other steps. Start at [`Model::run_round`].

mod ledger;

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::prelude::*;
use serde_json::{Value, json};
use tokio::time::interval;
use zwerm_api_types::{AffectedMessages, ClientRow, ConnectorRow, ConnectorState, Page};
use zwerm_harness::{DEADLINE, QoS, until_ok};

use self::ledger::{CONDITION, Found, Kind, Ledger};
use super::receiver::Receiver;
use crate::connectors::harness::{CONNECTOR_DEADLINE, ConnectorCluster, Counters, Direction, Relay};

const NAME: &str = "model";
const TOPIC: &str = "model/a";
const FILTERS: [&str; 4] = [TOPIC, "model/#", "model/+", "+/a"];
const MAX_WORKERS: usize = 3;

#[derive(Debug, Clone, Copy)]
enum Step {
    Respond(u16),
    Disconnect,
    Lose(Direction),
    ChangeFilter,
    MistypeFilter,
    ToggleCondition,
    Pause,
    SkipWhilePaused,
    Retry,
    Drop,
    /// The skipped message may be in flight, and then has two outcomes.
    Skip,
    ChangeWorkersAndFilter,
    KillOwner,
}

/// Each round takes all of these in a random order.
const STEPS: [Step; 16] = [
    Step::Respond(200),
    Step::Respond(200),
    Step::Respond(400),
    Step::Respond(404),
    Step::Respond(500),
    Step::Respond(503),
    Step::Disconnect,
    Step::Lose(Direction::Requests),
    Step::Lose(Direction::Replies),
    Step::ChangeFilter,
    Step::MistypeFilter,
    Step::ToggleCondition,
    Step::Pause,
    Step::SkipWhilePaused,
    Step::Retry,
    Step::Drop,
];

/// The steps that can reset counters, or make a message count twice.
const DISRUPTIONS: [Step; 5] = [
    Step::Skip,
    Step::ChangeWorkersAndFilter,
    Step::ChangeWorkersAndFilter,
    Step::KillOwner,
    Step::KillOwner,
];

struct Model {
    nodes: ConnectorCluster,
    receiver: Receiver,
    relay: Relay,
    rng: StdRng,
    ledger: Ledger,
    workers: usize,
    has_condition: bool,
}

impl Model {
    async fn start(seed: u64) -> Result<Self> {
        let nodes = ConnectorCluster::start_with(3, &["cluster.shards=4"]).await?;
        let receiver = Receiver::start(None).await?;
        let relay = Relay::start((Ipv4Addr::LOCALHOST, receiver.port()).into()).await?;
        let mut rng = StdRng::seed_from_u64(seed);
        let workers = rng.random_range(1..=MAX_WORKERS);
        let mut model =
            Self { nodes, receiver, relay, rng, ledger: Ledger::default(), workers, has_condition: false };
        model.change_filter().await?;
        model.nodes.wait_for_state(NAME, ConnectorState::Running).await?;
        Ok(model)
    }

    async fn run_round(&mut self, disruptions: &[Step]) -> Result<()> {
        let before = self.checkpoint().await?;
        self.ledger = self.ledger.next_round();
        let mut steps = [&STEPS, disruptions].concat();
        steps.shuffle(&mut self.rng);
        for step in steps {
            self.publish_some().await?;
            self.take(step).await.with_context(|| format!("{step:?}"))?;
            let counters = Counters::of(&self.nodes.connector(NAME).await?);
            println!("{step:?} with {} workers: {counters:?}", self.workers);
            let accepted = self.receiver.accepted().len() as u64;
            ensure!(counters.delivered <= accepted, "only {accepted} messages were accepted");
        }
        self.take(Step::Respond(200)).await?;
        self.drain().await?;
        self.take(Step::Retry).await?;
        let check = async || {
            // A replica that is behind can show an empty queue too early.
            self.drain().await?;
            let found = self.find().await?;
            self.ledger.check_messages(&found)?;
            if disruptions.is_empty() {
                self.ledger.check_counters(
                    &found,
                    before,
                    Counters::of(&self.nodes.connector(NAME).await?),
                )?;
            }
            Ok(())
        };
        until_ok("every message to be accounted for", DEADLINE, check).await?;
        self.act("dead-letters/drop", json!({})).await.map(drop)
    }

    async fn take(&mut self, step: Step) -> Result<()> {
        match step {
            Step::Respond(status) => {
                let before = self.receiver.respond_with(status);
                self.relay.restore();
                self.provoke_request().await?;
                self.receiver.requests(before + 1).await?;
            }
            Step::Disconnect => drop(self.relay.cut()),
            Step::Lose(direction) => {
                self.relay.restore();
                self.relay.discard(direction);
                self.provoke_request().await?;
                self.relay.wait_for_discarded_data().await?;
                self.relay.cut();
                self.relay.restore();
            }
            Step::ChangeFilter => self.change_filter().await?,
            Step::MistypeFilter => {
                self.define("typo").await?;
                self.change_filter().await?;
            }
            Step::ToggleCondition => {
                self.has_condition = !self.has_condition;
                self.change_filter().await?;
            }
            Step::Pause => drop(self.nodes.set_paused(NAME, true).await?),
            Step::SkipWhilePaused => {
                self.nodes.pause_workers(NAME).await?;
                self.publish_some().await?;
                self.skip().await?;
                self.nodes.set_paused(NAME, false).await?;
            }
            Step::Skip => self.skip().await?,
            Step::Retry => self.ledger.retried += self.act("dead-letters/retry", json!({})).await?,
            Step::Drop => self.drop_older_dead_letters().await?,
            Step::ChangeWorkersAndFilter => {
                self.workers = (self.workers + self.rng.random_range(0..MAX_WORKERS - 1)) % MAX_WORKERS + 1;
                self.change_filter().await?;
            }
            Step::KillOwner => {
                let killed = self.nodes.kill_owner(NAME).await?;
                self.publish_some().await?;
                self.nodes.restart(killed).await?;
            }
        }
        Ok(())
    }

    async fn change_filter(&mut self) -> Result<()> {
        let filter = FILTERS[self.rng.random_range(0..FILTERS.len())];
        self.define(filter).await
    }

    async fn define(&mut self, filter: &str) -> Result<()> {
        let definition = format!(
            "[[connector]]\nname = '{NAME}'\ntype = 'webhook'\nfrom = ['{filter}']\nworkers = {}\nlinger_ms = 0\n\
             url = 'http://{}/{{topic[2]}}'\n{}",
            self.workers,
            self.relay.address(),
            if self.has_condition { CONDITION } else { "" }
        );
        // A warning says that the filter is not in effect yet.
        let is_in_effect = async || {
            let warnings = self.nodes.apply(&definition).await?.remove(0).warnings;
            ensure!(warnings.is_empty(), "{warnings:?}");
            Ok(())
        };
        until_ok("the new definition", DEADLINE, is_in_effect).await?;
        self.ledger.expose_to_condition(self.has_condition);
        Ok(())
    }

    /// Performs an action of an operator, and returns the number of messages that it has affected.
    async fn act(&self, route: &str, body: Value) -> Result<u64> {
        let path = format!("/connectors/{NAME}/{route}");
        Ok(self.nodes.call::<AffectedMessages>("POST", &path, &body.to_string()).await?.messages)
    }

    async fn skip(&mut self) -> Result<()> {
        let worker = self.rng.random_range(0..self.workers);
        self.act("skip", json!({ "worker": worker })).await.map(drop)
    }

    async fn drop_older_dead_letters(&mut self) -> Result<()> {
        let mut letters = self.nodes.dead_letters(NAME).await?;
        letters.truncate(letters.len().div_ceil(2));
        let Some(last) = letters.last() else { return Ok(()) };
        let count = self.act("dead-letters/drop", json!({ "last": last.position })).await?;
        self.ledger.record_drop(count, letters.into_iter().filter_map(|letter| letter.payload?.text));
        Ok(())
    }

    async fn publish_some(&mut self) -> Result<()> {
        let kinds: Vec<_> = (0..self.rng.random_range(1..100)).map(|_| Kind::random(&mut self.rng)).collect();
        self.publish(&kinds).await
    }

    async fn publish(&mut self, kinds: &[Kind]) -> Result<()> {
        let payloads: Vec<_> = kinds.iter().map(|kind| self.ledger.add(*kind).into_bytes()).collect();
        self.ledger.expose_to_condition(self.has_condition);
        let (mut sensor, _) =
            until_ok("a connection", DEADLINE, async || self.nodes.client("").await).await?;
        sensor.publish_all(TOPIC, payloads, QoS::One).await
    }

    async fn provoke_request(&mut self) -> Result<()> {
        self.nodes.set_paused(NAME, false).await?;
        self.publish(&[Kind::Good]).await
    }

    /// Waits until the removed workers have handed over their messages, and the queues are empty.
    async fn drain(&mut self) -> Result<()> {
        let mut rate_limit = interval(Duration::from_millis(200));
        let is_drained = async || {
            rate_limit.tick().await;
            let sessions: Page<ClientRow> = self.nodes.call("GET", "/clients?protocol=connector", "").await?;
            let queues =
                sessions.items.iter().filter(|session| !session.id.ends_with("dead-letters")).count();
            let row = self.nodes.connector(NAME).await?;
            // A series of rejected messages at the end of a queue is held until another is accepted.
            if row.lag_messages > 0 && row.state == ConnectorState::Failing {
                self.publish(&[Kind::Good; MAX_WORKERS]).await?;
            }
            ensure!(row.lag_messages == 0 && [queues, row.workers.len()] == [self.workers; 2], "{row:#?}");
            Ok(())
        };
        until_ok("empty queues", CONNECTOR_DEADLINE, is_drained).await.map(drop)
    }

    /// Returns the counters once the workers have settled on their nodes and hold nothing.
    async fn checkpoint(&self) -> Result<Counters> {
        self.nodes.pause_workers(NAME).await?;
        self.nodes.set_paused(NAME, false).await?;
        let is_empty = |row: &ConnectorRow| {
            (row.workers.len(), row.lag_messages, row.dead_letters) == (self.workers, 0, 0)
        };
        Ok(Counters::of(&self.nodes.wait_for(NAME, "an empty connector", is_empty).await?))
    }

    async fn find(&self) -> Result<Found> {
        let letters = self.nodes.dead_letters(NAME).await?;
        let accepted = self.receiver.accepted();
        Ok(Found {
            accepted: accepted
                .iter()
                .filter_map(|message| message["payload"].as_str())
                .map(str::to_owned)
                .collect(),
            dead_letters: letters.into_iter().filter_map(|letter| letter.payload?.text).collect(),
        })
    }
}

async fn run(seed: u64) -> Result<()> {
    println!("ZWERM_TEST_SEED={seed}");
    let mut model = Model::start(seed).await?;
    model.run_round(&DISRUPTIONS).await.context("in the round with disruptions")?;
    model.run_round(&[]).await.context("in the round without disruptions")?;
    model.nodes.finish().await
}

#[tokio::test]
async fn every_acknowledged_message_is_accounted_for() -> Result<()> {
    run(std::env::var("ZWERM_TEST_SEED").map_or(Ok(1), |seed| seed.parse())?).await
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn the_model_holds_for_more_seeds() -> Result<()> {
    for seed in 2..=5 {
        run(seed).await?;
    }
    Ok(())
}
