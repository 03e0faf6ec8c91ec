//! Samples a node every five seconds, for its history and for the alarms that depend on time.
//!
//! Samples are aligned to cluster time, so that those of all nodes line up. Start at [`Sampler`].

mod counts;
mod history;
mod outboxes;
mod replication;
mod survey;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use zwerm_admin::{Figures, RateWindow};
use zwerm_api_types::{Sample, Totals};
use zwerm_broker::Broker;
use zwerm_cluster::{Cluster, ClusterStatus, Role};
use zwerm_config::Config;
use zwerm_gateway::Counters;
use zwerm_inspect::alarms::{Observed, PastPause, StalledOutbox};
use zwerm_store::{Stores, SyncTimers};

use self::counts::Counts;
pub(crate) use self::counts::drops;
use self::history::{History, Reading};
use self::outboxes::{Backlog, Outboxes};
use self::replication::Replication;
use self::survey::{Findings, Survey};

/// How often the rates and the lease are read, in milliseconds.
const TICK_MS: u64 = 1_000;
/// The pause between two surveys.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node may be without a lease before it counts as cut off. Starting or an election takes less.
const LEASE_GRACE: Duration = Duration::from_secs(5);
/// The period of the recent drops and acknowledgments.
const RECENT: Duration = Duration::from_secs(60);
/// The period of the recent disk syncs.
const RECENT_SYNCS: Duration = Duration::from_secs(300);

/// The recent past of a node.
#[derive(Debug)]
pub(crate) struct Sampler {
    broker: Broker,
    cluster: Cluster,
    gateway: Arc<Counters>,
    syncs: SyncTimers,
    survey: Arc<Survey>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    rates: RateWindow,
    history: History,
    replication: Replication,
    outboxes: Outboxes,
    /// The stalled outboxes of the shards that the node led at the last sample.
    stalled_outboxes: Vec<StalledOutbox>,
    findings: Findings,
    /// When the node last had a lease, or was not in a cluster yet.
    leased_at: Instant,
}

