//! Detects records in the input of `kv load` that have the same key as an earlier record.
//!
//! The first keys are kept in memory, where a repeat is found at once. The hashes of further keys go to temporary files,
//! which are checked one by one at the end.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, BufWriter, Read, Seek, Write},
};

use dynamo::operation::value_hash;
use import::{Line, Record};

use crate::{
    encoding::key_cell,
    exit::{CommandError, Exit},
    output,
};

/// Maximum number of keys kept in memory (about 8 MB).
const KEYS_IN_MEMORY: usize = 200_000;

/// Number of temporary files. Each must fit in memory; with a billion records, each has 375 MB.
const FILES: usize = 64;

/// A temporary file's entry is the hash of a key, followed by the digest of its record or 0.
const KEY_BYTES: usize = 16;
const ENTRY_BYTES: usize = KEY_BYTES + 8;

const ADVICE: &str = "if two fields identify a record, use --group-field PARTITION_KEY --key-field SORT_KEY";

#[derive(Debug, Default)]
pub(super) struct Collisions {
    /// Number of records that replaced an earlier record with the same key.
    pub(super) repeated: u64,
    example: Option<String>,
    seen: HashMap<u128, Option<u64>>,
    files: Vec<BufWriter<File>>,
    has_exports: bool,
    failure: Option<io::Error>,
}

impl Collisions {
    /// Checks a record for a repeated key. A record from another store's export has a `digest`, and is refused if a
    /// different record had the same key. Otherwise the last record wins.
    pub(super) fn check(&mut self, record: Record, digest: Option<u64>) -> Line {
        let address = record.address();
        let hash = value_hash(&[&address.bucket[..], b"\0", &address.key[..]].concat());
        self.has_exports |= digest.is_some();
        match (self.seen.get(&hash).copied(), digest) {
            (Some(Some(earlier)), Some(digest)) if earlier != digest => {
                return Line::Bad(format!("another record has the same key {}; {ADVICE}", key_cell(address.name())));
            }
            (Some(_), _) => {
                self.repeated += 1;
                self.example.get_or_insert_with(|| format!(", such as {}", key_cell(address.name())));
            }
            (None, _) if self.seen.len() < KEYS_IN_MEMORY => _ = self.seen.insert(hash, digest),
            (None, _) if self.failure.is_none() => self.failure = self.spill(hash, digest).err(),
            (None, _) => {}
        }
        Line::Record(record)
    }

    /// Reports repeated keys. Fails if exported records may have replaced each other.
    pub(super) fn conclude(&mut self) -> Result<(), CommandError> {
        let lost = self.failure.take().map_or_else(|| self.check_files(), Err);
        if self.repeated > 0 {
            let (count, example) = (output::grouped(self.repeated), self.example.take().unwrap_or_default());
            eprintln!("warning: {count} records have the same key as an earlier one and replace it{example}; {ADVICE}");
        }
        let error = match lost {
            Ok(false) => return Ok(()),
            Ok(true) => CommandError::new(Exit::Different, "different exported records have the same key").next(ADVICE),
            Err(error) => CommandError::failed(format!("can't check all records for repeated keys: {error}"))
                .next("set TMPDIR to a directory with free space, and check with --dry-run"),
        };
        if self.has_exports {
            return Err(error);
        }
        eprintln!("warning: {error}");
        Ok(())
    }

    fn spill(&mut self, hash: u128, digest: Option<u64>) -> io::Result<()> {
        while self.files.len() < FILES {
            self.files.push(BufWriter::new(tempfile::tempfile()?));
        }
        let file = &mut self.files[hash as usize % FILES];
        file.write_all(&hash.to_be_bytes())?;
        file.write_all(&digest.unwrap_or(0).to_be_bytes())
    }

    /// Counts the repeats in the files, and returns whether any are different exported records.
    fn check_files(&mut self) -> io::Result<bool> {
        let mut is_lost = false;
        for mut file in self.files.drain(..) {
            let mut bytes = Vec::new();
            file.rewind()?;
            file.get_mut().read_to_end(&mut bytes)?;
            let entries = bytes.as_chunks_mut::<ENTRY_BYTES>().0;
            entries.sort_unstable();
            for pair in entries.windows(2).filter(|pair| pair[0][..KEY_BYTES] == pair[1][..KEY_BYTES]) {
                self.repeated += 1;
                is_lost |= pair[0] != pair[1] && pair[0][KEY_BYTES..] != [0; 8];
            }
        }
        Ok(is_lost)
    }
}

#[cfg(test)]
mod tests {
    use import::Record;

    use super::{Collisions, KEYS_IN_MEMORY};

    #[test]
    fn repeats_are_found_after_the_memory_is_full() {
        let seen = (0..KEYS_IN_MEMORY as u128).map(|hash| (hash, None)).collect();
        let mut collisions = Collisions { seen, ..Collisions::default() };
        for (digests, is_lost) in [([None, None], false), ([Some(1), Some(1)], false), ([Some(1), Some(2)], true)] {
            collisions.repeated = 0;
            for digest in digests {
                collisions.check(Record::parse(br#"{"key":"a","value":""}"#).unwrap(), digest);
            }
            assert_eq!((collisions.conclude().is_err(), collisions.repeated), (is_lost, 1));
        }
    }
}
