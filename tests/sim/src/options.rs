//! Parses the command-line options of `quorate-sim`.

use std::ops::Range;

use crate::plan::{FOUNDERS_MAX, Fault, Plan};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    One(u64),
    Many(Range<u64>),
    /// Run all injected bugs (the bug bank), or only the named one.
    Bugs(Option<String>),
    Help,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Text,
    Json,
}

#[derive(Clone, Debug)]
pub struct Options {
    pub task: Task,
    pub failpoint: Option<String>,
    pub is_trace: bool,
    pub jobs: usize,
    pub format: Format,
    /// Faults that are switched off, regardless of the seed.
    pub without: Vec<Fault>,
    pub is_ring: bool,
    /// Whether all keys are in a strong bucket.
    pub is_strong: bool,
    /// Whether clients also use counters, sets, maps, touches, expire and groups.
    pub is_extended: bool,
    /// Whether the autopilot changes the ring; implies `is_ring`.
    pub has_autopilot: bool,
    /// Whether several rings are linked as regions. Each seed then chooses its kinds of keys and ring changes.
    pub has_regions: bool,
    /// Whether every seed with a single ring has secondary indexes, instead of a third of them.
    pub has_indexes: bool,
    /// Whether clients commit transactions on a few strong keys.
    pub has_transactions: bool,
    /// The number of client operations, if not the default.
    pub operations: Option<u32>,
    /// The number of clients, overriding the seed's choice.
    pub clients: Option<usize>,
    /// The initial number of nodes, overriding the seed's choice.
    pub nodes: Option<usize>,
}

/// The default number of seeds, which every change has to pass.
pub const SEEDS: u64 = 2_000;

impl Options {
    pub const HELP: &str = "\
quorate-sim                    2,000 seeds and a table of their figures
  --seeds A..B | --seeds N     these seeds, or N of them
  --seed S [--trace]           one seed, with its event log
  --bugs [NAME]                every deliberate bug, or one, until it is detected (built with --features bugs)
  --bugs NAME --seed S         one seed with a failpoint, as the search for it runs it
  --jobs N                     threads; one for each core unless given
  --output text|json
  --ring                       nodes join, leave and are replaced, N and Q change, two administrators at once
  --strong                     all keys are in a strong bucket; also with --ring
  --extended                   also counters, sets, maps, touches, expire and groups; also with --ring and --strong
  --autopilot                  the autopilot changes the ring, in some seeds beside operators; implies --ring
  --regions                    two to four regions, which are added, removed, promoted and lost
  --indexes                    every seed has secondary indexes, not only a third; not with --regions
  --transactions               transactions and backups on a few strong keys; also with --ring and --regions
  --nodes N                    a single ring that starts with 3 to 120 nodes
  --without FAULT[,FAULT]      switch faults off    --operations N   --clients N   make a run smaller";

    pub fn parse(arguments: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut arguments = arguments.peekable();
        let jobs = std::thread::available_parallelism().map_or(1, Into::into);
        let mut options = Self {
            task: Task::Many(0..SEEDS),
            failpoint: None,
            is_trace: false,
            jobs,
            format: Format::Text,
            without: Vec::new(),
            is_ring: false,
            is_strong: false,
            is_extended: false,
            has_autopilot: false,
            has_regions: false,
            has_indexes: false,
            has_transactions: false,
            operations: None,
            clients: None,
            nodes: None,
        };
        while let Some(argument) = arguments.next() {
            if argument == "--bugs" {
                options.failpoint = arguments.next_if(|next| !next.starts_with("--"));
                options.task = Task::Bugs(options.failpoint.clone());
                continue;
            }
            if argument == "--strong" {
                options.is_strong = true;
                continue;
            }
            if argument == "--extended" {
                options.is_extended = true;
                continue;
            }
            if argument == "--autopilot" {
                options.has_autopilot = true;
                continue;
            }
            if argument == "--regions" {
                options.has_regions = true;
                continue;
            }
            if argument == "--indexes" {
                options.has_indexes = true;
                continue;
            }
            if argument == "--transactions" {
                options.has_transactions = true;
                continue;
            }
            if argument == "--ring" {
                options.is_ring = true;
                continue;
            }
            if matches!(argument.as_str(), "--trace" | "--help" | "-h") {
                options.is_trace |= argument == "--trace";
                options.task = if argument == "--trace" { options.task } else { Task::Help };
                continue;
            }
            let value = arguments.next().ok_or_else(|| format!("{argument} needs a value\n{}", Self::HELP))?;
            options.set(&argument, &value)?;
        }
        Ok(options)
    }

