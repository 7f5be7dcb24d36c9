//! Tests for `quorate kv` on single keys and whole files, against real nodes: output, exit codes, and resuming after an
//! interruption.

use std::{
    fs::{self, File},
    io::{Read, Write},
    path::{Path, PathBuf},
    process::{Child, Stdio},
    thread,
    time::Duration,
};

use quorate_tests::{
    cluster::Cluster,
    command::{run_with, signal},
    wait_until,
};
use rustix::process::Signal;
use serde_json::{Value, json};

fn records(folder: &Path, count: usize) -> PathBuf {
    let path = folder.join("records.jsonl");
    let mut file = std::io::BufWriter::new(File::create(&path).unwrap());
    for number in 0..count {
        writeln!(file, "{}", json!({"key": format!("key-{number}"), "value": format!("value {number} äöü\n\u{0}")}))
            .unwrap();
    }
    path
}

#[test]
fn single_keys_are_put_got_and_deleted() {
    let cluster = Cluster::start(3);
    let stored = cluster.run(&["kv", "put", "greeting", "hello"]).expect(0);
    assert!(stored.text().starts_with("stored: on disk at"), "{stored:?}");
    assert_eq!(cluster.run(&["kv", "get", "greeting"]).expect(0).out, b"hello");
    assert_eq!(cluster.run(&["kv", "get", "greeting", "--bucket", "other"]).expect(3).out, b"");

    let bytes: Vec<u8> = (0..=255).chain(*b"\r\n\0").collect();
    run_with(cluster.command(&["kv", "put", "--key-hex", "00ff", "-"]), &bytes).expect(0);
    assert_eq!(cluster.run(&["kv", "get", "--base64", "AP8="]).expect(0).text().len(), bytes.len().div_ceil(3) * 4 + 1);
    assert_eq!(cluster.run(&["kv", "get", "--key-hex", "00ff", "-r", "3"]).expect(0).out, bytes);

    cluster.run(&["kv", "delete", "greeting", "--level", "all"]).expect(0);
    let gone = cluster.run(&["kv", "get", "greeting"]).expect(3);
    assert!(gone.out.is_empty() && gone.err.contains("no value"), "{gone:?}");
    cluster.run(&["kv", "delete", "never-there"]).expect(0);
}

#[test]
fn siblings_are_shown_with_the_context_that_replaces_them() {
    let cluster = Cluster::start(3);
    for value in ["one", "two"] {
        cluster.run(&["kv", "put", "cart", value, "--as-sibling"]).expect(0);
    }
    // A script that reads the output would mistake a table for the value.
    let table = cluster.run(&["kv", "get", "cart"]).expect(4);
    assert!(
        table.out.is_empty() && ["one", "two", "context "].iter().all(|part| table.err.contains(part)),
        "{table:?}"
    );
    let found = cluster.run(&["kv", "get", "cart", "--output", "json"]).expect(4).json();
    let mut values: Vec<_> =
        found["siblings"].as_array().unwrap().iter().map(|one| one["value"].as_str().unwrap()).collect();
    values.sort_unstable();
    assert_eq!(values, ["one", "two"]);
    let context = found["context"].as_str().unwrap();
    let stored = cluster.run(&["kv", "put", "cart", "both", "--context", context, "--output", "json"]).expect(0).json();
    assert_eq!((&stored["stored"], &stored["siblings"]), (&json!(true), &json!(1)));
    assert_eq!(cluster.run(&["kv", "get", "cart"]).expect(0).out, b"both");
    // Concurrent writes of the same bytes count as one value, for scripts and for comparisons with a dump.
    for _ in 0..2 {
        cluster.run(&["kv", "put", "session", "renewed", "--as-sibling"]).expect(0);
    }
    assert_eq!(cluster.run(&["kv", "get", "session"]).expect(0).out, b"renewed");
    let folder = tempfile::tempdir().unwrap();
    let twins = folder.path().join("twins.jsonl");
    fs::write(&twins, "{\"key\":\"session\",\"values\":[\"renewed\",\"renewed\"]}\n").unwrap();
    cluster.run_on(&["kv", "verify"], &[&twins]).expect(0);
    // The context is spent: what it covers is gone, so a put under it stands beside what came after.
    cluster.run(&["kv", "put", "cart", "late", "--context", context]).expect(0);
    cluster.run(&["kv", "get", "cart"]).expect(4);
    // And it means nothing for another key.
    let refused = cluster.run(&["kv", "put", "other", "x", "--context", context]).expect(8);
    assert!(refused.err.contains("next: "), "{refused:?}");
}

