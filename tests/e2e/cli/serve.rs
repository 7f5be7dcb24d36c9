//! Tests for starting and stopping `quorate serve` as users and supervisors do: from any working directory, with any
//! termination signal, and whether or not its log is being read.

use std::{
    fs,
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::Instant,
};

use quorate_tests::{
    command::{ask, quorate, quorate_at, run_with},
    ports::free_addresses,
    wait_until,
};
use rustix::process::Signal;

use crate::cli::local::endings;

/// A node that logs to a file. It is killed when this value is dropped.
struct Node {
    process: Child,
    log: PathBuf,
}

impl Node {
    fn start(mut command: Command, log: &Path) -> Self {
        let process = command.stdin(Stdio::null()).stderr(fs::File::create(log).unwrap()).spawn().unwrap();
        Self { process, log: log.to_owned() }
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// Waits until the log contains `text`, and returns the rest of that line.
    #[track_caller]
    fn says(&mut self, text: &str) -> String {
        wait_until(text, || self.log().contains(text) || self.process.try_wait().unwrap().is_some());
        let log = self.log();
        let rest = log.split_once(text).unwrap_or_else(|| panic!("{text} is missing in {log}")).1;
        rest.lines().next().unwrap_or_default().to_owned()
    }

    fn signal(&self, signal: Signal) {
        quorate_tests::command::signal(self.process.id(), signal);
    }

    #[track_caller]
    fn end(&mut self) -> ExitStatus {
        wait_until("the node has ended", || self.process.try_wait().unwrap().is_some());
        self.process.wait().unwrap()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the command that starts a node on a free port, with its data in `folder`.
fn serve(folder: &Path) -> Command {
    let mut command = quorate(&["serve", "--listen", "127.0.0.1:0", "--set", "any_filesystem=true"]);
    command.arg("--data").arg(folder.join("data"));
    command
}

/// Extracts the address from the rest of the `serving` log line.
fn address(line: &str) -> String {
    let plain: String = line.split('\u{1b}').map(|part| part.split_once('m').map_or(part, |(_, rest)| rest)).collect();
    plain
        .split("address=")
        .nth(1)
        .and_then(|rest| rest.split(' ').next())
        .unwrap_or_else(|| panic!("{line}"))
        .to_owned()
}

#[test]
fn a_configuration_means_the_same_wherever_the_node_is_started() {
    let folder = tempfile::tempdir().unwrap();
    let (home, elsewhere) = (folder.path().join("home"), folder.path().join("elsewhere"));
    for folder in [&home, &elsewhere] {
        fs::create_dir(folder).unwrap();
    }
    // As Windows saves them: with a mark, and the secret with a line end of its own.
    let text = "\u{feff}listen = '127.0.0.1:0'\r\ndata = 'data'\r\nany_filesystem = true\r\n[cluster]\r\nsecret_file = 'secret'\r\n";
    fs::write(home.join("n1.toml"), text).unwrap();
    fs::write(home.join("secret"), "\u{feff}sixteen-or-more-characters\r\n").unwrap();
    let expected = home.canonicalize().unwrap().join("data").display().to_string();
    for (from, file) in [(&home, PathBuf::from("n1.toml")), (&elsewhere, home.join("n1.toml"))] {
        let mut command = quorate(&["serve", "--config"]);
        command.arg(file).current_dir(from);
        let mut node = Node::start(command, &folder.path().join("log"));
        assert!(node.says(" serving ").contains(&expected), "{}", node.log());
        node.signal(Signal::TERM);
        assert_eq!(node.end().code(), Some(0));
    }
    assert_eq!(fs::read_dir(&elsewhere).unwrap().count(), 0);
}

#[test]
fn every_signal_that_means_the_end_ends_a_node_in_order() {
    let folder = tempfile::tempdir().unwrap();
    for signal in endings() {
        let mut node = Node::start(serve(folder.path()), &folder.path().join("log"));
        node.says(" serving ");
        node.signal(signal);
        assert_eq!(node.end().code(), Some(0));
        node.says("stopped");
        // This node waits to join a ring that does not exist.
        let mut command = serve(&folder.path().join("new"));
        command.args(["--join", "127.0.0.1:1"]);
        let mut node = Node::start(command, &folder.path().join("joining"));
        wait_until("it asks for the ring", || !node.log().is_empty());
        node.signal(signal);
        assert_eq!(node.end().code(), Some(0), "{}", node.log());
    }
}

#[test]
fn a_node_that_shall_outlive_its_terminal_does() {
    let folder = tempfile::tempdir().unwrap();
    let serve = serve(folder.path());
    // As nohup does.
    let mut shell = Command::new("sh");
    shell.args(["-c", "trap '' HUP; exec \"$0\" \"$@\""]).arg(serve.get_program()).args(serve.get_args());
    let mut node = Node::start(shell, &folder.path().join("log"));
    let address = address(&node.says(" serving "));
    node.signal(Signal::HUP);
    ask(&address, &["kv", "put", "key", "value"]).expect(0);
    node.signal(Signal::TERM);
    assert_eq!(node.end().code(), Some(0));
}

#[test]
fn a_node_whose_log_nobody_reads_goes_on() {
    let folder = tempfile::tempdir().unwrap();
    let listen = free_addresses(1)[0].to_string();
    let mut command =
        quorate(&["serve", "--listen", &listen, "--set", "any_filesystem=true", "--set", "log.level=trace"]);
    command.arg("--data").arg(folder.path().join("data"));
    let (unread, log) = std::io::pipe().unwrap();
    let process = command.stdin(Stdio::null()).stderr(log).spawn().unwrap();
    let mut node = Node { process, log: PathBuf::new() };
    wait_until("it serves", || ask(&listen, &["kv", "get", "0"]).code == 3);
    // Far more lines than a pipe holds.
    let records: String = (0..20_000).map(|key| format!("{{\"key\":\"{key}\",\"value\":\"\"}}\n")).collect();
    run_with(quorate_at(&listen, &["kv", "load", "-", "--blind"]), records.as_bytes()).expect(0);
    ask(&listen, &["kv", "get", "19999"]).expect(0);
    node.signal(Signal::TERM);
    assert_eq!(node.end().code(), Some(0));
    drop(unread);
}

#[test]
fn who_wants_no_log_is_still_told_why_nothing_runs() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("data"), "no folder").unwrap();
    let mut command = serve(folder.path());
    command.args(["--set", "log.level=off"]);
    let ran = run_with(command, b"").expect(9);
    assert!(ran.err.contains("data"), "{ran:?}");
}

#[test]
fn a_node_without_file_descriptors_says_so_once_in_a_while() {
    let folder = tempfile::tempdir().unwrap();
    let serve = serve(folder.path());
    let mut shell = Command::new("sh");
    shell
        .args(["-c", "ulimit -n 200; exec \"$0\" \"$@\" --set workers=4"])
        .arg(serve.get_program())
        .args(serve.get_args());
    let mut node = Node::start(shell, &folder.path().join("log"));
    let address = address(&node.says(" serving "));
    let began = Instant::now();
    let held: Vec<TcpStream> = (0..400).map(|_| TcpStream::connect(&address).unwrap()).collect();
    let again = node.says("repeated within ");
    assert!(again.contains("could not be accepted"), "{again}");
    let lines = node.log().lines().filter(|line| line.contains("could not be accepted")).count();
    // Every ten seconds, one line reports the error and one counts its repetitions.
    assert!(lines as u64 <= 2 + began.elapsed().as_secs() / 5, "{lines} lines");
    drop(held);
}

#[test]
#[cfg(target_os = "linux")]
fn a_node_starts_in_a_39_bit_address_space() {
    let folder = tempfile::tempdir().unwrap();
    let (serve, mut shell) = (serve(folder.path()), Command::new("sh"));
    let script = format!("ulimit -v {}; exec \"$0\" \"$@\" --set shards=4", 1 << (39 - 10));
    shell.args(["-c", &script]).arg(serve.get_program()).args(serve.get_args());
    let mut node = Node::start(shell, &folder.path().join("log"));
    assert!(TcpStream::connect(address(&node.says(" serving "))).is_ok());
}
