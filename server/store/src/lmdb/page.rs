//! Parses and validates a single LMDB page. Every access is bounds-checked, whatever the page contains.
//!
//! LMDB keeps a page compact: its nodes fill it without gaps from the offset `upper` to its end. So their lengths must
//! add up to that span, which reveals a corrupt count, offset or length even though the page has no checksum.

use std::{borrow::Cow, cmp::Ordering, fs::File, ops::Range, os::unix::fs::FileExt};

use super::mapping::Memory;
use crate::{disk::filesystem, error::PageError};

pub(super) const PAGE_HEAD_BYTES: usize = 16;
pub(super) const NODE_HEAD_BYTES: usize = 8;
const POINTER_BYTES: usize = 8;

/// Page flags. A stored page must have no flag other than its kind: with the "dirty" flag, LMDB would write into its
/// read-only map.
pub(super) const PAGE_BRANCH: u16 = 0x01;
const PAGE_LEAF: u16 = 0x02;
const PAGE_OVERFLOW: u16 = 0x04;

pub(super) const NODE_LARGE: u16 = 0x01;
const NODE_TABLE: u16 = 0x02;

/// The pages of a value longer than this are prefetched all at once, instead of being faulted in one by one.
const LONG_VALUE_BYTES: usize = 8 << 10;

pub(super) type Result<T, E = PageError> = std::result::Result<T, E>;

/// Reads pages by their numbers.
#[derive(Clone, Copy)]
pub(super) struct Reader<'p> {
    pub(super) file: &'p File,
    /// The file's memory map. If it is `None`, pages are copied with plain reads.
    pub(super) map: Option<Memory<'p>>,
    pub(super) page_bytes: usize,
    /// Exclusive upper bound of the page numbers in use.
    end: u64,
    /// Pages that may be old copies, in ascending order. They are not read.
    pub(super) suspects: &'p [u64],
}

/// A branch or leaf page with a valid header.
#[derive(Clone)]
pub(super) struct Page<'p> {
    pub(super) number: u64,
    pub(super) is_branch: bool,
    /// Number of nodes in the page; at least 1.
    pub(super) count: usize,
    bytes: Cow<'p, [u8]>,
    upper: usize,
}

pub(super) struct Node<'n> {
    pub(super) key: &'n [u8],
    flags: u16,
    /// In a leaf: the value's length. In a branch: the lower half of the child's page number.
    pub(super) value_bytes: usize,
    value_at: usize,
}

/// The inclusive lower and the exclusive upper bound of all keys in a page's subtree.
pub(super) type KeyBounds<'k> = (Option<&'k [u8]>, Option<&'k [u8]>);

impl<'p> Reader<'p> {
    pub(super) fn new(file: &'p File, page_bytes: usize, end: u64) -> Self {
        Self { file, map: None, page_bytes, end, suspects: &[] }
    }

