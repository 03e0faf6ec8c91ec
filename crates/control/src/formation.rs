//! How a cluster comes to be, once: nodes introduce themselves, and when as many empty ones as expected
//! see each other, the one with the smallest id writes the formation to every volume.
//!
//! A node with a formation on its volume never forms another, whatever it sees, and an empty node that sees a node with
//! one asks to join instead (`joining.rs`). Members may be started in any order, and a crash between two volumes is
//! healed by asking again. Start at [`Forming::introduce`].
//!
//! Empty nodes form no second cluster while a node of the first is up. When all nodes that have it are down they cannot know:
//! then they form one only if as many as expected are there, so with `bootstrap_expect` as large as the cluster was that takes
//! the loss of as many disks. With 0 a node only ever joins. A node with peers forms none by itself, for a peer's name may be
//! resolved late.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use zwerm_peers::Peers;
use zwerm_peers::proto::{Formation, Introduction};
use zwerm_raft::NodeId;

use crate::card::Card;
use crate::here::Here;
use crate::joining::ask_to_join;
use crate::levels::{self, Ceiling};
use crate::membership::Membership;
use crate::rollback::RollbackDetector;

/// Between two rounds of introductions while the cluster is not formed, and after.
const ROUND: Duration = Duration::from_millis(200);
const ROUND_FORMED: Duration = Duration::from_secs(5);
/// How long a starting node waits for peers that neither answer nor refuse its greeting.
const FIRST_GREETINGS: Duration = Duration::from_secs(1);
/// An introduction older than this does not count for forming.
const FRESH: Duration = Duration::from_secs(3);
/// One older than this is not passed on: members introduce themselves every [`ROUND_FORMED`].
const RECENT: Duration = Duration::from_secs(8);

/// Who introduced itself, and when.
#[derive(Debug, Default)]
struct Acquaintances(Mutex<BTreeMap<NodeId, (Introduction, Instant)>>);

impl Acquaintances {
    fn note(&self, introduction: Introduction) {
        self.0.lock().insert(introduction.id, (introduction, Instant::now()));
    }

    fn fresh(&self) -> Vec<Introduction> {
        self.within(FRESH)
    }

    fn within(&self, age: Duration) -> Vec<Introduction> {
        let known = self.0.lock();
        known
            .values()
            .filter(|(_, at)| at.elapsed() < age)
            .map(|(introduction, _)| introduction.clone())
            .collect()
    }
}

/// What a new cluster is to be, and whom this node asks.
#[derive(Debug, Clone)]
pub struct Wanted {
    /// Other nodes, host:port; itself may be among them.
    pub peers: Vec<String>,
    /// How many empty nodes form a new cluster.
    pub nodes: usize,
    /// Its shards.
    pub shards: u32,
    /// Replicas of a shard.
    pub replicas: u32,
}

/// How this node finds the others, and a cluster.
#[derive(Debug)]
pub struct Forming {
    here: Here,
    card: Arc<Card>,
    membership: Arc<Membership>,
    peers: Peers,
    ceiling: Ceiling,
    wanted: Wanted,
    met: Acquaintances,
    /// How forming stands, for people.
    forming: Mutex<String>,
    /// A peer belongs to another cluster; for people.
    foreign: Mutex<Option<String>>,
    departed: CancellationToken,
    rollbacks: Arc<RollbackDetector>,
    /// Cancelled when each peer was greeted once.
    greeted: CancellationToken,
}

impl Forming {
    /// `card` is shown to whoever is met.
    #[must_use]
    pub fn new(
        here: Here,
        (card, membership): (Arc<Card>, Arc<Membership>),
        (peers, rollbacks): (Peers, Arc<RollbackDetector>),
        ceiling: Ceiling,
        wanted: Wanted,
    ) -> Self {
        let (met, forming, foreign) = (Acquaintances::default(), Mutex::default(), Mutex::default());
        let (departed, greeted) = (CancellationToken::new(), CancellationToken::new());
        Self {
            here,
            card,
            membership,
            peers,
            ceiling,
            wanted,
            met,
            forming,
            foreign,
            departed,
            rollbacks,
            greeted,
        }
    }

    /// Waits until the peers have had their chance to say that this node was rolled back, which must come before its first vote.
    pub async fn greeted(&self) {
        tokio::time::timeout(FIRST_GREETINGS, self.greeted.cancelled()).await.unwrap_or_default();
    }

