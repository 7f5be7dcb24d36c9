//! Counts the live and dead (deleted or expired) records of buckets. The nodes count their own replicas, and each
//! partition is taken from its most up-to-date owner.

use std::{cell::Cell, collections::BTreeMap};

use dynamo::{layout::NodeIndex, range_read::Required};
use schema::{
    bucket_report::{Cursor, Usage, UsagePage, UsageRequest},
    convert::JsonMethod,
};

use super::{
    partition_scan::{Concurrency, PartitionScan},
    timeout,
};
use crate::{Client, Error};

/// Per node, the number of partition groups (partitions with the same owners) that are counted concurrently. A node
/// serves one page per connection at a time, for up to 50 ms, so many more would make calls time out.
const GROUPS_PER_NODE: usize = 2;

/// The record counts and sizes of the buckets. A bucket without records is omitted.
#[derive(Debug, Default)]
pub struct Contents {
    /// The usage of each bucket, by bucket name.
    pub buckets: BTreeMap<String, Usage>,
    /// Whether buckets may have been left out because the caller may not read them.
    pub is_restricted: bool,
}

/// One node's usage, by partition and bucket.
type Replica = BTreeMap<(u32, String), Usage>;

impl Contents {
    /// Returns the total number of live keys in all buckets.
    pub fn keys(&self) -> u64 {
        self.buckets.values().map(|usage| usage.keys).sum()
    }
}

/// Counts one bucket, or all that the caller may read. One owner of each partition is enough. `on_progress` gets the
/// number of finished partitions and of the records in them.
pub async fn count(client: &Client, name: Option<&str>, on_progress: impl FnMut(u32, u64)) -> Result<Contents, Error> {
    count_on(&PartitionScan::new(client, Required::Count(1)), name, on_progress).await
}

/// Like [`count`], with a given partition scan.
pub(super) async fn count_on(
    partition_scan: &PartitionScan<'_>,
    name: Option<&str>,
    mut on_progress: impl FnMut(u32, u64),
) -> Result<Contents, Error> {
    let client = partition_scan.client;
    let (mut buckets, records, is_restricted) = (BTreeMap::<String, Usage>::new(), Cell::new(0), Cell::new(false));
    let visit = async |owner: NodeIndex, start: Cursor| -> Result<Replica, Error> {
        let (node, mut replica, mut next) = (client.node(owner).timeout(timeout(client)), Replica::new(), Some(start));
        while let Some(cursor) = next {
            let request = UsageRequest { bucket: name.map(str::to_owned), cursor };
            let page: UsagePage = node.call_serialized(JsonMethod::BucketUsage, &request).await?;
            for (place, usage) in page.buckets {
                replica.entry(place).or_default().merge(&usage);
            }
            is_restricted.set(page.is_restricted);
            next = page.next;
        }
        Ok(replica)
    };
    let add = |replicas: Vec<Replica>| {
        for ((_, bucket), usage) in most_recent(replicas) {
            records.set(records.get() + usage.keys + usage.dead_records);
            buckets.entry(bucket).or_default().merge(&usage);
        }
    };
    let concurrency = Concurrency { groups: GROUPS_PER_NODE * client.cached_ring().members.len(), owners: usize::MAX };
    partition_scan.run(concurrency, visit, add, |done| on_progress(done, records.get())).await?;
    Ok(Contents { buckets, is_restricted: is_restricted.get() })
}

/// For each partition and bucket, the usage of the replica that has seen the most writes.
fn most_recent(replicas: Vec<Replica>) -> Replica {
    let mut chosen = Replica::new();
    for (place, usage) in replicas.into_iter().flatten() {
        let best = chosen.entry(place).or_insert(usage);
        if usage.clock_sum > best.clock_sum {
            *best = usage;
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{Usage, most_recent};

    #[test]
    fn a_replica_that_missed_a_delete_is_not_counted() {
        let replica = |keys, clock_sum| {
            BTreeMap::from([(
                (0, "carts".to_owned()),
                Usage { keys, dead_records: 1 - keys, clock_sum, ..Usage::default() },
            )])
        };
        let chosen = most_recent(vec![replica(1, 10), replica(0, 20), BTreeMap::new()]);
        let carts = chosen[&(0, "carts".to_owned())];
        assert_eq!((carts.keys, carts.dead_records), (0, 1));
    }
}