    fn set(&mut self, argument: &str, value: &str) -> Result<(), String> {
        let wrong = || format!("{argument} {value}: not understood\n{}", Self::HELP);
        match argument {
            "--seed" => self.task = Task::One(value.parse().map_err(|_| wrong())?),
            "--seeds" => self.task = Task::Many(seeds(value).ok_or_else(wrong)?),
            "--jobs" => self.jobs = value.parse::<usize>().map_err(|_| wrong())?.max(1),
            "--operations" => self.operations = Some(value.parse().map_err(|_| wrong())?),
            "--clients" => self.clients = Some(value.parse::<usize>().map_err(|_| wrong())?.max(1)),
            "--nodes" => {
                self.nodes = Some(value.parse().ok().filter(|it| (3..=FOUNDERS_MAX).contains(it)).ok_or_else(wrong)?)
            }
            "--output" => {
                self.format = match value {
                    "text" => Format::Text,
                    "json" => Format::Json,
                    _ => return Err(wrong()),
                };
            }
            "--without" => {
                for name in value.split(',') {
                    self.without.push(Fault::named(name).ok_or_else(wrong)?);
                }
            }
            _ => return Err(wrong()),
        }
        Ok(())
    }

    pub fn plan(&self, seed: u64) -> Plan {
        let plan = self.recorded_plan(seed).with_expires().with_cold_reads().with_lww_regions().with_cluster_time();
        self.limited(if self.has_indexes && !self.has_regions { plan.indexed() } else { plan.with_indexes() })
    }

    /// The plan for the seeds that regression tests record. Adding to it would change their runs.
    pub fn recorded_plan(&self, seed: u64) -> Plan {
        let plan = self.plan_of_mode(seed).with_application();
        let plan = match self.nodes {
            Some(nodes) if !self.has_regions => plan.with_founders(nodes),
            _ => plan.with_low_thresholds(),
        };
        let plan = if self.has_transactions { plan.transactional() } else { plan };
        if seed.is_multiple_of(2) { plan.with_feed() } else { plan }
    }

    fn plan_of_mode(&self, seed: u64) -> Plan {
        if self.has_regions {
            return Plan::with_regions(seed).with_retries().with_caches().with_region_features();
        }
        let plan = match (self.is_strong || self.has_transactions, self.is_ring || self.has_autopilot) {
            (true, changes_ring) => Plan::strong(seed, changes_ring),
            (false, true) => Plan::changing(seed),
            (false, false) => Plan::new(seed),
        };
        let plan = if self.has_autopilot { plan.with_autopilot() } else { plan };
        let plan = if self.is_extended { plan.extend() } else { plan };
        plan.with_retries().with_caches()
    }

    pub fn limited(&self, mut plan: Plan) -> Plan {
        self.without.iter().for_each(|fault| plan.faults.set(*fault, 0));
        plan.operations = self.operations.unwrap_or(plan.operations);
        plan.clients = self.clients.unwrap_or(plan.clients);
        plan
    }
}

fn seeds(text: &str) -> Option<Range<u64>> {
    match text.split_once("..") {
        Some((from, to)) => Some(from.parse().ok()?..to.parse().ok()?),
        None => Some(0..text.parse().ok()?),
    }
}
