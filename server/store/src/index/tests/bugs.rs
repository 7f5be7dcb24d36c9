//! Enables each deliberate index bug in turn, and checks that one of the ordinary tests then fails.

use std::panic;

use super::{damage, expiry, interruptions, model, rankings};
use crate::bug::{self, Bug, INDEXES};

fn test_of(bug: Bug) -> fn() {
    match bug {
        Bug::MergeSkipsIndex | Bug::TouchSkipsIndex => super::a_list_follows_merges_and_changes_of_expiry,
        Bug::ServePartialIndex | Bug::MissBehindBuild => {
            interruptions::a_half_built_index_is_not_served_and_misses_no_write_with_or_without_a_crash
        }
        Bug::PruneOnlyAtEnd => interruptions::retries_of_a_list_that_times_out_get_further_until_one_succeeds,
        Bug::DropKeepsEntries | Bug::KeepEmptyMarker | Bug::MisorderCutKeys => {
            model::lists_scans_and_rankings_equal_a_walk_of_the_records
        }
        Bug::BucketOmitsItems => super::a_bucket_has_an_index_only_while_it_is_small,
        Bug::BuildSkipsUnreadable | Bug::ScanSkipsUnreadable => {
            damage::a_new_bucket_index_reports_unreadable_records_and_hides_none
        }
        Bug::KeepOldScore | Bug::ScoreOneSibling | Bug::RepairSkipsRanking | Bug::RankExpired => {
            rankings::a_warm_ranking_follows_adds_siblings_wrong_types_and_the_clock
        }
        Bug::TrustExpiryEntry => expiry::a_stale_entry_is_read_once_and_does_not_select_its_renewed_key,
        Bug::NewTtlKeepsExpiryEntry => expiry::a_sweep_reads_only_what_is_due_also_after_a_restart_or_a_crash,
        Bug::ExpiryIndexSurvivesRollback => expiry::an_index_is_rebuilt_after_a_release_without_it_has_written,
        Bug::FullDiskHidesTombstones => expiry::on_a_full_disk_a_delete_adds_no_entry_and_has_sweeps_walk_instead,
        Bug::LateExpiryCorrection => expiry::a_correction_does_not_undo_a_later_write,
        Bug::ScrubSkipsExpiryIndex => expiry::a_scrub_restores_lost_and_damaged_entries,
        other => panic!("{other:?} has no test"),
    }
}

#[test]
#[ignore = "long"]
fn every_index_bug_fails_its_test() {
    let is_missed = |made: &Bug| {
        println!("{made:?}:");
        bug::switch_on(Some(*made));
        let has_passed = panic::catch_unwind(test_of(*made)).is_ok();
        bug::switch_on(None);
        has_passed
    };
    let missed: Vec<Bug> = INDEXES.iter().copied().filter(is_missed).collect();
    assert!(missed.is_empty(), "{missed:?} are not noticed");
}
