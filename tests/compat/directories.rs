//! Tests that data directories written by an earlier release can be opened and served, are complete, and accept writes.
//! `tests/compat/directories/make` created them with the released binary, by killing nodes that were serving and held
//! hints for other nodes. `quorate dev --dir` must serve its old directories, too.

mod format_5;

use std::{
    fs, io,
    net::TcpListener,
    ops::RangeInclusive,
    path::Path,
    process::{Child, Command, Output, Stdio},
    thread::sleep,
    time::{Duration, Instant, SystemTime},
};

use quorate_tests::{
    TEST_TIMEOUT,
    command::{binary, quorate_at},
    is_in_own_network, languages, repository, skip,
    system::{Claim, claim_name, is_portable},
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// The longest TTL of any value in the directories.
const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The exit code of a read that found no value.
const EXIT_NOT_FOUND: i32 = 3;

/// A cluster whose processes end when this is dropped.
struct Released {
    folder: TempDir,
    count: usize,
    endpoints: String,
    /// The token that commands authenticate with, if the cluster has users.
    token: Option<String>,
    processes: Vec<Child>,
    /// An exclusive lock. The data directories contain fixed addresses, so two such clusters can't run at once.
    _alone: Claim,
}

impl Released {
    /// Unpacks the directories of `count` nodes.
    fn unpack(archive: &str, count: usize) -> Self {
        let alone = wait_for("another run has ended", || claim_name("quorate-tests-directories").ok());
        let folder = TempDir::with_prefix("quorate-released-").expect("a temporary folder");
        extract(&repository::root().join("tests/compat/directories").join(archive), folder.path());
        let listen = |node| {
            let text = fs::read_to_string(folder.path().join(format!("n{node}.toml"))).expect("each node has a file");
            let line = text.lines().find_map(|line| line.strip_prefix("listen = \""));
            line.expect("it says where it listens").trim_end_matches('"').to_owned()
        };
        let endpoints = (1..=count).map(listen).collect::<Vec<_>>().join(",");
        Self { folder, count, endpoints, token: None, processes: Vec::new(), _alone: alone }
    }

    fn serve(mut self) -> Self {
        for node in 1..=self.count {
            let configuration = format!("n{node}.toml");
            self.start(&format!("n{node}"), &["serve", "--until-stdin-closes", "--config", &configuration]);
        }
        self
    }

    fn start(&mut self, name: &str, arguments: &[&str]) {
        let log = fs::File::create(self.folder.path().join(format!("{name}.log"))).expect("a log");
        let mut command = self.command(arguments);
        let process = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn();
        self.processes.push(process.expect("the quorate binary starts"));
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = quorate_at(&self.endpoints, arguments);
        command.current_dir(self.folder.path()).envs(self.token.iter().map(|token| ("QUORATE_TOKEN", token)));
        command
    }

    fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).stdin(Stdio::null()).output().expect("the quorate binary runs")
    }

    /// The status of every node, once all of them serve.
    fn status(&self) -> Vec<Value> {
        wait_for("every node serves", || {
            let ran = self.run(&["status", "--output", "json"]);
            let nodes: Vec<Value> = serde_json::from_slice(&ran.stdout).unwrap_or_default();
            (ran.status.success() && nodes.len() == self.count).then_some(nodes)
        })
    }

    /// Must come before any read, which could repair what the hints carry.
    fn wait_for_hinted_handoff(&self) {
        let count = |nodes: &[Value], name: &str| {
            nodes.iter().map(|node| node["counters"][name].as_u64().expect("a number")).sum::<u64>()
        };
        let nodes = wait_for("every hint is delivered", || {
            let nodes = self.status();
            let peers = nodes.iter().flat_map(|node| node["peers"].as_array().into_iter().flatten());
            let waiting: u64 = peers.map(|peer| peer["hints"].as_u64().expect("a number")).sum();
            (waiting == 0 && count(&nodes, "hints_delivered") > 0).then_some(nodes)
        });
        assert_eq!(count(&nodes, "hints_lost"), 0, "{}", self.logs());
    }

    fn get(&self, key: &str) -> Option<String> {
        let ran = self.run(&["kv", "get", key, "--level", "all"]);
        match ran.status.code() {
            Some(0) => Some(String::from_utf8(ran.stdout).expect("the value is text")),
            Some(EXIT_NOT_FOUND) => None,
            _ => panic!("{key}: {ran:?}\n{}", self.logs()),
        }
    }

    fn logs(&self) -> String {
        let log = |node| fs::read_to_string(self.folder.path().join(format!("n{node}.log"))).unwrap_or_default();
        (1..=self.count).map(log).collect::<Vec<_>>().join("\n")
    }

    fn stop(&mut self) {
        for mut process in self.processes.drain(..) {
            // `quorate dev` stops its nodes before it ends. An error means that it has ended already.
            let pid = i32::try_from(process.id()).ok().and_then(Pid::from_raw);
            let _ = pid.map(|pid| kill_process(pid, Signal::TERM));
            let _ = process.wait();
        }
    }
}

