//! Checks that a batch of seeds exercised enough of the system.

use super::faults;
use super::report::Report;
use super::setup::Profile;

/// Minimum number of seeds for a batch's coverage to be checked.
pub const BATCH_MIN: u64 = 100;

/// Minimum number of seeds for a batch to have to settle on unequal disks. Only one seed in this
/// many has them.
const UNEQUAL_DISKS_BATCH_MIN: u64 = 300;

/// Minimum number of seeds for a batch to have to cover the rarer paths too.
const LARGE_BATCH_MIN: u64 = 2_000;

/// The code paths and faults that every batch must hit to be meaningful.
const MUST_HIT: &[&str] = &[
    "host_vanished",
    "cut_checked",
    "cut_restored",
    "journal_abandoned",
    "standby_promoted",
    "switched_over",
    "time_restored",
    "store_moved",
    "store_announced_its_address",
    "call_reached_another_cluster",
    "message_overtook_a_backlog",
    "network_drill_passed",
    "placement_rebuilt",
    "client_committed_in_one_phase",
    "client_locked_for_two_phases",
    "client_locked_for_an_asynchronous_commit",
    "client_locked_for_update",
    "client_resolved_a_lock",
    "client_died",
    "leader_elected",
    "read_in_lease",
    "read_index",
    "leader_read_confirmed",
    "unconfirmed_read_confirmed",
    "lock_refused_by_age",
    "older_transaction_waited",
    "validation_found_a_change",
    "read_at_a_follower",
    "read_with_bounded_staleness",
    "follower_read_redirected",
    "flush",
    "compaction",
    "log_segment_recycled",
    "snapshot_sent",
    "snapshot_installed",
    "peer_removed",
    "apply_parked_for_a_value",
    "crashed_inside_an_io",
    "entries_fetched_from_the_log",
    "entries_fetched_from_the_spill",
    "late_notice",
    "split_applied",
    "merge_frozen",
    "merge_applied",
    "split_replayed_after_crash",
    "child_elected_beside_parent_leader",
    "scan_across_split",
    "scanned",
    "split_answered",
    "route_from_placement",
    "operator_finished",
    "placement_failover",
    "timestamps_drawn",
    "timestamp_after_failover",
    "peer_moved",
    "connection_broke",
    "connection_refused",
    "transfer_done",
    "read_elsewhere",
    "hot_key_contended",
    "marched_through",
    "all_keys_in_a_burst",
    "woke_after_idle",
    "isolate",
    "isolate_one_way",
    "halves",
    "halves_one_way",
    "ring",
    "bridge",
    "leader_only",
    "link",
    "link_one_way",
    "joint",
    "joint_order",
    "group_slept",
    "commit_listed_in_a_heartbeat",
    "group_moved_to_another_shard",
    "lease_renewed_by_support",
    "support_withdrawn_for_a_peer",
    "woken_by_a_request",
    "woken_by_a_lost_store",
    "replayed",
    "foreign_refused",
    "outdated_start_refused",
    "broken_seal_refused",
    "truncated_refused",
    "log_waited_for_space",
    "log_went_on_after_waiting_for_space",
    "write_came_to_a_full_disk",
    "reluctant_for_want_of_space",
    "store_told_as_unreachable",
    "ended_after_a_failed_sync",
    "log_waited_for_the_system",
    "log_synced_again",
    "start_refused_by_the_system",
    "time_beside_a_wrong_wall_clock",
    "replica_damaged",
    "damaged_peer_replaced",
    "member_joins",
    "member_step",
    "member_left",
    "member_hands_over_to_leave",
    "call_answered_from_receipt",
    "call_moved",
    "effects_refused",
    "units_committed_under_locks",
    "pages_swept",
    "watch_failed",
    "watch_held",
    "connection_watch_failed",
    "connection_watch_held",
    "get_many_checked",
    "read_validated_across_regions",
    "waiter_woken",
    "undeclared_key_denied",
    "unit_refused",
    "tree_verified",
    "cursor_handed_over",
    "watch_resumed",
    "watch_rewound",
    "feed_listed_a_value",
    "feed_resolved",
    "feed_confirmed",
    "feed_had_a_put",
    "feed_had_a_delete",
    "feed_had_a_range_delete",
];
/// Rarer code paths, which only a large batch must hit.
const MUST_HIT_RARELY: &[&str] = &[
    "all_volumes_replaced",
    "site_rolled_back",
    "fence_acknowledged",
    "fence_lifted",
    "time_was_ambiguous",
    "lock_acquired",
    "lock_lost",
    "write_fenced_off",
    "validation_failed",
    "cycle_of_write_skew",
    "cycle_of_phantoms",
    "directory_refused",
    "departed_store_refused",
    "old_copy_refused",
    "empty_member_joined",
    "search_met_another_cluster",
    "rebuild_refused",
    "region_recovered",
    "region_given_up",
    "follower_registered_a_read",
    "leader_waited_for_its_commit_index",
    "client_commit_undetermined",
    "outdated_order_ignored",
    "log_read_again",
    "value_read_again",
    "log_waited_for_room",
    "outdated_heartbeat_refused",
    "heartbeat_of_a_deposed_leader_refused",
    "member_damaged",
    "new_peers_told_by_their_ids",
    "reluctant_process_led_nothing",
    "maintenance_without_space",
    "merge_rolled_back",
    "change_of_members_refused",
    "tombstone_forgotten",
    "insertion_came_second",
    "deadlock_ended",
    "write_skew",
    "future_refused",
    "raw_transaction_committed",
    "write_met_raw_lock",
    "raw_lock_lost",
    "read_waited_for_a_commit",
    "commit_applied_after_its_deadline",
    "timestamp_drawn_for_a_new_range",
    "replaced_version_read",
    "replaced_body_read",
    "body_dropped",
    "backup_restored",
    "backup_restored_exactly",
    "backup_of_one_moment",
    "backup_held_transactions_whole",
    "table_ingested",
    "table_kept_out",
    "backup_kept_a_region",
    "backup_read_through_a_lock",
    "transaction_parked_its_group",
    "one_phase_replayed",
    "one_phase_replayed_in_a_new_range",
    "prewrite_after_rollback",
    "stale_lock_met",
    "fate_forgotten",
    "commit_timestamp_pushed",
    "commit_in_doubt_forgotten",
    "reservation_resolved_beside_its_commit",
    "old_reservation_ended",
    "record_collected",
    "rebuilt_with_a_survivor",
    "rebuilt_without_a_store",
    "rot_drill_passed",
    "pin_drill_passed",
    "flipped_bit_corrected",
    "last_frame_garbled",
    "log_file_cut",
    "shorter_log_noticed",
    "space_drill_passed",
    "damaged_table_abandoned",
    "drill_of_hung_disk",
    "drill_of_crawling_disk",
    "drill_of_equal_disks",
    "drill_of_placement_disk",
    "unit_locks_after_setbacks",
    "call_refused_behind_a_backlog",
    "command_waits_for_memory",
    "write_waits_for_the_engine",
    "late_key_taken",
    "pages_fetched",
    "pages_staged",
    "span_of_locks_swept",
    "missing_keys_checked",
    "collection_restored",
    "unit_undetermined",
    "connection_lost_its_store",
    "watch_met_an_entry_in_flight",
    "calls_cut_at_a_silent_region",
    "commit_raced_the_sweeper",
    "feed_had_an_expiry",
    "feed_had_a_long_value",
    "feed_had_a_collection",
    "watch_resumed_while_listing",
    "restored_beside_watchers",
    "history_gone_by_age",
    "history_gone_by_size",
    "long_value_gone",
    "journal_trimmed",
    "watched_lock_resolved",
    "journals_ended_without_readers",
];
/// Required faults that are not scheduled on their own, but accompany other events.
const MUST_FIRE: [&str; 6] = [
    "garble",
    "crash_in_joint",
    "crash_in_job",
    "crash_in_start",
    "stopped_store",
    "stopped_member",
];

