//! The LMDB environments and their tables at one glance: names, keys, values, and how they are opened.
//!
//! | environment | table | key | value |
//! |---|---|---|---|
//! | shard | `records` | store key, 32 bytes | a long record ([`dynamo::record`]) |
//! | shard | `blocks` | the last store key in it | short records ([`super::packing`]) |
//! | shard | `partitions` | bits u8, prefix u32 big-endian | row ([`dynamo::replica::PartitionRow`]) |
//! | shard | `changes` | position u64 big-endian | changes of the hash trees up to this position ([`super::change_log`]) |
//! | shard | `trees` | bits u8, prefix u64 big-endian | stored copy of a hash tree's node ([`dynamo::merkle`]) |
//! | shard | `stamps` | name | stamp: the shard's number and directory, where it was closed, the journal's position, the number of records in blocks, and the bytes of each bucket |
//! | node | `stamps` | name | stamp: the node's identity, its layouts, and what else it stores of the cluster's state |
//!
//! A *stamp* is a small value with a name and a checksum that describes the node, the directory or a shard. The tables
//! of the hints are described in [`super::hints`].

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt,
    path::Path,
    sync::Arc,
};

use dynamo::peer::TreePath;
use heed::{CommitOrAbort, Database, Env, EnvFlags, EnvOpenOptions, RoTxn, RwTxn, WithoutTls, types};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::{
    bounds::Mapping,
    error::OpenError,
    header,
    pages::{self, FileState, Findings, PageError},
    readable::Reopen,
    reader_table::ReaderTable,
    view::Journalled,
};

/// A table that maps bytes to bytes.
pub(super) type Table = Database<'static, types::Bytes, types::Bytes>;

/// LMDB's name for the data file of an environment.
pub(super) const DATA_FILE: &str = "data.mdb";

/// Address space for a shard without a size limit: much more than any disk, so that it never has to be resized, which
/// LMDB allows only while no transaction runs.
pub(super) const MAP_BYTES: u64 = 1 << 40;

/// LMDB requires whole pages; this is a multiple of every page size.
const MAP_ROUND_BYTES: u64 = 64 << 10;

pub(super) const RECORDS: &str = "records";
pub(super) const BLOCKS: &str = "blocks";
pub(super) const PARTITIONS: &str = "partitions";
pub(super) const CHANGES: &str = "changes";
pub(super) const TREES: &str = "trees";
pub(super) const STAMPS: &str = "stamps";
const TABLES_MAX: u32 = 8;

/// The stamp of a shard with the position at which it was closed.
pub(super) const STAMP_CLOSED: &str = "closed";

/// The stamp of a shard with the number of records in its blocks. It is created together with their table.
pub(super) const STAMP_IN_BLOCKS: &str = "blocked";

/// A value that shrinks by more than this, an eighth of a page, may leave its page too empty.
const SHRINK_BYTES: usize = 512;

/// The most snapshots at a time. Each worker has one per shard, and background work has a few. LMDB's default of 126 is
/// too small for that, and each reader costs only 64 bytes.
pub(super) const READERS_MAX: u32 = 2048;

/// Zeros after the last page of a file. A damaged offset inside a page may point up to 64 KiB further. Beyond the
/// file's end that would be a SIGBUS; here it is only a wrong checksum.
const SLACK_BYTES: u64 = 128 << 10;

const STAMP_FORMAT: u8 = 1;
const STAMP_HEAD_BYTES: usize = 17;

/// The node's environment, which has only a table of stamps.
#[derive(Clone, Debug)]
pub(super) struct Environment {
    pub(super) env: Env<WithoutTls>,
    pub(super) stamps: Table,
    pub(super) state: Arc<FileState>,
    /// The data file, for reserving space.
    pub(super) file: Arc<File>,
}

#[derive(Clone, Debug)]
pub(super) struct Tables {
    pub(super) env: Env<WithoutTls>,
    pub(super) records: Table,
    pub(super) blocks: Table,
    pub(super) partitions: Table,
    pub(super) changes: Table,
    pub(super) trees: Table,
    pub(super) stamps: Table,
    pub(super) mapping: Mapping,
    /// The data file, for reading it page by page.
    pub(super) file: Arc<File>,
}

