//! Reads the input of bulk commands (files, pipes, standard input or Redis) on a dedicated thread.
//!
//! The thread is needed because standard input may block for hours while writes in flight must still be acknowledged.
//! It also lets parsing use another core. Read-ahead is limited in bytes, not in records.

use std::{
    collections::HashSet,
    fs::{self, File},
    io::{self, Read},
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use clap::Args;
use dynamo::ident::BUCKET_DEFAULT;
use import::{Input, Line, Options, Origin, Position, Refusal, live::is_url};
use tokio::{
    runtime::Handle,
    sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc},
    task::spawn_blocking,
};

use super::{
    collisions::Collisions,
    completeness::DumpTally,
    dump::unfinished_state,
    live::{Live, RedisOptions},
    state::option,
    target::{BucketRouter, Target},
};
use crate::{
    encoding::printable,
    exit::{CommandError, Exit},
};

/// The maximum bytes of records that are read but not done: far more than is ever in flight, but small for a desktop.
const BYTES_AHEAD_MAX: u32 = 64 << 20;

/// The memory that a record uses in addition to its bytes.
const RECORD_OVERHEAD_BYTES: usize = 256;

/// The capacity of the queue of lines; the byte budget is the effective limit.
const LINES_AHEAD_MAX: usize = 4_096;

/// The maximum number of distinct conversion notes printed. An input has only a few, unless its field names are data.
const NOTES_MAX: usize = 10;

/// The files that a bulk command reads, and how.
#[derive(Debug, Default, Args)]
pub(super) struct Files {
    /// Input files in JSON, CSV or TSV, optionally compressed with gzip or zstd; - for standard input. Or one
    /// redis://, rediss:// or unix:// URL.
    #[arg(value_name = "FILE", required = true)]
    pub(super) files: Vec<PathBuf>,

    #[command(flatten)]
    pub(super) target: Target,

    /// Field or column that contains the key. Default: `key`.
    #[arg(long, value_name = "NAME", help_heading = "Files")]
    key_field: Option<String>,

    /// Field or column that contains the value. With only --key-field, the whole object or row is the value.
    #[arg(long, value_name = "NAME", requires = "key_field", help_heading = "Files")]
    value_field: Option<String>,

    /// Field or column that contains the group, such as a DynamoDB partition key. --key-field is then the sort key.
    #[arg(long, value_name = "NAME", requires = "key_field", help_heading = "Files")]
    group_field: Option<String>,

    /// Field or column that contains the expiry time in seconds since 1970, such as a DynamoDB TTL attribute.
    #[arg(long, value_name = "NAME", requires = "key_field", help_heading = "Files")]
    pub(super) expires_field: Option<String>,

    /// Text encoding for input that is not UTF-8 and has no byte order mark, such as windows-1252 or shift_jis.
    #[arg(long, value_name = "NAME", help_heading = "Files")]
    encoding: Option<String>,

    #[command(flatten)]
    redis: RedisOptions,
}

/// A line that was read, and its part of the memory for such lines.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) place: Position,
    pub(super) line: Line,
    pub(super) share: OwnedSemaphorePermit,
}

/// Shared by the readers of all files of a command, because they may have the same keys.
#[derive(Clone)]
pub(super) struct Checks(Arc<parking_lot::Mutex<CheckState>>);

struct CheckState {
    router: BucketRouter,
    collisions: Option<Collisions>,
    notes: HashSet<String>,
    /// The name from `--expires-field`, until a record expires.
    unused_field: Option<String>,
    /// For each file that was read to its end, the field that indicates that another page follows.
    continuations: Vec<Option<&'static str>>,
    dumps: DumpTally,
    /// The gaps that are known before any record is read.
    gaps: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Source {
    lines: Mutex<mpsc::Receiver<Result<Item, CommandError>>>,
    pub(super) extent: Extent,
}

/// The size of an input, if it is known.
#[derive(Clone, Copy, Debug)]
pub(super) enum Extent {
    Bytes(Option<u64>),
    Keys(Option<u64>),
}

/// The reading thread's end of a [`Source`].
pub(super) struct Sink {
    sender: mpsc::Sender<Result<Item, CommandError>>,
    memory: Arc<Semaphore>,
    runtime: Handle,
}

impl Files {
    fn options(&self) -> Options {
        Options {
            encoding: self.encoding.clone(),
            key_field: self.key_field.clone(),
            value_field: self.value_field.clone(),
            group_field: self.group_field.clone(),
            expires_field: self.expires_field.clone(),
        }
    }

