//! `quorate kv dump`: writes every key and value as JSON lines that `kv load` reads. An interrupted dump can be
//! resumed. Only a complete dump replaces the output file, and only its last record has the mark that `kv load` expects.
//!
//! With `--data`, it reads a stopped node's data directory without starting the node. A node that ran separately from
//! its ring, or that its peers reject, must not be restarted, but may hold the only copy of writes that it
//! acknowledged.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use admin::coverage;
use bytes::Bytes;
use clap::Args;
use daemon::signals::TerminationSignals;
use dynamo::{
    ident::{BUCKET_DEFAULT, KeyName, StoreKey},
    layout::{ConflictRule, Layout},
    operation::{Consistency, ReadQuorum},
    record::{self, Record as Stored},
    segment::Segment,
};
use futures_util::StreamExt;
use import::{DumpMark, Record, Value};
use serde::{Deserialize, Serialize};
use store::{OpenError, SCAN_BYTES_MAX, SCAN_RECORDS_MAX, Store, StoreConfig};

use super::{
    bulk::{self, RetryPolicy},
    pipeline::{self, StopSignal},
    state::{self, StateFile, flag, option},
    unreplicated,
};
use crate::{
    arguments::{self, Cluster, Replicas},
    client::{self, ClusterConnection, Error, Scanned},
    encoding::{self, Encoding},
    exit::{CommandError, Exit},
    output,
    output_file::{self, OutputFile},
    progress::{Progress, Unit},
};

const STATE_SUFFIX: &str = ".dump-state";

/// How a record's line ends. A mark goes before it.
const RECORD_END: &[u8] = b"}\n";

/// The first record of a stream if a dump fails before it has one, because an empty dump is a complete one. It carries the
/// mark, and has expired, so no release loads it.
const FAILURE_RECORD: &[u8] = br#"{"key":"the dump failed","value":"","expires_unix_ms":1"#;

/// Export all keys and values as JSON lines.
#[derive(Debug, Args)]
#[command(
    after_help = "The output has one line per key and can be read by `quorate kv load`. Siblings are listed under \
        \"values\", values with a TTL have \"expires_unix_ms\", and the items of groups have \"group\". Keys are \
        listed and read at the same consistency level.

A file is written as FILE.partial, and replaces FILE when the dump is complete. `kv load` and `kv verify` exit with \
        code 5 if a dump is unfinished or has lost lines.

Without --level, a dump reads from a majority of the owners (or all of them, if a bucket writes to fewer than a \
        majority) and waits for pending hints to be delivered. If that takes longer than --wait-timeout, it fails \
        with exit code 6. Use --level one to dump whatever is reachable.

With --data, the command reads a stopped node's data directory instead of contacting the cluster. The output \
        includes writes that only that node has.

Examples:
  quorate kv dump --to all.jsonl
  quorate kv dump --segment 0/4 --to part0.jsonl
  quorate kv dump --data /var/lib/quorate.apart --to apart.jsonl
  quorate kv dump --bucket carts | gzip > carts.jsonl.gz"
)]
pub struct Dump {
    /// Output file or pipe. Default: -, for standard output.
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,

    /// Dump only this bucket, with its groups. Default: all buckets.
    #[arg(long, short, value_name = "NAME", value_parser = arguments::bucket)]
    bucket: Option<String>,

    /// Dump only keys, and sort keys of items, with this prefix.
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,

    /// Dump only one of several equal parts of the key space, such as 0/4 to 3/4. Such dumps can run in parallel.
    #[arg(long, value_name = "INDEX/TOTAL")]
    segment: Option<Segment>,

    /// Read a stopped node's data directory instead of contacting the cluster.
    #[arg(long, value_name = "DIRECTORY", conflicts_with = "resume")]
    data: Option<PathBuf>,

    /// With --data, dump only the writes that the cluster in --endpoints has not received, such as those of a region
    /// that was removed by force. Deletes that it has not received are listed on standard error.
    #[arg(long, requires = "data")]
    unreplicated: bool,

    /// Write counters, sets and maps as their content, such as {"key":"tea","counter":3}, instead of the bytes of their
    /// state. Loading such a record replaces the state.
    #[arg(long)]
    readable: bool,

