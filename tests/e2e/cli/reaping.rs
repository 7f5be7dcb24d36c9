//! Tests for automatic reaping (purging tombstones and expired values) on real processes, and for how it appears in
//! `settings`, `reap`, `status` and metrics.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use dynamo::{custody::Custody, ident::Id, layout::NodeIndex, staging::Change};
use quorate::Level;
use quorate_tests::{
    cluster::{Cluster, Options},
    command::{ask, commit},
    ports::free_port,
    run, wait_until,
};
use serde_json::{Value, json};

const BUCKET: &str = "sessions";

/// Keys per batch: enough for every node to be the first owner of some.
const KEYS: usize = 40;

/// A TTL that has run out by the time the write is acknowledged.
const EXPIRED: Option<Duration> = Some(Duration::from_millis(1));

fn set(cluster: &Cluster, name: &str, value: &str) {
    cluster.run(&["settings", "set", name, value, "--force"]).expect(0);
}

/// The status of one node, which does not depend on the others.
fn status(cluster: &Cluster, node: usize) -> Value {
    cluster.run(&["status", "--node", &cluster.node(node).name, "--output", "json"]).json()[0].clone()
}

fn counter(cluster: &Cluster, node: usize, name: &str) -> u64 {
    status(cluster, node)["counters"][name].as_u64().unwrap_or(0)
}

fn wait_for_records(cluster: &Cluster, nodes: &[usize], count: usize) {
    wait_until(&format!("{nodes:?} have {count} records"), || {
        nodes.iter().all(|node| status(cluster, *node)["keys"] == count)
    });
}

fn waiting_for(cluster: &Cluster) -> Value {
    cluster.run(&["status", "--summary", "--output", "json"]).json()["reaping"]["waiting_for"].clone()
}

fn keys(prefix: &str) -> Vec<String> {
    (0..KEYS).map(|number| format!("{prefix} {number}")).collect()
}

/// Writes a batch of 1 kB values.
fn put(cluster: &Cluster, prefix: &str, ttl: Option<Duration>, level: Level) {
    run(async {
        let bucket = ttl.into_iter().fold(cluster.client().await.bucket(BUCKET), quorate::Bucket::ttl);
        let entries = || keys(prefix).into_iter().map(|key| (key, "v".repeat(1_000)));
        while bucket.put_many(entries()).level(level).await.is_err() {}
    });
}

fn delete(cluster: &Cluster, prefix: &str, level: Level) {
    run(async {
        let bucket = cluster.client().await.bucket(BUCKET);
        while bucket.delete_many(keys(prefix)).level(level).await.is_err() {}
    });
}

/// Syncs all replicas through the first node, and counts the keys that have a value.
fn live_after_repair(cluster: &Cluster) -> usize {
    let first = &cluster.node(0).address;
    ask(first, &["repair", "run", "--wait", "--wait-timeout", "100s"]).expect(0);
    ask(first, &["kv", "scan", "--bucket", BUCKET, "--level", "all", "--output", "json"])
        .expect(0)
        .text()
        .lines()
        .count()
}

/// Writes values that expire after ten seconds until the cluster is full, and returns the error.
fn fill(cluster: &Cluster) -> String {
    run(async {
        let bucket = cluster.client_without_retries().await.bucket(BUCKET).ttl(Duration::from_secs(10));
        let mut batch = 0;
        loop {
            batch += 1;
            let entries = keys(&batch.to_string()).into_iter().map(|key| (key, "v".repeat(1_000)));
            let mut errors = bucket.put_many(entries).return_errors().await.into_iter().filter_map(Result::err);
            if let Some(error) = errors.find(|error| error.code() == "storage_full") {
                return error.to_string();
            }
        }
    })
}

/// A ring that grows from one node, with these additional arguments for each.
fn ring(arguments: &[&[&str]]) -> Cluster {
    let mut cluster = Cluster::found(arguments[0]);
    let (through, names) = (cluster.node(0).address.clone(), ["n2", "n3", "n4"]);
    for (name, more) in names.iter().zip(&arguments[1..]) {
        cluster.serve(name, &[&["--join", through.as_str()][..], *more].concat());
    }
    commit(&through, &names[..arguments.len() - 1]);
    cluster.wait_until_connected();
    cluster
}