    /// The options that a resumed load must repeat.
    pub(super) fn choices(&self) -> Vec<Option<String>> {
        let options = [
            ("--bucket", &self.target.bucket),
            ("--from-bucket", &self.target.from_bucket),
            ("--key-field", &self.key_field),
            ("--value-field", &self.value_field),
            ("--group-field", &self.group_field),
            ("--expires-field", &self.expires_field),
            ("--encoding", &self.encoding),
        ];
        options.into_iter().map(|(name, value)| option(name, value.as_ref())).chain(self.redis.choices()).collect()
    }

    /// Every file that is read.
    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.files.iter().map(PathBuf::as_path).chain(self.redis.paths())
    }

    /// Connects to Redis if the input is its URL, and otherwise checks the files.
    pub(super) fn open(&self, wait: Duration) -> Result<Option<Live>, CommandError> {
        match self.files.iter().filter_map(|path| path.to_str()).find(|text| is_url(text)) {
            None if self.redis == RedisOptions::default() => self.check().map(|()| None),
            None => Err(CommandError::usage(
                "--prefix, --for-proxy, --hash-numbers, --*-lists and --redis-* need a redis:// URL as the input",
            )),
            Some(url)
                if self.files.len() == 1
                    && self.options() == Options::default()
                    && self.target.from_bucket.is_none() =>
            {
                Live::open(url, &self.redis, self.target.bucket.as_deref().unwrap_or(BUCKET_DEFAULT), wait).map(Some)
            }
            Some(_) => Err(CommandError::usage("a Redis URL can't be combined with other inputs or options for files")
                .next("load each database into its own bucket; for a cluster, name any one node")),
        }
    }

    /// What the input is called in a summary. A URL may contain a password.
    pub(super) fn describe(&self, live: Option<&Live>) -> String {
        match (live, self.files.as_slice()) {
            (Some(live), _) => format!("Redis at {}", live.database.name),
            (None, [one]) => describe(one).display().to_string(),
            (None, several) => format!("{} files", several.len()),
        }
    }

    /// Checks the beginning of every file, before anything is done with the first. Pipes are not opened here, because
    /// closing one again would end the process that writes to it; they are checked when it is their turn.
    fn check(&self) -> Result<(), CommandError> {
        for path in self.files.iter().filter(|path| *path != Path::new("-")) {
            let metadata = fs::metadata(path).map_err(|error| match path.to_string_lossy().split_once("://") {
                // The rest may contain a password.
                Some((scheme, _)) => CommandError::file("read", Path::new(&format!("{scheme}://...")), &error)
                    .next("name a file, or a redis://, rediss:// or unix:// URL"),
                None => CommandError::file("read", path, &error),
            })?;
            if metadata.is_dir() {
                return Err(CommandError::file("read", path, &io::ErrorKind::IsADirectory.into()));
            }
            if metadata.is_file() {
                let (file, _) = open(path)?;
                Input::open(Box::new(file), &self.options()).map_err(|refusal| refused(path, refusal))?;
            }
        }
        Ok(())
    }

    pub(super) fn checks(&self, collisions: Option<Collisions>) -> Checks {
        let (router, unused_field) = (BucketRouter::new(&self.target), self.expires_field.clone());
        Checks(Arc::new(parking_lot::Mutex::new(CheckState {
            router,
            collisions,
            notes: HashSet::new(),
            unused_field,
            continuations: Vec::new(),
            dumps: DumpTally::default(),
            gaps: self.files.iter().filter_map(|path| unfinished_state(path)).collect(),
        })))
    }

    /// Starts to read a file, as soon as there is something to read. The records before `start` are only checked, because
    /// later ones may have the same keys.
    pub(super) async fn source(&self, path: &Path, start: Position, checks: &Checks) -> Result<Source, CommandError> {
        let (options, of) = (self.options(), path.to_owned());
        // A pipe may block for hours, even before it is open.
        let opened = spawn_blocking(move || open_records(&of, &options)).await;
        let (mut records, length) = opened.map_err(io::Error::from)??;
        let (checks, path) = (checks.clone(), path.to_owned());
        Source::spawn(Extent::Bytes(length), move |sink| {
            let mut offset = 0;
            while let Some((place, line)) = records.advance().map_err(|refusal| refused(&path, refusal))? {
                let line = checks.apply(line, records.take_origin())?;
                offset = place.end_offset;
                if offset > start.end_offset {
                    sink.send(place, line)?;
                }
            }
            checks.0.lock().continuations.push(records.continuation());
            match offset < start.end_offset {
                true => Err(CommandError::failed("the input is shorter than when it was last read")
                    .next("load it from the beginning, without --resume")),
                false => Ok(()),
            }
        })
    }
}

