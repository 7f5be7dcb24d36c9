//! Whether a scan finds every acknowledged write: how many owners it must read, and whether absent owners or pending hints
//! defeat that. Left to itself, a scan at `available` settles for the owners that it can reach.

use std::collections::BTreeSet;

use dynamo::{
    layout::{BucketProperties, Layout, Level, NodeIndex},
    operation::Consistency,
};

use crate::{AdminError, ErrorKind, client::ClusterConnection};

/// The lowest level whose reads overlap the writes of a bucket, or of all buckets. Never `available`.
pub fn level(layout: &Layout, bucket: Option<&str>) -> Level {
    if bucket.is_some_and(|name| layout.is_strong(name)) {
        return Level::Quorum;
    }
    let writes_to_minority = |properties: &BucketProperties| {
        let written = if properties.w == 0 && properties.level == Level::One { 1 } else { properties.w };
        written > 0 && written + layout.replicas / 2 < layout.replicas
    };
    let mut covered = layout.buckets.iter().filter(|(name, _)| bucket.is_none_or(|only| only == name.as_str()));
    let needs_all = covered
        .any(|(_, properties)| writes_to_minority(properties) || bucket.is_some() && properties.level == Level::All);
    if needs_all { Level::All } else { Level::Quorum }
}

/// The consistency of a scan at `level`. Fails if pending hints could hide writes from it.
pub async fn require(
    connection: &ClusterConnection,
    bucket: Option<&str>,
    level: Level,
) -> Result<Consistency, AdminError> {
    let consistency = Consistency { level: Some(level), ..Consistency::default() };
    // Strong buckets have no hints.
    if bucket.is_some_and(|name| connection.layout().is_strong(name)) {
        return Ok(consistency);
    }
    let Some(owners) = owners_behind(connection, consistency).await else { return Ok(consistency) };
    let message = format!("keys could be missed: hints for {} have not been delivered", owners.join(", "));
    Err(AdminError::new(ErrorKind::Unavailable, message).next("quorate status"))
}

/// The names of the owners of a partition that may all lack a write, if there are as many as the scan reads. A write at
/// `available` may be on fallbacks, which a scan does not ask. Only the hints of nodes that answer are known.
pub async fn owners_behind(connection: &ClusterConnection, consistency: Consistency) -> Option<Vec<String>> {
    let Survey { awaiting_hints, .. } = Survey::of(connection).await;
    read_quorum_among(&connection.layout(), &awaiting_hints, consistency.level == Some(Level::All))
}

/// The owners, down or awaiting hints, that may hide keys from a scan of whatever can be reached.
pub async fn unreliable_owners(connection: &ClusterConnection) -> Option<Vec<String>> {
    let Survey { awaiting_hints, silent } = Survey::of(connection).await;
    read_quorum_among(&connection.layout(), &(&awaiting_hints | &silent), false)
}

/// The nodes that a scan can't rely on.
struct Survey {
    awaiting_hints: BTreeSet<NodeIndex>,
    silent: BTreeSet<NodeIndex>,
}

impl Survey {
    async fn of(connection: &ClusterConnection) -> Self {
        let replies = connection.ask(&connection.present(), async |node| node.status().await).await;
        let peers = replies.iter().flat_map(|reply| &reply.answer).flat_map(|status| &status.peers);
        Self {
            awaiting_hints: peers.filter(|peer| peer.hints > 0).map(|peer| peer.node).collect(),
            silent: replies.iter().filter(|reply| reply.answer.is_err()).map(|reply| reply.index).collect(),
        }
    }
}

/// The names of those `nodes` that are a majority of some partition's owners, or all of them if a scan `reads_all`.
fn read_quorum_among(layout: &Layout, nodes: &BTreeSet<NodeIndex>, reads_all: bool) -> Option<Vec<String>> {
    (0..layout.partitions()).find_map(|partition| {
        let owners = layout.owners(partition).count();
        let read = if reads_all { owners } else { owners / 2 + 1 };
        let among = layout.owners(partition).filter(|owner| nodes.contains(owner));
        let mut names: Vec<String> = among.filter_map(|owner| Some(layout.member(owner)?.name.clone())).collect();
        names.sort();
        (names.len() >= read).then_some(names)
    })
}
