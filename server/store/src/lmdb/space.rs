//! Accounts for a shard's disk space: measures its usage and capacity, and ensures before a transaction that there is
//! enough space for it.
//!
//! LMDB reports a full disk in the middle of a commit, as an I/O error that looks like a failing disk. So unless the
//! disk has ample free space, the worst-case space for a group of writes is reserved in the file system *before* its
//! transaction, while rejecting it is still safe. If that much is not available, the group may still fit into free
//! pages. That can't be known in advance: a long value needs adjacent pages, and the most recently freed pages can't be
//! reused yet. A commit that then fails is attributed to the full disk ([`Provision::is_disk_full`]). A soft and a
//! hard limit keep space for deletes, which need new pages before they free any.

use std::{
    cell::Cell,
    fs::File,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    merkle::NODE_BYTES,
    replica::{HARD_PERCENT, SOFT_PERCENT},
};
use rustix::io::Errno;

use super::{pages::Pages, schema::BLOCKS, traits::Journalled};
use crate::{
    disk::filesystem::{self, SpaceLevel},
    error::is_out_of_space,
};

/// Space is reserved in steps of this size, so that few commits pay for it.
const STEP_BYTES_MAX: u64 = 64 << 20;
const STEP_BYTES_MIN: u64 = 1 << 20;

/// Free disk space per shard, on top of several times the worst case of its next transaction, above which the disk
/// counts as ample. Nothing is reserved then, and free space is not measured for every group commit.
const HEADROOM_BYTES: u64 = 1 << 30;
const HEADROOM_FACTOR: u64 = 4;

/// How long a measurement of an ample disk stays valid: other programs write less than [`HEADROOM_BYTES`] in that time.
const MEASURED_MAX: Duration = Duration::from_millis(100);

/// Pages that a commit needs in addition to those of its writes: for LMDB's free list and table of tables, partition
/// metadata, both ends of the Merkle change log, and a stored tree node.
const COMMIT_OVERHEAD_PAGES: u64 = 16;

/// Number of deletes per transaction when the disk is nearly full: few enough to fit, enough to free space.
pub(crate) const DELETES_AT_ONCE: usize = 4;

/// Number of delete transactions for which all other writes must leave space. Pages that a transaction frees are
/// reusable only by the third transaction after it.
const DELETES_AHEAD: u64 = 3;

/// Minimum space assumed for a group of puts, because its commit may also store Merkle tree nodes.
pub(crate) const GROUP_BYTES_MIN: u64 = 16 * NODE_BYTES as u64;

/// A store that is this full is low on space, which leaves time to act before [`SOFT_PERCENT`].
pub(crate) const LOW_PERCENT: u64 = 75;

/// Usage from which freed space must be accounted for promptly, because caches and logs may keep shrinking until it is.
const SHORT_PERCENT: u64 = 50;

/// Spare capacity above which the space that one checkpoint (memtable flush) frees hardly changes the usage.
const AMPLE_BYTES: u64 = 16 << 30;

/// How long a refused group is reported unless space is freed: longer than clients and hint delivery wait to retry.
const REFUSAL_REPORTED_FOR: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    #[default]
    Free,
    /// Clients may not write values.
    Soft,
    Hard,
}

/// How much space a shard uses and may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SpaceUsage {
    /// Bytes of the pages in use.
    pub(crate) live_bytes: u64,
    /// Bytes that may be in use: the size limit, or what the disk has.
    pub(crate) capacity_bytes: u64,
    /// Bytes up to the file's last page, including free pages.
    end_bytes: u64,
    page_bytes: u64,
    /// The pages on the ways to a record in both of its tables: one that becomes long leaves its block.
    depth: u64,
    blocks: u64,
    /// What the file may have at most. If the size limit was lowered below what is stored, that is more than the limit.
    map_bytes: u64,
}

