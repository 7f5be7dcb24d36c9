//! Deliberate bugs in the journal, the overlays and the cache, each behind a failpoint. Only the random schedules in
//! `wal/commit_log/bugs.rs` enable them, to show that they detect every one.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A group is acknowledged before its record is flushed.
    AcknowledgeBeforeFlush,
    /// Readers see a group before its record is flushed.
    ShowBeforeFlush,
    /// The journal lets go of records when their checkpoint begins, not when it has ended.
    ReleaseBeforeCheckpoint,
    /// A write that bypasses the overlays does not store up to where the tables have the journal.
    ForgetPosition,
    /// The journal has a value as its difference from one that a running checkpoint takes out of the journal.
    DeltaOfFrozen,
    /// A reader begins its transaction before it takes the overlays.
    SnapshotBeforeOverlays,
    /// A reader caches what it found, although it may be outdated by then.
    CacheOutdated,
}

#[cfg(not(test))]
pub(crate) fn is_on(_: Bug) -> bool {
    false
}

#[cfg(not(test))]
pub(crate) fn meanwhile() {}

#[cfg(test)]
pub(crate) use switch::{is_on, meanwhile, set_meanwhile, switch_on};

#[cfg(test)]
mod switch {
    use std::cell::{Cell, RefCell};

    use super::Bug;

    type Interruption = Box<dyn FnOnce()>;

    thread_local! {
        static CURRENT: Cell<Option<Bug>> = const { Cell::new(None) };
        static MEANWHILE: RefCell<Option<Interruption>> = const { RefCell::new(None) };
    }

    pub(crate) fn switch_on(bug: Option<Bug>) {
        CURRENT.set(bug);
    }

    pub(crate) fn is_on(bug: Bug) -> bool {
        CURRENT.get() == Some(bug)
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
