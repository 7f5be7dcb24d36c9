//! `quorate kv load`: writes the records of files into the cluster. A load can be resumed, and every record that it
//! leaves out is reported with a reason.

use std::{
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use daemon::signals::TerminationSignals;
use dynamo::{layout::ConflictRule, operation::Consistency};
use import::{Line, Position, Record};
use serde_json::json;

use super::{
    bulk::{Bulk, RetryPolicy, resume_command, unexpired_values},
    pipeline::{self, Counts, NotDone, RecordHandler, Rejects, Saver, StopSignal},
    source::{Files, describe_all},
    state::{LoadState, StateFile},
};
use crate::{
    arguments::{Cluster, Replicas},
    client::{self, ClusterConnection, Context, Error, Key},
    exit::{CommandError, Exit},
    output::{self, Output},
};

const STATE_SUFFIX: &str = ".load-state";

/// Load records from `kv dump` output, JSON, CSV, or exports from other stores.
#[derive(Debug, Args)]
#[command(after_help = "A record is a JSON object such as {\"key\":\"ann\",\"value\":\"text\"}. Use key_base64 and \
        value_base64 for binary data, \"bucket\" to choose a bucket, \"group\" for an item of a group, \
        \"values\" (or values_base64) for siblings, and \"expires_unix_ms\" for an expiry time. \
        \"counter\", \"set\" or \"map\" in place of the value replaces the key with that content. CSV and TSV files need a header with the columns key and value. The \
        format is detected from the content; use --dry-run to preview the result.

Records with the same key are written in file order, so the last one wins. Each key is read before it is written, so \
        the record replaces the value across the cluster and not just on one node, and loading a file twice changes \
        nothing. --blind skips the read.

--resume continues an interrupted load, repeating at most the last second of work.

Examples:
  quorate kv load index.jsonl
  quorate kv load users.csv orders.json.gz --bucket copy
  quorate kv load people.csv --key-field email --dry-run
  quorate kv load index.jsonl --level all --rejects refused.jsonl
  quorate kv load apart.jsonl --as-sibling
  some-command | quorate kv load -")]
pub struct Load {
    #[command(flatten)]
    files: Files,

    /// Print the records as JSON lines instead of loading them. Does not need a cluster.
    #[arg(long, conflicts_with_all = ["resume", "state"])]
    dry_run: bool,

    /// Resume an interrupted load of the same file.
    #[arg(long)]
    resume: bool,

    /// State file for --resume. Default: FILE.load-state, or none for standard input and pipes.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,

    /// Do not read keys before writing them. This is faster and safe for new keys, but an existing key may keep its old
    /// value as a sibling if its last write has not reached every replica.
    #[arg(long)]
    blind: bool,

    /// Add each missing value as a sibling instead of replacing anything. Use this to recover writes that a node
    /// accepted while separated from its ring.
    #[arg(long = "as-sibling", alias = "beside", conflicts_with = "blind")]
    beside: bool,

    #[command(flatten)]
    bulk: Bulk,

    #[command(flatten)]
    replicas: Replicas,

    #[command(flatten)]
    cluster: Cluster,
}

impl Load {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        client::block_on(async {
            self.files.check()?;
            if self.dry_run { self.show().await } else { self.load().await }
        })
    }

    async fn show(self) -> Result<Exit, CommandError> {
        let mut out = BufWriter::new(io::stdout().lock());
        let mut rejects = Rejects::open(self.bulk.rejects.as_deref(), false)?;
        let (mut shown, sorter) = (0_u64, self.files.bucket_router());
        for path in &self.files.files {
            rejects.of = self.name_among_several(path);
            let source = self.files.source(path, Position::default(), &sorter).await?;
            while let Some(item) = source.next().await {
                let item = item?;
                match item.line {
                    Line::Record(record) => {
                        record.write(&mut out)?;
                        shown += 1;
                    }
                    Line::Blank => {}
                    Line::Bad(reason) => rejects.report(item.place, &reason)?,
                }
            }
        }
        out.flush()?;
        rejects.flush()?;
        rejects.conclude();
        eprintln!("{} records would be loaded, {} refused", output::grouped(shown), output::grouped(rejects.count));
        Ok(if rejects.count == 0 { Exit::Done } else { Exit::Different })
    }

    async fn load(mut self) -> Result<Exit, CommandError> {
        self.cluster.is_background = true;
        if self.state.is_some() && self.files.files.len() > 1 {
            return Err(CommandError::usage("--state works with only one input file")
                .next("load the files one at a time, or omit --state"));
        }
        let mut rejects = Rejects::open(self.bulk.rejects.as_deref(), self.resume)?;
        let mut connection = None;
        let (mut counts, mut end, mut next) = (Counts::default(), Ok(()), None);
        // From here on a signal does not end the process, so everything that may take long is awaited together with the
        // signals.
        let mut endings = TerminationSignals::listen()?;
        let sorter = self.files.bucket_router();
        // State files of files that are done. If later files may have the same keys, a resumed run needs these files
        // again.
        let mut finished: Vec<StateFile> = Vec::new();
        for (number, path) in self.files.files.iter().enumerate() {
            rejects.of = self.name_among_several(path);
            let state_file = self.state_file(path);
            let earlier = self.earlier(state_file.as_ref())?;
            let start = earlier.as_ref().map_or(Ok(Position::default()), |state| state.position(path))?;
            let begun = endings.unless(async {
                let source = self.files.source(path, start, &sorter).await?;
                if connection.is_none() {
                    connection = Some(client::connect(&self.cluster).await?);
                }
                Ok::<_, CommandError>(source)
            });
            let begun = begun.await.transpose()?;
            let (ended, more) = match (begun, &connection) {
                (Some(source), Some(connection)) => {
                    let work = Writer {
                        connection,
                        consistency: self.replicas.consistency(),
                        wait_timeout: self.bulk.wait_timeout,
                        blind: self.blind,
                        beside: self.beside,
                    };
                    let saver = Saver {
                        input: path,
                        state_file: state_file.as_ref(),
                        rejects: &mut rejects,
                        refused_before: earlier.map_or(0, |state| state.refused),
                    };
                    pipeline::run("loading", &source, &work, self.bulk.in_flight, start, saver, &mut endings).await
                }
                _ => (Err(pipeline::interrupted()), Counts::default()),
            };
            counts += more;
            end = ended;
            if end.is_err() {
                next = state_file.map(|_| self.resumption(number));
                break;
            }
            finished.extend(state_file);
            if !self.files.target.merges() || number + 1 == self.files.files.len() {
                finished.drain(..).try_for_each(|state_file| state_file.remove())?;
            }
        }
        rejects.conclude();
        if let Some(connection) = connection {
            connection.close().await;
        }
        self.conclude(end, counts, next)
    }

    /// The command that continues this one after so many files.
    fn resumption(&self, done: usize) -> String {
        resume_command(if self.files.target.merges() { &[] } else { &self.files.files[..done] })
    }

    fn name_among_several(&self, path: &Path) -> Option<String> {
        (self.files.files.len() > 1).then(|| path.display().to_string())
    }

    /// The state file of a load, if it can have one: a pipe can't be read again, and the folder of a file may not be
    /// writable.
    fn state_file(&self, path: &Path) -> Option<StateFile> {
        if let Some(chosen) = &self.state {
            return Some(StateFile { path: chosen.clone() });
        }
        if !path.is_file() {
            return None;
        }
        let file = StateFile::next_to(path, STATE_SUFFIX);
        let is_writable = file.is_writable();
        if !is_writable {
            let folder = path.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new("."));
            eprintln!(
                "note: {} is not writable, so this load can't be resumed; use --state FILE to save its progress \
                 elsewhere",
                folder.display()
            );
        }
        is_writable.then_some(file)
    }

    /// The state that an earlier load saved, if this one continues it.
    fn earlier(&self, state_file: Option<&StateFile>) -> Result<Option<LoadState>, CommandError> {
        match state_file {
            Some(file) if self.resume => file.resume("loading"),
            None if self.resume => Err(CommandError::usage("this input has no state file")
                .next("pass --state FILE to both the first run and the resumed one")),
            Some(file) => {
                if let Ok(Some(LoadState { line, .. })) = file.read() {
                    eprintln!("note: an earlier load stopped at line {line}; use --resume to continue from there");
                }
                Ok(None)
            }
            None => Ok(None),
        }
    }

    fn conclude(
        &self,
        end: Result<(), CommandError>,
        counts: Counts,
        next: Option<String>,
    ) -> Result<Exit, CommandError> {
        let seconds = counts.took.as_secs_f64().max(1e-9);
        match self.cluster.output {
            Output::Table => {
                let expired = match counts.expired {
                    0 => String::new(),
                    expired => format!("; {} skipped because they have expired", output::grouped(expired)),
                };
                output::say!(
                    "{} records ({}) loaded from {} in {:.1} s: {} records/s, {}/s; {} refused{expired}",
                    output::grouped(counts.done),
                    output::bytes(counts.bytes),
                    describe_all(&self.files.files),
                    seconds,
                    output::grouped((counts.done as f64 / seconds) as u64),
                    output::bytes((counts.bytes as f64 / seconds) as u64),
                    output::grouped(counts.refused),
                )?;
            }
            Output::Json => output::print_json(&json!({
                "loaded": counts.done,
                "refused": counts.refused,
                "expired": counts.expired,
                "bytes": counts.bytes,
                "seconds": seconds,
                "records_per_second": counts.done as f64 / seconds,
                "complete": end.is_ok(),
            }))?,
        }
        match end {
            Ok(()) => Ok(if counts.refused == 0 { Exit::Done } else { Exit::Different }),
            Err(mut error) => {
                // The next step for a wrong file comes before that of resuming the load.
                if !matches!(error.exit, Exit::Failed | Exit::Different) || error.next.is_none() {
                    error.next = next.or(error.next);
                }
                Err(error)
            }
        }
    }
}

