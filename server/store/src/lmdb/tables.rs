//! Opens and creates LMDB environments and their tables, which [`super::schema`] describes.

use std::{fs::File, os::unix::fs::MetadataExt, path::Path, sync::Arc};

use heed::{CommitOrAbort, Env, EnvFlags, EnvOpenOptions, WithoutTls, types};

use super::{
    audit, compression,
    file_state::{FileState, Findings},
    guard, header,
    lock_file::{READERS_MAX, ReaderTable},
    mapping::Mapping,
    metadata::put_metadata,
    schema::{BLOCKS, CHANGES, DATA_FILE, METADATA, METADATA_IN_BLOCKS, PARTITIONS, RECORDS, TREES, Table},
    traits::{Journalled, Reopen},
};
use crate::{
    disk::filesystem,
    error::{OpenError, PageError},
};

/// Map sizes are rounded to this multiple of every page size, because LMDB requires whole pages.
const MAP_ROUND_BYTES: u64 = 64 << 10;

const TABLES_MAX: u32 = 8;

/// Zero padding after the last page of a file. A corrupt offset inside a page may point up to 64 KiB further. Past the
/// file's end that would raise SIGBUS; within the padding it only fails a checksum.
const SLACK_BYTES: u64 = 128 << 10;

/// The node's environment, which has only a table of metadata entries.
#[derive(Clone, Debug)]
pub(crate) struct Environment {
    pub(crate) env: Env<WithoutTls>,
    pub(crate) metadata: Table,
    pub(crate) state: Arc<FileState>,
    /// The data file, for reserving space.
    pub(crate) file: Arc<File>,
}

#[derive(Clone, Debug)]
pub(crate) struct Tables {
    pub(crate) env: Env<WithoutTls>,
    pub(crate) records: Table,
    pub(crate) blocks: Table,
    pub(crate) partitions: Table,
    pub(crate) changes: Table,
    pub(crate) trees: Table,
    pub(crate) metadata: Table,
    pub(crate) mapping: Mapping,
    /// The data file, for reading it page by page.
    pub(crate) file: Arc<File>,
}

impl Environment {
    /// Opens an environment, or creates it in an empty or absent directory, with its table of metadata entries.
    pub(crate) fn open(directory: &Path, map_bytes: u64) -> Result<Self, OpenError> {
        let (env, state) = open_environment(directory, map_bytes, EnvFlags::empty())?;
        let create = || {
            env.create_databases_and_commit(env.write_txn()?, |opener, transaction| -> heed::Result<_> {
                Ok(CommitOrAbort::<_, ()>::Commit(opener.create_database(transaction, Some(METADATA))?))
            })
        };
        let metadata = create().map_err(OpenError::engine(directory, "open its tables"))?.unwrap_commit();
        let file = env.try_clone_inner_file().map_err(OpenError::engine(directory, "share the data file"))?;
        Ok(Self { env, metadata, state, file: Arc::new(file) })
    }
}

impl Reopen for Environment {
    fn env(&self) -> &Env<WithoutTls> {
        &self.env
    }

    fn reopen(&self) -> Result<Self, OpenError> {
        let (env, [metadata]) = reopen(&self.env, &self.env.path().join(DATA_FILE), [METADATA])?;
        Ok(Self { env, metadata, state: Arc::clone(&self.state), file: Arc::clone(&self.file) })
    }
}

impl Tables {
    /// Creates the environment of a shard, or its missing tables.
    pub(crate) fn create(directory: &Path, map_bytes: u64) -> Result<Self, OpenError> {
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
    pub(crate) fn open(directory: &Path, map_bytes: u64) -> Result<Self, OpenError> {
        let path = directory.join(DATA_FILE);
        if !path.exists() {
            return Err(OpenError::Missing { path });
        }
        // Keys are hashes, so the pages around a missing one would only push others out of memory (`prefetch` fetches
        // the right ones).
        let (env, state) = open_environment(directory, map_bytes, EnvFlags::NO_READ_AHEAD)?;
        Self::new(env, state)
    }

    /// Writes only to a shard that has never had a table of blocks.
    fn new(env: Env<WithoutTls>, state: Arc<FileState>) -> Result<Self, OpenError> {
        let path = env.path().join(DATA_FILE);
        let [records, partitions, changes, trees, metadata] =
            open_tables(&env, [RECORDS, PARTITIONS, CHANGES, TREES, METADATA])?;
        let file = env.try_clone_inner_file().map_err(OpenError::engine(&path, "share the data file"))?;
        if open_tables(&env, [BLOCKS]).is_err() {
            add_blocks(&env, &metadata).map_err(OpenError::of_write(&path, &file, "create the table of blocks"))?;
        }
        let [blocks] = open_tables(&env, [BLOCKS])?;
        let mapping = Mapping::of(&env, &path, state, None);
        let tables = Self { env, records, blocks, partitions, changes, trees, metadata, mapping, file: Arc::new(file) };
        guard::seal(&tables);
        compression::open(&tables);
        Ok(tables)
    }
}

/// Does nothing if the metadata entry shows that the table was lost.
fn add_blocks(env: &Env<WithoutTls>, metadata: &Table) -> heed::Result<()> {
    let read = env.read_txn()?;
    if metadata.get(&read, METADATA_IN_BLOCKS.as_bytes())?.is_some() {
        return Ok(());
    }
    drop(read);
    let created = env.create_databases_and_commit(env.write_txn()?, |opener, transaction| -> heed::Result<_> {
        opener.create_database::<types::Bytes, types::Bytes>(transaction, Some(BLOCKS))?;
        put_metadata(metadata, transaction, METADATA_IN_BLOCKS, &0_u64.to_le_bytes())?;
        Ok(CommitOrAbort::<_, ()>::Commit(()))
    });
    created.map(drop)
}

impl Reopen for Tables {
    fn env(&self) -> &Env<WithoutTls> {
        &self.env
    }

