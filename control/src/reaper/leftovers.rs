//! A background task that finds tombstones and expired values that should have been purged long ago, and starts an
//! anti-entropy repair of their partitions.
//!
//! A partition's first replica finds the records to purge, and a record is purged only when it is identical on all
//! replicas. Two cases would keep one forever. Repair may have copied it to another replica just as the first one
//! purged it. Or a replica with a full disk may have refused an expired value. Such a replica still accepts tombstones,
//! so this task also requests that overdue values be replaced with tombstones.

use std::{sync::Arc, time::Duration};

use dynamo::{
    layout::View,
    peer::TreePath,
    reap::{Answer, Ask, Filter, Horizon, Next, Purpose, Scope, Task},
};

use super::{
    registers,
    requests::{custody_term, with_state},
    tasks,
};
use crate::{ClusterState, Host};

/// A record is overdue when this many audits (rounds of purging) have completed since it could first have been purged.
const AUDITS: u64 = 3;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Finds the partitions that have an overdue record. Each scan stops at the first such record.
struct Search {
    filter: Filter,
    /// The partitions left to scan. The last one is in progress.
    views: Vec<View>,
    found: Vec<u32>,
}

/// Searches for overdue records after every few audits. Never returns.
pub(super) async fn sync_leftovers(host: &impl Host) {
    let (mut searched_at, mut settled_at) = (0, host.uptime());
    loop {
        host.sleep(POLL_INTERVAL).await;
        let (policy, audits) = {
            let progress = host.reaping().progress();
            (progress.policy.filter(|_| !progress.has_backlog), progress.totals.audits)
        };
        if let Some(policy) = policy.filter(|_| !host.region_role().is_primary)
            && host.elapsed(settled_at) >= Duration::from_millis(AUDITS * policy.interval_ms())
        {
            registers::settle_in_secondary(host, policy.after_ms).await;
            settled_at = host.uptime();
        }
        if policy.is_some() && audits < searched_at + AUDITS {
            continue;
        }
        searched_at = audits;
        let Some(overdue_ms) = policy.map(|policy| policy.after_ms + AUDITS * policy.interval_ms()) else { continue };
        let (mut search, layout) = with_state(host, |state, layout| {
            let horizon = Horizon::agreed(vec![state.wall_ms], overdue_ms);
            let views = state.rows.iter().filter(|row| !row.is_moved).map(|row| row.view).collect();
            let filter = Filter::new(Scope::All, horizon, Purpose::Remove);
            (Search { filter, views, found: Vec::new() }, Arc::clone(layout))
        });
        let partitions = tasks::run(host, &layout, &mut search, || true).await.unwrap_or_default();
        if !partitions.is_empty() {
            host.sync_partitions(&partitions);
            // Only the primary region lists dead records, and it may lack these records.
            if !host.region_role().is_primary {
                let ranges = partitions.iter().map(|at| TreePath::of_partition(*at, layout.partition_bits));
                host.sync_with_regions(ranges.map(|range| range.first_key()).collect());
            }
        }
        // Audits may complete while the target of a hint stays down.
        if !partitions.is_empty() || host.has_hints() && custody_term(host).is_some() {
            host.reaping().progress().overdue_ms = Some(overdue_ms);
        }
    }
}

impl Task for Search {
    type Output = Vec<u32>;

    fn next(&mut self, mut answers: Vec<Answer>) -> Next<Self::Output> {
        let after = match answers.pop() {
            None => None,
            Some(Answer::Page { candidates, next: Some(next) }) if candidates.is_empty() => Some(next),
            Some(answer) => {
                let has_record = matches!(answer, Answer::Page { candidates, .. } if !candidates.is_empty());
                self.found.extend(self.views.pop().filter(|_| has_record).map(|view| view.prefix));
                None
            }
        };
        match self.views.last() {
            Some(&view) => Next::Ask(vec![Ask::Scan { view, after, filter: self.filter.clone() }]),
            None => Next::End(std::mem::take(&mut self.found)),
        }
    }
}
