//! Tests that run the simulator with random seeds: the same seed gives the same run, a few hundred seeds violate no
//! invariant, and rare situations do occur under plans that favor them. Seeds that once found a bug are kept as
//! regression tests.

use std::collections::BTreeSet;

use sim::{
    campaign,
    exemption::Exemption,
    options::Options,
    plan::{Extended, Fault, Faults, KeyKind, Plan, Reaping, RingShape, Script},
    report,
    runs::{self, Run},
};

use crate::harness::scaled;

/// Number of seeds in this test: enough to take every tracked branch dozens of times in a minute or two. `quorate-sim`
/// runs more.
const SEEDS: u64 = 440;

/// Runs a plan that must not break an invariant.
fn sound(plan: Plan) -> Run {
    let seed = plan.seed;
    let run = runs::run(plan, false);
    assert!(run.violation.is_none(), "seed {seed}: {:?}", run.violation);
    run
}

fn options() -> Options {
    Options::parse(std::iter::empty()).expect("no arguments are fine")
}

#[test]
fn no_seed_breaks_an_invariant_and_every_branch_is_taken() {
    let count = std::env::var("QUORATE_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(scaled(SEEDS));
    let campaign = campaign::run(0..count, &options());
    println!("{}", report::table(&campaign));
    let broken: Vec<String> = campaign.failures.iter().map(|(seed, run)| report::run(*seed, run)).collect();
    assert!(broken.is_empty(), "replay with `quorate-sim --seed SEED --trace`:\n{}", broken.join("\n"));
    assert!(campaign.branches_missed().is_empty(), "nothing tests {:?} any more", campaign.branches_missed());
}

/// Number of seeds with ring changes. `QUORATE_RING_SEEDS` overrides it; the long test uses 2,000.
const RING_SEEDS: u64 = 90;

/// Minimum number of seeds. With fewer, the check before tombstone purges might never happen to reject a stale write.
const RING_SEEDS_MIN: u64 = 24;

#[test]
fn no_seed_whose_ring_changes_while_it_serves_breaks_an_invariant() {
    let count =
        std::env::var("QUORATE_RING_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(scaled(RING_SEEDS));
    let campaign = campaign::run(0..count.max(RING_SEEDS_MIN), &Options { is_ring: true, ..options() });
    println!("{}", report::table(&campaign));
    let broken: Vec<String> = campaign.failures.iter().map(|(seed, run)| report::run(*seed, run)).collect();
    assert!(broken.is_empty(), "replay with `quorate-sim --ring --seed SEED --trace`:\n{}", broken.join("\n"));
    for fault in Fault::RING {
        assert!(campaign.total.struck.contains_key(&fault), "{} never happens", fault.name());
    }
    let seen = campaign.sometimes();
    assert!(seen.reaped > 0 && seen.refused_senders > 0, "reaping is not tested: {seen:?}");
}

/// Number of seeds with a strong bucket, each for a fixed and for a changing ring. `QUORATE_STRONG_SEEDS` overrides it;
/// the long test uses 2,000.
const STRONG_SEEDS: u64 = 130;

#[test]
fn no_seed_breaks_the_order_of_a_strong_bucket() {
    let count =
        std::env::var("QUORATE_STRONG_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(scaled(STRONG_SEEDS));
    for is_ring in [false, true] {
        let campaign = campaign::run(0..count, &Options { is_strong: true, is_ring, ..options() });
        println!("{}", report::table(&campaign));
        let broken: Vec<String> = campaign.failures.iter().map(|(seed, run)| report::run(*seed, run)).collect();
        assert!(broken.is_empty(), "each line names the command that replays it:\n{}", broken.join("\n"));
        assert!(campaign.sometimes().reaped > 0, "no key of a strong bucket is reaped");
    }
}

/// The number of seeds with counters, sets, maps, touches and groups, for each kind of ring and bucket.
/// `QUORATE_EXTENDED_SEEDS` sets another one.
const EXTENDED_SEEDS: u64 = 8;

#[test]
fn no_seed_with_all_kinds_of_operations_breaks_an_invariant() {
    let count = std::env::var("QUORATE_EXTENDED_SEEDS").ok().and_then(|text| text.parse().ok());
    let count = count.unwrap_or(scaled(EXTENDED_SEEDS)).max(EXTENDED_SEEDS);
    for (is_strong, is_ring, count) in
        [(false, false, 2 * count), (false, true, count), (true, false, count), (true, true, count / 2)]
    {
        let campaign = campaign::run(0..count, &Options { is_extended: true, is_strong, is_ring, ..options() });
        let broken: Vec<String> = campaign.failures.iter().map(|(seed, run)| report::run(*seed, run)).collect();
        assert!(broken.is_empty(), "with --extended, strong={is_strong}, ring={is_ring}:\n{}", broken.join("\n"));
        let seen = campaign.sometimes();
        let has_met_all =
            is_strong || ![seen.updates_combined, seen.updates_repeated, seen.pages, seen.revised].contains(&0);
        assert!(seen.touched > 0 && has_met_all, "{seen:?}");
    }
}

/// The number of seeds with the autopilot. `QUORATE_AUTOPILOT_SEEDS` sets another one.
const AUTOPILOT_SEEDS: u64 = 24;

#[test]
fn no_seed_with_the_autopilot_breaks_an_invariant() {
    let count = std::env::var("QUORATE_AUTOPILOT_SEEDS").ok().and_then(|text| text.parse().ok());
    let count = count.unwrap_or(scaled(AUTOPILOT_SEEDS)).max(AUTOPILOT_SEEDS);
    let campaign = campaign::run(0..count, &Options { has_autopilot: true, ..options() });
    let broken: Vec<String> = campaign.failures.iter().map(|(seed, run)| report::run(*seed, run)).collect();
    assert!(broken.is_empty(), "replay with `quorate-sim --autopilot --seed SEED --trace`:\n{}", broken.join("\n"));
    for (name, seeds) in campaign.branches.iter().filter(|(name, _)| name.starts_with("autopilot_")) {
        // Removals are too rare for so few seeds, and have a scripted test.
        assert!(*seeds > 0 || *name == "autopilot_removals", "no seed has {name}");
    }
}

#[test]
fn the_autopilot_commits_nothing_without_a_fault_or_request() {
    for seed in 0..6 {
        let plan = Plan { faults: Faults::NONE, ..Plan::new(seed).with_autopilot() };
        let reorders = u64::from(!plan.has_fitting_order());
        assert!(sound(plan).figures.sometimes.layouts_decided <= reorders, "seed {seed}");
    }
}

#[test]
#[ignore = "long"]
fn no_seed_with_a_hundred_nodes_breaks_an_invariant() {
    let mut reaped_with_absent = 0;
    for mode in ["--extended", "--ring", "--strong --ring", "--autopilot"] {
        let options = Options::parse(format!("--nodes 100 {mode}").split(' ').map(String::from)).expect("they exist");
        let campaign = campaign::run(0..scaled(3).max(1), &options);
        let broken: Vec<String> = campaign.failures.iter().map(|(seed, run)| report::run(*seed, run)).collect();
        assert!(broken.is_empty(), "with --nodes 100 {mode}:\n{}", broken.join("\n"));
        reaped_with_absent += campaign.sometimes().reaped_with_absent;
    }
    assert!(reaped_with_absent > 0);
}

#[test]
fn audits_remove_records_while_a_node_is_absent() {
    let plan = |seed| Plan { operations: 150, ..audited(seed).with_low_thresholds() };
    assert_happens(plan, |run| run.figures.sometimes.reaped_with_absent > 0);
}

#[test]
fn a_seed_with_the_real_sessions_and_scans_can_be_replayed() {
    for plan in [Plan::new(1), Plan::with_regions(1)] {
        let plan = Plan { has_application: true, operations: 60, ..plan };
        assert_eq!(sound(plan.clone()).hash, sound(plan).hash);
    }
}

/// The number of seeds with several regions. `QUORATE_REGION_SEEDS` sets another one.
const REGION_SEEDS: u64 = 32;

#[test]
fn no_seed_with_several_regions_breaks_an_invariant() {
    let count = std::env::var("QUORATE_REGION_SEEDS").ok().and_then(|text| text.parse().ok());
    let count = count.unwrap_or(scaled(REGION_SEEDS)).max(REGION_SEEDS);
    let campaign = campaign::run(0..count, &Options { has_regions: true, ..options() });
    let broken: Vec<String> = campaign.failures.iter().map(|(seed, run)| report::run(*seed, run)).collect();
    assert!(broken.is_empty(), "replay with `quorate-sim --regions --seed SEED --trace`:\n{}", broken.join("\n"));
    let seen = campaign.sometimes();
    let counts = [
        seen.region_promotions,
        seen.region_losses,
        seen.region_each_quorum,
        seen.region_reaped,
        seen.region_rebuilt,
        seen.region_watched,
    ];
    assert!(!counts.contains(&0), "{seen:?}");
}

#[test]
fn an_empty_ring_can_be_added_again_after_a_cancelled_join() {
    let mut faults = Faults::NONE;
    faults.set(Fault::Rejoin, 1_000);
    let run = |seed| sound(Plan { faults: faults.clone(), operations: 20, ..Plan::with_regions(seed) });
    let rejoined = (0..100).map(run).filter(|run| run.figures.sometimes.region_rejoins > 0);
    assert_eq!(rejoined.take(3).count(), 3);
}

#[test]
fn a_seed_with_several_regions_can_be_replayed() {
    assert_eq!(sound(Plan::with_regions(1)).hash, sound(Plan::with_regions(1)).hash);
}

#[test]
fn the_same_seed_is_the_same_run_to_the_last_event() {
    let mut hashes = BTreeSet::new();
    for seed in 10_000..10_000 + scaled(40) {
        let (first, second) = (sound(Plan::new(seed)), sound(Plan::new(seed)));
        assert_eq!(first.hash, second.hash, "seed {seed}");
        assert_eq!(first.figures.events, second.figures.events, "seed {seed}");
        assert!(first.figures.operations > 0, "seed {seed}");
        hashes.insert(first.hash);
    }
    assert_eq!(hashes.len() as u64, scaled(40), "each seed is a run of its own");
}

#[test]
fn runs_of_which_every_fault_was_taken_away_meet_none() {
    for seed in 0..10 {
        let run = sound(Plan { faults: Faults::NONE, ..Plan::new(seed) });
        assert_eq!(run.figures.faults, 0);
        assert!(run.figures.succeeded > 0);
    }
}

#[test]
fn faults_have_names_that_are_understood() {
    for fault in Fault::ALL {
        assert_eq!(Fault::named(&fault.name()), Some(fault));
    }
    assert!(Options::parse(["--without".to_owned(), "bit-rot,crash".to_owned()].into_iter()).is_ok());
    assert!(Options::parse(["--without".to_owned(), "rain".to_owned()].into_iter()).is_err());
}

/// A node with a damaged hint must not loop: hinted handoff finds that hint, can't read it, and has to pause before it
/// checks for hints again.
#[test]
fn a_hint_that_cannot_be_read_does_not_keep_maintenance_busy() {
    let mut damaged = 0;
    for seed in 0..scaled(40).max(10) {
        let mut plan = Plan { faults: Faults::NONE, ..Plan::new(seed) };
        plan.faults.set(Fault::Isolate, 3_000);
        plan.faults.set(Fault::BitRot, 300);
        let run = sound(plan);
        damaged += run.figures.sometimes.rotten_hints;
    }
    assert!(damaged > scaled(10), "only {damaged} hints were damaged");
}

/// A plan without force-removals.
fn without_losses(seed: u64) -> Plan {
    let mut plan = Plan::changing(seed);
    plan.faults.set(Fault::ForceRemove, 0);
    plan
}

/// Something rare happens in one of these plans, and none of them breaks an invariant. What a seed meets changes with
/// the machines, so it is looked for where it happens often.
fn assert_happens(plan: impl Fn(u64) -> Plan, has_happened: impl Fn(&Run) -> bool) {
    assert!((0..400).any(|seed| has_happened(&sound(plan(seed)))), "it happens no more");
}

/// A record that can't be read must not look absent in a Merkle tree: a new owner would count as in sync without it, and
/// a quorum read would miss an acknowledged write.
#[test]
#[ignore = "long"]
fn a_newcomer_is_not_full_by_an_owner_whose_record_it_could_not_read() {
    assert_happens(without_losses, |run| run.figures.sometimes.synced_beside_damage > 0);
}

/// When fallbacks acknowledge a write, it may be counted under several views. Which nodes are fallbacks depends on the view
/// of the operation: under an earlier one, a node that keeps a hint may have been an owner.
#[test]
fn fallbacks_are_judged_under_the_view_of_the_operation() {
    assert_happens(without_losses, |run| run.figures.sometimes.ambiguous_fallbacks > 0);
}

/// Force-removed nodes keep coordinating and sending, and some of them have the only copies of writes.
#[test]
fn a_force_removed_node_counts_for_nothing_and_holds_nothing_up() {
    let unaware = |seed| {
        let mut plan = Plan { accepts_loss: true, ..Plan::changing(seed) };
        plan.reaping.hides_removals = true;
        plan.faults.set(Fault::ForceRemove, 6_000);
        plan
    };
    assert_happens(unaware, |run| {
        let seen = &run.figures.sometimes;
        ![seen.force_removed_alive, seen.refused_senders, seen.forsaken, seen.abandoned].contains(&0)
    });
}

/// The last copy of a record is damaged, and no other replica can confirm what it was: its owner is the only one of the
/// oldest configuration, or the others left or were force-removed before the damage was found. Until an operator accepts
/// the loss, the partition does not become stable, and a ring of one node can't grow.
#[test]
#[ignore = "long"]
fn a_ring_whose_last_copy_of_a_record_is_damaged_comes_to_rest_once_the_loss_is_accepted() {
    let alone = |seed| {
        let mut plan = Plan::changing(seed);
        plan.replicas = 1;
        plan.faults.set(Fault::BitRot, 1_000);
        plan
    };
    assert_happens(alone, |run| run.figures.sometimes.losses_accepted > 0);
}

/// A write uses two of three owners, and the newest layout replaces the third one, which the partition's configurations
/// don't show yet. That owner must store the record itself, not a hint as a fallback would.
#[test]
fn an_owner_that_an_operation_does_not_use_is_no_fallback() {
    let fewer_owners = |seed| {
        let mut plan = Plan::changing(seed);
        plan.levels.explicit = 40;
        plan
    };
    assert_happens(fewer_owners, |run| run.figures.sometimes.replaced_unused_owners > 0);
}

/// A plan without faults whose audits are frequent.
fn audited(seed: u64) -> Plan {
    let reaping = Reaping { operator_every_ms: Some(500), ..Reaping::OFF };
    Plan { keys: 13, faults: Faults::NONE, reaping, ..Plan::new(seed) }
}

#[test]
fn audits_remove_values_that_have_lost_to_a_delete() {
    assert_happens(audited, |run| run.figures.sometimes.collapsed > 0);
}

#[test]
fn audits_remove_sets_and_maps_that_concurrent_removals_have_emptied() {
    let concurrent = |seed| {
        let mut plan = Plan { keys: 13, ..audited(seed).extend() };
        plan.extended =
            plan.extended.map(|it| Extended { typed_keys: 12, items: 0, typed: 1_000, removals: 600, ..it });
        plan.levels.one = 200;
        plan.faults.set(Fault::Delay, 500);
        plan
    };
    assert_happens(concurrent, |run| run.figures.sometimes.collapsed_states > 0);
}

#[test]
fn a_node_whose_clock_is_behind_reveals_no_older_value_by_evicting() {
    let mut plan = Plan { nodes: 3, founders: 3, replicas: 3, operations: 200, ..audited(0) };
    plan.reaping = Reaping { caches: &["lww"], quota_per_key: 20, wrong_clock: Some((0, -3_600_000)), ..plan.reaping };
    assert!(sound(plan).figures.sometimes.evicted > 0);
}

/// Regions with only these faults.
fn regions_with(seed: u64, rates: &[(Fault, u32)]) -> Plan {
    let mut faults = Faults::NONE;
    rates.iter().for_each(|(fault, rate)| faults.set(*fault, *rate));
    Plan { faults, ..Plan::with_regions(seed) }
}

#[test]
fn a_ring_that_gets_a_user_before_its_first_list_can_be_removed() {
    let plan = |seed| Plan { operations: 20, ..regions_with(seed, &[(Fault::SetBucket, 50)]) };
    assert_happens(plan, |run| run.figures.sometimes.region_own_users > 0);
}

#[test]
fn watches_follow_imports_that_are_older_than_the_version_they_replace() {
    let plan = |seed| regions_with(seed, &[(Fault::ClockJump, 1_000)]);
    assert_happens(plan, |run| {
        run.figures.sometimes.region_older_imports > 0 && run.figures.sometimes.region_watched > 0
    });
}

#[test]
fn other_regions_restore_a_record_that_its_only_owner_has_given_up() {
    let moving = |seed| {
        let mut plan = Plan { faults: Faults::NONE, keys: 40, ..Plan::with_regions(seed) };
        for ring in plan.regions.iter_mut().flat_map(|regions| &mut regions.rings) {
            (ring.founders, ring.replicas, ring.is_healthy) = (2, 1, false);
        }
        plan.faults.set(Fault::BitRot, 10);
        plan.faults.set(Fault::Reweight, 1_000);
        plan
    };
    assert_happens(moving, |run| run.figures.sometimes.losses_accepted > 0);
}

/// Regions of these sizes, with one plain key and no random faults.
fn scripted(seed: u64, script: Script, sizes: &[usize]) -> Plan {
    let mut plan = Plan { keys: 1, reaping: Reaping::OFF, ..regions_with(seed, &[]) };
    let regions = plan.regions.as_mut().expect("the plan has regions");
    let shape = |&founders: &usize| RingShape {
        founders,
        replicas: founders.min(3) as u8,
        partition_bits: 1,
        skew_ms: 0,
        is_healthy: false,
    };
    (regions.rings, regions.linked) = (sizes.iter().map(shape).collect(), sizes.len());
    (regions.script, regions.kinds, regions.latency_ms) = (Some(script), &[KeyKind::Plain], 2);
    plan
}

/// Each value fills the record that one owner may write, so a merge of two regions is larger than one ring allows.
#[test]
fn concurrent_values_of_the_largest_size_cross_regions() {
    let mut plan = Plan { operations: 12, think_ms: 1_500, ..scripted(1, Script::MissTouch, &[1, 1]) };
    plan.faults.set(Fault::RegionCut, 3_000);
    let regions = plan.regions.as_mut().expect("the plan has regions");
    regions.script = None;
    regions.latency_ms = 100;
    regions.value_bytes = 4 << 20;
    sound(plan);
}

#[test]
fn regions_reap_without_an_absent_gateway_and_refuse_what_it_held() {
    for (ring, sizes) in [[7, 1], [1, 7]].iter().enumerate() {
        let mut plan = scripted(0, Script::PauseGateway(ring), sizes);
        (plan.custody.fallbacks, plan.reaping.after_ms) = (Some(1), Some(12_000));
        for shape in &mut plan.regions.as_mut().expect("the plan has regions").rings {
            (shape.replicas, shape.partition_bits) = (shape.replicas.min(2), 3);
        }
        sound(plan);
    }
}

/// Owners refuse its removals, so tombstones would stay for as long as it runs.
#[test]
fn a_node_that_has_left_is_no_gateway() {
    let mut plan = scripted(0, Script::CallDepartedGateway, &[1, 4]);
    plan.reaping.after_ms = Some(3_600_000);
    assert!(sound(plan).figures.sometimes.region_reaped > 0);
}

#[test]
fn a_region_keeps_replicating_after_its_only_acceptor_has_left() {
    let mut plan = scripted(0, Script::OnlyAcceptorLeaves, &[1, 2]);
    plan.regions.as_mut().expect("the plan has regions").rings[1].replicas = 1;
    sound(plan);
}

#[test]
fn a_region_keeps_replicating_if_its_acceptor_dies_as_soon_as_it_is_replaced() {
    let mut plan = scripted(0, Script::LoseReplacedAcceptor, &[1, 2]);
    plan.regions.as_mut().expect("the plan has regions").rings[1].replicas = 1;
    sound(plan);
}

#[test]
fn a_region_keeps_its_acceptors_unless_a_majority_of_the_new_ones_responds() {
    let mut plan = scripted(0, Script::AbsentAcceptor, &[1, 2]);
    plan.regions.as_mut().expect("the plan has regions").rings[1].replicas = 1;
    sound(plan);
}

#[test]
fn a_list_of_regions_stays_decided_when_all_of_its_acceptors_are_replaced() {
    let mut plan = scripted(0, Script::HandOverVote, &[2, 1]);
    plan.regions.as_mut().expect("the plan has regions").rings[0].replicas = 1;
    sound(plan);
}

#[test]
fn a_region_finishes_a_move_from_a_damaged_sole_owner_once_the_loss_is_accepted() {
    let mut plan = scripted(0, Script::DamagedSoleSource, &[1, 2]);
    plan.regions.as_mut().expect("the plan has regions").rings[1].replicas = 1;
    sound(plan);
}

#[test]
fn a_seal_stops_generations_until_an_acceptor_ends_it() {
    sound(scripted(0, Script::AbandonSeal, &[1, 1]));
}

#[test]
fn a_verified_node_adopts_the_generation_of_its_witness() {
    sound(scripted(0, Script::LoseGenerations, &[1, 1]));
}

#[test]
fn a_primary_can_be_lost_while_a_running_secondary_is_being_removed() {
    let seen = sound(scripted(0, Script::LosePrimaryDuringRemoval, &[1, 1, 1])).figures.sometimes;
    assert_eq!((seen.region_takeovers, seen.region_losses), (1, 2));
}

#[test]
fn an_owner_that_missed_a_touch_may_strip_its_copy() {
    let reaping = Reaping { after_ms: Some(3_000), ..Reaping::OFF };
    let run = sound(Plan { reaping, ..scripted(0, Script::MissTouch, &[3, 1]) });
    assert!(run.figures.exemptions.contains_key(&Exemption::StaleCopyStripped));
}

#[test]
fn a_touch_survives_although_another_region_has_stripped_the_value() {
    let reaping = Reaping { after_ms: Some(500), nearly_full: Some(0), ..Reaping::OFF };
    let run = sound(Plan { reaping, ..scripted(0, Script::TouchWhileCutOff, &[1, 1]) });
    assert!(run.figures.exemptions.contains_key(&Exemption::StaleCopyStripped));
}

#[test]
fn two_former_primaries_do_not_wait_for_each_others_barriers() {
    sound(Plan::with_regions(11_000_548).with_retries().with_caches());
}

#[test]
fn an_evictor_pauses_while_its_strong_deletes_are_refused() {
    sound(Plan::strong(11_301_427, false).with_retries().with_caches());
}

#[test]
fn a_new_watch_does_not_end_on_the_late_copy_of_an_older_sibling() {
    sound(Plan::changing(14_000_299).with_retries().with_caches());
}

#[test]
fn a_delayed_removal_revives_nothing_from_a_rejected_directory() {
    // Whether a directory can be replaced depends on timing. Every run must be sound, and one must get that far.
    let restores = |factor: u32| {
        let mut plan = Options { is_extended: true, ..options() }.recorded_plan(18_050_188);
        plan.faults.set(Fault::Restore, plan.faults.rate(Fault::Restore) / factor);
        sound(plan).figures.struck.contains_key(&Fault::Restore)
    };
    assert!((1..=16).any(restores));
}

fn lagging(seed: u64) -> Plan {
    let mut plan = Plan { accepts_loss: true, faults: Faults::NONE, ..Plan::changing(seed) };
    plan.reaping = Reaping { hides_removals: true, lagging: Some(1), ..Reaping::OFF };
    plan.faults.set(Fault::Reweight, 1_000);
    plan.faults.set(Fault::ForceRemove, 3_000);
    plan
}

#[test]
#[ignore = "long"]
fn a_node_may_retire_a_configuration_before_it_learns_of_a_force_removal() {
    assert_happens(lagging, |run| run.figures.sometimes.retired_unaware > 0);
}

#[test]
#[ignore = "long"]
fn a_partition_may_pass_through_several_views_in_one_transaction() {
    assert_happens(lagging, |run| run.figures.sometimes.views_skipped > 0);
}

#[test]
fn a_feed_delivers_an_expiry_that_is_reaped_during_the_last_check() {
    sound(Options { has_regions: true, ..options() }.recorded_plan(18_000_214));
}

#[test]
fn a_watch_ends_on_neither_a_late_vote_in_a_secondary_nor_a_read_that_missed_a_slow_clocks_write() {
    sound(Options { has_regions: true, ..options() }.recorded_plan(18_001_347));
    sound(Options { is_extended: true, ..options() }.recorded_plan(18_050_690));
}

#[test]
fn a_removed_node_hands_nothing_to_a_peer_whose_layout_is_behind() {
    sound(Options { is_ring: true, has_autopilot: true, ..options() }.recorded_plan(23_041_315));
}

#[test]
fn a_hint_may_pass_between_nodes_that_are_unaware_of_their_force_removal() {
    sound(Options { is_ring: true, ..options() }.recorded_plan(46_040_997));
}

#[test]
fn faults_spare_the_only_copy_of_a_strong_key_while_it_gains_owners() {
    sound(Options { is_ring: true, is_strong: true, ..options() }.recorded_plan(45_030_009));
}

#[test]
fn a_move_ends_after_the_force_removal_of_a_sole_owner_that_was_destroyed_while_joining() {
    let run = sound(Options { is_ring: true, is_extended: true, ..options() }.recorded_plan(45_011_222));
    assert!(!run.figures.exemptions.contains_key(&Exemption::ForcedRemoval), "the former owner has every write");
}

#[test]
fn a_new_leader_does_not_serve_a_reverted_leave_again() {
    sound(Options { is_ring: true, has_autopilot: true, ..options() }.recorded_plan(31_050_244));
}

#[test]
fn a_watch_delivers_an_imported_sibling_that_an_owner_got_from_a_rebuild() {
    sound(Options { has_regions: true, ..options() }.recorded_plan(20_001_085));
}

#[test]
fn a_watch_ends_on_neither_a_reaped_delete_nor_the_votes_of_a_former_owner() {
    for seed in [19_000_118, 19_001_093] {
        sound(Options { has_regions: true, ..options() }.recorded_plan(seed));
    }
}

#[test]
fn a_watch_verifies_a_key_when_an_old_repair_adds_a_sibling() {
    let options = Options::parse(["--extended", "--ring"].into_iter().map(String::from)).expect("they exist");
    sound(options.recorded_plan(43_011_774));
}

#[test]
fn a_leaving_acceptor_does_not_decide_a_list_of_regions_alone() {
    sound(Options { has_regions: true, ..options() }.recorded_plan(24_000_126));
}

#[test]
fn a_watch_does_not_owe_a_retry_that_ended_before_it_began() {
    sound(Options { is_ring: true, ..options() }.recorded_plan(57_040_895));
}

#[test]
fn a_resumed_watch_reports_no_gap_for_what_its_token_no_longer_needs() {
    sound(Options { has_regions: true, ..options() }.recorded_plan(57_001_547));
    let options = Options::parse(["--strong", "--ring"].into_iter().map(String::from)).expect("they exist");
    sound(options.recorded_plan(57_031_596));
}

#[test]
fn a_put_leaves_no_sibling_if_a_partition_heals_just_after_it_has_given_up_reading() {
    sound(options().recorded_plan(59_070_617));
}

#[test]
fn a_list_does_not_count_a_force_removed_owner() {
    sound(Options { is_ring: true, is_extended: true, ..options() }.recorded_plan(63_011_807));
}

#[test]
fn a_session_notices_a_failover_and_a_failback_during_one_write() {
    sound(Options { has_regions: true, ..options() }.recorded_plan(60_000_126));
}

#[test]
fn a_former_owner_that_answers_as_a_fallback_is_judged_by_its_hints() {
    sound(Options { is_ring: true, ..options() }.recorded_plan(59_041_473));
}

#[test]
fn feeds_are_compared_after_a_late_ring_change_has_moved_its_data() {
    assert!(sound(Options { is_ring: true, ..options() }.recorded_plan(61_041_768)).figures.sometimes.mirrors > 0);
}

#[test]
fn the_retries_of_two_released_clients_may_remove_each_other_beside_a_sibling() {
    sound(options().recorded_plan(63_070_567));
}

#[test]
fn a_retried_update_does_not_deny_an_attempt_whose_version_was_pruned() {
    let plan = Options { is_ring: true, ..options() }.recorded_plan(93_100_190).with_cluster_time();
    sound(Plan { operations: 280, ..plan });
}

#[test]
fn a_feed_does_not_owe_a_write_that_one_old_and_one_new_owner_have() {
    sound(Options { is_ring: true, ..options() }.recorded_plan(64_040_022));
}

#[test]
fn replicas_are_compared_after_the_last_freeze_has_ended() {
    sound(Options { is_extended: true, ..options() }.recorded_plan(64_051_048));
}

#[test]
fn a_feed_does_not_keep_rewriting_a_strong_key_that_an_owner_has_rebuilt() {
    sound(Options { has_regions: true, ..options() }.recorded_plan(66_001_584));
}

#[test]
fn a_watch_ends_on_the_newer_sibling_of_a_late_hint() {
    sound(Options { is_ring: true, is_extended: true, ..options() }.recorded_plan(67_011_786));
}

#[test]
fn an_operators_run_continues_for_hidden_records_past_the_limit_of_a_sweep() {
    sound(Options { is_ring: true, ..options() }.recorded_plan(67_041_820));
}

#[test]
fn a_scan_omits_a_key_whose_retried_put_was_deleted_through_its_duplicate() {
    sound(Options { is_ring: true, is_extended: true, ..options() }.recorded_plan(70_011_189));
}

#[test]
fn a_failed_write_that_returns_from_another_region_is_no_import() {
    sound(Options { has_regions: true, ..options() }.recorded_plan(70_020_015));
}

#[test]
fn a_watch_shows_a_failed_strong_delete_that_repair_completes() {
    sound(Options { has_regions: true, ..options() }.recorded_plan(70_021_677));
}

#[test]
fn a_put_that_is_minted_again_does_not_spend_its_own_pin() {
    sound(Options { is_ring: true, is_extended: true, ..options() }.recorded_plan(71_031_814));
}

#[test]
fn a_hint_outlasts_the_forced_removal_of_all_owners_during_its_delivery() {
    sound(Options { is_ring: true, is_extended: true, ..options() }.recorded_plan(72_030_254));
}

#[test]
fn the_final_checks_wait_for_a_removal_that_is_forwarded_twice() {
    sound(Options { has_regions: true, ..options() }.recorded_plan(77_021_454));
}

#[test]
fn a_node_that_restarts_among_drifting_clocks_serves_watches() {
    let plan = Options { is_strong: true, is_extended: true, ..options() }.recorded_plan(95_518);
    sound(plan.with_expires().with_cluster_time());
}

#[test]
fn a_full_state_keeps_its_recent_lanes_under_an_uncorrected_clock() {
    let plan = Options { is_extended: true, ..options() }.recorded_plan(96_261).with_expires().with_cluster_time();
    assert!(!plan.has_cluster_time);
    assert_eq!(plan.extended.map(|extended| extended.bounds.attempts_max), Some(4));
    sound(plan);
}

#[test]
fn a_pipelined_put_may_return_as_a_sibling_once_its_pins_have_overflowed() {
    let plan = Options { is_extended: true, ..options() }.recorded_plan(98_197).with_expires().with_cluster_time();
    assert!(plan.has_pipelines && plan.limits.memory.pins_max < 8);
    sound(plan);
}

#[test]
fn a_touch_of_a_set_holds_after_the_clock_has_gone_back_before_a_shortened_ttl() {
    let plan = Options { is_extended: true, ..options() }.recorded_plan(93_100_526);
    sound(plan.with_expires().with_cold_reads().with_cluster_time());
}

#[test]
fn a_refused_touch_is_not_blamed_for_an_expiry_that_it_did_not_request() {
    let plan = Options { is_extended: true, ..options() }.recorded_plan(95_300_026);
    sound(Plan { operations: 150, ..plan.with_expires().with_cold_reads().with_lww_regions().with_cluster_time() });
}

#[test]
fn a_watch_that_reads_one_vote_delivers_a_strong_put_that_was_touched_since() {
    let options = Options { is_strong: true, is_extended: true, ..options() };
    for seed in [98_013, 98_758] {
        sound(options.recorded_plan(seed).with_expires().with_cluster_time());
    }
}
