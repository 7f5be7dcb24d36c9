//! Finds the busiest keys, groups and buckets from the nodes' operation counts, and the largest ones with a scan.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    mem,
    pin::pin,
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    ident::{GROUP_BITS, Id, KeyName},
    operation::Consistency,
};
use futures_util::{StreamExt, future::try_join};
use reports::diagnosis::DiagnosisRequest;
pub use reports::diagnosis::HotGroup;
use serde_json::{Value, json};

use crate::{
    AdminError,
    client::{Answers, ClusterConnection, Error, HotKey, HotKeys, JsonMethod, Node, sleep},
    encoding::{insert_json, insert_name},
};

/// How often nodes are polled while they count. They stop counting a minute after the last request.
const POLL_INTERVAL: Duration = Duration::from_secs(20);

/// The keys, groups and buckets with most operations, the busiest first.
#[derive(Debug)]
pub struct HotKeysReport {
    /// How long the nodes have counted.
    pub seconds: f64,
    pub keys: Vec<HotKey>,
    pub groups: Vec<HotGroup>,
    pub buckets: Vec<HotKey>,
    /// The nodes that did not answer, with the reason.
    pub failures: Vec<(String, Error)>,
}

/// The largest keys, groups and buckets, the largest first.
#[derive(Debug)]
pub struct LargestReport {
    pub keys: Vec<Size>,
    pub groups: Vec<GroupSize>,
    pub buckets: Vec<Size>,
}

/// The size of a group or ranking (a group ordered by score). Values of this type sort by size.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupSize {
    /// Total size of the sort keys and values. Most of a ranking's size is in its keys.
    pub bytes: u64,
    pub items: u64,
    pub value_bytes: u64,
    pub bucket: String,
    pub group: Vec<u8>,
}

/// Finds the largest groups in a scan. A scan returns a group's items consecutively, interleaved only with groups whose
/// ids have the same prefix, so only a few groups are being summed at a time.
#[derive(Debug, Default)]
struct LargestGroups {
    count: usize,
    largest: BTreeSet<GroupSize>,
    prefix: u32,
    open: BTreeMap<(String, Vec<u8>), GroupSize>,
}

/// The size of a bucket or a key. Ordered by size.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size {
    pub value_bytes: u64,
    pub bucket: String,
    /// Empty for a bucket. An item of a group has its stored names.
    pub key: Bytes,
    /// Of a bucket; 0 for a key.
    pub keys: u64,
}

/// Makes all nodes count operations for `time`, and returns the `count` busiest keys, groups and buckets.
pub async fn busiest(
    connection: &ClusterConnection,
    time: Duration,
    count: usize,
) -> Result<HotKeysReport, AdminError> {
    connection.refresh_overview().await;
    let until = Instant::now() + time;
    let mut begins = true;
    while begins || Instant::now() < until {
        connection.ask(&connection.present(), async |node| node.hot_keys(begins).await).await;
        begins = false;
        sleep(until.saturating_duration_since(Instant::now()).min(POLL_INTERVAL)).await;
    }
    let read = async |node: Node| {
        try_join(
            node.hot_keys(false),
            node.call_serialized::<Vec<HotGroup>>(JsonMethod::Diagnose, &DiagnosisRequest::HotGroups),
        )
        .await
    };
    let Answers { answers, failures } = Answers::of(connection.ask(&connection.present(), read).await)?;
    let (counted, groups): (Vec<_>, Vec<_>) = answers.into_iter().map(|(_, answer)| answer).unzip();
    let seconds = counted.iter().map(|hot| hot.milliseconds).max().unwrap_or_default().max(1) as f64 / 1e3;
    let (keys, buckets) = (sum(&counted, count, |hot| &hot.keys), sum(&counted, count, |hot| &hot.buckets));
    Ok(HotKeysReport { seconds, keys, groups: sum_groups(groups.concat(), count), buckets, failures })
}

fn sum_groups(counted: Vec<HotGroup>, count: usize) -> Vec<HotGroup> {
    let mut sums = BTreeMap::<_, HotGroup>::new();
    for hot in counted {
        let sum = sums.entry((hot.bucket.clone(), hot.group.clone())).or_default();
        *sum = HotGroup {
            reads: sum.reads + hot.reads,
            writes: sum.writes + hot.writes,
            lists: sum.lists + hot.lists,
            rankings: sum.rankings + hot.rankings,
            ..hot
        };
    }
    let mut all: Vec<HotGroup> = sums.into_values().collect();
    all.sort_by_key(|hot| Reverse(hot.reads + hot.writes));
    all.truncate(count);
    all
}

