//! Mutation tests: each scenario passes as it is, and fails with the expected violation when its rule is disabled.
//! `storage.rs` has those for storage faults.

use crate::simulator::simulate;

#[track_caller]
fn assert_detected(scenario: &str, rule: &str, violation: &str) {
    let arguments = ["--seed", "1", "--scenario", scenario];
    simulate(&arguments).assert_passed();
    simulate(&[&arguments[..], &["--break", rule]].concat()).assert_failed_with(violation);
}

/// Like [`assert_detected`], for a rule whose absence the rule `cover` hides.
#[track_caller]
fn assert_detected_without(cover: &str, scenario: &str, rule: &str, violation: &str) {
    let run = |rules: &str| simulate(&["--seed", "1", "--scenario", scenario, "--break", rules]);
    run(cover).assert_passed();
    run(&format!("{cover},{rule}")).assert_failed_with(violation);
}

#[test]
fn detects_an_ack_before_all_destinations_accepted() {
    assert_detected("crash-before-commit", "AcknowledgeWhenSafe", "P1 Lost");
}

#[test]
fn detects_a_batch_applied_twice() {
    assert_detected("lost-shard-reply", "ApplyOnce", "P2 Twice");
}

#[test]
fn detects_a_superseded_connection_that_is_still_served() {
    assert_detected("takeover", "OneOwner", "P3 OldOwner");
}

#[test]
fn detects_a_will_published_twice() {
    assert_detected("dropped-connection", "WillOnce", "P6 WillTwice");
}

#[test]
fn detects_packets_dropped_when_their_connection_closes() {
    assert_detected("close-after-publish", "LastPacketCounts", "P4 Lost");
}

#[test]
fn detects_a_missing_presence_event_for_a_client_of_a_failed_node() {
    assert_detected("lost-client", "ReportLostClients", "P14 Lost");
}

#[test]
fn detects_a_suback_before_all_nodes_have_the_route() {
    assert_detected("slow-route", "RouteBarrier", "P4 Lost");
}

#[test]
fn detects_a_qos_2_message_that_overtakes_a_subscribe() {
    assert_detected("request-before-suback", "SubscribeBeforeQos2", "P4 Lost");
}

#[test]
fn detects_a_barrier_that_skips_one_node() {
    assert_detected("slow-route", "BarrierCoversAllNodes", "P4 Lost");
}

#[test]
fn detects_a_route_that_is_removed_with_a_colliding_one() {
    assert_detected("colliding-routes", "CountEqualRoutes", "P4 Lost");
}

#[test]
fn detects_a_retained_lookup_in_a_stale_replica() {
    assert_detected("stale-replica", "FreshLookup", "P5 Stale");
}

#[test]
fn detects_a_live_message_before_a_retained_one() {
    assert_detected("live-during-lookup", "RetainedBeforeLive", "P5 Reordered");
}

#[test]
fn detects_a_refused_lookup_that_counts_as_empty() {
    assert_detected("unreachable-retained", "RetryRefusedLookup", "P5 Stale");
}

#[test]
fn detects_a_replay_that_gives_up_on_an_unreachable_shard() {
    // A suspension moves the shard before the lookup times out.
    assert_detected_without("SuspendBrokenLink", "replay-across-cut", "CompleteReplay", "P5 Stale");
}

#[test]
fn detects_a_stale_acl_decision_after_a_rule_change() {
    assert_detected("denied-topic", "JudgeAnew", "P11 Forbidden");
}

#[test]
fn detects_a_session_takeover_by_another_user() {
    assert_detected("hijack", "OwnedByUser", "P1 Session");
}

#[test]
fn detects_a_qos_2_message_redispatched_while_it_is_in_doubt() {
    assert_detected("unconfirmed-member", "SettleBeforeAnother", "P2 Twice");
}

#[test]
fn detects_a_republished_qos_2_message_that_goes_to_another_member() {
    assert_detected("republished-outbox", "PickOnce", "P2 Twice");
}

#[test]
fn detects_a_topic_split_among_workers() {
    assert_detected("topic-affinity", "Affinity", "P13 Split");
}

#[test]
fn detects_a_job_stranded_with_a_hung_worker() {
    assert_detected("hung-member", "Rebalance", "P13 Stranded");
}

#[test]
fn detects_a_job_stranded_with_an_offline_worker() {
    assert_detected("offline-member", "Rebalance", "P13 Stranded");
}

