//! A cursor over an LMDB B-tree that detects corruption. A search checks only the headers of the pages on its path,
//! because a value that is found has its own checksum. Reporting a key as absent needs more proof: the two entries
//! around it must be adjacent, in pages that pass a full check.

use std::{borrow::Cow, ops::ControlFlow};

use super::{
    file_state::Tree,
    page::{KeyBounds, Page, Reader, Result},
};
use crate::error::PageError;

/// Called for each entry.
pub(crate) type Visit<'v> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'v;

#[derive(Clone)]
pub(crate) struct Cursor<'p> {
    pub(super) reader: Reader<'p>,
    pub(super) tree: Tree,
    /// The pages from the root down, each with the position in it; empty in an empty tree. In a leaf, the position may
    /// be past the last node.
    pub(super) path: Vec<(Page<'p>, usize)>,
}

impl<'p> Cursor<'p> {
    /// Positions a cursor at the first entry at or after `key` in the leaf that covers `key`, or at the end of that
    /// leaf.
    pub(super) fn seek(reader: Reader<'p>, tree: Tree, key: &[u8]) -> Result<Self> {
        let mut cursor = Self::above_root(reader, tree);
        while !cursor.is_in_leaf() {
            let page = cursor.child()?;
            let at = page.search(key)?;
            cursor.path.push((page, at));
        }
        Ok(cursor)
    }

    pub(super) fn above_root(reader: Reader<'p>, tree: Tree) -> Self {
        Self { reader, tree, path: Vec::with_capacity(tree.depth.into()) }
    }

    /// The key of the entry; `None` at the end of a leaf.
    pub(crate) fn key(&self) -> Result<Option<&[u8]>> {
        self.entry().map(|(leaf, at)| leaf.node(at).map(|node| node.key)).transpose()
    }

    /// The value of the entry, which must exist.
    pub(crate) fn value(&self) -> Result<Cow<'p, [u8]>> {
        let (leaf, at) = self.entry().ok_or(PageError::Content("an entry is missing"))?;
        self.reader.value(leaf, &leaf.node(at)?)
    }

    /// Returns the last entry before the sought key, and the first at or after it. Fails unless the pages prove that
    /// the two are adjacent. Their keys may still be damaged.
    pub(crate) fn neighbours(&self) -> Result<[Option<Self>; 2]> {
        let Some((leaf, at)) = self.path.last() else { return Ok([None, None]) };
        if *at == 0 || *at == leaf.count {
            self.check_path()?;
        } else {
            self.check_page(self.path.len() - 1)?;
        }
        let (mut before, mut after) = (self.clone(), self.clone());
        let has_before = match at.checked_sub(1) {
            Some(at) => {
                before.move_to(at);
                true
            }
            None => before.step(false)?,
        };
        let has_after = *at < leaf.count || after.step(true)?;
        Ok([has_before.then_some(before), has_after.then_some(after)])
    }

    /// Moves from an entry to the next or the previous one. Returns whether there is one.
    pub(crate) fn advance(&mut self, is_forward: bool) -> Result<bool> {
        let beside = |(leaf, at): (&Page<'_>, usize)| {
            at.checked_add_signed(if is_forward { 1 } else { -1 }).filter(|at| *at < leaf.count)
        };
        if let Some(at) = self.entry().and_then(beside) {
            self.move_to(at);
            return Ok(true);
        }
        self.check_path()?;
        self.step(is_forward)
    }

    /// Visits the entries from here on, until `visit` stops. Returns whether it reached the end.
    pub(super) fn walk(self, visit: &mut Visit<'_>) -> Result<bool> {
        self.for_each(|cursor| Ok(visit(cursor.key()?.unwrap_or_default(), &cursor.value()?)))
    }

    /// Like `walk`, but passes the cursor to `visit` at each entry. All pages are checked.
    pub(super) fn for_each(mut self, mut visit: impl FnMut(&Self) -> Result<ControlFlow<()>>) -> Result<bool> {
        self.check_path()?;
        // A damaged key of a branch may have led the search past the leaf where it belongs.
        if self.path.last().is_some_and(|(_, at)| *at == 0) {
            self.clone().step(false)?;
        }
        loop {
            while let Some(at) = self.entry().map(|(_, at)| at) {
                if visit(&self)?.is_break() {
                    return Ok(false);
                }
                self.move_to(at + 1);
            }
            if !self.step(true)? {
                return Ok(true);
            }
        }
    }

    /// Leaves the last page of the path for the nearest entry behind or before it, and checks the pages on the way
    /// down. Returns whether there is one.
    pub(super) fn step(&mut self, is_forward: bool) -> Result<bool> {
        let above = &self.path[..self.path.len().saturating_sub(1)];
        let turn = above.iter().rposition(|(page, at)| if is_forward { at + 1 < page.count } else { *at > 0 });
        let Some(level) = turn else { return Ok(false) };
        self.path.truncate(level + 1);
        let at = self.path[level].1;
        self.move_to(if is_forward { at + 1 } else { at - 1 });
        while !self.is_in_leaf() {
            let page = self.child()?;
            let at = if is_forward { 0 } else { page.count - 1 };
            self.path.push((page, at));
            self.check_page(self.path.len() - 1)?;
        }
        Ok(true)
    }

    /// Checks a page of the path, within the limits that the pages above give it.
    pub(super) fn check_page(&self, level: usize) -> Result<()> {
        let mut bounds: KeyBounds<'_> = (None, None);
        for (page, at) in &self.path[..level] {
            if *at > 0 {
                bounds.0 = Some(page.node(*at)?.key);
            }
            if at + 1 < page.count {
                bounds.1 = Some(page.node(at + 1)?.key);
            }
        }
        self.path[level].0.check(bounds, self.tree.is_free_list)
    }

    /// The leaf and the position of the entry.
    pub(super) fn entry(&self) -> Option<(&Page<'p>, usize)> {
        self.path.last().filter(|(leaf, at)| *at < leaf.count).map(|(leaf, at)| (leaf, *at))
    }

    /// The page that the path leads to.
    pub(super) fn child(&self) -> Result<Page<'p>> {
        let number = match self.path.last() {
            Some((branch, at)) => branch.node(*at)?.child(),
            None => self.tree.root,
        };
        self.reader.page(number, self.path.len() + 1 < usize::from(self.tree.depth))
    }

    /// Moves within the last page of the path.
    pub(super) fn move_to(&mut self, position: usize) {
        if let Some((_, at)) = self.path.last_mut() {
            *at = position;
        }
    }

    fn check_path(&self) -> Result<()> {
        (0..self.path.len()).try_for_each(|level| self.check_page(level))
    }

    fn is_in_leaf(&self) -> bool {
        self.path.len() == usize::from(self.tree.depth)
    }
}
