//! Helpers that run part of a test in a child process, which can then be killed or crash. The child is this test
//! binary, started again with a *role* that selects what it does.

use std::{
    env, fs,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// The environment variable that holds a child's role; unset in the test's own process.
const ROLE: &str = "QUORATE_STORE_TEST_ROLE";
const DIRECTORY: &str = "QUORATE_STORE_TEST_DIRECTORY";

/// Returns a command that reruns the test `name` of this binary in a role. Its standard output is a pipe.
pub(crate) fn command(name: &str, role: &str, directory: &Path) -> Command {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", name, "--nocapture", "--test-threads=1"]).env(ROLE, role).env(DIRECTORY, directory);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit());
    command
}

/// Compiles C source into a library for `LD_PRELOAD`. Returns `None` if this machine can't build it.
pub(crate) fn preloadable(folder: &Path, text: &str) -> Option<PathBuf> {
    let (source, library) = (folder.join("preloaded.c"), folder.join("preloaded.so"));
    fs::write(&source, text).unwrap();
    let built = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).arg("-ldl").status();
    built.is_ok_and(|status| status.success()).then_some(library)
}

/// The role of this process and its directory, if it is a child.
pub(crate) fn role() -> Option<(String, PathBuf)> {
    Some((env::var(ROLE).ok()?, env::var_os(DIRECTORY)?.into()))
}

/// A child that is killed and waited for when the test is done with it, also when it fails.
pub(crate) struct KillOnDrop(pub(crate) Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Prints a line for the parent test, separately from the test harness's own output.
pub(crate) fn say(line: &str) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{SAID}{line}").and_then(|()| out.flush()).expect("the parent listens");
}

/// The lines that a child prints for its parent, without the test harness's output. Ends when the child exits.
pub(crate) fn said(child: &mut Child) -> impl Iterator<Item = String> + use<> {
    let lines = BufReader::new(child.stdout.take().expect("its output is a pipe")).lines();
    // Ignore a last line that a killed child did not finish.
    lines.map_while(Result::ok).filter_map(|line| line.split_once(SAID).map(|(_, said)| said.to_owned()))
}

/// Reads a child's output up to the `count`th line that begins with `prefix`.
pub(crate) fn read_until(lines: &mut impl Iterator<Item = String>, count: usize, prefix: &str) -> Vec<String> {
    let (mut read, mut found) = (Vec::new(), 0);
    while found < count {
        let line = lines.next().expect("the child goes on");
        found += usize::from(line.starts_with(prefix));
        read.push(line);
    }
    read
}

const SAID: &str = "said: ";
