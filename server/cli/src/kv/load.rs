//! `quorate kv load`: writes the records of files or of Redis into the cluster. A load can be resumed, and every record
//! that it leaves out is reported with a reason.

use std::{
    collections::BTreeSet,
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use clap::Args;
use daemon::signals::TerminationSignals;
use dynamo::{crdt::State, layout::ConflictRule, operation::Consistency};
use import::{Line, Position, Record};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{
    bulk::{Bulk, RetryPolicy, resume_command, summarize, unexpired_values},
    collisions::Collisions,
    completeness,
    live::{Checkpoint, Live},
    pipeline::{self, Counts, NotDone, RecordHandler, Rejects, Saver, StopSignal},
    source::{Checks, Files},
    state::{self, LoadState, StateFile, flag},
    sweep::{Action, Sweep},
};
use crate::{
    arguments::{Cluster, Replicas},
    client::{self, ClusterConnection, Context, Error, Key},
    encoding::key_cell,
    exit::{CommandError, Exit},
    output, output_file,
};

const STATE_SUFFIX: &str = ".load-state";

/// Load records from `kv dump` output, JSON, CSV, exports from other stores, or a running Redis.
#[derive(Debug, Args)]
#[command(after_help = "A record is a JSON object such as {\"key\":\"ann\",\"value\":\"text\"}. Use key_base64 and \
        value_base64 for binary data, \"bucket\" to choose a bucket, \"group\" for an item of a group, \
        \"values\" (or values_base64) for siblings, and \"expires_unix_ms\" for an expiry time. \
        \"counter\", \"set\" or \"map\" in place of the value replaces the key with that content. CSV and TSV files need a header with the columns key and value. The \
        format is detected from the content; use --dry-run to preview the result.

Records with the same key are written in file order, so the last one wins, with a warning. If that \
        drops a row of a table or an export, or the input is known to be incomplete, the exit code is 5. Each key is read before it is written, so the record replaces the value across the cluster \
        and not just on one node, and loading a file twice changes nothing. --blind skips the read.

From Redis or Valkey, strings, hashes, sets, lists and sorted sets become values, maps, sets, groups and rankings. \
        Each can replace both the key and the group of its name. Run the command again to catch up. Keys that were \
        deleted in Redis remain, unless you add --prune. The password may be in REDISCLI_AUTH.

--resume continues an interrupted load with the same options, repeating at most the last second of work.

Examples:
  quorate kv load index.jsonl
  quorate kv load users.csv orders.json.gz --bucket copy
  quorate kv load people.csv --key-field email --dry-run
  quorate kv load index.jsonl --level all --rejects refused.jsonl
  quorate kv load apart.jsonl --as-sibling
  quorate kv load data/*.json.gz --bucket orders --group-field PK --key-field SK --expires-field ttl
  quorate kv load redis://127.0.0.1:6379/0 --bucket shop
  some-command | quorate kv load -")]
pub struct Load {
    #[command(flatten)]
    files: Files,

    /// Print the records as JSON lines instead of loading them. Needs a cluster only to count what --prune would
    /// delete.
    #[arg(long, conflicts_with_all = ["resume", "state"])]
    dry_run: bool,

    /// Resume an interrupted load of the same input.
    #[arg(long)]
    resume: bool,

    /// State file for --resume. Default: FILE.load-state, or none for standard input and pipes. For Redis, a
    /// file in the current directory.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,

    /// Do not read keys before writing them. This is faster and safe for new keys, but an existing key may keep its old
    /// value as a sibling if its last write has not reached every replica.
    #[arg(long)]
    blind: bool,

    /// Add each missing value as a sibling instead of replacing anything. Use this to recover writes that a node
    /// accepted while separated from its ring.
    #[arg(long = "as-sibling", conflicts_with = "blind")]
    beside: bool,

    /// Also delete the bucket's keys and groups that Redis does not have, even your own. If that is most of the
    /// bucket, it is refused under deletion protection, and otherwise needs confirmation or --yes.
    #[arg(long, requires = "bucket", conflicts_with = "blind", help_heading = "Redis")]
    prune: bool,

    /// Confirm that --prune may delete most of the bucket. With --allow-incomplete, also allow it from a source that
    /// may lack keys, such as a replica that has lost its primary.
    #[arg(long, requires = "prune", help_heading = "Redis")]
    yes: bool,

    #[command(flatten)]
    bulk: Bulk,

    #[command(flatten)]
    replicas: Replicas,

    #[command(flatten)]
    cluster: Cluster,
}

/// What a load has done so far.
#[derive(Default)]
struct Outcome {
    counts: Counts,
    repeated: u64,
    /// Records that were refused before the load was interrupted.
    refused_before: u64,
    /// The reasons to doubt that the input is complete.
    gaps: Vec<String>,
    /// How to resume.
    next: Option<String>,
}

impl Load {
    pub(super) fn run(mut self) -> Result<Exit, CommandError> {
        self.cluster.is_background = true;
        let live = self.files.open(self.bulk.wait_timeout)?;
        let inputs = live.as_ref().map_or_else(|| self.files.files.clone(), |live| vec![live.file_name()]);
        let states =
            self.state.clone().map_or_else(|| inputs.iter().map(|it| default_state(it)).collect(), |it| vec![it]);
        // One input may be named twice.
        let states = BTreeSet::from_iter(states).into_iter().map(|path| ("the state file", path));
        self.bulk.check_outputs(states.collect(), &self.files, &self.cluster)?;
        let problem = match &live {
            _ if self.state.as_deref() == Some(Path::new("-")) => "--state needs a file",
            _ if self.dry_run && self.bulk.rejects.as_deref() == Some(Path::new("-")) => {
                "--dry-run prints the records on standard output, so --rejects needs a file"
            }
            None if self.prune => "--prune needs a redis:// URL as the input",
            None if self.state.is_some() && self.files.files.len() > 1 => {
                "--state works with only one input file; load the files one at a time, or omit --state"
            }
            Some(_) if self.beside => "--as-sibling works only with files",
            Some(live) if self.prune && live.database.keys() == 0 => {
                "the Redis database is empty, so --prune would delete everything; check the URL"
            }
            _ if self.dry_run => return client::block_on(self.show(live)),
            _ => return client::block_on(self.load(live)),
        };
        Err(CommandError::usage(problem))
    }

    async fn show(&self, mut live: Option<Live>) -> Result<Exit, CommandError> {
        let mut out = BufWriter::new(io::stdout().lock());
        let mut rejects = Rejects::open(self.bulk.rejects.as_deref(), false)?;
        let (mut unexpired, mut expired, checks) = (0_u64, 0_u64, self.checks());
        for number in 0..live.as_ref().map_or(self.files.files.len(), |live| live.database.primaries.len()) {
            let source = match &live {
                Some(live) => live.source(number, Position::default())?,
                None => {
                    let path = &self.files.files[number];
                    rejects.of = self.name_among_several(path);
                    self.files.source(path, Position::default(), &checks).await?
                }
            };
            while let Some(item) = source.next().await {
                let item = item?;
                match item.line {
                    Line::Record(record) => {
                        record.write(&mut out)?;
                        match unexpired_values(&record).is_empty() {
                            true => expired += 1,
                            false => unexpired += 1,
                        }
                    }
                    Line::Blank => {}
                    Line::Bad(reason) => rejects.report(source.line_number(item.place), &reason)?,
                }
            }
        }
        out.flush()?;
        rejects.conclude(true)?;
        let mut text = format!(
            "{} records would be loaded, {} refused",
            output::grouped(unexpired),
            output::grouped(rejects.count)
        );
        if expired > 0 {
            text.push_str(&format!("; {} would be skipped because they have expired", output::grouped(expired)));
        }
        if let Some(live) = &mut live {
            live.check().await?;
            live.advise();
            live.summarize(&mut json!({}), &mut text);
        }
        let gaps = live.as_ref().map_or_else(|| checks.gaps(), |live| live.gaps.clone());
        let end = completeness::check(&gaps, self.bulk.allow_incomplete);
        eprintln!("{text}");
        if let Some(live) = live.as_mut().filter(|_| self.prune) {
            let connection = client::connect(&self.cluster).await?;
            self.sweep(live, &connection).preview().await?;
            connection.close().await;
        }
        end.map(|()| if rejects.count == 0 { Exit::Done } else { Exit::Different })
    }

    async fn load(&self, mut live: Option<Live>) -> Result<Exit, CommandError> {
        let mut rejects = Rejects::open(self.bulk.rejects.as_deref(), self.resume)?;
        let (mut outcome, checks) = (Outcome::default(), self.checks());
        let mut end = match &mut live {
            Some(live) => self.load_redis(live, &mut rejects, &mut outcome).await?,
            None => self.load_files(&checks, &mut rejects, &mut outcome).await?,
        };
        let saved = rejects.conclude(end.is_ok());
        if end.is_ok() {
            live.iter().for_each(Live::advise);
            outcome.gaps = live.as_ref().map_or_else(|| checks.gaps(), |live| live.gaps.clone());
            (outcome.repeated, outcome.next) = (checks.repeated(), None);
            end = saved.and(completeness::check(&outcome.gaps, self.bulk.allow_incomplete));
        }
        self.conclude(end, outcome, live.as_ref())
    }

    /// The inner error ends a load that has begun, and so has a summary.
    async fn load_files(
        &self,
        checks: &Checks,
        rejects: &mut Rejects,
        outcome: &mut Outcome,
    ) -> Result<Result<(), CommandError>, CommandError> {
        let (mut connection, mut end) = (None, Ok(()));
        // From here on a signal does not end the process, so everything that may take long is awaited together with the
        // signals.
        let mut endings = TerminationSignals::listen()?;
        // Later files may have the same keys, so a resumed run needs the finished ones again, if they have a state file.
        let (mut finished, mut stateless) = (Vec::new(), Vec::new());
        for path in &self.files.files {
            rejects.of = self.name_among_several(path);
            let state_file = (self.state.is_some() || path.is_file()).then(|| self.state_file(path)).flatten();
            let earlier: Option<LoadState> = self.earlier(state_file.as_ref())?;
            let start = earlier.as_ref().map_or(Ok(Position::default()), |state| state.position(path))?;
            let refused_before = earlier.as_ref().map_or(0, |state| state.refused);
            let begun = endings.unless(async {
                let source = self.files.source(path, start, checks).await?;
                if connection.is_none() {
                    connection = Some(client::connect(&self.cluster).await?);
                }
                Ok::<_, CommandError>(source)
            });
            let begun = begun.await.transpose()?;
            let (ended, more) = match (begun, &connection) {
                (Some(source), Some(connection)) => {
                    earlier.iter().try_for_each(|earlier| state::check_cluster(&earlier.cluster, connection))?;
                    let cluster = state::cluster_of(connection);
                    let mut save = |done, refused: u64| match &state_file {
                        Some(file) => {
                            file.write(&LoadState::new(path, done, refused_before + refused, cluster.clone())?)
                        }
                        None => Ok(()),
                    };
                    let (work, saver) =
                        (self.writer(connection, false), Saver { rejects: &mut *rejects, state: &mut save });
                    pipeline::run("loading", &source, &work, self.bulk.in_flight, start, saver, &mut endings).await
                }
                _ => (Err(pipeline::interrupted()), Counts::default()),
            };
            outcome.counts += more;
            outcome.refused_before += refused_before;
            end = ended;
            if end.is_err() {
                outcome.next = state_file.map(|_| resume_command(&stateless));
                break;
            }
            stateless.extend(state_file.is_none().then(|| path.clone()));
            finished.extend(state_file);
        }
        if let Some(connection) = connection {
            connection.close().await;
        }
        Ok(end.and_then(|()| finished.iter().try_for_each(StateFile::remove)))
    }

    async fn load_redis(
        &self,
        live: &mut Live,
        rejects: &mut Rejects,
        outcome: &mut Outcome,
    ) -> Result<Result<(), CommandError>, CommandError> {
        let state_file = self.state_file(&live.file_name());
        let connection = client::connect(&self.cluster).await?;
        if live.conversion.is_for_proxy && !connection.layout().is_strong(&live.bucket) {
            return Err(CommandError::usage("--for-proxy needs a strong bucket; nothing was written")
                .next(format!("quorate bucket create {} --conflict-rule strong", live.bucket)));
        }
        let start = live.checkpoint(self.earlier::<Checkpoint>(state_file.as_ref())?, &connection);
        // The command line may contain a password.
        outcome.next = state_file.as_ref().map(|_| "run the same command with --resume".into());
        outcome.refused_before = start.refused;
        let (mut endings, mut end) = (TerminationSignals::listen()?, Ok(()));
        if !self.blind {
            let mut sweep = self.sweep(live, &connection);
            let swept = endings.unless(async {
                if self.prune { sweep.prune(self.yes).await } else { sweep.run(Action::DeleteStale).await.map(drop) }
            });
            end = swept.await.unwrap_or_else(|| Err(pipeline::interrupted()));
            // Nothing has begun, and resuming would not help.
            if live.removed == 0
                && end.as_ref().is_err_and(|it| matches!(it.exit, Exit::Usage | Exit::Refused) && it.next.is_some())
            {
                return end.map(Ok);
            }
        }
        if end.is_ok() {
            let (work, start) = (self.writer(&connection, true), (start, state_file.as_ref()));
            (end, outcome.counts) = live.run("loading", &work, self.bulk.in_flight, start, rejects, &mut endings).await;
        }
        connection.close().await;
        Ok(end.and_then(|()| state_file.iter().try_for_each(StateFile::remove)))
    }

    fn sweep<'a>(&'a self, live: &'a mut Live, connection: &'a ClusterConnection) -> Sweep<'a> {
        Sweep { live, connection, consistency: self.replicas.consistency(), bulk: &self.bulk }
    }

    fn checks(&self) -> Checks {
        // Siblings do not replace each other.
        self.files.checks((!self.beside).then(Collisions::default))
    }

    fn writer<'a>(&self, connection: &'a ClusterConnection, is_live: bool) -> Writer<'a> {
        Writer {
            connection,
            consistency: self.replicas.consistency(),
            wait_timeout: self.bulk.wait_timeout,
            blind: self.blind,
            beside: self.beside,
            names_keys: is_live,
            has_exact_expiry: is_live || self.files.expires_field.is_some(),
        }
    }

    fn name_among_several(&self, path: &Path) -> Option<String> {
        (self.files.files.len() > 1).then(|| path.display().to_string())
    }

    /// The state file of a load, unless its folder is not writable.
    fn state_file(&self, path: &Path) -> Option<StateFile> {
        let mut options = self.files.choices();
        options.extend([flag("--blind", self.blind), flag("--as-sibling", self.beside), flag("--prune", self.prune)]);
        options.extend(state::consistency_options(&self.replicas));
        if let Some(chosen) = &self.state {
            return Some(StateFile::new(chosen.clone(), options));
        }
        let file = StateFile::new(default_state(path), options);
        let is_writable = file.is_writable();
        if !is_writable {
            eprintln!(
                "note: {} is not writable, so this load can't be resumed; use --state FILE to save its progress \
                 elsewhere",
                output_file::folder_of(path).display()
            );
        }
        is_writable.then_some(file)
    }

    /// The state that an earlier load saved, if this one continues it.
    fn earlier<S: DeserializeOwned>(&self, state_file: Option<&StateFile>) -> Result<Option<S>, CommandError> {
        match state_file {
            Some(file) if self.resume => file.resume("loading"),
            None if self.resume => Err(CommandError::usage("this input has no state file")
                .next("pass --state FILE to both the first run and the resumed one")),
            Some(file) => {
                if file.has_state::<S>()? {
                    eprintln!("note: an earlier load was interrupted; use --resume to continue it");
                }
                Ok(None)
            }
            None => Ok(None),
        }
    }

    fn conclude(
        &self,
        end: Result<(), CommandError>,
        outcome: Outcome,
        live: Option<&Live>,
    ) -> Result<Exit, CommandError> {
        let Outcome { counts, repeated, refused_before, gaps, next } = outcome;
        let seconds = counts.took.as_secs_f64().max(1e-9);
        let mut text = format!(
            "{} records ({}) loaded from {} in {seconds:.1} s: {} records/s, {}/s; {} refused",
            output::grouped(counts.done),
            output::bytes(counts.bytes),
            self.files.describe(live),
            output::grouped((counts.done as f64 / seconds) as u64),
            output::bytes((counts.bytes as f64 / seconds) as u64),
            output::grouped(counts.refused),
        );
        for (count, what) in [
            (refused_before, "refused before the interruption"),
            (counts.expired, "skipped because they have expired"),
            (repeated, "overwritten by a duplicate key"),
        ] {
            if count > 0 {
                text.push_str(&format!("; {} {what}", output::grouped(count)));
            }
        }
        let mut json = json!({
            "loaded": counts.done,
            "refused": counts.refused,
            "refused_before": refused_before,
            "expired": counts.expired,
            "repeated": repeated,
            "bytes": counts.bytes,
            "seconds": seconds,
            "records_per_second": counts.done as f64 / seconds,
            "complete": end.is_ok() && gaps.is_empty(),
            "warnings": gaps,
        });
        if let Some(live) = live {
            live.summarize(&mut json, &mut text);
        }
        let exit = summarize(self.cluster.output, &json, &text, counts.refused + refused_before)?;
        match end {
            Ok(()) => Ok(exit),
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

fn default_state(input: &Path) -> PathBuf {
    output_file::with_suffix(input, STATE_SUFFIX)
}

struct Writer<'a> {
    connection: &'a ClusterConnection,
    consistency: Consistency,
    wait_timeout: Duration,
    blind: bool,
    beside: bool,
    /// Whether refusals name the key, for lack of a line number.
    names_keys: bool,
    /// Whether it sends expiry times, and not what is left of them.
    has_exact_expiry: bool,
}

impl RecordHandler for Writer<'_> {
    async fn handle(&self, record: Record, stop: &StopSignal) -> Result<(), NotDone> {
        match self.store(&record, stop).await {
            Err(NotDone::Refused(reason)) if self.names_keys => {
                Err(NotDone::Refused(format!("{}: {reason}", key_cell(record.address().name()))))
            }
            other => other,
        }
    }
}

impl Writer<'_> {
    async fn store(&self, record: &Record, stop: &StopSignal) -> Result<(), NotDone> {
        if self.beside && record.is_readable {
            let reason = "--as-sibling would add this content to the stored one; use a dump made without --readable";
            return Err(NotDone::Refused(reason.into()));
        }
        let (bucket, key) = record.stored_names();
        let key = Key { bucket: &bucket, key: &key };
        if record.is_readable && self.connection.layout().bucket(key.bucket).conflict_rule != ConflictRule::Siblings {
            let reason = "counters, sets and maps need a bucket with the conflict rule siblings; use another bucket";
            return Err(NotDone::Refused(reason.into()));
        }
        let (mut retries, mut blind) = (RetryPolicy::new(self.wait_timeout), self.blind);
        loop {
            if unexpired_values(record).is_empty() {
                return Err(NotDone::Expired);
            }
            let written = match self.beside {
                true => Box::pin(self.add(key, record)).await,
                false => self.write(key, record, blind).await,
            };
            let Err(error) = written else { return Ok(()) };
            // What a failed attempt may have written must be replaced, too, so the next one reads the key first.
            blind &= !error.maybe_applied() && record.values.len() == 1;
            retries.retry_after(error, stop).await?;
        }
    }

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
            let expires = value.expires_unix_ms.filter(|_| self.has_exact_expiry).map(Duration::from_millis);
            let put = async |bytes, context| match expires {
                Some(time) => self.connection.put_until(key, bytes, context, consistency, UNIX_EPOCH + time).await,
                None => self.connection.put(key, bytes, context, consistency, ttl).await,
            };
            match put(value.bytes.clone(), context.clone()).await {
                // A busy counter, set or map may fit without its history. Siblings need theirs, or they would add up.
                Err(error @ Error::TooLarge(_)) if record.values.len() == 1 => {
                    Box::pin(put(State::compacted(&value.bytes).ok_or(error)?, context)).await?
                }
                stored => stored?,
            };
            context = Some(Context::EMPTY);
        }
        Ok(())
    }
}