    pub(super) fn page(&self, number: u64, is_branch: bool) -> Result<Page<'p>> {
        let bytes = self.bytes(number, self.page_bytes)?;
        let error = |what| Err(PageError::Page { page: number, what });
        if long(&bytes, 0) != number {
            return error("it has the wrong page number");
        }
        if half(&bytes, 10) != if is_branch { PAGE_BRANCH } else { PAGE_LEAF } {
            return error("unexpected page type");
        }
        let (lower, upper) = (usize::from(half(&bytes, 12)), usize::from(half(&bytes, 14)));
        if lower <= PAGE_HEAD_BYTES || !lower.is_multiple_of(2) || lower > upper || upper > bytes.len() {
            return error("its header is invalid");
        }
        Ok(Page { number, is_branch, count: (lower - PAGE_HEAD_BYTES) / 2, bytes, upper })
    }

    /// The value of a node of a leaf.
    pub(super) fn value(&self, leaf: &Page<'p>, node: &Node<'_>) -> Result<Cow<'p, [u8]>> {
        let Some(pages) = leaf.overflow(node)? else {
            let place = leaf.inline(node)?;
            return Ok(match &leaf.bytes {
                Cow::Borrowed(bytes) => Cow::Borrowed(&(*bytes)[place]),
                Cow::Owned(bytes) => Cow::Owned(bytes[place].to_vec()),
            });
        };
        let bytes = self.bytes(pages.start, PAGE_HEAD_BYTES + node.value_bytes)?;
        if counted_pages(pages.start, &bytes).is_none_or(|counted| counted < pages.end - pages.start) {
            return Err(PageError::Page { page: pages.start, what: "not the expected value" });
        }
        Ok(match bytes {
            Cow::Borrowed(bytes) => {
                if bytes.len() > LONG_VALUE_BYTES {
                    let at = pages.start * self.page_bytes as u64;
                    filesystem::fetch(self.file, at..at + bytes.len() as u64);
                }
                Cow::Borrowed(&bytes[PAGE_HEAD_BYTES..])
            }
            Cow::Owned(mut bytes) => {
                bytes.drain(..PAGE_HEAD_BYTES);
                Cow::Owned(bytes)
            }
        })
    }

    /// The pages that LMDB frees with the value that begins on a page: as many as its header specifies.
    pub(super) fn freed_with(&self, first: u64) -> Result<Range<u64>> {
        let counted = counted_pages(first, &self.bytes(first, PAGE_HEAD_BYTES)?);
        let pages = counted.map(|counted| first..first + counted);
        pages.ok_or(PageError::Page { page: first, what: "not the expected value" })
    }

    /// The given number of bytes from the start of a page.
    pub(super) fn bytes(&self, first: u64, length: usize) -> Result<Cow<'p, [u8]>> {
        let error = |what| PageError::Page { page: first, what };
        if first < 2 || first.saturating_add(length.div_ceil(self.page_bytes) as u64) > self.end {
            return Err(error("the page number is out of range"));
        }
        if self.suspects.binary_search(&first).is_ok() {
            return Err(error("it is used twice, or is both used and free"));
        }
        let at = first * self.page_bytes as u64;
        if let Some(bytes) = self.map.and_then(|map| map.read(at, length)) {
            return Ok(Cow::Borrowed(bytes));
        }
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, at).map_err(|_| error("it can't be read"))?;
        Ok(Cow::Owned(bytes))
    }
}