/// What a writer last saw of its space. Usage alone does not show whether writes fit: free pages may be scattered or
/// held by readers, a group may need more than is left, and disk quotas do not show in the free space.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SpaceGauge {
    pub(crate) usage: SpaceUsage,
    refusal: Option<Refusal>,
}

/// The last group that did not fit.
#[derive(Clone, Copy, Debug)]
struct Refusal {
    at: Instant,
    spare_bytes: u64,
    has_stored_since: bool,
}

/// The space that a group needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SpaceNeeded {
    pub(crate) writes: u64,
    pub(crate) bytes: u64,
    /// Whether its operations leave no space for deletes: they free some, or restore what there was.
    pub(crate) is_delete: bool,
    /// Whether all of them free space.
    pub(crate) only_frees: bool,
}

/// There is not enough space for a group.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NoSpace;

/// The disk space of one shard, or of the hints.
#[derive(Debug)]
pub(crate) struct Space {
    file: Arc<File>,
    /// The shard's part of the configured size limit.
    budget_bytes: Option<u64>,
    shards: u8,
    /// Disk space is reserved for the file up to here.
    allocated_bytes: u64,
    promise: SpaceGuarantee,
    backing: Backing,
    /// The worst-case space requirement of the last group.
    worst_bytes: u64,
    measured: Cell<Option<DiskSpace>>,
}

/// The latest measurement of the file system.
#[derive(Clone, Copy, Debug)]
struct DiskSpace {
    at: Instant,
    available_bytes: u64,
    /// What the file takes.
    occupied_bytes: u64,
}

/// Where the last group was to find its space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Backing {
    /// All of it was reserved, whichever pages it would use.
    Reserved,
    /// A part of it, or all of it was to be in free pages.
    Pages,
    /// The disk had enough.
    Disk,
}

/// How the space for a commit was provided. It tells a full disk from a failing one if that commit fails.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Provision {
    backing: Backing,
    worst_bytes: u64,
}

/// How a file system treats space that a file has taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SpaceGuarantee {
    /// Space can be reserved, and remains the file's.
    Kept,
    /// Space can't be reserved, but written pages can be overwritten in place.
    Reused,
    /// Every write of a page needs new space, also when the page is overwritten.
    Copied,
}

impl Space {
    /// The space of the shard that has this file open.
    pub(crate) fn new(file: Arc<File>, budget_bytes: Option<u64>, shards: u8) -> Self {
        let promise =
            if filesystem::is_overwritten_in_place(&file) { SpaceGuarantee::Kept } else { SpaceGuarantee::Copied };
        Self {
            file,
            budget_bytes,
            shards,
            allocated_bytes: 0,
            promise,
            backing: Backing::Pages,
            worst_bytes: 0,
            measured: Cell::new(None),
        }
    }

    /// Starts over if a compaction has replaced the file: nothing is reserved in the new one.
    pub(crate) fn follow(&mut self, file: &Arc<File>) {
        if !Arc::ptr_eq(&self.file, file) {
            *self = Self::new(Arc::clone(file), self.budget_bytes, self.shards);
        }
    }

    fn disk(&self) -> DiskSpace {
        let is_fresh = |known: &DiskSpace| {
            known.available_bytes / u64::from(self.shards) >= HEADROOM_BYTES && known.at.elapsed() < MEASURED_MAX
        };
        self.measured.get().filter(is_fresh).unwrap_or_else(|| {
            let disk = DiskSpace {
                at: Instant::now(),
                available_bytes: filesystem::available_bytes(&self.file),
                occupied_bytes: filesystem::occupied_bytes(&self.file),
            };
            self.measured.set(Some(disk));
            disk
        })
    }

