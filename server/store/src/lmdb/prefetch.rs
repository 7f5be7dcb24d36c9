//! Prefetches many pages of an LMDB B-tree at once. With a cold page cache, startup would otherwise wait for the disk
//! once per page. This is only a readahead hint to the kernel: the reads that follow check the pages and report
//! corruption.

use std::ops::Range;

use super::{
    cursor::Cursor,
    file_state::Tree,
    page::{Page, Reader, Result},
    pages::Pages,
};
use crate::disk::filesystem;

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
            let node = page.node(at)?;
            let pages = if page.is_branch { Some(node.child()..node.child() + 1) } else { page.overflow(&node)? };
            if let Some(Range { start, end }) = pages {
                let offset = |page: u64| page.saturating_mul(self.page_bytes as u64);
                filesystem::fetch(self.file, offset(start)..offset(end));
            }
        }
        Ok(())
    }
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
