//! Segments: equal ranges of the hash space, among which consumers divide a scan or a watch, as in DynamoDB's parallel
//! scan. Unlike partitions they do not depend on the ring.

use core::{fmt, ops::Range, str::FromStr};

use crate::ident::{GROUP_BITS, Id, StoreKey};

/// One of several equal, disjoint parts of the key space. Every key is in exactly one of them, whatever the ring looks
/// like, and all items of a group are in the same one.
///
/// Its text form is `INDEX/TOTAL`: the four quarters are `0/4` to `3/4`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Segment {
    index: u32,
    total: u32,
}

/// The error for numbers or text that name no [`Segment`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected an index and a larger total; for example, four segments are 0/4 to 3/4")]
pub struct InvalidSegment;

impl Segment {
    /// The whole key space.
    pub const WHOLE: Self = Self { index: 0, total: 1 };

    /// Segment `index` of `total`, counted from 0. Fails unless `index` is less than `total`.
    pub fn new(index: u32, total: u32) -> Result<Self, InvalidSegment> {
        if index < total { Ok(Self { index, total }) } else { Err(InvalidSegment) }
    }

    /// Its number, counted from 0.
    pub fn index(self) -> u32 {
        self.index
    }

    /// The number of segments.
    pub fn total(self) -> u32 {
        self.total
    }

    /// Whether it is the only segment.
    pub fn is_whole(self) -> bool {
        self.total == 1
    }

    /// Whether the key with this identifier is in the segment.
    pub fn contains(self, id: &Id) -> bool {
        self.prefixes().contains(&id.prefix(GROUP_BITS).into())
    }

    /// Like [`Self::contains`], for a key's stored bucket name and key.
    #[doc(hidden)]
    pub fn contains_key(self, bucket: &[u8], key: &[u8]) -> bool {
        self.is_whole() || self.contains(&Id::of(bucket, key))
    }

    /// The partitions that overlap the segment, in a ring of 2^`bits` partitions.
    #[doc(hidden)]
    pub fn partitions(self, bits: u8) -> Range<u32> {
        let (Range { start, end }, width) = (self.prefixes(), 1 << (GROUP_BITS - bits));
        (start / width) as u32..end.div_ceil(width) as u32
    }

    /// The last key of the previous segment, if there is one.
    #[doc(hidden)]
    pub fn key_before(self) -> Option<StoreKey> {
        let prefix = self.prefixes().start.checked_sub(1)?;
        Some(StoreKey::last_with(prefix << (64 - GROUP_BITS), GROUP_BITS))
    }

    /// The leading bits of its identifiers. Never empty, because there are more prefixes than segments.
    fn prefixes(self) -> Range<u64> {
        let start = |index: u32| (u64::from(index) << GROUP_BITS) / u64::from(self.total);
        start(self.index)..start(self.index + 1)
    }
}

impl Default for Segment {
    fn default() -> Self {
        Self::WHOLE
    }
}

impl FromStr for Segment {
    type Err = InvalidSegment;

    fn from_str(text: &str) -> Result<Self, InvalidSegment> {
        let (index, total) = text.split_once(['/', ',']).ok_or(InvalidSegment)?;
        let number = |text: &str| text.trim().parse().map_err(|_| InvalidSegment);
        Self::new(number(index)?, number(total)?)
    }
}

impl fmt::Display for Segment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.index, self.total)
    }
}

#[cfg(test)]
mod tests {
    use super::{InvalidSegment, Segment};

    #[test]
    fn each_segment_begins_where_the_previous_one_ends() {
        for total in [2, 3, 7, 256, 1_000, u32::MAX] {
            let segment = |index| Segment::new(index, total).unwrap();
            for index in [1, total / 2, total - 1] {
                let (previous, next) = (segment(index - 1), segment(index));
                let before = next.key_before().unwrap();
                let (last, first) = (before.id(), before.successor().id());
                assert!(previous.contains(&last) && !next.contains(&last));
                assert!(next.contains(&first) && !previous.contains(&first));
                for bits in [0, 8, 20] {
                    assert_eq!(previous.partitions(bits).end, last.prefix(bits) + 1);
                    assert_eq!(next.partitions(bits).start, first.prefix(bits));
                }
            }
            assert_eq!((segment(0).key_before(), segment(total - 1).partitions(8).end), (None, 256));
        }
    }

    #[test]
    fn only_an_index_below_a_total_is_parsed() {
        for text in ["3/4", " 3 / 4\n", "3,4"] {
            assert_eq!(text.parse(), Ok(Segment { index: 3, total: 4 }));
        }
        for text in ["", "3", "4/4", "0/0", "-1/4", "1/2/3", "0/4294967296"] {
            assert_eq!(text.parse::<Segment>(), Err(InvalidSegment), "{text}");
        }
    }
}
