//! Searches for a seed that detects an injected bug: runs seeds with the bug's failpoint enabled, until one violates its
//! invariant. The same seed must violate none without the bug.

use std::{
    ops::Range,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use dynamo::bug::{self, Bug};

use super::{EXPECTED, plans, scripts};
use crate::{
    invariant::{Invariant, Violation},
    options::Options,
    plan::Plan,
    runs::{self, Run},
};

/// After this many seeds a failpoint counts as undetected.
const SEEDS_MAX: u64 = 2_000;

/// Searches for every bug, or the one with this name, and prints the results; `false` if one was not detected.
pub fn run(name: Option<&str>, options: &Options) -> bool {
    let mut results = Vec::new();
    for &(invariant, which, _) in EXPECTED.iter().filter(|(_, which, _)| name.is_none_or(|name| is_named(*which, name)))
    {
        let found = search(which, invariant, options);
        match &found {
            Some((seed, violation)) => println!("{which:?}: seed {seed} breaks {violation}"),
            None => println!("{which:?}: none of {SEEDS_MAX} seeds breaks {invariant}"),
        }
        results.push(found.is_some());
    }
    !results.is_empty() && !results.contains(&false)
}

/// The bugs that are not detected. Each is tried first with its known seed, which takes two runs instead of a search.
pub fn unnoticed(options: &Options) -> Vec<Bug> {
    let mut unnoticed = Vec::new();
    for &(invariant, which, known) in EXPECTED {
        if first_caught(which, invariant, known..known + 1, options).is_none() {
            match search(which, invariant, options) {
                Some((seed, _)) => println!("{which:?}: write seed {seed} into bank/expected.rs, not {known}"),
                None => unnoticed.push(which),
            }
        }
    }
    unnoticed
}

/// Runs one seed with a bug, as the search for it would; `None` if there is no such bug.
pub fn one(name: &str, seed: u64, options: &Options) -> Option<Run> {
    let &(_, which, _) = EXPECTED.iter().find(|(_, which, _)| is_named(*which, name))?;
    bug::switch(Some(which));
    let run = run_seed(which, seed, options, options.is_trace);
    bug::switch(None);
    Some(run)
}

fn is_named(which: Bug, name: &str) -> bool {
    format!("{which:?}") == name
}

fn run_seed(which: Bug, seed: u64, options: &Options, is_shown: bool) -> Run {
    if let Some(run) = scripts::run(which, seed, is_shown) {
        return run;
    }
    let is_fixed = options.is_ring && !plans::has_own_ring(which);
    let plan = if is_fixed { Plan::changing(seed) } else { plans::plan(which, seed) };
    runs::run(options.limited(plan), is_shown)
}

fn search(which: Bug, invariant: Invariant, options: &Options) -> Option<(u64, Violation)> {
    first_caught(which, invariant, 0..SEEDS_MAX, options)
}

/// The first of these seeds that breaks the invariant with the bug, and none without it.
fn first_caught(
    which: Bug,
    invariant: Invariant,
    mut seeds: Range<u64>,
    options: &Options,
) -> Option<(u64, Violation)> {
    loop {
        bug::switch(Some(which));
        let found = first_broken(which, invariant, seeds.clone(), options);
        bug::switch(None);
        let (seed, violation) = found?;
        match run_seed(which, seed, options, false).violation {
            None => return Some((seed, violation)),
            Some(violation) => println!("{which:?}: even without it, seed {seed} breaks {violation}"),
        }
        seeds.start = seed + 1;
    }
}

/// The first of these seeds that breaks the invariant. Threads only save time: the lowest such seed is returned.
fn first_broken(which: Bug, invariant: Invariant, seeds: Range<u64>, options: &Options) -> Option<(u64, Violation)> {
    let (next, is_found) = (AtomicU64::new(seeds.start), AtomicBool::new(false));
    let found: Mutex<Option<(u64, Violation)>> = Mutex::new(None);
    std::thread::scope(|scope| {
        for _ in 0..options.jobs {
            scope.spawn(|| {
                while !is_found.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let violation = run_seed(which, seed, options, false).violation;
                    let Some(violation) = violation.filter(|broken| broken.invariant == invariant) else {
                        continue;
                    };
                    is_found.store(true, Ordering::Relaxed);
                    let mut found = found.lock().unwrap_or_else(PoisonError::into_inner);
                    if found.as_ref().is_none_or(|(earlier, _)| seed < *earlier) {
                        *found = Some((seed, violation));
                    }
                }
            });
        }
    });
    found.into_inner().unwrap_or_else(PoisonError::into_inner)
}
