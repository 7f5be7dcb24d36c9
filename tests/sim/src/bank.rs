//! The bug bank, which tests the simulator's own checks by mutation testing. Each failpoint of [`dynamo::bug`] injects
//! a deliberate bug. The bank enables them one at a time, and runs seeds until its invariant is violated, which shows
//! that the check can fail. A violation does not count if the same seed also causes it without the failpoint.

#[cfg(not(feature = "bugs"))]
use crate::{options::Options, runs::Run};

/// Runs the whole bank; `false` if a failpoint was not detected.
#[cfg(not(feature = "bugs"))]
pub fn run(_name: Option<&str>, _options: &Options) -> bool {
    eprintln!("this binary has no failpoints: build it with `--features bugs`");
    false
}

/// Runs one seed with a failpoint.
#[cfg(not(feature = "bugs"))]
pub fn one(_name: &str, _seed: u64, _options: &Options) -> Option<Run> {
    None
}

#[cfg(feature = "bugs")]
mod autopilot;
#[cfg(feature = "bugs")]
mod clocks;
#[cfg(feature = "bugs")]
mod expected;
#[cfg(feature = "bugs")]
mod extended;
#[cfg(feature = "bugs")]
mod feeds;
#[cfg(feature = "bugs")]
mod indexes;
#[cfg(feature = "bugs")]
mod plans;
#[cfg(feature = "bugs")]
mod reaping;
#[cfg(feature = "bugs")]
mod regions;
#[cfg(feature = "bugs")]
mod retries;
#[cfg(feature = "bugs")]
mod scripts;
#[cfg(feature = "bugs")]
mod transactions;

#[cfg(feature = "bugs")]
mod searches;

#[cfg(feature = "bugs")]
pub use {
    expected::EXPECTED,
    searches::{one, run, unnoticed},
};
