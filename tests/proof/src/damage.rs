//! Injects silent corruption by changing bytes of records in the `data.mdb` of a stopped node.

use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::Path,
};

use bytes::Bytes;
use dynamo::{ident::StoreKey, random::Random, record};
use quorate_tests::cluster::data_files;

/// Length of the prefix that identifies a record on disk. It is unique, because records start with a checksum.
const HEAD_BYTES: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    Bit,
    Noise,
    Zeros,
}

impl Harm {
    pub const ALL: [Self; 3] = [Self::Bit, Self::Noise, Self::Zeros];
}

/// Damages every copy of the records of some keys in a stopped node's directory, in one of several ways; `records` are
/// the node's records. Returns the keys that were found on disk and damaged.
pub fn records(
    directory: &Path,
    records: &BTreeMap<StoreKey, Bytes>,
    keys: &[StoreKey],
    random: &mut Random,
) -> io::Result<Vec<StoreKey>> {
    let stored = |record: &Bytes| record::pack(record, &mut Vec::new()).unwrap_or(record).to_vec();
    let records: BTreeMap<_, _> = keys.iter().filter_map(|key| Some((*key, stored(records.get(key)?)))).collect();
    let wanted: BTreeMap<&[u8], &StoreKey> =
        keys.iter().filter_map(|key| Some((records.get(key)?.get(..HEAD_BYTES)?, key))).collect();
    let mut harmed = Vec::new();
    for path in data_files(directory)? {
        let file = fs::read(&path)?;
        let out = OpenOptions::new().write(true).open(&path)?;
        for at in 0..file.len().saturating_sub(HEAD_BYTES) {
            // Most positions in the file don't match, and this lookup rejects them cheaply.
            let Some(key) = wanted.get(&file[at..at + HEAD_BYTES]) else { continue };
            let record = &records[*key];
            if file[at..].starts_with(record) {
                let mut bytes = record.clone();
                harm(&mut bytes, random);
                out.write_all_at(&bytes, at as u64)?;
                harmed.push(**key);
            }
        }
        out.sync_all()?;
    }
    harmed.sort_unstable();
    harmed.dedup();
    Ok(harmed)
}

fn harm(bytes: &mut [u8], random: &mut Random) {
    let before = bytes.to_vec();
    let at = random.index(bytes.len());
    match random.choose(&Harm::ALL) {
        Harm::Bit => bytes[at] ^= 1 << random.below(8),
        Harm::Noise => bytes[at..].iter_mut().take(32).for_each(|byte| *byte = random.next_u64() as u8),
        Harm::Zeros => bytes[at..].fill(0),
    }
    if bytes == before {
        bytes[at] ^= 1;
    }
}
