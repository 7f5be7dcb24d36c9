//! How many owners a dump must read to find every acknowledged write, and whether pending hints defeat that.

use std::collections::BTreeSet;

use dynamo::{
    layout::{BucketProperties, Layout, Level, NodeIndex},
    operation::Consistency,
};

use crate::client::Session;

/// The lowest level whose reads overlap the writes of a bucket, or of all buckets. Never `available`, at which a scan
/// settles for the owners that it can reach.
pub(super) fn level(layout: &Layout, bucket: Option<&str>) -> Level {
    let writes_to_minority = |properties: &BucketProperties| {
        let written = if properties.w == 0 && properties.level == Level::One { 1 } else { properties.w };
        written > 0 && written + layout.replicas / 2 < layout.replicas
    };
    let mut covered = layout.buckets.iter().filter(|(name, _)| bucket.is_none_or(|only| only == name.as_str()));
    let needs_all = covered
        .any(|(_, properties)| writes_to_minority(properties) || bucket.is_some() && properties.level == Level::All);
    if needs_all { Level::All } else { Level::Quorum }
}

/// The names of the owners of a partition that may all lack a write, if there are as many as the dump reads. A write at
/// `available` may be on fallbacks, which a scan does not ask. Only the hints of nodes that answer are known.
pub(super) async fn owners_behind(session: &Session, consistency: Consistency) -> Option<Vec<String>> {
    let replies = session.ask(&session.present(), async |node| node.status().await).await;
    let peers = replies.iter().flat_map(|reply| &reply.answer).flat_map(|status| &status.peers);
    let awaiting: BTreeSet<NodeIndex> = peers.filter(|peer| peer.hints > 0).map(|peer| peer.node).collect();
    let layout = session.layout();
    (0..layout.partitions()).find_map(|partition| {
        let owners = layout.owners(partition).count();
        let read = if consistency.level == Some(Level::All) { owners } else { owners / 2 + 1 };
        let behind = layout.owners(partition).filter(|owner| awaiting.contains(owner));
        let mut names: Vec<String> = behind.filter_map(|owner| Some(layout.member(owner)?.name.clone())).collect();
        names.sort();
        (names.len() >= read).then_some(names)
    })
}
