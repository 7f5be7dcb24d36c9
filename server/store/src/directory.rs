//! Creates, identifies and opens the node's data directory, and refuses any directory that is not this node's. Its
//! contents:
//!
//! ```text
//! LOCK                 locked by the process that has the directory open
//! ballast              deleted when the disk is full, so that deletes can still be written
//! RESERVATION          the identity that `quorate init` reserved, until the store has been created
//! founding/            a new store that is not complete; replaced at the next attempt
//! data/FORMAT          the directory's format, for people and for other releases ([`crate::migrate`])
//! data/node/           LMDB: the node's identity, its layouts, and other metadata entries
//! data/shard-0/ …      LMDB: records, partition rows, hash trees
//! data/shard-0/DAMAGED damage was found in this shard, so a start verifies or salvages it ([`crate::scrub::salvage`])
//! data/hints/          LMDB: hints for other nodes ([`crate::hints`])
//! data/recent-writes   the log for watches, between a graceful stop and the next start ([`crate::recent_writes`])
//! data/scrub           the scrub's cursor ([`crate::scrub::progress`])
//! data/secrets         the daemon's copy of the cluster secrets, for a restart during their rotation
//! data/*/journal/      what a shard or the hints have not brought into LMDB yet ([`crate::wal::commit_log`])
//! ```
//!
//! A new store is built under another name and renamed when it is complete. So an incomplete store can't be mistaken
//! for a damaged one: anything that is missing from `data` was lost.

use std::{
    cell::Cell,
    fs, io,
    os::unix::fs::PermissionsExt,
    panic,
    path::{self, Path, PathBuf},
    sync::Arc,
    thread,
};

use dynamo::{ident::NodeId, upgrade::ClusterVersion};
use heed::RwTxn;

use crate::{
    config::{SHARDS_MAX, StoreConfig, StoreIdentity},
    disk::{
        ballast::{BALLAST_FILE, Ballast, with_ballast_released},
        directory_lock::{LOCK_FILE, Lock},
        filesystem,
    },
    error::{OpenError, is_out_of_space},
    lmdb::{
        metadata::{metadata_entry, metadata_if_any, put_metadata},
        pages::Pages,
        schema::{DATA_FILE, METADATA_CLOSED, Table},
        tables::{Environment, Tables},
        traits::Journalled,
    },
    migrate::Format,
    wal::{
        commit_log,
        recovery::{self, RecoveredJournal, ReplayLimits},
        shared_tables::{SharedTables, has_failed},
    },
};

const DATA: &str = "data";
const FOUNDING: &str = "founding";
const RESERVATION: &str = "RESERVATION";

/// Stands for the hints where shards have numbers.
pub(crate) const HINTS_NUMBER: u8 = 0xff;

/// A partition must lie in one shard: split over several it would have several rows, and a move changes one. Every ring
/// begins with at least this many partitions, and their number only grows.
const _: () = assert!(1 << dynamo::planner::PARTITION_BITS_MIN_CHOSEN >= SHARDS_MAX as u32);

/// Address space for the node's metadata entries: at least 33 layouts, each up to 11 MB in a ring where 10,000 nodes
/// have come and gone, and what copy-on-write keeps of them. The file takes only what is used.
const NODE_MAP_BYTES: u64 = 2 << 30;

/// Disk space for the node's metadata entries is reserved in steps of this, and at least half a step ahead, so that
/// they can still be stored when the disk fills up later.
const NODE_STEP_BYTES: u64 = 1 << 20;

/// Pages that storing a metadata entry may take in addition to its own: copies of the pages above it, and LMDB's list
/// of free pages.
const NODE_OVERHEAD_PAGES: u64 = 32;

const METADATA_IDENTITY: &str = "identity";
pub(crate) const METADATA_LAYOUT: &str = "layout";
pub(crate) const METADATA_KNOWN_PEERS: &str = "acquaintances";
const METADATA_SHARD: &str = "shard";

/// Creates the hints of a new store, given the data directory and the folder in which the store is being built.
type CreateHints = fn(&StoreConfig, &Path, &Path, &StoreIdentity) -> Result<(), OpenError>;

