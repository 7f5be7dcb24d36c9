//! Shared helpers for the Rust tests: the cluster launcher (`cluster`, `node`), the `quorate` command (`command`),
//! reserved ports (`ports`), disks that fill up and lose power (`disk`), the repository's files (`repository`), and
//! Python and Node with this repository's packages (`languages`).

pub mod cluster;
pub mod command;
pub mod disk;
pub mod harness;
pub mod languages;
pub mod node;
pub mod pages;
pub mod ports;
pub mod repository;

use std::{
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

pub use self::{
    harness::{TEST_TIMEOUT, scaled, skip, times},
    ports::system,
};

/// Adds think time to a closed-loop client. At a small scale, this keeps it from starving other tests of CPU while its
/// scenario waits for nodes.
pub async fn think() {
    if times() < 1.0 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// How often a condition is checked while a test waits for it.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs a scenario on a runtime of its own.
pub fn run<T>(scenario: impl Future<Output = T>) -> T {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    // Allow several timeouts, because a scenario waits for several events in a row.
    let limit = TEST_TIMEOUT.mul_f64(4.0 * times().max(1.0));
    runtime.block_on(async { tokio::time::timeout(limit, scenario).await.expect("the test ends in time") })
}

/// Waits until a condition holds; fails after [`TEST_TIMEOUT`].
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < TEST_TIMEOUT, "timed out waiting until {what}");
        thread::sleep(POLL_INTERVAL);
    }
}

/// The resident memory of a process, in bytes.
pub fn resident_bytes(process: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("the process has a status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("the status says VmRSS");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("VmRSS is a number") * 1024
}

/// Compiles C to a library in `folder` that is preloaded into a process (`LD_PRELOAD`), if this machine can.
pub fn preload(folder: &Path, code: &str) -> Option<String> {
    let (source, library) = (folder.join("preload.c"), folder.join("preload.so"));
    std::fs::write(&source, code).expect("a file can be written");
    let built = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).arg("-ldl").status();
    built.is_ok_and(|status| status.success()).then(|| library.display().to_string())
}

/// Runs the calling test again in a network namespace of its own, with loopback alone, after `prepare`, a line for `sh`.
/// True for the process inside, which goes on with the test; outside, the test is over when this returns.
pub fn is_in_own_network(prepare: &str) -> bool {
    const INSIDE: &str = "QUORATE_TESTS_INSIDE";
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    // The harness names a test's thread after the test, with its module path.
    let test = thread::current().name().expect("a test's thread has a name").to_owned();
    let prepare = format!("ip link set lo up && {prepare}");
    let program = std::env::current_exe().expect("a test has a program");
    let enter = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["-rn", "sh", "-c", script]).arg(&program).arg(&test).env(INSIDE, "1").stdin(Stdio::null());
        command.output()
    };
    if !enter(&prepare).is_ok_and(|ran| ran.status.success()) {
        skip(&format!("no network namespace for this user, or `{prepare}` does not work there"));
        return false;
    }
    let script = format!("{prepare} && exec \"$0\" \"$1\" --exact --include-ignored --nocapture");
    let ran = enter(&script).expect("what ran a moment ago runs");
    let text = format!("{}{}", String::from_utf8_lossy(&ran.stdout), String::from_utf8_lossy(&ran.stderr));
    // A name that matches no test would succeed too.
    assert!(ran.status.success() && text.contains("test result: ok. 1 passed"), "{text}");
    false
}
