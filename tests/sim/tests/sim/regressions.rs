//! Scenarios that have no rule to disable: fixed bugs, and clients that a rule must not affect.

use crate::simulator::simulate;

#[test]
fn a_browser_that_waits_for_admission_beyond_its_deadline_causes_no_busy_loop() {
    simulate(&["--seed", "1", "--scenario", "slow-admission"]).assert_passed();
}

#[test]
fn no_will_is_required_of_a_browser_whose_unanswered_recovery_kept_its_session() {
    simulate(&["--seed", "1", "--scenario", "unanswered-recovery"]).assert_passed();
}

#[test]
fn a_replay_across_a_cut_link_completes_when_one_end_is_suspended() {
    simulate(&["--seed", "1", "--scenario", "replay-across-cut"]).assert_passed();
}

#[test]
fn a_client_that_closes_right_behind_its_connect_and_publish_is_served() {
    simulate(&["--seed", "1", "--scenario", "fire-and-forget"]).assert_passed();
}

#[test]
fn a_quick_reconnect_through_another_node_is_never_refused() {
    simulate(&["--seed", "1", "--scenario", "quick-reconnects"]).assert_passed();
}