impl Environment {
    /// Opens an environment, or creates it in an empty or absent directory, with its table of stamps.
    pub(super) fn open(directory: &Path, map_bytes: u64) -> Result<Self, OpenError> {
        let (env, state) = open_environment(directory, map_bytes, EnvFlags::empty())?;
        let create = || {
            env.create_databases_and_commit(env.write_txn()?, |opener, transaction| -> heed::Result<_> {
                Ok(CommitOrAbort::<_, ()>::Commit(opener.create_database(transaction, Some(STAMPS))?))
            })
        };
        let stamps = create().map_err(OpenError::engine(directory, "open its tables"))?.unwrap_commit();
        let file = env.try_clone_inner_file().map_err(OpenError::engine(directory, "share the data file"))?;
        Ok(Self { env, stamps, state, file: Arc::new(file) })
    }
}

impl Reopen for Environment {
    fn env(&self) -> &Env<WithoutTls> {
        &self.env
    }

    fn reopen(&self) -> Result<Self, OpenError> {
        let (env, [stamps]) = reopen(&self.env, [STAMPS])?;
        Ok(Self { env, stamps, state: Arc::clone(&self.state), file: Arc::clone(&self.file) })
    }
}

impl Tables {
    /// Creates the environment of a shard, or its missing tables.
    pub(super) fn create(directory: &Path, map_bytes: u64) -> Result<Self, OpenError> {
        let Environment { env, state, .. } = Environment::open(directory, map_bytes)?;
        let create = || {
            env.create_databases_and_commit(env.write_txn()?, |opener, transaction| -> heed::Result<_> {
                for name in [RECORDS, PARTITIONS, CHANGES, TREES] {
                    opener.create_database::<types::Bytes, types::Bytes>(transaction, Some(name))?;
                }
                Ok(CommitOrAbort::<_, ()>::Commit(()))
            })
        };
        create().map_err(OpenError::engine(directory, "create its tables"))?;
        Self::new(env, state)
    }

    /// Opens the environment of a shard. A missing table is damage, and is not created again.
    pub(super) fn open(directory: &Path, map_bytes: u64) -> Result<Self, OpenError> {
        let path = directory.join(DATA_FILE);
        if !path.exists() {
            return Err(OpenError::Missing { path });
        }
        // Keys are hashes, so the pages around a missing one would only push others out of memory (`read_ahead` fetches the right ones).
        let (env, state) = open_environment(directory, map_bytes, EnvFlags::NO_READ_AHEAD)?;
        Self::new(env, state)
    }

    /// Writes only to a shard that has never had a table of blocks.
    fn new(env: Env<WithoutTls>, state: Arc<FileState>) -> Result<Self, OpenError> {
        let path = env.path().join(DATA_FILE);
        let [records, partitions, changes, trees, stamps] =
            open_tables(&env, [RECORDS, PARTITIONS, CHANGES, TREES, STAMPS])?;
        let file = env.try_clone_inner_file().map_err(OpenError::engine(&path, "share the data file"))?;
        if open_tables(&env, [BLOCKS]).is_err() {
            add_blocks(&env, &stamps).map_err(OpenError::of_write(&path, &file, "create the table of blocks"))?;
        }
        let [blocks] = open_tables(&env, [BLOCKS])?;
        let mapping = Mapping::of(&env, &path, state, None);
        let tables = Self { env, records, blocks, partitions, changes, trees, stamps, mapping, file: Arc::new(file) };
        pages::seal(&tables);
        Ok(tables)
    }
}