impl Page<'_> {
    /// `at` must be less than the count.
    pub(super) fn node(&self, at: usize) -> Result<Node<'_>> {
        let bytes: &[u8] = &self.bytes;
        let start = usize::from(half(bytes, PAGE_HEAD_BYTES + 2 * at));
        if start < self.upper || !start.is_multiple_of(2) || start + NODE_HEAD_BYTES > bytes.len() {
            return Err(self.error("an entry lies outside the page"));
        }
        let key_at = start + NODE_HEAD_BYTES;
        let value_at = key_at + usize::from(half(bytes, start + 6));
        let Some(key) = bytes.get(key_at..value_at) else { return Err(self.error("a key lies outside the page")) };
        let value_bytes = usize::from(half(bytes, start)) | usize::from(half(bytes, start + 2)) << 16;
        Ok(Node { key, flags: half(bytes, start + 4), value_bytes, value_at })
    }

    /// In a leaf, the first node whose key is not less than `key`, or the count. In a branch, the node that leads to
    /// `key`.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize> {
        // The first key of a branch stands for everything below the second.
        let (mut low, mut high) = (usize::from(self.is_branch), self.count);
        while low < high {
            let middle = low.midpoint(high);
            match self.node(middle)?.key.cmp(key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Ok(low - usize::from(self.is_branch))
    }

    /// Checks the whole page: its nodes fill it exactly, and their keys ascend within `bounds`.
    pub(super) fn check(&self, bounds: KeyBounds<'_>, is_free_list: bool) -> Result<()> {
        let number = |key: &[u8]| <[u8; 8]>::try_from(key).ok().map(u64::from_ne_bytes);
        let order = |left: &[u8], right: &[u8]| match is_free_list {
            true => number(left).cmp(&number(right)),
            false => left.cmp(right),
        };
        let (first, mut before, mut filled) = (usize::from(self.is_branch), bounds.0, 0);
        for at in 0..self.count {
            let node = self.node(at)?;
            let value_bytes = if self.is_branch { 0 } else { self.inline(&node)?.len() };
            filled += (NODE_HEAD_BYTES + node.key.len() + value_bytes).next_multiple_of(2);
            if at < first {
                continue;
            }
            let to_before = before.map_or(Ordering::Less, |before| order(before, node.key));
            if to_before.is_gt() || to_before.is_eq() && at > first {
                return Err(self.error("its keys are not in order"));
            }
            before = Some(node.key);
        }
        if before.zip(bounds.1).is_some_and(|(last, end)| order(last, end).is_ge()) {
            return Err(self.error("its keys are not in order"));
        }
        if filled != self.bytes.len() - self.upper || self.is_branch && !is_free_list && self.count < 2 {
            return Err(self.error("it has lost entries, or their lengths are wrong"));
        }
        Ok(())
    }

    /// The pages that the value of a leaf's node needs, if it has its own.
    pub(super) fn overflow(&self, node: &Node<'_>) -> Result<Option<Range<u64>>> {
        if node.flags != NODE_LARGE {
            return Ok(None);
        }
        let first = long(&self.bytes, self.inline(node)?.start);
        let pages = (PAGE_HEAD_BYTES + node.value_bytes).div_ceil(self.bytes.len());
        Ok(Some(first..first.saturating_add(pages as u64)))
    }

    /// Where a leaf has the value of a node, or the number of the value's first page.
    fn inline(&self, node: &Node<'_>) -> Result<Range<usize>> {
        let end = match node.flags {
            0 | NODE_TABLE => node.value_at + node.value_bytes,
            NODE_LARGE => node.value_at + POINTER_BYTES,
            _ => return Err(self.error("an entry has an unknown kind")),
        };
        if end <= self.bytes.len() { Ok(node.value_at..end) } else { Err(self.error("a value lies outside the page")) }
    }

    fn error(&self, what: &'static str) -> PageError {
        PageError::Page { page: self.number, what }
    }
}

impl Node<'_> {
    /// In a branch: the child's page number.
    pub(super) fn child(&self) -> u64 {
        self.value_bytes as u64 | u64::from(self.flags) << 32
    }
}

/// Whether the value at a place of the file, which fits into a page, either shares one or has one whose header confirms
/// that.
pub(crate) fn has_sound_head(file: &File, at: u64, page_bytes: u64) -> bool {
    let (number, mut head) = (at / page_bytes, [0; PAGE_HEAD_BYTES]);
    at % page_bytes != PAGE_HEAD_BYTES as u64
        || file.read_exact_at(&mut head, number * page_bytes).is_ok() && counted_pages(number, &head) == Some(1)
}

/// How many pages a value has according to the head of its first one; `None` if that is no such head.
pub(super) fn counted_pages(number: u64, head: &[u8]) -> Option<u64> {
    let counted = u32::from_ne_bytes([head[12], head[13], head[14], head[15]]);
    (long(head, 0) == number && half(head, 10) == PAGE_OVERFLOW).then_some(u64::from(counted))
}

pub(super) fn half(bytes: &[u8], at: usize) -> u16 {
    u16::from_ne_bytes([bytes[at], bytes[at + 1]])
}

pub(super) fn long(bytes: &[u8], at: usize) -> u64 {
    let mut long = [0; 8];
    long.copy_from_slice(&bytes[at..at + 8]);
    u64::from_ne_bytes(long)
}