#[test]
fn detects_a_deadlock_of_two_nodes_that_redispatch_to_each_other() {
    assert_detected(
        "last-members-leave",
        "RedispatchInAnyOrder",
        "timed out waiting until publisher has nothing pending",
    );
}

#[test]
fn detects_an_event_that_overtakes_a_join_or_leave() {
    assert_detected("pipelined-rooms", "RoomsBeforeEvents", "of room room");
}

#[test]
fn detects_a_suback_while_a_suspended_node_still_has_its_lease() {
    assert_detected("subscribe-at-suspend", "SkipOnlyExpired", "P4 Lost");
}

#[test]
fn detects_an_acl_change_that_returns_while_a_suspended_node_still_has_its_lease() {
    assert_detected("deny-at-suspend", "SkipOnlyExpired", "P11 Forbidden");
}

#[test]
fn detects_a_connack_while_the_suspended_owner_still_has_its_lease() {
    assert_detected("takeover-at-suspend", "SkipOnlyExpired", "P3 OldOwner");
}

#[test]
fn detects_a_new_leader_that_ignores_the_lease_of_a_suspended_node() {
    assert_detected("election-at-suspend", "SkipOnlyExpired", "P4 Lost");
}

#[test]
fn detects_a_lease_before_a_resumed_node_has_the_routes() {
    assert_detected("subscribe-at-resume", "ApplyResumeBeforeLease", "P4 Lost");
}

#[test]
fn detects_a_lease_before_a_resumed_node_has_the_rules() {
    assert_detected("deny-at-resume", "ApplyResumeBeforeLease", "P11 Forbidden");
}

#[test]
fn detects_a_message_routed_without_a_lease() {
    assert_detected("subscribe-at-resume", "RouteWithLease", "P4 Lost");
}

#[test]
fn detects_a_message_routed_without_a_lease_across_an_election() {
    assert_detected("election-at-resume", "RouteWithLease", "P4 Lost");
}

#[test]
fn detects_a_message_authorized_without_a_lease() {
    assert_detected("deny-at-resume", "AuthorizeWithLease", "P11 Forbidden");
}

#[test]
fn detects_a_takeover_that_is_not_recorded_for_a_suspended_node() {
    assert_detected("takeover-before-resume", "RecordDeferredKick", "P3 OldOwner");
}

#[test]
fn detects_a_takeover_that_trusts_a_stale_view_of_a_suspension() {
    assert_detected("takeover-after-resume", "RecordDeferredKick", "P3 OldOwner");
}

#[test]
fn detects_a_node_that_resumes_without_closing_superseded_connections() {
    assert_detected("takeover-before-resume", "KickBeforeResume", "P3 OldOwner");
}

#[test]
fn detects_input_of_a_superseded_connection_that_is_routed_after_a_resumption() {
    assert_detected("superseded-input", "DiscardSupersededInput", "P9 Reordered");
}

#[test]
fn detects_a_broken_link_that_suspends_neither_end() {
    assert_detected("link-between-followers", "SuspendBrokenLink", "P15 Slow");
}

#[test]
fn detects_a_node_that_keeps_its_shards_without_a_lease() {
    assert_detected("link-to-control-leader", "YieldWithoutLease", "P15 Slow");
}

#[test]
fn detects_a_keep_alive_that_counts_a_pause_of_the_node() {
    assert_detected("paused-follower", "TimersNeedLease", "P15 Closed");
}

#[test]
fn detects_a_leader_that_counts_its_own_pause_as_silence() {
    assert_detected("paused-single-node", "ObservedSilence", "P15 Closed");
}

#[test]
fn detects_elections_that_never_finish_on_slow_disks() {
    assert_detected("slow-election", "DelayElections", "P15 Unready");
}

#[test]
fn detects_leases_that_expire_while_all_disks_hang() {
    assert_detected("all-disks-hang", "HeartbeatsBypassDisk", "P15 Unready");
}

#[test]
fn detects_a_keep_alive_that_counts_a_stall_of_the_disk() {
    assert_detected("hung-single-disk", "TimersNeedLease", "P15 Closed");
}

#[test]
fn detects_a_leader_that_hears_nobody_and_is_not_replaced() {
    assert_detected("deaf-leader", "StopCallsToUnreachable", "P15 Slow");
}

#[test]
fn detects_a_shard_that_is_handed_to_a_slow_disk() {
    assert_detected("slow-preferred-leader", "TestSuccessorDisk", "P15 Unready");
}