/// A data directory that is locked and identified, and has all its parts.
#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) root: PathBuf,
    pub(crate) identity: StoreIdentity,
    pub(crate) ballast: Arc<Ballast>,
    pub(crate) format: Format,
    node: SharedTables<Environment>,
    _lock: Lock,
}

impl Directory {
    /// Locks and identifies the configured directory, or creates a store in it where that is allowed.
    pub(crate) fn open(config: &StoreConfig, create_hints: CreateHints) -> Result<Self, OpenError> {
        let root = create(&config.directory)?;
        if !config.is_filesystem_forced {
            filesystem::check(&root)?;
        }
        let lock = Lock::take(&root)?;
        if !root.join(DATA).exists() {
            let layout = config.initial_layout.as_deref().ok_or_else(|| OpenError::Absent { path: root.clone() })?;
            refuse_foreign_files(&root)?;
            create_store(&root, config, layout, create_hints)?;
        }
        // The process that created the parent folders or renamed the store may have ended before that was durable.
        filesystem::sync_directory(&root)?;
        filesystem::sync_parents(&root)?;
        let format = Format::read(&root.join(DATA))?;
        close_to_others(&root.join(DATA));
        let path = root.join(DATA).join("node");
        if !path.join(DATA_FILE).exists() {
            return Err(OpenError::Missing { path: path.join(DATA_FILE) });
        }
        let node = Environment::open(&path, NODE_MAP_BYTES)?;
        if let Some(damage) = node.state.findings.damage.clone() {
            return Err(OpenError::page(path.join(DATA_FILE))(damage));
        }
        let identity = read_identity(&path, &node)?;
        check_owner(&root, config, &identity)?;
        let ballast = Arc::new(Ballast::take(root.join(BALLAST_FILE)));
        Ok(Self { root, identity, ballast, format, node: SharedTables::new(node), _lock: lock })
    }

    /// Whether a store was ever created in a directory, even if it is damaged by now.
    pub(crate) fn exists(directory: &Path) -> bool {
        directory.join(DATA).exists()
    }

    /// Reads the node's metadata of a store in any format, and changes nothing in it. `None` if there is no store.
    pub(crate) fn read_unopened<T>(
        directory: &Path,
        read: impl FnOnce(&Path, &Environment) -> Result<T, OpenError>,
    ) -> Result<Option<T>, OpenError> {
        if !Self::exists(directory) {
            return Ok(None);
        }
        let root = create(directory)?;
        let _lock = Lock::take(&root)?;
        Format::read(&root.join(DATA))?;
        let path = root.join(DATA).join("node");
        if !path.join(DATA_FILE).exists() {
            return Err(OpenError::Missing { path: path.join(DATA_FILE) });
        }
        let node = with_ballast_released(&root, || Environment::open(&path, NODE_MAP_BYTES))?;
        read(&path, &node).map(Some)
    }

    pub(crate) fn reservation(directory: &Path) -> Result<Option<String>, OpenError> {
        let path = directory.join(RESERVATION);
        let text = path.exists().then(|| fs::read_to_string(&path));
        text.transpose().map_err(OpenError::io(&path, "could not read the file"))
    }

    pub(crate) fn reserve(directory: &Path, text: &str, is_filesystem_forced: bool) -> Result<(), OpenError> {
        let root = create(directory)?;
        if !is_filesystem_forced {
            filesystem::check(&root)?;
        }
        let _lock = Lock::take(&root)?;
        refuse_foreign_files(&root)?;
        filesystem::write_durably(&root.join(RESERVATION), text)?;
        filesystem::sync_parents(&root)
    }

    pub(crate) fn end_reservation(&self) -> Result<(), OpenError> {
        let path = self.root.join(RESERVATION);
        fs::remove_file(&path).map_err(OpenError::io(&path, "could not delete the file"))?;
        filesystem::sync_directory(&self.root)
    }

    /// One rename makes it an unfinished store, which the next one replaces.
    pub(crate) fn discard(directory: &Path) -> Result<(), OpenError> {
        let root = create(directory)?;
        let _lock = Lock::take(&root)?;
        fs::rename(root.join(DATA), root.join(FOUNDING))
            .map_err(OpenError::io(&root, "could not discard the store"))?;
        filesystem::sync_directory(&root)
    }

