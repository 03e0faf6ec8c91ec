//! Tests of groups whose disks are slow or hung, with the default timings and a simulated clock.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::fixture::{Cluster, GROUP, command};
use crate::consensus::{LogId, Vote};
use crate::proto::{self, append_reply, reply, request};
use crate::{Config, DiskWork, Group, GroupId, HandleError, NodeId};

const SHARD: GroupId = GroupId(1);
const SECOND: Duration = Duration::from_secs(1);
const STALL: Duration = Duration::from_secs(60);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The speed of one node's disk.
#[derive(Default)]
struct Speed {
    /// The durations of its syncs, which take turns.
    syncs: Vec<Duration>,
    stalled_until: Option<Instant>,
}

impl Speed {
    fn next_sync(&mut self) -> Duration {
        let sync = self.syncs.pop().inspect(|sync| self.syncs.insert(0, *sync)).unwrap_or(ms(1));
        sync + self.stalled_until.map_or(Duration::ZERO, |until| until - Instant::now())
    }
}

/// A cluster with the control group and one shard, which have the same leader.
struct Site {
    cluster: Cluster,
    disks: Vec<Arc<Mutex<Speed>>>,
    leader: NodeId,
    followers: Vec<NodeId>,
}

impl Site {
    async fn start(count: u64) -> Self {
        let disks: Vec<Arc<Mutex<Speed>>> = (0..=count).map(|_| Arc::default()).collect();
        let speeds = disks.clone();
        let config = move |node: NodeId| {
            let speed = Arc::clone(&speeds[node as usize]);
            Config {
                disk_work: DiskWork::Inline(Arc::new(move || speed.lock().next_sync())),
                ..Config::default()
            }
        };
        let cluster = Cluster::start_each(count, 2, config).await;
        sleep(5 * SECOND).await;
        let leader = cluster.group(1).leader().unwrap();
        let followers = (1..=count).filter(|node| *node != leader).collect();
        let site = Self { cluster, disks, leader, followers };
        site.shard(site.shard(1).leader().unwrap()).transfer_leader(leader).await.unwrap();
        sleep(SECOND).await;
        site
    }

    fn control(&self) -> &Group {
        self.cluster.group(self.leader)
    }

    fn shard(&self, node: NodeId) -> &Group {
        &self.cluster.nodes[&node].groups[&SHARD].0
    }

    fn slow_down(&self, node: NodeId, syncs_ms: &[u64]) {
        self.disks[node as usize].lock().syncs = syncs_ms.iter().copied().map(ms).collect();
    }

    fn stall(&self, nodes: &[NodeId]) {
        for node in nodes {
            self.disks[*node as usize].lock().stalled_until = Some(Instant::now() + STALL);
        }
    }

    fn terms(&self) -> Vec<u64> {
        let groups = self.cluster.nodes.values().flat_map(|node| node.groups.values());
        groups.map(|(group, _)| group.status().term).collect()
    }

    /// Kills the leader, and returns how long it takes until both groups have a confirmed one that then stays in office.
    /// Election timeouts are random, so a rival may depose the first one.
    async fn fail_over(&mut self) -> Duration {
        let began = Instant::now();
        self.cluster.kill(self.leader).await;
        let is_led = |id| self.cluster.nodes.values().any(|node| node.groups[&id].0.confirmed().is_some());
        let mut terms = self.terms();
        let mut led_since = Instant::now();
        while led_since.elapsed() < 10 * SECOND {
            assert!(began.elapsed() < 300 * SECOND, "no leaders stay in office; the terms are {terms:?}");
            sleep(ms(50)).await;
            if !is_led(GROUP) || !is_led(SHARD) || terms != self.terms() {
                (terms, led_since) = (self.terms(), Instant::now());
            }
        }
        led_since - began
    }

    /// Sends an empty append to a follower in the name of the leader of `term`.
    async fn notify(
        &self,
        node: NodeId,
        term: u64,
        prev: LogId,
    ) -> Result<append_reply::Result, HandleError> {
        let vote = Some(Vote::new_committed(term, self.leader).into());
        let append = proto::AppendRequest { vote, prev: proto::log_id(Some(prev)), ..Default::default() };
        let request = proto::Request { request: Some(request::Request::Append(append)) };
        let host = &self.cluster.nodes[&node].host;
        let answer = host.handle(self.leader, GROUP, request.encode_to_vec().into()).await?;
        let Some(reply::Reply::Append(answer)) = proto::Reply::decode(answer).unwrap().reply else {
            panic!()
        };
        Ok(answer.result.unwrap())
    }
}

/// Proposes a command every `interval`, whatever becomes of the earlier ones, until the result is dropped.
fn keep_proposing(group: &Group, interval: Duration) -> JoinSet<()> {
    let group = group.clone();
    let mut task = JoinSet::new();
    task.spawn(async move {
        let mut proposals = JoinSet::new();
        loop {
            let group = group.clone();
            proposals.spawn(async move { group.propose(Bytes::from_static(b"load")).await });
            while proposals.try_join_next().is_some() {}
            sleep(interval).await;
        }
    });
    task
}

