//! Creates and opens the LMDB environment of the hint store. In its tables, a *target* is the owner that a hint is for,
//! and bits and prefix identify a partition:
//!
//! | table | key | value |
//! |---|---|---|
//! | `hints` | target, bits, prefix, store key ([`dynamo::hint::HintKey`]) | record ([`dynamo::record`]) |
//! | `aside` | the same | a hint that failed verification, kept unchanged |
//! | `usages` | target | the totals of its hints ([`dynamo::hint::HintUsage`]) |
//! | `stamps` (metadata) | `hints`, `journal` | which data directory this is, and the position of the journal |
//!
//! The environment is created together with the data directory, so if it is missing, it was lost.

use std::{fs::File, ops::ControlFlow, path::Path, sync::Arc};

use dynamo::{
    hint::{HintKey, HintUsage},
    ident::NodeId,
};
use heed::{CommitOrAbort, Env, WithoutTls};
use journal::Journal;

use crate::{
    config::StoreIdentity,
    directory::{Directory, HINTS_NUMBER, hex, journal_identity},
    disk::{filesystem, health::SharedHealth},
    error::{OpenError, PageError},
    lmdb::{
        cursor::Visit,
        guard,
        mapping::Mapping,
        metadata::{metadata_entry, put_metadata},
        pages::Pages,
        schema::{DATA_FILE, METADATA, Table},
        tables::{Environment, open_tables_as, reopen},
        traits::{Journalled, Reopen},
    },
    wal::{
        commit_log,
        read_view::PagesView,
        recovery::{self, RecoveredJournal, ReplayLimits},
        shared_tables::SharedTables,
    },
};

/// The name of the hint store in log messages.
pub(super) const NAME: &str = "hints";

const ENVIRONMENT: &str = "hints";
pub(super) const HINTS: &str = "hints";
pub(super) const ASIDE: &str = "aside";
pub(super) const USAGES: &str = "usages";

/// The metadata entry that identifies the data directory.
const METADATA_IDENTITY: &str = "hints";

#[derive(Clone, Debug)]
pub(super) struct HintTables {
    pub(super) env: Env<WithoutTls>,
    pub(super) hints: Table,
    pub(super) aside: Table,
    pub(super) usages: Table,
    metadata: Table,
    pub(super) file: Arc<File>,
    pub(super) mapping: Mapping,
}

/// The opened LMDB environment, and the state that was loaded from it.
pub(super) struct OpenHints {
    pub(super) tables: SharedTables<HintTables>,
    pub(super) health: SharedHealth,
    pub(super) backlog: Vec<(NodeId, HintUsage)>,
    pub(super) aside: Vec<HintKey>,
}