    /// Resume an interrupted dump to the same file, with the same options.
    #[arg(long, requires = "to")]
    resume: bool,

    /// Replace the file even if the dump has no keys.
    #[arg(long, requires = "to")]
    allow_empty: bool,

    /// How long to keep retrying while too few nodes respond.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = arguments::duration)]
    wait_timeout: Duration,

    #[command(flatten)]
    replicas: Replicas,

    #[command(flatten)]
    cluster: Cluster,
}

/// How often a dump checks whether hints have been delivered.
const HINT_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Records of a directory that are held in memory, and compared with the cluster in one round trip.
const RECORDS_PER_BATCH: usize = 128;

const SAVE_EVERY: Duration = Duration::from_secs(1);

/// Formatting the progress costs more than writing a key.
const SHOW_EVERY: Duration = Duration::from_millis(125);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct DumpState {
    /// The store key of the last key that was written, in hexadecimal digits; empty before the first. Keys come in the
    /// order of store keys, which no change of the ring alters.
    last: String,
    /// The length of the file at that point, without the last record's end. What follows is cut off and written again.
    bytes: u64,
    records: u64,
    #[serde(default)]
    cluster: String,
}

impl Dump {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let to = self.to.as_deref().unwrap_or(Path::new("-"));
        let state_path = output_file::with_suffix(to, STATE_SUFFIX);
        self.check_output(to, &state_path)?;
        let mut out = Output { file: OutputFile::open(to)?, bytes: 0, records: 0, is_broken: false, line: Vec::new() };
        let state_file = out.file.partial().map(|_| StateFile::new(state_path, self.choices()));
        let ended = match &self.data {
            _ if self.resume && state_file.is_none() => {
                Err(CommandError::usage("only a dump to a regular file can be resumed"))
            }
            Some(directory) => self.dump_kept(directory, &mut out, state_file.as_ref()),
            None => client::block_on(self.dump(&mut out, state_file.as_ref())),
        };
        // The first error is the one to report.
        ended.inspect_err(|_| drop(out.abandon()))
    }

    /// Fails if the dump would replace a file that the command reads.
    fn check_output(&self, to: &Path, state_path: &Path) -> Result<(), CommandError> {
        let mut outputs = output_file::files_of("the output", to);
        outputs.push(("the state file", state_path.to_owned()));
        let credentials = bulk::credential_files(&self.cluster);
        output_file::check_distinct(&outputs, &credentials.iter().map(PathBuf::as_path).collect::<Vec<_>>())?;
        let directory = self.data.as_ref().and_then(|directory| directory.canonicalize().ok());
        match directory.zip(to.canonicalize().ok()) {
            Some((directory, file)) if file.starts_with(&directory) => {
                let message = format!("{} is a file of the data directory; nothing was done", to.display());
                Err(CommandError::usage(message).next("write to another file"))
            }
            _ => Ok(()),
        }
    }

    /// The options that a resumed dump must repeat.
    fn choices(&self) -> impl Iterator<Item = Option<String>> {
        let options = [
            option("--bucket", self.bucket.as_ref()),
            option("--prefix", Some(&self.prefix).filter(|prefix| !prefix.is_empty())),
            option("--segment", self.segment.filter(|segment| !segment.is_whole())),
            flag("--readable", self.readable),
        ];
        options.into_iter().chain(state::consistency_options(&self.replicas))
    }

    /// Writes the records of a data directory.
    fn dump_kept(
        &self,
        directory: &Path,
        out: &mut Output,
        state_file: Option<&StateFile>,
    ) -> Result<Exit, CommandError> {
        let connection = self.unreplicated.then(|| client::block_on(client::connect(&self.cluster))).transpose()?;
        let now = client::clock_now();
        out.start(&DumpState::default(), state_file)?;
        let unreadable = read(directory, self.segment.unwrap_or_default(), |mut batch| {
            batch.retain(|stored| {
                let name = KeyName::of(str::from_utf8(&stored.bucket).unwrap_or_default(), &stored.key);
                self.bucket.as_ref().is_none_or(|bucket| bucket == name.bucket)
                    && name.key.starts_with(self.prefix.as_bytes())
            });
            if let Some(connection) = &connection {
                client::block_on(unreplicated::retain(connection, &mut batch))?;
            }
            for mut record in batch.into_iter().filter_map(|stored| live(stored, now)) {
                record.bucket = record.bucket.filter(|bucket| bucket != BUCKET_DEFAULT);
                record.is_readable = self.readable;
                out.write(&record)?;
            }
            Ok(())
        })?;
        if unreadable > 0 {
            let (skipped, written) = (output::grouped(unreadable), output::grouped(out.records));
            let message = format!("{skipped} records failed verification and were skipped; {written} keys were dumped");
            let file = out.file.partial().unwrap_or(Path::new("FILE")).display();
            return Err(CommandError::new(Exit::Different, format!("the dump is incomplete: {message}"))
                .next(format!("quorate kv load {file} --as-sibling --allow-incomplete")));
        }
        self.finish(out, state_file)?;
        eprintln!(
            "{} keys ({}) dumped from {}; next: quorate kv load FILE --as-sibling",
            output::grouped(out.records),
            output::bytes(out.bytes),
            directory.display()
        );
        Ok(Exit::Done)
    }

    async fn dump(&self, out: &mut Output, state_file: Option<&StateFile>) -> Result<Exit, CommandError> {
        let mut endings = TerminationSignals::listen()?;
        let connection = endings.unless(client::connect(&self.cluster)).await.ok_or_else(pipeline::interrupted)??;
        let saved: Option<DumpState> = match state_file {
            Some(file) if self.resume => file.resume("dumping")?,
            _ => None,
        };
        saved.iter().try_for_each(|saved| state::check_cluster(&saved.cluster, &connection))?;
        let start = saved.unwrap_or_default();
        let (layout, last) = (connection.layout(), start.last()?);
        let segment = self.segment.unwrap_or_default();
        let partitions = segment.partitions(layout.partition_bits);
        let first = last.map_or(0, |key| layout.partition(&key.id()).saturating_sub(partitions.start));
        out.start(&start, state_file)?;
        let mut dumper = Dumper {
            out,
            is_readable: self.readable,
            state_file,
            cluster: state::cluster_of(&connection),
            segment,
            layout,
            last,
            saved: Instant::now(),
            shown: Instant::now(),
            done: 0,
            progress: Progress::new("dumping", Unit::Partitions, Some(partitions.len() as u64), u64::from(first)),
        };
        // Records the options at once, for a run that is killed early.
        dumper.save()?;
        let ended = tokio::select! {
            ended = self.transfer(&connection, &mut dumper) => ended,
            _ = endings.next() => Err(pipeline::interrupted()),
        };
        dumper.progress.finish();
        if let Err(mut error) = ended {
            // After a failed write the file may end anywhere, and the state that was saved last still applies.
            if state_file.is_some() && (dumper.out.is_broken || dumper.save().is_ok()) {
                error.next = Some(bulk::resume_command(&[]));
            }
            return Err(error);
        }
        self.finish(dumper.out, state_file)?;
        connection.close().await;
        if dumper.out.records == 0 {
            eprintln!("warning: the dump is empty; if that is unexpected, check the bucket's name");
        }
        let seconds = dumper.progress.elapsed().as_secs_f64().max(1e-9);
        eprintln!(
            "{} keys ({}) dumped in {seconds:.1} s: {} keys/s",
            output::grouped(dumper.out.records),
            output::bytes(dumper.out.bytes),
            output::grouped((dumper.done as f64 / seconds) as u64),
        );
        Ok(Exit::Done)
    }

    /// A mistyped bucket or prefix, or the wrong cluster, gives an empty dump, which must not replace a good one.
    fn finish(&self, out: &mut Output, state_file: Option<&StateFile>) -> Result<(), CommandError> {
        if let Some(kept) = out.file.replaced().filter(|_| out.records == 0 && !self.allow_empty) {
            state_file.map_or(Ok(()), StateFile::remove)?;
            return Err(CommandError::usage(format!("no keys were found, so {} was not replaced", kept.display()))
                .next("check the bucket, the prefix and the cluster, or pass --allow-empty"));
        }
        out.finish()?;
        state_file.map_or(Ok(()), StateFile::remove)
    }

    /// Writes every key after the last one; when a scan fails and a retry may help, a new one starts after that key.
    async fn transfer(&self, connection: &ClusterConnection, dumper: &mut Dumper<'_>) -> Result<(), CommandError> {
        let mut consistency = self.replicas.consistency();
        if consistency.level.is_none() {
            consistency.level = Some(coverage::level(&dumper.layout, self.bucket.as_deref()));
            let is_strong = self.bucket.as_ref().is_some_and(|bucket| dumper.layout.is_strong(bucket));
            if consistency.r == ReadQuorum::OfLevel && !is_strong {
                self.wait_for_hints(connection, consistency).await?;
            }
        }
        let mut retries = RetryPolicy::new(self.wait_timeout);
        loop {
            let began_after = dumper.last;
            let Err(error) = self.scan(connection, consistency, dumper).await? else { return Ok(()) };
            if dumper.last != began_after {
                // The scan made progress, so the timeout starts again.
                retries = RetryPolicy::new(self.wait_timeout);
            }
            // A dump without the unreadable records would look complete.
            if retries.retry_after(error.clone(), &StopSignal::never()).await.is_err() {
                return Err(self.incomplete(error.into()));
            }
        }
    }

    /// Waits until no acknowledged write is known to be out of the scan's reach.
    async fn wait_for_hints(
        &self,
        connection: &ClusterConnection,
        consistency: Consistency,
    ) -> Result<(), CommandError> {
        let until = Instant::now() + self.wait_timeout;
        while let Some(owners) = coverage::owners_behind(connection, consistency).await {
            if Instant::now() >= until {
                let message = format!("hints for {} have not been delivered", owners.join(", "));
                return Err(self.incomplete(CommandError::new(Exit::Unavailable, message).next("quorate status")));
            }
            client::sleep(HINT_POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn incomplete(&self, error: CommandError) -> CommandError {
        let advice = match (error.exit, self.replicas.level) {
            (Exit::Unavailable, None) => "; --level one dumps whatever is reachable, but may miss acknowledged writes",
            _ => "",
        };
        CommandError { message: format!("the dump is incomplete: {}{advice}", error.message), ..error }
    }

    /// One scan. The outer error ends the command; after the inner one, another scan may help.
    async fn scan(
        &self,
        connection: &ClusterConnection,
        consistency: Consistency,
        dumper: &mut Dumper<'_>,
    ) -> Result<Result<(), Error>, CommandError> {
        let scan = connection.scan(self.bucket.as_deref(), consistency).segment(dumper.segment);
        let first = dumper.segment.partitions(dumper.layout.partition_bits).start;
        let mut keys = scan.export().with_groups().prefix(self.prefix.clone()).after(&dumper.cursor());
        while let Some(key) = keys.next().await {
            let key = match key {
                Ok(key) => key,
                Err(error) => return Ok(Err(error)),
            };
            let store_key = StoreKey::of(key.bucket.as_bytes(), &key.key);
            let partition = dumper.layout.partition(&store_key.id());
            dumper.write(store_key, key)?;
            if dumper.shown.elapsed() >= SHOW_EVERY {
                dumper.shown = Instant::now();
                dumper.progress.show(u64::from(partition - first), dumper.done);
            }
        }
        Ok(Ok(()))
    }
}

/// A gap if a release up to 0.4.0 was interrupted while it wrote this file. It wrote in place, and without marks.
pub(super) fn unfinished_state(dump: &Path) -> Option<String> {
    let file = StateFile::new(output_file::with_suffix(&dump.canonicalize().ok()?, STATE_SUFFIX), None);
    file.is_of_earlier_release::<DumpState>()
        .then(|| format!("{} is an unfinished dump, because {} exists", dump.display(), file.path.display()))
}

struct Dumper<'a> {
    out: &'a mut Output,
    is_readable: bool,
    state_file: Option<&'a StateFile>,
    cluster: String,
    segment: Segment,
    layout: Arc<Layout>,
    last: Option<StoreKey>,
    saved: Instant,
    shown: Instant,
    /// Keys that this run wrote.
    done: u64,
    progress: Progress,
}

impl Dumper<'_> {
    fn write(&mut self, store_key: StoreKey, key: Scanned) -> Result<(), CommandError> {
        let name = key.name();
        let bucket = (name.bucket != BUCKET_DEFAULT).then(|| name.bucket.to_owned());
        // A key that was deleted during the scan has no values, and gets no line.
        if let Some(found) = &key.found {
            let values = found.siblings().iter().map(|sibling| bulk::value(sibling.value.clone(), sibling.expires));
            let group = name.group.map(|group| key.key.slice_ref(group));
            self.out.write(&Record {
                bucket,
                group,
                key: key.key.slice_ref(name.key),
                values: values.collect(),
                is_readable: self.is_readable,
            })?;
            self.done += 1;
        }
        self.last = Some(store_key);
        if self.saved.elapsed() >= SAVE_EVERY {
            self.save()?;
        }
        Ok(())
    }

    /// Where the scan continues.
    fn cursor(&self) -> String {
        self.last.map_or(String::new(), |key| format!("{key:?}"))
    }

    fn save(&mut self) -> Result<(), CommandError> {
        self.saved = Instant::now();
        self.out.flush()?;
        let state = DumpState {
            last: self.cursor(),
            bytes: self.out.bytes,
            records: self.out.records,
            cluster: self.cluster.clone(),
        };
        self.state_file.map_or(Ok(()), |file| file.write(&state))
    }
}

