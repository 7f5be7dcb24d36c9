//! Validates the two header ("meta") pages of an LMDB file, using plain reads before LMDB maps it.
//!
//! LMDB checks only a magic number and a version. It trusts the other fields, which give the roots and the file's
//! length, so a corrupt header can silently lose a whole tree. This module checks every field that has a known
//! constraint. The fields and offsets are those of LMDB data format 1 on 64-bit machines, in native byte order.
//!
//! LMDB uses the page of the newer transaction. On the other page, only the numbers can be checked and not the roots:
//! when a commit can't write its header, LMDB restores the old numbers beside the new roots, so that the page is not
//! used (`mdb_env_write_meta`).

use std::{fs::File, io, os::unix::fs::FileExt, path::Path};

use super::page::{half, long};
use crate::error::OpenError;

/// The fields of a valid header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) page_bytes: u64,
    /// The last page number, according to the active header.
    pub(crate) last_page: u64,
    /// The page number of the active header: 0 or 1.
    pub(crate) in_use: u64,
}

impl Header {
    pub(crate) fn end(&self) -> u64 {
        (self.last_page + 1) * self.page_bytes
    }
}

const PAGE_HEAD_BYTES: usize = 16;
const META_BYTES: usize = 136;
const FLAG_META: u16 = 0x08;
const MAGIC: u32 = 0xbeef_c0de;
const DATA_VERSION: u32 = 1;
const NO_PAGE: u64 = u64::MAX;

/// LMDB's own bound on the height of a tree.
const DEPTH_MAX: u16 = 32;

type MetaPage = [u8; PAGE_HEAD_BYTES + META_BYTES];

struct Meta {
    page_bytes: u64,
    last_page: u64,
    transaction: u64,
}

/// Reads and checks the headers of an LMDB file.
pub(crate) fn read(path: &Path, file: &File) -> Result<Header, OpenError> {
    let damaged = |detail: &str| OpenError::Damaged { path: path.to_owned(), detail: format!("header: {detail}") };
    let page_of = |offset: u64| read_page(file, offset).map_err(|_| damaged("it is truncated"));
    let even_page = page_of(0)?;
    let even = read_numbers(&even_page, 0).map_err(damaged)?;
    let odd_page = page_of(even.page_bytes)?;
    let odd = read_numbers(&odd_page, 1).map_err(damaged)?;
    if even.page_bytes != odd.page_bytes {
        return Err(damaged("its two copies disagree about the page size"));
    }
    // Commits write the two pages alternately, so their transaction IDs are consecutive; initially both are 0.
    let is_odd_newer = even.transaction < odd.transaction;
    let (older, newer, newer_page) = if is_odd_newer { (&even, &odd, &odd_page) } else { (&odd, &even, &even_page) };
    let neighbours = newer.transaction - older.transaction == 1 || newer.transaction == 0;
    if !neighbours || even.transaction % 2 != 0 || (odd.transaction % 2 != 1 && odd.transaction != 0) {
        return Err(damaged("its two copies are not from consecutive transactions"));
    }
    if newer.last_page < older.last_page {
        return Err(damaged("the newer copy has fewer pages than the older"));
    }
    check_trees(newer_page, newer.last_page).map_err(damaged)?;
    Ok(Header { page_bytes: newer.page_bytes, last_page: newer.last_page, in_use: u64::from(is_odd_newer) })
}

/// Makes durable what an earlier process may have left in the kernel's cache, for example by dying within a commit. The
/// node reports to its peers what the file holds, and they may delete their own copies because of that.
pub(crate) fn make_durable(file: &File, header: &Header) -> io::Result<()> {
    if file.sync_data().is_ok() {
        return Ok(());
    }
    // After a failed flush the kernel counts the pages as written. The roots in use were durable before their header
    // was written, so only the header pages can differ from the disk; writing them again makes the kernel try once
    // more.
    for offset in [0, header.page_bytes] {
        file.write_all_at(&read_page(file, offset)?, offset)?;
    }
    file.sync_data()
}

fn read_page(file: &File, offset: u64) -> io::Result<MetaPage> {
    let mut bytes = [0; PAGE_HEAD_BYTES + META_BYTES];
    file.read_exact_at(&mut bytes, offset).map(|()| bytes)
}

fn read_numbers(page: &MetaPage, number: u64) -> Result<Meta, &'static str> {
    if long(page, 0) != number || half(page, 10) != FLAG_META {
        return Err("not a header page");
    }
    if word(page, 16) != MAGIC {
        return Err("the magic number is wrong; this is not an LMDB file");
    }
    if word(page, 20) != DATA_VERSION {
        return Err("the data version is unknown");
    }
    let (address, map_bytes) = (long(page, 24), long(page, 32));
    let page_bytes = u64::from(word(page, 40));
    let (last_page, transaction) = (long(page, 136), long(page, 144));
    if !page_bytes.is_power_of_two() || !(512..=65_536).contains(&page_bytes) {
        return Err("the page size is invalid");
    }
    if address != 0 || last_page < 1 || last_page >= map_bytes.max(1) / page_bytes.max(1) + 2 || last_page >= 1 << 48 {
        return Err("the page count is invalid");
    }
    Ok(Meta { page_bytes, last_page, transaction })
}

