//! `quorate backup`: arguments, progress and output. The crate `backup` does the work.

mod restore;

use std::{cell::RefCell, fs::File, io::Read, path::PathBuf, time::Duration};

use admin::{AdminError, backup::BackupSummary};
use backup::{CreateOptions, Key, Observer, Repository, Retention};
use clap::{ArgGroup, Args, Subcommand, value_parser};
use daemon::signals::TerminationSignals;
use serde_json::json;

use crate::{
    arguments::{self, Cluster},
    client,
    exit::{CommandError, Exit},
    output::{self, Output, Rows, bytes, grouped},
    progress::{Progress, Unit},
};

pub const HELP: &str = "S3 is configured by AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL.

Examples:
  quorate backup create s3://backups/shop --key-file backup.key
  quorate backup list /var/backups/quorate
  quorate backup restore /var/backups/quorate
  quorate backup restore /var/backups/quorate --bucket carts --key ann
  quorate backup prune /var/backups/quorate --keep 7 --keep-within 30d";

/// A longer file is not a key, and may be a device that never ends.
const KEY_FILE_BYTES_MAX: u64 = 4096;

/// The resolution of the progress bar.
const PROGRESS_STEPS: u64 = 1_000_000;

#[derive(Debug, Subcommand)]
pub enum Backup {
    Create(Create),
    /// List the backups in a location, oldest first.
    List(Offline),
    Verify(Verify),
    Restore(restore::Restore),
    Prune(Prune),
}

/// Back up all keys, bucket properties, users and limits.
///
/// Only what changed since the latest backup is copied. An interrupted backup resumes when you run the command again.
#[derive(Debug, Args)]
pub struct Create {
    /// Copy everything, and share no files with earlier backups.
    #[arg(long)]
    full: bool,

    #[command(flatten)]
    online: Online,
}

/// Read a whole backup and check every record. No cluster is needed.
#[derive(Debug, Args)]
pub struct Verify {
    /// The backup to verify; the latest by default.
    #[arg(long, value_name = "ID")]
    backup: Option<String>,

    #[command(flatten)]
    offline: Offline,
}

/// Delete old backups. A backup stays if either option keeps it, and the latest always stays.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("retention").required(true).multiple(true)))]
pub struct Prune {
    /// Keep this many of the latest backups.
    #[arg(long, value_name = "COUNT", group = "retention", value_parser = value_parser!(u32).range(1..))]
    keep: Option<u32>,

    /// Keep the backups that are younger than this, such as 30d.
    #[arg(long, value_name = "TIME", group = "retention", value_parser = arguments::duration_with_unit)]
    keep_within: Option<Duration>,

    /// Only show what would be deleted.
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    offline: Offline,
}

#[derive(Debug, Args)]
struct Storage {
    /// A folder, or s3://BUCKET/PREFIX.
    #[arg(value_name = "LOCATION")]
    location: String,

    /// The encryption key: a file with at least 32 random characters.
    #[arg(long, value_name = "FILE", env = "QUORATE_BACKUP_KEY_FILE")]
    key_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct Online {
    #[command(flatten)]
    storage: Storage,

    /// How long to keep retrying while too few nodes respond.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = arguments::duration)]
    wait_timeout: Duration,

    #[command(flatten)]
    cluster: Cluster,
}

#[derive(Debug, Args)]
pub struct Offline {
    #[command(flatten)]
    storage: Storage,

    /// Output format.
    #[arg(long, value_name = "FORMAT", env = "QUORATE_OUTPUT", default_value = "table", ignore_case = true)]
    output: Output,
}

impl Backup {
    pub fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Create(create) => create.run(),
            Self::List(offline) => list(&offline),
            Self::Verify(verify) => verify.run(),
            Self::Restore(restore) => restore.run(),
            Self::Prune(prune) => prune.run(),
        }
    }
}

impl Create {
    fn run(self) -> Result<Exit, CommandError> {
        let Online { storage, wait_timeout, cluster } = self.online;
        let options = CreateOptions { is_full: self.full, wait: wait_timeout };
        let created = client::with_connection(&cluster, async |connection| {
            storage.run(true, async |to, terminal| backup::create(connection, to, &options, terminal).await).await
        })?;
        if created.hints > 0 {
            eprintln!(
                "quorate: {} hints were undelivered; writes below `quorum` may be missing",
                grouped(created.hints)
            );
        }
        let summary = &created.summary;
        let text = format!(
            "created backup {} ({}{}): {} records, {} written, {} in total",
            summary.id,
            kind(summary),
            if created.resumed { ", resumed" } else { "" },
            grouped(summary.records),
            bytes(summary.bytes_written),
            bytes(summary.bytes_total)
        );
        cluster.output.print(&created, &text)
    }
}