    /// Measures how full an environment is.
    pub(crate) fn measure<T: Journalled>(&self, tables: &T) -> heed::Result<SpaceUsage> {
        let (pages, page_bytes) = (Pages::copied(tables)?, tables.mapping().page_bytes as u64);
        let (mut live_pages, mut depth, mut blocks_depth, mut blocks) = (0, 0, 0, 0);
        for name in T::TABLES {
            let tree = pages.table(name)?;
            live_pages += tree.pages;
            match *name {
                // A block is a page below the tree's leaves.
                BLOCKS => (blocks_depth, blocks) = (tree.depth + tree.depth.min(1), tree.entries.min(pages.count())),
                _ => depth = tree.depth.max(depth),
            }
        }
        let DiskSpace { available_bytes, occupied_bytes, .. } = self.disk();
        let disk = occupied_bytes.saturating_add(available_bytes / u64::from(self.shards));
        Ok(SpaceUsage {
            live_bytes: live_pages * page_bytes,
            capacity_bytes: self.budget_bytes.map_or(disk, |budget| budget.min(disk)),
            end_bytes: pages.count() * page_bytes,
            page_bytes,
            depth: u64::from(depth + blocks_depth),
            blocks,
            map_bytes: tables.env().info().map_size as u64,
        })
    }

    /// Makes sure that a group of this size can't run out of space, neither on disk nor within the size limit, where
    /// LMDB's map ends. A group with other writes than deletes must leave the space that deletes will need.
    pub(crate) fn prepare(&mut self, usage: &SpaceUsage, need: &SpaceNeeded) -> Result<(), NoSpace> {
        let reserve = if need.is_delete { 0 } else { usage.delete_reserve_bytes() };
        let worst = usage.worst_bytes(need.writes, need.bytes) + reserve;
        self.worst_bytes = worst;
        // LMDB may use free pages before it appends new ones.
        let free = usage.end_bytes.saturating_sub(usage.live_bytes);
        let (most, least) = (usage.end_bytes + worst, usage.end_bytes + worst.saturating_sub(free));
        let limit = self.limit(usage, need);
        if least > limit {
            return Err(NoSpace);
        }
        // Try what is reserved already, then one step more than needed, so that the next groups need not reserve, then
        // exactly what is needed.
        let step = (usage.capacity_bytes / 64).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
        let is_ample = self.is_allocated(most.min(limit))
            || [most + step, most].into_iter().any(|end| self.allocate(end.min(limit)));
        self.backing = match self.promise {
            _ if is_ample => Backing::Reserved,
            SpaceGuarantee::Kept => Backing::Pages,
            SpaceGuarantee::Reused | SpaceGuarantee::Copied => Backing::Disk,
        };
        let is_had = is_ample
            || match self.promise {
                SpaceGuarantee::Kept => self.allocate(least),
                SpaceGuarantee::Reused => filesystem::available_bytes(&self.file) >= worst.saturating_sub(free),
                SpaceGuarantee::Copied => filesystem::available_bytes(&self.file) >= worst,
            };
        if is_had { Ok(()) } else { Err(NoSpace) }
    }

    /// Like [`Self::prepare`], but falls back to the space for `writes_min` writes. The commit may then fill the disk.
    pub(crate) fn prepare_at_least(
        &mut self,
        usage: &SpaceUsage,
        need: &SpaceNeeded,
        writes_min: u64,
    ) -> Result<(), NoSpace> {
        let prepared = self.prepare(usage, need);
        if prepared.is_ok() || writes_min == need.writes {
            return prepared;
        }
        self.prepare(usage, &SpaceNeeded { writes: writes_min, ..*need })?;
        if self.backing == Backing::Reserved {
            self.backing = Backing::Pages;
        }
        Ok(())
    }