#[test]
fn a_put_under_the_context_of_an_absent_key_replaces_nothing() {
    let cluster = Cluster::start(3);
    let absent = cluster.run(&["kv", "get", "name", "--output", "json"]).expect(3).json();
    let context = absent["context"].as_str().expect("a read that found nothing has a context, too");
    for value in ["ann's", "bob's"] {
        cluster.run(&["kv", "put", "name", value, "--context", context]).expect(0);
    }
    let found = cluster.run(&["kv", "get", "name", "--output", "json"]).expect(4).json();
    assert_eq!(found["siblings"].as_array().map(Vec::len), Some(2), "{found}");
    // A delete under it removes neither.
    cluster.run(&["kv", "delete", "name", "--context", context]).expect(0);
    cluster.run(&["kv", "get", "name"]).expect(4);
}

#[test]
fn refusals_and_missing_nodes_have_exit_codes_of_their_own() {
    let cluster = Cluster::start(3);
    cluster.run(&["kv", "put", "key", "value", "-w", "4"]).expect(8);
    let large = vec![b'x'; (1 << 20) + 1];
    run_with(cluster.command(&["kv", "put", "key", "-"]), &large).expect(8);
    cluster.run(&["status"]).expect(0);

    cluster.pause(0);
    // A node that does not answer: everything needs all three of them, a majority does not.
    let all = cluster.run(&["kv", "put", "key", "value", "--level", "all", "--timeout", "1s"]);
    assert!([6, 7].contains(&all.code) && all.err.contains("next: "), "{all:?}");
    cluster.run(&["kv", "put", "key", "value", "--timeout", "20s"]).expect(0);
    let status = cluster.run(&["status", "--output", "json", "--timeout", "5s"]).expect(6).json();
    let states: Vec<&Value> = status.as_array().unwrap().iter().map(|node| &node["state"]).collect();
    assert_eq!(states.iter().filter(|state| **state == "unreachable").count(), 1, "{status}");
    let silent = status.as_array().unwrap().iter().find(|node| node["state"] == "unreachable").unwrap();
    wait_until("a peer names the silent node", || {
        let status = cluster.run(&["status", "--output", "json", "--timeout", "5s"]).expect(6).json();
        status.as_array().unwrap().iter().any(|node| {
            let warning = &node["unreachable_warnings"][0];
            warning["node"] == silent["name"] && node["warnings"].as_array().unwrap().contains(&warning["text"])
        })
    });
    cluster.resume(0);
}

#[test]
fn the_ring_and_the_nodes_are_shown() {
    let cluster = Cluster::start(3);
    let ring = cluster.run(&["ring", "show", "--output", "json"]).expect(0).json();
    assert_eq!((&ring["replicas"], ring["nodes"].as_array().unwrap().len()), (&json!(3), 3));
    assert!(cluster.run(&["ring", "show"]).expect(0).text().contains("33.3 %"));
    let owners = cluster.run(&["ring", "owners", "hello", "--output", "json"]).expect(0).json();
    // printf 'default\0hello' | md5sum
    assert_eq!(owners["id"], "22517ac7d8e1f8b52590947cac022917");
    assert_eq!((&owners["partition"], owners["owners"].as_array().unwrap().len()), (&json!(0x22), 3));
    let live = cluster.run(&["ring", "plan", "--live", "--add", "n4", "--output", "json"]).expect(0).json();
    assert_eq!((&live["moved"], &live["epoch"]), (&json!(192), &json!(2)));
    let status = cluster.run(&["status"]).expect(0);
    assert_eq!(status.text().matches("serving").count(), 3);
    assert!(cluster.run(&["status", "--counters"]).expect(0).text().contains("store_commits"));
}

