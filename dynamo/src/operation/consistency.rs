//! The consistency options of a request: a level, or explicit `r`, `w` and `n`. The coordinator resolves them to
//! numbers of replicas.

use super::Operation;
use crate::layout::{Layout, Level};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Consistency {
    /// The consistency level; `None` for the bucket's default.
    pub level: Option<Level>,
    pub r: ReadQuorum,
    pub w: WriteQuorum,
    /// How many owners of the preference list are used; 0 for all N.
    pub n: u8,
    /// Whether it is a step of a read-modify-write. Its put or delete then conflicts if the coordinator holds a version
    /// that the context does not cover. Its get needs no owner if the result can become a sibling.
    pub is_for_update: bool,
}

/// Which replicas must answer a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadQuorum {
    #[default]
    OfLevel,
    /// From 1 to [`Consistency::COUNT_MAX`].
    Count(u8),
    /// The result is on a majority of the owners before the reply, so that no later read returns anything older.
    Atomic,
    /// In a strong bucket: run a round even if the owners agree, so that no earlier proposal can be chosen later. For
    /// watches. On a write it means `each_quorum`, as clients of release 0.4.0 send it.
    Settling,
}

/// Which replicas must have a write on disk before it is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteQuorum {
    #[default]
    OfLevel,
    /// From 1 to [`Consistency::COUNT_MAX`].
    Count(u8),
    /// A majority of the owners in every region. Reads treat it as `quorum`.
    EachQuorum,
}

/// The highest count that a majority satisfies for every N. `atomic` and `each_quorum` cannot be combined with a count,
/// so with a higher one their level is `all`: they also wait for every owner in the local region.
const COUNT_IN_MAJORITY_MAX: u8 = 2;

impl Operation {
    /// Whether it is the write of a read-modify-write. See [`Consistency::is_for_update`].
    pub fn expects_no_change(&self) -> bool {
        self.consistency.is_for_update && self.action.is_write()
    }

    /// See [`Consistency::in_all_regions`].
    pub fn reads_all_regions(&self) -> bool {
        self.consistency.is_settling() && self.consistency.is_each_quorum() && !self.action.is_write()
    }
}

impl Consistency {
    /// The highest `r` or `w` that the wire can carry. It exceeds every N, so nodes refuse it.
    pub const COUNT_MAX: u8 = 253;

    const QUORUM: Self = Self {
        level: Some(Level::Quorum),
        r: ReadQuorum::OfLevel,
        w: WriteQuorum::OfLevel,
        n: 0,
        is_for_update: false,
    };

    /// The level `atomic`.
    pub const ATOMIC: Self = Self { r: ReadQuorum::Atomic, ..Self::QUORUM };

    /// The level `each_quorum`.
    pub const EACH_QUORUM: Self = Self { w: WriteQuorum::EachQuorum, ..Self::QUORUM };

    /// A settling read of a strong key.
    pub const SETTLING: Self = Self { r: ReadQuorum::Settling, ..Self::QUORUM };

    /// A get that first fetches its key from the other regions, at `quorum` or `all`. For sessions.
    pub fn in_all_regions(level: Level) -> Self {
        Self { level: Some(level), r: ReadQuorum::Settling, ..Self::EACH_QUORUM }
    }

    pub fn is_settling(&self) -> bool {
        self.r == ReadQuorum::Settling
    }

    pub fn is_atomic(&self) -> bool {
        self.r == ReadQuorum::Atomic
    }

    /// Changes the level. `atomic` consists of two fields that may be set separately, so it is preserved when the level
    /// is set to `quorum`. `each_quorum` is not preserved: a caller must be able to fall back to `quorum` while a
    /// region is unreachable.
    pub fn set_level(&mut self, level: Level) {
        self.level = Some(level);
        if self.is_atomic() && level != Level::Quorum {
            self.r = ReadQuorum::OfLevel;
        }
        if self.is_each_quorum() {
            self.w = WriteQuorum::OfLevel;
        }
    }

    pub fn is_each_quorum(&self) -> bool {
        self.w == WriteQuorum::EachQuorum
    }

    /// Changes the level to `each_quorum`.
    pub fn set_each_quorum(&mut self) {
        if !self.is_each_quorum() {
            self.require_majority_and(self.w.into());
            self.w = WriteQuorum::EachQuorum;
        }
    }

    /// Changes the level to `atomic`.
    pub fn set_atomic(&mut self) {
        if !self.is_atomic() {
            self.require_majority_and(self.r.into());
            self.r = ReadQuorum::Atomic;
        }
    }

    /// Sets how many replicas must answer a read. No count turns `atomic` on or off.
    pub fn set_r(&mut self, count: u8) {
        if self.is_atomic() { self.require_majority_and(count) } else { self.r = count.min(Self::COUNT_MAX).into() }
    }

    /// Sets how many replicas must store a write. No count turns `each_quorum` on or off.
    pub fn set_w(&mut self, count: u8) {
        if self.is_each_quorum() {
            self.require_majority_and(count)
        } else {
            self.w = count.min(Self::COUNT_MAX).into()
        }
    }

    /// Applies the level, `r` and `w` of `other`, where it has them.
    pub fn override_with(&mut self, other: Self) {
        other.level.into_iter().for_each(|level| self.set_level(level));
        match other.r {
            ReadQuorum::OfLevel => {}
            ReadQuorum::Count(count) => self.set_r(count),
            ReadQuorum::Atomic => self.r = other.r,
            // Callers cannot ask for it.
            ReadQuorum::Settling => self.set_r(Self::COUNT_MAX),
        }
        match other.w {
            WriteQuorum::OfLevel => {}
            WriteQuorum::Count(count) => self.set_w(count),
            WriteQuorum::EachQuorum => self.w = other.w,
        }
    }

    fn require_majority_and(&mut self, count: u8) {
        let is_raised = (self.is_atomic() || self.is_each_quorum()) && self.level == Some(Level::All);
        self.level = Some(if is_raised || count > COUNT_IN_MAJORITY_MAX { Level::All } else { Level::Quorum });
    }

    /// The consistency that a multi-bucket task requests in this bucket. Strong buckets always decide by majority, and
    /// reject any other setting except `each_quorum`.
    #[must_use]
    pub fn in_bucket(self, name: &[u8], layout: &Layout) -> Self {
        let is_strong = core::str::from_utf8(name).is_ok_and(|name| layout.is_strong(name));
        match (is_strong, self.is_each_quorum()) {
            (true, true) => Self::EACH_QUORUM,
            (true, false) => Self::default(),
            (false, _) => self,
        }
    }
}
