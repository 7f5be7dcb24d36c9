//! The pipeline with which `kv load` and `kv verify` process many records concurrently.
//!
//! A fixed number of workers ("slots") take input lines in order, one at a time. Records with the same key are
//! processed sequentially in input order, so that a key's last line wins, as it would in a simple loop. Progress is the
//! contiguous prefix of the input that is done; a rejected record counts as done once it has been reported.

use std::{
    cell::RefCell,
    collections::HashMap,
    fs::File,
    io::{Read, Write},
    path::Path,
    rc::Rc,
    time::{Duration, Instant},
};

use daemon::signals::TerminationSignals;
use futures_util::future::join_all;
use import::{Line, Position, Record};
use tokio::{
    select,
    sync::{Mutex, watch},
    task::unconstrained,
    time::{interval, sleep},
};

use super::{
    prefix::Prefix,
    source::{Extent, Item, Source},
};
use crate::{
    exit::{CommandError, Exit},
    output_file::OutputFile,
    progress::{Progress, Unit},
};

/// How often progress is shown.
const TICK: Duration = Duration::from_millis(125);

/// How often the resume state is saved. After a kill, up to this much work is repeated.
const SAVE_EVERY: Duration = Duration::from_secs(1);

/// The maximum number of rejected records that are printed on standard error; every line of a file may be rejected.
const SHOWN_MAX: u64 = 20;

/// How a file of rejected records can begin.
const REPORT_STARTS: [&[u8; 8]; 2] = [br#"{"line":"#, br#"{"file":"#];

/// How long operations in flight may take to end after an interrupt.
const INTERRUPT_GRACE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) enum NotDone {
    /// The record has expired, so there is nothing to do.
    Expired,
    /// Refused, with the reason; a retry can't help.
    Refused(String),
    /// The whole command ends.
    Stop(CommandError),
}

pub(super) trait RecordHandler {
    /// Handles one record; returns early when `stop` signals that the command is ending.
    async fn handle(&self, record: Record, stop: &StopSignal) -> Result<(), NotDone>;
}

/// The signal that a command ends before its input does.
#[derive(Clone, Debug)]
pub(super) struct StopSignal(watch::Receiver<bool>);

impl StopSignal {
    /// Returns a signal that never fires, for commands that are cancelled by dropping them.
    pub(super) fn never() -> Self {
        Self(watch::channel(false).1)
    }

    pub(super) async fn wait(&self) {
        if self.0.clone().wait_for(|stop| *stop).await.is_err() {
            // The sender is gone, so the signal can't come any more.
            std::future::pending::<()>().await;
        }
    }

    /// Sleeps; `false` if the signal comes meanwhile.
    pub(super) async fn sleep(&self, time: Duration) -> bool {
        select! {
            () = sleep(time) => true,
            () = self.wait() => false,
        }
    }
}

/// Keeps the reports of a running pipeline, and the state for a resumed one.
pub(super) struct Saver<'a> {
    pub(super) rejects: &'a mut Rejects,
    /// Saves the position up to which everything is done, and how many records this run has refused.
    pub(super) state: &'a mut dyn FnMut(Position, u64) -> Result<(), CommandError>,
}

impl Saver<'_> {
    /// Everything up to `done` is done; called periodically, and at the end.
    fn save(&mut self, done: Position, counts: &Counts) -> Result<(), CommandError> {
        // Save the reports first, because the saved state implies that they are complete.
        self.rejects.flush()?;
        (self.state)(done, counts.refused)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    /// Records that were done in this run.
    pub(super) done: u64,
    pub(super) refused: u64,
    pub(super) expired: u64,
    /// Bytes of keys and values of the records that were done.
    pub(super) bytes: u64,
    pub(super) took: Duration,
}

/// The end of a command by a signal.
pub(super) fn interrupted() -> CommandError {
    CommandError::new(Exit::Interrupted, "interrupted before completion")
}

