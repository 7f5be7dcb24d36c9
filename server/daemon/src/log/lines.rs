//! A non-blocking log writer. A dedicated thread does the I/O, because a paused terminal or a full pipe would block.
//! Lines that overflow the buffer are dropped and counted.

use std::{
    io::{self, Write},
    mem,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

/// Size of the buffer: a burst of some ten thousand lines, and little compared to the rest of a node's memory.
const BUFFER_BYTES_MAX: usize = 4 << 20;

/// Maximum delay at exit if the output is blocked.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the thread wakes up while nothing is logged.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The backoff after `WouldBlock`.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The backoff while the log's disk is full.
const FULL_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The buffer; each `write` is one line.
#[derive(Clone, Debug, Default)]
pub(super) struct Lines(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    /// Notified when a line was added or everything was written.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    waiting: Vec<u8>,
    is_writing: bool,
    /// Number of lines dropped since startup.
    dropped: u64,
}

impl Lines {
    /// Starts the thread that writes to `out`, and calls `on_tick` regularly.
    pub(super) fn start(out: impl Write + Send + 'static, on_tick: impl Fn() + Send + 'static) -> io::Result<Self> {
        let lines = Self::default();
        let writer = lines.clone();
        thread::Builder::new().name("log".into()).spawn(move || writer.write_loop(out, on_tick))?;
        Ok(lines)
    }

    /// Waits until the buffer is empty, or the timeout expires.
    pub(super) fn flush(&self) {
        let is_busy = |state: &mut State| state.is_writing || !state.waiting.is_empty();
        drop(self.0.changed.wait_timeout_while(self.state(), FLUSH_TIMEOUT, is_busy));
    }

    fn write_loop(&self, mut out: impl Write, on_tick: impl Fn()) {
        let (mut batch, mut reported) = (Vec::new(), 0);
        loop {
            let mut state = self.state();
            state.is_writing = false;
            self.0.changed.notify_all();
            let waited = self.0.changed.wait_timeout_while(state, TICK_INTERVAL, |state| state.waiting.is_empty());
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
            mem::swap(&mut batch, &mut state.waiting);
            state.is_writing = true;
            drop(state);
            write(&mut out, &batch);
            batch = Vec::new();
            let dropped = self.state().dropped;
            if dropped > reported {
                reported = dropped;
                tracing::warn!(
                    target: "server::log::lines",
                    lines = dropped,
                    "log lines have been dropped since startup because the log was not read fast enough"
                );
            }
            on_tick();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Blocks until everything is written. Permanent errors are ignored, because there is nowhere to report them.
fn write(out: &mut impl Write, mut bytes: &[u8]) {
    while !bytes.is_empty() {
        match out.write(bytes) {
            Ok(written) if written > 0 => bytes = &bytes[written..],
            // Another process that shares the output has made it non-blocking; this thread can wait.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => thread::sleep(RETRY_INTERVAL),
            // The lines about a full disk are the ones that the operator will look for.
            Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                thread::sleep(FULL_RETRY_INTERVAL);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(_) | Err(_) => return,
        }
    }
}

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.state();
        if state.waiting.len() + line.len() > BUFFER_BYTES_MAX {
            state.dropped += 1;
        } else {
            state.waiting.extend_from_slice(line);
            self.0.changed.notify_all();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead, BufReader, Write, pipe},
        thread,
        time::Duration,
    };

    use super::{BUFFER_BYTES_MAX, Lines};

    #[test]
    fn who_logs_does_not_wait_for_a_reader_and_what_is_missing_is_counted() {
        let (reader, writer) = pipe().unwrap();
        let mut lines = Lines::start(writer, || {}).unwrap();
        let line = [[b'x'; 999].as_slice(), b"\n"].concat();
        // The reader has not started yet, and what fits into the pipe and into the buffer is far less.
        let count = 2 * BUFFER_BYTES_MAX / line.len() + 200;
        for _ in 0..count {
            lines.write_all(&line).unwrap();
        }
        let dropped = lines.state().dropped;
        assert!(dropped > 0 && (dropped as usize) < count);
        lines.flush();
        let read = thread::spawn(move || {
            BufReader::new(reader).lines().take(count - dropped as usize).map(|line| line.unwrap().len()).sum::<usize>()
        });
        assert_eq!(
            read.join().unwrap(),
            999 * (count - dropped as usize),
            "whole lines, and all that were not dropped"
        );
        // From here on the buffer has space again.
        while !lines.state().waiting.is_empty() {
            thread::sleep(Duration::from_millis(1));
        }
        lines.write_all(b"again\n").unwrap();
        assert_eq!(lines.state().dropped, dropped);
    }
}
