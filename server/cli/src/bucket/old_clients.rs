//! The warning that a cluster's first strong bucket locks out clients of the first release, which refuse a ring with a conflict rule that they
//! don't know. A node can't serve them another ring: their requests are the same, byte for byte, as those of c68df649, which need the rule.

use admin::bucket::old_clients::connected;
use dynamo::layout::{BucketProperties, ConflictRule};
use reports::upgrade::STRONG_BUCKET_WARNING;

use crate::client::ClusterConnection;

/// Most clients that are named.
const NAMED_MAX: usize = 20;

/// Warns if a bucket with these properties would be the first strong one while clients that may be of that release are connected.
pub(super) async fn warn(connection: &ClusterConnection, properties: &BucketProperties) {
    if properties.conflict_rule != ConflictRule::Strong || connection.layout().has_strong_bucket() {
        return;
    }
    let suspects = connected(connection).await;
    if !suspects.is_empty() {
        eprintln!("warning: {STRONG_BUCKET_WARNING}");
        eprintln!(
            "warning: these connected clients may be running that release; upgrade them before they restart or the \
             ring changes:"
        );
    }
    suspects.iter().take(NAMED_MAX).for_each(|client| eprintln!("  {client}"));
    if suspects.len() > NAMED_MAX {
        eprintln!("  and {} more; `quorate clients` lists them all", suspects.len() - NAMED_MAX);
    }
}
