//! Runs a campaign: many simulation seeds, spread over several threads, with combined statistics.

use std::{
    ops::Range,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use crate::{
    figures::{Figures, Sometimes},
    options::Options,
    plan::Fault,
    runs::{self, Run},
};

/// Each tracked branch must be taken by at least one in this many seeds.
const SEEDS_PER_BRANCH: u64 = 100;

/// Branches that few of thousands of runs take; some of them have tests of their own.
const RARE_BRANCHES: [&str; 16] = [
    "clock_windows",
    "collapsed_states",
    "retired_unaware",
    "views_skipped",
    "region_own_users",
    "region_older_imports",
    "stripped_hints",
    "locked_out",
    "updates_by_fallback",
    "retried_after_reaping",
    "unchangeable",
    "losses_accepted",
    "losses_refused",
    "synced_beside_damage",
    "ambiguous_fallbacks",
    "replaced_unused_owners",
];

/// Branches that need a ring that changes.
const RING_BRANCHES: [&str; 15] = [
    "plans_changed",
    "layouts_decided",
    "layouts_learned",
    "clients_refreshed",
    "conflicts",
    "undecided",
    "plans_refused",
    "force_removed",
    "force_removed_alive",
    "bereft",
    "forsaken",
    "abandoned",
    "caught_up",
    "held",
    "refused_senders",
];

/// Branches that need an extended run (one with counters, sets, maps, TTL changes and groups).
const EXTENDED_BRANCHES: [&str; 9] = [
    "updates",
    "updates_combined",
    "updates_repeated",
    "updates_forgotten",
    "touched",
    "revised",
    "pages",
    "pages_empty",
    "index_refusals",
];

/// Branches that need keys outside strong buckets, and those that strong keys alone rarely take.
const PLAIN_BRANCHES: &str = "siblings bound_reads deleted expired duplicates recognised late_attempts pin_overflows \
    without_own_disk repairs fetches upgrades witnessed local_gets levelled slow_disk_avoided bereft \
    forsaken abandoned unlingered fallbacks minted_by_fallback hints_kept hints_delivered hints_overflowed kept_for_notes stripped \
    rotten_hints collapsed session_reads sessions_behind scans buckets_emptied index_entries_counted";

/// With fewer seeds than this, a branch can be missed by chance.
const SEEDS_TO_JUDGE: u64 = 440;

#[derive(Clone, Debug, Default)]
pub struct Campaign {
    pub seeds: u64,
    pub total: Figures,
    pub branches: Vec<(&'static str, u64)>,
    /// Seeds that broke an invariant, the lowest first.
    pub failures: Vec<(u64, Run)>,
    pub took: Duration,
    /// The CPU time of all threads.
    pub worked: Duration,
    pub jobs: usize,
    /// Whether all keys were in a strong bucket.
    pub is_strong: bool,
    pub is_extended: bool,
}

pub fn run(seeds: Range<u64>, options: &Options) -> Campaign {
    let started = Instant::now();
    let next = AtomicU64::new(seeds.start);
    let &Options { jobs, is_strong, is_extended, .. } = options;
    let campaign = Mutex::new(Campaign { jobs, is_strong, is_extended, ..Campaign::default() });
    thread::scope(|scope| {
        for _ in 0..options.jobs {
            scope.spawn(|| {
                let mut mine = Campaign::default();
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        break;
                    }
                    mine.add(seed, runs::run(options.plan(seed), false));
                }
                mine.worked = time_on_core();
                campaign.lock().unwrap_or_else(PoisonError::into_inner).absorb(mine);
            });
        }
    });
    let mut campaign = campaign.into_inner().unwrap_or_else(PoisonError::into_inner);
    campaign.failures.sort_by_key(|(seed, _)| *seed);
    campaign.took = started.elapsed();
    campaign
}

impl Campaign {
    fn add(&mut self, seed: u64, run: Run) {
        let named = run.figures.sometimes.named();
        let met = named.into_iter().map(|(name, count)| (name, u64::from(count > 0))).collect();
        let is_broken = run.violation.is_some();
        self.absorb(Self { seeds: 1, total: run.figures.clone(), branches: met, ..Self::default() });
        if is_broken {
            self.failures.push((seed, run));
        }
    }

    fn absorb(&mut self, other: Self) {
        self.seeds += other.seeds;
        self.worked += other.worked;
        self.failures.extend(other.failures);
        if self.branches.is_empty() {
            self.branches = other.branches;
        } else {
            self.branches.iter_mut().zip(other.branches).for_each(|(ours, theirs)| ours.1 += theirs.1);
        }
        self.total += other.total;
    }

    /// Returns the branches that too few seeds took, or nothing if too few seeds ran to judge that.
    pub fn branches_missed(&self) -> Vec<&'static str> {
        if self.seeds < SEEDS_TO_JUDGE {
            return Vec::new();
        }
        let changes_ring = Fault::RING.into_iter().any(|fault| self.total.struck.contains_key(&fault));
        let has_autopilot = Fault::AUTOPILOT.iter().any(|fault| self.total.struck.contains_key(fault));
        let is_possible = |name: &str| {
            !RARE_BRANCHES.contains(&name)
                && (!self.is_strong || PLAIN_BRANCHES.split(' ').all(|plain| plain != name))
                // In that mode all keys hold numbers, whose operations only the client's engine retries.
                && (name != "asked_again" || !(self.is_strong && self.is_extended))
                && (self.is_strong || !name.starts_with("strong_"))
                && (self.total.sometimes.region_joins > 0) == name.starts_with("region_")
                // Plans with the autopilot get no tiny bounds for pins.
                && (name != "pin_overflows" || !has_autopilot)
                && (changes_ring || !RING_BRANCHES.contains(&name))
                && (has_autopilot || !name.starts_with("autopilot_"))
                && (self.total.sometimes.updates > 0 || !EXTENDED_BRANCHES.contains(&name))
        };
        // Runs with transactions have few keys and operations besides, so only their own branches count.
        let is_tracked = |name: &str| match self.total.sometimes.transaction_commits {
            0 => !name.starts_with("transaction_") && is_possible(name),
            _ => name.starts_with("transaction_"),
        };
        let branches = self.branches.iter().filter(|(name, _)| is_tracked(name));
        let few = branches.filter(|(_, seeds)| seeds * SEEDS_PER_BRANCH < self.seeds);
        few.map(|(name, _)| *name).collect()
    }

    /// Simulated time divided by CPU time.
    pub fn speed(&self) -> f64 {
        self.total.simulated_us as f64 / 1e6 / self.worked.as_secs_f64().max(1e-9)
    }

    pub fn sometimes(&self) -> &Sometimes {
        &self.total.sometimes
    }

    pub fn struck(&self) -> impl Iterator<Item = (Fault, u64)> + '_ {
        Fault::ALL.into_iter().map(|fault| (fault, self.total.struck.get(&fault).copied().unwrap_or(0)))
    }
}

/// The CPU time of this thread, so that other load on the machine does not count as slowness.
fn time_on_core() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(text.split_whitespace().next().and_then(|text| text.parse().ok()).unwrap_or(0))
}
