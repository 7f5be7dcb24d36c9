//! Tests for loading real-world files into a one-node cluster: which bucket records go to, when they expire, and which
//! inputs are rejected.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
    thread,
};

use quorate_tests::{
    cluster::Cluster,
    command::{quorate, run, run_with, signal},
    wait_until,
};
use rustix::process::Signal;
use serde_json::{Value, json};

/// Creates files with the given names and contents in `folder`.
fn files<const COUNT: usize>(folder: &tempfile::TempDir, files: [(&str, &str); COUNT]) -> [PathBuf; COUNT] {
    files.map(|(name, text)| {
        let path = folder.path().join(name);
        fs::write(&path, text).unwrap();
        path
    })
}

/// The lines of a dump of one bucket.
fn dumped(cluster: &Cluster, bucket: &str) -> Vec<Value> {
    let ran = cluster.run(&["kv", "dump", "--bucket", bucket]).expect(0);
    ran.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn records_go_to_the_bucket_that_the_command_names() {
    let (cluster, folder) = (Cluster::start(1), tempfile::tempdir().unwrap());
    let [backup, both] = files(
        &folder,
        [
            ("backup.jsonl", "{\"bucket\":\"src\",\"key\":\"a\",\"value\":\"old\"}\n{\"key\":\"b\",\"value\":\"2\"}\n"),
            (
                "both.jsonl",
                "{\"bucket\":\"src\",\"key\":\"x\",\"value\":\"1\"}\n{\"bucket\":\"other\",\"key\":\"x\",\"value\":\"2\"}\n",
            ),
        ],
    );
    cluster.run(&["kv", "put", "--bucket", "src", "a", "new"]).expect(0);
    cluster.run_on(&["kv", "load", "-b", "copy"], &[&backup]).expect(0);
    assert_eq!(cluster.run(&["kv", "get", "--bucket", "src", "a"]).expect(0).out, b"new");
    assert_eq!(cluster.run(&["kv", "get", "--bucket", "copy", "a"]).expect(0).out, b"old");
    assert_eq!(cluster.run(&["kv", "get", "--bucket", "copy", "b"]).expect(0).out, b"2");
    cluster.run_on(&["kv", "verify", "-b", "copy"], &[&backup]).expect(0);
    cluster.run_on(&["kv", "verify"], &[backup]).expect(5);

    // Two keys from different buckets that would collide are reported, not silently lost.
    let ran = cluster.run_on(&["kv", "load", "-b", "copy"], &[&both]).expect(5);
    assert!(ran.err.contains("line 2") && ran.err.contains("--from-bucket"), "{ran:?}");
    assert_eq!(cluster.run(&["kv", "get", "--bucket", "copy", "x"]).expect(0).out, b"1");
    cluster.run_on(&["kv", "load", "-b", "copy", "--from-bucket", "other"], &[both]).expect(0);
    assert_eq!(cluster.run(&["kv", "get", "--bucket", "copy", "x"]).expect(0).out, b"2");
}

#[test]
fn what_expires_still_does_after_a_dump_and_a_load() {
    let (cluster, folder) = (Cluster::start(1), tempfile::tempdir().unwrap());
    cluster.run(&["kv", "put", "--bucket", "sessions", "s", "open", "--ttl", "1h"]).expect(0);
    cluster.run(&["kv", "put", "--bucket", "sessions", "t", "for ever"]).expect(0);
    let dump = folder.path().join("dump.jsonl");
    cluster.run_on(&["kv", "dump", "--bucket", "sessions", "--to"], &[&dump]).expect(0);
    cluster.run_on(&["kv", "load", "--bucket", "copy"], &[&dump]).expect(0);
    let expiry = |bucket: &str, key: &str| {
        let line = dumped(&cluster, bucket).into_iter().find(|line| line["key"] == key).unwrap();
        line["expires_unix_ms"].as_u64()
    };
    let (first, second) = (expiry("sessions", "s").unwrap(), expiry("copy", "s").unwrap());
    assert!(first.abs_diff(second) < 60_000, "{first} {second}");
    assert_eq!((expiry("sessions", "t"), expiry("copy", "t")), (None, None));
    cluster.run_on(&["kv", "verify", "--bucket", "copy"], &[&dump]).expect(0);
    cluster.run(&["kv", "put", "--bucket", "copy", "s", "open"]).expect(0);
    let ran = cluster.run_on(&["kv", "verify", "--bucket", "copy"], &[dump]).expect(5);
    assert!(ran.err.contains("never expires"), "{ran:?}");

    // Records that expired before the load are skipped, and records without an expiry are loaded as usual.
    let [old] = files(
        &folder,
        [(
            "old.jsonl",
            "{\"key\":\"over\",\"value\":\"x\",\"expires_unix_ms\":5}\n{\"key\":\"kept\",\"value\":\"x\"}\n",
        )],
    );
    let loaded = cluster.run_on(&["kv", "load", "--output", "json"], &[old]).expect(0).json();
    assert_eq!((&loaded["loaded"], &loaded["expired"], &loaded["refused"]), (&json!(1), &json!(1), &json!(0)));
    cluster.run(&["kv", "get", "over"]).expect(3);
}

#[test]
fn several_files_and_pipes_are_loaded_whatever_they_are() {
    let (cluster, folder) = (Cluster::start(1), tempfile::tempdir().unwrap());
    let paths = files(
        &folder,
        [
            ("users.csv", "\u{feff}key;value\r\nuser:1;\"Zoë; Zürich\"\r\nuser:2;\r\n"),
            ("settings.json", "{\"theme\": \"dark\", \"limits\": {\"n\": 12345678901234567890}}\n"),
            ("orders.json", "[{\"key\":\"order:1\",\"value\":1.50},\n {\"key\":\"order:2\",\"value\":true}]\n"),
        ],
    );
    let loaded = cluster.run_on(&["kv", "load", "--output", "json"], &paths).expect(0).json();
    assert_eq!((&loaded["loaded"], &loaded["refused"]), (&json!(6), &json!(0)));
    for (key, value) in
        [("user:1", "Zoë; Zürich"), ("user:2", ""), ("limits", "{\"n\":12345678901234567890}"), ("order:1", "1.50")]
    {
        assert_eq!(cluster.run(&["kv", "get", key]).expect(0).text(), value);
    }
    cluster.run_on(&["kv", "verify"], &paths).expect(0);
    // Shell process substitution gives a named pipe in a folder where no file can be created.
    let mut shell = Command::new("bash");
    let load = "\"$0\" kv load --endpoints \"$1\" <(cat \"$2\") <(gzip -c \"$3\")";
    shell.arg("-c").arg(load).arg(quorate(&[]).get_program()).arg(cluster.endpoints()).args(&paths[..2]);
    let ran = run_with(shell, b"").expect(0);
    assert!(ran.text().contains("4 records") && ran.err.contains("gzip"), "{ran:?}");
}

#[test]
fn a_named_pipe_is_opened_once_and_a_silent_one_may_be_interrupted() {
    let (cluster, folder) = (Cluster::start(1), tempfile::tempdir().unwrap());
    let line = "{\"key\":\"a\",\"value\":\"1\"}\n";
    let ([first], pipe) = (files(&folder, [("first.jsonl", line)]), folder.path().join("pipe"));
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let to = pipe.clone();
    let writer = thread::spawn(move || fs::write(to, line));
    assert_eq!(run(&["kv", "load", "--dry-run", pipe.to_str().unwrap()]).expect(0).text(), line);
    writer.join().unwrap().unwrap();

    // The pipe now has no writer.
    let mut load = cluster.command(&["kv", "load"]);
    let load = load.args([&first, &pipe]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    wait_until("the first file is loaded", || cluster.run(&["kv", "get", "a"]).code == 0);
    signal(load.id(), Signal::INT);
    let output = load.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn a_wrong_file_has_one_message_and_stops_the_others() {
    let folder = tempfile::tempdir().unwrap();
    let lines = "Dear Sir, here is our offer\n".repeat(10_000);
    let [good, wrong] = files(&folder, [("good.jsonl", "{\"key\":\"a\",\"value\":\"1\"}\n"), ("wrong.txt", &lines)]);
    // No node listens at this address: every file must be checked before anything is sent.
    let mut command = quorate(&["kv", "load", "--endpoints", "127.0.0.1:1"]);
    command.args([&good, &wrong]);
    let ran = run_with(command, b"").expect(5);
    assert!(ran.err.contains("wrong.txt") && ran.err.contains("next: ") && ran.err.lines().count() < 5, "{ran:?}");
}

#[test]
fn input_without_a_record_is_refused_like_its_lines_and_an_empty_one_is_done() {
    for (text, code) in [("nonsense\n", 5), ("{\"a\":1}\n{\"a\":2}\n", 5), ("", 0), ("\n\n", 0)] {
        let ran = run_with(quorate(&["kv", "load", "--dry-run", "-"]), text.as_bytes()).expect(code);
        assert!(ran.text().is_empty() && ran.err.contains("standard input") == (code == 5), "{text:?}: {ran:?}");
    }
    let missing = run(&["kv", "load", "--dry-run", "/dev/null/missing"]).expect(1);
    assert!(missing.err.contains("can't read"), "{missing:?}");
}

#[test]
fn a_dry_run_prints_records_and_needs_no_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let [people] = files(&folder, [("people.csv", "email,name\nann@example.org,Ann\n,nobody\n")]);
    let line = ["kv", "load", "--dry-run", "--key-field", "email", "--value-field", "name", "-b", "people"];
    let ran = run(&[&line[..], &[people.to_str().unwrap()]].concat()).expect(5);
    assert_eq!(ran.text(), "{\"bucket\":\"people\",\"key\":\"ann@example.org\",\"value\":\"Ann\"}\n");
    assert!(ran.err.contains("line 3: the key has 0 bytes"), "{ran:?}");
}

#[test]
fn scripts_get_a_value_or_an_error_and_numbers_that_survive() {
    let cluster = Cluster::start(1);
    cluster.run(&["kv", "put", "temperature", "-5"]).expect(0);
    cluster.run(&["kv", "put", "-40", "-1.5e3", "--ttl", "1h"]).expect(0);
    cluster.run(&["kv", "put", "--bucket", "texts", "option", "--", "-v"]).expect(0);
    assert_eq!(cluster.run(&["kv", "get", "temperature"]).expect(0).out, b"-5");
    assert_eq!(cluster.run(&["kv", "get", "-40"]).expect(0).out, b"-1.5e3");
    assert_eq!(cluster.run(&["kv", "get", "--bucket", "texts", "option"]).expect(0).out, b"-v");
    // As JavaScript and jq read it: a number above 2^53 has its text beside it.
    let found = cluster.run(&["kv", "get", "-40", "--output", "json"]).expect(0).json();
    let sibling = &found["siblings"][0];
    assert_eq!(sibling["as_text"]["clock"], sibling["clock"].as_u64().unwrap().to_string());
    assert!(sibling["expires"].is_string());
    let stored = cluster.run(&["kv", "put", "k", "v", "--output", "json"]).expect(0).json();
    assert_eq!(stored["as_text"]["clock"], stored["clock"].as_u64().unwrap().to_string());

    let large = vec![b'x'; 17 << 20];
    let refused = run_with(cluster.command(&["kv", "put", "large", "-"]), &large).expect(8);
    assert!(refused.err.contains("1048576") && refused.err.contains("nothing was sent"), "{}", refused.err);
}