impl Checks {
    fn apply(&self, line: Line, mut origin: Origin) -> Result<Line, CommandError> {
        let mut state = self.0.lock();
        if line != Line::Blank {
            state.dumps.add(origin.dump_mark);
        }
        let Line::Record(record) = line else { return Ok(line) };
        if let Some(note) =
            origin.note.take().filter(|note| state.notes.len() < NOTES_MAX && !state.notes.contains(note))
        {
            eprintln!("note: {}", printable(&note));
            state.notes.insert(note);
        }
        if record.values.iter().any(|value| value.expires_unix_ms.is_some()) {
            state.unused_field = None;
        }
        Ok(match (state.router.route(record)?, &mut state.collisions) {
            (Line::Record(record), Some(collisions)) => collisions.check(record, &origin),
            (line, _) => line,
        })
    }

    /// After the last file: the reasons to believe that records are missing.
    pub(super) fn gaps(&self) -> Vec<String> {
        let mut state = self.0.lock();
        if let Some(name) = &state.unused_field {
            eprintln!("warning: no record has an expiry time in `{name}`; check --expires-field");
        }
        if state.dumps.found == 0 {
            eprintln!("warning: the input has no records");
        }
        let found = [state.missing_pages(), state.dumps.gap(), state.collisions.as_mut().and_then(Collisions::gap)];
        state.gaps.iter().cloned().chain(found.into_iter().flatten()).collect()
    }

    /// After [`Self::gaps`]: the number of records that repeat a key.
    pub(super) fn repeated(&self) -> u64 {
        self.0.lock().collisions.as_ref().map_or(0, |collisions| collisions.repeated)
    }
}

impl CheckState {
    /// A gap if the last file indicates more pages. An earlier file may be continued by the next.
    fn missing_pages(&self) -> Option<String> {
        let field = self.continuations.iter().flatten().next_back()?;
        if self.continuations.last() == Some(&None) {
            eprintln!("note: some files end with `{field}`; check that the others continue them");
            return None;
        }
        Some(format!("the last page has `{field}`, so the export is incomplete without the pages that follow it"))
    }
}

impl Source {
    /// Runs a reader. Its thread is not joined: it may be blocked in a read, and ends with the process.
    pub(super) fn spawn(
        extent: Extent,
        read: impl FnOnce(&Sink) -> Result<(), CommandError> + Send + 'static,
    ) -> Result<Self, CommandError> {
        let (sender, receiver) = mpsc::channel(LINES_AHEAD_MAX);
        let sink =
            Sink { sender, memory: Arc::new(Semaphore::new(BYTES_AHEAD_MAX as usize)), runtime: Handle::current() };
        thread::Builder::new().name("read-records".into()).spawn(move || {
            // A panic must not look like the end of the input.
            let end = catch_unwind(AssertUnwindSafe(|| read(&sink)));
            if let Err(error) = end.unwrap_or_else(|_| Err(CommandError::failed("a bug stopped the input's reader"))) {
                drop(sink.sender.blocking_send(Err(error)));
            }
        })?;
        Ok(Self { lines: Mutex::new(receiver), extent })
    }

    /// The next line, in order; `None` at the end.
    pub(super) async fn next(&self) -> Option<Result<Item, CommandError>> {
        self.lines.lock().await.recv().await
    }

    pub(super) fn line_number(&self, place: Position) -> Option<u64> {
        matches!(self.extent, Extent::Bytes(_)).then_some(place.line)
    }
}

