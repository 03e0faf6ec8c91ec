//! Scenarios about access control (P11).

use zwerm_oracle::EventKind;
use zwerm_wire::QoS;

use super::script::COMMIT_MS;
use crate::acl_mutator::{AclMutator, GUARDED_TOPIC};
use crate::client::{Hijacker, Plan};
use crate::world::World;

impl World {
    pub(super) fn denied_topic(&mut self) -> anyhow::Result<()> {
        // Without a policy, there would be no decision to cache.
        self.acl_mutator = Some(AclMutator::new(self.rng.fork()).with_deny_percent(0));
        self.wait_until("a policy allows everything", |world| {
            world.count(|event| matches!(event.kind, EventKind::Allowed { .. })) > 0
                && world.acl_mutator.as_ref().is_some_and(AclMutator::is_settled)
        })?;
        self.acl_mutator = None;
        let subscriber = self.connect("subscriber", 1, Plan::clean().subscribed("f/+", QoS::AtLeastOnce))?;
        let publisher = self.connect("publisher", 2, Plan::clean())?;
        // Both nodes now have a cached decision for the topic.
        self.publish(publisher, GUARDED_TOPIC, QoS::AtLeastOnce, 1)?;
        self.wait_received(subscriber, 1)?;

        self.acl_mutator = Some(AclMutator::new(self.rng.fork()).with_deny_percent(100));
        self.wait_until("the topic is denied", |world| {
            world.count(|event| matches!(event.kind, EventKind::Forbidden { .. })) > 0
        })?;
        self.publish(publisher, GUARDED_TOPIC, QoS::AtLeastOnce, 1)
    }

    pub(super) fn hijack(&mut self) -> anyhow::Result<()> {
        let owner = self.connect("owner", 1, Plan { username: Some("anna"), ..Plan::persistent() })?;
        let victim = self.client(owner).name.clone();
        let hijacker = Hijacker::new(victim, self.host_at(2), self.rng.fork());
        self.hijacker = Some(hijacker.always_starting_clean());
        self.wait_until("the hijacker has tried", |world| {
            world.count(|event| matches!(event.kind, EventKind::Fault(_))) > 0
        })?;
        self.run_for(COMMIT_MS)
    }
}