impl DumpState {
    fn last(&self) -> Result<Option<StoreKey>, CommandError> {
        if self.last.is_empty() {
            return Ok(None);
        }
        let digits = encoding::parse("last key in the state file", &self.last, Encoding::Hex)?;
        let key: Result<[u8; 32], _> = digits.as_ref().try_into();
        key.map(|key| Some(StoreKey(key)))
            .map_err(|_| CommandError::failed("the dump's state file is corrupt; start again without --resume"))
    }
}

/// The lines of a dump. The end of each is held back until it is known whether another follows, which decides its mark.
struct Output {
    file: OutputFile,
    /// The bytes and records so far, including those of earlier runs.
    bytes: u64,
    records: u64,
    /// Set if a write has failed, so that the file may end within a record.
    is_broken: bool,
    line: Vec<u8>,
}

impl Output {
    /// Continues at a saved state, or at the beginning.
    fn start(&mut self, state: &DumpState, state_file: Option<&StateFile>) -> Result<(), CommandError> {
        if let Some(file) = state_file.filter(|_| state.last.is_empty()) {
            // It describes content that is about to be removed.
            file.remove()?;
        }
        if let Some(partial) = self.file.partial().filter(|_| self.file.length().is_ok_and(|it| it < state.bytes)) {
            let message = format!("{} is missing or shorter than when the dump was interrupted", partial.display());
            return Err(CommandError::failed(message).next("start again without --resume"));
        }
        (self.bytes, self.records) = (state.bytes, state.records);
        Ok(self.file.truncate(state.bytes)?)
    }

