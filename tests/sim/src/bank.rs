//! The bug bank: switches on every failpoint of [`dynamo::bug`], one after the other, and runs seeds until an invariant
//! is broken. A check that can't fail is worthless; this shows that each can. An invariant that the same seed also
//! breaks without the failpoint does not count.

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
mod extended;
#[cfg(feature = "bugs")]
mod feeds;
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
mod searches;
#[cfg(feature = "bugs")]
mod seeds;

#[cfg(feature = "bugs")]
pub use searches::{one, run, unnoticed};
