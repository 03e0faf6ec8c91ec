//! The steps that scenarios are written in: they add clients to chosen nodes, inject faults and wait for conditions.
//!
//! A step that waits fails the scenario after a timeout, so a scenario cannot pass without reaching its situation. Start
//! at [`World::roles`].

use anyhow::{Context as _, ensure};
use zwerm_cluster::{GroupId, Role};
use zwerm_oracle::{Event, EventKind};
use zwerm_wire::QoS;

use crate::client::{Client, Plan};
use crate::net::HostId;
use crate::node::Node;
use crate::world::World;

/// How long a scenario waits for a condition.
const TIMEOUT_MS: u64 = 20_000;
/// The interval at which a condition is checked.
const CHECK_INTERVAL_MS: u64 = 10;
/// The delay of a slow link. It is far above that of the other links, and far below the timeouts of leases and elections.
pub(super) const SLOW_LINK_MS: u64 = 200;
/// Long enough for a command to be committed and applied everywhere over healthy links.
pub(super) const COMMIT_MS: u64 = 150;
/// The first host ID of the clients of a scenario.
const FIRST_HOST: HostId = 20_000;

const CONTROL: GroupId = GroupId(0);

/// The three nodes of a cluster, by what they lead.
#[derive(Debug, Clone, Copy)]
pub(super) struct Roles {
    pub(super) control_leader: HostId,
    /// The leader of `shard`.
    pub(super) shard_leader: HostId,
    /// The node that leads neither the control group nor `shard`.
    pub(super) follower: HostId,
    pub(super) shard: u32,
}

/// The three nodes of a cluster, by their part in a suspension.
#[derive(Debug, Clone, Copy)]
pub(super) struct Followers {
    /// The leader of the control group.
    pub(super) leader: HostId,
    pub(super) healthy: HostId,
    /// The follower with the higher ID, which is the one that is suspended if the link between them breaks.
    pub(super) faulty: HostId,
}

/// Identifies a client of a scenario.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClientIndex(usize);

impl World {
    /// Waits until the leaders have settled, and returns the nodes by their roles.
    pub(super) fn roles(&mut self) -> anyhow::Result<Roles> {
        self.wait_until("each shard is led by its preferred node", Self::has_preferred_leaders)?;
        let control_leader = self.control_leader()?;
        let (shard, shard_leader) = (0..self.topology.shards)
            .filter_map(|shard| Some((shard, self.shard_leader(shard)?)))
            .find(|(_, leader)| *leader != control_leader)
            .context("the leader of the control group leads all shards")?;
        let mut hosts = self.nodes.iter().map(|node| node.host);
        let follower = hosts.find(|host| ![control_leader, shard_leader].contains(host));
        Ok(Roles { control_leader, shard_leader, follower: follower.context("a node is missing")?, shard })
    }

    /// Waits until the leaders have settled, and returns the nodes by their part in a suspension.
    pub(super) fn followers(&mut self) -> anyhow::Result<Followers> {
        let Roles { control_leader, shard_leader, follower, .. } = self.roles()?;
        Ok(Followers {
            leader: control_leader,
            healthy: shard_leader.min(follower),
            faulty: shard_leader.max(follower),
        })
    }

    fn has_preferred_leaders(&self) -> bool {
        let Some(parts) = self.nodes[0].parts() else { return false };
        let control = parts.cluster.control.state();
        let mut placements = control.placement().iter();
        placements.all(|placement| self.shard_leader(placement.shard) == placement.voters.first().copied())
            && self.leader(CONTROL).is_some()
            && self.is_ready()
    }

    fn leader(&self, group: GroupId) -> Option<HostId> {
        let leads = |node: &&Node| node.group(group).is_some_and(|status| status.state == Role::Leader);
        self.nodes.iter().find(leads).map(|node| node.host)
    }

    pub(super) fn control_leader(&self) -> anyhow::Result<HostId> {
        self.leader(CONTROL).context("the control group has no leader")
    }

    pub(super) fn shard_leader(&self, shard: u32) -> Option<HostId> {
        self.leader(GroupId(shard + 1))
    }

