//! Tests for watches (streams of writes) on real nodes, during kills and ring changes: every watcher sees every change,
//! in order for each key.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use futures_util::{
    StreamExt,
    future::{join, join_all},
};
use quorate::{Client, Level, Marker, Watch};
use quorate_tests::{
    cluster::{Cluster, Options},
    run, scaled, times, wait_until,
};

const WRITERS: usize = 8;

/// Number of initial nodes, which are killed in turn. The extra node that joins and leaves is never killed.
const OWNERS: usize = 3;

/// The pause between a writer's writes, multiplied by the number of watchers. Without it, watchers that share a few
/// CPUs could lag by seconds when a second node is killed, and would correctly report possibly missed changes.
const PAUSE: Duration = Duration::from_millis(1);

/// Writers pause when the watchers are this many changes behind. All watchers share one thread, which can't keep up on
/// a busy machine.
const BACKLOG_MAX: u64 = 500;

/// A watcher that gets no change for this long fails the test.
const STALL_MAX: Duration = Duration::from_secs(60);

/// Number of keys per writer.
const KEYS: usize = 5;

/// The final value written to every key. Each key needs its own end marker, because a watch orders changes only per
/// key.
const LAST: &str = "last";

async fn client(cluster: &Cluster) -> Client {
    let builder = Client::builder().endpoints(&cluster.endpoints()).timeout(Duration::from_secs(60)).attempts(10_000);
    builder.connect().await.expect("the client connects")
}

/// Counts of changes.
struct Progress {
    written: AtomicU64,
    /// Changes delivered, summed over all watchers.
    delivered: AtomicU64,
    /// Changes that each watcher had seen when it last had no open gap (a period in which it may have missed writes).
    seen: Vec<AtomicU64>,
}

impl Progress {
    /// How many changes the watchers are behind, on average.
    fn backlog(&self) -> u64 {
        let delivered = self.delivered.load(Ordering::Relaxed) / self.seen.len() as u64;
        self.written.load(Ordering::Relaxed).saturating_sub(delivered)
    }

    /// Waits until every watcher has caught up and has no open gap. A watch tolerates the loss of only one node's log
    /// at a time, and keeps delivering changes during the gap, so catching up is not enough.
    fn wait_for_watchers(&self) {
        let target = self.written.load(Ordering::Relaxed) + 2 * WRITERS as u64;
        wait_until("all watchers have caught up and closed their gaps", || {
            self.seen.iter().all(|seen| seen.load(Ordering::Relaxed) >= target)
        });
    }
}

/// Whether a token lists a gap. Its format is described in sdk-rust/src/watch/token_text.rs.
fn has_gap(token: &str) -> bool {
    let bytes = URL_SAFE_NO_PAD.decode(token).expect("a token is base64");
    let nodes = usize::from(u16::from_le_bytes([bytes[9], bytes[10]]));
    // After the cursors and the extension, a gap begins with a node's id, and other entries with a tag just below 2^64.
    bytes[11..].as_chunks::<24>().0.iter().skip(nodes + 4).any(|entry| entry[1..8] != [0xff; 7])
}

/// Reads a watch until every writer has ended; returns the values of each key.
async fn read((mut watch, count): (Watch, &AtomicU64), progress: &Progress) -> BTreeMap<String, Vec<String>> {
    let (mut seen, mut ended, mut total) = (BTreeMap::<String, Vec<String>>::new(), 0, 0);
    while ended < WRITERS * KEYS {
        let next = tokio::time::timeout(STALL_MAX, watch.next()).await.expect("the watch makes progress");
        let change = next.expect("a watch is endless").expect("a majority of the nodes is up");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let value = change.value.as_deref().map_or_else(|| "deleted".to_owned(), text);
        let values = seen.entry(text(&change.key)).or_default();
        // Each change is shown at least once: a write that had to be repeated may come twice.
        if values.last() != Some(&value) {
            ended += usize::from(value == LAST);
            values.push(value);
            progress.delivered.fetch_add(1, Ordering::Relaxed);
            total += 1;
            if total % WRITERS == 0 && !has_gap(&watch.token()) {
                count.store(total as u64, Ordering::Relaxed);
            }
        }
    }
    seen
}