    /// Opens all shards, and replays their journals in parallel.
    pub(crate) fn open_shards(&self, config: &StoreConfig) -> Result<Vec<(Tables, RecoveredJournal)>, OpenError> {
        let shards = self.identity.shards;
        let (map_bytes, overlay_bytes) = (config.map_bytes(shards), config.overlay_bytes_max / u64::from(shards));
        let limits = ReplayLimits { overlay_bytes, file_bytes: map_bytes, shards };
        let open = |shard| recovery::with_space(map_bytes, |map_bytes| self.open_tables(shard, map_bytes));
        let opened = self.in_parallel(0..shards, open)?;
        self.format.after_tables()?;
        let replay = |(shard, tables)| {
            let opened = Cell::new(Some(tables));
            recovery::with_space(map_bytes, |map_bytes| {
                let tables = opened.take().map_or_else(|| self.open_tables(shard, map_bytes), Ok)?;
                let journal = self.open_journal(&tables, shard, limits)?;
                Ok((tables, journal))
            })
        };
        self.in_parallel((0..).zip(opened), replay)
    }

    /// Opens the first shard on this thread, and each other one on its own.
    fn in_parallel<S: Send, R: Send>(
        &self,
        mut shards: impl Iterator<Item = S>,
        open: impl Fn(S) -> Result<R, OpenError> + Sync,
    ) -> Result<Vec<R>, OpenError> {
        let (first, open) = (shards.next(), &open);
        thread::scope(|scope| {
            let spawn =
                |shard| thread::Builder::new().name("recovery".to_owned()).spawn_scoped(scope, move || open(shard));
            let threads: io::Result<Vec<_>> = shards.map(spawn).collect();
            let threads = threads.map_err(OpenError::io(&self.root, "could not start a recovery thread"))?;
            let others =
                threads.into_iter().map(|thread| thread.join().unwrap_or_else(|cause| panic::resume_unwind(cause)));
            first.map(open).into_iter().chain(others).collect()
        })
    }

    /// Opens and replays the journal of a shard or of the hints.
    pub(crate) fn open_journal(
        &self,
        tables: &impl Journalled,
        number: u8,
        limits: ReplayLimits,
    ) -> Result<RecoveredJournal, OpenError> {
        let identity = journal_identity(&self.identity, number);
        self.format.before_journal(tables, identity)?;
        recovery::open(tables, identity, limits)
    }

    /// Runs [`Format::prepare`]. On a full disk the ballast is released to make space for that.
    pub(crate) fn prepare(&self, version: ClusterVersion) -> Result<(), OpenError> {
        let write = || self.format.prepare(version);
        match write() {
            Err(OpenError::Io { source, .. }) if is_out_of_space(&source) && self.ballast.release() => write(),
            written => written,
        }
    }

    /// Opens the environment of a shard and checks that it belongs to this directory.
    fn open_tables(&self, shard: u8, map_bytes: u64) -> Result<Tables, OpenError> {
        let path = shard_path(&self.root.join(DATA), shard);
        let tables = Tables::open(&path, map_bytes)?;
        let expected = shard_metadata(&self.identity, shard);
        let transaction = tables.env.read_txn().map_err(OpenError::engine(&path, "begin a transaction"))?;
        let found = metadata_entry(&path, &tables.metadata, &transaction, METADATA_SHARD)?;
        if found != expected {
            let (found, expected) = (hex(found), hex(&expected));
            return Err(OpenError::WrongIdentity { path, what: "directory and shard", found, expected });
        }
        drop(transaction);
        Ok(tables)
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.root.join(DATA)
    }

    /// The paths that must lead to the same files and folders while the store is open, and that of the format, which is
    /// replaced in an upgrade. They begin with the `configured` directory, which may be a symbolic link.
    pub(crate) fn watched_paths(&self, configured: &Path) -> io::Result<(Vec<PathBuf>, PathBuf)> {
        let data = path::absolute(configured)?.join(DATA);
        let parts = (0..self.identity.shards).map(|shard| shard_path(&data, shard)).chain([data.join("hints")]);
        let mut paths = vec![data.clone(), data.join("node").join(DATA_FILE)];
        paths.extend(parts.flat_map(|part| [part.clone(), part.join(commit_log::FOLDER)]));
        Ok((paths, Format::file(&data)))
    }