impl Sink {
    /// Waits for memory. Fails if the command no longer reads.
    pub(super) fn send(&self, place: Position, line: Line) -> io::Result<()> {
        // A record larger than the budget takes all of it, and is then the only one.
        let share = u32::try_from(RECORD_OVERHEAD_BYTES + weight_bytes(&line)).unwrap_or(u32::MAX).min(BYTES_AHEAD_MAX);
        let wait = |_| self.runtime.block_on(self.memory.clone().acquire_many_owned(share));
        let share = self.memory.clone().try_acquire_many_owned(share).or_else(wait).map_err(io::Error::other)?;
        self.sender.blocking_send(Ok(Item { place, line, share })).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// Opens an input and detects its format. Also returns the number of bytes, if that is known.
fn open_records(path: &Path, options: &Options) -> Result<(Input, Option<u64>), CommandError> {
    let (input, length): (Box<dyn Read + Send>, _) = match path == Path::new("-") {
        true => (Box::new(io::stdin()), None),
        false => open(path).map(|(file, length)| (Box::new(file) as Box<dyn Read + Send>, length))?,
    };
    let input = Input::open(input, options).map_err(|refusal| refused(path, refusal))?;
    if let Some(note) = &input.note {
        eprintln!("note: {} is read as {note}", describe(path).display());
    }
    // Offsets in decoded text say nothing about how much of the file is left.
    let length = length.filter(|_| input.is_plain);
    Ok((input, length))
}

/// Opens a file; also returns its length, unless it is a pipe.
fn open(path: &Path) -> Result<(File, Option<u64>), CommandError> {
    let file = File::open(path).map_err(|error| CommandError::file("read", path, &error))?;
    let metadata = file.metadata()?;
    Ok((file, metadata.is_file().then_some(metadata.len())))
}

fn refused(path: &Path, refusal: Refusal) -> CommandError {
    match refusal {
        Refusal::Io(error) => CommandError::file("read", &describe(path), &error),
        Refusal::NotRecords { message, next } => {
            let message = printable(&message);
            // As for a file of which every line is refused.
            let error = CommandError::new(Exit::Different, format!("{}: {message}", describe(path).display()));
            next.as_deref().map(printable).into_iter().fold(error, CommandError::next)
        }
    }
}

fn weight_bytes(line: &Line) -> usize {
    match line {
        Line::Record(record) => record.weight_bytes(),
        Line::Bad(reason) => reason.len(),
        Line::Blank => 0,
    }
}

/// What a path is called in messages.
fn describe(path: &Path) -> PathBuf {
    if path == Path::new("-") { "standard input".into() } else { path.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::PathBuf};

    use import::{Line, Position};

    use super::{Files, Target};
    use crate::client;

    /// Reads these files, each from a place on.
    fn read(target: &Target, paths: &[(PathBuf, Position)]) -> Vec<Line> {
        let target = target.clone();
        let files = Files { target, ..Files::default() };
        let lines = client::block_on(async {
            let (checks, mut lines) = (files.checks(None), Vec::new());
            for (path, start) in paths {
                let source = files.source(path, *start, &checks).await?;
                while let Some(item) = source.next().await {
                    lines.push(item?.line);
                }
            }
            Ok(lines)
        });
        lines.unwrap()
    }

    #[test]
    fn keys_meet_across_files_and_across_a_break() {
        let folder = tempfile::tempdir().unwrap();
        let line = |bucket: &str| format!("{{\"bucket\":\"{bucket}\",\"key\":\"x\",\"value\":\"1\"}}\n");
        let file = |name: &str, text: String| {
            let path = folder.path().join(name);
            fs::write(&path, text).unwrap();
            path
        };
        let (begin, behind) = (Position::default(), Position { line: 1, end_offset: line("src").len() as u64 });
        let (one, other) = (file("one", line("src")), file("other", line("other")));
        let both = file("both", line("src") + &line("other"));
        let copy = Target { bucket: Some("copy".into()), from_bucket: None };
        let is_refused = |line: &Line| matches!(line, Line::Bad(reason) if reason.contains("--from-bucket"));
        let read_both = read(&copy, &[(one.clone(), begin), (other.clone(), begin)]);
        assert!(read_both.len() == 2 && is_refused(&read_both[1]), "{read_both:?}");
        for paths in [vec![(both.clone(), behind)], vec![(one, behind), (other, begin)]] {
            let rest = read(&copy, &paths);
            assert!(rest.len() == 1 && is_refused(&rest[0]), "{rest:?}");
        }
        let rest = read(&Target::default(), &[(both, behind)]);
        assert!(matches!(rest.as_slice(), [Line::Record(record)] if record.bucket.as_deref() == Some("other")));
    }
}
