//! Scenarios with Socket.IO clients.

use anyhow::ensure;
use zwerm_oracle::{Action, EventKind};
use zwerm_wire::QoS;

use super::script::{COMMIT_MS, Roles};
use crate::client::{BackEnd, Browser, Caller, DISCONNECT_FILTER, Plan};
use crate::net::HostId;
use crate::node::RECOVERY_S;
use crate::world::World;

impl World {
    pub(super) fn pipelined_rooms(&mut self) -> anyhow::Result<()> {
        self.back_end = Some(BackEnd::new(self.host_at(1), self.rng.fork()).never_waiting());
        let caller = Caller::new(self.host_at(2), false, self.rng.fork());
        self.callers.push(caller.never_dropping());
        self.wait_until("the back end has responded to two calls", |world| {
            world.count(|event| matches!(event.kind, EventKind::BackEndSent { action: Action::Answer, .. }))
                >= 2
        })
    }

    pub(super) fn slow_admission(&mut self) -> anyhow::Result<()> {
        let Roles { control_leader, shard_leader, follower, .. } = self.roles()?;
        let host = self.add_browser(follower);
        // Admission may take as long as a connection may wait for it. The slow link makes it begin later.
        self.slow_down(host, follower);
        self.stall(follower, control_leader);
        self.stall(follower, shard_leader);
        let timeout = zwerm_gateway::Config::default().limits.connect_timeout;
        self.run_for(u64::try_from(timeout.as_millis())? + 2_000)?;
        ensure!(!self.browsers[0].is_settled(), "the browser was admitted by a node without a quorum");
        self.heal(host, follower);
        self.heal(follower, control_leader);
        self.heal(follower, shard_leader);
        Ok(())
    }

    pub(super) fn unanswered_recovery(&mut self) -> anyhow::Result<()> {
        const NODE: HostId = 2;
        // Each of the two absences is shorter than the recovery window, but together they are longer.
        let absence_ms = u64::from(RECOVERY_S) * 700;
        self.connect("watcher", 1, Plan::clean().subscribed(DISCONNECT_FILTER, QoS::AtLeastOnce))?;
        let host = self.add_browser(NODE);
        self.wait_until("the browser is in its room", |world| world.browsers[0].is_settled())?;

        self.cut(host, NODE);
        self.run_for(absence_ms)?;
        self.heal(host, NODE);
        self.slow_down(host, NODE);
        self.wait_until("the browser tries to recover", |world| world.browsers[0].is_recovering())?;
        self.stall(NODE, host);
        self.run_for(3 * COMMIT_MS)?;
        self.cut(host, NODE);
        self.run_for(absence_ms)?;
        self.heal(host, NODE);
        self.wait_until("the browser has recovered its session", |world| {
            world.count(|event| matches!(event.kind, EventKind::ConnAck { present: true, .. })) > 0
        })
    }

    /// Adds a browser that connects to `node`, and returns its host.
    fn add_browser(&mut self, node: HostId) -> HostId {
        let host = self.host_at(node);
        self.browsers.push(Browser::new("browser", host, self.rng.fork()));
        host
    }
}