    /// A metadata entry that every node has had since its directory was created.
    pub(crate) fn metadata_entry(&self, name: &str) -> Result<Vec<u8>, OpenError> {
        let (path, node) = (self.data().join("node"), self.node.for_reading());
        let transaction =
            audit(&node).and_then(|()| node.env.read_txn()).map_err(OpenError::engine(&path, "begin a transaction"))?;
        metadata_entry(&path, &node.metadata, &transaction, name).map(<[u8]>::to_vec)
    }

    /// A metadata entry that may not exist.
    pub(crate) fn metadata_if_any(&self, name: &str) -> Result<Option<Vec<u8>>, OpenError> {
        let (path, node) = (self.data().join("node"), self.node.for_reading());
        let transaction =
            audit(&node).and_then(|()| node.env.read_txn()).map_err(OpenError::engine(&path, "begin a transaction"))?;
        Ok(metadata_if_any(&path, &node.metadata, &transaction, name)?.map(<[u8]>::to_vec))
    }

    /// All metadata entries whose names begin with `prefix`, in the order of their names.
    pub(crate) fn metadata_with_prefix(&self, prefix: &str) -> Result<Vec<(String, Vec<u8>)>, OpenError> {
        let names = || {
            let node = self.node.for_reading();
            audit(&node)?;
            let transaction = node.env.read_txn()?;
            let found = node.metadata.prefix_iter(&transaction, prefix.as_bytes())?;
            let name =
                |entry: heed::Result<(&[u8], _)>| entry.map(|(name, _)| String::from_utf8_lossy(name).into_owned());
            found.map(name).collect::<heed::Result<Vec<String>>>()
        };
        let names = names().map_err(OpenError::engine(self.data().join("node"), "list the metadata of the node"))?;
        let mut facts = Vec::new();
        for name in names {
            if let Some(content) = self.metadata_if_any(&name)? {
                facts.push((name, content));
            }
        }
        Ok(facts)
    }

    /// Removes metadata entries of the node durably, in one transaction.
    pub(crate) fn remove_metadata(&self, names: &[String]) -> Result<(), OpenError> {
        if names.is_empty() {
            return Ok(());
        }
        let forget = |metadata: &Table, transaction: &mut RwTxn<'_>| {
            names.iter().try_for_each(|name| metadata.delete(transaction, name.as_bytes()).map(drop))
        };
        self.change("remove metadata of the node", 0, forget)
    }

    /// The error for damage in the node's environment.
    pub(crate) fn damaged(&self, detail: String) -> OpenError {
        OpenError::Damaged { path: self.data().join("node").join(DATA_FILE), detail }
    }

    /// Stores a metadata entry of the node durably.
    pub(crate) fn put_metadata(&self, name: &str, content: &[u8]) -> Result<(), OpenError> {
        let put = |metadata: &Table, transaction: &mut RwTxn<'_>| put_metadata(metadata, transaction, name, content);
        self.change("store metadata of the node", content.len() as u64, put)
    }

    /// Changes the node's metadata entries in one durable transaction that writes about `bytes` bytes. On a full disk
    /// the ballast is released to make space for it: a node must be able to start and to follow its ring, or no client
    /// could delete anything.
    fn change(
        &self,
        action: &'static str,
        bytes: u64,
        change: impl Fn(&Table, &mut RwTxn<'_>) -> heed::Result<()>,
    ) -> Result<(), OpenError> {
        let (node, path) = (self.node.current(), self.data().join("node").join(DATA_FILE));
        if journal::check_in_place(&path, &node.file).is_err() {
            return Err(OpenError::Missing { path });
        }
        let write = || {
            audit(&node)?;
            self.ensure_space(bytes)?;
            let mut transaction = node.env.write_txn()?;
            change(&node.metadata, &mut transaction)?;
            transaction.commit()
        };
        let is_full = |error: &heed::Error| matches!(error, heed::Error::Io(error) if is_out_of_space(error));
        let mut written = write();
        if written.as_ref().is_err_and(is_full) && !has_failed(&node.env) && self.ballast.release() {
            written = write();
        }
        if written.is_err() {
            self.node.reopen_if_failed("the node's metadata");
        }
        written.map_err(OpenError::engine(self.data().join("node"), action))
    }

    /// Reserves disk space for a transaction before it begins, as for those of a shard ([`crate::lmdb::space`]).
    fn ensure_space(&self, bytes: u64) -> heed::Result<()> {
        let node = self.node.current();
        let page_bytes = u64::from(node.env.unnamed_database_stat().page_size);
        let end = (node.env.info().last_page_number as u64 + 1 + NODE_OVERHEAD_PAGES) * page_bytes + bytes;
        let is_had = |end| filesystem::allocate(&node.file, 0, end);
        is_had((end + NODE_STEP_BYTES / 2).next_multiple_of(NODE_STEP_BYTES))
            .or_else(|_| is_had(end))
            .map_err(io::Error::from)?;
        Ok(())
    }
}

