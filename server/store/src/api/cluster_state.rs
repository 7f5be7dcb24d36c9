//! Persists the node's copy of the cluster state: the ring layouts by epoch, its promises as a Paxos acceptor, the
//! staged ring changes, the departed nodes, the users, and the cluster settings. All of it is durable before the node
//! reports it to peers, because their decisions rely on what it has promised and reported.

use std::{path::Path, sync::atomic::Ordering};

use dynamo::{layout::Layout, upgrade::ClusterVersion};

use super::store::Store;
use crate::{
    directory::{Directory, METADATA_LAYOUT},
    error::OpenError,
    lmdb::{
        metadata::{metadata_if_any, parse_metadata},
        schema::DATA_FILE,
    },
};

/// A layout is stored in a metadata entry whose name is this prefix and the epoch in 16 hexadecimal digits, so that the
/// entries sort by epoch.
const LAYOUT_PREFIX: &str = "layout/";
const METADATA_ACCEPTOR: &str = "acceptor";
const METADATA_ACCESS_PENDING: &str = "access-pending";
const METADATA_REGION_VOTES: &str = "region-votes";
const METADATA_WRITER_SALT: &str = "writer-salt";
const METADATA_WRITERS_CLAIMED: &str = "writers-claimed";

/// What a closed store knows of its cluster, encoded. A part that is absent is empty.
#[derive(Debug)]
pub struct StoredCluster {
    /// The newest layout.
    pub layout: Vec<u8>,
    pub table: Vec<u8>,
}

impl Store {
    /// Reads the layout and a replicated table without opening the store, which would change an older format. `None` if
    /// no store was ever created in the directory.
    pub fn read_cluster(directory: &Path, table: &str) -> Result<Option<StoredCluster>, OpenError> {
        Directory::read_unopened(directory, |path, node| {
            if let Some(damage) = node.state.findings.damage.clone() {
                return Err(OpenError::page(path.join(DATA_FILE))(damage));
            }
            let failed = |error| OpenError::engine(path, "read the metadata of the node")(error);
            let transaction = node.env.read_txn().map_err(failed)?;
            let entry = |name| metadata_if_any(path, &node.metadata, &transaction, name).map(Option::unwrap_or_default);
            let layouts = node.metadata.prefix_iter(&transaction, LAYOUT_PREFIX.as_bytes()).map_err(failed)?;
            let layout = match layouts.last().transpose().map_err(failed)? {
                Some((name, stored)) => {
                    let content = parse_metadata(path, &String::from_utf8_lossy(name), stored)?;
                    content.get(size_of::<u64>()..).unwrap_or_default()
                }
                None => entry(METADATA_LAYOUT)?,
            };
            Ok(StoredCluster { layout: layout.to_vec(), table: entry(table)?.to_vec() })
        })
    }

    /// Returns the newest layout, encoded.
    pub fn layout(&self) -> Result<Vec<u8>, OpenError> {
        match self.directory.metadata_with_prefix(LAYOUT_PREFIX)?.pop() {
            Some((name, content)) => Ok(self.directory.parse_layout(&name, content)?.bytes),
            None => self.directory.metadata_entry(METADATA_LAYOUT),
        }
    }

    /// Returns all stored layouts, encoded, with their epochs, oldest first. The result always includes the newest
    /// layout.
    pub fn layouts(&self) -> Result<Vec<(u64, Vec<u8>)>, OpenError> {
        let mut layouts = Vec::new();
        for (name, content) in self.directory.metadata_with_prefix(LAYOUT_PREFIX)? {
            let stored = self.directory.parse_layout(&name, content)?;
            layouts.push((stored.epoch, stored.bytes));
        }
        let founding = self.directory.metadata_entry(METADATA_LAYOUT)?;
        // The directory's initial layout has its own metadata entry, without an epoch. It is included until the layouts
        // that directly followed it are deleted.
        match (Layout::decode(&founding), layouts.first()) {
            (Ok(layout), None) => layouts.push((layout.epoch, founding)),
            (Ok(layout), Some((first, _))) if layout.epoch + 1 == *first => layouts.insert(0, (layout.epoch, founding)),
            (Ok(_) | Err(_), Some(_)) => {}
            (Err(error), None) => {
                return Err(self.directory.damaged(format!("the layout it was created with: {error}")));
            }
        }
        Ok(layouts)
    }

