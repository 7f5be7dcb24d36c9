//! Finds the keys that have changed since the previous backup, from the nodes' change logs.
//!
//! A write that has reached a majority is in some owner's log, so reading the logs of all owners is enough. The logs of
//! only a majority are enough if those nodes are *witnesses*, which here means that every backup read since the last
//! full scan has included them. Otherwise an earlier backup may have left out a write that one of them had logged, and
//! that has since reached its majority on the absent owner.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use admin::{AdminError, backup::LogPage};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use dynamo::{ident::StoreKey, layout::NodeIndex};
use futures_util::future::join_all;
use schema::convert::decode_store_keys;
use serde::{Deserialize, Serialize};

use crate::{
    Result,
    bug::Bug,
    cluster::{Cluster, Placement},
};

/// Maximum number of changed keys held in memory (about 100 MB). With more, the backup scans all records instead.
const KEYS_MAX: u64 = 2_000_000;

/// Maximum number of pages read from one node's log. It ends a read that can't keep up with the writes.
const PAGES_MAX: usize = 4096;

/// The positions at which a backup stopped reading the logs. Nodes are identified by their indexes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Positions {
    /// The last epoch that changed a partition's owners. A key may be deleted and purged before its new owners see it.
    owners_since: u64,
    cursors: BTreeMap<u16, Vec<u64>>,
    pub(crate) witnesses: BTreeSet<u16>,
}

pub(crate) struct Changes {
    /// The changed keys in ascending order; `None` if the logs may be incomplete.
    pub(crate) keys: Option<Vec<StoreKey>>,
    /// The log positions for the next backup. They retain the earlier witnesses whose logs were read without a gap.
    pub(crate) positions: Positions,
    /// The nodes that have a log.
    pub(crate) logging: BTreeSet<u16>,
    pub(crate) unreachable: Vec<NodeIndex>,
    /// Number of records in the cluster. It is exact if all nodes respond and their replicas agree.
    pub(crate) records: u64,
}

impl Changes {
    /// Reads the logs to their ends, or skips to the ends once more than `keys_max` keys have changed.
    pub(crate) async fn read(cluster: &impl Cluster, since: &Positions, keys_max: u64) -> Self {
        let partitions = cluster.partitions();
        let owners = || partitions.iter().flat_map(|partition| &partition.owners).map(|owner| owner.0);
        let owners_since = partitions.iter().map(|partition| partition.since).max().unwrap_or(0);
        let is_same_ring = owners_since == since.owners_since;
        let mut positions =
            if is_same_ring { since.clone() } else { Positions { owners_since, ..Positions::default() } };

        let (nodes, keys): (BTreeSet<u16>, _) = (owners().collect(), RefCell::default());
        let reads = nodes.iter().map(|node| {
            let cursor = positions.cursors.get(node).cloned().unwrap_or_default();
            read_log(cluster, NodeIndex(*node), cursor, &keys, keys_max.min(KEYS_MAX))
        });
        let ends = join_all(reads).await;
        let (mut logging, mut complete, mut unreachable, mut copies) =
            (BTreeSet::new(), BTreeSet::new(), Vec::new(), 0);
        for (node, end) in nodes.into_iter().zip(ends) {
            match end {
                Ok(end) if end.cursor.is_empty() => {}
                Ok(end) => {
                    logging.insert(node);
                    complete.extend((!end.has_gap || Bug::IncrementIgnoresGap.is_on()).then_some(node));
                    positions.cursors.insert(node, end.cursor);
                    copies += end.records;
                }
                Err(_) => unreachable.push(NodeIndex(node)),
            }
        }
        positions.witnesses.retain(|node| complete.contains(node));

        let is_covered = |Placement { owners, force_removed, .. }: &Placement| {
            let left = || owners.iter().filter(|owner| !force_removed.contains(owner));
            let count = |nodes: &BTreeSet<u16>| left().filter(|owner| nodes.contains(&owner.0)).count();
            count(&complete) == owners.len() || count(&positions.witnesses) > owners.len() / 2
        };
        let keys = partitions.iter().all(is_covered).then(|| keys.into_inner().into_iter().collect());
        let replicas = owners().filter(|owner| logging.contains(owner)).count().max(1) as u64;
        let records = (copies * partitions.len() as u64).div_ceil(replicas);
        Self { keys, positions, logging, unreachable, records }
    }

    /// Adds the keys that were logged since [`Self::read`], among them those of all transactions that an announced backup
    /// includes. The positions stay: the next backup must read the keys of the transactions that this one excludes.
    pub(crate) async fn read_further(&mut self, cluster: &impl Cluster, keys_max: u64) {
        let Some(mut keys) = self.keys.take() else { return };
        let room = keys_max.min(KEYS_MAX).saturating_sub(keys.len() as u64);
        let further = Self::read(cluster, &self.positions, room).await;
        self.unreachable.extend(further.unreachable);
        self.keys = further.keys.map(|further| {
            keys.extend(further);
            keys.sort();
            keys.dedup();
            keys
        });
        if Bug::LogPositionTooLate.is_on() {
            self.positions = further.positions;
        }
    }
}

/// Adds the keys of one node's log, and returns its last page.
async fn read_log(
    cluster: &impl Cluster,
    node: NodeIndex,
    mut cursor: Vec<u64>,
    keys: &RefCell<BTreeSet<StoreKey>>,
    keys_max: u64,
) -> Result<LogPage> {
    for _ in (0..PAGES_MAX).take_while(|_| (keys.borrow().len() as u64) < keys_max) {
        let page = cluster.changes(node, cursor).await?;
        let changed = STANDARD.decode(&page.keys).ok().and_then(|bytes| decode_store_keys(&bytes));
        keys.borrow_mut().extend(changed.ok_or_else(|| AdminError::failed("a node sent malformed keys"))?);
        if !page.has_more {
            return Ok(page);
        }
        cursor = page.cursor;
    }
    cluster.changes(node, Vec::new()).await
}
