//! Uses a running Redis or Valkey server as the input of `kv load` and `kv verify`.
//!
//! First, a [sweep](super::sweep) finds the keys in the bucket that the source lacks. Then the records of each Redis
//! primary go through the same pipeline as those of a file.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use clap::Args;
use daemon::signals::TerminationSignals;
use import::{
    Line, Position,
    live::{Conversion, Database, Scan, Tally, Url},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::{
    pipeline::{self, Counts, RecordHandler, Rejects, Saver},
    source::{Extent, Source},
    state::{StateFile, flag, option},
};
use crate::{
    client::{self, ClusterConnection},
    encoding::printable,
    exit::CommandError,
    output,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(super) struct RedisOptions {
    /// Use only the keys that begin with this text.
    #[arg(long, value_name = "TEXT", help_heading = "Redis")]
    prefix: Option<String>,

    /// Copy strings and hashes as `quorate redis` serves them, into a strong bucket. Other types are refused.
    #[arg(long, conflicts_with_all = ["hash_numbers", "forward_lists", "reverse_lists"], help_heading = "Redis")]
    for_proxy: bool,

    /// Store integers in hashes as numbers, which a map can increment. By default all fields stay strings.
    #[arg(long, help_heading = "Redis")]
    hash_numbers: bool,

    /// Keep all fields of hashes as strings, which is the default.
    #[arg(long, conflicts_with = "hash_numbers", help_heading = "Redis")]
    hash_strings: bool,

    /// Copy lists that were built with RPUSH, whose oldest element is the head. Lists need this or --reverse-lists.
    #[arg(long, conflicts_with = "reverse_lists", help_heading = "Redis")]
    forward_lists: bool,

    /// Copy lists that were built with LPUSH, whose oldest element is the tail. They are numbered from there.
    #[arg(long, help_heading = "Redis")]
    reverse_lists: bool,

    /// Accept any certificate for a rediss:// URL. Anyone on the network path can then read the password and alter the data.
    #[arg(long, help_heading = "Redis")]
    redis_insecure: bool,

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
    pub(super) bucket: String,
    pub(super) conversion: Conversion,
    tally: Arc<Mutex<Tally>>,
    /// The reasons to doubt that the source is complete.
    pub(super) gaps: Vec<String>,
    /// The keys and items that the source lacks: those that the sweep has deleted, and those that it has left.
    pub(super) removed: u64,
    pub(super) extra: u64,
}

/// Where a load resumes.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    fingerprint: Option<String>,
    primary: usize,
    cursor: u64,
    keys: u64,
    pub(super) refused: u64,
    /// The gaps of the source when the earlier keys were read.
    #[serde(default)]
    gaps: Vec<String>,
}

impl RedisOptions {
    /// The options that a resumed load must repeat.
    pub(super) fn choices(&self) -> [Option<String>; 5] {
        [
            option("--prefix", self.prefix.as_ref()),
            flag("--for-proxy", self.for_proxy),
            flag("--hash-numbers", self.hash_numbers),
            flag("--forward-lists", self.forward_lists),
            flag("--reverse-lists", self.reverse_lists),
        ]
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        [&self.redis_ca, &self.redis_certificate, &self.redis_key].into_iter().filter_map(Option::as_deref)
    }

    /// The URL with these options, which win over its parameters.
    fn complete(&self, text: &str) -> io::Result<Url> {
        let mut url = Url::parse(text)?;
        url.password = url.password.or(client::variable("REDISCLI_AUTH"));
        url.is_insecure = self.redis_insecure || url.is_insecure && self.redis_ca.is_none();
        url.ca = self.redis_ca.clone().or(url.ca);
        url.certificate = self.redis_certificate.clone().or(url.certificate);
        url.key = self.redis_key.clone().or(url.key);
        // The password must not go out in plaintext.
        if !url.is_tls && (self.redis_insecure || self.redis_ca.is_some() || self.redis_certificate.is_some()) {
            return Err(io::Error::other("the options for TLS need a rediss:// URL"));
        }
        Ok(url)
    }
}

impl Live {
    pub(super) fn open(url: &str, options: &RedisOptions, bucket: &str, wait: Duration) -> Result<Self, CommandError> {
        let url = options.complete(url).map_err(unreachable_source)?;
        for name in &url.ignored {
            eprintln!("warning: the URL's parameter `{}` is not supported, and has no effect", printable(name));
        }
        let database = Database::open(url, wait).map_err(unreachable_source)?;
        let (prefix, gaps) = (options.prefix.clone().unwrap_or_default(), database.warnings.clone());
        let live = Self {
            database: Arc::new(database),
            bucket: bucket.to_owned(),
            conversion: Conversion {
                prefix,
                hash_numbers: options.hash_numbers,
                copies_lists: options.forward_lists || options.reverse_lists,
                reverses_lists: options.reverse_lists,
                is_for_proxy: options.for_proxy,
            },
            tally: Arc::default(),
            gaps,
            removed: 0,
            extra: 0,
        };
        live.database.note.iter().for_each(|note| eprintln!("note: {note}"));
        Ok(live)
    }

    /// A name for files about this load.
    pub(super) fn file_name(&self) -> PathBuf {
        format!("redis-{}-{}", self.database.name.replace([':', '/'], "-"), self.bucket).into()
    }

    /// The saved checkpoint if it is valid for this source and target, or else the beginning.
    pub(super) fn checkpoint(&self, saved: Option<Checkpoint>, connection: &ClusterConnection) -> Checkpoint {
        let layout = connection.layout();
        let target = (&layout.cluster, &self.bucket, &self.conversion);
        let fingerprint = self.database.fingerprint().map(|source| format!("{source} {target:?}"));
        match saved {
            Some(saved) if fingerprint.is_some() && saved.fingerprint == fingerprint => return saved,
            Some(_) => eprintln!("note: Redis may have restarted, or the cluster differs: loading from the beginning"),
            None => {}
        }
        Checkpoint { fingerprint, ..Checkpoint::default() }
    }

    /// Starts to read a primary.
    pub(super) fn source(&self, primary: usize, position: Position) -> Result<Source, CommandError> {
        let (database, tally) = (Arc::clone(&self.database), Arc::clone(&self.tally));
        let (bucket, conversion) = (self.bucket.clone(), self.conversion.clone());
        Source::spawn(Extent::Keys(conversion.prefix.is_empty().then(|| database.keys())), move |sink| {
            let mut emit = |place, mut line: Line| {
                if let Line::Record(record) = &mut line {
                    record.bucket = Some(bucket.clone());
                }
                sink.send(place, line)
            };
            let mut scan = Scan { conversion: &conversion, position, tally: Tally::default(), emit: &mut emit };
            let end = scan.run(&database.primaries[primary]);
            tally.lock().merge(scan.tally);
            end.map_err(unreadable)
        })
    }

    /// Passes the records after a checkpoint to `work`, and saves later checkpoints.
    pub(super) async fn run(
        &mut self,
        doing: &'static str,
        work: &impl RecordHandler,
        in_flight: u16,
        (mut at, state_file): (Checkpoint, Option<&StateFile>),
        rejects: &mut Rejects,
        endings: &mut TerminationSignals,
    ) -> (Result<(), CommandError>, Counts) {
        let mut counts = Counts::default();
        self.add_gaps(at.gaps);
        at.gaps = self.gaps.clone();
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
        (endings.unless(self.check()).await.unwrap_or_else(|| Err(pipeline::interrupted())), counts)
    }

    /// Checks the source again after it was read.
    pub(super) async fn check(&mut self) -> Result<(), CommandError> {
        let database = Arc::clone(&self.database);
        let mut warnings =
            blocking(move || Ok([database.check()?, Vec::from_iter(database.check_size()?)].concat())).await?;
        if self.tally.lock().has_restarted {
            warnings
                .push("Redis may have restarted, so it was read again; keys that it had not saved are missing".into());
        }
        self.add_gaps(warnings);
        Ok(())
    }

    fn add_gaps(&mut self, mut gaps: Vec<String>) {
        gaps.retain(|gap| !self.gaps.contains(gap));
        self.gaps.extend(gaps);
    }

    /// Adds the counts of this input to a command's summary.
    pub(super) fn summarize(&self, json: &mut Value, text: &mut String) {
        let tally = self.tally.lock();
        (json["types"], json["unsupported"]) = (json!(tally.types), json!(tally.unsupported));
        (json["removed"], json["extra"]) = (json!(self.removed), json!(self.extra));
        let list = |counts: &BTreeMap<String, u64>| {
            let each = counts.iter().map(|(name, count)| format!("{} {}", printable(name), output::grouped(*count)));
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

    /// What to know before an application uses the copy.
    pub(super) fn advise(&self) {
        let sessions = self.tally.lock().sessions;
        if sessions > 0 && !self.conversion.is_for_proxy {
            eprintln!(
                "note: {} keys look like a web framework's sessions. Quorate's session adapters use other keys and \
                 formats, and will not find them. To keep users logged in, keep your Redis library: load \
                 with --for-proxy, and point it at `quorate redis`",
                output::grouped(sessions)
            );
        }
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, CommandError> {
    spawn_blocking(call).await.map_err(io::Error::from)?.map_err(unreadable)
}

fn unreachable_source(error: io::Error) -> CommandError {
    let advice = match error.kind() {
        io::ErrorKind::QuotaExceeded => "Close other clients of the server, or raise its `maxclients`",
        io::ErrorKind::PermissionDenied => "Use redis://USER:PASSWORD@HOST, or put the password in REDISCLI_AUTH",
        _ => "Check the URL, redis://HOST:PORT/DATABASE. For TLS, use rediss:// and --redis-ca",
    };
    unreadable(error).next(format!("nothing was written. {advice}"))
}

fn unreadable(error: io::Error) -> CommandError {
    CommandError::failed(format!("can't read from Redis: {}", printable(&error.to_string())))
}
