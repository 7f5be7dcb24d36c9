//! The "simulation" and "bugs" scenarios, which run the deterministic simulator `quorate-sim` and compare its
//! statistics with the requirements. The first runs many seeds with a fixed ring, and as many with a changing one. The
//! second runs the bug bank, the set of deliberately injected bugs that the simulator must detect.

use std::{
    path::PathBuf,
    process::{Command, Stdio},
};

use serde_json::Value;

use super::Settings;
use crate::figures::Finding;

/// Minimum average operations and faults per seed, from the target of 1 M operations and 40,000 faults in 2,000 seeds.
const OPERATIONS_PER_SEED: f64 = 500.0;
const FAULTS_PER_SEED: f64 = 20.0;

/// Minimum number of failpoints (injected bugs) in the bug bank, including those for ring changes.
const BUGS_MIN: usize = 50;

/// Runs `seeds` seeds with a fixed ring, and as many with a changing one.
pub fn simulation(_: &Settings, seeds: u64) -> Finding {
    let Some(((fixed_holds, fixed), (changing_holds, changing))) =
        campaign(seeds, &[]).zip(campaign(seeds, &["--ring"]))
    else {
        return Finding::not_run("QUORATE_SIM names no simulator; tests/proof/run builds it");
    };
    Finding::new(fixed_holds && changing_holds, format!("{fixed}; rings that change: {changing}"))
}

/// Whether the statistics of `seeds` seeds meet the requirements, and the statistics as text; `None` if there is no
/// simulator.
fn campaign(seeds: u64, more: &[&str]) -> Option<(bool, String)> {
    let output = run("QUORATE_SIM", &[&["--seeds", &seeds.to_string(), "--output", "json"], more].concat())?;
    let figures = output.lines.iter().find(|line| line["seeds"].is_u64());
    let Some(figures) = figures else { return Some((false, "the simulator printed no figures".to_owned())) };
    let number = |name: &str| figures[name].as_f64().unwrap_or(0.0);
    let broken = figures["broken"].as_array().map_or(usize::MAX, Vec::len);
    let count = seeds as f64;
    let is_good = output.is_well
        && broken == 0
        && number("operations") >= OPERATIONS_PER_SEED * count
        && number("faults") >= FAULTS_PER_SEED * count;
    let seen = format!(
        "{} seeds, {broken} of them broken, {} client operations, {} faults in {:.0} s, {:.0} times real time per core",
        figures["seeds"],
        figures["operations"],
        figures["faults"],
        number("seconds"),
        number("times_real_time_per_core")
    );
    Some((is_good, seen))
}

/// Enables each failpoint in turn, and runs seeds until the simulator detects it.
pub fn bugs(_: &Settings, _: u64) -> Finding {
    let Some(output) = run("QUORATE_SIM_BUGS", &["--bugs", "--output", "json"]) else {
        return Finding::not_run(
            "QUORATE_SIM_BUGS names no simulator with the feature `bugs`; tests/proof/run builds it",
        );
    };
    let bugs: Vec<&Value> = output.lines.iter().filter(|line| line["bug"].is_string()).collect();
    let name = |bug: &&&Value| bug["bug"].as_str().unwrap_or("?").to_owned();
    let seeds = |bug: &Value| bug["seeds"].as_str().and_then(|seeds| seeds.parse::<u64>().ok());
    // Failpoints that break no invariant here are detected by other tests, which `--bugs` names.
    let is_elsewhere = |bug: &Value| bug["elsewhere"].is_string();
    let elsewhere: Vec<String> = bugs.iter().filter(|bug| is_elsewhere(bug)).map(|bug| name(&bug)).collect();
    let is_missed = |bug: &&&Value| seeds(bug).is_none() && !is_elsewhere(bug);
    let missed: Vec<String> = bugs.iter().filter(is_missed).map(|bug| name(&bug)).collect();
    let mut medians: Vec<u64> = bugs.iter().filter_map(|bug| seeds(bug)).collect();
    medians.sort_unstable();
    let is_good = output.is_well && missed.is_empty() && bugs.len() >= BUGS_MIN;
    let seen = format!(
        "{} of {} noticed, after {} seeds in the median and {} at most; not noticed: {missed:?}; by tests of the machines alone: {elsewhere:?}",
        bugs.len() - missed.len() - elsewhere.len(),
        bugs.len(),
        medians.get(medians.len() / 2).unwrap_or(&0),
        medians.last().unwrap_or(&0)
    );
    Finding::new(is_good, seen)
}

/// The JSON output of a program, line by line, and whether it succeeded.
struct Output {
    lines: Vec<Value>,
    is_well: bool,
}

fn run(variable: &str, arguments: &[&str]) -> Option<Output> {
    let program = PathBuf::from(std::env::var_os(variable)?);
    let output = Command::new(program).args(arguments).stderr(Stdio::inherit()).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let lines = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    Some(Output { lines, is_well: output.status.success() })
}
