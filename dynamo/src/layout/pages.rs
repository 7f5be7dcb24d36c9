//! Divides a layout's table of owners into pages of 4,096 partitions, the unit in which clients fetch it. Also computes
//! the hash of a whole layout, by which the next layout identifies its parent.

use super::{Layout, spans::SpanRun};

/// The number of partitions in a page. At N = 3 that is 24 KiB, which is small for a frame.
pub const PAGE_PARTITIONS: u32 = 4096;

impl Layout {
    /// How many pages the slots fill; the last may be shorter.
    pub fn page_count(&self) -> u32 {
        self.partitions().div_ceil(PAGE_PARTITIONS)
    }

    /// The slots of a page, or `None` beyond the last.
    pub fn page_slots(&self, page: u32) -> Option<&[u16]> {
        if page >= self.page_count() {
            return None;
        }
        let replicas = usize::from(self.replicas);
        let first = page as usize * PAGE_PARTITIONS as usize * replicas;
        let last = first + PAGE_PARTITIONS as usize * replicas;
        self.slots.get(first..last.min(self.slots.len()))
    }

    /// The spans of a page's partitions, in runs; nothing beyond the last page.
    pub fn page_spans(&self, page: u32) -> impl Iterator<Item = SpanRun> + '_ {
        let first = page.saturating_mul(PAGE_PARTITIONS);
        let end = first.saturating_add(PAGE_PARTITIONS).min(self.partitions());
        let runs = self.spans.runs();
        let inside = runs.iter().filter(move |run| first < run.first && run.first < end).copied();
        let head = (first < end).then(|| SpanRun { first, span: self.spans.of(first) });
        head.into_iter().chain(inside)
    }

    /// BLAKE3 over [`Layout::encode`], truncated to 16 bytes: two layouts with the same hash are the same layout.
    pub fn hash(&self) -> [u8; 16] {
        let mut short = [0; 16];
        short.copy_from_slice(&blake3::hash(&self.encode()).as_bytes()[..16]);
        short
    }
}
