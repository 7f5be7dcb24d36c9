//! The queue between the threads that log and standard error, which blocks when a terminal is paused or a pipe is
//! full. Lines that overflow the queue are dropped and counted.

use std::{
    io::{self, ErrorKind, Write},
    sync::mpsc,
    thread,
    time::Duration,
};

use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};

/// Enough for a burst. A full queue usually takes 1 MiB, and 32 MiB if every line has the maximum length.
const LINES_MAX: usize = 4_096;

/// Maximum delay at exit if the output is blocked.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The backoff while the output can't take more.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Starts the thread that writes to `out`.
pub(super) fn start(out: impl Write + Send + 'static) -> (NonBlocking, WorkerGuard) {
    NonBlockingBuilder::default().buffered_lines_limit(LINES_MAX).thread_name("log").finish(Retrying(out))
}

/// Waits until the queue is empty, or the timeout expires. If the queue stays full, the guard complains on standard
/// output, which may be the same blocked pipe, so another thread drops it.
pub(super) fn flush(guard: WorkerGuard) {
    let (done, finished) = mpsc::channel::<()>();
    if thread::Builder::new().spawn(move || drop((guard, done))).is_ok() {
        let _ = finished.recv_timeout(FLUSH_TIMEOUT);
    }
}

/// Waits while the log's disk is full, because the operator will look for exactly those lines, and while a pipe is full
/// that another process has made non-blocking.
struct Retrying<W>(W);

impl<W: Write> Write for Retrying<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        const TEMPORARY: [ErrorKind; 3] = [ErrorKind::StorageFull, ErrorKind::QuotaExceeded, ErrorKind::WouldBlock];
        loop {
            match self.0.write(bytes) {
                Err(error) if TEMPORARY.contains(&error.kind()) => thread::sleep(RETRY_INTERVAL),
                result => return result,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write, pipe};

    use super::{LINES_MAX, flush, start};

    #[test]
    fn who_logs_does_not_wait_for_a_reader_and_what_is_missing_is_counted() {
        let (reader, writer) = pipe().unwrap();
        let (mut lines, guard) = start(writer);
        let line = [[b'x'; 99].as_slice(), b"\n"].concat();
        // The reader has not started yet, and what fits into the pipe and into the queue is far less.
        let count = 2 * LINES_MAX;
        for _ in 0..count {
            lines.write_all(&line).unwrap();
        }
        let dropped = lines.error_counter().dropped_lines();
        assert!(dropped > 0 && dropped < count);
        let read = BufReader::new(reader).lines().take(count - dropped).map(|line| line.unwrap().len());
        assert_eq!(read.sum::<usize>(), 99 * (count - dropped), "whole lines, and all that were not dropped");
        lines.write_all(b"again\n").unwrap();
        assert_eq!(lines.error_counter().dropped_lines(), dropped);
        flush(guard);
    }
}