/// On a slow machine, writers go on until they have made this many changes.
const CHANGES_MIN: usize = 100;

/// Writes one writer's keys, one value after another, until it is stopped. Returns what was written to each key.
async fn write(
    client: &Client,
    (bucket, pause): (&str, Duration),
    writer: usize,
    is_over: &AtomicBool,
    progress: &Progress,
) -> BTreeMap<String, Vec<String>> {
    let (bucket, mut written) = (client.bucket(bucket).level(Level::Quorum), BTreeMap::new());
    let mut ended = 0;
    for number in 0.. {
        let is_last = is_over.load(Ordering::Relaxed) && number > CHANGES_MIN / WRITERS;
        let key = format!("{writer}-{}", number % KEYS);
        let value = if is_last { LAST.to_owned() } else { number.to_string() };
        bucket.put(key.clone(), value.clone()).await.expect("a write ends well within a minute");
        written.entry(key).or_insert_with(Vec::new).push(value);
        progress.written.fetch_add(1, Ordering::Relaxed);
        ended += usize::from(is_last);
        if ended == KEYS {
            break;
        }
        tokio::time::sleep(pause).await;
        while progress.backlog() > BACKLOG_MAX {
            tokio::time::sleep(pause).await;
        }
        quorate_tests::think().await;
    }
    written
}

#[test]
#[ignore = "long"]
fn every_watcher_sees_every_change_through_kills_and_two_changes_of_the_ring() {
    let watchers = scaled(20).clamp(4, 100) as u32;
    let mut cluster = Cluster::start_with(
        &Options { nodes: OWNERS, ..Options::default() }.set(&["buckets={strong={conflict_rule=\"strong\"}}"]),
    );
    let (writer, reader) = (run(client(&cluster)), run(client(&cluster)));
    let (is_over, faults) = (AtomicBool::new(false), AtomicU64::new(0));
    for bucket in ["default", "strong"] {
        is_over.store(false, Ordering::Relaxed);
        let mut watches: Vec<Watch> = (0..watchers).map(|_| reader.bucket(bucket).watch()).collect();
        run(join_all(watches.iter_mut().map(Watch::start))).into_iter().for_each(|begun| begun.expect("it begins"));
        let progress =
            Progress { written: 0.into(), delivered: 0.into(), seen: (0..watchers).map(|_| 0.into()).collect() };
        let (seen, written) = thread::scope(|scope| {
            scope.spawn(|| {
                // A small run changes the ring under the first bucket only.
                let joined = (bucket == "default" || times() >= 1.0).then(|| cluster.join(0, ""));
                if joined.is_some() {
                    cluster.change_ring();
                }
                for is_last in [false, true] {
                    let until = Instant::now() + Duration::from_secs(4).mul_f64(times());
                    while Instant::now() < until {
                        let node = faults.fetch_add(1, Ordering::Relaxed) as usize % OWNERS;
                        progress.wait_for_watchers();
                        cluster.kill(node);
                        thread::sleep(Duration::from_millis(300));
                        cluster.restart(node);
                        progress.wait_for_watchers();
                        thread::sleep(Duration::from_millis(2_500));
                    }
                    if let Some(joined) = joined.filter(|_| !is_last) {
                        cluster.ask(&["ring", "stage", "leave", &format!("n{}", joined + 1)]);
                        cluster.change_ring();
                        // A gap that the leave may have left closes only while all nodes are up.
                        thread::sleep(Duration::from_secs(1));
                    }
                }
                is_over.store(true, Ordering::Relaxed);
            });
            run(async {
                let writers = (0..WRITERS)
                    .map(|number| write(&writer, (bucket, PAUSE * watchers.max(20)), number, &is_over, &progress));
                let readers = watches.into_iter().zip(&progress.seen).map(|watcher| read(watcher, &progress));
                join(join_all(readers), join_all(writers)).await
            })
        });
        let written: BTreeMap<String, Vec<String>> = written.into_iter().flatten().collect();
        let count: usize = written.values().map(Vec::len).sum();
        println!("{bucket}: {count} changes, {watchers} watchers, {} kills", faults.load(Ordering::Relaxed));
        for watcher in seen {
            for (key, values) in &written {
                assert_eq!(watcher.get(key), Some(values), "{bucket}: {key}");
            }
        }
    }
}