impl Drop for Released {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Reserves the ports of a sample. Other tests may hold them for long, so if possible the test runs again in a network
/// namespace of its own. `None` means that the test is over.
fn reserve(ports: RangeInclusive<u16>) -> Option<Vec<Claim>> {
    let claim = |port| wait_for("a port is free", || claim_name(&format!("quorate-local-127.0.0.1:{port}")).ok());
    let namespace = Command::new("unshare").args(["-rn", "ip", "link", "set", "lo", "up"]).output();
    let has_namespaces = !is_portable() && namespace.is_ok_and(|tried| tried.status.success());
    (!has_namespaces || is_in_own_network("true")).then(|| ports.map(claim).collect())
}

/// Whether the addresses in the rings of formats 2 to 4 exist. By default, macOS has only 127.0.0.1.
fn has_loopback_addresses() -> bool {
    let missing = (1..=4).map(|node| format!("127.66.0.{node}")).find(|host| TcpListener::bind((&**host, 0)).is_err());
    if let Some(host) = &missing {
        skip(&format!("no loopback address {host}; on macOS, run `sudo ifconfig lo0 alias {host}`"));
    }
    missing.is_none()
}

/// Extracts a `.tar.gz` or a `.tar.zst`. The latter is decompressed here, because `tar` would need the `zstd` program.
fn extract(archive: &Path, folder: &Path) {
    let file = fs::File::open(archive).expect("the archive exists");
    let mut tar = Command::new("tar");
    tar.arg("-C").arg(folder).args(["--no-same-owner", "-xf", "-"]);
    let status = if archive.extension().is_some_and(|extension| extension == "zst") {
        let mut decoder = zstd::Decoder::new(file).expect("a Zstandard frame");
        let mut tar = tar.stdin(Stdio::piped()).spawn().expect("tar starts");
        io::copy(&mut decoder, &mut tar.stdin.take().expect("its input is a pipe")).expect("tar reads the archive");
        tar.wait()
    } else {
        tar.arg("-z").stdin(file).status()
    };
    assert!(status.expect("tar runs").success(), "the directories can be unpacked");
}

fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(started.elapsed() < TEST_TIMEOUT, "waited in vain until {what}");
        sleep(Duration::from_millis(200));
    }
}

/// All data is there, and writes are accepted.
fn check_records(released: &Released) {
    let verified = released.run(&["kv", "verify", "expected.jsonl", "--level", "all"]);
    assert!(verified.status.success(), "{verified:?}\n{}", released.logs());
    let put = released.run(&["kv", "put", "key 1", "written now", "--level", "all"]);
    assert!(put.status.success(), "{put:?}");
    assert_eq!(released.get("key 1").as_deref(), Some("written now"));
}

/// Deleted and expired values are still gone, too.
fn check(released: &Released) {
    for gone in ["deleted 1", "deleted 20", "key 200", "expired"] {
        assert_eq!(released.get(gone), None, "{gone}");
    }
    let made = fs::metadata(released.folder.path().join("expected.jsonl")).and_then(|file| file.modified());
    let is_over = SystemTime::now() > made.expect("a file has a time") + YEAR;
    assert_eq!(released.get("expires").is_none(), is_over, "a time to live counts on");
    check_records(released);
}

