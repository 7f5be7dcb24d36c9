//! Restores a shard's Merkle trees when the shard is opened: reads the stored copies of their nodes, and replays the
//! changes logged since. A tree is rebuilt from the records if the copies or the log can't be used, or if the result
//! contradicts the totals in the partition's metadata row. The shard accepts no writes meanwhile.

use std::{
    collections::{BTreeSet, HashMap},
    ops::ControlFlow,
};

use dynamo::{
    ident::StoreKey,
    merkle::{Change, MerkleTree},
    peer::TreePath,
    replica::PartitionRow,
};

use super::{
    change_log,
    forest::{Forest, prefix_of},
    listing::{ListingLimits, list},
};
use crate::{
    error::OpenError,
    format::partitioning::PartitionRows,
    limits::SCAN_RECORDS_MAX,
    lmdb::{
        metadata::parse_metadata,
        schema::{CHANGES, FEEDS, METADATA, METADATA_CLOSED, TREES, parse_node_key},
        tables::Tables,
    },
    wal::{read_view::PagesView, shared_tables::SharedTables},
};

#[derive(Debug)]
pub(crate) struct RecoveredTrees {
    pub(crate) forest: Forest,
    /// True if the shard was shut down cleanly, with no changes since.
    pub(crate) is_clean: bool,
    /// A description of the corruption that was found, if any.
    pub(crate) damage: Option<String>,
}

/// Restores the trees as of the shard's last commit.
pub(crate) fn recover_trees(tables: &SharedTables<Tables>, rows: &PartitionRows) -> Result<RecoveredTrees, OpenError> {
    let current = tables.current();
    let path = current.env.path();
    let damaged = |detail: String| OpenError::Damaged { path: path.to_owned(), detail };
    let pages = tables.pages().map_err(OpenError::engine(path, "begin a transaction"))?;
    let (trees, stored) = restore(&pages, rows);
    let mut forest = Forest::at(0);
    trees.into_iter().for_each(|(partition, tree)| forest.restore_tree(partition, tree));
    // A log that can't be read may have lost its end; then it is unknown which changes are missing.
    let is_read = read_log(&pages, &mut forest).map_err(damaged)?;
    drop(pages);
    let mut damage = stored.err();
    let is_trusted = is_read && damage.is_none();
    for (partition, row) in rows {
        if is_trusted && forest.total(*partition).is_some_and(|total| total.count == row.records) {
            continue;
        }
        match count(tables, *partition, row) {
            Ok(tree) => forest.replace_tree(*partition, tree),
            Err(what) => drop(damage.get_or_insert(what)),
        }
    }
    forest.finish_replay();
    let closed = closed_at(tables)?;
    if closed > Some(forest.position()) {
        return Err(damaged(format!("the change log ends before position {closed:?}, where the shard was closed")));
    }
    let is_clean = closed == Some(forest.position());
    Ok(RecoveredTrees { forest, is_clean, damage })
}

/// The position at which the shard was last closed, according to its metadata entry; `None` if it never was.
pub(crate) fn closed_at(tables: &SharedTables<Tables>) -> Result<Option<u64>, OpenError> {
    let current = tables.current();
    let path = current.env.path();
    let view = tables.view().map_err(OpenError::engine(path, "begin a transaction"))?;
    let metadata_entry = view.get(METADATA, METADATA_CLOSED.as_bytes());
    let metadata_entry =
        metadata_entry.map_err(|error| OpenError::Damaged { path: path.to_owned(), detail: error.to_string() })?;
    let Some(metadata_entry) = metadata_entry else { return Ok(None) };
    let position = <[u8; 8]>::try_from(parse_metadata(path, METADATA_CLOSED, &metadata_entry)?);
    Ok(position.ok().map(u64::from_le_bytes))
}