    /// Whether a group, whose changes reach the tables later and together with others, will certainly find space there.
    /// If there are free pages enough, of which readers may still hold some, only long values need space behind the
    /// file's end, because their pages must be neighbours. Space there is reserved now. Leaves what deletes will need.
    pub(crate) fn is_certain(&mut self, usage: &SpaceUsage, need: &SpaceNeeded) -> bool {
        let worst = usage.checkpoint_bytes(need) + usage.delete_reserve_bytes();
        let is_within = usage.end_bytes.saturating_sub(usage.live_bytes) >= 2 * worst;
        let end = usage.end_bytes + if is_within { 2 * need.bytes } else { worst };
        let limit = self.limit(usage, need);
        if !is_within && end > limit {
            return false;
        }
        self.worst_bytes = worst;
        if self.has_headroom(worst) {
            self.backing = Backing::Disk;
            return true;
        }
        // One step more than needed, so that the next groups need not reserve.
        let step = (usage.capacity_bytes / 64).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
        let is_had = self.promise == SpaceGuarantee::Kept
            && (self.is_allocated(end.min(limit))
                || [end + step, end].into_iter().any(|end| self.allocate(end.min(limit))))
            || self.promise != SpaceGuarantee::Kept && filesystem::available_bytes(&self.file) >= 2 * worst;
        self.backing = match self.promise {
            SpaceGuarantee::Kept if is_had && !is_within => Backing::Reserved,
            SpaceGuarantee::Kept => Backing::Pages,
            SpaceGuarantee::Reused | SpaceGuarantee::Copied => Backing::Disk,
        };
        is_had
    }

    /// Like [`Self::is_certain`], for the changes that were replayed at startup. Long values must also fit without free
    /// pages, which may be scattered: once the store serves, its map can't grow.
    pub(crate) fn reserve_replayed(&mut self, tables: &impl Journalled, writes: u64, bytes: u64) -> bool {
        let need = SpaceNeeded { writes, bytes, is_delete: false, only_frees: false };
        self.measure(tables)
            .is_ok_and(|usage| usage.end_bytes + 2 * bytes <= usage.map_bytes && self.is_certain(&usage, &need))
    }

    /// Whether the store is filling up, or the disk is so full that pending changes must reserve theirs.
    pub(crate) fn is_short(&self, usage: &SpaceUsage, pending: &SpaceNeeded) -> bool {
        let is_filling = usage.used_percent() >= SHORT_PERCENT && usage.spare_bytes() < AMPLE_BYTES;
        is_filling || usage.used_percent() >= LOW_PERCENT || !self.has_headroom(usage.checkpoint_bytes(pending))
    }

    fn has_headroom(&self, worst_bytes: u64) -> bool {
        self.disk().available_bytes / u64::from(self.shards) >= HEADROOM_BYTES + HEADROOM_FACTOR * worst_bytes
    }

    /// The provision for the group that was prepared last, and for the changes that were pending then.
    pub(crate) fn provision(&self) -> Provision {
        Provision { backing: self.backing, worst_bytes: self.worst_bytes }
    }

    /// Whether a full disk explains the failed commit of the group that was prepared last.
    pub(crate) fn is_disk_full(&self, error: &heed::Error) -> bool {
        self.provision().is_disk_full(error, &self.file)
    }

    /// Where the file has to end after a group. Deletes may go beyond a size limit that is lower than what was stored
    /// before: they need pages, and nothing else makes the file smaller again.
    fn limit(&self, usage: &SpaceUsage, need: &SpaceNeeded) -> u64 {
        match self.budget_bytes {
            Some(budget) if need.only_frees => budget.max(usage.map_bytes),
            Some(budget) => budget,
            None => u64::MAX,
        }
    }

    fn allocate(&mut self, end: u64) -> bool {
        if self.promise == SpaceGuarantee::Kept && !self.is_allocated(end) {
            self.measured.set(None);
            match filesystem::allocate(&self.file, self.allocated_bytes, end) {
                Ok(true) => self.allocated_bytes = end,
                Ok(false) => self.promise = SpaceGuarantee::Reused,
                Err(_) => {}
            }
        }
        self.is_allocated(end)
    }

    fn is_allocated(&self, end: u64) -> bool {
        end <= self.allocated_bytes
    }
}