    /// Durably stores the layout that was decided for an epoch, with the time at which this node received it
    /// (milliseconds since 1970). Storing it again has no effect. A different layout for the same epoch is refused,
    /// because only one can have been decided.
    pub fn put_layout(&self, epoch: u64, layout: &[u8], learned_ms: u64) -> Result<(), OpenError> {
        let name = layout_name(epoch);
        if let Some(content) = self.directory.metadata_if_any(&name)? {
            let stored = self.directory.parse_layout(&name, content)?;
            if stored.bytes == layout {
                return Ok(());
            }
            return Err(self.directory.damaged(format!("a different layout is already stored for epoch {epoch}")));
        }
        let content = [&learned_ms.to_le_bytes()[..], layout].concat();
        self.directory.put_metadata(&name, &content)
    }

    /// When this node received the layout of an epoch, in milliseconds since 1970; `None` if the directory was created
    /// with it, or it is no longer stored.
    pub fn learned_ms(&self, epoch: u64) -> Result<Option<u64>, OpenError> {
        let name = layout_name(epoch);
        let Some(content) = self.directory.metadata_if_any(&name)? else { return Ok(None) };
        Ok(Some(self.directory.parse_layout(&name, content)?.learned_ms))
    }

    /// Deletes the layouts of epochs before this one, but never the newest.
    pub fn forget_layouts_before(&self, epoch: u64) -> Result<(), OpenError> {
        let mut stored = self.directory.metadata_with_prefix(LAYOUT_PREFIX)?;
        stored.pop();
        let bound = layout_name(epoch);
        let old: Vec<String> = stored.into_iter().map(|(name, _)| name).filter(|name| *name < bound).collect();
        self.directory.remove_metadata(&old)
    }

    /// The acceptor's state as it was last stored; `None` if there is none.
    pub fn acceptor(&self) -> Result<Option<Vec<u8>>, OpenError> {
        self.directory.metadata_if_any(METADATA_ACCEPTOR)
    }

    /// Stores the acceptor's state durably. To be called before a promise or vote is answered.
    pub fn put_acceptor(&self, acceptor: &[u8]) -> Result<(), OpenError> {
        self.directory.put_metadata(METADATA_ACCEPTOR, acceptor)
    }

    /// Reads a replicated table. `load` gets `None` if it was never stored, and its error is reported as damage.
    pub fn table<T>(&self, name: &str, load: fn(Option<&[u8]>) -> Result<T, String>) -> Result<T, OpenError> {
        load(self.directory.metadata_if_any(name)?.as_deref()).map_err(|error| self.directory.damaged(error))
    }

    /// Stores a replicated table durably. Releases that do not know its name ignore and keep it.
    pub fn put_table(&self, name: &str, bytes: &[u8]) -> Result<(), OpenError> {
        self.directory.put_metadata(name, bytes)
    }

    /// The node's votes on the list of regions; empty if there are none.
    pub fn region_votes(&self) -> Result<Vec<u8>, OpenError> {
        self.directory.metadata_if_any(METADATA_REGION_VOTES).map(Option::unwrap_or_default)
    }

    /// Stores them durably.
    pub fn put_region_votes(&self, votes: &[u8]) -> Result<(), OpenError> {
        self.directory.put_metadata(METADATA_REGION_VOTES, votes)
    }

    /// Whether the node has yet to learn the cluster's users; `None` if that was never stored.
    pub fn is_access_pending(&self) -> Result<Option<bool>, OpenError> {
        Ok(self.directory.metadata_if_any(METADATA_ACCESS_PENDING)?.map(|stored| stored != [0]))
    }