#[test]
fn detects_a_firewalled_leader_that_suspends_all_other_nodes() {
    assert_detected("firewalled-leader", "YieldWhenUnreachable", "P15 Unready");
}

#[test]
fn detects_a_ready_follower_that_cannot_reach_a_shard() {
    assert_detected("follower-loses-shard", "SuspendObstacle", "P15 Slow");
}

#[test]
fn detects_a_ready_leader_that_cannot_reach_a_shard() {
    assert_detected("leader-loses-shard", "YieldAsObstacle", "P15 Slow");
}

#[test]
fn detects_a_leader_whose_one_way_links_keep_two_nodes_suspended() {
    for scenario in ["leader-cannot-call-shard", "shard-cannot-call-leader"] {
        assert_detected(scenario, "YieldAsObstacle", "not the only one that stopped serving");
    }
}

#[test]
fn detects_an_outgoing_replica_that_no_longer_receives_the_log() {
    assert_detected("follower-fails-during-move", "FeedOutgoingReplica", "could not use the shard");
}

#[test]
fn detects_a_new_replica_that_blocks_the_election() {
    assert_detected("leader-fails-during-move", "ElectIncomingReplica", "the new replica leads the shard");
}

#[test]
fn detects_an_outgoing_leader_that_hands_over_to_a_failed_node() {
    assert_detected("outgoing-replica-leads", "TransferToLiveVoter", "leader that stays");
}

#[test]
fn detects_a_refusing_firewall_that_is_taken_for_a_crash() {
    assert_detected("refusing-leader", "ProbeProvesLife", "P15 Closed");
}

#[test]
fn detects_proposals_that_time_out_before_a_slow_disk_commits_them() {
    assert_detected("slow-quorum", "AwaitSlowCommit", "P15 Slow");
}

#[test]
fn detects_an_earlier_connect_that_takes_over_from_the_last() {
    // The shard also refuses these attempts as stale.
    assert_detected_without("RefuseStaleClaim", "repeated-connect", "LastConnectWins", "P15 Closed");
}

#[test]
fn detects_a_suspended_node_that_keeps_its_shards_for_too_long() {
    assert_detected("firewalled-follower", "LearnSuspensionFromProbes", "P15 Slow");
}

#[test]
fn detects_an_abandoned_clean_start_that_deletes_a_newer_session() {
    assert_detected("abandoned-clean-start", "RefuseStaleClaim", "P4 Lost");
}

#[test]
fn detects_an_abandoned_attempt_that_takes_over_after_a_pause() {
    assert_detected("connect-at-paused-node", "RefuseStaleClaim", "P9 Superseded");
}

#[test]
fn detects_an_abandoned_attempt_that_takes_over_from_a_retry_in_the_same_pause() {
    assert_detected("retries-in-one-pause", "RefuseStaleClaim", "P9 Superseded");
}

#[test]
fn detects_a_qos_2_message_replayed_by_an_abandoned_attempt() {
    assert_detected("delayed-connect", "IgnoreAbandonedQos2", "P2 Twice");
}

#[test]
fn detects_a_will_that_follows_the_status_of_the_next_connection() {
    assert_detected("late-will", "HoldBehindOutbox", "P9 Superseded");
}

#[test]
fn detects_a_late_will_of_a_deposed_leader() {
    assert_detected("deposed-will", "PinRoute", "P9 Superseded");
}

#[test]
fn detects_a_late_will_with_qos_0() {
    assert_detected("late-qos0-will", "ConfirmQos0Will", "P9 Superseded");
}

#[test]
fn detects_a_pubcomp_before_the_retained_value_is_stored() {
    assert_detected("unstored-qos2", "StoreBeforeComplete", "P5 Stale");
}

#[test]
fn detects_a_stale_copy_from_a_node_that_was_declared_down() {
    assert_detected("copy-after-long-cut", "FenceDeadIncarnation", "P9 Superseded");
}

#[test]
fn detects_a_message_that_is_routed_after_a_slow_takeover() {
    assert_detected("slow-takeover", "FenceSlowTakeover", "P9 Reordered");
}

#[test]
fn detects_a_deposed_leader_that_takes_its_copy_for_unsent() {
    assert_detected("deposed-sender", "ProveSoleSender", "P2 Twice");
}

#[test]
fn detects_an_outbox_that_waits_for_an_unrelated_subscriber() {
    assert_detected("stalled-outbox", "PassStalledOutbox", "P15 Slow");
}