impl Provision {
    /// Whether a full disk explains the commit to `file` that has just failed. This holds only if LMDB has not failed
    /// for good: it writes pages first and its header last, so nothing was changed then, and the next group may be
    /// tried.
    pub(crate) fn is_disk_full(self, error: &heed::Error, file: &File) -> bool {
        match error {
            // The error that LMDB gives when the disk fills up in the middle of a write.
            heed::Error::Io(error) if Errno::from_io_error(error) == Some(Errno::IO) => {
                match self.backing {
                    Backing::Reserved => false,
                    Backing::Pages => true,
                    // Judged by the free space now, which some file systems only estimate.
                    Backing::Disk => filesystem::available_bytes(file) < self.worst_bytes + STEP_BYTES_MAX,
                }
            }
            heed::Error::Io(error) => is_out_of_space(error),
            _ => false,
        }
    }
}

impl SpaceGauge {
    /// Records that values were refused for lack of space.
    pub(crate) fn refused(&mut self, at: Instant) {
        self.refusal = Some(Refusal { at, spare_bytes: self.usage.spare_bytes(), has_stored_since: false });
    }

    /// Records that values were stored, or that smaller ones would be.
    pub(crate) fn stored(&mut self) {
        if let Some(refusal) = &mut self.refusal {
            refusal.has_stored_since = true;
        }
    }

    pub(crate) fn level(&self, now: Instant) -> SpaceLevel {
        let refusal = self.unrelieved_refusal().filter(|refusal| now < refusal.at + REFUSAL_REPORTED_FOR);
        match (self.usage.used_percent(), refusal) {
            (SOFT_PERCENT.., _) | (_, Some(Refusal { has_stored_since: false, .. })) => SpaceLevel::ReadOnly,
            (_, Some(_)) => SpaceLevel::Full,
            (LOW_PERCENT.., None) => SpaceLevel::Low,
            (_, None) => SpaceLevel::Ample,
        }
    }

    /// Whether values are being refused. Unlike the level, this does not end merely because clients have given up.
    pub(crate) fn is_refusing(&self, now: Instant) -> bool {
        self.level(now) >= SpaceLevel::Full || self.unrelieved_refusal().is_some_and(|it| !it.has_stored_since)
    }

    /// The last refusal, unless space was freed since. Every checkpoint changes the spare space a little, so only twice
    /// as much counts.
    fn unrelieved_refusal(&self) -> Option<Refusal> {
        self.refusal.filter(|refusal| self.usage.spare_bytes() / 2 <= refusal.spare_bytes)
    }
}

impl SpaceUsage {
    /// Counts what the tables do not have yet.
    pub(crate) fn with_pending(self, bytes: u64) -> Self {
        Self { live_bytes: self.live_bytes + bytes, ..self }
    }

    pub(crate) fn pressure(&self) -> Pressure {
        let percent = self.live_bytes.saturating_mul(100) / self.capacity_bytes.max(1);
        match percent {
            HARD_PERCENT.. => Pressure::Hard,
            SOFT_PERCENT.. => Pressure::Soft,
            _ => Pressure::Free,
        }
    }

    /// How full it is, on a scale where values are refused at [`SOFT_PERCENT`]. In a store of a few megabytes, the
    /// reserve for deletes is the tighter limit.
    pub(crate) fn used_percent(&self) -> u64 {
        let usable =
            self.capacity_bytes.saturating_sub(self.delete_reserve_bytes() + self.worst_bytes(1, GROUP_BYTES_MIN));
        let share = |percent: u64, of: u64| self.live_bytes.saturating_mul(percent) / of.max(1);
        share(100, self.capacity_bytes).max(share(SOFT_PERCENT, usable)).min(100)
    }

    /// The free pages inside the file that writes may use.
    pub(crate) fn reusable_bytes(&self) -> u64 {
        self.end_bytes.min(self.capacity_bytes).saturating_sub(self.live_bytes)
    }

    fn spare_bytes(&self) -> u64 {
        self.capacity_bytes.saturating_sub(self.live_bytes)
    }

