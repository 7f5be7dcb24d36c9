//! The node's disk use by kind and by bucket, for `quorate disk` and the metrics.

use std::cmp::Reverse;

use reports::diagnosis::{BucketDisk, DiskParts, NodeDisk};
use store::{BucketContents, DiskContents};

use super::NodeParts;

/// Maximum number of buckets in a report, not counting those with a change log: about 100 KB of JSON.
const BUCKETS_MAX: usize = 1_000;

impl NodeParts {
    /// Returns the node's disk usage. May block.
    pub fn disk_use(&self) -> NodeDisk {
        let DiskContents { data, tombstones, indexes, logs, hints, journals, ballast, unused, buckets } =
            self.store.disk_contents();
        NodeDisk {
            parts: DiskParts { data, tombstones, indexes, logs, hints, journals, ballast, unused },
            free_bytes: self.store.status().disk_free_bytes,
            wait_ms: self.store.disk_wait_ms(),
            buckets: reported(buckets),
        }
    }
}

/// The largest buckets, and all that have a change log.
fn reported(buckets: impl IntoIterator<Item = (String, BucketContents)>) -> Vec<BucketDisk> {
    let entry = |(bucket, BucketContents { data, tombstones, log, feed_ms })| BucketDisk {
        bucket,
        data,
        tombstones,
        log,
        feed_ms,
    };
    let mut all: Vec<BucketDisk> = buckets.into_iter().map(entry).collect();
    all.sort_by_key(|bucket| Reverse(bucket.total()));
    let is_reported = |(at, bucket): &(usize, BucketDisk)| *at < BUCKETS_MAX || bucket.log > 0 || bucket.feed_ms > 0;
    all.into_iter().enumerate().filter(is_reported).map(|(_, bucket)| bucket).collect()
}

#[cfg(test)]
mod tests {
    use super::{BUCKETS_MAX, BucketContents, reported};

    #[test]
    fn the_smallest_buckets_are_left_out_unless_they_have_a_log() {
        let bucket =
            |data: u64| (data.to_string(), BucketContents { data, log: u64::from(data == 0), ..Default::default() });
        let names: Vec<String> =
            reported((0..BUCKETS_MAX as u64 + 3).map(bucket)).into_iter().map(|it| it.bucket).collect();
        assert_eq!((names.len(), &names[BUCKETS_MAX - 1..]), (BUCKETS_MAX + 1, &["3".to_owned(), "0".to_owned()][..]));
    }
}
