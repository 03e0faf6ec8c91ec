//! Checks that a run depends on nothing but its seed.

use std::collections::BTreeSet;

use crate::simulator::simulate;

/// Runs a seed twice, and returns the hash of its history. The output also has a hash of all bytes on the network. They
/// include the `Date` headers of the responses between nodes, so they differ if the machine's clock can be read.
fn assert_deterministic(arguments: &[&str]) -> String {
    let [one, other] = [(); 2].map(|()| simulate(arguments).assert_passed());
    assert_eq!(one, other);
    one.split("trace ").nth(1).and_then(|rest| rest.split(',').next()).unwrap().to_owned()
}

#[test]
// This takes eight simulations. In CI, the next test checks determinism.
#[ignore = "slow: ./tests/run --full"]
fn same_seed_gives_the_same_trace_and_different_seeds_differ() {
    let seeds = ["1", "2", "14", "19"];
    let traces: BTreeSet<_> = seeds.iter().map(|seed| assert_deterministic(&["--seed", seed])).collect();
    assert_eq!(traces.len(), seeds.len());
}

/// Devices use many topics, which makes the caches and hash tables of the nodes matter.
#[test]
fn a_run_with_devices_and_browsers_is_deterministic() {
    assert_deterministic(&["--seed", "13", "--nodes", "4"]);
}
