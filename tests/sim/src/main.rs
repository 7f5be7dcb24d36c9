//! The `quorate-sim` command. It runs many seeds and prints a summary table, replays one seed with its event log, or
//! runs the bug bank (injected bugs that the simulator must detect).

use std::process::ExitCode;

use sim::{
    bank,
    campaign::{self, Campaign},
    options::{Format, Options, Task},
    report, runs,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let options = match Options::parse(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(text) => {
            eprintln!("{text}");
            return ExitCode::from(2);
        }
    };
    // A panic is reported with its seed. Only a trace also shows where it happened.
    if !options.is_trace {
        std::panic::set_hook(Box::new(|_| {}));
    }
    let is_well = match &options.task {
        Task::One(seed) => one(*seed, &options),
        Task::Many(seeds) => many(&campaign::run(seeds.clone(), &options), &options),
        Task::Bugs(name) => bank::run(name.as_deref(), &options),
        Task::Help => {
            println!("{}", Options::HELP);
            true
        }
    };
    if is_well { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn one(seed: u64, options: &Options) -> bool {
    let run = match &options.failpoint {
        None => runs::run(options.plan(seed), options.is_trace),
        Some(name) => match bank::one(name, seed, options) {
            Some(run) => run,
            None => {
                eprintln!(
                    "there is no failpoint {name}: it is not in the bug bank, or this binary was built without `--features bugs`"
                );
                return false;
            }
        },
    };
    match options.format {
        Format::Text => println!("{}", report::run(seed, &run)),
        Format::Json => println!("{}", report::run_json(seed, &run)),
    }
    run.violation.is_none()
}

fn many(campaign: &Campaign, options: &Options) -> bool {
    match options.format {
        Format::Text => println!("{}", report::table(campaign)),
        Format::Json => println!("{}", report::json(campaign)),
    }
    // Shrink only a few failures, and only for text output: it takes dozens of runs, and JSON lists every violation
    // anyway.
    for (seed, run) in campaign.failures.iter().take(if options.format == Format::Text { 3 } else { 0 }) {
        println!("{}", report::run(*seed, run));
        let smaller = runs::shrink(options.plan(*seed), run);
        println!("replay with: {}\n", report::command(&smaller, options));
    }
    let idle = campaign.branches_missed();
    if !idle.is_empty() {
        eprintln!("taken by fewer than one seed in a hundred, so no longer tested: {}", idle.join(", "));
    }
    campaign.failures.is_empty() && idle.is_empty()
}