    fn reopen(&self) -> Result<Self, OpenError> {
        let (env, [records, blocks, partitions, changes, trees, metadata]) =
            reopen(&self.env, &self.mapping.path, [RECORDS, BLOCKS, PARTITIONS, CHANGES, TREES, METADATA])?;
        let mapping = self.mapping.reopened(&env);
        let file = Arc::clone(&self.file);
        Ok(Self { env, records, blocks, partitions, changes, trees, metadata, mapping, file })
    }
}

impl Journalled for Tables {
    const TABLES: &'static [&'static str] = &[RECORDS, BLOCKS, PARTITIONS, CHANGES, TREES, METADATA];

    fn table(&self, name: &str) -> Table {
        match name {
            RECORDS => self.records,
            BLOCKS => self.blocks,
            PARTITIONS => self.partitions,
            CHANGES => self.changes,
            TREES => self.trees,
            _ => self.metadata,
        }
    }

    fn file(&self) -> &Arc<File> {
        &self.file
    }

    fn mapping(&self) -> &Mapping {
        &self.mapping
    }
}

/// Opens a failed environment and its tables a second time, for reading only.
pub(crate) fn reopen<const N: usize>(
    env: &Env<WithoutTls>,
    path: &Path,
    names: [&str; N],
) -> Result<(Env<WithoutTls>, [Table; N]), OpenError> {
    let flags = EnvFlags::READ_ONLY | EnvFlags::NO_LOCK | EnvFlags::NO_SUB_DIR | EnvFlags::NO_READ_AHEAD;
    let env = map(path, env.info().map_size as u64, flags).map_err(OpenError::engine(path, "open it for reading"))?;
    let tables = open_tables(&env, names)?;
    Ok((env, tables))
}

fn open_tables<const N: usize>(env: &Env<WithoutTls>, names: [&str; N]) -> Result<[Table; N], OpenError> {
    open_tables_as(env, names, &env.path().join(DATA_FILE), "open its tables")
}

/// Opens tables, and names `path` and `action` in its errors. A missing table is damage, and is not created again.
pub(crate) fn open_tables_as<const N: usize>(
    env: &Env<WithoutTls>,
    names: [&str; N],
    path: &Path,
    action: &'static str,
) -> Result<[Table; N], OpenError> {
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
    match open().map_err(OpenError::engine(path, action))? {
        CommitOrAbort::Commit(tables) => Ok(tables),
        CommitOrAbort::Abort(()) => Err(OpenError::Damaged { path: path.into(), detail: "a table is missing".into() }),
    }
}

/// Checks the file of an environment, restores its length if it was truncated, and lets LMDB map it.
fn open_environment(
    directory: &Path,
    map_bytes: u64,
    flags: EnvFlags,
) -> Result<(Env<WithoutTls>, Arc<FileState>), OpenError> {
    filesystem::create_folder(directory).map_err(OpenError::io(directory, "could not create the directory"))?;
    let path = directory.join(DATA_FILE);
    let mut findings = Findings::default();
    let mut least_map_bytes = 0;
    if path.exists() {
        let io = |action| OpenError::io(path.clone(), action);
        let file = File::options().read(true).write(true).open(&path).map_err(io("could not open the data file"))?;
        let header = header::read(&path, &file)?;
        header::make_durable(&file, &header).map_err(io("could not sync the data file"))?;
        let length = file.metadata().map_err(io("could not inspect the data file"))?.size();
        findings = audit::audit_file(&file, &header).map_err(OpenError::page(&path))?;
        if audit::is_truncated(&file, &header, length) {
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
///   ([`crate::disk::directory_lock`]), and this process changes the file in only one other way: it extends the end,
///   which is not mapped.
/// * An environment is open only once per process. heed refuses a second time, and so does the directory's lock. A
///   failed environment is opened a second time without LMDB's locks, for reading only ([`reopen`]): LMDB no longer
///   writes to it, so its readers need no locks.
/// * The file is not on a remote file system: [`crate::disk::filesystem::check`].
/// * The process does not fork: child processes are started by `exec` alone, and LMDB opens its files close-on-exec.
/// * LMDB promises nothing about pages that it did not write (damage). So the headers are checked and the file's length
///   is restored before, and LMDB is given only pages that [`super::pages`] has checked.
#[allow(unsafe_code)]
pub(crate) fn map(path: &Path, map_bytes: u64, flags: EnvFlags) -> heed::Result<Env<WithoutTls>> {
    let mut options = EnvOpenOptions::new().read_txn_without_tls();
    options.map_size(usize::try_from(map_bytes).unwrap_or(usize::MAX)).max_readers(READERS_MAX).max_dbs(TABLES_MAX);
    // SAFETY: the conditions above. No flag makes a commit asynchronous or maps pages writable.
    unsafe { options.flags(flags).open(path) }
}
