//! Reads and writes metadata entries: small, named, checksummed values that describe the node, the data directory or a
//! shard. On disk, their table is called `stamps`.

use std::path::Path;

use heed::{RoTxn, RwTxn};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::schema::Table;
use crate::error::OpenError;

const METADATA_FORMAT: u8 = 1;
const METADATA_HEAD_BYTES: usize = 17;

/// Stores a metadata entry.
pub(crate) fn put_metadata(
    metadata: &Table,
    transaction: &mut RwTxn<'_>,
    name: &str,
    content: &[u8],
) -> heed::Result<()> {
    metadata.put(transaction, name.as_bytes(), &encode_metadata(name, content))
}

/// A metadata entry: `format u8 | xxh3-128 over the rest, seeded by the name | content`.
pub(crate) fn encode_metadata(name: &str, content: &[u8]) -> Vec<u8> {
    let mut metadata_entry = Vec::with_capacity(METADATA_HEAD_BYTES + content.len());
    metadata_entry.push(METADATA_FORMAT);
    metadata_entry.extend_from_slice(&metadata_checksum(name, content).to_le_bytes());
    metadata_entry.extend_from_slice(content);
    metadata_entry
}

/// Reads a metadata entry that must exist, because all of them were written when the directory was created.
pub(crate) fn metadata_entry<'t>(
    path: &Path,
    metadata: &Table,
    transaction: &'t RoTxn<'_>,
    name: &str,
) -> Result<&'t [u8], OpenError> {
    let detail = format!("the metadata entry {name:?} is missing");
    metadata_if_any(path, metadata, transaction, name)?
        .ok_or_else(|| OpenError::Damaged { path: path.to_owned(), detail })
}

/// Reads a metadata entry that may not exist.
pub(crate) fn metadata_if_any<'t>(
    path: &Path,
    metadata: &Table,
    transaction: &'t RoTxn<'_>,
    name: &str,
) -> Result<Option<&'t [u8]>, OpenError> {
    let (key, failed) = (name.as_bytes(), |error: heed::Error| OpenError::engine(path, "read a metadata entry")(error));
    if let Some(metadata_entry) = metadata.get(transaction, key).map_err(failed)? {
        return parse_metadata(path, name, metadata_entry).map(Some);
    }
    for neighbour in [metadata.get_lower_than(transaction, key), metadata.get_greater_than(transaction, key)] {
        let Some((other, metadata_entry)) = neighbour.map_err(failed)? else { continue };
        let differences = other.iter().zip(key).filter(|(left, right)| left != right).count();
        if other.len() == key.len() && differences == 1 && metadata_content(name, metadata_entry).is_some() {
            let detail = format!("the name of the metadata entry {name:?} is damaged");
            return Err(OpenError::Damaged { path: path.to_owned(), detail });
        }
    }
    Ok(None)
}

/// The content of a metadata entry, or why it can't be used.
pub(crate) fn parse_metadata<'s>(path: &Path, name: &str, metadata_entry: &'s [u8]) -> Result<&'s [u8], OpenError> {
    let damaged = |detail: String| OpenError::Damaged { path: path.to_owned(), detail };
    if metadata_entry.len() < METADATA_HEAD_BYTES {
        return Err(damaged(format!("the metadata entry {name:?} is truncated")));
    }
    if metadata_entry[0] != METADATA_FORMAT {
        let known = format!("metadata format {METADATA_FORMAT}");
        return Err(OpenError::OtherFormat {
            path: path.to_owned(),
            found: format!("metadata format {}", metadata_entry[0]),
            known,
        });
    }
    metadata_content(name, metadata_entry)
        .ok_or_else(|| damaged(format!("the metadata entry {name:?} does not match its checksum")))
}

/// The content of a metadata entry; `None` if it is damaged.
pub(crate) fn metadata_content<'s>(name: &str, metadata_entry: &'s [u8]) -> Option<&'s [u8]> {
    let (head, content) = metadata_entry.split_at_checked(METADATA_HEAD_BYTES)?;
    (head[0] == METADATA_FORMAT && head[1..] == metadata_checksum(name, content).to_le_bytes()).then_some(content)
}

fn metadata_checksum(name: &str, content: &[u8]) -> u128 {
    xxh3_128_with_seed(content, name.bytes().fold(0, |seed, byte| seed << 8 ^ u64::from(byte)))
}
