//! Cleans up strong keys by running Paxos rounds on them, which need only a majority. A round replaces an expired value
//! with a tombstone, or supersedes an abandoned Paxos promise that would keep the key from being purged.

use std::{mem, time::Duration};

use bytes::Bytes;
use dynamo::{
    ident::OpId,
    layout::View,
    operation::{Action, Address, Consistency, ErrorCode, Failure, Operation, Outcome},
    reap::{Answer, Candidate, Filter, Horizon, Purpose, Reply, Scope},
    record,
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest},
    token,
};

use super::tasks::{BATCH_BYTES_MAX, BATCH_OPERATIONS_MAX, PAUSE_MIN, is_first};
use crate::{ClusterState, Host};

/// Time for the other nodes to finish their removals, so that few dead records are left to read.
const SETTLE_DELAY: Duration = Duration::from_secs(1);

/// Never returns.
pub(super) async fn settle_after_audits(host: &impl Host) {
    loop {
        host.reaping().audited.notified().await;
        host.sleep(SETTLE_DELAY).await;
        let Some(filter) = host.reaping().progress().swept.take() else { continue };
        free(host, Filter { purpose: Purpose::Settle, ..filter }, 0).await;
    }
}

/// A rebuild also leaves Paxos promises in a secondary region. No audit runs there if those promises block the only
/// dead keys.
pub(super) async fn settle_in_secondary(host: &impl Host, grace_ms: u64) {
    let horizon = Horizon::agreed(vec![host.wall_ms()], grace_ms);
    free(host, Filter::new(Scope::All, horizon, Purpose::Settle), 0).await;
}

pub(super) async fn strip(host: &impl Host, horizon: Horizon) {
    free(host, Filter::new(Scope::All, horizon, Purpose::StripStrong), horizon.expired).await;
}

/// Runs a Paxos round for each record, and reports which were decided.
pub(super) async fn settle(host: &impl Host, view: View, records: &[Candidate]) -> Result<Reply, Failure> {
    let mut verdicts = Vec::with_capacity(records.len());
    let largest = records.iter().map(|record| record.bytes).fold(1, u64::max);
    for batch in records.chunks(BATCH_BYTES_MAX.div_ceil(largest) as usize) {
        let read = |address| Operation {
            address,
            consistency: Consistency::SETTLING,
            action: Action::Get { without_values: true },
        };
        let reads: Vec<_> = batch.iter().map(|record| address(host, view, *record).map(read)).collect();
        let outcomes = host.execute(reads.iter().flatten().cloned().collect()).await;
        // Every further batch would be delayed just as long.
        if let Some(Outcome::Failed(failure)) = outcomes.first()
            && outcomes.iter().all(|it| matches!(it, Outcome::Failed(it) if it.code == ErrorCode::QuorumTimeout))
        {
            return Err(failure.clone());
        }
        let mut decided = outcomes.iter().map(|outcome| !matches!(outcome, Outcome::Failed(_)));
        verdicts.extend(reads.iter().map(|read| read.is_some() && decided.next() == Some(true)));
    }
    Ok(Reply::Records(verdicts))
}

async fn free(host: &impl Host, filter: Filter, clock: u64) {
    let layout = host.layout();
    if !layout.buckets.keys().any(|name| layout.is_strong(name)) {
        return;
    }
    let mut views: Vec<View> =
        host.partition_statuses().iter().filter(|row| !row.is_moved).map(|row| row.view).collect();
    let (layout, version) = (host.layout(), host.own_versions().cluster);
    let is_on_duty =
        |partition| partition < layout.partitions() && is_first(host, layout.owners_on_duty(partition, version));
    views.sort_by_cached_key(|view| (!is_on_duty(view.prefix), host.random()));
    let (mut batch, mut bytes, mut owed) = (Vec::new(), 0, Duration::ZERO);
    for view in views {
        let mut after = None;
        loop {
            let began = host.uptime();
            let Ok(Answer::Page { candidates, next }) = host.scan(&view, after, &filter) else { break };
            owed += host.elapsed(began);
            for candidate in candidates {
                bytes += candidate.bytes;
                batch.extend(address(host, view, candidate).map(|it| (delete(it, clock), candidate.bytes)));
                if batch.len() >= BATCH_OPERATIONS_MAX || bytes >= BATCH_BYTES_MAX {
                    // Without a majority, every batch would wait for its timeout. The next pass tries again.
                    if !execute(host, mem::take(&mut batch), filter.purpose).await {
                        return;
                    }
                    bytes = 0;
                }
            }
            if owed >= PAUSE_MIN {
                host.sleep(mem::take(&mut owed)).await;
            }
            let Some(next) = next else { break };
            after = Some(next);
        }
    }
    execute(host, batch, filter.purpose).await;
}

/// `None` if another owner was faster.
fn address(host: &impl Host, view: View, Candidate { store_key, digest, .. }: Candidate) -> Option<Address> {
    let read = host.reader()(&ReplicaRequest { view, store_key, action: ReplicaAction::Read });
    let ReplicaReply::Record(stored) = read else { return None };
    let record = record::decode(&store_key, &stored).ok().filter(|record| record.digest == digest)?;
    let (bucket, key) = (Bytes::copy_from_slice(&record.bucket), Bytes::copy_from_slice(&record.key));
    Some(Address { store_key, bucket, key })
}

fn delete(address: Address, clock: u64) -> Operation {
    let action = Action::Delete { basis: token::expired_at(clock), op_id: OpId::NONE, seen_clock: 0 };
    Operation { address, consistency: Consistency::default(), action }
}

/// Returns `false` if none was decided.
async fn execute(host: &impl Host, batch: Vec<(Operation, u64)>, purpose: Purpose) -> bool {
    let (operations, sizes): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
    let outcomes = host.execute(operations).await;
    let totals = &mut host.reaping().progress().totals;
    for (outcome, bytes) in outcomes.iter().zip(sizes) {
        if matches!(outcome, Outcome::Stored { .. }) && purpose == Purpose::StripStrong {
            totals.stripped += 1;
            totals.stripped_bytes += bytes;
        }
    }
    outcomes.is_empty() || !outcomes.iter().all(|outcome| matches!(outcome, Outcome::Failed(it) if it.retryable))
}
