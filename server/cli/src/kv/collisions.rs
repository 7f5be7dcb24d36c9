//! Detects records in the input of `kv load` that have the same key as an earlier record.
//!
//! The first keys are kept in memory, where a repeat is found at once. The hashes of further keys go to temporary files,
//! which are checked one by one at the end.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, BufWriter, Read, Seek, Write},
    mem,
};

use dynamo::operation::value_hash;
use import::{Line, Origin, Record};

use crate::{encoding::key_cell, output};

/// Maximum number of keys kept in memory (about 8 MB).
const KEYS_IN_MEMORY: usize = 200_000;

/// Number of temporary files. Each must fit in memory; with a billion records, each has 375 MB.
const FILES: usize = 64;

/// A temporary file's entry is the hash of a key, followed by the digest of its record.
const KEY_BYTES: usize = 16;
const ENTRY_BYTES: usize = KEY_BYTES + 8;

/// The digest of a record in Quorate's own format, which may replace an earlier one on purpose.
const REPLACEABLE: u64 = 0;

const ADVICE: &str = "if two fields identify a record, use --group-field PARTITION_KEY --key-field SORT_KEY";

#[derive(Debug, Default)]
pub(super) struct Collisions {
    /// Number of records that replaced an earlier record with the same key.
    pub(super) repeated: u64,
    /// Whether one of them replaced a different row of a table or an export.
    has_dropped: bool,
    example: Option<String>,
    /// By the hash of a key: the digest of its record.
    seen: HashMap<u128, u64>,
    files: Vec<BufWriter<File>>,
    has_rows: bool,
    failure: Option<io::Error>,
}

impl Collisions {
    /// Checks a record for a repeated key. A record from another store's export is refused if a different record had
    /// the same key. Otherwise the last record wins.
    pub(super) fn check(&mut self, record: Record, origin: &Origin) -> Line {
        let (hash, name) = (record.name_hash(), || key_cell(record.address().name()));
        let digest =
            origin.digest.unwrap_or_else(|| if origin.is_own_format { REPLACEABLE } else { digest_of(&record) });
        self.has_rows |= digest != REPLACEABLE;
        match self.seen.get(&hash).copied() {
            Some(earlier) if origin.digest.is_some() && is_dropped(earlier, digest) => {
                return Line::Bad(format!("another record has the same key {}; {ADVICE}", name()));
            }
            Some(earlier) => {
                self.count_repeat(earlier, digest);
                self.example.get_or_insert_with(|| format!(", such as {}", name()));
            }
            None if self.seen.len() < KEYS_IN_MEMORY => _ = self.seen.insert(hash, digest),
            None if self.failure.is_none() => self.failure = self.spill(hash, digest).err(),
            None => {}
        }
        Line::Record(record)
    }

    /// After the last record: reports repeated keys, as a gap if rows may have been dropped and otherwise as a warning.
    pub(super) fn gap(&mut self) -> Option<String> {
        let (text, is_gap) = match self.failure.take().map_or_else(|| self.check_files(), Err) {
            Ok(()) if self.repeated == 0 => return None,
            Ok(()) => {
                let (count, example) = (output::grouped(self.repeated), self.example.as_deref().unwrap_or_default());
                let text = format!("{count} records have the same key as an earlier one and replace it{example}");
                (format!("{text}; {ADVICE}"), self.has_dropped)
            }
            Err(error) => {
                let advice = "set TMPDIR to a directory with free space, and check with --dry-run";
                (format!("can't check all records for repeated keys: {error}; {advice}"), self.has_rows)
            }
        };
        if !is_gap {
            eprintln!("warning: {text}");
        }
        is_gap.then_some(text)
    }

    fn count_repeat(&mut self, earlier: u64, later: u64) {
        self.repeated += 1;
        self.has_dropped |= is_dropped(earlier, later);
    }

    fn spill(&mut self, hash: u128, digest: u64) -> io::Result<()> {
        while self.files.len() < FILES {
            self.files.push(BufWriter::new(tempfile::tempfile()?));
        }
        let file = &mut self.files[hash as usize % FILES];
        file.write_all(&hash.to_be_bytes())?;
        file.write_all(&digest.to_be_bytes())
    }

    /// Counts the repeats in the files.
    fn check_files(&mut self) -> io::Result<()> {
        for mut file in mem::take(&mut self.files) {
            let mut bytes = Vec::new();
            file.rewind()?;
            file.get_mut().read_to_end(&mut bytes)?;
            let entries = bytes.as_chunks_mut::<ENTRY_BYTES>().0;
            entries.sort_unstable();
            for pair in entries.windows(2).filter(|pair| pair[0][..KEY_BYTES] == pair[1][..KEY_BYTES]) {
                self.count_repeat(digest_in(&pair[0]), digest_in(&pair[1]));
            }
        }
        Ok(())
    }
}

fn is_dropped(earlier: u64, later: u64) -> bool {
    earlier != later && earlier != REPLACEABLE && later != REPLACEABLE
}

fn digest_in(entry: &[u8; ENTRY_BYTES]) -> u64 {
    u64::from_be_bytes(*entry.last_chunk().expect("an entry ends with its digest"))
}

/// A digest of the values, in any order of siblings.
fn digest_of(record: &Record) -> u64 {
    let digests =
        record.values.iter().map(|value| value_hash(&value.bytes) as u64 ^ value.expires_unix_ms.unwrap_or(0));
    digests.fold(0, u64::wrapping_add)
}

#[cfg(test)]
mod tests {
    use import::{Origin, Record};

    use super::{Collisions, KEYS_IN_MEMORY};

    #[test]
    fn different_rows_with_one_key_are_a_gap_also_after_the_memory_is_full() {
        for known in [0, KEYS_IN_MEMORY as u128] {
            for (values, is_own_format, is_lost) in
                [(["1", "1"], false, false), (["1", "2"], false, true), (["1", "2"], true, false)]
            {
                let seen = (0..known).map(|hash| (hash, 0)).collect();
                let mut collisions = Collisions { seen, ..Collisions::default() };
                for value in values {
                    let text = format!(r#"{{"key":"a","value":"{value}"}}"#);
                    collisions
                        .check(Record::parse(text.as_bytes()).unwrap(), &Origin { is_own_format, ..Origin::default() });
                }
                assert_eq!((collisions.gap().is_some(), collisions.repeated), (is_lost, 1));
            }
        }
    }
}