/// Does nothing if the stamp shows that the table was lost.
fn add_blocks(env: &Env<WithoutTls>, stamps: &Table) -> heed::Result<()> {
    let read = env.read_txn()?;
    if stamps.get(&read, STAMP_IN_BLOCKS.as_bytes())?.is_some() {
        return Ok(());
    }
    drop(read);
    let created = env.create_databases_and_commit(env.write_txn()?, |opener, transaction| -> heed::Result<_> {
        opener.create_database::<types::Bytes, types::Bytes>(transaction, Some(BLOCKS))?;
        put_stamp(stamps, transaction, STAMP_IN_BLOCKS, &0_u64.to_le_bytes())?;
        Ok(CommitOrAbort::<_, ()>::Commit(()))
    });
    created.map(drop)
}

impl Reopen for Tables {
    fn env(&self) -> &Env<WithoutTls> {
        &self.env
    }

    fn reopen(&self) -> Result<Self, OpenError> {
        let (env, [records, blocks, partitions, changes, trees, stamps]) =
            reopen(&self.env, [RECORDS, BLOCKS, PARTITIONS, CHANGES, TREES, STAMPS])?;
        let mapping = self.mapping.reopened(&env, &self.env.path().join(DATA_FILE));
        let file = Arc::clone(&self.file);
        Ok(Self { env, records, blocks, partitions, changes, trees, stamps, mapping, file })
    }
}

impl Journalled for Tables {
    const TABLES: &'static [&'static str] = &[RECORDS, BLOCKS, PARTITIONS, CHANGES, TREES, STAMPS];

    fn table(&self, name: &str) -> Table {
        match name {
            RECORDS => self.records,
            BLOCKS => self.blocks,
            PARTITIONS => self.partitions,
            CHANGES => self.changes,
            TREES => self.trees,
            _ => self.stamps,
        }
    }

    fn file(&self) -> &File {
        &self.file
    }

    fn mapping(&self) -> &Mapping {
        &self.mapping
    }
}

/// The key of a partition's row. When the number of partitions is doubled, the new rows are sorted after the old ones.
pub(super) fn partition_key(prefix: u32, bits: u8) -> [u8; 5] {
    let mut key = [bits; 5];
    key[1..].copy_from_slice(&prefix.to_be_bytes());
    key
}

pub(super) fn parse_partition_key(key: &[u8]) -> Option<(u32, u8)> {
    let (bits, prefix) = key.split_first()?;
    Some((u32::from_be_bytes(prefix.try_into().ok()?), *bits))
}

/// The key of a stored tree node: nodes of wide ranges come first.
pub(super) fn node_key(range: &TreePath) -> [u8; 9] {
    let mut key = [range.bits; 9];
    key[1..].copy_from_slice(&range.prefix.to_be_bytes());
    key
}

pub(super) fn parse_node_key(key: &[u8]) -> Option<TreePath> {
    let (bits, prefix) = key.split_first()?;
    Some(TreePath { prefix: u64::from_be_bytes(prefix.try_into().ok()?), bits: *bits })
}

/// Stores a value. Returns whether there was one before.
pub(super) fn replace(table: &Table, transaction: &mut RwTxn<'_>, key: &[u8], value: &[u8]) -> heed::Result<bool> {
    let before = table.get(transaction, key)?.map(<[u8]>::len);
    // LMDB merges empty pages when it deletes, but not when it replaces: without this, a full store would stay full however much
    // is deleted from it.
    if before.is_some_and(|before| before > value.len() + SHRINK_BYTES) {
        table.delete(transaction, key)?;
    }
    table.put(transaction, key, value)?;
    Ok(before.is_some())
}

/// Stores a stamp.
pub(super) fn put_stamp(stamps: &Table, transaction: &mut RwTxn<'_>, name: &str, content: &[u8]) -> heed::Result<()> {
    stamps.put(transaction, name.as_bytes(), &encode_stamp(name, content))
}

/// A stamp: `format u8 | xxh3-128 over the rest, seeded by the name | content`.
pub(super) fn encode_stamp(name: &str, content: &[u8]) -> Vec<u8> {
    let mut stamp = Vec::with_capacity(STAMP_HEAD_BYTES + content.len());
    stamp.push(STAMP_FORMAT);
    stamp.extend_from_slice(&stamp_checksum(name, content).to_le_bytes());
    stamp.extend_from_slice(content);
    stamp
}

