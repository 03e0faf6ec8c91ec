//! Mutation tests for the oracle: with any of these rules disabled, one of a few seeds must fail with the expected
//! violation. `tests/tools/long` covers two more rules that only rare seeds expose.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::process::Command;

/// The number of seeds to try. The first one is known to expose the bug, and the others are a fallback if a code change
/// alters its run.
const SEEDS: u64 = 300;
/// The violations that a missing route causes.
const LOST: [&str; 3] = ["P4 Lost", "P2 Lost", "P1 Lost"];

/// Disables a rule, runs seeds with only the basic clients, and returns the output up to the first failing seed.
fn violations(rule: &str, first: u64) -> String {
    run_with_bug(rule, first, &["--no-pipelining"])
}

fn run_with_bug(rule: &str, first: u64, options: &[&str]) -> String {
    let seeds = format!("{first}..{}", first + SEEDS);
    // Run at the lowest priority, to use only the CPU time that concurrent tests leave idle.
    let mut command = Command::new("nice");
    command.args(["-n", "19", env!("CARGO_BIN_EXE_zwerm-sim"), "--break", rule, "--seeds", &seeds]);
    let output = command.args(options).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(!output.status.success(), "no seed detected the injected bug: {stdout}");
    stdout
}

fn assert_reports_one_of(stdout: &str, violations: &[&str]) {
    assert!(
        violations.iter().any(|violation| stdout.contains(violation)),
        "the seed failed with an unexpected violation: {stdout}"
    );
}

#[test]
fn detects_an_ack_before_all_destinations_accepted() {
    // Some seeds report P9 instead: a message that was acknowledged too early is not retransmitted, and arrives late.
    let verdicts = violations("AcknowledgeWhenSafe", 23);
    assert_reports_one_of(&verdicts, &["P1 Lost", "P2 Lost", "P4 Lost", "P9 Reordered"]);
}

#[test]
fn detects_a_batch_applied_twice() {
    assert_reports_one_of(&violations("ApplyOnce", 56), &["P2 Twice", "P6 WillTwice"]);
}

#[test]
fn detects_a_superseded_connection_that_is_still_served() {
    assert_reports_one_of(&violations("OneOwner", 40), &["P3 OldOwner"]);
}

#[test]
fn detects_a_suback_before_all_nodes_have_the_route() {
    assert_reports_one_of(&violations_of_devices("RouteBarrier", 0, "4", &[]), &LOST);
}

#[test]
fn detects_a_will_published_twice() {
    assert_reports_one_of(&violations("WillOnce", 0), &["P6 WillTwice"]);
}

#[test]
fn detects_packets_dropped_when_their_connection_closes() {
    let stdout = run_with_bug("LastPacketCounts", 4, &[]);
    assert_reports_one_of(&stdout, &["P1 Lost", "P4 Lost"]);
}

#[test]
fn detects_a_stale_acl_decision_after_a_rule_change() {
    assert_reports_one_of(&run_with_bug("JudgeAnew", 4, &[]), &["P11 Forbidden"]);
}

#[test]
fn detects_a_topic_split_among_workers() {
    assert_reports_one_of(&run_with_bug("Affinity", 0, &[]), &["P13 Split"]);
}

#[test]
fn detects_a_job_stranded_with_a_hung_or_offline_worker() {
    assert_reports_one_of(&run_with_bug("Rebalance", 0, &[]), &["P13 Stranded"]);
}

#[test]
fn detects_a_session_takeover_by_another_user() {
    assert_reports_one_of(&run_with_bug("OwnedByUser", 3, &[]), &["P1 Session"]);
}

#[test]
fn detects_an_event_that_overtakes_a_join_or_leave() {
    assert_reports_one_of(&run_with_bug("RoomsBeforeEvents", 13, &[]), &["of room room"]);
}

#[test]
fn detects_a_missing_presence_event_for_a_client_of_a_failed_node() {
    let stdout = run_with_bug("ReportLostClients", 0, &["--no-pipelining", "--presence", "--power-cuts"]);
    assert_reports_one_of(&stdout, &["P14 Lost"]);
}

/// Disables a rule, and runs seeds with devices and the basic clients on this many nodes.
fn violations_of_devices(rule: &str, first: u64, nodes: &str, options: &[&str]) -> String {
    run_with_bug(rule, first, &[&["--no-pipelining", "--nodes", nodes], options].concat())
}

#[test]
fn detects_a_barrier_that_skips_one_node() {
    assert_reports_one_of(&violations_of_devices("BarrierCoversAllNodes", 0, "4", &[]), &LOST);
}

#[test]
fn detects_a_route_that_is_removed_with_a_colliding_one() {
    assert_reports_one_of(&violations_of_devices("CountEqualRoutes", 0, "3", &["--collisions"]), &LOST);
}

#[test]
fn detects_routes_that_are_lost_in_their_conversion() {
    assert_reports_one_of(&violations_of_devices("ConvertAllRoutes", 0, "3", &["--upgrade"]), &LOST);
}

#[test]
fn detects_a_retained_lookup_in_a_stale_replica() {
    assert_reports_one_of(&violations_of_devices("FreshLookup", 0, "3", &[]), &["P5 Stale"]);
}

#[test]
fn detects_a_refused_lookup_that_counts_as_empty() {
    assert_reports_one_of(&violations_of_devices("RetryRefusedLookup", 0, "4", &[]), &["P5 Stale"]);
}