impl Sampler {
    /// Creates a sampler with a first survey, so that the first status is complete. This reads files.
    pub(crate) fn new(
        config: &Config,
        broker: Broker,
        cluster: Cluster,
        gateway: Arc<Counters>,
        stores: Stores,
        syncs: SyncTimers,
    ) -> Self {
        let survey = Arc::new(Survey::new(config, cluster.clone(), stores));
        let state = State {
            rates: RateWindow::default(),
            history: History::default(),
            replication: Replication::default(),
            outboxes: Outboxes::default(),
            stalled_outboxes: Vec::new(),
            findings: survey.run(survey.certificates_at_startup()),
            leased_at: Instant::now(),
        };
        Self { broker, cluster, gateway, syncs, survey, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn counts(&self) -> Counts {
        Counts::read(&self.broker, &self.cluster, &self.gateway, &self.syncs)
    }

    /// Samples until `stop` is cancelled, and calls `sampled` after each sample. A disk that hangs delays only the surveys.
    pub(crate) async fn run(&self, stop: &CancellationToken, sampled: impl Fn(&ClusterStatus)) {
        let sampling = async {
            let cluster = &self.cluster;
            let started = Instant::now();
            loop {
                self.tick(started.elapsed()).iter().for_each(&sampled);
                sleep(Duration::from_millis(TICK_MS - cluster.now_ms() % TICK_MS)).await;
            }
        };
        let surveying = async {
            while stop.run_until_cancelled(sleep(SURVEY_INTERVAL)).await.is_some() {
                let survey = Arc::clone(&self.survey);
                let previous = self.state().findings.certificates.clone();
                let Some(certificates) = stop.run_until_cancelled(survey.certificates(&previous)).await
                else {
                    break;
                };
                match tokio::task::spawn_blocking(move || survey.run(certificates)).await {
                    Ok(findings) => self.state().findings = findings,
                    Err(error) => tracing::error!(%error, "failed to measure the storage and the queues"),
                }
            }
        };
        let _: (Option<()>, ()) = tokio::join!(stop.run_until_cancelled(sampling), surveying);
    }

    /// Updates the rates, and takes a sample if one is due. Returns the status that was sampled.
    fn tick(&self, elapsed: Duration) -> Option<ClusterStatus> {
        let cluster = &self.cluster;
        let totals = self.totals();
        let now_ms = cluster.now_ms();
        let lacks_lease = cluster.control.state().is_bootstrapped() && !cluster.lease.is_valid();
        let mut state = self.state();
        state.rates.observe(elapsed, totals);
        if !lacks_lease {
            state.leased_at = Instant::now();
        }
        if !state.history.is_due(now_ms) {
            return None;
        }
        drop(state);
        let status = cluster.status();
        let led = status.groups.iter().filter(|group| group.state == Role::Leader);
        let led: Vec<u32> = led.filter_map(|group| group.id.0.checked_sub(1)).collect();
        let shards = led.iter().filter_map(|shard| cluster.replicas.get(*shard));
        let reading = Reading {
            now_ms,
            connected: self.broker.connections() as u64,
            queued_messages: shards.map(|shard| shard.state().backlog().messages).sum(),
            counts: self.counts(),
        };
        // Followers are sampled too, so that a change of leader does not hide how long an entry has waited.
        let replicas = cluster.replicas.all();
        let backlogs =
            replicas.iter().filter_map(|(shard, view)| Some((*shard, Backlog::of(&view.state())?)));
        let backlogs = backlogs.collect();
        let mut state = self.state();
        state.history.push(reading);
        state.stalled_outboxes = state.outboxes.sample(elapsed, backlogs);
        state.stalled_outboxes.retain(|outbox| led.contains(&outbox.shard));
        state.replication.push(status.groups.clone());
        Some(status)
    }

    /// Returns the counters since the node started.
    pub(crate) fn totals(&self) -> Totals {
        counts::totals(&self.broker, &self.cluster, &self.gateway)
    }

    /// Returns the samples of the last `minutes`, oldest first.
    pub(crate) fn history(&self, minutes: u32) -> Vec<Sample> {
        self.state().history.samples(minutes)
    }

    /// Returns the recent activity, up to this moment.
    pub(crate) fn figures(&self) -> Figures {
        let now = self.counts();
        let state = self.state();
        let start = state.history.start_of(RECENT, now.at).unwrap_or(&now);
        Figures {
            rates: state.rates.rates(),
            drops_per_s: now.drop_rates(start),
            publish_ack_counts: now.publish_acks.since(&start.publish_acks).counts.to_vec(),
            ..Figures::default()
        }
    }

    /// Compares the present with the recent past.
    pub(crate) fn observe(&self, status: &ClusterStatus) -> Observed {
        let now = self.counts();
        let pending_sync = self.syncs.pending().max(status.disk_stall.unwrap_or_default());
        let now_ms = self.cluster.now_ms();
        let pauses = status.pauses.iter().map(|pause| {
            let age_ms = u64::try_from(pause.ended.elapsed().as_millis()).unwrap_or(u64::MAX);
            PastPause { ended_ms: now_ms.saturating_sub(age_ms), length: pause.length }
        });
        let is_excluded = status.is_excluded();
        let state = self.state();
        let start = |window| state.history.start_of(window, now.at).unwrap_or(&now);
        let Findings { size_bytes, certificates, fullest_queue } = state.findings.clone();
        let lagging = state.replication.lagging(&status.groups);
        let lagging = status.nodes.iter().filter(|node| node.up && lagging.contains(&node.id));
        // Time in which this process did not run says nothing about the quorum.
        let leased_at = status.pauses.iter().map(|pause| pause.ended).fold(state.leased_at, Instant::max);
        // A cluster with older data has no leases even with a quorum.
        let expects_lease = !is_excluded && status.pending_upgrade().is_none();
        Observed {
            is_cut_off: status.lease_remaining.is_none()
                && expects_lease
                && leased_at.elapsed() > LEASE_GRACE,
            broken_links: status.broken_links().map(|node| node.name.clone()).collect(),
            pauses: pauses.collect(),
            // An excluded node may be the only one that knows no leader.
            leaderless_shards: if is_excluded {
                0
            } else {
                state.replication.leaderless(&status.groups, status.id)
            },
            lagging_nodes: lagging.map(|node| node.name.clone()).collect(),
            drops: now.drops_since(start(RECENT)).collect(),
            syncs: now.syncs.since(&start(RECENT_SYNCS).syncs),
            pending_sync,
            size_bytes,
            certificates,
            fullest_queue,
            stalled_outboxes: state.stalled_outboxes.clone(),
        }
    }
}
