//! A sorted set that can also return an entry's rank. It stores its entries in densely packed arrays, and so takes half
//! the memory of a tree.

use smallvec::SmallVec;

/// Maximum number of entries per chunk. An insertion moves half a chunk, and finding a rank sums the chunk lengths:
/// microseconds for a million entries.
const CHUNK_ENTRIES_MAX: usize = 256;

/// A chunk has at most this much spare capacity, or twice that after removals.
const SPARE: usize = 16;

/// A number to sort by, and the name of a member.
pub(super) type Entry = (u64, SmallVec<u8, 16>);

#[derive(Debug, Default)]
pub(super) struct Sorted {
    /// The entries in sorted chunks, none of which is empty.
    chunks: Vec<Vec<Entry>>,
    pub(super) len: usize,
    /// Heap bytes of the member names that are too long to be stored inline.
    spilled_bytes: usize,
}

impl Sorted {
    /// Inserts an entry, which must not be in the set yet.
    pub(super) fn insert(&mut self, entry: Entry) {
        let (number, at) = self.find(&entry);
        (self.len, self.spilled_bytes) = (self.len + 1, self.spilled_bytes + spilled_bytes(&entry));
        let Some(chunk) = self.chunks.get_mut(number) else { return self.chunks.push(vec![entry]) };
        if chunk.len() == chunk.capacity() {
            chunk.reserve_exact(SPARE);
        }
        chunk.insert(at, entry);
        if chunk.len() == CHUNK_ENTRIES_MAX {
            let halves = [chunk.drain(..CHUNK_ENTRIES_MAX / 2).collect(), chunk.split_off(0)];
            self.chunks.splice(number..=number, halves);
        }
    }

    pub(super) fn remove(&mut self, entry: &Entry) {
        let (number, at) = self.find(entry);
        let Some(chunk) = self.chunks.get_mut(number).filter(|chunk| chunk.get(at) == Some(entry)) else { return };
        (self.len, self.spilled_bytes) = (self.len - 1, self.spilled_bytes - spilled_bytes(&chunk.remove(at)));
        if chunk.is_empty() {
            self.chunks.remove(number);
        } else if chunk.capacity() > chunk.len() + 2 * SPARE {
            chunk.shrink_to_fit();
        }
    }

    /// Returns the number of entries less than `entry`.
    pub(super) fn position(&self, entry: &Entry) -> usize {
        let (number, at) = self.find(entry);
        self.chunks[..number].iter().map(Vec::len).sum::<usize>() + at
    }

    pub(super) fn first(&self) -> Option<&Entry> {
        self.chunks.first()?.first()
    }

    pub(super) fn iter_from(&self, entry: &Entry) -> impl Iterator<Item = &Entry> + use<'_> {
        let (number, at) = self.find(entry);
        self.chunks[number..].iter().flatten().skip(at)
    }

    /// Iterates over the entries less than `entry`, in descending order.
    pub(super) fn iter_before(&self, entry: &Entry) -> impl Iterator<Item = &Entry> + use<'_> {
        let (number, at) = self.find(entry);
        let partial = self.chunks.get(number).map_or(&[][..], |chunk| &chunk[..at]);
        self.chunks[..number].iter().flatten().chain(partial).rev()
    }

    pub(super) fn bytes(&self) -> usize {
        (self.len + 2 * SPARE * self.chunks.len()) * size_of::<Entry>() + self.spilled_bytes
    }

    /// The chunk and the index at which an entry belongs.
    fn find(&self, entry: &Entry) -> (usize, usize) {
        let number = self.chunks.partition_point(|chunk| chunk[0] <= *entry).saturating_sub(1);
        (number, self.chunks.get(number).map_or(0, |chunk| chunk.partition_point(|other| other < entry)))
    }
}

fn spilled_bytes((_, member): &Entry) -> usize {
    if member.spilled() { member.len().next_multiple_of(16) } else { 0 }
}