/// Reads a stamp that must exist, because all of them were written when the directory was created.
pub(super) fn stamp<'t>(
    path: &Path,
    stamps: &Table,
    transaction: &'t RoTxn<'_>,
    name: &str,
) -> Result<&'t [u8], OpenError> {
    let detail = format!("the stamp {name:?} is missing");
    stamp_if_any(path, stamps, transaction, name)?.ok_or_else(|| OpenError::Damaged { path: path.to_owned(), detail })
}

/// Reads a stamp that may not exist.
pub(super) fn stamp_if_any<'t>(
    path: &Path,
    stamps: &Table,
    transaction: &'t RoTxn<'_>,
    name: &str,
) -> Result<Option<&'t [u8]>, OpenError> {
    let (key, failed) = (name.as_bytes(), |error: heed::Error| OpenError::engine(path, "read a stamp")(error));
    if let Some(stamp) = stamps.get(transaction, key).map_err(failed)? {
        return parse_stamp(path, name, stamp).map(Some);
    }
    for neighbour in [stamps.get_lower_than(transaction, key), stamps.get_greater_than(transaction, key)] {
        let Some((other, stamp)) = neighbour.map_err(failed)? else { continue };
        let differences = other.iter().zip(key).filter(|(left, right)| left != right).count();
        if other.len() == key.len() && differences == 1 && stamp_content(name, stamp).is_some() {
            let detail = format!("the name of the stamp {name:?} is damaged");
            return Err(OpenError::Damaged { path: path.to_owned(), detail });
        }
    }
    Ok(None)
}

/// The content of a stamp, or why it can't be used.
pub(super) fn parse_stamp<'s>(path: &Path, name: &str, stamp: &'s [u8]) -> Result<&'s [u8], OpenError> {
    let damaged = |detail: String| OpenError::Damaged { path: path.to_owned(), detail };
    if stamp.len() < STAMP_HEAD_BYTES {
        return Err(damaged(format!("the stamp {name:?} is cut")));
    }
    if stamp[0] != STAMP_FORMAT {
        let known = format!("stamp format {STAMP_FORMAT}");
        return Err(OpenError::OtherFormat {
            path: path.to_owned(),
            found: format!("stamp format {}", stamp[0]),
            known,
        });
    }
    stamp_content(name, stamp).ok_or_else(|| damaged(format!("the stamp {name:?} does not match its checksum")))
}

/// The content of a stamp; `None` if it is damaged.
pub(super) fn stamp_content<'s>(name: &str, stamp: &'s [u8]) -> Option<&'s [u8]> {
    let (head, content) = stamp.split_at_checked(STAMP_HEAD_BYTES)?;
    (head[0] == STAMP_FORMAT && head[1..] == stamp_checksum(name, content).to_le_bytes()).then_some(content)
}

fn stamp_checksum(name: &str, content: &[u8]) -> u128 {
    xxh3_128_with_seed(content, name.bytes().fold(0, |seed, byte| seed << 8 ^ u64::from(byte)))
}

/// Opens a failed environment and its tables a second time, for reading only.
pub(super) fn reopen<const N: usize>(
    env: &Env<WithoutTls>,
    names: [&str; N],
) -> Result<(Env<WithoutTls>, [Table; N]), OpenError> {
    let path = env.path().join(DATA_FILE);
    let flags = EnvFlags::READ_ONLY | EnvFlags::NO_LOCK | EnvFlags::NO_SUB_DIR | EnvFlags::NO_READ_AHEAD;
    let env = map(&path, env.info().map_size as u64, flags).map_err(OpenError::engine(&path, "open it to be read"))?;
    let tables = open_tables(&env, names)?;
    Ok((env, tables))
}