#[test]
fn detects_an_old_outbox_entry_that_is_taken_for_a_duplicate() {
    assert_detected("far-behind-entry", "RedispatchFarBehind", "P1 Lost");
}

#[test]
fn detects_unsent_jobs_that_expire_with_a_crashed_member() {
    assert_detected("crashed-member", "BoundPossiblySent", "P13 Stranded");
}

#[test]
fn detects_packet_ids_that_an_overflow_never_releases() {
    assert_detected("overflowing-queue", "ReleaseDroppedQos2", "P2 Unreleased");
}

#[test]
fn detects_the_packet_id_of_a_message_that_was_dropped_while_it_was_sent() {
    assert_detected("dropped-while-sent", "SendOnlySparedQos2", "P2 Unreleased");
}

#[test]
fn detects_a_status_that_replaces_the_will_of_its_connection() {
    assert_detected("status-after-will", "WillIsNewest", "P9 Superseded");
}

#[test]
fn detects_a_routed_message_that_the_next_connection_overtakes() {
    assert_detected("takeover-on-long-link", "AwaitRoutedMessages", "P9 Superseded");
}

#[test]
fn detects_a_reader_that_resumes_one_position_late() {
    assert_detected("resumed-stream", "ResumeStreamExactly", "P17 Lost");
}

#[test]
fn detects_history_that_bypasses_the_acl() {
    assert_detected("denied-history", "AuthorizeStreamMessages", "P11 Forbidden");
}

#[test]
fn detects_a_reader_that_resumes_in_a_namesake_stream() {
    assert_detected("recreated-stream", "RejectForeignStreamIds", "P17 Forged");
}

#[test]
fn detects_a_downgrade_that_loses_messages_in_flight() {
    assert_detected("qos-downgrade", "KeepQueuing", "P1 Lost");
}

#[test]
fn detects_an_upgrade_that_stops_the_mailbox_before_the_route_is_active() {
    assert_detected("qos-upgrade", "SwitchAfterRoute", "P1 Lost");
}

#[test]
fn detects_an_unsubscribe_that_loses_messages_of_an_overlapping_filter() {
    assert_detected("overlap-removed", "QueueOverlapping", "P1 Lost");
}

#[test]
fn detects_a_switch_that_loses_the_messages_in_a_lane() {
    for scenario in ["upgrade-behind-lane", "overlap-behind-lane", "removal-behind-lane"] {
        assert_detected(scenario, "FlushLanes", "P1 Lost");
    }
}

#[test]
fn detects_a_queue_that_overtakes_a_lane_during_an_unsubscribe() {
    assert_detected("queue-ahead-of-lane", "HoldQueueForSwitch", "P9 Reordered");
}

#[test]
fn detects_a_message_that_takes_both_the_mailbox_and_the_queue() {
    assert_detected("overlapping-filters", "SkipQueuedCopies", "P2 Twice");
}

#[test]
fn detects_a_retained_message_that_overtakes_the_queue() {
    assert_detected("lagging-queue", "RetainedAfterQueue", "out of order");
}

#[test]
fn detects_a_queued_value_that_overtakes_the_previous_one_in_a_lane() {
    for scenario in ["value-behind-lane", "outbox-value-behind-lane"] {
        assert_detected(scenario, "ValueAfterLanes", "out of order");
    }
}

#[test]
fn detects_a_late_value_that_releases_one_of_another_topic() {
    assert_detected("crossed-values", "PassWaitingValues", "out of order");
}

#[test]
fn detects_a_message_that_overtakes_the_backlog_of_a_resumed_session() {
    assert_detected("resumed-backlog", "BacklogFirst", "out of order");
}

#[test]
fn detects_a_queued_value_that_overtakes_the_mailbox() {
    assert_detected("value-between-queued", "OlderValueFirst", "out of order");
}

#[test]
fn detects_a_value_that_is_routed_before_its_predecessor_is_queued() {
    assert_detected("pipelined-values", "RouteValuesInOrder", "out of order");
}

#[test]
fn detects_a_retained_message_before_its_suback() {
    assert_detected("retained-at-subscribe", "SubackFirst", "preceded the SUBACK");
}

#[test]
fn detects_a_drain_that_cuts_a_qos_2_exchange() {
    assert_detected("drain-during-qos2", "FinishQos2OnDrain", "left a QoS 2 exchange");
}
