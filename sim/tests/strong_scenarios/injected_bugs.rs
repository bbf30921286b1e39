//! Every injected bug makes a scenario fail, at the assertion that is meant to detect it.

use std::panic::catch_unwind;

use weft::sim::Bug;

use crate::cluster::BUG;
use crate::{durability, failover, locks, membership, reads, recovery, sessions};

/// Returns a scenario, and a part of the message with which the bug makes it fail.
fn detector(bug: Bug) -> (fn(), &'static str) {
    match bug {
        Bug::NoPreVote => {
            (failover::returning_voter_does_not_depose_healthy_leader, "term has changed")
        }
        Bug::UnseededTimeouts => (failover::random_run_replays_exactly, "did not replay"),
        Bug::UnconfirmedReads | Bug::ReusedReadContext => {
            (reads::old_heartbeat_reply_does_not_confirm_read_at_deposed_leader, "answered a read")
        }
        Bug::RemovedLeaderStays => (membership::removed_leader_steps_down, "still leads"),
        Bug::EarlyAcknowledgement => {
            (durability::writes_are_not_acknowledged_before_fsync, "write is lost")
        }
        Bug::IgnoresStalledDisk => {
            (locks::leader_with_stalled_disk_does_not_revoke_live_locks, "lost its lock")
        }
        Bug::NoDeduplication => {
            (sessions::retried_increment_is_executed_once_and_the_next_builds_on_it, "first result")
        }
        Bug::UnconditionalExpiry => (locks::expiry_proposed_behind_renewal_is_void, "has expired"),
        Bug::ElectionRenewsLocks => {
            (locks::elections_do_not_renew_lock_of_dead_holder, "exactly its time")
        }
        Bug::LateLockDeadline => {
            (locks::holder_with_slow_clock_gives_up_before_fast_leader_grants_again, "two guards")
        }
        Bug::IgnoresCancellation => {
            (sessions::cancelled_acquire_that_arrives_late_is_not_executed, "cancelled request")
        }
        Bug::SkipsInvalidationWait => {
            (reads::lock_is_not_passed_on_while_its_writes_are_stale_in_a_leased_cache, "is stale")
        }
        Bug::SkipsLeaseWait => {
            (reads::new_leader_waits_for_read_leases_of_its_predecessor, "is stale")
        }
        Bug::IgnoresRivals => {
            (recovery::restore_on_one_host_does_not_replace_the_working_group, "backup is served")
        }
        Bug::IgnoresWitnesses => (
            recovery::directory_from_a_copy_is_refused_until_the_witness_restarts,
            "copy is served",
        ),
        Bug::IgnoresForks => {
            (recovery::voters_with_different_entries_of_one_term_do_not_serve, "two histories")
        }
        Bug::RestartRenewsValues => (recovery::rolling_restart_does_not_renew_a_value, "overdue"),
        Bug::TrustsOwnClock => (recovery::outage_counts_although_one_clock_is_wrong, "early"),
        Bug::IgnoresEarlierHolders => {
            (recovery::voters_that_start_empty_wait_for_the_earlier_holder, "two guards")
        }
        Bug::BootstrapsAlone => {
            (membership::empty_voters_do_not_outvote_the_survivor, "second group")
        }
    }
}

#[test]
fn every_injected_bug_is_detected() {
    let miss = |&bug: &Bug| {
        let (scenario, expected) = detector(bug);
        BUG.set(Some(bug));
        let panic = catch_unwind(scenario).err();
        BUG.set(None);
        let message = panic.as_ref().and_then(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            text.or_else(|| panic.downcast_ref::<&str>().copied())
        });
        (!message.is_some_and(|it| it.contains(expected))).then(|| format!("{bug:?}: {message:?}"))
    };
    let missed: Vec<_> = Bug::ALL.iter().filter_map(miss).collect();
    assert!(missed.is_empty(), "{missed:#?}");
}