fn metrics(address: &str) -> String {
    let output = Command::new("curl").args(["--silent", &format!("http://{address}/metrics")]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

fn metric(address: &str, series: &str) -> f64 {
    let text = metrics(address);
    let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok());
    value.unwrap_or_else(|| panic!("no {series} in {text}"))
}

fn loopback() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_port()))
}

#[test]
fn deleted_and_expired_keys_are_reaped_automatically_or_on_request() {
    let cluster = Cluster::start(3);
    put(&cluster, "live", None, Level::All);
    put(&cluster, "expired", EXPIRED, Level::All);
    wait_until("the values have expired", || cluster.ask(&["reap"])["removed"] == KEYS);
    wait_for_records(&cluster, &[0, 1, 2], 2 * KEYS);
    let reaped = cluster.run(&["reap", "--yes"]).expect(0);
    assert!(reaped.text().starts_with("40 key(s) removed") && reaped.text().lines().count() == 1, "{reaped:?}");

    put(&cluster, "expired", EXPIRED, Level::All);
    put(&cluster, "deleted", None, Level::All);
    delete(&cluster, "deleted", Level::All);
    set(&cluster, "reap.after", "100ms");
    wait_for_records(&cluster, &[0, 1, 2], KEYS);
    cluster.run(&["kv", "get", "live 0", "--bucket", BUCKET]).expect(0);
}

#[test]
fn another_node_leads_audits_and_reports_the_share_that_the_first_blocks() {
    let mut cluster = Cluster::start_with(&Options { nodes: 5, replicas: 1, ..Options::default() });
    set(&cluster, "ring.fallbacks", "1");
    wait_until("the change is in effect", || cluster.ask(&["settings"])["fallbacks"]["is_pending"] == false);
    wait_until("an audit has cleared every node", || cluster.run(&["reap", "--yes"]).code == 0);
    let (first, second) = (cluster.node(0).name.clone(), cluster.node(1).address.clone());
    cluster.kill(0);
    // Repeating the setting keeps the clearances.
    ask(&second, &["settings", "set", "ring.fallbacks", "1", "--force"]);
    let reaped = ask(&second, &["reap", "--yes", "--output", "json"]).expect(5).json();
    let absent = &reaped["absent"][0];
    assert_eq!(absent["name"], first, "{reaped}");
    assert!(absent["blocked_partitions"].as_u64() < absent["partitions"].as_u64(), "{reaped}");
    ask(&second, &["settings", "set", "reap.after", "100ms", "--force"]);
    let warning = format!("reaping is waiting for {first}: it blocks ");
    wait_until("status has the share", || ask(&second, &["status"]).text().contains(&warning));
}

#[test]
fn an_absent_node_blocks_only_the_keys_that_it_may_hold() {
    let mut cluster = Cluster::start_with(&Options { nodes: 4, replicas: 1, ..Options::default() });
    let set_fallbacks = |cluster: &Cluster, value| {
        set(cluster, "ring.fallbacks", value);
        wait_until("the change is in effect", || cluster.ask(&["settings"])["fallbacks"]["is_pending"] == false);
    };
    set_fallbacks(&cluster, "1");
    wait_until("an audit has cleared every node", || cluster.run(&["reap", "--yes"]).code == 0);
    put(&cluster, "deleted", None, Level::All);
    delete(&cluster, "deleted", Level::All);
    let (layout, custody) = (run(async { cluster.client().await.ring() }), Custody { fallbacks: Some(1) });
    let partition = |key: &String| layout.partition(&Id::of(BUCKET.as_bytes(), key.as_bytes()));
    let free = keys("deleted").iter().filter(|key| !custody.includes(&layout, partition(key), NodeIndex(3))).count();
    let records = |cluster: &Cluster| (0..3).map(|node| status(cluster, node)["keys"].as_u64().unwrap()).sum::<u64>();
    let blocked = records(&cluster) - free as u64;
    assert!(free > 0 && blocked > 0, "{free} and {blocked}");

    cluster.kill(3);
    let key = keys("deleted").into_iter().find(|key| !custody.includes(&layout, partition(key), NodeIndex(3))).unwrap();
    cluster.run(&["reap", &key, "--bucket", BUCKET, "--yes"]).expect(0);
    set(&cluster, "reap.after", "100ms");
    wait_until("the other keys are reaped", || records(&cluster) <= blocked);
    let audits = counter(&cluster, 0, "reap_audits");
    wait_until("more audits have run", || counter(&cluster, 0, "reap_audits") > audits + 1);
    assert_eq!(records(&cluster), blocked);
    let off = cluster.ask(&["settings", "set", "ring.fallbacks", "off"]);
    assert_eq!(off["fallbacks"], json!({"count": null, "is_pending": true}), "n4 is the only owner of some keys");

    cluster.restart(3);
    cluster.wait_until_connected();
    set_fallbacks(&cluster, "off");
    wait_for_records(&cluster, &[0, 1, 2, 3], 0);
}

