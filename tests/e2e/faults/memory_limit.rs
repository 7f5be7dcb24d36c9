//! Tests for a node in a container with a low memory limit.
//!
//! If `TEST_CGROUP` names a cgroup in which this user may create groups with a memory limit, the kernel enforces the limit.
//! Otherwise the node sees the limit in a private mount, and only its anonymous memory is compared with it.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{self, Command, Stdio},
};

use futures_util::future::try_join_all;
use quorate::Client;
use quorate_tests::{
    TEST_TIMEOUT,
    command::{binary, quorate_at},
    node::Node,
    ports::free_port,
    run, skip, wait_until,
};

const LIMIT_BYTES: u64 = 128 << 20;

/// Paths of the memory limit file in cgroup v2 and v1, relative to the cgroup mount.
const LIMIT_FILES: [&str; 2] = ["memory.max", "memory/memory.limit_in_bytes"];

/// A real cgroup, which is removed when this is dropped.
struct Cgroup(PathBuf);

impl Cgroup {
    fn create() -> Option<Self> {
        let group = Self(Path::new(&env::var_os("TEST_CGROUP")?).join(format!("quorate-{}", process::id())));
        fs::create_dir(&group.0).unwrap();
        let file = if group.0.join("memory.max").exists() { "memory.max" } else { "memory.limit_in_bytes" };
        fs::write(group.0.join(file), LIMIT_BYTES.to_string()).unwrap();
        Some(group)
    }

    fn shell(&self) -> Command {
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("echo $$ > '{}/cgroup.procs' && exec \"$@\"", self.0.display())).arg("sh");
        command
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// Returns a shell command that runs its arguments with a fake memory limit in `file`, if this machine allows that.
fn shell_with_limit_file(file: &str, bytes: u64) -> Option<Command> {
    let script = format!(
        "mount -t tmpfs none /sys/fs/cgroup && mkdir /sys/fs/cgroup/memory && echo {bytes} > /sys/fs/cgroup/{file} && exec \"$@\""
    );
    let shell = || {
        let mut command = Command::new("unshare");
        command.args(["-rm", "sh", "-c", &script, "sh"]);
        command
    };
    if !shell().arg("true").output().is_ok_and(|ran| ran.status.success()) {
        skip("no mount namespace for this user");
        return None;
    }
    Some(shell())
}

fn start(mut shell: Command, folder: &Path) -> Node {
    let mut node = Node::new(folder, "n1");
    shell.arg(binary()).args(["serve", "--listen", &node.address, "--set", "any_filesystem=true", "--data"]);
    shell.arg(&node.data).args(["--set", "busy_poll=false"]);
    node.start_by(shell);
    node
}

fn anonymous_bytes(process: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("the node is running");
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}

#[test]
fn a_node_does_not_start_below_the_minimum_in_either_cgroup_version() {
    for file in LIMIT_FILES {
        let Some(shell) = shell_with_limit_file(file, LIMIT_BYTES - 4_096) else { return };
        let folder = tempfile::tempdir().unwrap();
        let mut node = start(shell, folder.path());
        assert!(!node.wait_for_exit().success());
        assert!(node.said().contains("needs at least 128 MiB") && !node.data.exists(), "{}", node.said());
    }
}

#[test]
#[ignore = "long"]
fn a_bulk_load_stays_within_the_minimum_memory_limit() {
    let group = Cgroup::create();
    let shell = group.as_ref().map(Cgroup::shell).or_else(|| shell_with_limit_file(LIMIT_FILES[0], LIMIT_BYTES));
    let Some(shell) = shell else { return };
    let folder = tempfile::tempdir().unwrap();
    let records = folder.path().join("records");
    let lines: Vec<String> = (0..30_000).map(|at| format!(r#"{{"key":"k{at}","value":"{at:>4000}"}}"#)).collect();
    fs::write(&records, lines.join("\n")).unwrap();
    let mut node = start(shell, folder.path());
    node.wait_until_listening();

    let mut load = quorate_at(&node.address, &["kv", "load", "records", "--blind", "--state", "state"]);
    let mut load = load.current_dir(folder.path()).stdout(Stdio::null()).spawn().unwrap();
    let mut peak = 0;
    wait_until("the load has ended", || {
        peak = peak.max(anonymous_bytes(node.process_id().unwrap()));
        load.try_wait().unwrap().is_some()
    });
    assert!(load.wait().unwrap().success() && node.stop().success(), "{}", node.said());
    assert!(peak < LIMIT_BYTES, "the node took {} MiB", peak >> 20);
}

#[test]
#[ignore = "long"]
fn many_http_batches_at_once_stay_within_the_minimum_memory_limit() {
    let Some(mut shell) = shell_with_limit_file(LIMIT_FILES[0], LIMIT_BYTES) else { return };
    let (folder, http) = (tempfile::tempdir().unwrap(), format!("127.0.0.1:{}", free_port()));
    let lines: Vec<String> = (0..2_000).map(|at| format!(r#"{{"op":"put","key":"k{at}","value":"v"}}"#)).collect();
    fs::write(folder.path().join("batch"), lines.join("\n")).unwrap();
    shell.args(["env", &format!("QUORATE_HTTP_LISTEN={http}")]);
    let mut node = start(shell, folder.path());
    node.wait_until_listening();

    let mut curl = Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", "--parallel", "--parallel-immediate", "--data-binary", "@batch"]);
    curl.args(vec![format!("http://{http}/v1/batch?timeout=60s"); 50]).current_dir(folder.path());
    let posting = std::thread::spawn(move || curl.output().unwrap());
    let mut peak = 0;
    wait_until("the batches have ended", || {
        peak = peak.max(anonymous_bytes(node.process_id().unwrap()));
        posting.is_finished()
    });
    let results = String::from_utf8(posting.join().unwrap().stdout).unwrap();
    assert!(peak < LIMIT_BYTES, "the node took {} MiB", peak >> 20);
    assert_eq!((results.matches('\n').count(), results.matches("error").count()), (50 * lines.len(), 0));
}

#[test]
#[ignore = "long"]
fn adds_to_large_sets_stay_within_the_minimum_memory_limit() {
    let Some(shell) = shell_with_limit_file(LIMIT_FILES[0], LIMIT_BYTES) else { return };
    let folder = tempfile::tempdir().unwrap();
    let mut node = start(shell, folder.path());
    node.wait_until_listening();
    let address = node.address.clone();
    let adding = std::thread::spawn(move || {
        run(async {
            let db = Client::builder().endpoints(&address).timeout(TEST_TIMEOUT).connect().await.unwrap();
            let sets: Vec<_> = (0..300).map(|at| db.set(at.to_string())).collect();
            for set in &sets {
                set.add((0..1_000).map(|at| format!("{at:>400}"))).await.unwrap();
            }
            try_join_all(sets.iter().map(|set| set.add(["ann"]).into_future())).await.unwrap();
        });
    });
    let mut peak = 0;
    wait_until("the adds have ended", || {
        peak = peak.max(anonymous_bytes(node.process_id().unwrap()));
        adding.is_finished()
    });
    adding.join().unwrap();
    assert!(peak < LIMIT_BYTES, "the node took {} MiB", peak >> 20);
}
