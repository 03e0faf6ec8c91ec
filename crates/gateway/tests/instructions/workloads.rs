//! The measured workloads. In each round, every publisher writes one batch, and all wait until it has been delivered
//! and acknowledged. Start at [`WORKLOADS`].

use std::future::poll_fn;
use std::hint::black_box;
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::time::timeout;

use crate::callgrind::section_boundary;
use crate::client::{Client, messages};
use crate::nodes::{self, Node};

/// The rounds before the measurement, which fill the caches and grow the buffers.
const WARM_UP_ROUNDS: u64 = 10;
const ROUNDS: u64 = 40;

/// The timeout for a cluster and its workloads, on the paused clock.
const DEADLINE: Duration = Duration::from_secs(120);

/// Which subscribers receive a message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Topology {
    /// The one with the same number as the publisher.
    Pairs,
    /// All of them.
    Broadcast,
    /// One member of their shared subscription.
    Shared,
}

/// Where the clients connect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Placement {
    OneNode,
    /// The publishers are on the first of two nodes, and the subscribers on the second.
    Forwarded,
    /// Each of three nodes has a publisher for the next node's subscriber, so it does not matter which one leads.
    Ring,
}

impl Placement {
    fn nodes(self) -> u64 {
        match self {
            Self::OneNode => 1,
            Self::Forwarded => 2,
            Self::Ring => 3,
        }
    }

    fn publisher_node(self, nodes: &[Node], index: u16) -> &Node {
        &nodes[if self == Self::Ring { usize::from(index) % nodes.len() } else { 0 }]
    }

    fn subscriber_node(self, nodes: &[Node], index: u16) -> &Node {
        match self {
            Self::OneNode => &nodes[0],
            Self::Forwarded => &nodes[1],
            Self::Ring => self.publisher_node(nodes, index + 1),
        }
    }
}

pub(crate) struct Workload {
    pub(crate) name: &'static str,
    topology: Topology,
    publishers: u16,
    subscribers: u16,
    qos: u8,
    /// The messages in each write of a publisher.
    batch: u16,
    is_persistent: bool,
    placement: Placement,
    /// The needless allocations for each message.
    waste: u16,
}

/// Several pairs average out the luck of randomly seeded hash tables.
const PAIRS: Workload = Workload {
    name: "QoS 0, batched",
    topology: Topology::Pairs,
    publishers: 4,
    subscribers: 4,
    qos: 0,
    batch: 20,
    is_persistent: false,
    placement: Placement::OneNode,
    waste: 0,
};
const BROADCAST: Workload = Workload { topology: Topology::Broadcast, ..PAIRS };
const FORWARDED: Workload = Workload { placement: Placement::Forwarded, ..PAIRS };
/// A message that shares its Raft entry with no other, as in a steady fleet.
const PERSISTENT_SINGLE: Workload = Workload {
    name: "persistent, QoS 1, single",
    publishers: 1,
    subscribers: 1,
    qos: 1,
    batch: 1,
    is_persistent: true,
    ..PAIRS
};

/// Consecutive workloads with the same placement share a cluster.
pub(crate) const WORKLOADS: [Workload; 15] = [
    PAIRS,
    Workload { name: "QoS 1, batched", qos: 1, ..PAIRS },
    Workload { name: "QoS 2, batched", qos: 2, ..PAIRS },
    Workload { name: "QoS 0, single", batch: 1, ..PAIRS },
    Workload { name: "QoS 1, single", qos: 1, batch: 1, ..PAIRS },
    Workload { name: "QoS 2, single", qos: 2, batch: 1, ..PAIRS },
    Workload { name: "fan-in, QoS 1", qos: 1, publishers: 20, subscribers: 1, batch: 4, ..BROADCAST },
    Workload { name: "fan-out, QoS 0", publishers: 1, subscribers: 20, batch: 10, ..BROADCAST },
    Workload { name: "fan-out, QoS 1", qos: 1, publishers: 1, subscribers: 20, batch: 10, ..BROADCAST },
    Workload { name: "shared, QoS 1", topology: Topology::Shared, qos: 1, ..PAIRS },
    Workload { name: "persistent, QoS 1", qos: 1, is_persistent: true, ..PAIRS },
    PERSISTENT_SINGLE,
    Workload { name: "forwarded, QoS 0", ..FORWARDED },
    Workload { name: "forwarded, QoS 1", qos: 1, ..FORWARDED },
    Workload {
        name: "replicated, QoS 1, single",
        publishers: 3,
        subscribers: 3,
        placement: Placement::Ring,
        ..PERSISTENT_SINGLE
    },
];