    /// Returns whether every shard has a leader other than `node`.
    pub(super) fn leads_no_shard(&self, node: HostId) -> bool {
        (0..self.topology.shards).all(|shard| self.shard_leader(shard).is_some_and(|leader| leader != node))
    }

    /// Returns a client ID or topic that begins with `prefix` and belongs to `shard`.
    pub(super) fn name_in(&self, shard: u32, prefix: &str) -> anyhow::Result<String> {
        let parts = self.nodes.iter().find_map(Node::parts).context("no node is running")?;
        let mut names = (0..1_000).map(|number| format!("{prefix}{number}"));
        names.find(|name| parts.cluster.shard_of(name) == Some(shard)).context("no name belongs to the shard")
    }

    /// Returns a client ID or topic that begins with `prefix` and belongs to a shard that `node` leads.
    pub(super) fn name_led_by(&self, node: HostId, prefix: &str) -> anyhow::Result<String> {
        let shard = (0..self.topology.shards).find(|shard| self.shard_leader(*shard) == Some(node));
        self.name_in(shard.with_context(|| format!("node {node} leads no shard"))?, prefix)
    }

    /// Returns the host that the next client will have.
    pub(super) fn next_host(&self) -> HostId {
        FIRST_HOST + self.pinned.len() as u64
    }

    /// Returns the host of a new client that always connects to `node`.
    pub(super) fn host_at(&mut self, node: HostId) -> HostId {
        let host = self.next_host();
        self.pinned.insert(host, node);
        host
    }

    /// Adds a client that connects to `node` in the next step.
    pub(super) fn add_client(&mut self, name: &str, node: HostId, plan: Plan) -> ClientIndex {
        let index = ClientIndex(self.clients.len());
        let host = self.host_at(node);
        self.clients.push(Client::new(name, host, plan, self.rng.fork()));
        index
    }

    /// Connects a new client to `node`, and waits until it has its subscriptions.
    pub(super) fn connect(&mut self, name: &str, node: HostId, plan: Plan) -> anyhow::Result<ClientIndex> {
        let index = self.add_client(name, node, plan);
        self.wait_settled(index)?;
        Ok(index)
    }

    pub(super) fn client(&mut self, ClientIndex(index): ClientIndex) -> &mut Client {
        &mut self.clients[index]
    }

    /// Lets a client open a second connection to `node`, without closing its first one.
    pub(super) fn move_client(&mut self, client: ClientIndex, node: HostId) {
        let host = self.client(client).host();
        self.pinned.insert(host, node);
        self.client(client).take_over();
    }

    /// Lets a client give up on its connection or attempt, and connect to `node`.
    pub(super) fn switch_node(&mut self, client: ClientIndex, node: HostId) {
        let host = self.client(client).host();
        self.pinned.insert(host, node);
        self.client(client).retry();
    }

    /// Like [`switch_node`](Self::switch_node), and waits until the client has nothing pending.
    pub(super) fn retry_at(&mut self, client: ClientIndex, node: HostId) -> anyhow::Result<()> {
        self.switch_node(client, node);
        self.wait_settled(client)
    }

    /// Waits until the second connection of a client is accepted.
    pub(super) fn wait_reconnected(&mut self, client: ClientIndex) -> anyhow::Result<()> {
        let name = self.client(client).name.clone();
        let is_accepted = |event: &Event| {
            event.client == name && event.connection == 2 && matches!(event.kind, EventKind::ConnAck { .. })
        };
        self.wait_until("the new connection is accepted", |world| world.count(is_accepted) > 0)
    }

    /// Publishes `count` messages, and waits for their acknowledgments.
    pub(super) fn publish(
        &mut self,
        client: ClientIndex,
        topic: &str,
        qos: QoS,
        count: usize,
    ) -> anyhow::Result<()> {
        (0..count).for_each(|_| self.client(client).queue_publish(topic, qos, false));
        self.wait_settled(client)
    }

    /// Waits until a client has sent what it was told to, and all of that is acknowledged.
    pub(super) fn wait_settled(&mut self, ClientIndex(index): ClientIndex) -> anyhow::Result<()> {
        let description = format!("{} has nothing pending", self.clients[index].name);
        self.wait_until(&description, |world| world.clients[index].is_settled())
    }

