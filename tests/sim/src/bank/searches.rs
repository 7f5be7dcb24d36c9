//! Searches for a seed that detects an injected bug: runs seeds with the bug's failpoint enabled, until one violates an
//! invariant that holds for the same seed without it.

use std::{
    ops::Range,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use dynamo::bug::{self, Bug};

use super::{plans, scripts, seeds};
use crate::{
    invariant::Violation,
    options::{Format, Options},
    plan::Plan,
    runs::{self, Run},
};

/// After this many seeds a failpoint counts as undetected.
const SEEDS_MAX: u64 = 2_000;

/// The starting seeds of the three searches for each failpoint. The median search length is reported.
const STARTS: [u64; 3] = [0, 1_000_000, 2_000_000];

struct Caught {
    seeds: u64,
    seed: u64,
    /// Number of seeds that were skipped because they violate an invariant even without the failpoint.
    passed_over: u64,
    violation: Violation,
}

/// Runs all failpoints, or the one with this name; `false` if one was not detected.
pub fn run(name: Option<&str>, options: &Options) -> bool {
    let chosen = |(_, other, _): &&(Bug, &str, &str)| name.is_none_or(|name| name == *other);
    let (mut count, mut unnoticed, mut elsewhere) = (0, Vec::new(), 0);
    for (which, name, what) in bug::ALL.iter().filter(chosen) {
        count += 1;
        if let Some(reason) = plans::elsewhere(*which) {
            print_elsewhere(name, what, reason, plans::elsewhere_command(*which), options.format);
            elsewhere += 1;
            continue;
        }
        let mut caught: Vec<Caught> = STARTS.iter().map_while(|start| search(*which, *start, options)).collect();
        caught.sort_by_key(|caught| caught.seeds);
        let median = (caught.len() == STARTS.len()).then(|| &caught[STARTS.len() / 2]);
        print(name, what, median, options.format);
        if median.is_none() {
            unnoticed.push(*name);
        }
    }
    if options.format == Format::Text {
        let noticed = count - unnoticed.len() - elsewhere;
        println!("{noticed} of {count} noticed here, {elsewhere} elsewhere; not noticed: {unnoticed:?}");
    }
    count > 0 && unnoticed.is_empty()
}

/// The failpoints that are not detected. Each is tried first with the seed that detected it last, which takes two runs
/// instead of a search.
pub fn unnoticed(options: &Options) -> Vec<&'static str> {
    let here = bug::ALL.iter().filter(|(which, ..)| plans::elsewhere(*which).is_none());
    let is_unnoticed = |(which, name, _): &&(Bug, &str, &str)| {
        let known = seeds::known(*which);
        if known.is_some_and(|seed| notices(*which, seed, options)) {
            return false;
        }
        match search(*which, 0, options) {
            Some(Caught { seed, .. }) => println!("{name}: write seed {seed} into bank/seeds.rs, not {known:?}"),
            None => return true,
        }
        false
    };
    here.filter(is_unnoticed).map(|(_, name, _)| *name).collect()
}

/// Whether a seed breaks an invariant with a failpoint, and none without.
fn notices(which: Bug, seed: u64, options: &Options) -> bool {
    let run = || run_seed(which, seed, options, false).violation;
    bug::switch(Some(which));
    let violation = run();
    bug::switch(None);
    violation.is_some_and(|broken| plans::shows(which, broken.invariant)) && run().is_none()
}

/// Runs one seed with a failpoint, as the search for it would; `None` if there is no such failpoint.
pub fn one(name: &str, seed: u64, options: &Options) -> Option<Run> {
    let (which, ..) = bug::ALL.iter().find(|(_, other, _)| name == *other)?;
    bug::switch(Some(*which));
    let run = run_seed(*which, seed, options, options.is_trace);
    bug::switch(None);
    Some(run)
}

fn run_seed(which: Bug, seed: u64, options: &Options, is_shown: bool) -> Run {
    scripts::run(which, seed, is_shown).unwrap_or_else(|| runs::run(plan(which, seed, options), is_shown))
}

fn plan(which: Bug, seed: u64, options: &Options) -> Plan {
    let is_fixed = options.is_ring && !plans::has_own_ring(which);
    options.limited(if is_fixed { Plan::changing(seed) } else { plans::plan(which, seed) })
}

/// Runs seeds until one breaks an invariant that it does not break without the failpoint.
fn search(which: Bug, start: u64, options: &Options) -> Option<Caught> {
    let (mut passed_over, mut from) = (0, start);
    loop {
        bug::switch(Some(which));
        let found = first_broken(which, from..start + SEEDS_MAX, options);
        bug::switch(None);
        let (seed, violation) = found?;
        if run_seed(which, seed, options, false).violation.is_none() {
            return Some(Caught { seeds: seed - start + 1, seed, passed_over, violation });
        }
        passed_over += 1;
        from = seed + 1;
    }
}

/// The first of these seeds that breaks an invariant. Threads only save time: the lowest such seed is returned.
fn first_broken(which: Bug, seeds: Range<u64>, options: &Options) -> Option<(u64, Violation)> {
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
                    let Some(violation) = violation.filter(|broken| plans::shows(which, broken.invariant)) else {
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

fn print(name: &str, what: &str, median: Option<&Caught>, format: Format) {
    let (seeds, invariant) = match median {
        Some(Caught { seeds, violation, .. }) => (seeds.to_string(), violation.invariant.to_string()),
        None => ("-".to_owned(), "NOT NOTICED".to_owned()),
    };
    match format {
        Format::Text => {
            println!("{name:<27} {seeds:>6} seeds  {invariant:<12} {}", what.trim());
            if let Some(Caught { seed, passed_over, violation, .. }) = median {
                println!("    seed {seed}, after {passed_over} that break something without it too: {violation}");
            }
        }
        Format::Json => {
            let (seed, passed_over) = median.map_or((None, 0), |caught| (Some(caught.seed), caught.passed_over));
            let said = median.map(|caught| caught.violation.to_string());
            let value = serde_json::json!({
                "bug": name,
                "what": what.trim(),
                "seeds": seeds,
                "seed": seed,
                "passed_over": passed_over,
                "invariant": invariant,
                "violation": said,
            });
            println!("{value}");
        }
    }
}

fn print_elsewhere(name: &str, what: &str, reason: &str, command: &str, format: Format) {
    match format {
        Format::Text => {
            println!("{name:<27} {:>6}        {:<12} {}", "-", "elsewhere", what.trim());
            println!("    {reason}; noticed by `{command}`");
        }
        Format::Json => {
            let value = serde_json::json!({ "bug": name, "what": what.trim(), "elsewhere": command, "reason": reason });
            println!("{value}");
        }
    }
}
