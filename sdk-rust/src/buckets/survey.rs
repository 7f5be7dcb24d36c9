//! Requests the status of all nodes before a bucket management operation. The result shows which nodes respond, which
//! layout version each has, and whether unreachable owners or undelivered hints could hide keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use dynamo::{
    layout::{BucketProperties, Layout, Level, MemberState, NodeIndex},
    range_read::{RangeRead, Required},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use schema::convert::Status;
use tokio::time::timeout_at;

use super::{retrying, timeout};
use crate::{Client, Error, deadline};

/// How long a quick survey waits for the other nodes once one has answered, so that a hung node does not delay every
/// application start by a whole timeout.
const STRAGGLER_WAIT: Duration = Duration::from_millis(500);

/// The status replies of the nodes.
pub struct Survey {
    statuses: BTreeMap<NodeIndex, Status>,
    pub(super) silent: BTreeSet<NodeIndex>,
    /// The error from one of the nodes that did not respond.
    problem: Option<Error>,
}

impl Survey {
    /// Requests the status of every node, waiting up to the client's timeout for each.
    pub async fn of(client: &Client) -> Self {
        Self::take(client, Duration::MAX).await
    }

    /// Takes a quick survey and fetches the newest layout that it shows. Fails if no node responds.
    pub(super) async fn with_newest_layout(client: &Client) -> Result<Self, Error> {
        retrying(client, async || Self::take(client, STRAGGLER_WAIT).await.follow(client).await).await
    }

    /// Fetches the newest layout that any node has reported, unless the client already has it.
    pub(super) async fn follow(self, client: &Client) -> Result<Self, Error> {
        match (self.statuses.iter().max_by_key(|(_, status)| status.epoch), &self.problem) {
            (Some((node, status)), _) if status.epoch > client.cached_ring().epoch => {
                fetch_layout(client, *node).await?
            }
            (None, Some(problem)) => return Err(problem.clone().in_context("no node responded")),
            (Some(_), _) | (None, None) => {}
        }
        Ok(self)
    }

    async fn take(client: &Client, straggler_wait: Duration) -> Self {
        let layout = client.cached_ring();
        let members = (0..).map(NodeIndex).zip(&layout.members);
        let present = members.filter(|(_, member)| matches!(member.state, MemberState::Active | MemberState::Leaving));
        let mut survey =
            Self { statuses: BTreeMap::new(), silent: present.map(|(node, _)| node).collect(), problem: None };
        let ask = async |node| (node, client.node(node).timeout(timeout(client)).status().await);
        let mut asked: FuturesUnordered<_> = survey.silent.iter().copied().map(ask).collect();
        let mut until = deadline::after(Duration::MAX);
        while let Ok(Some((node, answer))) = timeout_at(until.into(), asked.next()).await {
            match answer {
                Ok(status) => {
                    until = until.min(deadline::after(straggler_wait));
                    survey.silent.remove(&node);
                    survey.statuses.insert(node, status);
                }
                // A connection error is less informative than another node's reply.
                Err(Error::Connection(_)) if survey.problem.is_some() => {}
                Err(error) => survey.problem = Some(error),
            }
        }
        survey
    }

    /// Whether every node that responded has the layout of this epoch.
    pub(super) fn all_have(&self, epoch: u64) -> bool {
        self.statuses.values().all(|status| status.epoch >= epoch)
    }

    /// Whether every member responded, and has the layout of this epoch.
    pub(super) fn confirms(&self, epoch: u64) -> bool {
        self.silent.is_empty() && self.all_have(epoch)
    }

    /// Whether a node reports that a strong bucket lacks the confirmation of a member.
    pub(super) fn is_unconfirmed(&self, bucket: &str) -> bool {
        self.statuses.values().any(|status| status.is_unconfirmed(bucket))
    }

    /// The nodes to ask for a ring change. All clients try them in the same order, so that one node queues their
    /// requests.
    pub(super) fn proposers(&self) -> Vec<NodeIndex> {
        self.statuses.keys().copied().collect()
    }

