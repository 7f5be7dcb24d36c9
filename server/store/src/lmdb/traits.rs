//! Traits that abstract over the store's LMDB environments: those of the shards, the hints and the node's metadata.

use std::{fs::File, sync::Arc};

use heed::{Env, WithoutTls};

use super::{mapping::Mapping, schema::Table};
use crate::error::OpenError;

/// Tables of an environment that can be opened a second time.
pub(crate) trait Reopen: Sized {
    fn env(&self) -> &Env<WithoutTls>;

    /// Opens the same file again, for reading only. Nothing may write to it any more.
    fn reopen(&self) -> Result<Self, OpenError>;
}

/// Tables that are written through a journal.
pub(crate) trait Journalled: Reopen + Send + Sync {
    /// The names of all tables.
    const TABLES: &'static [&'static str];

    fn table(&self, name: &str) -> Table;

    /// The data file, for reading it page by page.
    fn file(&self) -> &Arc<File>;

    /// Where the environment has mapped that file.
    fn mapping(&self) -> &Mapping;
}
