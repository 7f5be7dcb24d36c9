//! Warns that creating a cluster's first strong (linearizable) bucket breaks clients of the first release, which reject
//! ring metadata that has an unknown conflict rule. Nodes can't send those clients different metadata, because their
//! requests are byte-identical to those of the next release (commit c68df649), whose clients need the rule.

use admin::bucket::old_clients::connected;
use dynamo::layout::{BucketProperties, ConflictRule};
use reports::upgrade::STRONG_BUCKET_WARNING;

use crate::client::ClusterConnection;

/// The maximum number of clients that the warning lists.
const NAMED_MAX: usize = 20;

/// Warns if this would be the first strong bucket and any connected client may be of the first release.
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
