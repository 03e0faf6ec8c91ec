//! Each scripted storage fault is survived, and each fails when the one rule that catches it is removed.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::process::Command;

fn simulate(arguments: &[&str]) -> (bool, String) {
    // It takes what the tests beside it, which mostly wait, leave of the machine.
    let mut command = Command::new("nice");
    command.args(["-n", "19", env!("CARGO_BIN_EXE_zwerm-sim")]).args(arguments);
    let output = command.output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn depends_on(scenario: &str, rule: &str, complaint: &str) {
    let arguments = ["--seed", "1", "--polite", "--scenario", scenario];
    let (passed, output) = simulate(&arguments);
    assert!(passed, "{output}");
    let (passed, output) = simulate(&[&arguments[..], &["--break", rule]].concat());
    assert!(!passed && output.contains(&format!("P12: {complaint}")), "{output}");
}

#[test]
fn a_lost_end_of_the_log_is_found_by_the_watermark() {
    depends_on("lost-log-tail", "Watermark", "the node takes part without its log");
}

#[test]
fn journals_are_kept_when_the_database_is_lost() {
    depends_on("lost-database", "KeepOrphanedJournals", "the node has changed its journals");
}

#[test]
fn a_rollback_is_found_by_the_peers() {
    depends_on("rollback", "SyncProgress", "the damage is not noticed");
}

#[test]
fn a_rollback_across_restarts_is_found_by_the_control_group() {
    depends_on("rollback-across-restarts", "LaterIncarnation", "the damage is not noticed");
}

#[test]
fn a_node_whose_committed_entries_are_contradicted_stops_and_keeps_them() {
    // Without the rule, the contradiction reaches openraft, which checks for it only in debug builds.
    depends_on("unnoticed-rollback", "Divergence", "node 1 has failed: GroupStopped");
}

#[test]
fn a_lost_message_is_found_when_it_is_read() {
    depends_on("lost-message-is-read", "MissingMessage", "the damage is not noticed");
}

#[test]
fn a_lost_message_is_found_by_the_scrub() {
    depends_on("lost-message-is-scrubbed", "Scrub", "the damage is not noticed");
}

#[test]
fn a_lost_message_is_not_missing_from_a_new_replica() {
    depends_on("lost-message-is-not-copied", "SendCompleteSnapshots", "the new replica lacks a message");
}

#[test]
fn a_damaged_node_serves_on_while_the_cluster_needs_it() {
    depends_on("damage-without-majority", "RebuildNeedsMajority", "the node discards a needed replica");
}

#[test]
fn random_storage_faults_are_survived() {
    let (passed, output) = simulate(&["--storage-faults", "--seeds", "0..30", "--jobs", "1"]);
    assert!(passed, "{output}");
    let rebuilt = output.lines().filter(|line| line.contains(" rebuilds") && !line.contains(" 0 rebuilds"));
    assert!(rebuilt.count() >= 5, "hardly any fault has done harm: {output}");
}

/// * 500046: a full shard rejected a retransmission, and its first copy arrived after later messages (P9).
/// * 500102: the damage showed only when the Raft state was read, and the node was not rebuilt.
#[test]
fn seeds_that_once_failed_pass() {
    for seed in ["500046", "500102"] {
        let (passed, output) = simulate(&["--storage-faults", "--seed", seed]);
        assert!(passed, "{output}");
    }
}