/// The next changes of a watch, each as its marker or its key.
async fn next_names(watch: &mut Watch, count: usize) -> Vec<String> {
    let mut names = Vec::new();
    while names.len() < count {
        let change = watch.next().await.expect("a watch is endless").expect("it has no gap");
        let key = String::from_utf8_lossy(&change.key);
        names.push(change.marker.map_or(&*key, |marker| marker.word()).to_owned());
    }
    names
}

#[test]
fn a_token_survives_a_graceful_restart_and_a_busy_bucket_and_resync_recovers_from_a_crash() {
    let mut cluster = Cluster::start_with(&Options { nodes: 1, ..Options::default() }.set(&["watch_bytes=65536"]));
    let token = run(async {
        let client = client(&cluster).await;
        let mut watch = client.bucket("quiet").watch();
        watch.start().await.unwrap();
        watch.close();
        assert!(watch.next().await.is_none());
        client.bucket("quiet").put("kept", "1").await.unwrap();
        for _ in 0..20 {
            client.bucket("busy").put("noise", vec![0_u8; 10_000]).await.unwrap();
        }
        watch.token()
    });
    assert!(cluster.stop(0).success());
    cluster.restart(0);
    run(async {
        let mut watch = client(&cluster).await.bucket("quiet").watch().since(&token);
        assert_eq!(next_names(&mut watch, 1).await, ["kept"]);
    });

    cluster.kill(0);
    cluster.restart(0);
    run(async {
        let quiet = client(&cluster).await.bucket("quiet");
        assert_eq!(quiet.watch().since(&token).next().await.unwrap().unwrap_err().code(), "compacted");
        let mut watch = quiet.watch().since(&token).resync(true);
        assert_eq!(next_names(&mut watch, 2).await, ["reset", "kept"]);
        let mut interrupted = quiet.watch().since(&watch.token()).resync(true);
        assert_eq!(interrupted.next().await.unwrap().unwrap().marker, Some(Marker::Reset));
        assert_eq!(next_names(&mut watch, 1).await, ["synced"]);
        quiet.put("later", "2").await.unwrap();
        assert_eq!(next_names(&mut quiet.watch().since(&watch.token()), 1).await, ["later"]);
    });
    let printed =
        cluster.run(&["kv", "watch", "-b", "quiet", "--since", &token, "--resync", "--limit", "1"]).text().to_owned();
    let lines: Vec<&str> = printed.lines().collect();
    assert!(matches!(lines[..], ["reset", _, _, "synced"]), "{printed}");
}

#[test]
fn idle_watches_have_no_gap_after_the_writes_of_other_keys_were_evicted() {
    let cluster = Cluster::start_with(&Options { nodes: 1, ..Options::default() }.set(&["watch_bytes=131072"]));
    run(async {
        let inbox = client(&cluster).await.bucket("inbox");
        let mut watches = ["ann/", "ann/1", "bob/"].map(|prefix| inbox.watch().prefix(prefix));
        for watch in &mut watches {
            watch.start().await.unwrap();
        }
        // Three times what the log holds, for longer than a node holds a poll.
        for number in 0..300 {
            inbox.put(format!("anna/{number}"), vec![0_u8; 1_000]).await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        for key in ["ann/2", "ann/1", "bob/1"] {
            inbox.put(key, "mail").await.unwrap();
        }
        for (watch, keys) in watches.iter_mut().zip([&["ann/2", "ann/1"][..], &["ann/1"], &["bob/1"]]) {
            assert_eq!(next_names(watch, keys.len()).await, keys);
        }
    });
}
