//! The bug bank of the storage engine: mistakes that one with a journal, overlays and a cache can make, each behind a
//! failpoint where it would be made. Only the tests of this crate switch them on (`commit_log/bugs.rs`), to show that
//! they notice every one.

/// Defines the mistakes, one line each: what goes wrong, its name.
macro_rules! bugs {
    ($($(#[doc = $what:literal])+ $name:ident,)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Bug {
            $($(#[doc = $what])+ $name,)+
        }

        #[cfg(test)]
        pub(crate) const ALL: &[Bug] = &[$(Bug::$name,)+];
    };
}

bugs! {
    /// A group is acknowledged before its record is flushed.
    AcknowledgeBeforeFlush,
    /// Readers see a group before its record is flushed.
    ShowBeforeFlush,
    /// The journal lets go of records when their checkpoint begins, not when it has ended.
    ReleaseBeforeCheckpoint,
    /// A checkpoint does not store up to where the tables have the journal.
    ForgetPosition,
    /// A checkpoint of several transactions stores that position with the first.
    PositionWithFirstPart,
    /// The journal has a value as its difference from one that a running checkpoint takes out of the journal.
    DeltaOfFrozen,
    /// The frozen overlay is removed before its checkpoint is committed.
    RemoveFrozenEarly,
    /// A reader begins its transaction before it takes the overlays.
    SnapshotBeforeOverlays,
    /// An entry that an overlay says is removed is searched in the tables.
    SearchRemoved,
    /// The frozen overlay hides the active one.
    FrozenFirst,
    /// After a failed checkpoint its overlay hides what was written since.
    ThawOverNewer,
    /// Changes go directly into the tables while overlays hide them there.
    StoreUnderOverlays,
    /// Changes go directly into the tables, and older records stay cached.
    StoreBesideCache,
    /// A write leaves the older record in the cache.
    KeepCached,
    /// A reader caches what it found, although it may be outdated by then.
    CacheOutdated,
    /// A record that has become short goes into a block, where its long predecessor hides it.
    KeepLong,
    /// A record that is removed stays in its block.
    KeepInBlock,
    /// A block whose records were shared with a neighbour stays as well.
    KeepNeighbour,
}

#[cfg(not(test))]
pub(crate) fn is_on(_: Bug) -> bool {
    false
}

#[cfg(not(test))]
pub(crate) fn meanwhile() {}

#[cfg(test)]
pub(crate) use switch::{current, is_on, meanwhile, set_meanwhile, switch_on};

#[cfg(test)]
mod switch {
    use std::cell::{Cell, RefCell};

    use super::Bug;

    type Interruption = Box<dyn FnOnce()>;

    thread_local! {
        static CURRENT: Cell<Option<Bug>> = const { Cell::new(None) };
        static MEANWHILE: RefCell<Option<Interruption>> = const { RefCell::new(None) };
    }

    /// The mistake that this thread makes.
    pub(crate) fn current() -> Option<Bug> {
        CURRENT.get()
    }

    pub(crate) fn switch_on(bug: Option<Bug>) {
        CURRENT.set(bug);
    }

    pub(crate) fn is_on(bug: Bug) -> bool {
        current() == Some(bug)
    }

    /// Sets what happens in other threads between the two steps with which the next reader of this thread begins.
    pub(crate) fn set_meanwhile(happens: impl FnOnce() + 'static) {
        MEANWHILE.set(Some(Box::new(happens)));
    }

    pub(crate) fn meanwhile() {
        if let Some(happens) = MEANWHILE.take() {
            happens();
        }
    }
}
