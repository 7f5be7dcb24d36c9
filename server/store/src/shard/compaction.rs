//! Adapts a shard to the compaction of data files ([`crate::wal::compaction`]).

use std::{ops::ControlFlow, path::Path};

use dynamo::{ident::StoreKey, record, replica::PartitionRow};

use super::state::{Shard, shard_name};
use crate::{
    disk::health::SharedHealth,
    error::OpenError,
    lmdb::{
        pages::Pages,
        schema::{PARTITIONS, RECORDS, parse_partition_key},
        tables::Tables,
    },
    wal::{compaction::Compactable, shared_tables::SharedTables},
};

impl Compactable for Shard {
    type Tables = Tables;

    const VERIFIED: &'static str = RECORDS;

    fn name(&self) -> String {
        shard_name(self.number)
    }

    fn tables(&self) -> &SharedTables<Tables> {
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

    fn create_copy(directory: &Path, map_bytes: u64, destination: &Path) -> Result<Tables, OpenError> {
        // Create the tables, then reopen them with the LMDB flags of a serving shard.
        drop(Tables::create(directory, map_bytes)?);
        let mut tables = Tables::open(directory, map_bytes)?;
        destination.clone_into(&mut tables.mapping.path);
        Ok(tables)
    }

    fn digest(key: &[u8], value: &[u8]) -> Option<u128> {
        // A record's checksum covers only a part of its key.
        let key = StoreKey(key.try_into().ok()?);
        record::verify(&key, value).ok().filter(|_| record::claimed_key(value) == Some(key))
    }

    fn expected(pages: &Pages<'_>) -> Result<(u64, Option<u128>), String> {
        let (mut count, mut sum) = (0, Some(0_u128));
        let tree = pages.table(PARTITIONS).map_err(|error| error.to_string())?;
        let walked = pages.walk(&tree, None, &mut |key, row| {
            let row = parse_partition_key(key).and_then(|(prefix, bits)| PartitionRow::decode(prefix, bits, row).ok());
            let Some(row) = row else { return ControlFlow::Break(()) };
            count += row.records;
            sum = sum.filter(|_| row.inexact == 0).map(|sum| sum.wrapping_add(row.sum));
            ControlFlow::Continue(())
        });
        let is_whole = walked.map_err(|error| error.to_string())?;
        if is_whole { Ok((count, sum)) } else { Err("a partition's metadata is damaged".to_owned()) }
    }
}
