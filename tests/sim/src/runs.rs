//! Runs and checks one simulation plan, and shrinks a failing plan to a smaller one that still fails.

use std::panic::{self, AssertUnwindSafe};

use crate::{
    exemption,
    figures::Figures,
    invariant::{Invariant, Violation},
    plan::Plan,
    world::{self, Simulation},
};

#[derive(Clone, Debug)]
pub struct Run {
    pub hash: u64,
    pub figures: Figures,
    pub violation: Option<Violation>,
}

/// Runs a plan to its end or to the first broken invariant. A panic is a broken invariant, too.
pub fn run(plan: Plan, is_shown: bool) -> Run {
    run_script(plan, is_shown, Simulation::run)
}

/// Like `run`, with a script that drives a single ring.
pub fn run_script(plan: Plan, is_shown: bool, script: fn(&mut Simulation)) -> Run {
    let attempt = panic::catch_unwind(AssertUnwindSafe(|| {
        if let Some(regions) = &plan.regions {
            return world::regions::run(&plan, regions, is_shown);
        }
        let mut world = Simulation::new(plan, is_shown);
        script(&mut world);
        Run { hash: world.hash(), figures: world.figures().clone(), violation: world.violation().cloned() }
    }));
    let mut run = attempt.unwrap_or_else(|cause| {
        let text = cause.downcast_ref::<String>().cloned();
        let text = text.or_else(|| cause.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        let what = text.unwrap_or_else(|| "no message".to_owned());
        let violation = Violation { invariant: Invariant::Panic, what, at_us: 0 };
        Run { hash: 0, figures: Figures::default(), violation: Some(violation) }
    });
    run.figures.exemptions = exemption::take_counts();
    run
}

/// Number of shrinking rounds. The second removes whatever the first has made unnecessary.
const ROUNDS: usize = 2;

/// The smallest plan found that still breaks the same invariant: removes faults, then operations, then clients. Every
/// attempt is a whole run of milliseconds, so nothing more clever is needed.
pub fn shrink(plan: Plan, failed: &Run) -> Plan {
    let Some(broken) = failed.violation.as_ref().map(|violation| violation.invariant) else { return plan };
    let fails = |plan: &Plan| run(plan.clone(), false).violation.is_some_and(|found| found.invariant == broken);
    let mut best = plan;
    for _ in 0..ROUNDS {
        for fault in best.clone().faults.on() {
            let mut smaller = best.clone();
            smaller.faults.set(fault, 0);
            best = if fails(&smaller) { smaller } else { best };
        }
        for share in [8, 4, 2] {
            let smaller = Plan { operations: best.operations / share, ..best.clone() };
            if fails(&smaller) {
                best = smaller;
                break;
            }
        }
        while best.clients > 1 {
            let smaller = Plan { clients: best.clients - 1, ..best.clone() };
            if !fails(&smaller) {
                break;
            }
            best = smaller;
        }
    }
    best
}
