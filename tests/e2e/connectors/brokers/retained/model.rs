//! Random changes and deletions at both brokers, between link faults, pauses, restarts, restores and losses of remote data.
//!
//! Each payload is the number of its change, so the test knows which value is newer although the bridge does not. After each round:
//!
//! 1. Every QoS 1 message has arrived, and none has arrived twice unless the link was cut during its transfer.
//! 2. Nothing was exchanged without a reason.
//! 3. No broker has an older value than before.
//! 4. The brokers agree, or the bridge reports a topic on which it cannot know better.
//!
//! `ZWERM_TEST_SEED` selects other histories. Start at [`run`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use rand::prelude::*;
use zwerm_api_types::ConnectorState;
use zwerm_harness::{Client, DEADLINE, QoS, Signal, until, until_ok};

use super::{ALL_DIRECTIONS, NAME, Site, connect, events, store, values};
use crate::connectors::brokers::remote::Remote;
use crate::connectors::brokers::systems::mosquitto;
use crate::connectors::harness::{CONNECTOR_DEADLINE, Speed};

const HERE: usize = 0;
const THERE: usize = 1;
/// It is the only topic with QoS 0, and is never deleted.
const QOS0_TOPIC: &str = "in/0";
const TOPICS: [&str; 8] = [QOS0_TOPIC, "in/1", "in/2", "out/1", "out/2", "both/1", "both/2", "both/3"];
const SLOW: Speed = Speed { delay: Duration::from_millis(60), bytes_per_s: 2_000.0 };
/// A reconnect with its backlog and its comparison takes about this many bytes.
const TRANSFER_BYTES: usize = 1_200;
/// The remote ACLs. The second hides the values of `out` from the bridge.
const OPEN: &str = "topic readwrite #\nuser bridge\ntopic readwrite #\n";
const RESTRICTED: &str =
    "topic readwrite #\nuser bridge\ntopic write out/#\ntopic read in/#\ntopic readwrite both/#\n";

/// The conditions of a run.
#[derive(Clone, Copy)]
struct Setup {
    protocol: &'static str,
    speed: Speed,
    acl: &'static str,
    /// The share of the rounds in which the link fails again while the bridge catches up and compares.
    interruptions: f64,
    repetitions: usize,
    seed: u64,
}

const BASIC: Setup =
    Setup { protocol: "5", speed: Speed::UNLIMITED, acl: OPEN, interruptions: 0.0, repetitions: 1, seed: 1 };

/// What happens while the link is cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Outage,
    Pause,
    Restart,
    Restore,
    RemoteDataLoss,
}

#[derive(Debug, Clone, Copy)]
struct Change {
    number: u64,
    side: usize,
    topic: &'static str,
    is_deletion: bool,
}

/// What one broker has stored and delivered.
#[derive(Debug, Clone, Default)]
struct Knowledge {
    /// The number of the change that each topic reflects.
    stored: BTreeMap<&'static str, u64>,
    delivered: BTreeSet<u64>,
}

struct Model {
    site: Site,
    rng: StdRng,
    history: Vec<Change>,
    sides: [Knowledge; 2],
    backup: Knowledge,
    observers: Vec<Client>,
    /// The topics that may be reported as conflicts.
    doubtful: BTreeSet<&'static str>,
    /// The first change that each side may get twice in this round.
    repeatable_from: [u64; 2],
    markers: u64,
}

impl Model {
    async fn observe(&mut self) -> Result<()> {
        self.observers.clear();
        for broker in self.site.brokers() {
            let mut observer = connect(broker, "observer").await?;
            observer.subscribe("#", QoS::One).await?;
            self.observers.push(observer);
        }
        Ok(())
    }

    async fn change(&mut self, side: usize, topic: &'static str, is_deletion: bool) -> Result<()> {
        let number = self.history.len() as u64 + 1;
        let payload = if is_deletion { String::new() } else { number.to_string() };
        let qos = if topic == QOS0_TOPIC { QoS::Zero } else { QoS::One };
        store(self.site.brokers()[side], qos, &format!("{topic}={payload}")).await?;
        self.history.push(Change { number, side, topic, is_deletion });
        self.sides[side].stored.insert(topic, number);
        Ok(())
    }

