//! Runs a bucket-wide job, such as counting or deleting keys, on the owners of every partition, and adapts if the ring
//! changes meanwhile. Partitions with the same owners are handled together, so a small cluster takes only a few calls
//! to each node.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use dynamo::{
    layout::{Layout, NodeIndex},
    range_read::{Cause, RangeRead, Required},
};
use futures_util::{
    StreamExt,
    future::join_all,
    stream::{self, FuturesUnordered},
};
use schema::bucket_report::{Cursor, PARTITIONS_MAX};

use super::survey::fetch_layout;
use crate::{Client, Error};

/// How long to wait for a partition's owners to become available during a ring change.
const RING_TIMEOUT: Duration = Duration::from_secs(10);

const RING_PAUSE: Duration = Duration::from_millis(100);

/// The concurrency limits of a partition scan.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Concurrency {
    /// Maximum number of partition groups (partitions with the same owners) that are visited at a time.
    pub(crate) groups: usize,
    /// Maximum number of owners of each partition group that are visited at a time.
    pub(crate) owners: usize,
}

pub(crate) struct PartitionScan<'c> {
    pub(crate) client: &'c Client,
    required: Required,
    /// Nodes that have failed. They are queried only if too few other owners remain, so that not every partition waits
    /// for them.
    failed: RefCell<BTreeSet<NodeIndex>>,
}

impl<'c> PartitionScan<'c> {
    pub(crate) fn new(client: &'c Client, required: Required) -> Self {
        Self { client, required, failed: RefCell::default() }
    }

    /// Treats these nodes as failed from the start.
    pub(crate) fn avoiding(self, nodes: &BTreeSet<NodeIndex>) -> Self {
        Self { failed: RefCell::new(nodes.clone()), ..self }
    }

    /// Calls `visit` for the owners of each partition group, with a cursor at the group's start. `on_answers` receives
    /// the owners' answers, once per key range. `on_done` receives the number of finished partitions, counted in the
    /// initial layout. After a failure, the groups in flight are still finished.
    pub(crate) async fn run<T>(
        &self,
        concurrency: Concurrency,
        visit: impl AsyncFn(NodeIndex, Cursor) -> Result<T, Error>,
        mut on_answers: impl FnMut(Vec<T>),
        mut on_done: impl FnMut(u32),
    ) -> Result<(), Error> {
        let (has_failed, mut result, mut done) = (Cell::new(false), Ok(()), 0);
        let groups = groups(&self.client.cached_ring()).into_iter().take_while(|_| !has_failed.get());
        let visits = stream::iter(groups)
            .map(async |group| (group.partitions.len(), self.cover(group, concurrency, &visit).await));
        let mut visits = visits.buffer_unordered(concurrency.groups);
        while let Some((partitions, visited)) = visits.next().await {
            match visited {
                Ok(parts) => {
                    parts.into_iter().for_each(&mut on_answers);
                    done += partitions as u32;
                    on_done(done);
                }
                Err(error) => {
                    has_failed.set(true);
                    result = result.and(Err(error));
                }
            }
        }
        result
    }