/// Whether the two trees of a header page (the free pages and the tables) are possible.
fn check_trees(page: &MetaPage, last_page: u64) -> Result<(), &'static str> {
    for tree in [40, 88] {
        let (depth, root, entries) = (half(page, tree + 6), long(page, tree + 40), long(page, tree + 32));
        let pages = long(page, tree + 8)
            .checked_add(long(page, tree + 16))
            .and_then(|pages| pages.checked_add(long(page, tree + 24)));
        let is_empty = root == NO_PAGE;
        if is_empty != (depth == 0) || is_empty != (entries == 0) || depth > DEPTH_MAX {
            return Err("a tree's depth, root and entry count are inconsistent");
        }
        if !is_empty && !(2..=last_page).contains(&root) || pages.is_none_or(|pages| pages > last_page) {
            return Err("a tree lies outside the file");
        }
    }
    Ok(())
}

fn word(page: &MetaPage, at: usize) -> u32 {
    u32::from_ne_bytes([page[at], page[at + 1], page[at + 2], page[at + 3]])
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::{long, make_durable, read, read_page};

    fn sound_file(directory: &std::path::Path) -> std::path::PathBuf {
        let tables = crate::lmdb::tables::Environment::open(directory, 1 << 24).unwrap();
        for round in 0..3_u8 {
            let mut transaction = tables.env.write_txn().unwrap();
            tables.metadata.put(&mut transaction, b"round", &[round; 100]).unwrap();
            transaction.commit().unwrap();
        }
        directory.join("data.mdb")
    }

    #[test]
    fn a_header_lmdb_wrote_is_sound_and_every_flipped_bit_of_its_rules_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let path = sound_file(directory.path());
        let file = std::fs::File::options().read(true).write(true).open(&path).unwrap();
        let header = read(&path, &file).unwrap();
        assert_eq!(header.page_bytes, 4096);
        assert!(file.metadata().unwrap().len() >= header.end());
        // Page number, flags, magic, version, address, page size, the last page and the transaction, of both copies, in
        // their high bytes: what a header check can know. Low bits of counters need the tree, see `Tables`. Roots count
        // where they are in use.
        let numbers = [7, 10, 16, 19, 20, 24, 31, 41, 42, 43, 143, 151];
        let newer = if transaction_of(&file, 0) > transaction_of(&file, 4096) { 0 } else { 4096 };
        for copy in [0, 4096] {
            let roots: &[u64] = if copy == newer { &[87, 135] } else { &[] };
            for at in numbers.iter().chain(roots) {
                let mut byte = [0];
                file.read_exact_at(&mut byte, copy + at).unwrap();
                file.write_all_at(&[byte[0] ^ 0x40], copy + at).unwrap();
                assert!(read(&path, &file).is_err(), "byte {at} of the copy at {copy}");
                file.write_all_at(&byte, copy + at).unwrap();
            }
        }
        read(&path, &file).unwrap();
    }

    fn transaction_of(file: &std::fs::File, copy: u64) -> u64 {
        long(&read_page(file, copy).unwrap(), 144)
    }

    #[test]
    fn a_page_that_a_failed_commit_left_is_not_looked_at() {
        let directory = tempfile::tempdir().unwrap();
        let path = sound_file(directory.path());
        let file = std::fs::File::options().read(true).write(true).open(&path).unwrap();
        let before = read(&path, &file).unwrap();
        let older = if transaction_of(&file, 0) < transaction_of(&file, 4096) { 0 } else { 4096 };
        // Roots far behind the last page that the old numbers know of, as those of a transaction that made the file
        // longer.
        for root in [80, 128] {
            file.write_all_at(&(before.last_page + 1_000).to_ne_bytes(), older + root).unwrap();
        }
        assert_eq!(read(&path, &file).unwrap(), before);
        make_durable(&file, &before).unwrap();
        let tables = crate::lmdb::tables::Environment::open(directory.path(), 1 << 24).unwrap();
        let transaction = tables.env.read_txn().unwrap();
        assert_eq!(tables.metadata.get(&transaction, b"round").unwrap(), Some(&[2; 100][..]));
    }

    #[test]
    fn a_file_cut_inside_its_header_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = sound_file(directory.path());
        for length in [0, 100, 4095, 4096, 4200] {
            let file = std::fs::File::options().read(true).write(true).open(&path).unwrap();
            file.set_len(length).unwrap();
            assert!(read(&path, &file).is_err(), "cut at {length}");
        }
    }
}
