//! A watchdog process that cleans up a test cluster if `quorate testkit` itself is killed. It runs this same executable
//! and waits for EOF on a pipe that only the testkit holds open. Then it kills the remaining nodes, including paused
//! ones, and removes the cluster's folder. After a graceful shutdown, it has nothing to do.

use std::{
    fs,
    io::{self, ErrorKind},
    os::unix::{ffi::OsStrExt, process::CommandExt},
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{
    exit::{CommandError, Exit},
    local::{own_executable, system::command_lines},
};

/// The prefix of the folders that may be removed.
pub(super) const FOLDER_PREFIX: &str = "quorate-testkit-";

/// The number of attempts to remove a folder in which exiting processes may still create files, and the pause between
/// them.
const REMOVALS: usize = 100;
const REMOVAL_PAUSE: Duration = Duration::from_millis(20);

/// The running watchdog process. Dropping it closes the pipe and waits for the process to exit.
#[derive(Debug)]
pub(super) struct Watchdog(Child);

impl Watchdog {
    pub(super) fn start(folder: &Path) -> Result<Self, CommandError> {
        let executable = own_executable();
        let started = Command::new(&executable)
            .args(["testkit", "--guard"])
            .arg(folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // A signal to the testkit's process group must not reach the watchdog.
            .process_group(0)
            .spawn();
        started.map(Self).map_err(|error| CommandError::file("start", &executable, &error))
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        // It ends at once: there is nothing left to do.
        let _ = self.0.wait();
    }
}

pub(super) fn run(folder: &Path) -> Result<Exit, CommandError> {
    let is_ours = folder.file_name().is_some_and(|name| name.as_bytes().starts_with(FOLDER_PREFIX.as_bytes()));
    if !is_ours {
        return Err(CommandError::usage(format!("{} is not a test cluster's directory", folder.display())));
    }
    io::copy(&mut io::stdin(), &mut io::sink())?;
    for _ in 0..REMOVALS {
        end_nodes(folder)?;
        match fs::remove_dir_all(folder) {
            Err(error) if error.kind() != ErrorKind::NotFound => thread::sleep(REMOVAL_PAUSE),
            _ => return Ok(Exit::Done),
        }
    }
    Err(CommandError::failed(format!("can't remove {}", folder.display())))
}

/// Kills every process that runs with a configuration in this folder.
fn end_nodes(folder: &Path) -> io::Result<()> {
    let wanted = format!(" serve --until-stdin-closes --config {}/", folder.display());
    for (process, line) in command_lines()? {
        if line.contains(&wanted)
            && let Some(process) = Pid::from_raw(process.cast_signed())
        {
            // It may have ended meanwhile.
            let _ = kill_process(process, Signal::KILL);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::run;

    #[test]
    fn a_folder_that_is_no_test_clusters_is_not_touched() {
        let folder = tempfile::tempdir().unwrap();
        assert!(run(folder.path()).unwrap_err().message.contains("not a test cluster"));
        assert!(folder.path().exists());
    }
}