    /// Cancelled when this node belongs to its cluster no longer.
    #[must_use]
    pub fn departed(&self) -> &CancellationToken {
        &self.departed
    }

    /// Introduces this node to its peers until it stops, and forms the cluster if there is none.
    pub async fn introduce(&self) {
        let mut reported = None;
        let mut round = 0;
        loop {
            // Whether others live under its own address matters only as long as it may have to form a cluster by itself.
            let own = self.membership.formation().map(|_| self.card.introduction().cluster_addr);
            let others = self.wanted.peers.iter().filter(|address| own.as_ref() != Some(address));
            let hellos = others.map(|address| self.greet(address));
            let is_alone = futures::future::join_all(hellos).await.into_iter().all(|is_self| is_self);
            self.greeted.cancel();
            if self.membership.formation().is_none() {
                let state = self.try_form(round, is_alone).await;
                if reported.as_ref() != Some(&state) {
                    tracing::info!("{state}");
                    *self.forming.lock() = state.clone();
                    reported = Some(state);
                }
            }
            self.note_foreign();
            round += 1;
            let settled = self.membership.formation().is_some() && self.remind().await;
            tokio::time::sleep(if settled { ROUND_FORMED } else { ROUND }).await;
        }
    }

    /// Notes, and logs once, that a peer belongs to another cluster than this node.
    fn note_foreign(&self) {
        let Some(own) = self.membership.cluster_id() else { return };
        let fresh = self.met.fresh();
        let is_foreign = |node: &&Introduction| !node.cluster_id.is_empty() && node.cluster_id != own;
        let foreign = fresh.iter().find(is_foreign).map(|node| {
            format!(
                "node {} belongs to cluster {}, this one to {own}: correct cluster.peers, or start one of them with an \
                 empty data directory",
                node.name, node.cluster_id
            )
        });
        let mut noted = self.foreign.lock();
        if *noted != foreign {
            if let Some(foreign) = &foreign {
                tracing::error!("{foreign}");
            }
            *noted = foreign;
        }
    }

    /// True if it is this node itself that answers there.
    async fn greet(&self, address: &str) -> bool {
        match self.peers.hello(address, self.card.introduction()).await {
            Ok(introduction) => {
                let same_cluster =
                    self.membership.cluster_id().is_some_and(|own| own == introduction.cluster_id);
                if introduction.removed && same_cluster {
                    self.departed.cancel();
                }
                if same_cluster {
                    self.ceiling.hear(introduction.level);
                    self.rollbacks.accept(introduction.id, introduction.progress);
                }
                for other in introduction.known.iter().filter(|_| same_cluster) {
                    self.peers.learn(other.id, other.incarnation, &other.cluster_addr);
                }
                let is_self = introduction.id == self.here.own.id;
                self.meet(introduction);
                is_self
            }
            Err(error) => {
                tracing::trace!(address, %error, "a peer did not answer");
                false
            }
        }
    }

    /// One try at forming a cluster, or at joining one that is there; says where it stands. `is_alone`: all
    /// peers, if any, are this node itself.
    async fn try_form(&self, round: usize, is_alone: bool) -> String {
        let mut fresh = self.met.fresh();
        let members: Vec<&Introduction> = fresh.iter().filter(|node| !node.cluster_id.is_empty()).collect();
        if let (Some(one), Some(other)) = differing(&members) {
            return format!(
                "the peers belong to different clusters: node {} to {}, node {} to {}; correct cluster.peers",
                one.name, one.cluster_id, other.name, other.cluster_id
            );
        }
        if let Some(member) = members.get(round.checked_rem(members.len()).unwrap_or_default()) {
            return self.join(member).await;
        }
        fresh.push(self.card.introduction());
        fresh.sort_by_key(|node| node.id);
        fresh.dedup_by_key(|node| node.id);
        let expected = self.wanted.nodes;
        if let Some(name) = twice(&fresh) {
            return format!("two of the nodes are named {name:?}: give each a name of its own (node.name)");
        }
        if expected == 0 {
            return "waiting for a node of a cluster to join: bootstrap_expect is 0, so none is formed"
                .to_owned();
        }
        if expected == 1 && !is_alone {
            // A name may be resolved late, and who lives there may have a cluster.
            return "waiting for a peer of a cluster to join: a node with peers forms none by itself (to form one with them, \
                    set cluster.bootstrap_expect to their number; to begin alone, leave cluster.peers empty)"
                .to_owned();
        }
        if fresh.len() != expected {
            return format!("waiting for nodes to form a cluster: {} of {expected} are here", fresh.len());
        }
        if fresh.first().map(|node| node.id) != Some(self.here.own.id) {
            return "all nodes are here; the one with the smallest id forms the cluster".to_owned();
        }
        let (shards, replicas) = (self.wanted.shards, self.wanted.replicas);
        let level = match levels::beginning(&fresh, replicas) {
            Ok(level) => level,
            Err(reason) => return reason,
        };
        let cluster_id = format!("{:032x}", rand::random::<u128>());
        let formation = Formation { cluster_id, members: fresh, shards, joined: false, level, replicas };
        match self.membership.accept(formation).await {
            Ok(()) => "forming the cluster".to_owned(),
            Err(reason) => format!("cannot form the cluster: {reason}"),
        }
    }

