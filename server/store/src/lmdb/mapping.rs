//! Finds the address at which LMDB has memory-mapped a file, so that [`super::pages`] can read single entries without a
//! system call.
//!
//! LMDB does not expose the address, so this asks the operating system. If that fails, pages are read from the file.

use std::{
    fs,
    marker::PhantomData,
    path::{Path, PathBuf},
    ptr, slice,
    sync::Arc,
};

use heed::{Env, WithoutTls};

use super::file_state::FileState;

/// The address range of an environment's data file, and the file's in-memory state.
#[derive(Clone, Debug)]
pub(crate) struct Mapping {
    /// The start address and the exclusive end.
    addresses: Option<(usize, usize)>,
    /// The data file's path. After a compaction, it differs from the path at which the environment was opened.
    pub(crate) path: PathBuf,
    pub(crate) page_bytes: usize,
    pub(crate) state: Arc<FileState>,
}

/// The map of an environment that stays open for `'e`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory<'e> {
    first: usize,
    end: usize,
    env: PhantomData<&'e ()>,
}

impl Mapping {
    /// Finds the mapping of an open environment; `other` is an earlier mapping of the same file.
    pub(crate) fn of(env: &Env<WithoutTls>, file: &Path, state: Arc<FileState>, other: Option<&Self>) -> Self {
        let page_bytes = env.unnamed_database_stat().page_size as usize;
        let addresses = fs::read_to_string("/proc/self/maps").ok().and_then(|maps| {
            let file = file.to_str()?;
            // address-end permissions offset device inode path
            maps.lines().find_map(|line| {
                let mut fields = line.strip_suffix(file)?.split_whitespace();
                let (first, end) = fields.next()?.split_once('-')?;
                let is_start = fields.nth(1)?.bytes().all(|digit| digit == b'0');
                // If there are more fields, the match is only the suffix of another file's path.
                let is_file = fields.count() == 2;
                let addresses = (usize::from_str_radix(first, 16).ok()?, usize::from_str_radix(end, 16).ok()?);
                let is_new = other.is_none_or(|other| other.addresses != Some(addresses));
                (is_start && is_file && is_new).then_some(addresses)
            })
        });
        Self { addresses, path: file.to_owned(), page_bytes, state }
    }

    /// Finds the mapping of the same file in a second environment, which was opened while this one is still open.
    pub(crate) fn reopened(&self, env: &Env<WithoutTls>) -> Self {
        let found = Self::of(env, &self.path, Arc::clone(&self.state), Some(self));
        // Unless the first mapping is known, the two can't be distinguished.
        Self { addresses: self.addresses.and(found.addresses), ..found }
    }

    /// Returns the mapped memory. `_env` must be the environment that this mapping was found for.
    pub(crate) fn memory<'e>(&self, _env: &'e Env<WithoutTls>) -> Option<Memory<'e>> {
        self.addresses.map(|(first, end)| Memory { first, end, env: PhantomData })
    }

    /// Returns the file offset of an LMDB value, and the page size. `None` if the mapping is unknown, or if the value
    /// is in a transaction's dirty pages.
    pub(crate) fn place(&self, value: &[u8]) -> Option<(u64, u64)> {
        let ((first, end), start) = (self.addresses?, value.as_ptr() as usize);
        (first..end).contains(&start).then(|| ((start - first) as u64, self.page_bytes as u64))
    }
}

impl<'e> Memory<'e> {
    /// Bytes of the file; `None` if they are not mapped. They must lie within the file, and the caller must hold a read
    /// transaction while it uses them.
    #[allow(unsafe_code)]
    pub(crate) fn read(self, at: u64, length: usize) -> Option<&'e [u8]> {
        let start = self.first.checked_add(usize::try_from(at).ok()?)?;
        if start.checked_add(length)? > self.end {
            return None;
        }
        // SAFETY: the range lies within LMDB's read-only map, which is never resized and stays until the environment is
        // closed. LMDB does not write the pages that a read transaction sees: it gives out its own values on the same
        // terms.
        Some(unsafe { slice::from_raw_parts(ptr::with_exposed_provenance::<u8>(start), length) })
    }
}
