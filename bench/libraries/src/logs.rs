//! Logs that take one group of writes with each flush, and let go of old ones as after a checkpoint.

use std::{fs, path::Path};

use heed::{CommitOrAbort, EnvOpenOptions, PutFlags, types::Bytes};
use journal::{Journal, Position, Settings};
use raft_engine::{Config, Engine, LogBatch, ReadableSize};

use crate::{Contender, Outcome};

const SEGMENT_BYTES: u64 = 2 << 20;

/// After so many groups, those before are no longer needed.
const CHECKPOINT_GROUPS: u64 = 500;

pub(crate) fn all(folder: &Path, bytes: usize) -> Outcome<Vec<Contender>> {
    let group = || vec![7; bytes];
    Ok(vec![
        ours(&folder.join("journal"), group())?,
        raft(&folder.join("raft"), group())?,
        lmdb(&folder.join("lmdb"), group())?,
    ])
}

fn ours(path: &Path, group: Vec<u8>) -> Outcome<Contender> {
    let settings = Settings { identity: [1; 16], segment_bytes: SEGMENT_BYTES, segments_max: 64 };
    let mut journal = Journal::create(path, &settings, Position::default())?;
    let append = move |number: u64| {
        if number.is_multiple_of(CHECKPOINT_GROUPS) {
            journal.release(journal.end());
        }
        Ok(journal.append_durably(&group).map(drop)?)
    };
    Ok(("journal", Box::new(append)))
}

/// With files that were written before, and without compression.
fn raft(path: &Path, group: Vec<u8>) -> Outcome<Contender> {
    let engine = Engine::open(Config {
        dir: path.display().to_string(),
        target_file_size: ReadableSize(SEGMENT_BYTES),
        purge_threshold: ReadableSize(16 * SEGMENT_BYTES),
        batch_compression_threshold: ReadableSize(0),
        enable_log_recycle: true,
        prefill_for_recycle: true,
        ..Config::default()
    })?;
    let append = move |number: u64| {
        if number.is_multiple_of(CHECKPOINT_GROUPS) {
            engine.purge_expired_files()?;
        }
        // Under one key, so that each group makes the one before obsolete.
        let mut batch = LogBatch::default();
        batch.put(1, b"group".to_vec(), group.clone())?;
        Ok(engine.write(&mut batch, true).map(drop)?)
    };
    Ok(("raft-engine", Box::new(append)))
}

#[allow(unsafe_code)]
fn lmdb(path: &Path, group: Vec<u8>) -> Outcome<Contender> {
    fs::create_dir(path)?;
    // SAFETY: the folder is new, and nothing else opens it.
    let env = unsafe { EnvOpenOptions::new().map_size(1 << 30).open(path)? };
    let created = env.create_databases_and_commit(env.write_txn()?, |opener, transaction| -> heed::Result<_> {
        Ok(CommitOrAbort::<_, ()>::Commit(opener.create_database::<Bytes, Bytes>(transaction, None)?))
    });
    let table = created?.unwrap_commit();
    let append = move |number: u64| {
        let mut transaction = env.write_txn()?;
        if number.is_multiple_of(CHECKPOINT_GROUPS) {
            table.clear(&mut transaction)?;
        }
        table.put_with_flags(&mut transaction, PutFlags::APPEND, &number.to_be_bytes(), &group)?;
        Ok(transaction.commit()?)
    };
    Ok(("LMDB", Box::new(append)))
}