    /// Asks the members that do not know of the formation yet; true when all have said that they do.
    async fn remind(&self) -> bool {
        let Some(formation) = self.membership.formation().filter(|formation| !formation.joined) else {
            return true;
        };
        let control = self.here.control.state();
        let is_member = |node: &Introduction| !control.is_formed() || control.node(node.id).is_some();
        let fresh = self.met.fresh();
        let others = formation.members.iter().filter(|node| node.id != self.here.own.id && is_member(node));
        let mut settled = true;
        for member in others {
            let known = fresh.iter().find(|node| node.id == member.id);
            if known.is_some_and(|node| !node.cluster_id.is_empty()) {
                continue;
            }
            settled = false;
            if known.is_none() {
                continue;
            }
            match self.peers.form(member.id, formation.clone()).await {
                Ok(reply) if reply.accepted => {}
                Ok(reply) => {
                    tracing::error!(node = member.name, reason = reply.reason, "a node refuses the cluster")
                }
                Err(error) => {
                    tracing::debug!(node = member.name, %error, "a node could not be told of the cluster")
                }
            }
        }
        settled
    }

    /// One try at joining; says where it stands.
    async fn join(&self, member: &Introduction) -> String {
        let cluster = &member.cluster_id;
        let own = self.card.introduction();
        let formation = match ask_to_join(&self.peers, own, self.ceiling.levels(), member).await {
            Ok(formation) => formation,
            Err(state) => return state,
        };
        match self.membership.accept(formation).await {
            Ok(()) => format!("joining cluster {cluster}"),
            Err(reason) => format!("cannot join cluster {cluster}: {reason}"),
        }
    }

    /// Notes who another node is and where.
    pub fn meet(&self, introduction: Introduction) {
        // A damaged node that looks for its cluster greets with the ID 0.
        if ![0, self.here.own.id].contains(&introduction.id) {
            self.peers.learn(introduction.id, introduction.incarnation, &introduction.cluster_addr);
            self.met.note(Introduction { known: Vec::new(), progress: None, ..introduction });
        }
    }

    /// Members of this node's cluster that introduced themselves just now.
    #[must_use]
    pub fn members_met(&self) -> Vec<Introduction> {
        let Some(own) = self.membership.cluster_id() else { return Vec::new() };
        let mut met = self.met.within(RECENT);
        met.retain(|node| node.cluster_id == own);
        met
    }

    /// How forming stands, for people.
    #[must_use]
    pub fn progress(&self) -> String {
        self.forming.lock().clone()
    }

    /// A peer belongs to another cluster: why that is wrong, for people.
    #[must_use]
    pub fn foreign(&self) -> Option<String> {
        self.foreign.lock().clone()
    }
}

/// Two nodes of different clusters, if there are.
fn differing<'a>(members: &[&'a Introduction]) -> (Option<&'a Introduction>, Option<&'a Introduction>) {
    let first = members.first().copied();
    let differs = |node: &&&Introduction| first.is_some_and(|first| first.cluster_id != node.cluster_id);
    (first, members.iter().find(differs).copied())
}

/// A name that two nodes have.
fn twice(nodes: &[Introduction]) -> Option<&str> {
    let mut names: Vec<&str> =
        nodes.iter().map(|node| node.name.as_str()).filter(|name| !name.is_empty()).collect();
    names.sort_unstable();
    names.windows(2).find_map(|pair| match pair {
        [one, other] if one == other => Some(*one),
        _ => None,
    })
}