    /// The owners' answers for a group, or for each of its parts if it has been split.
    async fn cover<T>(
        &self,
        whole: Cursor,
        concurrency: Concurrency,
        visit: &impl AsyncFn(NodeIndex, Cursor) -> Result<T, Error>,
    ) -> Result<Vec<Vec<T>>, Error> {
        let (mut pending, mut parts, mut waiting_since) = (vec![whole], Vec::new(), None::<Instant>);
        while let Some(group) = pending.pop() {
            let layout = self.client.cached_ring();
            if group.bits < layout.partition_bits {
                pending.extend(split(&group, 1));
                continue;
            }
            let answers = self.ask_owners(&layout, &group, concurrency, visit).await;
            let now = self.client.shared().now();
            match answers {
                Ok(answers) => {
                    parts.push(answers);
                    waiting_since = None;
                }
                Err(error) if is_of_one_partition(&error) && group.partitions.len() > 1 => {
                    pending.extend(split(&group, 0))
                }
                Err(error) if is_stale(&error) && now - *waiting_since.get_or_insert(now) < RING_TIMEOUT => {
                    self.client.shared().pause(RING_PAUSE).await?;
                    let is_up = |owner: &NodeIndex| !self.failed.borrow().contains(owner);
                    let owners: Vec<NodeIndex> = layout.owners(group.partitions[0]).filter(is_up).collect();
                    // The next visit reports a node that fails.
                    join_all(owners.into_iter().map(|owner| fetch_layout(self.client, owner))).await;
                    pending.push(group);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(parts)
    }

    async fn ask_owners<T>(
        &self,
        layout: &Layout,
        group: &Cursor,
        concurrency: Concurrency,
        visit: &impl AsyncFn(NodeIndex, Cursor) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        let has_failed = |owner: &NodeIndex| self.failed.borrow().contains(owner);
        let mut read = RangeRead::new(layout.owners(group.partitions[0]), self.required, has_failed)
            .without(|owner| layout.is_force_removed(*owner));
        let (mut answers, mut errors, mut visits) = (Vec::new(), Vec::new(), FuturesUnordered::new());
        loop {
            while visits.len() < concurrency.owners
                && let Some(owner) = read.next_needed().or_else(|| read.next_spare(|owner| !has_failed(owner)))
            {
                visits
                    .push(async move { (owner, visit(owner, Cursor { epoch: layout.epoch, ..group.clone() }).await) });
            }
            let Some((owner, answer)) = visits.next().await else { break };
            match answer {
                Ok(answer) => {
                    self.failed.borrow_mut().remove(&owner);
                    read.on_answer(owner);
                    answers.push(answer);
                }
                Err(error) if matches!(error.code(), "unsupported" | "forbidden" | "unauthenticated") => {
                    return Err(error);
                }
                Err(error) if is_of_one_partition(&error) && group.partitions.len() > 1 => return Err(error),
                Err(error) => {
                    if !is_of_one_partition(&error) {
                        self.failed.borrow_mut().insert(owner);
                    }
                    read.on_failure(owner, Cause::Other);
                    errors.push(error);
                }
            }
        }
        // Prefer a stale-view error, which waiting may resolve. A connection error is less informative than another
        // node's reply.
        match errors.into_iter().max_by_key(|error| (is_stale(error), !matches!(error, Error::Connection(_)))) {
            Some(error @ Error::Connection(_)) if !read.has_quorum() => Err(Error::unavailable(format!(
                "only {} of the {} owners that are needed responded ({})",
                answers.len(),
                read.needed(),
                error.message()
            ))),
            Some(error) if !read.has_quorum() => Err(error),
            Some(_) | None => Ok(answers),
        }
    }
}

/// All partitions, in groups that have the same owners.
fn groups(layout: &Layout) -> Vec<Cursor> {
    let mut by_owners = BTreeMap::<BTreeSet<NodeIndex>, Vec<u32>>::new();
    for partition in 0..layout.partitions() {
        by_owners.entry(layout.owners(partition).collect()).or_default().push(partition);
    }
    let chunks = by_owners.values().flat_map(|partitions| partitions.chunks(PARTITIONS_MAX));
    let mut groups: Vec<Cursor> = chunks
        .map(|chunk| Cursor { epoch: 0, bits: layout.partition_bits, partitions: chunk.to_vec(), after: None })
        .collect();
    // Groups that are visited at the same time should not all have the same owners.
    groups.sort_by_key(|group| group.partitions[0]);
    groups
}

/// Returns a separate group for each partition, in a layout with `more_bits` more partition bits.
fn split(group: &Cursor, more_bits: u8) -> impl Iterator<Item = Cursor> {
    let parts = group.partitions.iter().flat_map(move |partition| partition << more_bits..(partition + 1) << more_bits);
    parts.map(move |partition| Cursor {
        epoch: 0,
        bits: group.bits + more_bits,
        partitions: vec![partition],
        after: None,
    })
}

/// Whether the error is specific to a partition, so that the node may still serve its others.
fn is_of_one_partition(error: &Error) -> bool {
    is_stale(error) || matches!(error, Error::Corrupt(_))
}

/// Whether the node has a different layout, or has not received the partition yet.
fn is_stale(error: &Error) -> bool {
    error.code() == "stale_view"
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{Cursor, PARTITIONS_MAX, groups, split};

    #[test]
    fn the_halves_of_split_partitions_cover_them() {
        let group = Cursor { epoch: 0, bits: 8, partitions: vec![3, 255], after: None };
        let halves: Vec<_> = split(&group, 1).map(|half| (half.bits, half.partitions)).collect();
        assert_eq!(halves, [6, 7, 510, 511].map(|partition| (9, vec![partition])));
    }

    #[test]
    fn every_partition_is_in_one_group_whose_members_have_the_same_owners() {
        let addresses: Vec<String> = (1..=5).map(|port| format!("127.0.0.1:{port}")).collect();
        let layout = stage::layout(&addresses, 1);
        let owners = |partition: &u32| layout.owners(*partition).collect::<BTreeSet<_>>();
        let mut all = Vec::new();
        for Cursor { partitions, .. } in groups(&layout) {
            assert!(
                partitions.len() <= PARTITIONS_MAX
                    && partitions.iter().all(|one| owners(one) == owners(&partitions[0]))
            );
            all.extend(partitions);
        }
        all.sort_unstable();
        assert_eq!(all, (0..layout.partitions()).collect::<Vec<_>>());
    }
}
