//! The "hostile" scenario: a thousand malicious connections attack one node. Some announce frames and never send them,
//! some send one byte at a time, some request large values and never read them, and some send calls endlessly. The
//! node's memory must stay bounded, and well-behaved clients must be served as before.
//!
//! The "malformed" scenario sends only invalid or incomplete frames. Unlike "hostile", it does not need an idle
//! machine.

use std::{
    io::ErrorKind,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    operation::{Action, Address, Consistency, Operation},
    random::Random,
};
use quorate::Client;
use quorate_fuzz::seeds::{call, introduction};
use quorate_tests::{
    TEST_TIMEOUT,
    cluster::{Cluster, Options, PRODUCTION},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{Settings, progress};
use crate::{
    figures::Finding,
    load::{connect, unhurried},
    proxied::as_in_production,
};

const ATTACKERS: usize = 1000;

/// The allowed increase of the node's memory.
const RISE_BYTES_MAX: u64 = 64 << 20;

/// Maximum anonymous memory of an idle node. A release build's code adds 20 MiB, for a total of 64 MiB.
const IDLE_BYTES_MAX: u64 = 44 << 20;

/// The frame sizes that attackers announce.
const FRAME_WORDS: [u32; 3] = [(64 << 20) / 8, 1000, u32::MAX];

/// The target for the p99 latency of well-behaved clients, relative to that without attackers. It is reported but not
/// enforced, because the attackers and the node share the machine with everything else that runs there.
const RATIO_GOAL: f64 = 1.5;

/// How long honest clients are measured, with and without attackers.
const MEASURED: Duration = Duration::from_secs(4);

/// Number of well-behaved operations in flight, and each client's pause between operations. This load is light enough
/// that the clients don't slow each other down.
const HONEST: usize = 8;
const HONEST_PAUSE: Duration = Duration::from_millis(4);

/// The pause before a disconnected attacker reconnects, and before a flooding attacker continues. With a shorter pause,
/// the attackers themselves would use two cores and distort the measurement.
const RECONNECT_PAUSE: Duration = Duration::from_millis(300);
const CALL_PAUSE: Duration = Duration::from_millis(400);

/// The pause between two requests for a large value.
const QUESTION_PAUSE: Duration = Duration::from_millis(400);

/// Calls that one attacker makes in a row before it pauses.
const CALLS_IN_A_ROW: u32 = 8;

/// The key with the large value for the attackers that don't read.
const LARGE_KEY: &str = "large";
const LARGE_BYTES: usize = 64 << 10;

pub fn hostile(settings: &Settings) -> Finding {
    settings.run(async {
        let cluster = Cluster::start_with(&as_in_production(Options { nodes: 1, ..Options::default() }));
        let address = cluster.address(0);
        let client = unhurried(Client::builder()).endpoints(&cluster.endpoints()).connect().await;
        let client = client.expect("the node serves");
        client.put(LARGE_KEY, vec![7; LARGE_BYTES]).await.expect("the node stores");
        let (_, before) = honest(&client).await;
        let idle = cluster.resident_bytes(0);
        progress("hostile", &format!("honest p99 {before:?}, {} MiB resident; now {ATTACKERS} attackers", idle >> 20));
        let counts = Arc::new([const { AtomicU64::new(0) }; 2]);
        let attackers: Vec<_> =
            (0..ATTACKERS).map(|number| tokio::spawn(attack(number, address, Arc::clone(&counts)))).collect();
        sleep(Duration::from_secs(1)).await;
        let mut peak = 0;
        let watched = async {
            loop {
                peak = cluster.resident_bytes(0).max(peak);
                sleep(Duration::from_millis(100)).await;
            }
        };
        let (failed, during) = tokio::select! {
            measured = honest(&client) => measured,
            () = watched => unreachable!("it watches for ever"),
        };
        attackers.iter().for_each(tokio::task::JoinHandle::abort);
        let (_, after) = honest(&client).await;
        client.close().await;
        let rise = peak.saturating_sub(idle);
        let ratio = during.as_secs_f64() / before.as_secs_f64().max(1e-6);
        let [connections, calls] = [&counts[0], &counts[1]].map(|count| count.load(Ordering::Relaxed));
        let goal = if ratio <= RATIO_GOAL { "within" } else { "beyond" };
        let seen = format!(
            "{connections} connections, {calls} hostile calls: +{:.1} MiB resident, honest p99 {before:.1?} before, {during:.1?} \
             during ({ratio:.2} times, {goal} the goal), {after:.1?} after; {failed} honest operations failed",
            rise as f64 / f64::from(1 << 20)
        );
        Finding::new(rise <= RISE_BYTES_MAX && failed == 0, seen)
    })
}

pub fn malformed(settings: &Settings) -> Finding {
    settings.run(async {
        let cluster = Cluster::start_with(&Options { nodes: 1, ..Options::default() }.set(&PRODUCTION));
        let send = async |bytes: &[u8]| {
            let mut stream = TcpStream::connect(cluster.address(0)).await.expect("the node accepts");
            stream.write_all(bytes).await.expect("the bytes fit in the socket's buffer");
            stream
        };
        assert_serves(&cluster, "before").await;
        let idle = cluster.resident_bytes(0);
        let allocated = anonymous_bytes(cluster.process_id(0).expect("the node runs"));
        let mut rise = 0;
        for words in FRAME_WORDS {
            let mut attackers = Vec::new();
            for _ in 0..ATTACKERS {
                attackers.push(send(&header(words)).await);
            }
            assert_serves(&cluster, &format!("during announcements of {words} words")).await;
            rise = rise.max(cluster.resident_bytes(0).saturating_sub(idle));
        }
        for seed in 0..300 {
            // After a plausible header, the garbage is parsed as a message.
            let mut bytes = if seed % 2 == 0 { header(32) } else { Vec::new() };
            bytes.extend(Random::new(seed).bytes(256));
            let mut stream = send(&bytes).await;
            // The node may have closed the connection already.
            let _ = stream.shutdown().await;
            assert!(is_cut(stream).await, "garbage with seed {seed} leaves its connection open");
        }
        assert_serves(&cluster, "after garbage").await;
        let silent = send(&[]).await;
        assert!(is_cut(send(&header(100)).await).await, "a connection with half a frame stays open");
        assert!(is_cut(silent).await, "a silent connection stays open");
        assert_serves(&cluster, "after silence").await;
        let seen = format!("{} MiB allocated when idle, +{} MiB resident under attack", allocated >> 20, rise >> 20);
        Finding::new(allocated <= IDLE_BYTES_MAX && rise <= RISE_BYTES_MAX, seen)
    })
}

/// Writes and reads a key over a new connection.
async fn assert_serves(cluster: &Cluster, when: &str) {
    let client = connect(unhurried(Client::builder()).endpoints(&cluster.endpoints())).await;
    client.put(when, "a value").await.expect(when);
    assert_eq!(client.get(when).await.expect(when).expect(when).value().expect(when), "a value");
    client.close().await;
}

async fn is_cut(mut stream: TcpStream) -> bool {
    let ended = timeout(TEST_TIMEOUT, until_cut(&mut stream)).await;
    ended.is_ok_and(|read| read.err().is_none_or(|error| error.kind() == ErrorKind::ConnectionReset))
}

fn anonymous_bytes(process: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("the node runs");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("the status has RssAnon");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("RssAnon is a number") << 10
}

/// Reads and writes as honest clients do; returns the number of failed operations, and the 99th percentile of their
/// times.
async fn honest(client: &Client) -> (usize, Duration) {
    let worker = |number: usize| {
        let client = client.clone();
        tokio::spawn(async move {
            let (started, mut times, mut failed) = (Instant::now(), Vec::new(), 0);
            for count in 0.. {
                if started.elapsed() > MEASURED {
                    break;
                }
                let (key, began) = (format!("honest {number} {}", count % 50), Instant::now());
                let is_well = match count % 2 {
                    0 => client.put(key, "a value").await.is_ok(),
                    _ => client.get(key).await.is_ok(),
                };
                failed += usize::from(!is_well);
                times.push(began.elapsed());
                sleep(HONEST_PAUSE).await;
            }
            (times, failed)
        })
    };
    let (mut times, mut failed) = (Vec::new(), 0);
    for worker in (0..HONEST).map(worker).collect::<Vec<_>>() {
        let (some, failures) = worker.await.expect("an honest client does not panic");
        times.extend(some);
        failed += failures;
    }
    times.sort_unstable();
    (failed, times[times.len() * 99 / 100])
}

/// One of four kinds of attack, repeated.
async fn attack(number: usize, address: SocketAddr, counts: Arc<[AtomicU64; 2]>) {
    loop {
        if let Ok(stream) = TcpStream::connect(address).await {
            counts[0].fetch_add(1, Ordering::Relaxed);
            // However the connection ends, the attacker reconnects.
            let _ = match number % 4 {
                0 => announce(stream, number).await,
                1 => drip(stream).await,
                2 => never_read(stream, &counts[1]).await,
                _ => call_without_end(stream, &counts[1]).await,
            };
        }
        sleep(RECONNECT_PAUSE).await;
    }
}

/// Announces a frame with eight bytes, and sends nothing more.
async fn announce(mut stream: TcpStream, number: usize) -> std::io::Result<()> {
    stream.write_all(&header(FRAME_WORDS[number / 4 % 3])).await?;
    until_cut(&mut stream).await
}

/// Sends a valid introduction one byte at a time.
async fn drip(mut stream: TcpStream) -> std::io::Result<()> {
    for byte in introduction() {
        stream.write_all(&[byte]).await?;
        sleep(Duration::from_millis(100)).await;
    }
    until_cut(&mut stream).await
}

/// Asks for large values and reads nothing.
async fn never_read(mut stream: TcpStream, calls: &AtomicU64) -> std::io::Result<()> {
    stream.write_all(&introduction()).await?;
    let get = get(LARGE_KEY);
    for question in 2..200 {
        // The node is expected to stop reading.
        match timeout(Duration::from_secs(30), stream.write_all(&call(question, std::slice::from_ref(&get)))).await {
            Ok(written) => written?,
            Err(_) => return Ok(()),
        }
        calls.fetch_add(1, Ordering::Relaxed);
        sleep(QUESTION_PAUSE).await;
    }
    sleep(Duration::from_secs(60)).await;
    Ok(())
}

/// Calls without end, and reads the answers.
async fn call_without_end(stream: TcpStream, calls: &AtomicU64) -> std::io::Result<()> {
    let (mut from, mut to) = stream.into_split();
    let reader = async { until_cut(&mut from).await };
    let writer = async {
        to.write_all(&introduction()).await?;
        let get = get("small");
        for question in 2.. {
            // It never releases an answer, so the node has to remember all of them, or to close the connection.
            to.write_all(&call(question, std::slice::from_ref(&get))).await?;
            calls.fetch_add(1, Ordering::Relaxed);
            if question % CALLS_IN_A_ROW == 0 {
                sleep(CALL_PAUSE).await;
            }
        }
        Ok(())
    };
    tokio::select! {
        ended = reader => ended,
        ended = writer => ended,
    }
}

/// The segment table of a frame with one segment.
fn header(words: u32) -> Vec<u8> {
    [[0; 4], words.to_le_bytes()].concat()
}

fn get(key: &str) -> Operation {
    let address = Address::new(Bytes::from_static(b"default"), Bytes::copy_from_slice(key.as_bytes()));
    Operation { address, consistency: Consistency::default(), action: Action::Get { without_values: false } }
}

async fn until_cut(stream: &mut (impl AsyncReadExt + Unpin)) -> std::io::Result<()> {
    let mut buffer = [0; 4096];
    while stream.read(&mut buffer).await? > 0 {}
    Ok(())
}