    fn delete_reserve_bytes(&self) -> u64 {
        DELETES_AHEAD * self.worst_bytes(DELETES_AT_ONCE as u64, 0)
    }

    /// How many writes may share a transaction, so that it needs at most half of the space that is left.
    pub(crate) fn writes_max(&self) -> usize {
        let spare = self.spare_bytes() / self.page_bytes.max(1);
        usize::try_from(spare / 2 / (self.depth + 2)).unwrap_or(usize::MAX).max(1)
    }

    /// Returns an upper bound on what a transaction with many sorted changes can add to the file: a copy of every page
    /// that it changes, as many again if all of them are split, a neighbour for each block, the branches above them,
    /// and separate pages for large values.
    fn checkpoint_bytes(&self, need: &SpaceNeeded) -> u64 {
        let changed = need.writes.min(self.live_bytes / self.page_bytes.max(1));
        let neighbours = need.writes.min(self.blocks);
        let pages = 2 * changed
            + neighbours
            + changed / 8
            + 2 * need.bytes / self.page_bytes.max(1)
            + self.depth
            + COMMIT_OVERHEAD_PAGES;
        pages * self.page_bytes
    }

    /// Returns an upper bound on what a group can add to the file: a copy of every page above its keys, but each page
    /// only once; a split for each write; separate pages for large values.
    fn worst_bytes(&self, writes: u64, bytes: u64) -> u64 {
        let live = self.live_bytes / self.page_bytes.max(1);
        let copies = writes.saturating_mul(self.depth + 1).min(live);
        let pages = copies + writes + writes / 8 + 2 * bytes / self.page_bytes.max(1) + COMMIT_OVERHEAD_PAGES;
        pages * self.page_bytes
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Instant};

    use super::{
        Backing, GROUP_BYTES_MIN, NoSpace, Pressure, REFUSAL_REPORTED_FOR, Space, SpaceGauge, SpaceLevel, SpaceNeeded,
        SpaceUsage,
    };

    fn usage(live_bytes: u64, capacity_bytes: u64) -> SpaceUsage {
        SpaceUsage {
            live_bytes,
            capacity_bytes,
            end_bytes: live_bytes,
            page_bytes: 4096,
            depth: 3,
            blocks: 0,
            map_bytes: capacity_bytes,
        }
    }

    #[test]
    fn pressure_rises_at_85_and_at_95_percent() {
        let of = |live| usage(live, 1_000_000).pressure();
        assert_eq!([of(0), of(849_999), of(850_000)], [Pressure::Free, Pressure::Free, Pressure::Soft]);
        assert_eq!([of(949_999), of(950_000), of(2_000_000)], [Pressure::Soft, Pressure::Hard, Pressure::Hard]);
        assert_eq!(usage(0, 0).pressure(), Pressure::Free);
        assert_eq!(usage(1, 0).pressure(), Pressure::Hard);
    }

    #[test]
    fn a_store_of_any_size_is_low_before_it_refuses_and_read_only_when_it_does() {
        let need = SpaceNeeded { writes: 1, bytes: GROUP_BYTES_MIN, is_delete: false, only_frees: false };
        for budget in [2 << 20, 4 << 20, 16 << 20] {
            let mut space = Space::new(Arc::new(tempfile::tempfile().unwrap()), Some(budget), 1);
            let at = |percent: u64| usage(budget * percent / 100, budget);
            let level = |percent| SpaceGauge { usage: at(percent), refusal: None }.level(Instant::now());
            let refused =
                (0..100).find(|&it| at(it).pressure() != Pressure::Free || space.prepare(&at(it), &need).is_err());
            let levels = [15, 5, 1, 0].map(|before| level(refused.unwrap() - before));
            assert_eq!(levels, [SpaceLevel::Ample, SpaceLevel::Low, SpaceLevel::Low, SpaceLevel::ReadOnly], "{budget}");
        }
    }