/// The node's metadata entries take few pages and are seldom used, so all of them are checked before LMDB reads or
/// writes any.
fn audit(node: &Environment) -> heed::Result<()> {
    let findings = Pages::of(&node.env, &node.file)?.audit()?;
    findings.damage.map_or(Ok(()), |damage| Err(damage.into()))
}

fn create(directory: &Path) -> Result<PathBuf, OpenError> {
    let created = filesystem::create_folder(directory);
    created.map_err(OpenError::io(directory, "could not create the data directory"))?;
    directory.canonicalize().map_err(OpenError::io(directory, "could not resolve the data directory"))
}

/// Releases up to 0.4.0 created world-readable journals, whose files are reused forever.
fn close_to_others(data: &Path) {
    if fs::metadata(data).is_ok_and(|found| found.permissions().mode() & 0o007 != 0)
        && let Err(error) = fs::set_permissions(data, fs::Permissions::from_mode(0o700))
    {
        tracing::warn!(path = %data.display(), %error, "other users can read the data; run `chmod 700` on this folder");
    }
}

/// Refuses to create a store beside other files: the directory was probably given by mistake, and one that has held a
/// store must not silently become a new one.
fn refuse_foreign_files(root: &Path) -> Result<(), OpenError> {
    let entries = fs::read_dir(root).map_err(OpenError::io(root, "could not list the data directory"))?;
    for entry in entries {
        let entry = entry.map_err(OpenError::io(root, "could not list the data directory"))?;
        let name = entry.file_name();
        let is_ours = [LOCK_FILE, FOUNDING, BALLAST_FILE, "lost+found"].iter().any(|known| name == **known)
            || Path::new(&name).file_stem().is_some_and(|stem| stem == RESERVATION);
        if !is_ours {
            return Err(OpenError::ForeignFiles { path: root.to_owned(), found: name.to_string_lossy().into_owned() });
        }
    }
    Ok(())
}

fn create_store(root: &Path, config: &StoreConfig, layout: &[u8], create_hints: CreateHints) -> Result<(), OpenError> {
    let founding = root.join(FOUNDING);
    // An unfinished store was never renamed, so it never served a request and holds nothing that was acknowledged.
    filesystem::remove_folder(&founding).map_err(OpenError::io(&founding, "could not delete an unfinished store"))?;
    let mut directory = [0; 16];
    getrandom::fill(&mut directory)
        .map_err(|error| OpenError::Configuration(format!("cannot get random bytes: {error}")))?;
    let shards = config.shards_or_default()?;
    let identity = StoreIdentity { cluster: config.cluster, node: config.node, directory, shards };
    let node = founding.join("node");
    filesystem::create_folder(&founding).map_err(OpenError::io(&founding, "could not create the directory"))?;
    filesystem::ask_for_writing_in_place(&founding);
    let environment = Environment::open(&node, NODE_MAP_BYTES)?;
    let write = || {
        let mut transaction = environment.env.write_txn()?;
        put_metadata(&environment.metadata, &mut transaction, METADATA_IDENTITY, &encode_identity(&identity))?;
        put_metadata(&environment.metadata, &mut transaction, METADATA_LAYOUT, layout)?;
        put_metadata(&environment.metadata, &mut transaction, METADATA_KNOWN_PEERS, &[])?;
        transaction.commit()
    };
    write().map_err(OpenError::engine(&node, "write the node's identity"))?;
    drop(environment);
    filesystem::sync_directory(&node)?;
    for shard in 0..shards {
        create_shard(&founding, &identity, shard, config.map_bytes(shards))?;
    }
    create_hints(config, root, &founding, &identity)?;
    Format::create(&founding)?;
    filesystem::sync_directory(&founding)?;
    fs::rename(&founding, root.join(DATA)).map_err(OpenError::io(root, "could not move the new store into place"))
}

