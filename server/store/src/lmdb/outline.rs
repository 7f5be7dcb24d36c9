//! Estimates how a table's pages are distributed over its keys. It reads only the upper levels of the B-tree, which are
//! a tiny part of it and nearly always in memory.

use super::{page::Result, pages::Pages};

/// Maximum number of pages in a B-tree level that is read. The first keys of a larger level's pages already divide the
/// tree into parts of under 0.4 %.
const LEVEL_PAGES_MAX: usize = 256;

impl Pages<'_> {
    /// Returns ascending keys that divide a table into parts with about equal page counts. The first key is empty.
    pub(crate) fn outline(&self, table: &str) -> Result<Vec<Vec<u8>>> {
        let (tree, reader) = (self.table(table)?, self.reader());
        let mut level = vec![(Vec::new(), tree.root)];
        for _ in 1..tree.depth {
            if level.len() > LEVEL_PAGES_MAX {
                break;
            }
            let mut below = Vec::new();
            for (first_key, number) in level {
                let page = reader.page(number, true)?;
                // A branch does not store the key of its first child.
                below.push((first_key, page.node(0)?.child()));
                for at in 1..page.count {
                    let node = page.node(at)?;
                    below.push((node.key.to_vec(), node.child()));
                }
            }
            level = below;
        }
        Ok(level.into_iter().map(|(first_key, _)| first_key).collect())
    }
}
