//! Adds the next segment while records are still appended to the current one. Creating a segment takes several flushes
//! and recycling it takes one, for which every waiting write would otherwise be delayed.
//!
//! An extension touches no file that has needed records, so a power cut finds the same states as without concurrency.

use std::{io, thread::JoinHandle};

use super::disk::Disk;

/// The change of a folder that adds a segment.
#[derive(Clone, Debug)]
pub enum Extension {
    Create { name: String, head: String, bytes: u64 },
    Recycle { from: String, to: String },
}

/// An extension that has begun. Its result is the new file, if it creates one.
#[derive(Debug)]
pub enum Extending<F> {
    Done(io::Result<Option<F>>),
    Running(JoinHandle<io::Result<Option<F>>>),
}

impl Extension {
    pub(super) fn apply<D: Disk + ?Sized>(&self, disk: &D) -> io::Result<Option<D::File>> {
        match self {
            Self::Create { name, head, bytes } => disk.create(name, head.as_bytes(), *bytes).map(Some),
            Self::Recycle { from, to } => disk.rename(from, to).map(|()| None),
        }
    }
}

impl<F> Extending<F> {
    pub(super) fn wait(self) -> io::Result<Option<F>> {
        match self {
            Self::Done(result) => result,
            Self::Running(thread) => thread.join().unwrap_or_else(|_| Err(io::Error::other("its thread panicked"))),
        }
    }
}
