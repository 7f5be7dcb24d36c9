//! Recovers values from an LMDB file with a corrupt B-tree, by scanning every page that is not free (file carving). The
//! candidates may be arbitrary bytes, so the caller must recognise its own values by their checksums.

use super::{
    page::{NODE_HEAD_BYTES, NODE_LARGE, PAGE_BRANCH, PAGE_HEAD_BYTES, Reader, Result, counted_pages, half, long},
    pages::Pages,
};

/// The length of the keys of records and blocks.
const KEY_BYTES: usize = 32;

/// The kind of byte range that is offered to the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Candidate {
    /// The body of a whole page: a value, possibly with trailing bytes.
    Page,
    /// The exact bytes of a value that is stored inline in a leaf page.
    Inline,
    /// The exact bytes of a value that is stored in overflow pages. Its first page is also offered as a `Page`.
    Large,
}

/// A callback that returns whether the candidate is a valid value.
type Recognise<'r> = dyn FnMut(Candidate, &[u8]) -> bool + 'r;

impl<'t> Pages<'t> {
    /// The numbers of the free pages, in ascending order.
    pub(crate) fn free_list(&self) -> Result<Vec<u64>> {
        let mut free = Vec::new();
        self.free_pages(|number| free.push(number))?;
        free.sort_unstable();
        Ok(free)
    }

    /// Returns this reader with the pages in `numbers`, which must be sorted, marked as unreadable.
    pub(crate) fn without(mut self, numbers: &'t [u64]) -> Self {
        self.hidden = Some(numbers);
        self
    }

    /// Calls `recognise` with every byte range, in any readable page, that could be the value of a 32-byte key.
    pub(crate) fn carve(&self, recognise: &mut Recognise<'_>) {
        let (reader, mut next) = (self.reader(), 2);
        while next < self.roots.written_pages {
            let number = next;
            next += 1;
            let Ok(page) = reader.bytes(number, reader.page_bytes) else { continue };
            if recognise(Candidate::Page, &page[PAGE_HEAD_BYTES..]) || half(&page, 10) == PAGE_BRANCH {
                continue;
            }
            match counted_pages(number, &page) {
                Some(pages) => next = next.max(number + pages),
                None => carve_leaf(reader, &page, recognise),
            }
        }
    }
}

/// Tries every offset at which an LMDB node may begin, because the page's count and offsets may be corrupt.
fn carve_leaf(reader: Reader<'_>, page: &[u8], recognise: &mut Recognise<'_>) {
    let upper = usize::from(half(page, 14) & !1);
    let mut at = if (PAGE_HEAD_BYTES..page.len()).contains(&upper) { upper } else { PAGE_HEAD_BYTES };
    while let Some(rest) = page.get(at + NODE_HEAD_BYTES + KEY_BYTES..) {
        let length = usize::from(half(page, at)) | usize::from(half(page, at + 2)) << 16;
        let stored_bytes = match (usize::from(half(page, at + 6)) == KEY_BYTES, half(page, at + 4) & NODE_LARGE != 0) {
            (false, _) => None,
            (true, false) => rest.get(..length).filter(|value| recognise(Candidate::Inline, value)).map(<[u8]>::len),
            (true, true) => rest.get(..8).and_then(|pointer| {
                let pages = reader.bytes(long(pointer, 0), PAGE_HEAD_BYTES + length).ok()?;
                recognise(Candidate::Large, &pages[PAGE_HEAD_BYTES..]).then_some(pointer.len())
            }),
        };
        at += stored_bytes.map_or(2, |bytes| (NODE_HEAD_BYTES + KEY_BYTES + bytes).next_multiple_of(2));
    }
}