fn list(Offline { storage, output }: &Offline) -> Result<Exit, CommandError> {
    let (mut backups, mut damaged) = (Vec::new(), Vec::new());
    client::block_on(storage.run(false, async |repository, terminal| {
        for id in backup::ids(repository).await? {
            match backup::summary(repository, &id).await {
                Err(error) if error.code == backup::DAMAGED => {
                    terminal.note(&error.message);
                    damaged.push(id);
                }
                summary => backups.push(summary?),
            }
        }
        Ok(())
    }))?;
    let mut rows = Rows::new("ID | >AGE | KIND | >RECORDS | >WRITTEN | >TOTAL");
    for it in &backups {
        let age = output::duration(client::wall_ms().saturating_sub(it.started_ms) / 1000);
        rows.push([it.id.clone(), age, kind(it), grouped(it.records), bytes(it.bytes_written), bytes(it.bytes_total)]);
    }
    let text = if backups.is_empty() { "no backups".to_owned() } else { rows.to_string() };
    output.print(&json!({"backups": backups, "damaged": damaged}), &text)?;
    Ok(if damaged.is_empty() { Exit::Done } else { Exit::Failed })
}

impl Verify {
    fn run(self) -> Result<Exit, CommandError> {
        let (Offline { storage, output }, id) = (self.offline, self.backup.as_deref());
        let verified =
            client::block_on(storage.run(false, async |from, terminal| backup::verify(from, id, terminal).await))?;
        let mut rows = Rows::new("BUCKET | >KEYS");
        verified.buckets.iter().for_each(|(name, keys)| rows.push([name.clone(), grouped(*keys)]));
        let (id, records) = (&verified.summary.id, grouped(verified.summary.records));
        output
            .print(&verified, &format!("{rows}\n\nbackup {id} is intact: {records} records, {} users", verified.users))
    }
}

impl Prune {
    fn run(self) -> Result<Exit, CommandError> {
        let Offline { storage, output } = self.offline;
        let rules =
            Retention { count: self.keep.unwrap_or(1) as usize, within: self.keep_within, is_dry_run: self.dry_run };
        let pruned =
            client::block_on(storage.run(false, async |from, terminal| backup::prune(from, &rules, terminal).await))?;
        let (remove, free) = if self.dry_run { ("would remove", "would free") } else { ("removed", "freed") };
        let mut lines: Vec<String> = pruned.removed.iter().map(|id| format!("{remove} {id}")).collect();
        lines.push(format!("{free} {}; {} backups remain", bytes(pruned.bytes_freed), pruned.kept.len()));
        output.print(&pruned, &lines.join("\n"))
    }
}

impl Storage {
    /// Opens the location, and runs an operation until it ends or a signal arrives.
    async fn run<T>(
        &self,
        creates: bool,
        operation: impl AsyncFnOnce(&Repository, &Terminal) -> Result<T, AdminError>,
    ) -> Result<T, CommandError> {
        let (repository, terminal) = (Repository::open(&self.location, self.key()?, creates)?, Terminal::default());
        let mut signals = TerminationSignals::listen()?;
        tokio::select! {
            result = operation(&repository, &terminal) => Ok(result?),
            _ = signals.next() => {
                repository.unlock().await;
                Err(CommandError::new(Exit::Interrupted, "interrupted").next("run the command again to continue"))
            }
        }
    }

    fn key(&self) -> Result<Option<Key>, CommandError> {
        let Some(path) = &self.key_file else { return Ok(None) };
        let mut contents = Vec::new();
        let read = File::open(path).and_then(|file| file.take(KEY_FILE_BYTES_MAX + 1).read_to_end(&mut contents));
        if read.map_err(|error| CommandError::file("read", path, &error))? as u64 > KEY_FILE_BYTES_MAX {
            return Err(CommandError::usage(format!("--key-file: a key has at most {KEY_FILE_BYTES_MAX} bytes")));
        }
        Ok(Some(Key::new(&contents)?))
    }
}

/// The progress of the current phase, with the share and the records that are done. Dropping it clears the bar.
#[derive(Default)]
struct Terminal(RefCell<Option<(Progress, f64, u64)>>);

impl Observer for Terminal {
    fn phase(&self, name: &'static str) {
        self.0.take();
        self.0.replace(Some((Progress::new(name, Unit::Share, Some(PROGRESS_STEPS), 0), 0.0, 0)));
    }

    fn advance(&self, share: f64, records: u64) {
        if let Some((progress, done, count)) = &mut *self.0.borrow_mut() {
            (*done, *count) = (*done + share, *count + records);
            progress.show((*done * PROGRESS_STEPS as f64) as u64, *count);
        }
    }

    fn note(&self, message: &str) {
        eprintln!("quorate: {message}");
    }
}

fn kind(backup: &BackupSummary) -> String {
    [if backup.incremental { "incremental" } else { "full" }, if backup.encrypted { ", encrypted" } else { "" }]
        .concat()
}
