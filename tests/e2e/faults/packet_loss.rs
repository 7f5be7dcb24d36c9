//! Tests under packet loss, injected with the kernel's packet filter: no operation fails, and an idle connection
//! survives.

use std::{
    fs,
    process::Command,
    time::{Duration, Instant},
};

use quorate::{Builder, Client, Level};
use quorate_tests::{TEST_TIMEOUT, cluster::Cluster, is_in_own_network, run, scaled};
use tokio::time::sleep;

const PREPARE: &str = "tc qdisc add dev lo clsact";

/// A program for the kernel's packet filter that drops one packet in twenty.
const DROP_SOME: &str = "4,32 0 0 4294963256,53 0 1 214748365,6 0 0 4294967295,6 0 0 2";

/// A packet filter program that drops every packet.
const DROP_ALL: &str = "1,6 0 0 2";

/// A lower bound on the idle time before a keepalive probe, and an upper bound on the interval between probes, as
/// `wire` configures them.
const IDLE_MIN: Duration = Duration::from_secs(20);
const INTERVAL_MAX: Duration = Duration::from_secs(7);

fn drop_packets(program: &str) {
    let filter = ["protocol", "ip", "pref", "1", "bpf", "da", "bytecode", program];
    let ran = Command::new("tc").args(["filter", "add", "dev", "lo", "ingress"]).args(filter).output();
    assert!(ran.as_ref().is_ok_and(|ran| ran.status.success()), "{ran:?}");
}

/// The sockets of TCP connections, with the state of their timers.
fn sockets() -> String {
    let ran = Command::new("ss").args(["-Htno", "state", "established"]).output().expect("ss runs");
    String::from_utf8(ran.stdout).expect("ss prints text")
}

/// How many segments TCP has retransmitted in this network.
fn sent_again() -> u64 {
    let all = fs::read_to_string("/proc/thread-self/net/snmp").expect("the kernel counts");
    let lines: Vec<Vec<&str>> =
        all.lines().filter_map(|line| line.strip_prefix("Tcp: ")).map(|line| line.split(' ').collect()).collect();
    let at = lines[0].iter().position(|name| *name == "RetransSegs").expect("this is counted");
    lines[1][at].parse().expect("a number")
}

fn client(cluster: &Cluster) -> Builder {
    Client::builder().endpoints(&cluster.endpoints()).timeout(TEST_TIMEOUT).refresh_interval(5 * TEST_TIMEOUT)
}

#[test]
fn a_network_that_loses_packets_fails_no_operation() {
    if !is_in_own_network(PREPARE) {
        return;
    }
    let cluster = Cluster::start(3);
    drop_packets(DROP_SOME);
    run(async {
        let mut slowest = Duration::ZERO;
        // Keep going until TCP has retransmitted enough segments for the test to be meaningful.
        for round in (0..).take_while(|round| *round < scaled(40) || sent_again() <= 100) {
            let started = Instant::now();
            // Each round opens new connections, as CLI commands do.
            let db = client(&cluster).connect().await.expect("a node is reached");
            for number in 0..20 {
                let key = format!("key {round} {number}");
                db.put(&key, "value").level(Level::Quorum).await.expect("a put succeeds");
                let found = db.get(&key).level(Level::Quorum).await.expect("a get succeeds").expect("it was put");
                assert_eq!(found.value().expect("one value")[..], b"value"[..]);
            }
            db.close().await;
            slowest = slowest.max(started.elapsed());
        }
        println!("the slowest client with 40 operations took {slowest:?}; {} segments were sent again", sent_again());
    });
}

#[test]
#[ignore = "long"]
fn an_idle_connection_survives_a_lost_probe() {
    if !is_in_own_network(&format!("{PREPARE} && ss -Htno")) {
        return;
    }
    let cluster = Cluster::start(1);
    run(async {
        let db = client(&cluster).connect().await.expect("the node serves");
        db.put("key", "value").await.expect("a put succeeds");
        let ports = || {
            let sockets = sockets();
            let mut ports: Vec<String> =
                sockets.lines().filter_map(|line| line.split_whitespace().nth(2).map(str::to_owned)).collect();
            ports.sort();
            ports
        };
        // By then the connection that asked for the layout has ended.
        sleep(Duration::from_secs(3)).await;
        let before = ports();
        assert!(!before.is_empty());
        sleep(IDLE_MIN).await;
        drop_packets(DROP_ALL);
        // The last number of a timer is that of the probes without an answer.
        while !sockets().lines().any(|socket| socket.contains("timer:(keepalive,") && socket.contains(",1)")) {
            sleep(Duration::from_millis(200)).await;
        }
        let healed = Command::new("tc").args(["filter", "del", "dev", "lo", "ingress"]).status();
        assert!(healed.is_ok_and(|status| status.success()));
        sleep(INTERVAL_MAX).await;
        assert_eq!(ports(), before, "a connection has ended");
        db.get("key").await.expect("a get succeeds").expect("it was put");
        assert_eq!(ports(), before, "a connection was made anew");
    });
}