    #[test]
    fn a_refusal_is_reported_until_space_is_freed_or_it_is_old() {
        let (now, mut gauge) = (Instant::now(), SpaceGauge { usage: usage(1 << 20, 4 << 20), refusal: None });
        gauge.refused(now);
        assert_eq!(gauge.level(now), SpaceLevel::ReadOnly);
        assert_eq!(gauge.level(now + REFUSAL_REPORTED_FOR), SpaceLevel::Ample);
        gauge.stored();
        assert_eq!(gauge.level(now), SpaceLevel::Full);
        gauge.usage = usage(1 << 20, 8 << 20);
        assert_eq!(gauge.level(now), SpaceLevel::Ample);
    }

    #[test]
    fn refusing_ends_with_a_stored_value_or_freed_space_and_not_with_time() {
        let (now, mut gauge) = (Instant::now(), SpaceGauge { usage: usage(1 << 20, 4 << 20), refusal: None });
        let later = now + REFUSAL_REPORTED_FOR;
        assert!(!gauge.is_refusing(now));
        gauge.refused(now);
        assert!(gauge.is_refusing(later));
        assert!(!SpaceGauge { usage: usage(1 << 20, 8 << 20), ..gauge }.is_refusing(now));
        gauge.stored();
        assert!(gauge.is_refusing(now) && !gauge.is_refusing(later));
    }

    #[test]
    fn deletes_without_room_for_their_index_entries_are_tried_but_not_guaranteed() {
        let budget = 8 << 20;
        let mut space = Space::new(Arc::new(tempfile::tempfile().unwrap()), Some(budget), 1);
        let need = SpaceNeeded { writes: 12, bytes: 0, is_delete: true, only_frees: true };
        // Four writes can take 36 pages, and twelve 77.
        let with_pages = |left: u64| usage(budget - left * 4096, budget);
        assert_eq!(space.prepare_at_least(&with_pages(35), &need, 4), Err(NoSpace));
        assert_eq!(space.prepare_at_least(&with_pages(76), &need, 12), Err(NoSpace));
        assert_eq!(space.prepare_at_least(&with_pages(36), &need, 4), Ok(()));
        assert_ne!(space.backing, Backing::Reserved, "a full disk would be taken for a failing one");
    }

    #[test]
    fn deletes_find_room_where_other_writes_no_longer_do() {
        let budget = 8 << 20;
        let file = Arc::new(tempfile::tempfile().unwrap());
        let mut space = Space::new(Arc::clone(&file), Some(budget), 1);
        let need = |is_delete| SpaceNeeded { writes: 4, bytes: 400, is_delete, only_frees: is_delete };
        let ends: Vec<(u64, bool)> = (0..budget / 4096)
            .flat_map(|page| [false, true].map(|is_delete| (page * 4096, is_delete)))
            .filter(|(end, is_delete)| space.prepare(&usage(*end, budget), &need(*is_delete)).is_ok())
            .collect();
        let last = |of: bool| ends.iter().filter(|(_, is_delete)| *is_delete == of).map(|(end, _)| *end).max().unwrap();
        assert!(last(true) > last(false) + (256 << 10), "{} and {}", last(true), last(false));
        assert!(last(true) < budget);
        assert_eq!(space.prepare(&usage(budget, budget), &need(true)), Err(NoSpace));
        assert!(file.metadata().unwrap().len() <= budget, "room was taken beyond the budget");

        // The limit was lowered below what is stored.
        let stored = SpaceUsage { map_bytes: 3 * budget, ..usage(2 * budget, budget) };
        assert_eq!(space.prepare(&stored, &need(false)), Err(NoSpace));
        assert_eq!(space.prepare(&stored, &SpaceNeeded { only_frees: false, ..need(true) }), Err(NoSpace));
        assert_eq!(space.prepare(&stored, &need(true)), Ok(()));
        assert!(space.is_certain(&stored, &need(true)) && !space.is_certain(&stored, &need(false)));
    }
}
