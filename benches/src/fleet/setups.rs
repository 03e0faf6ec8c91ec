//! The brokers and loads that are measured, and which results are compared. Start at [`SETUPS`] and [`RATIOS`].

use crate::broker::Broker;

/// A broker and its load.
#[derive(Debug)]
pub(super) struct Setup {
    pub(super) name: &'static str,
    pub(super) broker: Broker,
    pub(super) nodes: u16,
    /// Whether admission control has its default settings. Otherwise the connection rate is unlimited.
    pub(super) has_admission: bool,
    /// The number of devices for each node, and how many of them join at a time.
    pub(super) devices: u32,
    pub(super) at_once: u32,
    /// Further arguments of `zwerm bench fleet`.
    pub(super) arguments: &'static [&'static str],
}

const PERSISTENT: &[&str] = &["--durable", "--offline"];
const BYSTANDERS: &[&str] = &["--pairs", "10"];

const CLUSTER: Setup = Setup {
    name: "",
    broker: Broker::Zwerm,
    nodes: 3,
    has_admission: false,
    devices: 1_500,
    at_once: 200,
    arguments: &[],
};
const NODE: Setup = Setup { nodes: 1, devices: 15_000, at_once: 500, ..CLUSTER };

/// Setups that are compared are next to each other, so that they run under similar conditions.
pub(super) const SETUPS: [Setup; 10] = [
    Setup { name: "3 nodes, clean", ..CLUSTER },
    Setup { name: "9 nodes, clean", nodes: 9, ..CLUSTER },
    Setup { name: "3 nodes, persistent", arguments: PERSISTENT, ..CLUSTER },
    Setup { name: "9 nodes, persistent", nodes: 9, arguments: PERSISTENT, ..CLUSTER },
    Setup { name: "1 node, clean", ..NODE },
    Setup { name: "mosquitto, clean", broker: Broker::Mosquitto, ..NODE },
    Setup { name: "1 node, persistent", arguments: PERSISTENT, ..NODE },
    Setup { name: "mosquitto, persistent", broker: Broker::Mosquitto, arguments: PERSISTENT, ..NODE },
    Setup { name: "default admission", has_admission: true, arguments: BYSTANDERS, ..NODE },
    Setup { name: "unlimited admission", arguments: BYSTANDERS, ..NODE },
];

/// The figures, as JSON pointers into the report of `zwerm bench fleet`.
pub(super) const RATE: &str = "/phases/0/per_second";
pub(super) const CPU: &str = "/phases/0/cpu_seconds_per_million";
pub(super) const MEMORY: &str = "/phases/0/bytes_each";

/// One figure of one setup.
#[derive(Debug, Clone, Copy)]
pub(super) struct Figure {
    /// The name of the setup.
    pub(super) setup: &'static str,
    /// A JSON pointer into its report.
    pub(super) pointer: &'static str,
}

/// The ratio of two figures from the same round.
#[derive(Debug)]
pub(super) struct Ratio {
    pub(super) name: &'static str,
    pub(super) figure: Figure,
    pub(super) divisor: Figure,
}

pub(super) const RATIOS: [Ratio; 5] = [
    Ratio {
        name: "CPU per clean join, 9 nodes against 3",
        figure: Figure { setup: "9 nodes, clean", pointer: CPU },
        divisor: Figure { setup: "3 nodes, clean", pointer: CPU },
    },
    Ratio {
        name: "CPU per persistent join, 9 nodes against 3",
        figure: Figure { setup: "9 nodes, persistent", pointer: CPU },
        divisor: Figure { setup: "3 nodes, persistent", pointer: CPU },
    },
    Ratio {
        name: "CPU per clean join, against mosquitto",
        figure: Figure { setup: "1 node, clean", pointer: CPU },
        divisor: Figure { setup: "mosquitto, clean", pointer: CPU },
    },
    Ratio {
        name: "CPU per persistent join, against mosquitto",
        figure: Figure { setup: "1 node, persistent", pointer: CPU },
        divisor: Figure { setup: "mosquitto, persistent", pointer: CPU },
    },
    Ratio {
        name: "Joins per second, default against unlimited admission",
        figure: Figure { setup: "default admission", pointer: RATE },
        divisor: Figure { setup: "unlimited admission", pointer: RATE },
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_ratio_refers_to_setups() {
        for figure in RATIOS.iter().flat_map(|ratio| [ratio.figure, ratio.divisor]) {
            assert!(SETUPS.iter().any(|setup| setup.name == figure.setup), "{figure:?}");
        }
    }
}
