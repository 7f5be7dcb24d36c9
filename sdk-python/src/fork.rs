//! Makes clients safe across `fork`. A client belongs to the process that created it, because its I/O threads exist
//! only there. In a child process, its handles reject every call and are never dropped, since dropping them would take
//! locks that a thread of the parent may have held at the fork. A lazy client creates a new Rust client in each
//! process.
//!
//! Fork hooks increment a counter in the child, so the check costs one comparison and no system call.

use std::{
    mem,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use pyo3::{PyResult, pyfunction};
use quorate::bridge;

use crate::error;

/// The fork generation: a counter that is incremented in each child of `fork`.
static GENERATION: AtomicU64 = AtomicU64::new(0);

/// A value that only the process that created it may use or drop.
pub(crate) struct ProcessBound<T> {
    made_in: u64,
    value: Option<T>,
}

/// A value that each process creates for itself. Values inherited from ancestors stay in this linked list, unused.
pub(crate) struct PerProcess<T>(OnceLock<Box<(ProcessBound<T>, Self)>>);

/// Records that this process is a child of `fork`, in which earlier clients can't be used. Called by the interpreter.
#[pyfunction]
pub(crate) fn forked() {
    GENERATION.fetch_add(1, Ordering::Relaxed);
    bridge::forked_child();
}

/// Registers a hook for forks that the interpreter does not report, such as those of uWSGI with its default settings.
#[cfg(unix)]
#[allow(unsafe_code)]
pub(crate) fn count_native_forks() {
    type Handler = Option<extern "C" fn()>;
    unsafe extern "C" {
        fn pthread_atfork(prepare: Handler, parent: Handler, child: Handler) -> std::ffi::c_int;
    }
    extern "C" fn in_child() {
        GENERATION.fetch_add(1, Ordering::Relaxed);
    }
    // SAFETY: the handler is async-signal-safe, and the interpreter never unloads this module.
    unsafe { pthread_atfork(None, None, Some(in_child)) };
}

/// Returns the fork generation, which differs from that of every ancestor of this process.
pub(crate) fn generation() -> u64 {
    GENERATION.load(Ordering::Relaxed)
}

impl<T> ProcessBound<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { made_in: generation(), value: Some(value) }
    }

    /// The value, or `ForkedClientError` in a child.
    pub(crate) fn here(&self) -> PyResult<&T> {
        self.get().ok_or_else(error::forked)
    }

    /// The value, or `None` in a child.
    pub(crate) fn get(&self) -> Option<&T> {
        match self.made_in == generation() {
            true => self.value.as_ref(),
            false => None,
        }
    }
}

impl<T> Drop for ProcessBound<T> {
    fn drop(&mut self) {
        if self.made_in != generation() {
            mem::forget(self.value.take());
        }
    }
}

impl<T> PerProcess<T> {
    pub(crate) fn new() -> Self {
        Self(OnceLock::new())
    }

    pub(crate) fn of(value: T) -> Self {
        Self(Box::new((ProcessBound::new(value), Self::new())).into())
    }

    /// Returns this process's value, if it has created one.
    pub(crate) fn get(&self) -> Option<&T> {
        let (value, later) = &**self.0.get()?;
        value.get().or_else(|| later.get())
    }

    /// `make` runs without a lock, because it may let another thread fork. If threads race, the first result is kept.
    pub(crate) fn get_or_make(&self, make: impl Fn() -> PyResult<T>) -> PyResult<&T> {
        let mut place = self;
        loop {
            match place.0.get().map(|entry| (entry.0.get(), &entry.1)) {
                Some((Some(value), _)) => return Ok(value),
                Some((None, later)) => place = later,
                None => drop(place.0.set(Box::new((ProcessBound::new(make()?), Self::new())))),
            }
        }
    }
}
