//! Checks that the bytes of a value lie inside the mapped file. LMDB takes the address and length of a value from its
//! page unchecked; on a damaged page they may point anywhere, and reading there could end the process. Comparing
//! addresses reads nothing.
//!
//! LMDB does not say where it mapped a file, so the operating system is asked. Where it can't tell, only the length of
//! a value is checked.

use std::{fs, path::Path};

use heed::{Env, WithoutTls};

/// The longest possible record: seven owners' worth of the longest object of the largest configurable value, and its
/// head.
const RECORD_BYTES_MAX: usize = 8 * (16 << 20);

/// Where an environment's file is mapped.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mapping {
    first: Option<usize>,
    page_bytes: usize,
}

impl Mapping {
    /// Finds the mapping of an open environment; `other` is an earlier mapping of the same file.
    pub(super) fn of(env: &Env<WithoutTls>, file: &Path, other: Option<&Self>) -> Self {
        let page_bytes = env.unnamed_database_stat().page_size as usize;
        let first = fs::read_to_string("/proc/self/maps").ok().and_then(|maps| {
            let file = file.to_str()?;
            // address-end permissions offset device inode path
            maps.lines().find_map(|line| {
                let (numbers, _) = line.split_once(file).filter(|(_, behind)| behind.is_empty())?;
                let (first, rest) = numbers.split_once('-')?;
                let is_start = rest.split_whitespace().nth(2).is_some_and(|offset| offset.bytes().all(|b| b == b'0'));
                let first = usize::from_str_radix(first, 16).ok().filter(|_| is_start);
                first.filter(|_| other.is_none_or(|other| other.first != first))
            })
        });
        Self { first, page_bytes }
    }

    /// The current bounds. A snapshot that was taken before this call sees only pages within them.
    pub(super) fn bounds(&self, env: &Env<WithoutTls>) -> Bounds {
        let info = env.info();
        let Some(first) = self.first else { return Bounds { first: 0, end: usize::MAX, page_bytes: self.page_bytes } };
        Bounds { first, end: first + (info.last_page_number + 1) * self.page_bytes, page_bytes: self.page_bytes }
    }
}

/// The addresses of a file's pages.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    first: usize,
    end: usize,
    page_bytes: usize,
}

impl Bounds {
    /// Where in the file a value begins, and the length of a page; `None` if that is unknown, or a transaction has the value in memory.
    pub(super) fn place(&self, value: &[u8]) -> Option<(u64, u64)> {
        let is_mapped = self.first > 0 && self.contains(value);
        is_mapped.then(|| ((value.as_ptr() as usize - self.first) as u64, self.page_bytes as u64))
    }

    /// Whether a value from a read transaction lies within the file's pages.
    pub(super) fn contains(&self, value: &[u8]) -> bool {
        let start = value.as_ptr() as usize;
        value.len() <= RECORD_BYTES_MAX
            && start >= self.first
            && start.checked_add(value.len()).is_some_and(|end| end <= self.end)
    }
}
