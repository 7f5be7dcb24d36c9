//! Simulation plans tailored to expose the bugs that failpoints inject into counters, sets, maps, touches (TTL
//! extensions) and groups (keys stored together in sorted order). Each plan has only the operations and faults that its
//! bug needs.

use dynamo::{bug::Bug, crdt::retention::Bounds};

use crate::plan::{Extended, Fault, Faults, Levels, Limits, Mix, Plan, Reaping};

const ONE: Levels = Levels { one: 1, available: 0, quorum: 0, all: 0, explicit: 0 };
const QUORUM: Levels = Levels { one: 0, quorum: 1, ..ONE };

/// A workload of counter, set and map updates that only add, and never remove.
const ADDITIONS: Extended = Extended {
    typed_keys: 2,
    items: 0,
    typed: 1_000,
    removals: 0,
    deletes: 0,
    expiring: 0,
    touches: 0,
    listings: 0,
    bounds: Bounds::DEFAULT,
};

/// Faults that leave attempts with an unknown outcome, and make replicas miss them.
const DOUBTS: &[(Fault, u32)] = &[(Fault::Loss, 100), (Fault::Stall, 100), (Fault::Isolate, 2_000)];

/// Returns the plan that exposes `bug`, or `None` if the bug belongs to another feature.
pub(super) fn plan(bug: Bug, seed: u64) -> Option<Plan> {
    let (mut plan, mut extended) = (staged(seed), ADDITIONS);
    let faults: &[(Fault, u32)] = match bug {
        Bug::RetryAsFirstAttempt => DOUBTS,
        Bug::UpdateSentBeforeCommit => &[(Fault::CommitFailure, 30), (Fault::DiskFull, 2_000)],
        Bug::MergeUndoesExpire => {
            (extended.typed, plan.expires, plan.mix.put, plan.levels) = (0, 200, 2, ONE);
            &[(Fault::Crash, 2_000)]
        }
        Bug::RemovedShareReturns => {
            (extended.removals, plan.levels) = (100, Levels { one: 1, ..QUORUM });
            DOUBTS
        }
        // At `quorum`, the coordinator of any write catches up with a majority first.
        Bug::RemoveWithoutRead => {
            (extended.removals, plan.levels) = (300, Levels { all: 1, explicit: 1, ..ONE });
            &[(Fault::Loss, 150), (Fault::Delay, 300)]
        }
        // An owner misses a delete, and then takes an update that has no TTL.
        Bug::EndedTtlInherited => {
            (extended.expiring, extended.deletes, plan.levels) = (500, 100, ONE);
            &[(Fault::Isolate, 1_500), (Fault::Cut, 500)]
        }
        Bug::OutdatedTtlWins => {
            (extended.expiring, plan.levels) = (500, Levels { one: 1, ..QUORUM });
            DOUBTS
        }
        // A key expires after its TTL was shortened, starts over, and is touched by a clock that has gone back.
        Bug::ReplacedTtlOverrides => {
            (extended.expiring, extended.touches) = (1_000, 300);
            &[(Fault::ClockJump, 1_000)]
        }
        Bug::TouchRevivesExpired => {
            (extended.typed, extended.touches, plan.expiring, plan.mix.put) = (0, 400, 1_000, 2);
            &[(Fault::Crash, 2_000)]
        }
        Bug::ListPassesCut => {
            extended = Extended { typed: 0, items: 20, listings: 500, ..extended };
            plan.mix = Mix { get: 1, put: 10, beside: 3, delete: 6, ..plan.mix };
            &[(Fault::Delay, 300), (Fault::BitRot, 100)]
        }
        // Enough items that some ids agree in their first 48 bits.
        Bug::ItemsShareShortId => {
            (extended.items, plan.operations) = (1_000, 0);
            &[]
        }
        _ => return None,
    };
    faults.iter().for_each(|(fault, rate)| plan.faults.set(*fault, *rate));
    Some(Plan { keys: extended.typed_keys + extended.items + 2, extended: Some(extended), ..plan })
}

fn staged(seed: u64) -> Plan {
    Plan {
        nodes: 5,
        founders: 5,
        replicas: 3,
        clients: 4,
        operations: 200,
        think_ms: 300,
        timeout_ms: 2_000,
        expiring: 0,
        mix: Mix { get: 10, put: 10, beside: 0, over: 0, stale: 0, foreign: 0, delete: 1, delete_over: 0 },
        levels: QUORUM,
        limits: Limits::WIDE,
        faults: Faults::NONE,
        reaping: Reaping::OFF,
        ..Plan::new(seed)
    }
}
