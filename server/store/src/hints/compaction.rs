//! Adapts the hint store to the compaction of data files ([`crate::wal::compaction`]).

use std::{path::Path, sync::Arc};

use dynamo::{hint::HintKey, record};

use super::{
    environment::{self, HINTS, HintTables, NAME},
    handle::Hints,
    shared::SharedHints,
};
use crate::{
    disk::health::SharedHealth,
    error::OpenError,
    lmdb::pages::Pages,
    wal::{
        compaction::{Compactable, DataFile},
        shared_tables::SharedTables,
    },
};

impl Hints {
    pub(crate) fn data_file(&self) -> Arc<dyn DataFile> {
        Arc::<SharedHints>::clone(&self.shared)
    }
}

impl Compactable for SharedHints {
    type Tables = HintTables;

    const VERIFIED: &'static str = HINTS;

    fn name(&self) -> String {
        NAME.to_owned()
    }

    fn tables(&self) -> &SharedTables<HintTables> {
        &self.tables
    }

    fn health(&self) -> &SharedHealth {
        &self.health
    }

    fn wake_writer(&self) {
        self.queue.wake();
    }

    fn wait_for_checkpoint(&self) {
        self.queue.wait_for_checkpoint();
    }

    fn create_copy(directory: &Path, map_bytes: u64, destination: &Path) -> Result<HintTables, OpenError> {
        let mut tables = environment::create(directory, map_bytes, None)?;
        destination.clone_into(&mut tables.mapping.path);
        Ok(tables)
    }

    fn digest(key: &[u8], value: &[u8]) -> Option<u128> {
        record::verify(&HintKey::decode(key)?.store_key, value).ok()
    }

    fn expected(pages: &Pages<'_>) -> Result<(u64, Option<u128>), String> {
        Ok((environment::usages(pages)?.iter().map(|(_, usage)| usage.records).sum(), None))
    }
}