    /// Fails unless every partition has as many responding owners as a read at `level` needs.
    pub(super) fn check_owners(&self, layout: &Layout, level: Level) -> Result<(), Error> {
        let problem = (0..layout.partitions()).find_map(|partition| {
            let (owners, down) = (range_read(layout, partition, Required::All).spares().count(), names_among(layout, partition, &self.silent));
            let needed = read_quorum(layout, partition, level == Level::All);
            (owners - down.len() < needed).then(|| {
                let verb = if down.len() == 1 { "is" } else { "are" };
                let down = down.join(", ");
                format!("keys could be missed: {needed} of their {owners} owners must respond, but {down} {verb} unreachable")
            })
        });
        problem.map_or(Ok(()), |problem| Err(Error::unavailable(problem)))
    }

    /// Fails if pending hints could hide writes from a scan at `level` of one bucket, or of all.
    pub fn check_hints(&self, layout: &Layout, bucket: Option<&str>, level: Level) -> Result<(), Error> {
        // Strong buckets have no hints.
        let has_hints = bucket.is_none_or(|name| !layout.is_strong(name));
        let Some(owners) = self.owners_behind(layout, level == Level::All).filter(|_| has_hints) else { return Ok(()) };
        Err(Error::unavailable(format!(
            "keys could be missed: hints for {} have not been delivered",
            owners.join(", ")
        )))
    }

    /// Returns the names of a partition's owners that may all be missing a write, if there are enough of them to form a
    /// scan's read quorum. A write at `available` may be on fallbacks, which a scan does not query. Only the hints on
    /// responding nodes are known.
    pub fn owners_behind(&self, layout: &Layout, reads_all: bool) -> Option<Vec<String>> {
        read_quorum_among(layout, &self.awaiting_hints(), reads_all)
    }

    /// Returns the owners that are down or awaiting hints, if they could hide keys from a scan of the reachable nodes.
    pub fn unreliable_owners(&self, layout: &Layout) -> Option<Vec<String>> {
        read_quorum_among(layout, &(&self.awaiting_hints() | &self.silent), false)
    }

    fn awaiting_hints(&self) -> BTreeSet<NodeIndex> {
        let peers = self.statuses.values().flat_map(|status| &status.peers);
        peers.filter(|peer| peer.hints > 0).map(|peer| peer.node).collect()
    }
}

/// The lowest level whose reads overlap the writes of a bucket, or of all buckets. Never `available`.
pub fn overlapping_level(layout: &Layout, bucket: Option<&str>) -> Level {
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

/// Fetches a node's layout if it is newer than the client's.
pub(super) async fn fetch_layout(client: &Client, node: NodeIndex) -> Result<(), Error> {
    let (id, budget) = (client.node(node).id().await?, timeout(client));
    client.shared().on_thread(0, move |driver| driver.refresh_now(id, budget)).await?
}

/// The names of those `nodes` that are a majority of some partition's owners, or all of them if a scan `reads_all`.
fn read_quorum_among(layout: &Layout, nodes: &BTreeSet<NodeIndex>, reads_all: bool) -> Option<Vec<String>> {
    (0..layout.partitions()).find_map(|partition| {
        let names = names_among(layout, partition, nodes);
        (names.len() >= read_quorum(layout, partition, reads_all)).then_some(names)
    })
}

fn read_quorum(layout: &Layout, partition: u32, reads_all: bool) -> usize {
    range_read(layout, partition, if reads_all { Required::All } else { Required::Majority }).needed()
}

fn range_read(layout: &Layout, partition: u32, required: Required) -> RangeRead<NodeIndex> {
    RangeRead::new(layout.owners(partition), required, |_| ()).without(|owner| layout.is_force_removed(*owner))
}

/// The sorted names of a partition's owners that are among `nodes`.
fn names_among(layout: &Layout, partition: u32, nodes: &BTreeSet<NodeIndex>) -> Vec<String> {
    let read = range_read(layout, partition, Required::All);
    let among = read.spares().filter(|owner| nodes.contains(owner));
    let mut names: Vec<String> = among.filter_map(|owner| Some(layout.member(owner)?.name.clone())).collect();
    names.sort();
    names
}

#[cfg(test)]
mod tests {
    use dynamo::layout::MemberState;

    use super::{Layout, NodeIndex, read_quorum_among};

    #[test]
    fn a_force_removed_owner_does_not_make_up_for_those_that_await_hints() {
        let (mut layout, awaiting) = (Layout::round_robin(3, 1, 3), [NodeIndex(0), NodeIndex(1)].into());
        assert!(read_quorum_among(&layout, &awaiting, true).is_none());
        layout.members[2].state = MemberState::Lost;
        assert!(read_quorum_among(&layout, &awaiting, true).is_some());
    }
}
