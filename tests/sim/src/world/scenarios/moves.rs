//! Scenarios in which a node fails during a shard move, so that the move cannot complete (P15).

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use zwerm_cluster::{GroupId, GroupStatus, Role};
use zwerm_wire::QoS;

use crate::client::Plan;
use crate::net::HostId;
use crate::node::Node;
use crate::world::World;

const TOPIC: &str = "t/a";
/// How long a node that has returned may take to get its replicas back.
const RETURN_MS: u64 = 20_000;

/// The four nodes of a shard move.
#[derive(Debug, Clone, Copy)]
struct ShardMove {
    shard: u32,
    /// The leader, which is a voter before and after the move.
    leader: HostId,
    /// The follower that is a voter before and after the move.
    staying: HostId,
    outgoing: HostId,
    incoming: HostId,
}

/// A shard's voters, and the target of its move.
struct Placement {
    voters: Vec<HostId>,
    next: Vec<HostId>,
}

impl World {
    pub(super) fn follower_fails_during_move(&mut self) -> anyhow::Result<()> {
        let moving = self.run_until_move(Self::is_in_joint_consensus)?;
        self.stop(moving.staying)?;
        self.wait_for_new_voters(moving)?;

        let plan = Plan::persistent().subscribed(TOPIC, QoS::AtLeastOnce);
        let subscriber = self.connect(&self.name_in(moving.shard, "subscriber")?, moving.outgoing, plan)?;
        let publisher = self.connect("publisher", moving.leader, Plan::clean())?;
        self.publish(publisher, TOPIC, QoS::AtLeastOnce, 1)?;
        self.wait_received(subscriber, 1)?;
        ensure!(self.waits_for(moving, moving.staying), "the outgoing node could not use the shard");
        self.resume(moving.staying)?;
        self.wait_for_moves()
    }

    pub(super) fn leader_fails_during_move(&mut self) -> anyhow::Result<()> {
        // The first moves can begin before the node has deleted its old replicas, which may campaign anyway.
        let moving = self.run_until_move(|world, moving| {
            let mut placements =
                (0..world.topology.shards).filter_map(|shard| world.placement(moving.leader, shard));
            world.is_in_joint_consensus(moving)
                && placements.any(|placement| placement.voters.contains(&moving.incoming))
        })?;
        // The old followers miss the last entry, so only the new replica can be elected.
        self.stall(moving.leader, moving.staying);
        self.slow_down(moving.leader, moving.outgoing);
        self.wait_for_new_voters(moving)?;
        self.crash(moving.leader)?;
        self.cut(moving.leader, moving.staying);
        self.cut(moving.leader, moving.outgoing);

        let is_elected = |world: &Self| world.leads(moving.incoming, moving.shard);
        self.wait_until("the new replica leads the shard", is_elected)?;
        // The failed leader is replaced, which must not delete the replica that the quorum needs.
        self.wait_declared_down(moving.leader)?;
        self.wait_for_moves()?;
        self.restart(moving.leader)?;
        self.rejoin(moving.leader)
    }

    pub(super) fn outgoing_replica_leads(&mut self) -> anyhow::Result<()> {
        // The voter with the lowest ID is the first choice as a successor.
        let moving = self.run_until_move(|world, moving| {
            moving.leader < moving.staying.min(moving.incoming) && world.is_untouched(moving)
        })?;
        // Only the outgoing replica gets the next entry, so only it can be elected.
        self.stall(moving.leader, moving.staying);
        self.stall(moving.leader, moving.incoming);
        self.wait_until("the outgoing replica is ahead", |world| {
            let last_log = |host| world.replica(host, moving.shard).map(|status| status.last_log);
            last_log(moving.outgoing) > last_log(moving.staying)
        })?;
        self.stop(moving.leader)?;

        self.wait_until("the shard has a leader that stays", |world| {
            world.leads(moving.staying, moving.shard) || world.leads(moving.incoming, moving.shard)
        })?;
        ensure!(self.waits_for(moving, moving.leader), "the shard had no leader that stays");
        self.resume(moving.leader)?;
        self.rejoin(moving.leader)?;
        self.wait_for_moves()
    }

