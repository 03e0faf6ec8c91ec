//! The patient clients whose experience P15 describes: probes that make requests at every node, and witnesses that
//! never leave.
//!
//! Only a persistent session subscribes to [`STORED_TOPIC`], so its messages must be acknowledged within the shorter
//! bound of P15. Every node has a clean session for [`LIVE_TOPIC`], so its messages may take the longer one.

use std::collections::BTreeMap;

use zwerm_oracle::RetainedRead;
use zwerm_wire::QoS;

use super::{ACKED_QOS, Sessions, WorkloadBuilder};
use crate::client::{Behavior, Client, Patience, Plan, PublishPlan, SubscriptionPlan};
use crate::net::HostId;
use crate::rng::Rng;

const FIRST_PROBE_HOST: HostId = 15_000;
const STORED_TOPIC: &str = "p/stored";
const LIVE_TOPIC: &str = "p/live";
/// Enough topics that each shard is likely to have one.
const RETAINED_TOPICS: [&str; 8] = ["k/0", "k/1", "k/2", "k/3", "k/4", "k/5", "k/6", "k/7"];
/// The number of probes that move between the nodes. Each is out of action once it has chosen a faulty node.
const ROAMING_PROBES: usize = 3;

/// The probes and witnesses of a run.
#[derive(Default)]
pub(crate) struct ProbeWorkload {
    pub(crate) clients: Vec<Client>,
    /// The node that a client connects to, by the client's host.
    pub(crate) pinned: BTreeMap<HostId, HostId>,
}

/// Returns the probes and witnesses for a cluster of `nodes` nodes, which depend on the seed alone.
pub(crate) fn probes(seed: u64, sessions: Sessions, nodes: u64) -> ProbeWorkload {
    let rng = Rng::new(seed.rotate_left(48)).fork();
    let mut builder = WorkloadBuilder { rng, sessions, first_host: FIRST_PROBE_HOST, clients: Vec::new() };
    let mut pinned = BTreeMap::new();
    for node in 1..=nodes {
        let first = builder.clients.len();
        builder.add_clients_of_node(node);
        pinned.extend(builder.clients[first..].iter().map(|client| (client.host(), node)));
    }
    for _ in 0..ROAMING_PROBES {
        let behavior = Behavior::TakesOver { every_ms: (500, 4_000) };
        let plan = Plan { patience: Some(Patience::Probe), behavior, ..builder.plan() };
        builder.add("roam", plan);
    }
    let publishing = PublishPlan { retain_percent: 100, ..publishing(&RETAINED_TOPICS, (100, 400)) };
    let plan = Plan { publishing: Some(publishing), ..builder.plan() };
    builder.add("stock", plan);
    let plan = if sessions == Sessions::Mixed { Plan::persistent() } else { Plan::clean() };
    builder.add("sink", plan.subscribed(STORED_TOPIC, QoS::ExactlyOnce).subscribed("w/#", QoS::AtLeastOnce));
    ProbeWorkload { clients: builder.clients, pinned }
}

fn publishing(topics: &[&'static str], every_ms: (u64, u64)) -> PublishPlan {
    PublishPlan {
        topics: topics.to_vec(),
        qos: ACKED_QOS.to_vec(),
        every_ms,
        retain_percent: 0,
        delete_percent: 0,
    }
}

impl WorkloadBuilder {
    fn add_clients_of_node(&mut self, node: HostId) {
        let witness = Plan { patience: Some(Patience::Witness), will_delay_s: Some(0), ..Plan::clean() };
        self.add(&format!("witness@{node}."), witness.clone().subscribed(LIVE_TOPIC, QoS::AtLeastOnce));
        let plan = Plan { patience: witness.patience, will_delay_s: witness.will_delay_s, ..self.plan() };
        self.add(&format!("witness@{node}."), plan);
        let patience = Some(Patience::Probe);
        for topic in [STORED_TOPIC, LIVE_TOPIC] {
            let plan = Plan { patience, publishing: Some(publishing(&[topic], (400, 1_200))), ..self.plan() };
            self.add(&format!("steady@{node}."), plan);
        }
        for _ in 0..2 {
            let retained = RetainedRead::Always;
            let plan = Plan {
                patience,
                subscriptions: vec![SubscriptionPlan {
                    filter: "k/+".into(),
                    qos: QoS::AtLeastOnce,
                    retained,
                }],
                publishing: Some(publishing(&[STORED_TOPIC], (400, 800))),
                behavior: Behavior::Disconnects { every_ms: (10, 300), offline_ms: (400, 1_200) },
                ..self.plan()
            };
            self.add(&format!("probe@{node}."), plan);
        }
    }
}
