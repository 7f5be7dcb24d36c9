//! A running Redis or Valkey as the input of `kv load` and `kv verify`.
//!
//! A sweep first looks up the bucket's keys and items at the source, to find those that should no longer exist. Then the
//! records of each primary pass through the pipeline, like those of a file. Neither step remembers keys.

use std::{
    collections::BTreeMap,
    fs, io,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use clap::Args;
use daemon::signals::TerminationSignals;
use dynamo::{
    layout::Level,
    operation::{Consistency, ReadQuorum},
};
use futures_util::{StreamExt, future::join_all};
use import::{
    Line, Position,
    live::{Credentials, Database, Presence, Scan, Tally},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::{
    bulk::{Bulk, RetryPolicy},
    pipeline::{self, Counts, NotDone, RecordHandler, Rejects, Saver, StopSignal},
    source::{Extent, Source},
    state::StateFile,
};
use crate::{
    client::{self, ClusterConnection, Error, Key, Scanned},
    encoding::key_cell,
    exit::{CommandError, Exit},
    output,
    progress::{Progress, Unit},
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(super) struct RedisOptions {
    /// Use only the keys that begin with this text.
    #[arg(long, value_name = "TEXT", help_heading = "Redis")]
    prefix: Option<String>,

    /// Keep integers in hashes as strings. By default they become numbers, which a map can increment.
    #[arg(long, help_heading = "Redis")]
    hash_strings: bool,

    /// CA certificate for a rediss:// URL. Default: the system's CAs.
    #[arg(long, value_name = "FILE", help_heading = "Redis")]
    redis_ca: Option<PathBuf>,

    /// Client certificate for a rediss:// URL.
    #[arg(long, value_name = "FILE", requires = "redis_key", help_heading = "Redis")]
    redis_certificate: Option<PathBuf>,

    /// Private key of the client certificate.
    #[arg(long, value_name = "FILE", requires = "redis_certificate", help_heading = "Redis")]
    redis_key: Option<PathBuf>,
}

pub(super) struct Live {
    pub(super) database: Arc<Database>,
    bucket: String,
    prefix: String,
    hash_strings: bool,
    tally: Arc<Mutex<Tally>>,
    /// The keys and items that the source lacks: those that the sweep has deleted, and those that it has left.
    removed: u64,
    pub(super) extra: u64,
}

/// What a sweep does with keys and items that the source lacks.
pub(super) enum Sweep<'a> {
    Report(&'a mut Rejects),
    /// Deletes only under names that exist at the source.
    DeleteStale,
    DeleteAll,
}

/// Where a load resumes.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    fingerprint: Option<String>,
    primary: usize,
    cursor: u64,
    keys: u64,
    pub(super) refused: u64,
}

impl Live {
    pub(super) fn open(url: &str, options: &RedisOptions, bucket: &str) -> Result<Self, CommandError> {
        let read = |path: &Option<PathBuf>| {
            path.as_ref()
                .map(|path| fs::read(path).map_err(|error| CommandError::file("read", path, &error)))
                .transpose()
        };
        let credentials = Credentials {
            password: client::variable("REDISCLI_AUTH"),
            ca: read(&options.redis_ca)?,
            certificate_and_key: read(&options.redis_certificate)?.zip(read(&options.redis_key)?),
        };
        let database = Database::open(url, credentials).map_err(|error| {
            unreadable(error).next(
                "nothing was written. Check the URL, redis://USER:PASSWORD@HOST:PORT/DATABASE; the password may also be \
                 in REDISCLI_AUTH. For TLS, use rediss:// and --redis-ca",
            )
        })?;
        Ok(Self {
            database: Arc::new(database),
            bucket: bucket.to_owned(),
            prefix: options.prefix.clone().unwrap_or_default(),
            hash_strings: options.hash_strings,
            tally: Arc::default(),
            removed: 0,
            extra: 0,
        })
    }

    /// A name for files about this load.
    pub(super) fn file_name(&self) -> PathBuf {
        format!("redis-{}-{}", self.database.name.replace([':', '/'], "-"), self.bucket).into()
    }

    /// The saved checkpoint if it is valid for this source and target, or else the beginning.
    pub(super) fn checkpoint(&self, saved: Option<Checkpoint>, connection: &ClusterConnection) -> Checkpoint {
        let layout = connection.layout();
        let target = (&layout.cluster, &self.bucket, &self.prefix, self.hash_strings);
        let fingerprint = self.database.fingerprint().map(|source| format!("{source} {target:?}"));
        match saved {
            Some(saved) if fingerprint.is_some() && saved.fingerprint == fingerprint => return saved,
            Some(_) => eprintln!("note: Redis may have restarted, or the options differ: loading from the beginning"),
            None => {}
        }
        Checkpoint { fingerprint, ..Checkpoint::default() }
    }

    /// Starts to read a primary.
    pub(super) fn source(&self, primary: usize, position: Position) -> Result<Source, CommandError> {
        let (database, tally) = (Arc::clone(&self.database), Arc::clone(&self.tally));
        let (bucket, prefix, hash_strings) = (self.bucket.clone(), self.prefix.clone(), self.hash_strings);
        Source::spawn(Extent::Keys(prefix.is_empty().then(|| database.keys())), move |sink| {
            let mut emit = |place, mut line: Line| {
                if let Line::Record(record) = &mut line {
                    record.bucket = Some(bucket.clone());
                }
                sink.send(place, line)
            };
            let mut scan = Scan { prefix: &prefix, hash_strings, position, tally: Tally::default(), emit: &mut emit };
            let end = scan.run(&database, primary);
            tally.lock().unwrap_or_else(PoisonError::into_inner).merge(scan.tally);
            end.map_err(unreadable)
        })
    }

    /// Passes the records after a checkpoint to `work`, and saves later checkpoints.
    pub(super) async fn run(
        &self,
        doing: &'static str,
        work: &impl RecordHandler,
        in_flight: u16,
        (mut at, state_file): (Checkpoint, Option<&StateFile>),
        rejects: &mut Rejects,
        endings: &mut TerminationSignals,
    ) -> (Result<(), CommandError>, Counts) {
        let mut counts = Counts::default();
        while at.primary < self.database.primaries.len() {
            let (start, refused_before) = (Position { line: at.keys, end_offset: at.cursor }, at.refused);
            let source = match self.source(at.primary, start) {
                Ok(source) => source,
                Err(error) => return (Err(error), counts),
            };
            let mut save = |done: Position, refused: u64| {
                (at.keys, at.cursor, at.refused) = (done.line, done.end_offset, refused_before + refused);
                state_file.map_or(Ok(()), |file| file.write(&at))
            };
            let saver = Saver { rejects: &mut *rejects, state: &mut save };
            let (end, more) = pipeline::run(doing, &source, work, in_flight, start, saver, endings).await;
            counts += more;
            if end.is_err() {
                return (end, counts);
            }
            (at.primary, at.cursor) = (at.primary + 1, 0);
        }
        (Ok(()), counts)
    }

    pub(super) async fn sweep(
        &mut self,
        connection: &ClusterConnection,
        mut consistency: Consistency,
        bulk: &Bulk,
        mut sweep: Sweep<'_>,
    ) -> Result<(), CommandError> {
        if consistency.level.is_none() && connection.defaults_to_each_quorum() {
            consistency.set_each_quorum();
        } else if consistency.level.is_none() && consistency.r == ReadQuorum::OfLevel {
            // A scan at `available` may skip keys.
            consistency.level = Some(Level::Quorum);
        }
        let consistency = consistency.in_bucket(self.bucket.as_bytes(), &connection.layout());
        let (database, bucket) = (Arc::clone(&self.database), self.bucket.clone());
        let mut lookups = blocking(move || database.lookups()).await?;
        let scan = |after: &str| {
            connection.scan(Some(&bucket), consistency).with_groups().after(after).chunks(bulk.in_flight.into())
        };
        let (mut batches, mut cursor, mut checked) = (scan(""), String::new(), 0);
        let mut progress = Progress::new("looking for removed keys", Unit::Share, None, 0);
        loop {
            let next = async || {
                let batch: Result<Vec<Scanned>, Error> = batches.next().await.into_iter().flatten().collect();
                batch.inspect_err(|_| batches = scan(&cursor))
            };
            let mut batch = with_retries(bulk, next).await?;
            let Some(last) = batch.last() else { break };
            (cursor, checked) = (last.cursor(), checked + batch.len() as u64);
            batch.retain(|key| key.name().group.unwrap_or(key.name().key).starts_with(self.prefix.as_bytes()));
            let names: Vec<_> = batch.iter().map(source_name).collect();
            let presence;
            (presence, lookups) = blocking(move || Ok((lookups.presence(&names)?, lookups))).await?;
            let lacking = batch.iter().zip(presence).filter(|(_, presence)| *presence != Presence::Present);
            let outcomes = join_all(lacking.map(|(scanned, presence)| {
                let deletes =
                    matches!((&sweep, presence), (Sweep::DeleteAll, _) | (Sweep::DeleteStale, Presence::Stale));
                with_retries(bulk, async move || {
                    let key = Key { bucket: &scanned.bucket, key: &scanned.key };
                    // It may have expired since the scan.
                    let Some(context) = connection.present_versions(key, consistency).await? else { return Ok(None) };
                    if deletes {
                        connection.delete(key, Some(context), consistency).await?;
                    }
                    Ok(Some((scanned, deletes)))
                })
            }));
            for outcome in outcomes.await {
                let Some((key, is_deleted)) = outcome? else { continue };
                *if is_deleted { &mut self.removed } else { &mut self.extra } += 1;
                if let Sweep::Report(rejects) = &mut sweep {
                    rejects.report(None, &format!("{}: the source does not have it", key_cell(key.name())))?;
                }
            }
            progress.show(checked, checked);
        }
        progress.finish();
        Ok(())
    }

    /// Adds the counts of this input to a command's summary.
    pub(super) fn summarize(&self, json: &mut Value, text: &mut String) {
        let tally = self.tally.lock().unwrap_or_else(PoisonError::into_inner);
        (json["types"], json["unsupported"]) = (json!(tally.types), json!(tally.unsupported));
        (json["removed"], json["extra"]) = (json!(self.removed), json!(self.extra));
        let list = |counts: &BTreeMap<String, u64>| {
            let each = counts.iter().map(|(name, count)| format!("{name} {}", output::grouped(*count)));
            each.collect::<Vec<_>>().join(", ")
        };
        let number = |count: u64| if count == 0 { String::new() } else { output::grouped(count) };
        for (title, content) in [
            ("keys read", list(&tally.types)),
            ("no equivalent, not copied", list(&tally.unsupported)),
            ("HyperLogLogs, copied as opaque bytes", number(tally.types.get("hyperloglog").copied().unwrap_or(0))),
            ("deleted, because the source no longer has them", number(self.removed)),
            ("in the bucket but not at the source (kv load --prune deletes them)", number(self.extra)),
        ] {
            if !content.is_empty() {
                text.push_str(&format!("\n{title}: {content}"));
            }
        }
    }
}

/// The Redis key from which a key or an item would come, and the item's sort key.
fn source_name(scanned: &Scanned) -> (Bytes, Option<Bytes>) {
    let name = scanned.name();
    (Bytes::copy_from_slice(name.group.unwrap_or(name.key)), name.group.map(|_| Bytes::copy_from_slice(name.key)))
}

async fn with_retries<T>(bulk: &Bulk, mut attempt: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, CommandError> {
    let mut retries = RetryPolicy::new(bulk.wait_timeout);
    loop {
        let error = match attempt().await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        match retries.retry_after(error, &StopSignal::never()).await {
            Ok(()) | Err(NotDone::Expired) => {}
            Err(NotDone::Refused(reason)) => return Err(CommandError::new(Exit::Refused, reason)),
            Err(NotDone::Stop(error)) => return Err(error),
        }
    }
}

async fn blocking<T: Send + 'static>(call: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, CommandError> {
    spawn_blocking(call).await.map_err(io::Error::from)?.map_err(unreadable)
}

fn unreadable(error: io::Error) -> CommandError {
    CommandError::failed(format!("can't read from Redis: {error}"))
}
