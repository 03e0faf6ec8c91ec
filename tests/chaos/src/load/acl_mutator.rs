//! Changes the access policy during the run, repeatedly denying a topic to all clients and allowing it again.
//!
//! It runs `zwerm ctl` against a random node and relies only on the exit code. Once a denial has succeeded, the oracle
//! checks that the cluster enforces it. Start at `AclMutator::run`.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::select;
use tokio::time::{sleep, timeout};
use zwerm_oracle::EventKind;

use super::{CtlConfig, RETRY_DELAY};
use crate::node::http_address;
use crate::world::{Phase, World};

/// The topic that is denied and allowed.
pub(super) const GUARDED_TOPIC: &str = "guarded/g";
/// The range of time between changes, in milliseconds.
const INTERVAL_MS: (u64, u64) = (1_000, 6_000);
/// The timeout for `zwerm ctl`, because the chosen node may be unreachable.
const APPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// The task that changes the policy.
pub(super) struct AclMutator {
    world: Rc<World>,
    ctl: CtlConfig,
    changes: u64,
}

impl AclMutator {
    pub(super) fn new(world: Rc<World>, ctl: CtlConfig) -> Self {
        Self { world, ctl, changes: 0 }
    }

    /// Changes the policy until the load phase ends, and then allows everything again.
    pub(super) async fn run(mut self) {
        self.world.unfinished(true);
        let mut phases = self.world.phases();
        let mut deny = true;
        while self.world.phase() == Phase::Load {
            self.change(deny).await;
            deny = self.world.random(0, 1) == 0;
            select! {
                () = sleep(Duration::from_millis(self.world.random(INTERVAL_MS.0, INTERVAL_MS.1))) => {}
                _ = phases.changed() => {}
            }
        }
        while !self.change(false).await && self.world.phase() != Phase::Over {
            sleep(RETRY_DELAY).await;
        }
        self.world.unfinished(false);
    }

    /// Applies a change and returns whether it is known to have taken effect.
    async fn change(&mut self, deny: bool) -> bool {
        let record = |what| self.world.record(&Arc::from("rules"), 0, what);
        if !deny {
            // The change may take effect from now on, regardless of the response.
            record(EventKind::Allowed { topic: GUARDED_TOPIC.into() });
        }
        self.changes += 1;
        let is_applied = matches!(timeout(APPLY_TIMEOUT, self.apply(deny)).await, Ok(Ok(true)));
        if is_applied && deny {
            record(EventKind::Forbidden { topic: GUARDED_TOPIC.into() });
        }
        is_applied
    }

    async fn apply(&self, deny: bool) -> Result<bool> {
        let denial =
            if deny { format!("{{ deny = \"all\", topic = \"{GUARDED_TOPIC}\" }}, ") } else { String::new() };
        // Every policy is unique, so each one is a real change, and a delayed older one cannot be applied after it.
        let policy = format!(
            "version = 1\n[role.everyone]\nrules = [{denial}{{ allow = \"all\" }}]\n\
             [role.round]\nrules = [{{ allow = \"all\", topic = \"round/{}\" }}]\n",
            self.changes
        );
        std::fs::write(&self.ctl.policy, policy)?;
        let http = http_address(self.world.address(self.world.any_node())?);
        let mut command = self.ctl.command(["policy", "apply"], http);
        Ok(command.arg(&self.ctl.policy).status().await?.success())
    }
}