impl Journalled for HintTables {
    const TABLES: &'static [&'static str] = &[HINTS, ASIDE, USAGES, METADATA];

    fn table(&self, name: &str) -> Table {
        match name {
            HINTS => self.hints,
            ASIDE => self.aside,
            USAGES => self.usages,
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

impl Reopen for HintTables {
    fn env(&self) -> &Env<WithoutTls> {
        &self.env
    }

    fn reopen(&self) -> Result<Self, OpenError> {
        let (env, [hints, aside, usages, metadata]) =
            reopen(&self.env, &self.mapping.path, [HINTS, ASIDE, USAGES, METADATA])?;
        let mapping = self.mapping.reopened(&env);
        Ok(Self { env, hints, aside, usages, metadata, file: Arc::clone(&self.file), mapping })
    }
}

/// Creates the environment in a new store.
pub(super) fn make(identity: &StoreIdentity, data: &Path, map_bytes: u64) -> Result<(), OpenError> {
    let path = data.join(ENVIRONMENT);
    let tables = create(&path, map_bytes, Some(identity))?;
    commit_log::create(&tables, journal_identity(identity, HINTS_NUMBER))?;
    drop(tables);
    filesystem::sync_directory(&path)
}

/// Creates empty tables, with the metadata entry of a data directory if one is given.
pub(super) fn create(path: &Path, map_bytes: u64, identity: Option<&StoreIdentity>) -> Result<HintTables, OpenError> {
    let environment = Environment::open(path, map_bytes)?;
    let (env, metadata) = (&environment.env, environment.metadata);
    let create = || {
        env.create_databases_and_commit(env.write_txn()?, |opener, transaction| -> heed::Result<_> {
            for name in [HINTS, ASIDE, USAGES] {
                opener.create_database::<heed::types::Bytes, heed::types::Bytes>(transaction, Some(name))?;
            }
            if let Some(identity) = identity {
                put_metadata(&metadata, transaction, METADATA_IDENTITY, &identity.directory)?;
            }
            Ok(CommitOrAbort::<_, ()>::Commit(()))
        })
    };
    create().map_err(OpenError::engine(path, "create the hint database"))?.unwrap_commit();
    tables(&environment, &path.join(DATA_FILE))
}

/// Opens the environment, replays its journal, and reads the rows of all owners. An unreadable row means that an
/// unknown number of hints is lost, so opening fails. If the table has more or fewer hints than the rows count, the
/// hints count as damaged and are only read.
pub(super) fn open(directory: &Directory, limits: ReplayLimits) -> Result<(OpenHints, Journal), OpenError> {
    let (tables, recovered) = recovery::with_space(limits.file_bytes, |map_bytes| {
        let tables = open_tables(directory, map_bytes)?;
        let recovered = directory.open_journal(&tables, HINTS_NUMBER, limits)?;
        Ok((tables, recovered))
    })?;
    let RecoveredJournal { journal, damage, unstored } = recovered;
    let file = tables.env.path().join(DATA_FILE);
    let damaged = |detail: String| OpenError::Damaged { path: file.clone(), detail };
    let stored = Pages::copied(&tables).map_err(OpenError::engine(&file, "begin a transaction"))?.table(HINTS);
    let hints = stored.map_err(|error| damaged(error.to_string()))?.entries;
    // Otherwise the writer compares the counts after its first checkpoint.
    let can_count = unstored.is_empty();
    let tables = SharedTables::new(tables);
    tables.overlays.restore(unstored);
    let pages = tables.pages().map_err(OpenError::engine(&file, "begin a transaction"))?;
    let backlog = read_usages(|visit| pages.walk_all(USAGES, visit)).map_err(damaged)?;
    let aside = set_aside(&pages).map_err(damaged)?;
    drop(pages);
    let health = SharedHealth::default();
    let expected: u64 = backlog.iter().map(|(_, usage)| usage.records).sum();
    if let Some(what) = damage {
        health.damaged(NAME, what);
    } else if can_count && expected != hints {
        health.damaged(NAME, format!("the metadata counts {expected} hints, but the table has {hints}"));
    }
    Ok((OpenHints { tables, health, backlog, aside }, journal))
}

/// Opens the tables and checks that they belong to this directory.
fn open_tables(directory: &Directory, map_bytes: u64) -> Result<HintTables, OpenError> {
    let path = &directory.data().join(ENVIRONMENT);
    let file = path.join(DATA_FILE);
    if !file.exists() {
        return Err(OpenError::Missing { path: file });
    }
    let environment = Environment::open(path, map_bytes)?;
    let tables = tables(&environment, &file)?;
    let transaction = tables.env.read_txn().map_err(OpenError::engine(path, "begin a transaction"))?;
    let found = metadata_entry(path, &environment.metadata, &transaction, METADATA_IDENTITY)?;
    if found != directory.identity.directory {
        let (found, expected) = (hex(found), hex(&directory.identity.directory));
        return Err(OpenError::WrongIdentity { path: path.to_owned(), what: "directory", found, expected });
    }
    drop(transaction);
    guard::seal(&tables);
    Ok(tables)
}

/// Opens the tables. A missing table is damage, and is not created again.
fn tables(environment: &Environment, path: &Path) -> Result<HintTables, OpenError> {
    let env = environment.env.clone();
    let [hints, aside, usages] = open_tables_as(&env, [HINTS, ASIDE, USAGES], path, "open the hint tables")?;
    let file = env.try_clone_inner_file().map_err(OpenError::engine(path, "share the data file"))?;
    let mapping = Mapping::of(&env, path, Arc::clone(&environment.state), None);
    Ok(HintTables { env, hints, aside, usages, metadata: environment.metadata, file: Arc::new(file), mapping })
}

/// The rows of all owners that have hints, as of the last checkpoint.
pub(super) fn usages(pages: &Pages<'_>) -> Result<Vec<(NodeId, HintUsage)>, String> {
    let tree = pages.table(USAGES).map_err(|error| error.to_string())?;
    let rows = read_usages(|visit| pages.walk(&tree, None, visit).map(drop))?;
    if rows.len() as u64 == tree.entries { Ok(rows) } else { Err(format!("{} rows of {}", rows.len(), tree.entries)) }
}

fn read_usages(walk: impl FnOnce(&mut Visit<'_>) -> Result<(), PageError>) -> Result<Vec<(NodeId, HintUsage)>, String> {
    let (mut rows, mut wrong) = (Vec::new(), None);
    let visit = &mut |key: &[u8], row: &[u8]| {
        let target = key.try_into().map(|key| NodeId(u128::from_be_bytes(key)));
        match target.map(|target| (target, HintUsage::decode(target, row))) {
            Ok((target, Ok(usage))) => rows.push((target, usage)),
            Ok((target, Err(error))) => wrong = Some(format!("the row of {target}: {error:?}")),
            Err(_) => wrong = Some("a row has a malformed key".to_owned()),
        }
        if wrong.is_none() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    walk(visit).map_err(|error| error.to_string())?;
    wrong.map_or(Ok(rows), Err)
}

/// The names of the hints that were set aside.
fn set_aside(pages: &PagesView<'_>) -> Result<Vec<HintKey>, String> {
    let mut names = Vec::new();
    let visit = &mut |key: &[u8], _: &[u8]| {
        names.push(HintKey::decode(key));
        ControlFlow::Continue(())
    };
    pages.walk_all(ASIDE, visit).map_err(|error| error.to_string())?;
    names.into_iter().collect::<Option<_>>().ok_or_else(|| "a quarantined hint has a malformed key".to_owned())
}