    fn write(&mut self, record: &Record) -> io::Result<()> {
        self.end_record(false);
        record.write(&mut self.line)?;
        self.line.truncate(self.line.len() - RECORD_END.len());
        self.records += 1;
        self.write_line()
    }

    /// Ends a complete dump.
    fn finish(&mut self) -> io::Result<()> {
        self.end_record(true);
        self.write_line()?;
        // If this fails, nothing may follow the last record.
        self.is_broken = true;
        self.file.finish()
    }

    /// Ends an incomplete dump so that its records can be read, and a reader notices that others are missing.
    fn abandon(&mut self) -> io::Result<()> {
        if self.is_broken {
            return Ok(());
        }
        if self.records == 0 && self.file.partial().is_none() && !self.file.is_terminal() {
            self.line.extend(FAILURE_RECORD);
            self.records = 1;
        }
        self.end_record(false);
        self.write_line().and_then(|()| self.flush())
    }

    fn end_record(&mut self, is_last: bool) {
        let mark = match (self.records, is_last) {
            (0, _) => return,
            (1, false) => Some(DumpMark::First),
            // A single record is either there or not.
            (1, true) => None,
            (_, false) => Some(DumpMark::Inner),
            (records, true) => Some(DumpMark::Last { records }),
        };
        self.line.extend(mark.map(DumpMark::text).unwrap_or_default().as_bytes());
        self.line.extend(RECORD_END);
    }

