//! Simulation plans tailored to expose the bugs that failpoints inject into counters, sets, maps, touches (TTL
//! extensions) and groups (keys stored together in sorted order). Each plan has only the operations and faults that its
//! bug needs.

use dynamo::{bug::Bug, crdt::retention::Bounds};

use crate::plan::{Extended, Fault, Faults, Levels, Limits, Mix, Plan, Reaping};

const ONE: Levels = Levels { one: 1, available: 0, quorum: 0, all: 0, explicit: 0 };
const AVAILABLE: Levels = Levels { one: 0, available: 1, ..ONE };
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
        Bug::UpdateWithoutId | Bug::RetryAsFirstAttempt | Bug::LaneContinuesAfterRetry => DOUBTS,
        Bug::PendingDuplicatesDropEachOther => {
            (extended.typed_keys, plan.levels, plan.clients) = (1, Levels { one: 2, ..ONE }, 6);
            (plan.think_ms, plan.timeout_ms) = (100, 1_000);
            &[(Fault::Loss, 250), (Fault::Delay, 600)]
        }
        // The first attempt must exist only on a stopped node, so that no other replica can have deduplicated it yet.
        Bug::MarksEvictedBeforeSettling => {
            (extended.bounds.marks, plan.think_ms) = (2, 100);
            &[(Fault::CommitFailure, 60)]
        }
        Bug::UpdateSentBeforeCommit => &[(Fault::CommitFailure, 30), (Fault::DiskFull, 2_000)],
        Bug::NodeResendsUpdate => {
            // Use old clients, because nodes never resend the time-limited attempts of current clients.
            (plan.levels, plan.strong.old_clients) = (ONE, plan.clients);
            &[(Fault::SlowDisk, 500), (Fault::Loss, 150), (Fault::Delay, 500)]
        }
        Bug::FallbackKeepsWriter => {
            (plan.replicas, plan.levels) = (1, AVAILABLE);
            &[(Fault::Crash, 1_500)]
        }
        // One replica must recreate a value that it considers expired, while another has extended its TTL.
        Bug::WriterNotReborn => {
            (extended.expiring, extended.touches) = (700, 100);
            plan.levels = Levels { one: 3, ..QUORUM };
            &[(Fault::Isolate, 1_500), (Fault::Cut, 500)]
        }
        Bug::ResetsEvicted => {
            (extended.removals, extended.bounds.retries, plan.levels) = (100, 1, ONE);
            DOUBTS
        }
        Bug::PlainWriteForgetsState => {
            (extended.deletes, plan.levels) = (100, Levels { one: 1, ..QUORUM });
            DOUBTS
        }
        Bug::AddInDoubtReplaces | Bug::CancelIgnoresReset => {
            (extended.typed_keys, extended.removals, plan.levels, plan.clients) = (1, 200, ONE, 8);
            (plan.nodes, plan.founders, plan.think_ms, plan.timeout_ms) = (3, 3, 200, 4_000);
            &[(Fault::Loss, 200), (Fault::Cut, 100), (Fault::CommitFailure, 30), (Fault::Stall, 200)]
        }
        Bug::TouchKeepsStateDot => {
            (extended.typed_keys, extended.expiring, extended.touches) = (4, 1_000, 600);
            (plan.levels, plan.think_ms, plan.clients) = (ONE, 100, 8);
            &[(Fault::Loss, 100), (Fault::Delay, 300), (Fault::Stall, 100)]
        }
        Bug::RemovalMissesAttempts => {
            (extended.typed_keys, extended.removals, plan.levels, plan.clients) = (1, 300, ONE, 6);
            &[(Fault::Loss, 250), (Fault::Delay, 600), (Fault::Isolate, 2_000)]
        }
        Bug::StateStripped => {
            (extended.expiring, extended.touches, plan.levels) = (1_000, 150, Levels { one: 2, ..QUORUM });
            extended.typed_keys = 6;
            plan.reaping = Reaping { after_ms: Some(500), nearly_full: Some(0), ..Reaping::OFF };
            &[(Fault::Isolate, 1_500), (Fault::Cut, 500), (Fault::Loss, 100)]
        }
        Bug::MergeUndoesExpire => {
            (extended.typed, plan.expires, plan.mix.put, plan.levels) = (0, 200, 2, ONE);
            &[(Fault::Crash, 2_000)]
        }
        Bug::TouchHidesDoubt => {
            (extended.typed, extended.touches, plan.expiring) = (0, 400, 1_000);
            &[(Fault::DiskFull, 500), (Fault::Cut, 500)]
        }
        Bug::RemovedShareReturns | Bug::RemovedRetryForgotten => {
            (extended.removals, plan.levels) = (100, Levels { one: 1, ..QUORUM });
            DOUBTS
        }
        // At `quorum`, the coordinator of any write catches up with a majority first.
        Bug::RemoveWithoutRead => {
            (extended.removals, plan.levels) = (300, Levels { all: 1, explicit: 1, ..ONE });
            &[(Fault::Loss, 150), (Fault::Delay, 300)]
        }
        Bug::OutdatedTtlWins => {
            (extended.expiring, plan.levels) = (500, Levels { one: 1, ..QUORUM });
            DOUBTS
        }
        Bug::UpdateTrustsOwnClock => {
            (extended.expiring, plan.reaping.wrong_clock) = (1_000, Some((0, 3_600_000)));
            &[(Fault::Crash, 2_000)]
        }
        Bug::TouchMints | Bug::TouchRevivesExpired | Bug::TouchCountsFallback => {
            (extended.typed, extended.touches, plan.expiring, plan.mix.put) = (0, 400, 1_000, 2);
            &[(Fault::Crash, 2_000)]
        }
        Bug::ListPassesCut
        | Bug::EmptyPageEndsList
        | Bug::ListTrustsOneOwner
        | Bug::ListIgnoresNames
        | Bug::ListCountsUnreadable
        | Bug::ItemsHaveOwnProperties => {
            extended = Extended { typed: 0, items: 20, listings: 500, ..extended };
            plan.mix = Mix { get: 1, put: 10, beside: 3, delete: 6, ..plan.mix };
            if bug == Bug::ListCountsUnreadable {
                (plan.think_ms, plan.repair.scrub_every_ms) = (100, 30_000);
                &[(Fault::Delay, 400), (Fault::Loss, 100), (Fault::BitRot, 20)]
            } else {
                &[(Fault::Delay, 300), (Fault::BitRot, 100)]
            }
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