#[test]
fn settings_are_validated_and_survive_a_restart() {
    let mut cluster = Cluster::start(1);
    let after = |cluster: &Cluster| cluster.ask(&["settings"])["settings"][0]["value_ms"].clone();
    assert_eq!(after(&cluster), 3_600_000);
    let short = cluster.run(&["settings", "set", "reap.after", "59m"]).expect(8);
    assert!(short.err.contains("--force") && short.err.contains("new write"), "{short:?}");
    cluster.run(&["settings", "set", "reap.after", "soon"]).expect(2);
    assert!(cluster.run(&["settings", "set", "reap", "1d"]).expect(8).err.contains("reap.lock_out_after"));
    assert!(cluster.run(&["settings", "set", "reap.after", "off"]).expect(0).text().contains("off"));
    cluster.kill(0);
    cluster.restart(0);
    assert_eq!(after(&cluster), Value::Null);
    cluster.run(&["settings", "reset", "reap.after"]).expect(0);
    assert!(cluster.run(&["settings", "list"]).expect(0).text().contains("1h"));
}

#[test]
#[ignore = "long"]
fn nothing_is_reaped_while_the_setting_is_off() {
    let cluster = Cluster::start(3);
    set(&cluster, "reap.after", "100ms");
    wait_until("audits run", || counter(&cluster, 0, "reap_audits") > 0);
    set(&cluster, "reap.after", "off");
    // Audits run one at a time, so a scheduled one has ended when this returns.
    cluster.run(&["reap", "--yes"]).expect(0);
    put(&cluster, "expired", EXPIRED, Level::All);
    thread::sleep(Duration::from_secs(2));
    wait_for_records(&cluster, &[0, 1, 2], KEYS);
    assert_eq!(counter(&cluster, 0, "reap_stripped"), 0);
    cluster.run(&["reap", "--yes"]).expect(0);
    wait_for_records(&cluster, &[0, 1, 2], 0);
}

#[test]
#[ignore = "long"]
fn while_a_node_is_down_values_are_stripped_and_nothing_is_removed() {
    let http = loopback().to_string();
    let mut cluster = ring(&[&["--http", &http], &[], &[]]);
    put(&cluster, "deleted", None, Level::All);
    cluster.kill(2);
    let changed = cluster.ask(&["settings", "set", "reap.after", "300ms", "--force"]);
    assert_eq!(changed["unconfirmed"], json!(["n3"]));
    delete(&cluster, "deleted", Level::Quorum);
    put(&cluster, "expired", EXPIRED, Level::Quorum);
    wait_until("values are stripped", || (0..2).all(|node| counter(&cluster, node, "reap_stripped") > 0));
    wait_until("status names the node", || waiting_for(&cluster) == json!(["n3"]));
    assert!(cluster.run(&["status"]).expect(6).text().contains("reaping is waiting for n3"));
    wait_until("the metric names it", || metric(&http, "quorate_reap_waiting{node=\"n3\"}") > 0.0);
    assert!(cluster.run(&["reap", "--yes"]).expect(5).text().contains("waiting for n3"));
    wait_for_records(&cluster, &[0, 1], 2 * KEYS);

    cluster.restart(2);
    wait_for_records(&cluster, &[0, 1, 2], 0);
    assert_eq!(live_after_repair(&cluster), 0);
    wait_until("reaping waits for no node", || waiting_for(&cluster) == json!([]));
    let at_third = || ask(&cluster.node(2).address, &["settings", "--output", "json"]).json();
    wait_until("n3 has the setting", || at_third()["settings"][0]["value_ms"] == 300);
}