    /// Stores that durably.
    pub fn put_access_pending(&self, is_pending: bool) -> Result<(), OpenError> {
        self.directory.put_metadata(METADATA_ACCESS_PENDING, &[u8::from(is_pending)])
    }

    /// Durably marks the writers of counters, sets and maps as in use. Returns whether the last process to claim them
    /// has released them; otherwise it crashed, or the directory was copied while it ran.
    pub fn claim_writers(&self) -> Result<bool, OpenError> {
        let were_released = self.directory.metadata_if_any(METADATA_WRITERS_CLAIMED)?.is_none();
        if were_released {
            self.directory.put_metadata(METADATA_WRITERS_CLAIMED, &[1])?;
        }
        Ok(were_released)
    }

    /// Continues with the claimed writers, or durably replaces them if given a new salt. To be called before the first
    /// write. Closing the store then releases them.
    pub fn resume_writers(&self, new_salt: Option<u64>) -> Result<(), OpenError> {
        if let Some(salt) = new_salt {
            self.directory.put_metadata(METADATA_WRITER_SALT, &salt.to_le_bytes())?;
        }
        let stored = self.directory.metadata_if_any(METADATA_WRITER_SALT)?.unwrap_or_default();
        let salt = stored.first_chunk().copied().map_or(0, u64::from_le_bytes);
        self.shards().for_each(|shard| shard.writer_salt.store(salt, Ordering::Release));
        self.has_resumed_writers.store(true, Ordering::Release);
        Ok(())
    }

    /// A process that has not resumed the writers keeps the claim, which may be that of an earlier one.
    pub(super) fn release_writers(&self) {
        if self.has_resumed_writers.load(Ordering::Acquire)
            && let Err(error) = self.directory.remove_metadata(&[METADATA_WRITERS_CLAIMED.to_owned()])
        {
            tracing::warn!(%error, "could not record the graceful stop");
        }
    }

    /// The cluster version that a program had to support to open the directory, when this one did.
    pub fn prepared_at_open(&self) -> ClusterVersion {
        self.directory.format.prepared()
    }

    /// Prepares the directory for a higher, supported version, durably: older releases refuse it from now on.
    pub fn prepare(&self, version: ClusterVersion) -> Result<(), OpenError> {
        self.directory.prepare(version)?;
        self.enable_formats(version);
        Ok(())
    }

    pub(super) fn enable_formats(&self, prepared: ClusterVersion) {
        if prepared >= ClusterVersion::OLDEST {
            for shard in self.shards() {
                shard.indexes.may_mark_plain.fetch_or(prepared >= ClusterVersion::CONDITIONS, Ordering::Release);
                shard.indexes.is_enabled.store(true, Ordering::Release);
                shard.tables.current().mapping.state.compression.selection().is_allowed = true;
                // The writer may have a feed to start.
                shard.queue.wake();
            }
        }
    }
}

/// A stored layout: `learned u64, milliseconds since 1970, little endian | layout`.
struct StoredLayout {
    epoch: u64,
    learned_ms: u64,
    bytes: Vec<u8>,
}

impl Directory {
    fn parse_layout(&self, name: &str, content: Vec<u8>) -> Result<StoredLayout, OpenError> {
        let epoch = name.strip_prefix(LAYOUT_PREFIX).and_then(|digits| u64::from_str_radix(digits, 16).ok());
        let parsed = epoch.zip(content.split_first_chunk());
        let stored = parsed.map(|(epoch, (learned, bytes))| {
            let learned_ms = u64::from_le_bytes(*learned);
            StoredLayout { epoch, learned_ms, bytes: bytes.to_vec() }
        });
        stored.ok_or_else(|| self.damaged(format!("the metadata entry {name:?} is malformed")))
    }
}

fn layout_name(epoch: u64) -> String {
    format!("{LAYOUT_PREFIX}{epoch:016x}")
}
