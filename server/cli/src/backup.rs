//! `quorate backup`: parses the arguments, and prints progress and results. The `backup` crate does the work.

mod prune;
mod restore;
mod time;

use std::{cell::RefCell, fs::File, io::Read, path::PathBuf, time::Duration};

use admin::{AdminError, ErrorKind, backup::BackupSummary, client::ClusterConnection};
use backup::{Announcement, CreateOptions, Created, Key, Observer, Repository, Retention};
use clap::{ArgGroup, Args, Subcommand};
use daemon::signals::TerminationSignals;
use futures_util::StreamExt;
use serde_json::json;
use tokio::time::{Instant, sleep_until};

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
  quorate backup create /var/backups/quorate --every 1m --keep-within 1d --keep-daily 30
  quorate backup list /var/backups/quorate
  quorate backup restore /var/backups/quorate
  quorate backup restore /var/backups/quorate --bucket carts --key ann
  quorate backup prune /var/backups/quorate --keep 7 --keep-within 30d";

/// Maximum size of a key file. A longer file is not a key, and may be an endless device.
const KEY_FILE_BYTES_MAX: u64 = 4096;

/// Pruning reads the manifests of all backups, so `create --every` does it only this often.
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);

/// This machine's clock may be this far behind the cluster's before a backup is listed as misdated.
const SKEW_MS_MAX: u64 = 300_000;

/// Minimum interval between backups, because backup IDs are timestamps with this resolution.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The resolution of the progress bar.
const PROGRESS_STEPS: u64 = 1_000_000;

#[derive(Debug, Subcommand)]
pub enum Backup {
    Create(Create),
    /// List the backups in a location, oldest first.
    List(Offline),
    Verify(Verify),
    Restore(restore::Restore),
    Prune(prune::Prune),
}

/// Back up all keys, bucket properties, users and limits.
///
/// Only what changed since the latest backup is copied. An interrupted backup resumes when you run the command again.
/// With --keep options, old backups are pruned afterward, or first if the location is full.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("retention").multiple(true)))]
pub struct Create {
    /// Copy everything, and share no files with earlier backups. This also takes over another cluster's location.
    #[arg(long)]
    full: bool,

    /// Accept a location whose backups have all been deleted. Otherwise that is an error: its volume may be unmounted.
    #[arg(long)]
    start_over: bool,

    /// Back up at this interval until stopped, and prune hourly by any --keep options. Enables the change log for all
    /// buckets.
    #[arg(long, value_name = "TIME", value_parser = arguments::duration_with_unit)]
    every: Option<Duration>,

    #[command(flatten)]
    keep: prune::Keep,

    #[command(flatten)]
    online: Online,

    #[arg(skip)]
    announcement: Announcement,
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

#[derive(Debug, Args)]
struct Storage {
    /// A folder, or s3://BUCKET/PREFIX.
    #[arg(value_name = "LOCATION")]
    location: String,

    /// The encryption key: a file with at least 32 random characters.
    #[arg(long, value_name = "FILE", env = "QUORATE_BACKUP_KEY_FILE")]
    key_file: Option<PathBuf>,

    /// How long to keep retrying a request while S3 is throttling or unavailable.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = arguments::duration)]
    storage_timeout: Duration,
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
    fn run(mut self) -> Result<Exit, CommandError> {
        let Online { storage, wait_timeout, cluster } = &self.online;
        // A scheduled run with a doubtful retention still makes its backup, and then fails.
        let confirmed = self.keep.confirm();
        match confirmed {
            Err(error) if self.every.is_some() => return Err(error),
            Err(_) => self.keep = prune::Keep::default(),
            Ok(()) => {}
        }
        let options = CreateOptions {
            every: self.every,
            is_repeated: false,
            is_full: self.full,
            starts_over: self.start_over,
            wait: *wait_timeout,
        };
        let created = client::with_connection(cluster, async |connection| {
            let created = storage
                .run(true, async |to, terminal| match self.every {
                    Some(every) => Err(self.repeat(every, connection, to, options, terminal).await),
                    None => {
                        let created = self.back_up(connection, to, &options, terminal).await?;
                        self.prune(to, terminal).await?;
                        Ok(created)
                    }
                })
                .await;
            self.announcement.cancel(connection).await;
            created
        });
        match created {
            Ok(created) => {
                let exit = cluster.output.print(&created, &describe(&created))?;
                confirmed.map(|()| exit).map_err(|error| CommandError {
                    message: "the backup was made, but none was pruned, because --keep-within is not confirmed".into(),
                    ..error
                })
            }
            Err(CommandError { exit: Exit::Interrupted, .. }) if self.every.is_some() => Ok(Exit::Done),
            Err(error) => Err(error),
        }
    }