struct Writer<'a> {
    connection: &'a ClusterConnection,
    consistency: Consistency,
    wait_timeout: Duration,
    blind: bool,
    beside: bool,
}

impl RecordHandler for Writer<'_> {
    async fn handle(&self, record: Record, stop: &StopSignal) -> Result<(), NotDone> {
        if self.beside && record.is_readable {
            let reason = "--as-sibling would add this content to the stored one; use a dump made without --readable";
            return Err(NotDone::Refused(reason.into()));
        }
        let address = record.address();
        let key = Key::from(&address);
        if record.is_readable && self.connection.layout().bucket(key.bucket).conflict_rule != ConflictRule::Siblings {
            let reason = "counters, sets and maps need a bucket with the conflict rule siblings; use another bucket";
            return Err(NotDone::Refused(reason.into()));
        }
        let (mut retries, mut blind) = (RetryPolicy::new(self.wait_timeout), self.blind);
        loop {
            if unexpired_values(&record).is_empty() {
                return Err(NotDone::Expired);
            }
            let written = match self.beside {
                true => self.add(key, &record).await,
                false => self.write(key, &record, blind).await,
            };
            let Err(error) = written else { return Ok(()) };
            // What a failed attempt may have written must be replaced, too, so the next one reads the key first.
            blind &= !error.maybe_applied() && record.values.len() == 1;
            retries.retry_after(error, stop).await?;
        }
    }
}