    fn write_line(&mut self) -> io::Result<()> {
        self.file.write_all(&self.line).inspect_err(|_| self.is_broken = true)?;
        self.bytes += self.line.len() as u64;
        self.line.clear();
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush().inspect_err(|_| self.is_broken = true)
    }
}

/// Passes on every record of a directory, and the hints that it keeps for other nodes; a key that has both comes twice.
/// Returns the number of records that can't be verified.
fn read(
    directory: &Path,
    segment: Segment,
    mut take: impl FnMut(Vec<Stored>) -> Result<(), CommandError>,
) -> Result<u64, CommandError> {
    let identity = Store::read_identity(directory)
        .map_err(unusable)?
        .ok_or_else(|| CommandError::failed(format!("{} is not a node's data directory", directory.display())))?;
    // The store is only read, so the kind of file system does not matter.
    let config =
        StoreConfig { is_filesystem_forced: true, ..StoreConfig::new(directory, identity.cluster, identity.node) };
    let store = Store::open(&config).map_err(unusable)?;
    let (mut batch, mut unreadable) = (Vec::new(), 0);
    let mut hand_over = |key: &StoreKey, bytes: &Bytes, unreadable: &mut u64| {
        if segment.contains(&key.id()) {
            match record::decode(key, bytes) {
                Ok(stored) if stored.bucket == dynamo::ident::RECORDS_BUCKET => {}
                Ok(stored) => batch.push(stored),
                Err(_) => *unreadable += 1,
            }
        }
        if batch.len() < RECORDS_PER_BATCH { Ok(()) } else { take(std::mem::take(&mut batch)) }
    };
    let mut after = None;
    loop {
        let chunk = store.snapshot().scan(0, 0, after).map_err(|error| {
            CommandError::failed(format!(
                "{}: {error}; the dump is incomplete, but the records so far are valid",
                directory.display()
            ))
        })?;
        unreadable += chunk.unreadable.len() as u64;
        chunk.records.iter().try_for_each(|(key, bytes)| hand_over(key, bytes, &mut unreadable))?;
        after = chunk.next;
        if after.is_none() {
            break;
        }
    }
    for (target, _) in store.hints().backlog() {
        let mut after = None;
        loop {
            let hints = store.hints().scan(target, after, SCAN_RECORDS_MAX, SCAN_BYTES_MAX);
            let hints = hints.map_err(|failure| CommandError::failed(failure.message.into_owned()))?;
            hints.iter().try_for_each(|(key, bytes)| hand_over(&key.store_key, bytes, &mut unreadable))?;
            let Some((last, _)) = hints.last() else { break };
            after = Some(*last);
        }
    }
    take(batch).map(|()| unreadable)
}