    /// Backs up until a failure needs an operator.
    async fn repeat(
        &self,
        every: Duration,
        connection: &ClusterConnection,
        to: &Repository,
        mut options: CreateOptions,
        terminal: &Terminal,
    ) -> AdminError {
        let mut prune_at = Instant::now();
        loop {
            let began = Instant::now();
            let created = self.back_up(connection, to, &options, terminal).await;
            // Backups age, so a later prune may free disk space.
            let may_gain_room = is_full(&created) && self.keep.retention().is_some_and(|it| it.within_ms.is_some());
            let may_recover = options.is_repeated || may_gain_room;
            match created {
                Ok(created) => {
                    (options.is_full, options.starts_over, options.is_repeated) = (false, false, true);
                    let (text, is_json) = (describe(&created), self.online.cluster.output == Output::Json);
                    // A closed output is no reason to stop backing up.
                    drop(output::print_line(if is_json { json!(created).to_string() } else { text }));
                    if began >= prune_at {
                        prune_at = began + PRUNE_INTERVAL;
                        if let Err(error) = self.prune(to, terminal).await {
                            terminal.note(&error.to_string());
                        }
                    }
                }
                Err(error @ AdminError { kind: ErrorKind::Invalid | ErrorKind::Refused, .. }) => return error,
                Err(error @ AdminError { kind: ErrorKind::Failed, .. }) if !may_recover => return error,
                Err(error) => terminal.note(&format!("this backup failed, but the schedule continues: {error}")),
            }
            sleep_until(began + every.max(INTERVAL_MIN)).await;
        }
    }

    /// Makes one backup. If the location is full, it applies the retention and tries again.
    async fn back_up(
        &self,
        connection: &ClusterConnection,
        to: &Repository,
        options: &CreateOptions,
        terminal: &Terminal,
    ) -> Result<Created, AdminError> {
        let attempt = async || {
            let created = Box::pin(backup::create(connection, to, options, &self.announcement, terminal)).await;
            terminal.0.take();
            created
        };
        let created = attempt().await;
        let Some(retention) = self.retention().filter(|_| is_full(&created)) else { return created };
        let removed = backup::make_room(connection, to, &retention, terminal).await?;
        terminal.note(&format!("the location is full; pruned {removed} backups"));
        if removed > 0 { attempt().await } else { created }
    }

    async fn prune(&self, repository: &Repository, terminal: &Terminal) -> Result<(), AdminError> {
        let Some(retention) = self.retention() else { return Ok(()) };
        let failed = |error: AdminError| AdminError { message: format!("pruning failed: {}", error.message), ..error };
        let pruned = backup::prune(repository, &retention, terminal).await.map_err(failed)?;
        terminal.note(&format!("pruned {} backups", pruned.removed.len()));
        Ok(())
    }

    /// The time is the cluster's here, so it is trusted.
    fn retention(&self) -> Option<Retention> {
        self.keep.retention().map(|rules| Retention { trusts_clock: true, ..rules })
    }
}

fn is_full(created: &Result<Created, AdminError>) -> bool {
    created.as_ref().is_err_and(|error| error.code == backup::FULL)
}

/// Also warns of undelivered hints.
fn describe(created: &Created) -> String {
    if created.hints > 0 {
        eprintln!("quorate: {} hints were undelivered; writes below `quorum` may be missing", grouped(created.hints));
    }
    let summary = &created.summary;
    format!(
        "created backup {} ({}{}): {} records, {} written, {} in total",
        summary.id,
        kind(summary),
        if created.resumed { ", resumed" } else { "" },
        grouped(summary.records),
        bytes(summary.bytes_written),
        bytes(summary.bytes_total)
    )
}

fn list(Offline { storage, output }: &Offline) -> Result<Exit, CommandError> {
    let (mut backups, mut damaged) = (Vec::new(), Vec::new());
    client::block_on(storage.run(false, async |repository, terminal| {
        let ids = backup::ids(repository).await?;
        for (id, summary) in ids.iter().zip(backup::summaries(repository, &ids).collect::<Vec<_>>().await) {
            match summary {
                Err(error) if error.code == backup::DAMAGED => {
                    terminal.note(&error.message);
                    damaged.push(id.clone());
                }
                summary => backups.push(summary?),
            }
        }
        Ok(())
    }))?;
    let mut rows = Rows::new("ID | >AGE | KIND | >RECORDS | >WRITTEN | >TOTAL");
    for it in &backups {
        let age = match client::wall_ms().checked_sub(it.started_ms.saturating_sub(SKEW_MS_MAX)) {
            Some(age_ms) => output::duration(age_ms.saturating_sub(SKEW_MS_MAX) / 1000),
            None => "in the future".to_owned(),
        };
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

impl Storage {
    /// Opens the location, and runs an operation until it ends or a signal arrives.
    async fn run<T>(
        &self,
        creates: bool,
        operation: impl AsyncFnOnce(&Repository, &Terminal) -> Result<T, AdminError>,
    ) -> Result<T, CommandError> {
        let (mut repository, terminal) = (Repository::open(&self.location, self.key()?, creates)?, Terminal::default());
        repository.wait = self.storage_timeout;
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
