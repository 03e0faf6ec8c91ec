//! Checks that a run fails if a task panics or an essential task returns.

use crate::simulator::{Run, command, run};

/// Runs seed 1 with a bug that `zwerm_sabotage::crash` injects.
fn simulate_with(bug: &str) -> Run {
    let file = format!("{}/{bug}", env!("CARGO_TARGET_TMPDIR"));
    std::fs::write(&file, bug).unwrap();
    let failed = run(command(&["--seeds", "1..2", "--scenario", "takeover"]).env("INJECTED_BUG_FILE", file));
    failed.assert_failed_with("replay: ./tests/run --sim --seed 1 --scenario=takeover --trace");
    failed
}

/// The node survives this panic, so only the simulator's panic hook can report it.
#[test]
fn a_panic_in_a_connection_fails_the_run() {
    let failed = simulate_with("panic connection");
    failed.assert_failed_with("a task of node 1 failed");
    failed.assert_failed_with("panicked at ");
    failed.assert_failed_with("an injected bug in the connection");
}

#[test]
fn a_panic_in_an_essential_task_fails_the_run() {
    simulate_with("panic lease grantor").assert_failed_with("an injected bug in the lease grantor");
}

#[test]
fn an_essential_task_that_returns_fails_the_run() {
    simulate_with("return lease grantor").assert_failed_with("an essential task ended: lease grantor");
}
