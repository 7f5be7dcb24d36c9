//! The raw-disk baseline of the benchmark: all operations in flight become one append to a log and one flush.
//!
//! The log is preallocated, like a recycled commit log segment, so that a flush writes no metadata. No store that makes
//! its writes durable can be faster with the same number of operations in flight.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use quorate_bench::keys;

use crate::{
    Outcome, SystemUnderTest,
    driver::{Run, Tally},
    histogram::Histogram,
    workload::Operation,
};

/// The log wraps around at this size, which is far larger than one write.
const LOG_BYTES: usize = 64 << 20;

/// The size of the writes that create a log.
const BLOCK_BYTES: usize = 1 << 20;

/// A set of log files that are written concurrently.
pub(crate) struct Logs {
    logs: Vec<File>,
    record_bytes: usize,
}

impl Logs {
    /// Creates `count` logs in a folder.
    pub(crate) fn create(folder: &Path, count: usize, record_bytes: usize) -> io::Result<Self> {
        let logs = (0..count).map(|number| {
            let log = File::create_new(folder.join(format!("log-{number}")))?;
            let block = keys::value(BLOCK_BYTES, 1);
            (0..LOG_BYTES / BLOCK_BYTES).try_for_each(|at| log.write_all_at(&block, (at * BLOCK_BYTES) as u64))?;
            log.sync_all()?;
            Ok(log)
        });
        Ok(Self { logs: logs.collect::<io::Result<_>>()?, record_bytes })
    }
}

impl SystemUnderTest for Logs {
    async fn load(&self, _grouped: bool) -> Outcome<()> {
        Ok(())
    }

    /// Counts an operation once although every log stores it, so n logs write n records per operation.
    async fn run(&self, run: &Run) -> Outcome<Tally> {
        if run.operation != Operation::Put {
            return Err("the disk alone is measured with puts".into());
        }
        let records = keys::value(run.in_flight * self.record_bytes, 2);
        let flushes = thread::scope(|scope| {
            let write = |log| append(log, &records, Duration::from_secs_f64(run.seconds));
            let writers: Vec<_> = self.logs.iter().map(|log| scope.spawn(move || write(log))).collect();
            let results = writers.into_iter().map(|writer| writer.join().expect("a writer does not panic"));
            results.collect::<io::Result<Vec<_>>>()
        })?;
        let mut flushes = flushes.concat();
        flushes.sort_unstable();
        // With n logs, every n-th flush gives the latency distribution of all logs and the flush count of one.
        let of_one_log = flushes.iter().skip(self.logs.len() / 2).step_by(self.logs.len());
        let mut histogram = Histogram::default();
        of_one_log.for_each(|flush| histogram.add(*flush, run.in_flight as u64));
        let elapsed_ns = Duration::from_secs_f64(run.seconds).as_nanos();
        Ok(Tally { operations: histogram.count(), elapsed_ns, buckets: histogram, ..Tally::default() })
    }
}

/// Appends and flushes the records repeatedly for the given time, and returns the latency of each flush.
fn append(log: &File, records: &[u8], duration: Duration) -> io::Result<Vec<Duration>> {
    let (began, mut at, mut flushes) = (Instant::now(), 0, Vec::new());
    let mut last = began;
    while last - began < duration {
        if at + records.len() > LOG_BYTES {
            at = 0;
        }
        log.write_all_at(records, at as u64)?;
        log.sync_data()?;
        at += records.len();
        let now = Instant::now();
        flushes.push(now - last);
        last = now;
    }
    Ok(flushes)
}

#[cfg(test)]
mod tests {
    use super::{Logs, Operation, Run, SystemUnderTest};

    #[tokio::test]
    async fn a_flush_counts_for_all_operations_in_flight() {
        let folder = tempfile::tempdir().unwrap();
        let logs = Logs::create(folder.path(), 3, 116).unwrap();
        let run = |operation| Run { operation, in_flight: 16, seconds: 0.2, rate: None, hold: None };
        let operations = logs.run(&run(Operation::Put)).await.unwrap().operations;
        assert!(operations > 0 && operations.is_multiple_of(16), "{operations}");
        assert!(logs.run(&run(Operation::Get)).await.is_err());
    }
}
