//! Tests for `quorate kv lock`: no process that the command has started keeps running without the lock.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    process::{Child, ChildStdin, Command, Stdio},
};

use quorate_tests::{
    cluster::Cluster,
    command::{Ran, run_with, signal},
    skip, wait_until,
};
use rustix::process::Signal;

/// A lease that outlasts the test.
const LONG_TTL: &str = "1h";

/// A lease that the test waits out. The command must start within it.
const SHORT_TTL: &str = "15s";

#[test]
fn the_command_and_its_descendants_end_when_kv_lock_is_killed() {
    let cluster = cluster();
    for (key, fatal) in [("kill", Signal::KILL), ("user", Signal::USR1)] {
        let holder = Holder::start(&cluster, key, LONG_TTL, "", "wait");
        signal(holder.process.id(), fatal);
        wait_until("they have ended", || !is_running(holder.shell) && !is_running(holder.descendant));
    }
}

#[test]
fn the_command_and_its_descendants_end_when_the_guard_is_killed() {
    let cluster = cluster();
    let mut holder = Holder::start(&cluster, "job", LONG_TTL, "", "wait");
    signal(holder.guard, Signal::KILL);
    assert_eq!(holder.exit_code(), 1);
    assert!(!is_running(holder.shell) && !is_running(holder.descendant));
}

#[test]
fn the_command_ends_when_kv_lock_and_the_guard_are_both_killed() {
    let cluster = cluster();
    let holder = Holder::start(&cluster, "job", LONG_TTL, "", "wait");
    signal(holder.process.id(), Signal::STOP);
    signal(holder.guard, Signal::KILL);
    signal(holder.process.id(), Signal::KILL);
    wait_until("it has ended", || !is_running(holder.shell));
}

#[test]
fn the_lock_is_held_until_the_last_descendant_has_ended() {
    let cluster = cluster();
    let mut holder = Holder::start(&cluster, "job", LONG_TTL, "", "exit 7");
    let mut note = String::new();
    BufReader::new(holder.process.stderr.as_mut().unwrap()).read_line(&mut note).unwrap();
    assert!(note.contains("the lock is held until"), "{note}");
    lock_once(&cluster).expect(8);
    holder.input.write_all(b"\n").unwrap();
    assert_eq!(holder.exit_code(), 7);
    lock_once(&cluster).expect(0);
}

#[test]
fn a_signal_that_ends_the_command_also_stops_its_descendants() {
    let cluster = cluster();
    let mut holder = Holder::start(&cluster, "job", LONG_TTL, "", "wait");
    signal(holder.process.id(), Signal::TERM);
    assert_eq!(holder.exit_code(), 128 + 15);
    assert!(!is_running(holder.descendant));
    lock_once(&cluster).expect(0);
}

#[test]
fn a_descendant_that_ignores_sigterm_is_killed_when_the_lock_is_lost() {
    let cluster = cluster();
    let mut holder = Holder::start(&cluster, "job", SHORT_TTL, "trap \"\" TERM;", "wait");
    cluster.run(&["kv", "delete", "job", "--bucket", "locks"]).expect(0);
    assert!([6, 8].contains(&holder.exit_code()));
    assert!(!is_running(holder.descendant));
}

#[test]
fn the_command_ends_with_the_lease_while_kv_lock_is_suspended() {
    let cluster = cluster();
    let mut holder = Holder::start(&cluster, "job", SHORT_TTL, "trap \"\" TERM;", "wait");
    signal(holder.process.id(), Signal::STOP);
    wait_until("they have ended", || !is_running(holder.shell) && !is_running(holder.descendant));
    signal(holder.process.id(), Signal::CONT);
    assert_eq!(holder.exit_code(), 6);
}

#[test]
fn the_command_reads_from_its_terminal() {
    if !Command::new("script").args(["-qec", "true", "/dev/null"]).output().is_ok_and(|ran| ran.status.success()) {
        return skip("a locked command at a terminal: no `script` on this machine");
    }
    let cluster = cluster();
    let lock = lock(&cluster, "job", LONG_TTL, "read one; read two </dev/tty; echo got $one $two");
    let words = [lock.get_program()].into_iter().chain(lock.get_args());
    let line: Vec<String> = words.map(|word| format!("'{}'", word.to_string_lossy())).collect();
    let mut terminal = Command::new("script");
    terminal.args(["-qec", &line.join(" "), "/dev/null"]).env("QUORATE_ENDPOINTS", cluster.endpoints());
    let ran = run_with(terminal, b"tea\njam\n").expect(0);
    assert!(ran.text().contains("got tea jam"), "{ran:?}");
}

/// `kv lock` with a shell that has started a descendant in another session. The descendant ends when it reads a line from
/// `input`, or the end of it.
struct Holder {
    process: Child,
    input: ChildStdin,
    guard: u32,
    shell: u32,
    descendant: u32,
}

impl Holder {
    /// The descendant begins with `prologue`; the shell ends with `epilogue`.
    fn start(cluster: &Cluster, key: &str, ttl: &str, prologue: &str, epilogue: &str) -> Self {
        let script =
            format!("exec 3<&0; setsid sh -c '{prologue} echo $1 $2 $$; read line <&3' sh $PPID $$ & {epilogue}");
        let mut command = lock(cluster, key, ttl, &script);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let ids: Vec<u32> = line.split_whitespace().map(|id| id.parse().unwrap()).collect();
        let [guard, shell, descendant] = ids[..] else { panic!("{:?}", process.wait_with_output()) };
        Self { input: process.stdin.take().unwrap(), process, guard, shell, descendant }
    }

    fn exit_code(&mut self) -> i32 {
        wait_until("kv lock has ended", || self.process.try_wait().unwrap().is_some());
        self.process.wait().unwrap().code().expect("it has exited by itself")
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
    }
}

fn cluster() -> Cluster {
    let cluster = Cluster::start(1);
    cluster.run(&["bucket", "create", "locks", "--conflict-rule", "strong"]).expect(0);
    wait_until("the bucket is strong", || lock_once(&cluster).code == 0);
    cluster
}

fn lock(cluster: &Cluster, key: &str, ttl: &str, script: &str) -> Command {
    cluster.command(&["kv", "lock", key, "--bucket", "locks", "--ttl", ttl, "--", "sh", "-c", script])
}

fn lock_once(cluster: &Cluster) -> Ran {
    run_with(lock(cluster, "job", LONG_TTL, "true"), b"")
}

fn is_running(process: u32) -> bool {
    fs::read_to_string(format!("/proc/{process}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}