#[test]
fn what_is_loaded_verifies_and_what_is_dumped_loads_again() {
    let (cluster, folder) = (Cluster::start(3), tempfile::tempdir().unwrap());
    let path = records(folder.path(), 3_000);
    let mut file = File::options().append(true).open(&path).unwrap();
    writeln!(file, r#"{{"bucket":"carts","key_base64":"AP8=","value_base64":"/wD/"}}"#).unwrap();
    writeln!(file, r#"{{"key":"siblings","values":["one","two","three"]}}"#).unwrap();
    writeln!(file, r#"{{"key":"key-7","value":"the last line of a key wins"}}"#).unwrap();
    let loaded = cluster.run_on(&["kv", "load", "--output", "json"], &[&path]).expect(0).json();
    assert_eq!((&loaded["loaded"], &loaded["refused"]), (&json!(3_003), &json!(0)));
    assert!(!path.with_extension("jsonl.load-state").exists(), "a complete load leaves no state");
    // Line 8 is not what was written last.
    let verified = cluster.run_on(&["kv", "verify", "-r", "2", "--output", "json"], &[&path]).expect(5).json();
    assert_eq!((&verified["equal"], &verified["different"]), (&json!(3_002), &json!(1)));
    assert_eq!(cluster.run(&["kv", "get", "key-7"]).expect(0).out, b"the last line of a key wins");
    cluster.run(&["kv", "get", "siblings"]).expect(4);

    let dump = folder.path().join("dump.jsonl");
    cluster.run_on(&["kv", "dump", "--to"], &[&dump]).expect(0);
    cluster.run_on(&["kv", "verify", "--level", "all"], &[&dump]).expect(0);
    let lines = |text: &[u8]| text.split(|byte| *byte == b'\n').filter(|line| line.starts_with(b"{")).count();
    assert_eq!(lines(&fs::read(&dump).unwrap()), 3_002);
    let scanned = cluster.run(&["kv", "scan", "--output", "json"]).expect(0);
    assert_eq!(lines(&scanned.out), 3_002);
    assert_eq!(lines(&cluster.run(&["kv", "scan", "--bucket", "carts", "--output", "json"]).expect(0).out), 1);
    assert_eq!(cluster.run(&["kv", "scan", "--limit", "10"]).expect(0).text().lines().count(), 10);

    let other = Cluster::start(3);
    let ran = run_with(other.command(&["kv", "load", "-"]), &fs::read(&dump).unwrap()).expect(0);
    assert!(ran.text().contains("3,002 records"), "{ran:?}");
    other.run_on(&["kv", "verify", "--level", "all"], &[&dump]).expect(0);
}

#[test]
fn refused_lines_are_reported_with_number_and_reason_and_the_rest_is_loaded() {
    let (cluster, folder) = (Cluster::start(1), tempfile::tempdir().unwrap());
    let path = folder.path().join("bad.jsonl");
    let large = "x".repeat((1 << 20) + 1);
    let lines = [
        r#"{"key":"a","value":"1"}"#,
        "nonsense",
        "",
        &format!(r#"{{"key":"b","value":"{large}"}}"#),
        r#"{"key":"c","value":"3"}"#,
        r#"{"key":"d"}"#,
    ];
    fs::write(&path, lines.join("\n")).unwrap();
    let rejects = folder.path().join("rejects.jsonl");
    let ran = cluster.run_on(&["kv", "load", "--output", "json", "--rejects"], &[&rejects, &path]).expect(5);
    let loaded = ran.json();
    assert_eq!((&loaded["loaded"], &loaded["refused"], &loaded["complete"]), (&json!(2), &json!(3), &json!(true)));
    let mut refused: Vec<(u64, String)> = fs::read_to_string(&rejects)
        .unwrap()
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap())
        .map(|line| (line["line"].as_u64().unwrap(), line["reason"].as_str().unwrap().to_owned()))
        .collect();
    refused.sort();
    assert_eq!(refused.iter().map(|(line, _)| *line).collect::<Vec<_>>(), [2, 4, 6]);
    assert!(refused[0].1.contains("not a record") && refused[1].1.contains("too_large"), "{refused:?}");
    assert!(ran.err.contains("line 6: the value is missing"), "{}", ran.err);
    assert_eq!(cluster.run(&["kv", "get", "c"]).expect(0).out, b"3");
}

#[test]
fn verification_finds_every_difference() {
    let (cluster, folder) = (Cluster::start(1), tempfile::tempdir().unwrap());
    let path = records(folder.path(), 50);
    cluster.run_on(&["kv", "load"], &[&path]).expect(0);
    cluster.run_on(&["kv", "verify"], &[&path]).expect(0);
    cluster.run(&["kv", "put", "key-3", "changed"]).expect(0);
    cluster.run(&["kv", "delete", "key-4"]).expect(0);
    cluster.run(&["kv", "put", "key-5", "more", "--as-sibling"]).expect(0);
    let ran = cluster.run_on(&["kv", "verify", "--output", "json"], &[&path]).expect(5);
    let found = ran.json();
    assert_eq!(found["equal"], 47);
    assert_eq!((&found["different"], &found["missing"], &found["siblings"]), (&json!(1), &json!(1), &json!(1)));
    assert!(["line 4:", "line 5:", "line 6:"].iter().all(|line| ran.err.contains(line)), "{}", ran.err);
}

#[test]
fn a_strong_bucket_keeps_conditions_and_is_dumped_and_loaded_with_all_others() {
    let (cluster, folder) = (Cluster::start(3), tempfile::tempdir().unwrap());
    cluster.run(&["bucket", "create", "names", "--conflict-rule", "strong"]).expect(0);
    let put = |value: &str, options: &[&str]| {
        cluster.run(&[&["kv", "put", "--bucket", "names", "ann", value, "--output", "json"], options].concat())
    };
    let context = put("17", &["--if-absent"]).expect(0).json()["context"].as_str().unwrap().to_owned();
    assert!(put("18", &["--if-absent"]).expect(8).err.contains("conflict"));
    put("19", &["--context", &context]).expect(0);
    assert!(put("20", &["--context", &context]).expect(8).err.contains("nothing was written"));
    assert!(put("21", &["--as-sibling"]).expect(8).err.contains("no siblings"));
    assert!(put("22", &["--level", "all"]).expect(8).err.contains("strong"));
    assert!(cluster.run(&["kv", "put", "k", "v", "--if-absent"]).expect(8).err.contains("strong bucket"));
    assert!(put("24", &["--if-value", "18"]).expect(8).err.contains("another value"));
    put("24", &["--if-value", "19"]).expect(0);
    let increment = |options: &[&str]| cluster.run(&[&["kv", "increment", "ann"], options].concat());
    assert_eq!(increment(&["--bucket", "names", "--by", "-5"]).expect(0).text(), "19\n");
    cluster.run(&["kv", "increment", "rate", "--bucket", "names", "--by", "5", "--ttl", "1ms"]).expect(0);
    wait_until("the counter expires", || cluster.run(&["kv", "get", "rate", "--bucket", "names"]).out.is_empty());
    assert!(increment(&[]).expect(8).err.contains("not strong"));
    cluster.run(&["kv", "delete", "--bucket", "names", "gone"]).expect(0);
    wait_until("its tombstone is removed", || cluster.run(&["reap", "--bucket", "names", "gone", "--yes"]).code == 0);
    cluster.run(&["kv", "put", "--bucket", "names", "--if-absent", "gone", "again"]).expect(0);

    // Tools that cover all buckets take a level for the others.
    cluster.run(&["kv", "put", "k", "v"]).expect(0);
    let path = folder.path().join("all.jsonl");
    cluster.run_on(&["kv", "dump", "--level", "all", "--to"], &[&path]).expect(0);
    cluster.run(&["kv", "delete", "--bucket", "names", "ann"]).expect(0);
    cluster.run_on(&["kv", "load", "--level", "quorum"], &[&path]).expect(0);
    cluster.run_on(&["kv", "verify", "--level", "all"], &[&path]).expect(0);
    assert_eq!(cluster.run(&["kv", "get", "--bucket", "names", "ann"]).expect(0).out, b"19");

    let staged = cluster.run(&["ring", "stage", "bucket", "names", "--conflict-rule", "siblings"]).expect(8);
    assert!(String::from_utf8_lossy(&staged.out).contains("names is strong, and a strong bucket cannot"));
    cluster.run(&["ring", "clear"]).expect(0);
    cluster.run(&["bucket", "drop", "names", "--yes"]).expect(0);
    put("23", &["--if-absent"]).expect(0);
}

#[test]
fn a_command_runs_while_nobody_else_gets_its_lock() {
    let (cluster, folder) = (Cluster::start(3), tempfile::tempdir().unwrap());
    cluster.run(&["bucket", "create", "locks", "--conflict-rule", "strong"]).expect(0);
    let lock = |options: &[&str], script: &str| {
        let command = ["kv", "lock", "report", "--bucket", "locks"];
        cluster.command(&[&command, options, &["--", "sh", "-c", script]].concat())
    };
    let run = |options: &[&str], script: &str| run_with(lock(options, script), b"");
    let token = || run(&[], "echo $QUORATE_LOCK_TOKEN").expect(0).text().trim().parse::<u64>().unwrap();
    assert!(token() < token(), "who comes later has a higher token");
    run(&[], "exit 7").expect(7);
    cluster.run(&["bucket", "create", "more", "--conflict-rule", "strong", "-w", "2"]).expect(2);
    run(&[], "kill -KILL $$").expect(128 + 9);
    assert!(run_with(cluster.command(&["kv", "lock", "k", "--", "true"]), b"").expect(8).err.contains("strong bucket"));
    cluster.run(&["kv", "lock", "k", "--bucket", "locks", "--", "./nowhere"]).expect(2);

    // Longer than its time to live.
    let (begun, end) = (folder.path().join("begun"), folder.path().join("end"));
    let script = format!("touch {}; until test -e {}; do sleep 0.05; done", begun.display(), end.display());
    let mut holder = lock(&["--ttl", "9s", "--holder", "worker 1"], &script).spawn().unwrap();
    wait_until("the command runs", || begun.exists());
    let seen = || cluster.run(&["kv", "get", "report", "--bucket", "locks", "--output", "json"]).expect(0).json();
    let first = seen();
    assert_eq!(first["siblings"][0]["value"], "worker 1");
    wait_until("the lock is renewed", || seen()["siblings"][0]["clock"] != first["siblings"][0]["clock"]);
    let refused = run(&[], "echo it runs").expect(8);
    assert!(refused.out.is_empty() && refused.err.contains("the lock is already held"), "{refused:?}");
    File::create(&end).unwrap();
    run(&["--wait", "1m"], "true").expect(0);
    assert!(holder.wait().unwrap().success());

    // An operator deletes the lock. The script's child processes must end too, or their shared stderr stays open.
    let mut robbed = lock(&["--ttl", "9s"], "sleep 600; true");
    let robbed = robbed.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    wait_until("the lock is taken", || !cluster.run(&["kv", "get", "report", "--bucket", "locks"]).out.is_empty());
    cluster.run(&["kv", "delete", "report", "--bucket", "locks"]).expect(0);
    let output = robbed.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(8), "{said}");
    assert!(said.contains("the lock was lost, and sh was stopped"), "{said}");
}

#[test]
fn changes_are_printed_as_they_happen_and_go_on_after_a_token() {
    let cluster = Cluster::start(3);
    let watch = |options: &[&str]| {
        let command = ["kv", "watch", "--bucket", "orders", "--output", "json"];
        let mut command = cluster.command(&[&command, options].concat());
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let lines = |watch: Child| -> Vec<Value> {
        let output = watch.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect()
    };
    let mut first = watch(&["--prefix", "eu/", "--limit", "2"]);
    let mut said = [0; 9];
    first.stderr.as_mut().unwrap().read_exact(&mut said).unwrap();
    assert_eq!(&said, b"watching\n");
    cluster.run(&["kv", "put", "us/1", "tea", "--bucket", "orders"]).expect(0);
    cluster.run(&["kv", "put", "eu/1", "milk", "--bucket", "orders"]).expect(0);
    cluster.run(&["kv", "delete", "eu/1", "--bucket", "orders", "--level", "quorum"]).expect(0);
    let seen = lines(first);
    let [put, delete] = &seen[..] else { panic!("{seen:?}") };
    assert_eq!((&put["key"], &put["value"], &put["deleted"]), (&json!("eu/1"), &json!("milk"), &json!(false)));
    assert_eq!((&delete["key"], &delete["value"], &delete["deleted"]), (&json!("eu/1"), &Value::Null, &json!(true)));

    cluster.run(&["kv", "put", "eu/2", "rice", "--bucket", "orders"]).expect(0);
    let token = delete["token"].as_str().unwrap();
    let later = lines(watch(&["--since", token, "--limit", "1", "--prefix", "eu/2"]));
    assert_eq!(later[0]["value"], "rice");
    let refused = cluster.run(&["kv", "watch", "--since", "nonsense"]).expect(8);
    assert!(refused.err.contains("invalid watch token"), "{refused:?}");
}

#[test]
fn a_session_is_kept_in_a_file_from_one_command_to_the_next() {
    let (cluster, folder) = (Cluster::start(3), tempfile::tempdir().unwrap());
    let file = folder.path().join("session").display().to_string();
    let run = |arguments: &[&str]| cluster.run(&[arguments, &["--level", "one", "--session", &file]].concat());
    run(&["kv", "get", "cart"]).expect(3);
    run(&["kv", "put", "cart", "milk"]).expect(0);
    let token = fs::read_to_string(&file).unwrap();
    assert!(token.trim().len() > 20 && token.len() < 100, "{token}");
    assert_eq!(run(&["kv", "get", "cart"]).expect(0).out, b"milk");
    run(&["kv", "delete", "cart"]).expect(0);
    run(&["kv", "get", "cart"]).expect(3);
    assert_ne!(fs::read_to_string(&file).unwrap(), token);
    fs::write(&file, "nonsense").unwrap();
    assert!(run(&["kv", "get", "cart"]).expect(2).err.contains("token is invalid or truncated"));
}

#[test]
#[ignore = "long"]
fn a_load_that_was_killed_or_interrupted_goes_on_where_it_was() {
    let (cluster, folder) = (Cluster::start(1), tempfile::tempdir().unwrap());
    let path = records(folder.path(), 60_000);
    let state = folder.path().join("records.jsonl.load-state");
    let spawn = |resume: bool| {
        let mut command = cluster.command(&["kv", "load", "--in-flight", "16"]);
        command.args(resume.then_some("--resume")).arg(&path);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let reached = || {
        let state: Option<Value> = fs::read(&state).ok().and_then(|text| serde_json::from_slice(&text).ok());
        state.map_or(0, |state| state["line"].as_u64().unwrap())
    };
    // The state is saved once a second. The node runs only in short slices, so that no machine loads everything by then.
    let pause_beyond = |line: u64| {
        wait_until("a later state is saved", || {
            cluster.resume(0);
            thread::sleep(Duration::from_millis(10));
            cluster.pause(0);
            thread::sleep(Duration::from_millis(200));
            reached() > line
        });
    };
    let mut killed = spawn(false);
    pause_beyond(0);
    killed.kill().unwrap();
    killed.wait().unwrap();
    let after_kill = reached();
    assert!(after_kill < 60_000, "the load was too quick to be cut off");

    let interrupted = spawn(true);
    pause_beyond(after_kill);
    signal(interrupted.id(), Signal::INT);
    cluster.resume(0);
    let output = interrupted.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(130), "{said}");
    assert!(said.contains("next: quorate kv load") && said.contains("--resume"), "{said}");
    let after_interrupt = reached();
    assert!(after_interrupt > after_kill && after_interrupt < 60_000);

    let ran = cluster.run_on(&["kv", "load", "--resume", "--output", "json"], &[&path]).expect(0).json();
    assert_eq!(ran["loaded"].as_u64().unwrap(), 60_000 - after_interrupt);
    assert!(!state.exists());
    cluster.run_on(&["kv", "verify"], &[&path]).expect(0);

    // A state of another file is not followed.
    let other = json!({"options": [], "offset": 10, "line": 1, "fingerprint": "0", "refused": 0});
    fs::write(&state, other.to_string()).unwrap();
    cluster.run_on(&["kv", "load", "--resume"], &[&path]).expect(2);
}

#[test]
fn a_bench_reports_figures_and_their_ratio_to_the_limits() {
    let line =
        "bench --start 1 --reads 50 --keys 500 --in-flight 64 --seconds 1s --warm-up 200ms --output json --timeout 20s";
    let ran = quorate_tests::command::run(&line.split(' ').collect::<Vec<_>>()).expect(0);
    let report = ran.json();
    let measured = &report["measured"];
    assert!(measured["operations"].as_u64().unwrap() > 100, "{measured}");
    assert!(measured["reads"]["p99_9_us"].as_f64().unwrap() >= measured["reads"]["p50_us"].as_f64().unwrap());
    assert!(measured["errors"].as_object().unwrap().is_empty() && measured["wrong"].as_object().unwrap().is_empty());
    assert!(report["batches"]["operations_per_call"].as_f64().unwrap() >= 1.0);
    assert!(report["batches"]["writes_per_commit"].as_f64().unwrap() >= 1.0);
    for ratio in ["reads_to_echo", "writes_to_echo", "reads_to_lmdb", "writes_to_lmdb"] {
        assert!(report["limits"][ratio].as_f64().unwrap() > 0.0, "{ratio}: {report}");
    }
    let folder = ran.err.lines().find_map(|line| line.split(" nodes in ").nth(1)).unwrap();
    assert!(!Path::new(folder).exists(), "{folder} is still there");
}
