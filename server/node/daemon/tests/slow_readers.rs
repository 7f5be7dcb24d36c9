//! Tests that clients which request large replies and never read them use a bounded amount of memory in total, not just
//! per connection. This is a separate test binary, because it measures the memory of the whole process.

#[path = "support/cluster.rs"]
#[allow(dead_code, unreachable_pub)]
mod cluster;

use std::{
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use cluster::{Client, Cluster, Options, get, is_stored, local, put, values};
use dynamo::operation::{Basis, Operation};
use schema::convert::{RequestHeader, encode_operations};

/// The number of clients that do not read.
const CALLERS: usize = 60;

/// The number of calls per client. Each reply has 4 MiB.
const CALLS: usize = 8;

/// The allowed memory growth: the node's limit on large replies, plus overhead and the bytes still queued for each
/// socket.
const GROWTH_BYTES_MAX: u64 = 160 << 20;

#[test]
fn callers_that_do_not_read_take_bounded_memory_and_others_are_served() {
    // The well-behaved client must be served within the production timeout, not only after the others have left.
    let settings = vec![("deadlines.default_ms", "2000".to_owned())];
    let cluster = Cluster::start_with(Options { nodes: 1, replicas: 3, settings });
    let address = cluster.addresses[0];
    let gets: Vec<Operation> = (0..4).map(|at| get(&format!("k{at}"))).collect();
    local(async {
        let client = cluster.client(0).await;
        for at in 0..4 {
            assert!(is_stored(&client.one(put(&format!("k{at}"), &vec![7; 1_000_000], Basis::Local)).await));
        }
    });
    let before = resident_bytes();
    let (asked, all_asked) = mpsc::channel();
    let callers: Vec<_> = (0..CALLERS)
        .map(|_| {
            let (gets, asked) = (gets.clone(), asked.clone());
            thread::spawn(move || {
                local(async move {
                    let client = Client::connect(address).await;
                    let calls: Vec<_> = (0..CALLS).map(|_| ask(&client, &gets)).collect();
                    // Long enough to send the requests, hardly long enough to read an answer.
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    asked.send(()).unwrap();
                    thread::sleep(Duration::from_secs(4));
                    drop(calls);
                });
            })
        })
        .collect();
    local(async {
        let client = cluster.client(0).await;
        for _ in 0..CALLERS {
            all_asked.recv_timeout(Duration::from_secs(300)).unwrap();
        }
        let (mut most, mut longest, began) = (0, Duration::ZERO, Instant::now());
        while began.elapsed() < Duration::from_secs(3) {
            let asked = Instant::now();
            assert!(is_stored(&client.one(put("mine", b"v", Basis::Local)).await));
            assert_eq!(values(&client.one(get("mine")).await), [b"v"]);
            longest = longest.max(asked.elapsed());
            most = most.max(resident_bytes());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let calls = client.counter("batches").await;
        assert!(calls > CALLERS as u64, "hardly anything was asked, so this shows nothing: {calls} calls");
        let growth = most.saturating_sub(before);
        println!(
            "{CALLERS} callers asked for {} MiB; memory grew by {} MiB; an honest client waited {longest:?} at most",
            CALLERS * CALLS * 4,
            growth >> 20
        );
        assert!(growth < GROWTH_BYTES_MAX, "memory grew by {} MiB", growth >> 20);
    });
    callers.into_iter().for_each(|caller| caller.join().unwrap());
}

fn ask(client: &Client, operations: &[Operation]) -> impl Sized + use<> {
    let mut request = client.kv.execute_request();
    let mut wire = request.get().init_request();
    RequestHeader::default().encode(wire.reborrow().init_header());
    encode_operations(wire.init_operations(operations.len() as u32), operations);
    request.send().promise
}

/// Memory of this process, which is the node and its callers.
fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}