/// The first workload with a deliberate regression. It runs after the others.
pub(crate) const CANARY: Workload = Workload { name: "canary", waste: 8, ..PAIRS };

/// Runs the workloads in order, with a section boundary before and after the measured rounds of each.
pub(crate) fn run_all() {
    let all: Vec<(usize, &Workload)> = WORKLOADS.iter().chain([&CANARY]).enumerate().collect();
    for group in all.chunk_by(|(_, one), (_, next)| one.placement == next.placement) {
        let size = group[0].1.placement.nodes();
        let running = async {
            let nodes = nodes::start(size).await;
            // The clients stay connected, because the work of closing them would fall into the next workload.
            let mut finished = Vec::new();
            for (number, workload) in group {
                let mut clients = workload.connect(&nodes, *number).await;
                workload.run(&mut clients, WARM_UP_ROUNDS).await;
                section_boundary();
                workload.run(&mut clients, ROUNDS).await;
                section_boundary();
                finished.push(clients);
            }
        };
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async { timeout(DEADLINE, running).await }).expect("a workload did not finish");
    }
}

struct Clients {
    /// Each publisher, and its encoded batch.
    publishers: Vec<(Client, Vec<u8>)>,
    subscribers: Vec<Client>,
}

impl Workload {
    /// Returns the number of deliveries in the measured rounds.
    pub(crate) fn deliveries(&self) -> u64 {
        self.deliveries_per_round() * ROUNDS
    }

    fn deliveries_per_round(&self) -> u64 {
        let copies = if self.topology == Topology::Broadcast { self.subscribers } else { 1 };
        u64::from(self.publishers * self.batch * copies)
    }

    async fn connect(&self, nodes: &[Node], number: usize) -> Clients {
        let mut clients = Clients { publishers: Vec::new(), subscribers: Vec::new() };
        for index in 0..self.subscribers {
            let filter = match self.topology {
                Topology::Pairs => format!("plant{number:02}/{index:02}/#"),
                Topology::Broadcast => format!("plant{number:02}/#"),
                Topology::Shared => format!("$share/workers/plant{number:02}/#"),
            };
            let link = self.placement.subscriber_node(nodes, index).open();
            let mut client = Client::connect(link, &format!("s{number}-{index}"), self.is_persistent).await;
            client.subscribe(&filter, self.qos).await;
            clients.subscribers.push(client);
        }
        for index in 0..self.publishers {
            let link = self.placement.publisher_node(nodes, index).open();
            let client = Client::connect(link, &format!("p{number}-{index}"), false).await;
            let batch = messages(&format!("plant{number:02}/{index:02}/pump"), self.qos, self.batch);
            clients.publishers.push((client, batch));
        }
        clients
    }

    async fn run(&self, Clients { publishers, subscribers }: &mut Clients, rounds: u64) {
        let acknowledgments = if self.qos == 0 { 0 } else { u64::from(self.publishers * self.batch) };
        let expected = acknowledgments + self.deliveries_per_round();
        for _ in 0..rounds {
            for (publisher, batch) in publishers.iter_mut() {
                publisher.send(batch);
                (0..self.waste * self.batch).for_each(|number| drop(black_box(Box::new(number))));
            }
            let mut completed = 0;
            poll_fn(|context| {
                for client in publishers.iter_mut().map(|(client, _)| client).chain(subscribers.iter_mut()) {
                    client.poll(context);
                    completed += std::mem::take(&mut client.completed);
                }
                if completed < expected { Poll::Pending } else { Poll::Ready(()) }
            })
            .await;
            assert_eq!(completed, expected, "{}", self.name);
        }
    }
}