/// Minimum average number of successful operations per simulated second in a batch.
const OPERATIONS_MIN: f64 = 50.0;

/// Checks that a batch hit every required probe, fired every fault and completed enough operations.
///
/// # Errors
/// Returns a sentence that names the missing coverage.
pub fn check_coverage(total: &Report, profile: Profile) -> Result<(), String> {
    let rarely = MUST_HIT_RARELY
        .iter()
        .filter(|_| total.seeds >= LARGE_BATCH_MIN);
    let unequal_disks =
        (total.seeds >= UNEQUAL_DISKS_BATCH_MIN).then_some("settled_on_unequal_disks");
    let not_hit = |probe: &&str| !total.probes.contains_key(probe);
    let not_fired = |fault: &&str| !total.faults.contains_key(fault);
    let probes = MUST_HIT.iter().chain(rarely).copied().chain(unequal_disks);
    let commands = faults::PLOT_KINDS
        .into_iter()
        .filter(|_| total.seeds >= LARGE_BATCH_MIN);
    let faults = faults::scheduled_kinds().chain(MUST_FIRE).chain(commands);
    let missing: Vec<&str> = probes
        .filter(not_hit)
        .chain(faults.filter(not_fired))
        .filter(|_| profile.expects_full_coverage())
        .collect();
    if !missing.is_empty() {
        return Err(format!(
            "{} seeds never met: {}",
            total.seeds,
            missing.join(", ")
        ));
    }
    let per_second = total.succeeded as f64 / total.simulated.as_secs_f64().max(1.0);
    if per_second < OPERATIONS_MIN {
        return Err(format!(
            "only {per_second:.1} operations succeeded per simulated second"
        ));
    }
    Ok(())
}