fn open_tables<const N: usize>(env: &Env<WithoutTls>, names: [&str; N]) -> Result<[Table; N], OpenError> {
    let path = env.path().join(DATA_FILE);
    let open = || {
        env.open_databases_and_commit(env.read_txn()?, |opener, transaction| -> heed::Result<_> {
            let mut tables = Vec::with_capacity(N);
            for name in names {
                tables.extend(opener.open_database::<types::Bytes, types::Bytes>(transaction, Some(name))?);
            }
            Ok(match <[_; N]>::try_from(tables) {
                Ok(tables) => CommitOrAbort::Commit(tables),
                Err(_) => CommitOrAbort::Abort(()),
            })
        })
    };
    match open().map_err(OpenError::engine(&path, "open its tables"))? {
        CommitOrAbort::Commit(tables) => Ok(tables),
        CommitOrAbort::Abort(()) => Err(OpenError::Damaged { path, detail: "a table is missing".to_owned() }),
    }
}

/// Checks the file of an environment, restores its length if it was truncated, and lets LMDB map it.
fn open_environment(
    directory: &Path,
    map_bytes: u64,
    flags: EnvFlags,
) -> Result<(Env<WithoutTls>, Arc<FileState>), OpenError> {
    fs::create_dir_all(directory).map_err(OpenError::io(directory, "could not create the directory"))?;
    let path = directory.join(DATA_FILE);
    let mut findings = Findings::default();
    let mut least_map_bytes = 0;
    if path.exists() {
        let io = |action| OpenError::io(path.clone(), action);
        let file = File::options().read(true).write(true).open(&path).map_err(io("could not open the data file"))?;
        let header = header::read(&path, &file)?;
        header::make_durable(&file, &header).map_err(io("could not make durable what the data file holds"))?;
        let length = file.metadata().map_err(io("could not inspect the data file"))?.size();
        findings = pages::audit_file(&file, &header).map_err(OpenError::page(&path))?;
        if pages::is_truncated(&file, &header, length) {
            findings.damage = Some(PageError::Content("the file was truncated when it was opened"));
        }
        if length < header.end() + SLACK_BYTES {
            file.set_len(header.end() + SLACK_BYTES).map_err(io("could not extend the data file"))?;
        }
        // With a size limit below what is stored already, there must be space to delete.
        if header.end() > map_bytes {
            least_map_bytes = header.end() + header.end() / 8;
        }
    }
    let map_bytes = map_bytes.max(least_map_bytes).next_multiple_of(MAP_ROUND_BYTES);
    let region = ReaderTable::prepare(directory)?;
    let env = map(directory, map_bytes, flags).map_err(OpenError::engine(&path, "open the environment"))?;
    drop(region);
    Ok((env, Arc::new(FileState::new(findings))))
}

/// Opens and maps an environment.
///
/// LMDB's conditions, and how they are met:
/// * Nothing but LMDB changes the file while it is mapped. The lock on the data directory keeps other nodes out
///   ([`super::lock`]), and this process changes the file in only one other way: it extends the end, which is not mapped.
/// * An environment is open only once per process. heed refuses a second time, and so does the directory's lock. A failed
///   environment is opened a second time without LMDB's locks, for reading only ([`reopen`]): LMDB no longer writes to it,
///   so its readers need no locks.
/// * The file is not on a remote file system: [`super::filesystem::check`].
/// * The process does not fork: child processes are started by `exec` alone, and LMDB opens its files close-on-exec.
/// * LMDB promises nothing about pages that it did not write (damage). So the headers are checked and the file's length is
///   restored before, and LMDB is given only pages that [`super::pages`] has checked.
#[allow(unsafe_code)]
pub(super) fn map(path: &Path, map_bytes: u64, flags: EnvFlags) -> heed::Result<Env<WithoutTls>> {
    let mut options = EnvOpenOptions::new().read_txn_without_tls();
    options.map_size(usize::try_from(map_bytes).unwrap_or(usize::MAX)).max_readers(READERS_MAX).max_dbs(TABLES_MAX);
    // SAFETY: the conditions above. No flag makes a commit asynchronous or maps pages writable.
    unsafe { options.flags(flags).open(path) }
}
