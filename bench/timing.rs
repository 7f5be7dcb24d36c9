//! Timing helpers for the microbenchmarks of all crates. Each benchmark includes this file by its path, so that it
//! needs no dependency on another crate.
//!
//! ```text
//! cargo bench -p PACKAGE                  every figure of a package
//! cargo bench -p PACKAGE -- get seal      those whose names contain one of these words
//! ```
//!
//! Unless it is started by `cargo bench`, a benchmark runs everything only once. This suits `cargo test --all-targets`
//! and tools that count instructions.

use std::{
    env, fs,
    hint::black_box,
    time::{Duration, Instant},
};

/// The number of rounds. The fastest is reported, because other load can only make a round slower.
const ROUNDS: u32 = 5;

/// The duration of one round: long enough that the cost of reading the clock is negligible.
const ROUND: Duration = Duration::from_millis(150);

/// The duration of a comparison: long enough for a few hundred large commits.
const COMPARISON: Duration = Duration::from_secs(12);

pub fn is_measuring() -> bool {
    env::args().any(|argument| argument == "--bench")
}

/// Whether the command line selects the measurement with this name.
pub fn is_chosen(name: &str) -> bool {
    let mut words = env::args().skip(1).filter(|word| !word.starts_with("--")).peekable();
    words.peek().is_none() || words.any(|word| name.contains(&word))
}

/// Prints the time per item in nanoseconds, where one call of `work` processes `count` items.
pub fn nanoseconds<T>(name: &str, count: usize, mut work: impl FnMut() -> T) {
    if !is_chosen(name) {
        return;
    }
    let (rounds, least, at_once) = if is_measuring() { (ROUNDS, ROUND, 100) } else { (1, Duration::ZERO, 1) };
    let mut best = f64::INFINITY;
    for _ in 0..rounds {
        let (began, mut times) = (Instant::now(), 0);
        while times == 0 || began.elapsed() < least {
            for _ in 0..at_once {
                black_box(work());
            }
            times += at_once;
        }
        best = best.min(began.elapsed().as_nanos() as f64 / (times * count) as f64);
    }
    println!("{best:10.0} ns  {name}");
}

/// An implementation to compare: its name, and a function that does some work and returns the amount done.
pub type Way<'w> = (&'w str, &'w mut dyn FnMut() -> usize);

/// Compares alternative implementations in turns, so that other load on the machine slows all of them alike. Prints
/// each one's throughput (also relative to the first), its CPU time, and the bytes that it writes.
pub fn compare(name: &str, ways: &mut [Way<'_>]) {
    if !is_chosen(name) {
        return;
    }
    let (began, mut sums) = (Instant::now(), vec![[0.0; 4]; ways.len()]);
    for round in 0.. {
        for turn in 0..ways.len() {
            // Rotate which implementation runs first in each round.
            let at = (round + turn) % ways.len();
            let (before, started) = (used(), Instant::now());
            let done = (ways[at].1)() as f64;
            let (seconds, after) = (started.elapsed().as_secs_f64(), used());
            let [processor, written] = [0, 1].map(|which| after[which] - before[which]);
            sums[at].iter_mut().zip([done, seconds, processor, written]).for_each(|(sum, more)| *sum += more);
        }
        if !is_measuring() || began.elapsed() > COMPARISON {
            break;
        }
    }
    let rate = |[done, seconds, ..]: [f64; 4]| done / seconds;
    for ((way, _), sum) in ways.iter().zip(&sums) {
        let [done, _, processor, written] = *sum;
        println!(
            "{name:<24} {way:<16} {:>10.0}/s {:>6.2} {:>8.2} us of processor time {:>8.0} bytes written",
            rate(*sum),
            rate(*sum) / rate(sums[0]),
            processor / done / 1_000.0,
            written / done
        );
    }
}

/// The CPU time of this process's threads in nanoseconds, and the bytes that the process has written to disk.
fn used() -> [f64; 2] {
    let tasks = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let schedules = tasks.filter_map(|task| fs::read_to_string(task.path().join("schedstat")).ok());
    let processor = schedules.filter_map(|times| times.split(' ').next()?.parse::<f64>().ok()).sum();
    let io = fs::read_to_string("/proc/self/io").unwrap_or_default();
    let written = io.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok());
    [processor, written.unwrap_or(f64::NAN)]
}