fn create_shard(founding: &Path, identity: &StoreIdentity, shard: u8, map_bytes: u64) -> Result<(), OpenError> {
    let path = shard_path(founding, shard);
    let tables = Tables::create(&path, map_bytes)?;
    let write = || {
        let mut transaction = tables.env.write_txn()?;
        put_metadata(&tables.metadata, &mut transaction, METADATA_SHARD, &shard_metadata(identity, shard))?;
        put_metadata(&tables.metadata, &mut transaction, METADATA_CLOSED, &0_u64.to_le_bytes())?;
        transaction.commit()
    };
    write().map_err(OpenError::engine(&path, "store metadata of the shard"))?;
    commit_log::create(&tables, journal_identity(identity, shard))?;
    drop(tables);
    filesystem::sync_directory(&path)
}

fn check_owner(root: &Path, config: &StoreConfig, identity: &StoreIdentity) -> Result<(), OpenError> {
    let other = |what, found, expected| Err(OpenError::WrongIdentity { path: root.to_owned(), what, found, expected });
    if identity.cluster != config.cluster {
        return other("cluster", format!("{:032x}", identity.cluster), format!("{:032x}", config.cluster));
    }
    if identity.node != config.node {
        return other("node", identity.node.to_string(), config.node.to_string());
    }
    if let Some(shards) = config.shards
        && shards != identity.shards
    {
        return Err(OpenError::Configuration(format!(
            "{}: the directory was created with {} shards, but {shards} are configured. The number cannot be \
             changed; remove it from the configuration",
            root.display(),
            identity.shards
        )));
    }
    Ok(())
}

pub(crate) fn read_identity(path: &Path, node: &Environment) -> Result<StoreIdentity, OpenError> {
    let transaction = node.env.read_txn().map_err(OpenError::engine(path, "begin a transaction"))?;
    let bytes = metadata_entry(path, &node.metadata, &transaction, METADATA_IDENTITY)?;
    decode_identity(bytes)
        .ok_or_else(|| OpenError::Damaged { path: path.to_owned(), detail: "the identity is malformed".to_owned() })
}

fn encode_identity(identity: &StoreIdentity) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(49);
    bytes.extend_from_slice(&identity.cluster.to_le_bytes());
    bytes.extend_from_slice(&identity.node.0.to_le_bytes());
    bytes.extend_from_slice(&identity.directory);
    bytes.push(identity.shards);
    bytes
}

fn decode_identity(bytes: &[u8]) -> Option<StoreIdentity> {
    let (cluster, rest) = bytes.split_first_chunk()?;
    let (node, rest) = rest.split_first_chunk()?;
    let (directory, rest) = rest.split_first_chunk()?;
    let [shards] = *rest else { return None };
    let is_possible = shards.is_power_of_two() && shards <= SHARDS_MAX;
    let (cluster, node) = (u128::from_le_bytes(*cluster), NodeId(u128::from_le_bytes(*node)));
    is_possible.then_some(StoreIdentity { cluster, node, directory: *directory, shards })
}

fn shard_metadata(identity: &StoreIdentity, shard: u8) -> [u8; 18] {
    let mut metadata_entry = [0; 18];
    metadata_entry[..16].copy_from_slice(&identity.directory);
    metadata_entry[16] = shard;
    metadata_entry[17] = identity.shards;
    metadata_entry
}

/// Distinguishes the journal of a shard, or of the hints ([`HINTS_NUMBER`]), from all others.
pub(crate) fn journal_identity(identity: &StoreIdentity, number: u8) -> [u8; 16] {
    let mut bytes = identity.directory;
    bytes[0] ^= number;
    bytes
}

fn shard_path(data: &Path, shard: u8) -> PathBuf {
    data.join(format!("shard-{shard}"))
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
