//! Simulation plans tailored to expose the bugs that failpoints inject into transactions.

use dynamo::bug::Bug;

use crate::plan::{Faults, IndexPlan, Limits, Plan, Reaping, Strong, TransactionPlan};

/// The weights of checks, puts, deletes and increments.
const PUTS: [u32; 4] = [0, 1, 0, 0];
const CHECKS: [u32; 4] = [2, 2, 1, 0];
const DELETES: [u32; 4] = [0, 1, 2, 0];
const INCREMENTS: [u32; 4] = [0, 0, 0, 1];

/// Returns the plan that exposes `bug`, or `None` if the bug belongs to another feature.
pub(super) fn plan(bug: Bug, seed: u64) -> Option<Plan> {
    let (mut plan, mut it) = contended(seed);
    let eager_reaping = Reaping { operator_every_ms: Some(300), ..Reaping::OFF };
    match bug {
        Bug::TxnDecideIgnoresAttempt
        | Bug::TxnCommitUnconditional
        | Bug::TxnAbortUnconditional
        | Bug::TxnResolveIgnoresToken
        | Bug::TxnIntentDroppedByTimeout
        | Bug::TxnResolvesAnyIntent
        | Bug::TxnReadIgnoresIntent
        | Bug::TxnWriteIgnoresIntent => {}
        Bug::TxnRecordUnstamped | Bug::TxnMissingRecordMeansFailed | Bug::TxnRecordExpiresEarly => {
            // Records are reaped before a duplicate arrives, or before a key is used again.
            plan.reaping = Reaping { after_ms: Some(5_000), ..Reaping::OFF };
            (it.idempotent, it.step_faults, it.duplicate_ms) = (0, 500, 200_000);
            (plan.clients, plan.operations, plan.think_ms) = (2, 16, 15_000);
            if bug == Bug::TxnRecordExpiresEarly {
                (plan.keys, plan.clients, plan.operations, it.stall_ms, it.actions) = (40, 4, 40, 50_000, PUTS);
            }
        }
        Bug::TxnFailureNotStored => (it.idempotent, it.actions) = (1_000, CHECKS),
        Bug::TxnCommitsBeforeAllPrepared => (it.step_faults, it.stall_ms) = (600, 10),
        Bug::TxnCheckLeavesNoIntent => (it.actions, it.commits) = (CHECKS, 500),
        Bug::TxnReapIgnoresIntent => (plan.reaping, it.actions) = (eager_reaping, DELETES),
        Bug::TxnContextMatchesExpired => (plan.expiring, plan.think_ms, it.actions) = (1_000, 300, CHECKS),
        Bug::TxnBoundIgnoresPending | Bug::TxnSoldOutWhilePending => (it.actions, it.commits) = (INCREMENTS, 900),
        // It shows only if another key forces the increment whose bound is broken to come last.
        Bug::TxnBreaksOthersBound => {
            (plan.keys, plan.clients, plan.operations, it.actions, it.stall_ms) = (4, 6, 300, [0, 1, 0, 12], 400);
        }
        Bug::TxnSharesExpiredValue => (plan.expiring, it.actions) = (500, [0, 0, 1, 5]),
        Bug::TxnBackupIgnoresSaved | Bug::TxnBackupNotInherited | Bug::TxnBackupSkipsLease => {
            (it.backup_every_ms, it.step_faults, it.actions) = (Some(300), 0, PUTS);
        }
        Bug::TxnSavedMissesIncrement => {
            (it.backup_every_ms, it.commits, it.stall_ms, it.actions) = (Some(300), 950, 300, INCREMENTS);
        }
        Bug::TxnReapIgnoresSaved => {
            (plan.reaping, plan.think_ms, it.actions) = (eager_reaping, 1_000, DELETES);
            (it.backup_every_ms, it.export_ms, it.step_faults) = (Some(300), 1_000, 0);
        }
        Bug::IndexSkipsIntent => {
            plan.indexes = Some(IndexPlan { change_every_ms: None, query_every_ms: 100, step_ms: 5, lag_ms: 100 });
            (plan.think_ms, it.actions) = (1_000, PUTS);
        }
        _ => return None,
    }
    Some(Plan { transactions: Some(it), ..plan })
}

/// A short run on three keys, whose only faults are those of single steps.
fn contended(seed: u64) -> (Plan, TransactionPlan) {
    let (faults, reaping, limits) = (Faults::NONE, Reaping::OFF, Limits::WIDE);
    let strong = Strong { has_numbers: true, ..Strong::PLAIN };
    let mut plan = Plan { is_strong: true, strong, faults, reaping, limits, ..Plan::new(seed) };
    (plan.nodes, plan.founders, plan.replicas, plan.partition_bits) = (3, 3, 3, 2);
    (plan.keys, plan.clients, plan.operations, plan.think_ms, plan.timeout_ms) = (3, 4, 100, 100, 3_000);
    plan.expiring = 0;
    let transactions = TransactionPlan {
        commits: 650,
        actions: [1, 2, 1, 4],
        idempotent: 300,
        ttl_ms_max: 500,
        step_faults: 150,
        stall_ms: 1_500,
        duplicate_ms: 2_000,
        backup_every_ms: None,
        export_ms: 100,
    };
    (plan, transactions)
}
