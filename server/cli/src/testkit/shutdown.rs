//! Detects when a test cluster must shut down: standard input closes, the parent process dies, or a signal arrives.
//! Until then, it reads the command lines from standard input.
//!
//! The parent is watched as well as standard input because another process, such as a child of a test that forks, may
//! have inherited the pipe's write end and would keep it open.

use std::{
    io::{self, BufRead, BufReader, Read},
    thread,
    time::Duration,
};

use daemon::signals::TerminationSignals;
use rustix::process::{Pid, getppid};
use tokio::{select, sync::mpsc, time::sleep};

/// Maximum length of an input line: far more than a command for 99 nodes takes.
pub(super) const LINE_BYTES_MAX: usize = 64 << 10;

/// How many lines may be queued while a command executes; beyond that, the sender blocks.
const LINES_MAX: usize = 256;

/// How often the parent is checked: a system call of less than a microsecond.
const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Shutdown {
    closed: mpsc::Receiver<()>,
    parent: Option<Pid>,
    signals: TerminationSignals,
}

/// Starts to read standard input and to watch for the shutdown conditions.
pub(super) fn watch() -> io::Result<(Shutdown, mpsc::Receiver<Vec<u8>>)> {
    let (lines, received) = mpsc::channel(LINES_MAX);
    // Nothing is ever sent: it closes when the thread ends.
    let (open, closed) = mpsc::channel(1);
    let read = move || {
        read_lines(BufReader::new(io::stdin()), |line| lines.blocking_send(line).is_ok());
        drop(open);
    };
    let ending = Shutdown { closed, parent: getppid(), signals: TerminationSignals::listen()? };
    thread::Builder::new().name("read-stdin".into()).spawn(read)?;
    Ok((ending, received))
}

impl Shutdown {
    /// Waits for the first shutdown condition. Returns the error message to use if the cluster has not started yet.
    pub(super) async fn wait(&mut self) -> &'static str {
        let parent = async {
            // When the parent dies, this process is reparented.
            while getppid() == self.parent {
                sleep(PARENT_POLL_INTERVAL).await;
            }
        };
        select! {
            _ = self.closed.recv() => "standard input is closed; a test cluster runs only while it is open",
            () = parent => "the parent process has exited; a test cluster runs only as long as its parent",
            _ = self.signals.next() => "interrupted while starting",
        }
    }
}

/// Reads lines until the end of the input, or until `each` returns `false`. Overlong lines are truncated.
fn read_lines(mut input: impl BufRead, mut each: impl FnMut(Vec<u8>) -> bool) {
    loop {
        let mut line = Vec::new();
        let limit = LINE_BYTES_MAX as u64 + 1;
        match input.by_ref().take(limit).read_until(b'\n', &mut line) {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
        let is_whole = line.ends_with(b"\n") || line.len() <= LINE_BYTES_MAX;
        if !is_whole && input.skip_until(b'\n').is_err() {
            return;
        }
        if !line.trim_ascii().is_empty() && !each(line) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{LINE_BYTES_MAX, read_lines};

    fn lines(input: &[u8]) -> Vec<Vec<u8>> {
        let mut lines = Vec::new();
        read_lines(input, |line| {
            lines.push(line);
            true
        });
        lines
    }

    #[test]
    fn lines_are_read_one_by_one_and_the_last_needs_no_end() {
        assert_eq!(lines(b"a\n\n \r\nb"), [b"a\n".to_vec(), b"b".to_vec()]);
    }

    #[test]
    fn of_a_line_that_is_too_long_the_rest_is_skipped_and_the_next_one_read() {
        let mut input = vec![b'x'; 10 * LINE_BYTES_MAX];
        input.extend_from_slice(b"\nnext\n");
        assert_eq!(lines(&input), [vec![b'x'; LINE_BYTES_MAX + 1], b"next\n".to_vec()]);
        let longest = vec![b'x'; LINE_BYTES_MAX];
        assert_eq!(lines(&longest), std::slice::from_ref(&longest));
    }
}
