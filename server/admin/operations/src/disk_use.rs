//! Reports the cluster's disk usage, by node and by bucket.

use std::{cmp::Reverse, collections::BTreeMap};

use dynamo::layout::NodeIndex;
use reports::diagnosis::DiagnosisRequest;
pub use reports::diagnosis::{BucketDisk, NodeDisk};
use serde_json::{Value, json};

use crate::{
    AdminError,
    client::{Answers, ClusterConnection, JsonMethod},
};

#[derive(Debug)]
pub struct DiskReport {
    pub nodes: Answers<NodeDisk>,
    /// Each bucket's total over the responding nodes, counting every replica. Largest first.
    pub buckets: Vec<BucketDisk>,
}

pub async fn query(connection: &ClusterConnection, nodes: &[NodeIndex]) -> Result<DiskReport, AdminError> {
    let replies = connection
        .ask(nodes, async |node| node.call_serialized(JsonMethod::Diagnose, &DiagnosisRequest::DiskUse).await)
        .await;
    let nodes = Answers::<NodeDisk>::of(replies)?;
    let mut sums = BTreeMap::<&str, BucketDisk>::new();
    for one in nodes.answers.iter().flat_map(|(_, disk)| &disk.buckets) {
        let sum = sums
            .entry(&one.bucket)
            .or_insert_with(|| BucketDisk { bucket: one.bucket.clone(), ..BucketDisk::default() });
        sum.data += one.data;
        sum.tombstones += one.tombstones;
        sum.log += one.log;
        sum.feed_ms = sum.feed_ms.max(one.feed_ms);
    }
    let mut buckets: Vec<BucketDisk> = sums.into_values().collect();
    buckets.sort_by_key(|bucket| Reverse(bucket.total()));
    Ok(DiskReport { nodes, buckets })
}

impl DiskReport {
    /// The `count` largest buckets, and the `count` with the largest change logs.
    pub fn largest_buckets(&self, count: usize) -> Vec<&BucketDisk> {
        let mut logs: Vec<u64> = self.buckets.iter().map(|bucket| bucket.log).collect();
        logs.sort_unstable_by_key(|log| Reverse(*log));
        let log_left_out = logs.get(count).copied().unwrap_or(0);
        let shown = self.buckets.iter().enumerate().filter(|(at, bucket)| *at < count || bucket.log > log_left_out);
        shown.map(|(_, bucket)| bucket).collect()
    }

    pub fn as_json(&self) -> Value {
        let node = |(name, disk): &(String, NodeDisk)| {
            let mut entry = json!({
                "node": name, "total_bytes": disk.parts.total(), "disk_free_bytes": disk.free_bytes, "disk_wait_ms": disk.wait_ms,
            });
            disk.parts.named().into_iter().for_each(|(kind, bytes)| entry[format!("{kind}_bytes")] = bytes.into());
            entry
        };
        let bucket = |one: &BucketDisk| {
            json!({
                "bucket": one.bucket, "total_bytes": one.total(), "data_bytes": one.data, "tombstones_bytes": one.tombstones,
                "logs_bytes": one.log, "feed_ms": one.feed_ms,
            })
        };
        let failed = self.nodes.failures.iter().map(|(node, error)| json!({"node": node, "error": error.to_string()}));
        json!({
            "nodes": self.nodes.answers.iter().map(node).chain(failed).collect::<Value>(),
            "buckets": self.buckets.iter().map(bucket).collect::<Value>(),
        })
    }
}