/// Reads the stored copies. A tree whose copies can't be used stays empty, which its row will contradict.
fn restore(pages: &PagesView<'_>, rows: &PartitionRows) -> (HashMap<(u8, u32), MerkleTree>, Result<(), String>) {
    let mut trees: HashMap<(u8, u32), MerkleTree> =
        rows.keys().map(|partition| (*partition, MerkleTree::new(partition.1, partition.0))).collect();
    let partition_bits: BTreeSet<u8> = rows.keys().map(|(bits, _)| *bits).collect();
    let mut unusable = 0_u64;
    pages.prefetch(TREES, &[FEEDS]);
    let walked = pages.walk(TREES, None, &mut |key, node| {
        if key >= &[FEEDS][..] {
            return ControlFlow::Break(());
        }
        let restored = parse_node_key(key).map(|range| {
            let mut covering = partition_bits.range(..=range.bits).map(|bits| (*bits, prefix_of(range.prefix, *bits)));
            let owner = covering.find(|partition| trees.contains_key(partition));
            owner.and_then(|partition| trees.get_mut(&partition)).map_or(Ok(()), |tree| tree.restore(&range, node))
        });
        unusable += u64::from(!matches!(restored, Some(Ok(()))));
        ControlFlow::Continue(())
    });
    if unusable > 0 {
        tracing::warn!(nodes = unusable, "stored hash trees can't be used; rebuilding them from the records");
        // It may also be unknown which partitions the unusable copies belonged to.
        trees.clear();
    }
    (trees, walked.map(drop).map_err(|error| format!("stored hash trees: {error}")))
}

/// Applies the log. Returns whether all entries could be read; fails if entries may be missing.
fn read_log(pages: &PagesView<'_>, forest: &mut Forest) -> Result<bool, String> {
    let (mut last, mut is_read) = (0, true);
    let walked = pages.walk_all(CHANGES, &mut |key, entry| {
        let Some(position) = change_log::position_of(key) else {
            is_read = false;
            return ControlFlow::Continue(());
        };
        match change_log::decode(position, entry) {
            Some(changes) if last == 0 || last + changes.len() as u64 == position => {
                let first = position + 1 - changes.len() as u64;
                changes.iter().zip(first..).for_each(|(change, position)| forest.apply_at(position, change));
            }
            Some(_) | None => is_read = false,
        }
        last = position;
        ControlFlow::Continue(())
    });
    walked.map_err(|error| format!("the change log: {error}"))?;
    if !is_read {
        tracing::warn!("the change log is damaged; rebuilding all hash trees from the records");
        forest.skip_to(last);
    }
    Ok(is_read)
}

/// Builds a partition's tree from its records; fails if they differ from what the row has counted.
fn count(tables: &SharedTables<Tables>, (bits, prefix): (u8, u32), row: &PartitionRow) -> Result<MerkleTree, String> {
    let range = TreePath::of_partition(prefix, bits);
    let mut tree = MerkleTree::new(prefix, bits);
    let (mut first, mut records, mut unreadable, mut sum) = (Some(range.first_key()), 0_u64, 0_u64, 0_u128);
    while let Some(from) = first {
        let listing = list(tables, from, range.last_key(), ListingLimits::keys(SCAN_RECORDS_MAX))?;
        if listing.is_misplaced {
            return Err(format!("partition {prefix:#x}/{bits}: a record is stored under the wrong key"));
        }
        for (key, digest) in &listing.keys {
            records += 1;
            unreadable += u64::from(digest.is_none());
            sum = sum.wrapping_add(digest.unwrap_or(0));
            tree.apply(&counted(key, *digest), 1, &mut |_| {});
        }
        first = listing.next;
    }
    let is_sum_wrong = unreadable == 0 && row.inexact == 0 && sum != row.sum;
    if records != row.records || is_sum_wrong {
        let expected = row.records;
        return Err(format!(
            "partition {prefix:#x}/{bits} has {records} records, and its metadata has a count of {expected} and a \
             different checksum"
        ));
    }
    Ok(tree)
}

/// The change that adds a record to a tree. An unreadable record is counted, but adds nothing to the sum.
fn counted(key: &StoreKey, digest: Option<u128>) -> Change {
    let change = Change::of(key, None, Some(digest.unwrap_or(0)));
    Change { sum: if digest.is_some() { change.sum } else { Some(0) }, ..change }
}