    /// Waits until a client has received `count` messages in all.
    pub(super) fn wait_received(&mut self, client: ClientIndex, count: usize) -> anyhow::Result<()> {
        let description = format!("{} has received {count} messages", self.client(client).name);
        self.wait_until(&description, |world| world.received(client) >= count)
    }

    /// Returns the number of messages that a client has received.
    pub(super) fn received(&self, ClientIndex(index): ClientIndex) -> usize {
        let name = &self.clients[index].name;
        self.count(|event| event.client == *name && matches!(event.kind, EventKind::Delivered { .. }))
    }

    pub(super) fn events_of(&self, ClientIndex(index): ClientIndex) -> impl Iterator<Item = &Event> {
        let name = &self.clients[index].name;
        self.recorder.history.events().iter().filter(move |event| event.client == *name)
    }

    /// Waits until a node that is running knows that `host` was declared down.
    pub(super) fn wait_declared_down(&mut self, host: HostId) -> anyhow::Result<()> {
        self.wait_until(&format!("node {host} is declared down"), |world| {
            let mut running = world.nodes.iter().filter_map(Node::parts);
            running.any(|parts| parts.cluster.control.state().node(host).is_some_and(|node| !node.up))
        })
    }

    /// Returns whether `host` is suspended in the state that `observer` has applied.
    pub(super) fn is_suspended(&self, observer: HostId, host: HostId) -> bool {
        let mut observers = self.nodes.iter().filter(|node| node.host == observer).filter_map(Node::parts);
        observers.any(|parts| parts.cluster.control.is_suspended(host))
    }

    pub(super) fn wait_suspended(&mut self, observer: HostId, host: HostId) -> anyhow::Result<()> {
        self.wait_until(&format!("node {observer} knows that node {host} is suspended"), |world| {
            world.is_suspended(observer, host)
        })
    }

    pub(super) fn is_node_ready(&self, host: HostId) -> bool {
        self.nodes.iter().any(|node| node.host == host && node.not_ready().is_empty())
    }

    /// Returns the number of such events in the history.
    pub(super) fn count(&self, is_counted: impl Fn(&Event) -> bool) -> usize {
        self.recorder.history.events().iter().filter(|event| is_counted(event)).count()
    }

    pub(super) fn wait_until(
        &mut self,
        description: &str,
        condition: impl Fn(&Self) -> bool,
    ) -> anyhow::Result<()> {
        let deadline_ms = self.now_ms + TIMEOUT_MS;
        while !condition(self) {
            ensure!(self.now_ms < deadline_ms, "timed out waiting until {description}");
            self.run_for(CHECK_INTERVAL_MS)?;
        }
        Ok(())
    }

    /// Runs nodes and clients. From its first fault on, a scenario counts as disturbed.
    pub(super) fn run_for(&mut self, ms: u64) -> anyhow::Result<()> {
        for _ in 0..ms {
            if self.nemesis.disturbed_ms.is_some() {
                self.nemesis.disturb(self.now_ms);
            }
            self.step(true)?;
        }
        Ok(())
    }

    fn record_fault(&mut self, description: String) {
        self.nemesis.disturb(self.now_ms);
        self.recorder.fault(self.now_ms, description);
    }

    /// Holds back everything that `from` sends to `to`.
    pub(super) fn stall(&mut self, from: HostId, to: HostId) {
        self.record_fault(format!("the link from {from} to {to} is stalled"));
        self.net.stall(from, to);
    }

    /// Holds back everything between a node and all other nodes.
    pub(super) fn stall_node(&mut self, host: HostId) {
        for other in (1..=self.topology.nodes).filter(|other| *other != host) {
            self.stall(host, other);
            self.stall(other, host);
        }
    }

    /// Holds back both directions of the connections that `opener` opens to `acceptor`. Those carry a leader's log,
    /// while a follower opens the connection for its lease.
    pub(super) fn stall_opened_by(&mut self, opener: HostId, acceptor: HostId) {
        self.record_fault(format!("the connections from {opener} to {acceptor} are stalled"));
        self.net.stall_opened_by(opener, acceptor);
    }

