//! Prefetches many pages of an LMDB B-tree at once. With a cold page cache, a startup or a batch of lookups would
//! otherwise wait for the disk once per page. This is only a readahead hint to the kernel: the reads that follow check
//! the pages and report corruption.

use std::ops::Range;

use super::{
    cursor::Cursor,
    file_state::Tree,
    page::{Node, Page, Reader, Result},
    pages::Pages,
    schema::{BLOCKS, RECORDS},
};
use crate::disk::filesystem;

/// How much of a value is prefetched with the path to it. The lookup fetches the rest, if it is still wanted.
const VALUE_BYTES_MAX: u64 = 128 << 10;

/// A record's store key, and the pages of its shard.
pub(crate) type Lookup<'p, 't> = (&'p Pages<'t>, &'p [u8]);

impl Pages<'_> {
    /// Prefetches the entries of a tree with their values: all, or those before the key `end`.
    pub(crate) fn prefetch(&self, tree: Tree, end: Option<&[u8]>) {
        if tree.depth > 0 {
            let _ = descend(&mut Cursor::above_root(self.reader(), tree), end);
        }
    }
}

impl Reader<'_> {
    /// Prefetches the children or overflow pages of a page's first `count` nodes.
    pub(super) fn prefetch_below(&self, page: &Page<'_>, count: usize) -> Result<()> {
        for at in 0..count {
            self.prefetch_node(page, &page.node(at)?, u64::MAX)?;
        }
        Ok(())
    }

    fn prefetch_node(&self, page: &Page<'_>, node: &Node<'_>, bytes_max: u64) -> Result<()> {
        let pages = if page.is_branch { Some(node.child()..node.child() + 1) } else { page.overflow(node)? };
        if let Some(Range { start, end }) = pages {
            let [start, end] = [start, end].map(|page| page.saturating_mul(self.page_bytes as u64));
            filesystem::fetch(self.file, start..end.min(start.saturating_add(bytes_max)));
        }
        Ok(())
    }
}

/// Prefetches the pages that [`super::packing::find`] reads for these records. It does not wait for those that have
/// only values.
pub(crate) fn records(lookups: Vec<Lookup<'_, '_>>) {
    search_together(BLOCKS, search_together(RECORDS, lookups));
}

/// Searches a table for all keys a level at a time, so that the disk reads a page for each of them in parallel. Returns
/// the lookups that have found no entry.
fn search_together<'p, 't>(table: &str, lookups: Vec<Lookup<'p, 't>>) -> Vec<Lookup<'p, 't>> {
    let (mut searches, mut missing) = (Vec::new(), Vec::new());
    for lookup @ (pages, _) in lookups {
        match pages.table(table) {
            Ok(tree) if tree.depth > 0 => searches.push((Cursor::above_root(pages.reader(), tree), lookup)),
            Ok(_) | Err(_) => missing.push(lookup),
        }
    }
    // A block is stored under the last of its keys.
    let is_exact = table != BLOCKS;
    while !searches.is_empty() {
        searches.retain_mut(|(cursor, lookup)| match step_down(cursor, lookup.1, is_exact) {
            Ok(true) => cursor.path.last().is_some_and(|(page, _)| page.is_branch),
            Ok(false) => {
                missing.push(*lookup);
                false
            }
            Err(_) => false,
        });
    }
    missing
}

/// Enters the next page on the path to a key, and prefetches what that page leads to. Returns whether it leads on.
fn step_down(cursor: &mut Cursor<'_>, key: &[u8], is_exact: bool) -> Result<bool> {
    let page = cursor.child()?;
    let at = page.search(key)?;
    if at == page.count || !page.is_branch && is_exact && page.node(at)?.key != key {
        return Ok(false);
    }
    cursor.reader.prefetch_node(&page, &page.node(at)?, VALUE_BYTES_MAX)?;
    cursor.path.push((page, at));
    Ok(true)
}

fn descend(cursor: &mut Cursor<'_>, end: Option<&[u8]>) -> Result<()> {
    let (level, page) = (cursor.path.len(), cursor.child()?);
    let is_branch = page.is_branch;
    let count = match end {
        Some(end) => page.search(end)? + usize::from(is_branch),
        None => page.count,
    };
    cursor.path.push((page, 0));
    cursor.check_page(level)?;
    cursor.reader.prefetch_below(&cursor.path[level].0, count)?;
    if is_branch {
        for at in 0..count {
            cursor.move_to(at);
            descend(cursor, end)?;
        }
    }
    cursor.path.truncate(level);
    Ok(())
}