    /// Lets a node lose its replicas and return, and runs until one of the moves back to it meets a condition.
    fn run_until_move(&mut self, condition: fn(&Self, ShardMove) -> bool) -> anyhow::Result<ShardMove> {
        let highest = self.topology.nodes;
        let incoming = if self.roles()?.control_leader == highest { highest - 1 } else { highest };
        self.crash(incoming)?;
        self.wait_until("the failed node is replaced", |world| {
            let mut running = world.nodes.iter().filter_map(Node::parts);
            running.all(|parts| !parts.cluster.control.state().hosts_replicas(incoming))
        })?;
        self.restart(incoming)?;
        for _ in 0..RETURN_MS {
            self.run_for(1)?;
            let mut moves = (0..self.topology.shards).filter_map(|shard| self.move_to(incoming, shard));
            if let Some(moving) = moves.find(|moving| condition(self, *moving)) {
                return Ok(moving);
            }
        }
        bail!("no such move to node {incoming} began")
    }

    fn move_to(&self, incoming: HostId, shard: u32) -> Option<ShardMove> {
        let leader = self.shard_leader(shard)?;
        let Placement { voters, next } = self.placement(leader, shard)?;
        let outgoing = *voters.iter().find(|node| !next.contains(node))?;
        let staying = *next.iter().find(|node| ![leader, incoming].contains(node))?;
        let moving = ShardMove { shard, leader, staying, outgoing, incoming };
        (next.contains(&leader) && !voters.contains(&incoming)).then_some(moving)
    }

    fn is_untouched(&self, moving: ShardMove) -> bool {
        let status = self.replica(moving.leader, moving.shard);
        status.is_some_and(|status| status.learners.is_empty() && !status.voters.contains(&moving.incoming))
    }

    fn is_in_joint_consensus(&self, moving: ShardMove) -> bool {
        let voters = BTreeSet::from([moving.leader, moving.staying, moving.outgoing, moving.incoming]);
        self.replica(moving.leader, moving.shard).is_some_and(|status| status.voters == voters)
    }

    fn wait_for_new_voters(&mut self, moving: ShardMove) -> anyhow::Result<()> {
        self.wait_until("the new replica has the entry with the new voters", |world| {
            let replica = |host| world.replica(host, moving.shard);
            replica(moving.leader).zip(replica(moving.incoming)).is_some_and(|(leader, incoming)| {
                !leader.voters.contains(&moving.outgoing) && incoming.last_log == leader.last_log
            })
        })
    }

    /// Returns whether the move still waits for a failed node. Its replacement would end the situation.
    fn waits_for(&self, moving: ShardMove, failed: HostId) -> bool {
        self.placement(moving.outgoing, moving.shard)
            .is_some_and(|placement| placement.next.contains(&failed))
    }

    /// Waits until no shard moves, and every shard has a leader without learners.
    fn wait_for_moves(&mut self) -> anyhow::Result<()> {
        self.wait_until("all moves have completed", |world| {
            (0..world.topology.shards).all(|shard| {
                world.shard_leader(shard).is_some_and(|leader| {
                    world.placement(leader, shard).is_some_and(|placement| placement.next.is_empty())
                        && world.replica(leader, shard).is_some_and(|status| status.learners.is_empty())
                })
            })
        })
    }

    fn leads(&self, host: HostId, shard: u32) -> bool {
        self.replica(host, shard).is_some_and(|status| status.state == Role::Leader)
    }

    fn replica(&self, host: HostId, shard: u32) -> Option<GroupStatus> {
        self.nodes.iter().find(|node| node.host == host)?.group(GroupId(shard + 1))
    }

    fn placement(&self, host: HostId, shard: u32) -> Option<Placement> {
        let parts = self.nodes.iter().find(|node| node.host == host)?.parts()?;
        let control = parts.cluster.control.state();
        let placement = control.placement_of(shard)?;
        Some(Placement { voters: placement.voters.clone(), next: placement.next.clone() })
    }
}