/// Passes every record from `source` to `work`, `in_flight` at a time, until one of `endings` comes. `doing` names the work
/// in the line that shows its progress. The error says why not every record was done.
pub(super) async fn run(
    doing: &'static str,
    source: &Source,
    work: &impl RecordHandler,
    in_flight: u16,
    start: Position,
    saver: Saver<'_>,
    endings: &mut TerminationSignals,
) -> (Result<(), CommandError>, Counts) {
    let (unit, total) = match source.extent {
        Extent::Bytes(total) => (Unit::Bytes, total),
        Extent::Keys(total) => (Unit::Share, total),
    };
    let reached = |place: Position| if unit == Unit::Bytes { place.end_offset } else { place.line };
    let mut progress = Progress::new(doing, unit, total, reached(start));
    let (stopper, stop) = watch::channel(false);
    let shared = Shared {
        prefix: RefCell::new(Prefix::new(start)),
        counts: RefCell::new(Counts::default()),
        saver: RefCell::new(saver),
        keys: RefCell::new(HashMap::new()),
        failure: RefCell::new(None),
        stopper,
        stop: StopSignal(stop),
    };
    let mut ticks = interval(TICK);
    let mut saved = Instant::now();
    {
        let mut slots = std::pin::pin!(join_all((0..in_flight).map(|_| shared.slot(source, work))));
        let mut grace = std::pin::pin!(async {
            shared.stop.wait().await;
            sleep(INTERRUPT_GRACE).await;
        });
        loop {
            select! {
                _ = &mut slots => break,
                () = &mut grace => break,
                _ = ticks.tick() => {
                    progress.show(reached(shared.prefix.borrow().done()), shared.counts.borrow().done);
                    if saved.elapsed() >= SAVE_EVERY {
                        shared.save();
                        saved = Instant::now();
                    }
                }
                _ = endings.next() => shared.fail(interrupted()),
            }
        }
    }
    progress.finish();
    shared.save();
    let counts = Counts { took: progress.elapsed(), ..*shared.counts.borrow() };
    (shared.failure.into_inner().map_or(Ok(()), Err), counts)
}

/// Locked by the slot that handles a record of the key.
type Turn = Rc<Mutex<()>>;

struct Shared<'a> {
    prefix: RefCell<Prefix<Position>>,
    counts: RefCell<Counts>,
    saver: RefCell<Saver<'a>>,
    /// The hashes of the keys in flight; a second record of a key waits for the first.
    keys: RefCell<HashMap<u128, Turn>>,
    failure: RefCell<Option<CommandError>>,
    stopper: watch::Sender<bool>,
    stop: StopSignal,
}

impl Shared<'_> {
    async fn slot(&self, source: &Source, work: &impl RecordHandler) {
        // One wait for all records, because each new one takes a lock that all slots share.
        let mut stopped = std::pin::pin!(self.stop.wait());
        loop {
            let item = select! {
                biased;
                item = self.take(source) => item,
                () = &mut stopped => return,
            };
            let Some(Item { place, line, share: _share }) = item else { return };
            let number = self.prefix.borrow_mut().start(place);
            let (verdict, records, bytes) = match line {
                Line::Blank => (Ok(()), 0, 0),
                Line::Bad(reason) => (Err(NotDone::Refused(reason)), 0, 0),
                Line::Record(record) => {
                    let bytes = record.weight_bytes() as u64;
                    (self.in_turn(record, work).await, 1, bytes)
                }
            };
            let mut counts = self.counts.borrow_mut();
            match verdict {
                Ok(()) => {
                    counts.done += records;
                    counts.bytes += bytes;
                }
                Err(NotDone::Expired) => counts.expired += 1,
                Err(NotDone::Refused(reason)) => {
                    counts.refused += 1;
                    if let Err(error) = self.saver.borrow_mut().rejects.report(source.line_number(place), &reason) {
                        return self.fail(error);
                    }
                }
                Err(NotDone::Stop(error)) => return self.fail(error),
            }
            self.prefix.borrow_mut().finish(number);
        }
    }

    /// The next line, once the window has space for it, unless the command is ending.
    async fn take(&self, source: &Source) -> Option<Item> {
        while self.prefix.borrow().is_full() {
            // One record holds up tens of thousands, probably because a node is down: there is no need to be quick.
            sleep(TICK).await;
        }
        match source.next().await? {
            _ if self.failure.borrow().is_some() => None,
            Ok(item) => Some(item),
            Err(error) => {
                self.fail(error);
                None
            }
        }
    }

    /// Handles a record after those of the same key before it.
    async fn in_turn(&self, record: Record, work: &impl RecordHandler) -> Result<(), NotDone> {
        let key = record.name_hash();
        let turn = self.keys.borrow_mut().entry(key).or_default().clone();
        // A task that has used up its budget would yield before it joins the queue, and a later record could go first.
        let held = unconstrained(turn.lock()).await;
        let verdict = work.handle(record, &self.stop).await;
        drop(held);
        // The map and this function hold one reference each; more means that another slot waits.
        if Rc::strong_count(&turn) == 2 {
            self.keys.borrow_mut().remove(&key);
        }
        verdict
    }

    fn save(&self) {
        let saved = self.saver.borrow_mut().save(self.prefix.borrow().done(), &self.counts.borrow());
        saved.unwrap_or_else(|error| self.fail(error));
    }

    /// Keeps the first failure and ends the command.
    fn fail(&self, error: CommandError) {
        self.failure.borrow_mut().get_or_insert(error);
        let _ = self.stopper.send(true);
    }
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.done += other.done;
        self.refused += other.refused;
        self.expired += other.expired;
        self.bytes += other.bytes;
        self.took += other.took;
    }
}