#[test]
fn nodes_that_kept_hints_deliver_them() {
    if !has_loopback_addresses() {
        return;
    }
    let released = Released::unpack("format-2.tar.gz", 4).serve();
    released.wait_for_hinted_handoff();
    check(&released);
}

/// Their nodes were killed with writes that only their journals had.
#[test]
fn nodes_with_journals_and_without_blocks_serve_on() {
    if !has_loopback_addresses() {
        return;
    }
    for archive in ["format-3.tar.gz", "format-4.tar.gz"] {
        let released = Released::unpack(archive, 4).serve();
        released.status();
        check(&released);
        let format = fs::read_to_string(released.folder.path().join("n1/data/FORMAT")).expect("it has a format");
        assert_eq!(format, "quorate data directory, format 7\n");
    }
}

/// What a release stored of its partitions and layouts is read anew by a change of the ring: all data of a node moves.
#[test]
fn a_ring_that_a_release_founded_can_be_changed() {
    if !has_loopback_addresses() {
        return;
    }
    let released = Released::unpack("format-2.tar.gz", 4).serve();
    released.status();
    let ring = |arguments: &[&str]| {
        let ran = released.run(&[&["ring"][..], arguments, &["--output", "json"]].concat());
        assert!(ran.status.success(), "ring {arguments:?}: {ran:?}\n{}", released.logs());
        ran.stdout
    };
    ring(&["stage", "leave", "n4"]);
    let staged: Value = serde_json::from_slice(&ring(&["plan"])).expect("a plan is JSON");
    let (epoch, hash) = (staged["plan"]["epoch"].to_string(), &staged["plan"]["hash"]);
    let plan = ["commit", "--epoch", &epoch, "--plan", hash.as_str().expect("a plan has a hash")];
    ring(&[&plan[..], &["--wait", "--wait-timeout", "10m"]].concat());
    check(&released);
}

/// Its addresses are those of every `quorate dev`, so this test runs in a network namespace of its own.
#[test]
fn a_directory_of_quorate_dev_serves_on() {
    if !is_in_own_network("true") {
        return;
    }
    let mut released = Released::unpack("format-2-dev.tar.gz", 4);
    let here = released.folder.path().to_owned();
    for node in 1..=4 {
        let path = here.join(format!("n{node}.toml"));
        let text = fs::read_to_string(&path).expect("each node has a file");
        fs::write(path, text.replace("@HERE@", &here.display().to_string())).expect("it can be changed");
    }
    released.start("dev", &["dev", "--dir", "."]);
    // It first demonstrates a failure, and stops a node for that.
    wait_for("it has shown everything", || {
        let log = fs::read_to_string(here.join("dev.log")).unwrap_or_default();
        log.contains("serving until Ctrl-C").then_some(())
    });
    released.status();
    check_records(&released);
}

#[test]
#[ignore = "long"]
fn the_regions_and_backups_of_format_6_are_complete() {
    check_sample(6);
}

#[test]
fn the_regions_and_backups_of_format_7_are_complete() {
    check_sample(7);
}

#[test]
fn the_indexes_transactions_and_backups_of_format_8_are_complete() {
    check_sample(8);
}

/// Runs a sample's Python tests.
fn check_sample(format: u8) {
    let Some(python) = languages::python(&format!("the data of format {format}")) else { return };
    let Some(_ports) = reserve(26_601..=26_644) else { return };
    let source = repository::root().join("tests/compat/directories");
    let folder = TempDir::with_prefix("quorate-released-").expect("a temporary folder");
    extract(&source.join(format!("format-{format}.tar.zst")), folder.path());
    let mut pytest = Command::new(python);
    pytest.args(["-m", "pytest", "-q", "-p", "no:cacheprovider"]).arg(source.join(format!("format_{format}.py")));
    // Lets pytest show the values in the shared module's failed assertions.
    pytest.args(["-o", "python_files=sample.py"]);
    assert!(pytest.current_dir(&folder).env("QUORATE_BINARY", binary()).status().expect("Python starts").success());
}