    /// Delays everything that `from` sends to `to` by [`SLOW_LINK_MS`].
    pub(super) fn slow_down(&mut self, from: HostId, to: HostId) {
        self.record_fault(format!("the link from {from} to {to} is slow"));
        self.net.delay(from, to, Some((SLOW_LINK_MS, SLOW_LINK_MS + 1)));
    }

    /// Resets the connections between two hosts, which loses the data in flight, and refuses new ones.
    pub(super) fn cut(&mut self, one: HostId, other: HostId) {
        self.record_fault(format!("the link between {one} and {other} is cut"));
        self.net.cut(one, other);
    }

    /// Like [`cut`](Self::cut), but new connections fail as if nothing listened.
    pub(super) fn reject(&mut self, one: HostId, other: HostId) {
        self.record_fault(format!("a firewall rejects the traffic between {one} and {other}"));
        self.net.reject(one, other);
    }

    /// Ends all faults of the link between two hosts.
    pub(super) fn heal(&mut self, one: HostId, other: HostId) {
        self.record_fault(format!("repaired: the link between {one} and {other}"));
        self.net.heal(one, other);
        self.net.delay(one, other, None);
        self.net.delay(other, one, None);
    }

    /// Cuts the links between a node and all other nodes.
    pub(super) fn isolate(&mut self, host: HostId) {
        (1..=self.topology.nodes).filter(|other| *other != host).for_each(|other| self.cut(host, other));
    }

    /// Ends all faults of a node's links to other nodes, and waits until it is ready.
    pub(super) fn rejoin(&mut self, host: HostId) -> anyhow::Result<()> {
        (1..=self.topology.nodes).filter(|other| *other != host).for_each(|other| self.heal(host, other));
        self.wait_until(&format!("node {host} is ready"), |world| world.is_node_ready(host))
    }

    /// Stops the process of a node for `ms`, while everything else runs.
    pub(super) fn pause(&mut self, host: HostId, ms: u64) -> anyhow::Result<()> {
        self.stop(host)?;
        self.run_for(ms)?;
        self.resume(host)
    }

    /// Stops the process of a node until [`resume`](Self::resume).
    pub(super) fn stop(&mut self, host: HostId) -> anyhow::Result<()> {
        self.record_fault(format!("Stop {host}"));
        self.node(host)?.pause();
        Ok(())
    }

    pub(super) fn resume(&mut self, host: HostId) -> anyhow::Result<()> {
        self.record_fault(format!("repaired: Continue({host})"));
        self.node(host)?.resume();
        Ok(())
    }

    /// Makes the syncs of all disks take `extra_ms` longer than normal.
    pub(super) fn slow_down_disks(&mut self, extra_ms: u64) {
        self.record_fault(format!("all syncs take {extra_ms} ms longer than normal"));
        self.nodes.iter().for_each(|node| node.disk.slow_down(extra_ms));
    }

    pub(super) fn hang_disks(&mut self, until_ms: u64) {
        self.record_fault(format!("all disks hang until {until_ms} ms"));
        self.nodes.iter().for_each(|node| node.disk.hang_until(until_ms));
    }

    /// Sets whether a node drains, which makes it transfer the groups that it leads.
    pub(super) fn set_draining(&mut self, host: HostId, is_draining: bool) -> anyhow::Result<()> {
        let parts = self.node(host)?.parts().context("the node is not running")?;
        parts.cluster.set_draining(is_draining);
        Ok(())
    }

    pub(super) fn node(&mut self, host: HostId) -> anyhow::Result<&mut Node> {
        self.nodes
            .iter_mut()
            .find(|node| node.host == host)
            .with_context(|| format!("there is no node {host}"))
    }

    /// Cuts the power of a node.
    pub(super) fn crash(&mut self, host: HostId) -> anyhow::Result<()> {
        self.record_fault(format!("Crash {host}"));
        let rng = self.rng.fork();
        self.node(host)?.crash(rng);
        Ok(())
    }

    pub(super) fn restart(&mut self, host: HostId) -> anyhow::Result<()> {
        self.record_fault(format!("repaired: Start({host})"));
        let now_ms = self.now_ms;
        let rng = self.rng.fork();
        self.node(host)?.start(now_ms, rng)
    }
}