#[tokio::test(start_paused = true)]
async fn a_sync_in_progress_is_reported_as_a_stall() {
    let site = Site::start(1).await;
    let host = &site.cluster.nodes[&1].host;
    assert_eq!(host.disk_stall(), Duration::ZERO);
    site.stall(&[1]);
    site.control().propose(command(0, 10)).await.unwrap_err();
    assert_eq!(host.disk_stall().as_secs(), Config::default().propose_timeout.as_secs());
    sleep(STALL).await;
    assert_eq!(host.disk_stall(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn elections_finish_on_slow_disks() {
    for syncs in [&[300, 600, 450][..], &[600], &[1_000], &[2_000]] {
        for count in [3, 5] {
            let mut site = Site::start(count).await;
            (1..=count).for_each(|node| site.slow_down(node, syncs));
            site.cluster.propose(&command(0, 10)).await;
            site.fail_over().await;
            site.cluster.propose(&command(1, 10)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn elections_on_fast_disks_are_not_delayed() {
    let mut times = Vec::new();
    for _ in 0..9 {
        times.push(Site::start(3).await.fail_over().await);
    }
    times.sort_unstable();
    assert!(times[4] < 3 * SECOND, "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn an_election_finishes_if_only_one_of_two_voters_is_slow() {
    for slow in [0, 1, 0, 1] {
        let mut site = Site::start(3).await;
        site.slow_down(site.followers[slow], &[1_200]);
        site.fail_over().await;
        site.cluster.propose(&command(0, 10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn leaders_stay_confirmed_while_most_or_all_disks_are_stalled() {
    for includes_leader in [false, true] {
        let site = Site::start(3).await;
        let terms = site.terms();
        site.stall(if includes_leader { &[1, 2, 3] } else { &site.followers });
        // This is more than the writer's queue holds.
        let groups = [site.control(), site.shard(site.leader)];
        let load = groups.map(|group| keep_proposing(group, ms(20)));
        let began = Instant::now();
        while began.elapsed() < STALL {
            for group in groups {
                let age = group.confirmed().unwrap().sent_at.elapsed();
                assert!(age < ms(500), "{age:?} old after {:?}", began.elapsed());
            }
            sleep(ms(50)).await;
        }
        drop(load);
        site.cluster.propose(&command(0, 10)).await;
        assert_eq!(site.terms(), terms);
    }
}

#[tokio::test(start_paused = true)]
async fn followers_with_hung_disks_wait_for_their_leader_to_return() {
    let site = Site::start(3).await;
    let terms = site.terms();
    site.stall(&[1, 2, 3]);
    site.control().propose(command(0, 10)).await.unwrap_err();
    site.cluster.network.isolate(site.leader, 1..=3);
    sleep(5 * SECOND).await;
    site.cluster.network.heal();
    sleep(SECOND).await;
    assert!(site.control().confirmed().unwrap().sent_at.elapsed() < ms(500));
    assert_eq!(site.terms(), terms);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_follower_acknowledges_neither_unflushed_entries_nor_another_leader() {
    let site = Site::start(3).await;
    let follower = site.followers[0];
    let term = site.control().status().term;
    let id = |index| LogId { leader_id: Vote::new(term, site.leader).leader_id, index };
    let flushed = id(site.control().status().last_log);
    site.stall(&[follower]);
    let unflushed = id(site.control().propose(command(0, 10)).await.unwrap().index);
    sleep(2 * SECOND).await;
    let success = append_reply::Result::Success(proto::Empty {});
    assert_eq!(site.notify(follower, term, flushed).await, Ok(success));
    assert_eq!(site.notify(follower, term, unflushed).await, Err(HandleError::Timeout));
    let deposed = site.notify(follower, term - 1, flushed).await;
    assert!(matches!(deposed, Ok(append_reply::Result::HigherVote(_))), "{deposed:?}");
    assert_eq!(site.notify(follower, term + 1, flushed).await, Err(HandleError::Timeout));
    assert_eq!(site.notify(follower, term, flushed).await, Err(HandleError::Timeout), "it has a later vote");
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_hung_disk_commits_through_its_followers_in_order_of_priority() {
    let site = Site::start(3).await;
    site.stall(&[site.leader]);
    let mut accepted = Vec::new();
    for group in [site.shard(site.leader), site.control()] {
        let mut count = 0;
        while group.propose(command(count, 10)).await.is_ok() {
            count += 1;
        }
        accepted.push(count);
    }
    assert!(accepted[0] >= 512 && accepted[1] >= 256, "{accepted:?}");
    let waiting = [site.shard(site.leader), site.control()].map(|group| keep_proposing(group, ms(100)));
    sleep(SECOND).await;
    let index = site.control().propose_urgent(command(0, 10)).await.unwrap().index;
    for node in 1..=3 {
        site.cluster.wait_applied(node, index).await;
    }
    drop(waiting);
    assert!(site.cluster.nodes[&site.leader].host.disk_stall() > 10 * SECOND);
    site.control().transfer_leader(site.followers[0]).await.ok();
    let proposed = site.cluster.group(site.followers[0]).propose(command(1, 10)).await;
    assert!(proposed.is_ok(), "{proposed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_or_hung_follower_applies_control_entries_without_waiting_for_its_disk() {
    for is_hung in [false, true] {
        let site = Site::start(3).await;
        let follower = site.followers[0];
        site.slow_down(follower, &[200]);
        if is_hung {
            site.stall(&[follower]);
        }
        for number in 0..if is_hung { 20 } else { 200 } {
            let began = Instant::now();
            let index = site.control().propose(command(number, 10)).await.unwrap().index;
            site.cluster.wait_applied(follower, index).await;
            assert!(began.elapsed() < ms(50), "command {number} took {:?}", began.elapsed());
            sleep(ms(u64::from(number % 7) * 30)).await;
        }
    }
}