/// What all nodes together have counted. A client sends each operation to one of them.
fn sum(counted: &[HotKeys], count: usize, list: impl Fn(&HotKeys) -> &Vec<HotKey>) -> Vec<HotKey> {
    let mut sums = BTreeMap::<_, (u64, u64)>::new();
    for hot in counted.iter().flat_map(list) {
        let sum = sums.entry((&hot.bucket, &hot.key)).or_default();
        *sum = (sum.0 + hot.reads, sum.1 + hot.writes);
    }
    let hot = |((bucket, key), (reads, writes)): ((&String, &Bytes), _)| HotKey {
        bucket: bucket.clone(),
        key: key.clone(),
        reads,
        writes,
    };
    let mut all: Vec<HotKey> = sums.into_iter().map(hot).collect();
    all.sort_by_key(|hot| Reverse(hot.reads + hot.writes));
    all.truncate(count);
    all
}

/// Scans all keys, and returns the `count` largest keys, groups and buckets.
pub async fn largest(connection: &ClusterConnection, count: usize) -> Result<LargestReport, AdminError> {
    let mut scan = pin!(connection.scan(None, Consistency::default()));
    let (mut keys, mut buckets) = (BTreeSet::new(), BTreeMap::<String, Size>::new());
    let mut groups = LargestGroups { count, ..LargestGroups::default() };
    while let Some(scanned) = scan.next().await {
        let scanned = scanned?;
        groups.add(&scanned.bucket, &scanned.key, scanned.value_bytes);
        let bucket = buckets.entry(scanned.name().bucket.to_owned()).or_default();
        bucket.value_bytes += scanned.value_bytes;
        bucket.keys += 1;
        keys.insert(Size { value_bytes: scanned.value_bytes, bucket: scanned.bucket, key: scanned.key, keys: 0 });
        if keys.len() > count {
            keys.pop_first();
        }
    }
    let mut buckets: Vec<Size> = buckets.into_iter().map(|(bucket, size)| Size { bucket, ..size }).collect();
    buckets.sort_by(|one, other| other.cmp(one));
    buckets.truncate(count);
    Ok(LargestReport { keys: keys.into_iter().rev().collect(), groups: groups.finish(), buckets })
}

impl LargestGroups {
    /// Adds a key by its stored names.
    fn add(&mut self, bucket: &str, key: &[u8], value_bytes: u64) {
        let name = KeyName::of(bucket, key);
        let Some(group) = name.group else { return };
        let prefix = Id::of(bucket.as_bytes(), key).prefix(GROUP_BITS);
        if mem::replace(&mut self.prefix, prefix) != prefix {
            self.close();
        }
        let size = self.open.entry((name.bucket.to_owned(), group.to_vec())).or_default();
        size.bytes += name.key.len() as u64 + value_bytes;
        size.items += 1;
        size.value_bytes += value_bytes;
    }

    fn close(&mut self) {
        for ((bucket, group), size) in mem::take(&mut self.open) {
            self.largest.insert(GroupSize { bucket, group, ..size });
            if self.largest.len() > self.count {
                self.largest.pop_first();
            }
        }
    }

    fn finish(mut self) -> Vec<GroupSize> {
        self.close();
        self.largest.into_iter().rev().collect()
    }
}

impl HotKeysReport {
    pub fn as_json(&self) -> Value {
        let entry = |hot: &HotKey| {
            let mut entry = json!({"bucket": hot.bucket, "reads": hot.reads, "writes": hot.writes});
            if !hot.key.is_empty() {
                insert_name(&mut entry, KeyName::of(&hot.bucket, &hot.key));
            }
            entry
        };
        let list = |hot: &[HotKey]| hot.iter().map(entry).collect::<Value>();
        let group = |HotGroup { bucket, group, reads, writes, lists, rankings }: &HotGroup| {
            let mut entry =
                json!({"bucket": bucket, "reads": reads, "writes": writes, "lists": lists, "rankings": rankings});
            insert_json(&mut entry, "group", group);
            entry
        };
        json!({
            "seconds": self.seconds, "keys": list(&self.keys), "groups": self.groups.iter().map(group).collect::<Value>(),
            "buckets": list(&self.buckets),
        })
    }
}

impl LargestReport {
    pub fn as_json(&self) -> Value {
        let key = |size: &Size| {
            let mut entry = json!({"bucket": size.bucket, "value_bytes": size.value_bytes});
            insert_name(&mut entry, KeyName::of(&size.bucket, &size.key));
            entry
        };
        let bucket = |size: &Size| json!({"bucket": size.bucket, "keys": size.keys, "value_bytes": size.value_bytes});
        let group = |GroupSize { bytes, items, value_bytes, bucket, group }: &GroupSize| {
            let mut entry = json!({"bucket": bucket, "items": items, "bytes": bytes, "value_bytes": value_bytes});
            insert_json(&mut entry, "group", group);
            entry
        };
        json!({
            "keys": self.keys.iter().map(key).collect::<Value>(),
            "groups": self.groups.iter().map(group).collect::<Value>(),
            "buckets": self.buckets.iter().map(bucket).collect::<Value>(),
        })
    }
}