/// Reports refused records: the first ones on standard error, all of them in a file of JSON lines.
#[derive(Debug)]
pub(super) struct Rejects {
    file: Option<OutputFile>,
    /// The input file, if there are several.
    pub(super) of: Option<String>,
    pub(super) count: u64,
}

/// Fails if `--rejects` would replace something else than an earlier report, such as a dump.
fn check_holds_rejects(path: &Path) -> Result<(), CommandError> {
    let mut start = Vec::new();
    let read = File::open(path).and_then(|file| file.take(REPORT_STARTS[0].len() as u64).read_to_end(&mut start));
    read.map_err(|error| CommandError::file("read", path, &error))?;
    if REPORT_STARTS.iter().any(|report| report.starts_with(&start)) {
        return Ok(());
    }
    let message = format!("--rejects would replace {}, which is not a list of refused records", path.display());
    Err(CommandError::usage(format!("{message}; nothing was done")).next("write to another file, or remove this one"))
}

impl Rejects {
    /// Writes to `path`, or only to standard error. A resumed run keeps the reports of the interrupted one.
    pub(super) fn open(path: Option<&Path>, is_resumed: bool) -> Result<Self, CommandError> {
        let mut file = path.map(OutputFile::open).transpose()?;
        if let Some(file) = &mut file {
            file.replaced().into_iter().chain(file.partial()).try_for_each(check_holds_rejects)?;
            file.truncate(if is_resumed { file.length()? } else { 0 })?;
        }
        Ok(Self { file, of: None, count: 0 })
    }

    pub(super) fn report(&mut self, number: Option<u64>, reason: &str) -> Result<(), CommandError> {
        if let Some(file) = &mut self.file {
            let mut line = serde_json::json!({"line": number, "reason": reason});
            if let Some(of) = &self.of {
                line["file"] = of.as_str().into();
            }
            writeln!(file, "{line}").map_err(unsaved)?;
        }
        self.count += 1;
        if self.count <= SHOWN_MAX {
            let of = self.of.as_ref().map_or(String::new(), |of| format!("{of}, "));
            let line = number.map_or(String::new(), |number| format!("line {number}: "));
            eprintln!("{}", crate::encoding::printable(&format!("{of}{line}{reason}")));
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) -> Result<(), CommandError> {
        self.file.as_mut().map_or(Ok(()), |file| file.flush()).map_err(unsaved)
    }

    /// Prints how many reports were not shown. The file gets its name only if the input was read to its end.
    pub(super) fn conclude(&mut self, is_finished: bool) -> Result<(), CommandError> {
        if self.count > SHOWN_MAX {
            let where_all = if self.file.is_some() { "" } else { "; use --rejects FILE to save them all" };
            eprintln!("… and {} more lines{where_all}", crate::output::grouped(self.count - SHOWN_MAX));
        }
        let Some(file) = &mut self.file else { return Ok(()) };
        if let Some(partial) = file.partial().filter(|_| !is_finished && self.count > 0) {
            eprintln!("note: the records that were refused so far are listed in {}", partial.display());
        }
        if is_finished { file.finish().map_err(unsaved) } else { Ok(()) }
    }
}

/// Even a closed pipe is a failure here, because the command ends before its input does.
fn unsaved(error: std::io::Error) -> CommandError {
    CommandError::failed(format!("can't save --rejects: {error}"))
}
