//! A node's storage engine (the local persistence engine in section 5 of the Dynamo paper). It stores records and
//! per-partition metadata (*rows*) in LMDB, through the `heed` crate, behind a write-ahead log (the *journal*).
//!
//! The store is divided into shards. Each has one writer thread, which uses group commit and acknowledges a write once
//! it is on disk in the journal. *Checkpoints* later move journaled changes into LMDB; until then, readers find them in
//! *overlays* (memtables). Reads take snapshots on the calling thread. The protocol code in [`dynamo::replica`] decides
//! what a write does; this crate handles commits, files and disk space.
//!
//! # Layers
//!
//! A layer imports only from those below it in this table, and the modules inside a layer are ordered in the same way.
//! `tests/repo/layers.rs` lists both orders and enforces them.
//!
//! | layer | holds |
//! |---|---|
//! | `api` | [`Store`] and its methods: writes, snapshots, scans, partitions, cluster state, status |
//! | `hints`, `scrub` | hinted handoff, with its own environment and writer; finding and repairing damage in a shard |
//! | `shard` | a shard's shared state and its writer thread |
//! | `merkle`, `index`, `feed`, `directory` | a shard's Merkle trees and their change log; its indexes and rankings; its logs of changed keys; creating and identifying the data directory |
//! | `migrate` | the formats of the data directory, and the steps from older ones |
//! | `wal` | the commit log, checkpoints, overlays, the record cache, consistent reads, prefetching, and compaction |
//! | `lmdb` | tables, the page reader, the checks before a write, space accounting |
//! | `group_commit`, `recent_writes`, `recent_reads` | the queue in front of a writer and its replies; the log that watches read; the reads that eviction considers |
//! | `disk`, `format`, `config`, `watch_waiters` | the file system and the read pool; byte formats without I/O; [`StoreConfig`]; the polls that wait for a write |
//! | `error`, `limits`, `bug` | errors, shared limits, failpoints |
//!
//! # Invariants
//!
//! * One process per data directory (`disk::directory_lock`).
//! * A data directory is complete or does not exist (`directory`).
//! * Damage is detected, never mistaken for missing data (`lmdb::header`, `lmdb::pages`, `shard::state`, `scrub`), and
//!   repaired at the next start if no record is lost (`scrub::salvage`).
//! * A full disk makes the store refuse writes, and loses nothing (`lmdb::space`, `disk::ballast`).
//! * A compacted copy replaces a file only if it is verified and has every commit (`wal::compaction`).
//! * After a failed commit the writer never commits again (`shard::writer`).
//! * No write is acknowledged into a file that was deleted, replaced or unmounted (`wal::commit_log`, `api::watchdog`).
//! * A reader misses nothing that moves from the journal into LMDB (`wal::read_view`, `wal::overlay`).

mod api;
mod bug;
mod config;
mod directory;
mod disk;
mod error;
mod expiry;
mod feed;
mod format;
mod group_commit;
mod hints;
mod index;
mod limits;
mod lmdb;
mod merkle;
mod migrate;
mod recent_reads;
mod recent_writes;
mod scrub;
mod shard;
mod wal;
pub mod wall_clock;
mod watch_waiters;

pub use api::{
    cluster_state::StoredCluster,
    cold_reads::{disk_is_busy, is_deferred},
    compactor::{CompactionScope, CompactionStatus, Compactor},
    disk_contents::{BucketContents, DiskContents},
    disk_usage::DiskUsage,
    listing::GroupWalk,
    scan::{ScanChunk, ScanError, VisitedChunk},
    secondary::{EntryWalk, IndexIncomplete},
    snapshot::Snapshot,
    status::{ShardStatus, StoreStatus},
    store::Store,
    sweep::SweepPage,
};
pub use config::{BUDGET_BYTES_MIN, StoreConfig, StoreIdentity};
pub use disk::{
    filesystem::{SpaceLevel, is_in_container},
    health::Health,
    waits::DiskWaits,
};
pub use error::OpenError;
pub use group_commit::{
    completion::{Completion, CompletionQueue, Progress},
    polling::{AverageGap, POLL_WINDOW, yield_cpu},
    queue::{Flow, QUEUE_BYTES_MAX, QUEUE_WRITES_MAX, Rejected, SHORT_WRITES, Submission},
};
pub use hints::{
    handle::{HintStatus, HintSubmission, Hints},
    scrub::HintScrubReport,
};
pub use index::ranking::Ranked;
pub use limits::{GROUP_BYTES_MAX, GROUP_WRITES_MAX, SCAN_BYTES_MAX, SCAN_RECORDS_MAX, SCAN_TIME_MAX};
pub use lmdb::space::Pressure;
pub use recent_reads::RecentReads;
pub use recent_writes::{RecentWrite, RecentWrites, Subscription};
pub use scrub::{full::ScrubReport, incremental::ScrubStep, progress::ScrubProgress};
pub use shard::view_feed::ViewFeed;
pub use watch_waiters::WatchedKeys;

#[cfg(test)]
mod tests;