#[test]
#[ignore = "long"]
fn hints_for_a_full_node_do_not_hold_up_other_keys() {
    let cluster = ring(&[&[], &[], &[], &["--set", "max_bytes=2097152"]]);
    put(&cluster, "deleted", None, Level::All);
    let hints = || (0..3).map(|node| counter(&cluster, node, "hints_waiting")).sum::<u64>();
    let value = "v".repeat(100_000);
    // Several times what the small node can store.
    for number in 0..100 {
        cluster.run(&["kv", "put", &number.to_string(), &value, "-w", "3"]);
    }
    assert!(hints() > 0);
    delete(&cluster, "deleted", Level::All);
    set(&cluster, "reap.after", "100ms");
    let removed = || (0..4).map(|node| counter(&cluster, node, "reap_removed")).sum::<u64>();
    wait_until("the keys without hints are reaped", || removed() >= KEYS as u64);
    assert!(hints() > 0);
}

#[test]
#[ignore = "long"]
fn a_force_removed_node_brings_nothing_back() {
    let mut cluster = Cluster::start(4);
    put(&cluster, "deleted", None, Level::All);
    cluster.kill(3);
    cluster.run(&["ring", "stage", "force-remove", "n4"]).expect(0);
    cluster.change_ring();
    delete(&cluster, "deleted", Level::All);
    set(&cluster, "reap.after", "100ms");
    wait_for_records(&cluster, &[0, 1, 2], 0);
    cluster.spawn(3);
    wait_until("it learns of its removal", || {
        cluster.node(3).said().contains("force-removed") || cluster.node(3).said().contains("no longer a member")
    });
    assert_eq!(live_after_repair(&cluster), 0);
}

#[test]
#[ignore = "long"]
fn a_removed_node_is_not_added_again_after_the_layout_has_dropped_it() {
    let mut cluster = Cluster::start(4);
    let removed = run(async { cluster.client().await.ring().members[3].clone() });
    let (id, address) = (removed.id.to_string(), cluster.node(3).address.clone());
    let join = ["ring", "stage", "join", "n4", "--id", &id, "--address", &address];
    cluster.kill(3);
    cluster.run(&["ring", "stage", "force-remove", "n4"]).expect(0);
    cluster.change_ring();
    // Nodes keep 32 layouts.
    for epoch in 3..40 {
        cluster.run(&["ring", "stage", "bucket", &format!("b{epoch}"), "--level", "quorum"]).expect(0);
        cluster.change_ring();
        if epoch == 5 {
            assert!(cluster.run(&join).expect(8).err.contains("may hold deleted values"));
        }
    }
    for node in 0..3 {
        cluster.kill(node);
        cluster.restart(node);
    }
    assert!(cluster.run(&join).expect(8).err.contains("may hold deleted values"));

    cluster.join(0, "");
    commit(&cluster.running(), &["n5"]);
    let staged = run(async {
        let client = cluster.client().await;
        let at = client.ring().members.iter().position(|member| member.name == "n5").unwrap();
        let newcomer = client.node(NodeIndex(at as u16)).timeout(Duration::from_secs(60));
        newcomer.stage(vec![Change::Join(removed)]).await.unwrap()
    });
    assert!(staged.problem.contains("permanently removed"), "the older nodes veto it: {staged:?}");
}

