//! Clients that change and overlap their subscriptions, and the publishers of their topics.
//!
//! No other client uses these topics. Start at [`changes`].

use zwerm_wire::Protocol;

use super::{ALL_QOS, Sessions, WorkloadBuilder};
use crate::client::{Behavior, ChangePlan, Client, Plan, PublishPlan};
use crate::net::HostId;
use crate::rng::Rng;

const FIRST_CHANGING_HOST: HostId = 17_000;
/// The percentage of runs that have these clients.
const CHANGES_PERCENT: u64 = 75;
/// A session always has a subscription for the first topic, and at times none for the second.
const TOPICS: [&str; 2] = ["c/a", "c/b"];

/// Returns these clients of a run, which depend on the seed alone.
pub(crate) fn changes(seed: u64, sessions: Sessions) -> Vec<Client> {
    let rng = Rng::new(seed.rotate_left(20)).fork();
    let mut builder = WorkloadBuilder { rng, sessions, first_host: FIRST_CHANGING_HOST, clients: Vec::new() };
    if !builder.rng.percent(CHANGES_PERCENT) {
        return Vec::new();
    }
    for _ in 0..2 {
        let publishing = PublishPlan {
            topics: TOPICS.to_vec(),
            qos: ALL_QOS.to_vec(),
            every_ms: (10, 100),
            retain_percent: 0,
            delete_percent: 0,
        };
        let plan = Plan { publishing: Some(publishing), ..builder.plan() };
        builder.add("steady", plan);
    }
    builder.add_changing_subscriber(Plan::clean());
    if sessions == Sessions::Mixed {
        (0..2).for_each(|_| builder.add_changing_subscriber(Plan::persistent()));
    }
    builder.clients
}

impl WorkloadBuilder {
    fn add_changing_subscriber(&mut self, session: Plan) {
        // A queued filter stays queued until its connection ends, so most switches between paths need a reconnect.
        let behavior = match self.rng.within(0..3) {
            0 => Behavior::StaysConnected,
            1 => Behavior::Disconnects { every_ms: (500, 4_000), offline_ms: (10, 500) },
            _ => Behavior::DropsConnection { every_ms: (500, 4_000), offline_ms: (1, 500) },
        };
        let changes = ChangePlan {
            permanent: TOPICS[0],
            temporary: &["c/+", "c/#", "c/b"],
            every_ms: (1, self.rng.within(200..1_000)),
        };
        // Only MQTT 5 has subscription identifiers.
        self.add("changing", Plan { protocol: Protocol::V5, changes: Some(changes), behavior, ..session });
    }
}
