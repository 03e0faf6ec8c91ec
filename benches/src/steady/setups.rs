//! The workloads, and the brokers that each of them runs on. Start at [`WORKLOADS`].

use crate::broker::Broker;

/// A load on the broker.
#[derive(Debug)]
pub(super) struct Workload {
    pub(super) name: &'static str,
    /// The arguments of `zwerm bench steady`.
    pub(super) arguments: &'static str,
    pub(super) has_tls: bool,
}

const fn plain(name: &'static str, arguments: &'static str) -> Workload {
    Workload { name, arguments, has_tls: false }
}

pub(super) const WORKLOADS: [Workload; 7] = [
    plain("Telemetry, clean sessions", "telemetry"),
    plain("Telemetry, persistent sessions", "telemetry --durable"),
    plain("Commands to persistent devices", "commands --durable"),
    plain("Retained state", "state"),
    plain("Commands at 400 per second", "commands --durable --rate 400"),
    Workload { name: "Commands over TLS", arguments: "commands --durable", has_tls: true },
    plain("Commands with QoS 2", "commands --durable -q 2"),
];

/// A broker and its size.
#[derive(Debug)]
pub(super) struct Setup {
    pub(super) name: &'static str,
    pub(super) broker: Broker,
    pub(super) nodes: u16,
}

/// The name of the setup that the others are compared with.
pub(super) const BASELINE: &str = "Mosquitto";

pub(super) const SETUPS: [Setup; 3] = [
    Setup { name: BASELINE, broker: Broker::Mosquitto, nodes: 1 },
    Setup { name: "1 node", broker: Broker::Zwerm, nodes: 1 },
    Setup { name: "3 nodes", broker: Broker::Zwerm, nodes: 3 },
];

/// The CPU time per message, as a JSON pointer into the report of `zwerm bench steady`.
pub(super) const CPU: &str = "/per_message/cpu_microseconds";

/// The p99 latency in microseconds, as such a pointer.
pub(super) const P99: &str = "/phases/0/latency/p99";

/// The settings that shorten the time before and after a measurement of zwerm.
pub(super) const SETTINGS: [&str; 2] = ["limits.connect_rate=0", "node.shutdown_grace=0"];

/// Returns the name of one measurement.
pub(super) fn measurement(workload: &Workload, setup: &str) -> String {
    format!("{}: {setup}", workload.name)
}