#[test]
#[ignore = "long"]
fn a_replaced_node_is_announced_and_then_locked_out() {
    let mut cluster = Cluster::start(3);
    put(&cluster, "deleted", None, Level::All);
    cluster.kill(2);
    cluster.join(0, "zone = \"z2\"\nreplaces = \"n3\"");
    commit(&cluster.running(), &["replaces n3"]);
    delete(&cluster, "deleted", Level::All);
    set(&cluster, "reap.after", "100ms");
    let announcement = "It will be locked out after 1d";
    wait_until("status announces it", || cluster.run(&["status"]).text().contains(announcement));
    cluster.run(&["status"]).expect(0);
    wait_for_records(&cluster, &[0, 1, 3], KEYS);

    cluster.kill(1);
    wait_until("status says what prevents it", || {
        let status = cluster.run(&["status"]);
        status.text().contains("while another node is absent") && !status.text().contains(announcement)
    });
    cluster.restart(1);

    set(&cluster, "reap.lock_out_after", "500ms");
    wait_for_records(&cluster, &[0, 1, 3], 0);
    cluster.spawn(2);
    assert_eq!(cluster.wait_for_exit(2).code(), Some(11));
    assert_eq!(live_after_repair(&cluster), 0);
}

#[test]
#[ignore = "long"]
fn a_full_node_recovers_when_its_values_expire() {
    let cluster = Cluster::found(&["--set", "max_bytes=2097152"]);
    let error = fill(&cluster);
    assert!(error.contains("after they expire"), "{error}");
    wait_until("there is room again", || cluster.run(&["kv", "put", "new", &"v".repeat(1_000)]).code == 0);
    wait_until("the node serves", || status(&cluster, 0)["state"] == "serving");
}

#[test]
#[ignore = "long"]
fn a_node_that_is_full_of_live_values_does_not_stop_reaping() {
    let cluster = ring(&[&[], &[], &["--set", "max_bytes=2097152"]]);
    let (value, live) = ("v".repeat(100_000), 40);
    for number in 0..live {
        cluster.run(&["kv", "put", &number.to_string(), &value]).expect(0);
    }
    // The full node refuses these, so it can't confirm them until they are stripped.
    let expired = 10;
    for number in 0..expired {
        cluster.run(&["kv", "put", &format!("refused {number}"), &value, "--ttl", "1ms"]).expect(0);
    }
    assert!(status(&cluster, 2)["keys"].as_u64() < Some(live as u64));
    set(&cluster, "reap.after", "100ms");
    wait_for_records(&cluster, &[0, 1], live);
    assert!((0..2).any(|node| counter(&cluster, node, "reap_stripped") > 0));
}

#[test]
#[ignore = "long"]
fn expired_values_in_hints_are_stripped() {
    let http = loopback().to_string();
    let mut cluster = ring(&[&["--http", &http], &[], &[], &[]]);
    cluster.kill(3);
    put(&cluster, "hinted", EXPIRED, Level::Available);
    let bytes = || {
        let text = metrics(&http);
        let values = text.lines().filter(|line| line.starts_with("quorate_hint_bytes"));
        values.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>()
    };
    wait_until("the first node has hints", || bytes() > 1_000.0);
    let before = bytes();
    set(&cluster, "reap.after", "100ms");
    wait_until("the hints are smaller", || bytes() < before / 2.0);
    cluster.restart(3);
    wait_for_records(&cluster, &[0, 1, 2, 3], 0);
}

#[test]
#[ignore = "long"]
fn a_full_bucket_recovers_when_its_values_expire() {
    let cluster = Cluster::start(3);
    cluster.run(&["bucket", "limit", BUCKET, "--stored", "1MB"]).expect(0);
    // Reaping starts a moment after the nodes of a new cluster have agreed on its version.
    wait_until("the error says when there will be room", || fill(&cluster).contains("after they expire"));
    let freed = |node| counter(&cluster, node, "reap_stripped") + counter(&cluster, node, "reap_removed");
    wait_until("values are stripped, unless an audit is faster", || (0..3).any(|node| freed(node) > 0));
    wait_until("there is room again", || cluster.run(&["kv", "put", "new", "value", "--bucket", BUCKET]).code == 0);
}

/// A TCP proxy that can hold back what its existing connections send, while new ones work.
#[derive(Default)]
struct Proxy {
    accepted: AtomicUsize,
    /// Connections with a lower number are held.
    held_below: AtomicUsize,
}

