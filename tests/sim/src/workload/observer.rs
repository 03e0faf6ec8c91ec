//! A persistent subscriber to presence events, whose record the oracle compares with the connections of all clients.

use zwerm_oracle::{PRESENCE_FILTER, RetainedRead};
use zwerm_wire::{Protocol, QoS};

use super::{Sessions, WorkloadBuilder};
use crate::client::{Behavior, Client, Plan, SubscriptionPlan};
use crate::net::HostId;
use crate::rng::Rng;

const OBSERVER_HOST: HostId = 9_900;

/// Returns whether a seed has an observer by default. It is every eighth.
pub(crate) fn has_observer(seed: u64) -> bool {
    seed % 8 == 6
}

/// Returns the observer of a run, which depends on the seed alone.
pub(crate) fn observer(seed: u64) -> Vec<Client> {
    let rng = Rng::new(seed.rotate_left(40)).fork();
    let mut builder =
        WorkloadBuilder { rng, sessions: Sessions::Mixed, first_host: OBSERVER_HOST, clients: Vec::new() };
    let subscription = SubscriptionPlan {
        filter: PRESENCE_FILTER.into(),
        qos: QoS::AtLeastOnce,
        retained: RetainedRead::Never,
    };
    // It must keep its subscription, and be connected at the end.
    let behavior = match builder.behavior() {
        Behavior::TakesOver { every_ms } => Behavior::TakesOver { every_ms },
        _ => Behavior::StaysConnected,
    };
    let plan = Plan {
        protocol: Protocol::V5,
        clean: false,
        expiry_s: 3_600,
        // Other clients start within 500 ms, so some of them connect before the subscription.
        start_within_ms: 200,
        subscriptions: vec![subscription],
        behavior,
        ..builder.plan()
    };
    builder.add("observer", plan);
    builder.clients
}