/// The record with the values that a read returns, if there are any.
fn live(stored: Stored, now: u64) -> Option<Record> {
    let siblings = stored.object.siblings(ConflictRule::Siblings, now);
    let values: Vec<Value> = siblings.into_iter().map(|sibling| bulk::value(sibling.value, sibling.expires)).collect();
    let name = KeyName::of(std::str::from_utf8(&stored.bucket).ok()?, &stored.key);
    let (group, key) = (name.group.map(|group| stored.key.slice_ref(group)), stored.key.slice_ref(name.key));
    (!values.is_empty()).then(|| Record {
        bucket: Some(name.bucket.to_owned()),
        group,
        key,
        values,
        is_readable: false,
    })
}

fn unusable(error: OpenError) -> CommandError {
    CommandError::failed(error.to_string())
}

#[cfg(test)]
mod tests {
    use dynamo::ident::StoreKey;

    use super::DumpState;

    #[test]
    fn the_last_key_survives_its_text() {
        let key = StoreKey::of(b"default", b"ann");
        let state = DumpState { last: format!("{key:?}"), ..DumpState::default() };
        assert_eq!(state.last().unwrap(), Some(key));
        assert_eq!(DumpState::default().last().unwrap(), None);
        assert!(DumpState { last: "abcd".into(), ..DumpState::default() }.last().is_err());
    }
}