impl Proxy {
    fn start(listener: TcpListener, target: SocketAddr) -> Arc<Self> {
        let proxy = Arc::new(Self::default());
        let shared = Arc::clone(&proxy);
        thread::spawn(move || {
            for caller in listener.incoming().map_while(Result::ok) {
                let Ok(node) = TcpStream::connect(target) else { continue };
                let (number, proxy) = (shared.accepted.fetch_add(1, Ordering::SeqCst), Arc::clone(&shared));
                let (from_node, to_caller) = (node.try_clone().unwrap(), caller.try_clone().unwrap());
                thread::spawn(move || forward(&from_node, &to_caller, || false));
                thread::spawn(move || forward(&caller, &node, || number < proxy.held_below.load(Ordering::SeqCst)));
            }
        });
        proxy
    }
}

/// Does not pass on the end of the stream, so that a node reads what was held even if its sender has given up.
fn forward(mut from: &TcpStream, mut to: &TcpStream, is_held: impl Fn() -> bool) {
    let mut buffer = vec![0; 1 << 16];
    to.set_nodelay(true).unwrap();
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        while is_held() {
            thread::sleep(Duration::from_millis(10));
        }
        if to.write_all(&buffer[..length]).is_err() {
            return;
        }
    }
}

#[test]
#[ignore = "long"]
fn a_write_that_is_delayed_across_an_audit_is_refused() {
    let (listen, listener) = (vec![loopback(), loopback(), loopback()], TcpListener::bind("127.0.0.1:0").unwrap());
    let advertised = vec![listen[0], listen[1], listener.local_addr().unwrap()];
    let proxy = Proxy::start(listener, listen[2]);
    let options = Options { listen, advertised, ..Options::default() };
    let cluster = Cluster::start_with(&options.set(&["gossip.enabled=false"]));
    proxy.held_below.store(proxy.accepted.load(Ordering::SeqCst), Ordering::SeqCst);
    put(&cluster, "deleted", None, Level::Quorum);
    delete(&cluster, "deleted", Level::Quorum);
    set(&cluster, "reap.after", "100ms");
    wait_for_records(&cluster, &[0, 1, 2], 0);
    proxy.held_below.store(0, Ordering::SeqCst);
    wait_until("the late writes are refused", || counter(&cluster, 2, "reap_refused_writes") > 0);
    assert_eq!(live_after_repair(&cluster), 0);
}

/// Writes about 400 sessions a second for three rounds of six reaping periods, and compares the bytes in use with the
/// bytes written. With `has_outages`, a node is down for the first third of each round.
fn disk_use_levels_off(has_outages: bool) {
    const PERIOD: Duration = Duration::from_secs(2);
    let http = loopback().to_string();
    let mut cluster = ring(&[&["--http", &http], &[], &[]]);
    set(&cluster, "reap.after", "1s");
    let (mut batches, mut peaks) = (0, Vec::new());
    for _ in 0..3 {
        let (mut records, mut bytes) = (0.0_f64, 0.0_f64);
        for period in 0..6 {
            match period {
                0 if has_outages => cluster.kill(2),
                2 if has_outages => cluster.restart(2),
                _ => {}
            }
            let began = Instant::now();
            for step in 1..=20 {
                batches += 1;
                put(&cluster, &batches.to_string(), Some(PERIOD / 2), Level::Quorum);
                thread::sleep((PERIOD * step / 20).saturating_sub(began.elapsed()));
            }
            records = records.max(metric(&http, "quorate_store_records"));
            bytes = bytes.max(metric(&http, "quorate_store_used_bytes"));
        }
        peaks.push((records, bytes));
    }
    // Without reaping, the last round would end with three times as much as the first.
    let (written, [(_, first_bytes), _, (records, bytes)]) = ((batches * KEYS) as f64, [peaks[0], peaks[1], peaks[2]]);
    assert!(records < written / 2.0 && bytes < first_bytes * 2.0, "{peaks:?} after {written} sessions");
    wait_for_records(&cluster, &[0, 1, 2], 0);
}

#[test]
#[ignore = "long"]
fn disk_use_levels_off_under_steady_sessions() {
    disk_use_levels_off(false);
}

#[test]
#[ignore = "long"]
fn disk_use_levels_off_with_a_node_away_a_third_of_the_time() {
    disk_use_levels_off(true);
}