impl Writer<'_> {
    /// Adds the missing values. What an attempt added before its reply was lost is found by the next one.
    async fn add(&self, key: Key<'_>, record: &Record) -> Result<(), Error> {
        let consistency = self.consistency.in_bucket(key.bucket.as_bytes(), &self.connection.layout());
        let present = self.connection.get(key, consistency).await?;
        let is_missing = |value: &[u8]| !present.siblings().iter().any(|sibling| sibling.value == value);
        for (value, ttl) in unexpired_values(record).into_iter().filter(|(value, _)| is_missing(&value.bytes)) {
            self.connection.put(key, value.bytes.clone(), Some(Context::EMPTY), consistency, ttl).await?;
        }
        Ok(())
    }

    /// Writes the first value over the present ones, and the others as its siblings, each with its remaining time to
    /// live.
    async fn write(&self, key: Key<'_>, record: &Record, blind: bool) -> Result<(), Error> {
        let consistency = self.consistency.in_bucket(key.bucket.as_bytes(), &self.connection.layout());
        let mut context = if blind { None } else { self.connection.present_versions(key, consistency).await? };
        for (value, ttl) in unexpired_values(record) {
            self.connection.put(key, value.bytes.clone(), context, consistency, ttl).await?;
            context = Some(Context::EMPTY);
        }
        Ok(())
    }
}
