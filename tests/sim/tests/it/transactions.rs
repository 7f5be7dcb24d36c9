//! Runs the simulator with clients that commit transactions.

use sim::{campaign, options::Options, report, runs};

use crate::harness::scaled;

/// The number of seeds with a fixed ring. There are half as many with a changing one, and with regions.
/// `QUORATE_TRANSACTION_SEEDS` overrides it.
const SEEDS: u64 = 60;

/// With fewer, no backup might exclude a transaction.
const SEEDS_MIN: u64 = 6;

fn options(mode: Option<&str>) -> Options {
    Options::parse(mode.into_iter().chain(["--transactions"]).map(str::to_owned)).expect("the options exist")
}

#[test]
fn transactions_are_strictly_serializable_and_whole_in_backups() {
    let count = std::env::var("QUORATE_TRANSACTION_SEEDS").ok().and_then(|text| text.parse().ok());
    let count = count.unwrap_or(scaled(SEEDS));
    for (mode, count) in [(None, count), (Some("--ring"), count / 2), (Some("--regions"), count / 2)] {
        let campaign = campaign::run(0..count.max(SEEDS_MIN), &options(mode));
        println!("{}", report::table(&campaign));
        let broken: Vec<String> = campaign.failures.iter().map(|(seed, run)| report::run(*seed, run)).collect();
        assert!(broken.is_empty(), "with `--transactions` and {mode:?}:\n{}", broken.join("\n"));
        let seen = campaign.sometimes();
        assert!(seen.transaction_backups > 0 && seen.transaction_exclusions > 0, "backups are not tested: {seen:?}");
        assert!(campaign.branches_missed().is_empty(), "nothing tests {:?} any more", campaign.branches_missed());
    }
}

#[test]
fn a_seed_with_transactions_is_the_same_run_every_time() {
    let hash = || runs::run(options(None).plan(1), false).hash;
    assert_eq!(hash(), hash());
}
