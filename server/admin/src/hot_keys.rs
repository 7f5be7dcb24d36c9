//! The keys and buckets with most operations, or with the largest values.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{ident::KeyName, operation::Consistency};
use futures_util::StreamExt;
use serde_json::{Value, json};

use crate::{
    AdminError,
    client::{ClusterConnection, Error, HotKey, HotKeys, sleep},
    encoding::insert_name,
};

/// Nodes stop counting a minute after the last request.
const POLL_INTERVAL: Duration = Duration::from_secs(20);

/// The keys and buckets with most operations, the busiest first.
#[derive(Debug)]
pub struct HotKeysReport {
    /// How long the nodes have counted.
    pub seconds: f64,
    pub keys: Vec<HotKey>,
    pub buckets: Vec<HotKey>,
    /// The nodes that did not answer, with the reason.
    pub failures: Vec<(String, Error)>,
}

/// The largest keys and buckets, the largest first.
#[derive(Debug)]
pub struct LargestReport {
    pub keys: Vec<Size>,
    pub buckets: Vec<Size>,
}

/// How much there is in a bucket or under a key. Ordered by size.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size {
    pub value_bytes: u64,
    pub bucket: String,
    /// Empty for a bucket. An item of a group has its stored names.
    pub key: Bytes,
    /// Of a bucket; 0 for a key.
    pub keys: u64,
}

/// Has all nodes count operations for `time`, and returns the `count` busiest keys and buckets.
pub async fn busiest(
    connection: &ClusterConnection,
    time: Duration,
    count: usize,
) -> Result<HotKeysReport, AdminError> {
    connection.refresh_overview().await;
    let until = Instant::now() + time;
    let mut begins = true;
    let replies = loop {
        let replies = connection.ask(&connection.present(), async |node| node.hot_keys(begins).await).await;
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            break replies;
        }
        begins = false;
        sleep(left.min(POLL_INTERVAL)).await;
    };
    let (mut counted, mut failures) = (Vec::new(), Vec::new());
    for reply in replies {
        match reply.answer {
            Ok(hot) => counted.push(hot),
            Err(error) => failures.push((reply.name, error)),
        }
    }
    if counted.is_empty()
        && let Some((_, error)) = failures.pop()
    {
        return Err(error.into());
    }
    let seconds = counted.iter().map(|hot| hot.milliseconds).max().unwrap_or_default().max(1) as f64 / 1e3;
    let (keys, buckets) = (sum(&counted, count, |hot| &hot.keys), sum(&counted, count, |hot| &hot.buckets));
    Ok(HotKeysReport { seconds, keys, buckets, failures })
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
    all.sort_by_key(|hot| std::cmp::Reverse(hot.reads + hot.writes));
    all.truncate(count);
    all
}

/// Scans all keys, and returns the `count` largest keys and buckets.
pub async fn largest(connection: &ClusterConnection, count: usize) -> Result<LargestReport, AdminError> {
    let mut scan = pin!(connection.scan(None, Consistency::default()));
    let (mut keys, mut buckets) = (BTreeSet::new(), BTreeMap::<String, Size>::new());
    while let Some(scanned) = scan.next().await {
        let scanned = scanned?;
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
    Ok(LargestReport { keys: keys.into_iter().rev().collect(), buckets })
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
        json!({"seconds": self.seconds, "keys": list(&self.keys), "buckets": list(&self.buckets)})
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
        json!({
            "keys": self.keys.iter().map(key).collect::<Value>(),
            "buckets": self.buckets.iter().map(bucket).collect::<Value>(),
        })
    }
}