    async fn change_at_random(&mut self, topics: &[&'static str], fault: Fault) -> Result<()> {
        for _ in 0..self.rng.random_range(1..=5) {
            let topic = *topics.choose(&mut self.rng).context("no topic")?;
            let side = match topic.split('/').next() {
                Some("in") => THERE,
                Some("out") => HERE,
                _ => self.rng.random_range(HERE..=THERE),
            };
            // A broker that has lost its data has nothing to delete.
            let may_delete = topic != QOS0_TOPIC && !(side == THERE && fault == Fault::RemoteDataLoss);
            let is_deletion = may_delete && self.rng.random_bool(0.25);
            self.change(side, topic, is_deletion).await?;
        }
        Ok(())
    }

    async fn inject(&mut self, fault: Fault) -> Result<()> {
        match fault {
            Fault::Outage => {}
            Fault::Pause => self.site.cluster.pause_workers(NAME).await?,
            Fault::Restart => self.site.restart(false).await?,
            Fault::Restore => {
                self.site.restart(true).await?;
                self.sides[HERE] = self.backup.clone();
                self.doubtful.extend(TOPICS);
            }
            Fault::RemoteDataLoss => {
                self.site.remote.stop(Signal::KILL).await?;
                self.site.remote.start_again().await?;
                self.sides[THERE] = Knowledge::default();
                self.doubtful.extend(TOPICS.iter().filter(|topic| !topic.starts_with("out/")));
            }
        }
        self.observe().await
    }

    /// Sends markers both ways, twice so that the acknowledgments have arrived too. Checks for repeats, and returns the number of
    /// deletions that each side has seen.
    async fn read_deliveries(&mut self) -> Result<[usize; 2]> {
        let mut deletions = [0; 2];
        for side in [HERE, THERE, HERE, THERE] {
            self.markers += 1;
            let marker = format!("marker-{}", self.markers);
            self.observers[1 - side]
                .publish(["in/marker", "out/marker"][side], marker.as_bytes(), QoS::One, false)
                .await?;
            let messages = self.observers[side].until_fence(&marker).await?;
            for message in
                messages.iter().filter(|message| !message.retain && TOPICS.contains(&&*message.topic))
            {
                match message.text().parse() {
                    Ok(number) => {
                        let is_first = self.sides[side].delivered.insert(number);
                        ensure!(
                            is_first || number >= self.repeatable_from[side],
                            "side {side} got {number} twice"
                        );
                    }
                    Err(_) => deletions[side] += 1,
                }
            }
        }
        Ok(deletions)
    }

    /// Restores the link, and cuts it again after a random part of the transfer. Returns the number of comparisons until then.
    async fn interrupt_transfer(&mut self, comparisons: u64) -> Result<u64> {
        let site = &self.site;
        let limit = site.link.bytes() + self.rng.random_range(1..TRANSFER_BYTES);
        site.relay.restore();
        let has_reached_limit = async || (site.link.bytes() >= limit).then_some(());
        tokio::select! {
            reached = until("a part of the transfer", CONNECTOR_DEADLINE, has_reached_limit) => reached.map(drop)?,
            compared = site.wait_for_comparison(comparisons) => compared.map(drop)?,
        }
        site.relay.cut();
        site.cluster.wait_for(NAME, "the outage", |row| row.state != ConnectorState::Running).await?;
        site.comparisons().await
    }

    async fn round(&mut self, fault: Fault, is_interrupted: bool) -> Result<()> {
        let first = self.history.len();
        self.site.cut().await?;
        self.inject(fault).await?;
        let before = self.site.cluster.connector(NAME).await?;
        self.change_at_random(&TOPICS, fault).await?;
        self.site.cluster.set_paused(NAME, false).await?;
        let mut comparisons = events(&before, "retained_compared");
        self.repeatable_from = [u64::MAX; 2];
        if is_interrupted {
            comparisons = self.interrupt_transfer(comparisons).await?;
            // A copy whose acknowledgment is lost is sent again if the bridge cannot see it.
            let change = first as u64 + 1;
            self.repeatable_from = [change, if fault == Fault::RemoteDataLoss { 0 } else { change }];
        }
        self.site.relay.restore();
        // These race with the reconnect and the comparison.
        self.site.cluster.wait_for_state(NAME, ConnectorState::Running).await?;
        self.change_at_random(&TOPICS[..5], fault).await?;
        let after = self.site.wait_for_comparison(comparisons).await?;
        let deletions = self.read_deliveries().await?;

        let changes = self.history[first..].to_vec();
        let deleted = changes.iter().filter(|change| change.is_deletion).count();
        let is_complete = |count: &usize| *count == deleted || (is_interrupted && *count > deleted);
        ensure!(deletions.iter().all(is_complete), "{deleted} deletions arrived as {deletions:?}");
        for change in &changes {
            let may_be_lost =
                change.topic == QOS0_TOPIC || (change.side == THERE && fault == Fault::RemoteDataLoss);
            let has_arrived = self.sides[1 - change.side].delivered.contains(&change.number);
            ensure!(has_arrived || change.is_deletion || may_be_lost, "{change:?} was lost");
            if changes.iter().any(|other| other.topic == change.topic && other.side != change.side) {
                self.doubtful.insert(change.topic);
            } else if !may_be_lost {
                self.doubtful.remove(change.topic);
            }
        }
        if !matches!(fault, Fault::Restore | Fault::RemoteDataLoss) {
            let growth = |name| events(&after, name) - events(&before, name);
            ensure!(growth("retained_resent") == 0 && growth("retained_fetched") <= 1, "{after:?}");
        }
        self.check_values().await
    }

    async fn check_values(&mut self) -> Result<()> {
        let [here, there] = self.site.brokers();
        let found = [values(here).await?, values(there).await?];
        for (side, topic) in [HERE, THERE].into_iter().flat_map(|side| TOPICS.map(|topic| (side, topic))) {
            let before = self.sides[side].stored.get(topic).copied().unwrap_or_default();
            let deletions = self.history.iter().filter(|change| change.topic == topic && change.is_deletion);
            let now = match found[side].get(topic) {
                Some(value) => value.parse()?,
                None if before == 0 => 0,
                None => {
                    deletions.map(|change| change.number).find(|number| *number >= before).unwrap_or_default()
                }
            };
            ensure!(now >= before, "{topic} went from change {before} back to {now} at side {side}");
            self.sides[side].stored.insert(topic, now);
        }
        // A restored cluster cannot ask for a one-way topic that it does not know.
        let is_forgotten = |topic: &str| topic.starts_with("out/") && !found[HERE].contains_key(topic);
        let is_reported = async || {
            let conflicts = self.site.cluster.connector(NAME).await?.workers.remove(0).retained_conflicts;
            for topic in TOPICS {
                let (is_doubtful, is_conflict) =
                    (self.doubtful.contains(topic), conflicts.iter().any(|one| one == topic));
                let is_equal = found[HERE].get(topic) == found[THERE].get(topic);
                ensure!(
                    is_equal || is_conflict || (is_doubtful && is_forgotten(topic)),
                    "{topic} differs: {found:?}"
                );
                ensure!(is_doubtful || !is_conflict, "{topic} is reported without a reason: {found:?}");
            }
            Ok(())
        };
        until_ok("the conflicts", DEADLINE, is_reported).await.map(drop)
    }
}

async fn run(setup: Setup) -> Result<()> {
    let Setup { protocol, speed, acl, interruptions, repetitions, seed } = setup;
    let seed = env::var("ZWERM_TEST_SEED").map_or(Ok(seed), |seed| seed.parse())?;
    let remote = Remote::start(|directory, ports| {
        fs::write(directory.join("acl"), acl)?;
        mosquitto(directory, ports, "max_queued_messages 1000\nacl_file acl")
    });
    let mut model = Model {
        site: Site::with_remote(remote.await?, speed, &[]).await?,
        rng: StdRng::seed_from_u64(seed),
        history: Vec::new(),
        sides: Default::default(),
        backup: Knowledge::default(),
        observers: Vec::new(),
        doubtful: BTreeSet::new(),
        repeatable_from: [u64::MAX; 2],
        markers: 0,
    };
    model.observe().await?;
    model.site.apply(&format!("user = 'bridge'\nprotocol = '{protocol}'\n{ALL_DIRECTIONS}")).await?;
    model.site.wait_for_comparison(0).await?;
    for topic in TOPICS {
        model.change(usize::from(topic.starts_with("in/") || topic == "both/1"), topic, false).await?;
    }
    model.read_deliveries().await?;
    model.check_values().await?;
    let mut faults =
        [Fault::Outage, Fault::Outage, Fault::Pause, Fault::Restart, Fault::Restore, Fault::RemoteDataLoss]
            .repeat(repetitions);
    faults.shuffle(&mut model.rng);
    for (round, fault) in faults.iter().enumerate() {
        if round == 0 || model.rng.random_bool(0.2) {
            model.site.cluster.wait_for(NAME, "an empty queue", |row| row.lag_messages == 0).await?;
            model.site.back_up().await?;
            model.backup = model.sides[HERE].clone();
        }
        let first = model.history.len();
        let is_interrupted = model.rng.random_bool(interruptions);
        let outcome = model.round(*fault, is_interrupted).await;
        outcome.with_context(|| {
            format!("seed {seed}, faults {:?}, changes {:?}", &faults[..=round], &model.history[first..])
        })?;
    }
    model.site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_value_is_repeated_or_rolled_back_over_mqtt_5() -> Result<()> {
    run(BASIC).await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_value_is_lost_or_rolled_back_with_an_acl_and_interrupted_transfers() -> Result<()> {
    run(Setup { speed: SLOW, acl: RESTRICTED, interruptions: 1.0, seed: 4, ..BASIC }).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: ./tests/run --full"]
async fn no_value_is_repeated_or_rolled_back_over_a_slow_link() -> Result<()> {
    run(Setup { speed: SLOW, interruptions: 0.5, repetitions: 2, seed: 2, ..BASIC }).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: ./tests/run --full"]
async fn no_value_is_repeated_or_rolled_back_over_mqtt_311() -> Result<()> {
    run(Setup { protocol: "3.1.1", speed: SLOW, acl: RESTRICTED, repetitions: 2, seed: 3, ..BASIC }).await
}
