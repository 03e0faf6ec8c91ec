//! Checks that the cluster survives each scripted storage fault, and fails it when the one rule that catches it is
//! disabled.

use crate::simulator::{Run, simulate};

/// Checks that a scenario passes, and runs it again with a rule disabled.
fn simulate_without_rule(scenario: &str, rule: &str) -> Run {
    let arguments = ["--seed", "1", "--no-pipelining", "--scenario", scenario];
    simulate(&arguments).assert_passed();
    simulate(&[&arguments[..], &["--break", rule]].concat())
}

fn assert_rule_is_needed(scenario: &str, rule: &str, expected_error: &str) {
    simulate_without_rule(scenario, rule).assert_failed_with(&format!("P12: {expected_error}"));
}

#[test]
fn watermark_detects_a_lost_log_tail() {
    assert_rule_is_needed("lost-log-tail", "Watermark", "the node started without its log");
}

#[test]
fn journals_are_kept_when_the_database_is_lost() {
    assert_rule_is_needed("lost-database", "KeepOrphanedJournals", "the node has changed its journals");
}

#[test]
fn peers_detect_a_rollback() {
    assert_rule_is_needed("rollback", "SyncProgress", "the damage was not detected");
}

#[test]
// In CI, `peers_detect_a_rollback` checks the detection of rollbacks.
#[ignore = "slow: ./tests/run --full"]
fn control_group_detects_a_rollback_across_restarts() {
    assert_rule_is_needed("rollback-across-restarts", "LaterIncarnation", "the damage was not detected");
}

#[test]
fn a_node_whose_committed_entries_are_contradicted_stops_and_keeps_them() {
    // Without the rule, the contradiction reaches openraft, which checks for it only in debug builds.
    let openraft_assertion = "assertion failed: Some(log_id.to_ref()) <= self.committed().to_ref()";
    simulate_without_rule("unnoticed-rollback", "Divergence").assert_failed_with(openraft_assertion);
}

#[test]
// In CI, `storage::damage` reads a damaged message on real nodes.
#[ignore = "slow: ./tests/run --full"]
fn read_detects_a_lost_message() {
    assert_rule_is_needed("lost-message-is-read", "MissingMessage", "the damage was not detected");
}

#[test]
// In CI, `storage::damage` covers the scrub on real nodes.
#[ignore = "slow: ./tests/run --full"]
fn scrub_detects_a_lost_message() {
    assert_rule_is_needed("lost-message-is-scrubbed", "Scrub", "the damage was not detected");
}

#[test]
// In CI, `storage::damage` of the end-to-end tests rebuilds replicas that have lost messages.
#[ignore = "slow: ./tests/run --full"]
fn a_lost_message_is_not_missing_from_a_new_replica() {
    assert_rule_is_needed(
        "lost-message-is-not-copied",
        "SendCompleteSnapshots",
        "the new replica is missing a message",
    );
}

#[test]
// In CI, `storage::damage` covers damage without a majority on real nodes.
#[ignore = "slow: ./tests/run --full"]
fn damaged_node_keeps_serving_while_the_cluster_needs_it() {
    assert_rule_is_needed(
        "damage-without-majority",
        "RebuildNeedsMajority",
        "the node discarded a replica that the cluster needs",
    );
}

/// These run at the lowest priority, so they are split to stay far below the time limit of a test.
fn assert_random_faults_are_survived(seeds: &str) {
    let output = simulate(&["--storage-faults", "--seeds", seeds, "--jobs", "1"]).assert_passed();
    let rebuilt = output.lines().filter(|line| line.contains(" rebuilds") && !line.contains(" 0 rebuilds"));
    assert!(rebuilt.count() >= 2, "too few faults caused a rebuild: {output}");
}

#[test]
// In CI, `storage::damage` damages real nodes at random.
#[ignore = "slow: ./tests/run --full"]
fn random_storage_faults_of_seeds_0_to_3_are_survived() {
    assert_random_faults_are_survived("0..4");
}

#[test]
#[ignore = "slow: ./tests/run --full"]
fn random_storage_faults_of_seeds_4_to_29_are_survived() {
    assert_random_faults_are_survived("4..30");
}

#[test]
fn a_node_is_rebuilt_if_damage_shows_only_when_its_cluster_starts() {
    simulate(&["--seed", "1", "--no-pipelining", "--scenario", "invalid-record"]).assert_passed();
}
