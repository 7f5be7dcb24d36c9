//! Tests for counters, sets, maps and expiry through the CLI, in dumps and loads, and in a bucket that has reached its
//! quota.

use std::{collections::BTreeSet, thread};

use quorate_tests::{cluster::Cluster, command::run_with, wait_until};
use serde_json::{Value, json};

const READABLE: &str = r#"{"key":"tea","counter":3}
{"key":"tags","set":["a\nb","green"]}
{"key":"ann","map":{"big":12345678901234567890123,"city":"Oslo"},"expires_unix_ms":4102444800000}
{"bucket":"shop","group":"day","key":"1","counter":-1}
{"key":"plain","value":"3"}
"#;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// The lines, without the white space that marks a dump's first and last record.
fn sorted_lines(text: &str) -> BTreeSet<String> {
    text.lines().map(|line| format!("{}}}", line.strip_suffix('}').unwrap().trim_end())).collect()
}

#[test]
fn counters_sets_and_maps_are_changed_and_shown() {
    let cluster = Cluster::start(1);
    let (run, ask) = (|line: &str| cluster.run(&words(line)), |line: &str| cluster.ask(&words(line)));
    let print = |line: &str| run(line).expect(0).text().to_owned();
    assert_eq!(print("kv counter get tea"), "0\n");
    for line in [
        "counter add tea",
        "counter add tea -5 --ttl 1h --level all",
        "counter add tea 7 --group day",
        "set add tags green -1 jam",
        "set remove tags jam",
        "map put ann city Oslo",
        "map put ann zip 10115 --type string",
        "map put ann debt -1.50 --type json",
        "map increment ann visits 3",
        "map increment ann calls",
        "map increment ann gone",
        "map remove ann gone",
    ] {
        print(&format!("kv {line}"));
    }
    let counter = ask("kv counter get tea");
    assert!(counter["counter"] == -4 && counter["found"] == true && counter["expires"].is_string(), "{counter}");
    assert_eq!(print("kv counter get tea --group day"), "7\n");
    assert_eq!(print("kv set get tags"), "-1\ngreen\n");
    let map = "{\"calls\":1,\"city\":\"Oslo\",\"debt\":-1.50,\"visits\":3,\"zip\":\"10115\"}\n";
    assert_eq!([print("kv map get ann"), print("kv get ann")], [map, map]);
    assert_eq!(ask("kv map top ann 1")["top"], json!([["visits", 3]]));

    run("kv map put ann city Bergen --type json").expect(2);
    for ambiguous in ["put ann zip 10115", "put ann zip null", "edit ann --put city=Bergen --put zip=1e3"] {
        assert!(run(&format!("kv map {ambiguous}")).expect(2).err.contains("--type string"), "{ambiguous}");
    }
    print("kv map edit ann --put zip=10115 --type string");
    assert_eq!(print("kv map get ann"), map);
    for wrong in ["kv set add tea x", "kv counter get tags", "kv map increment ann city"] {
        assert!(run(wrong).expect(8).err.contains("wrong type"), "{wrong}");
    }

    let sibling = &ask("kv get tags")["siblings"][0];
    assert_eq!((&sibling["set"], sibling.get("value_base64")), (&json!(["-1", "green"]), None));
    assert!(print("kv scan --values --prefix tags").contains(r#"set ["-1","green"]"#));
    assert!(print("kv list day --values").contains("counter 7"));
    assert!(print("kv inspect tea").contains("counter -4"));
    print("kv counter delete tea");
    run("kv get tea").expect(3);
    let version = &ask("kv inspect tea")["nodes"][0]["held"]["versions"][0];
    assert_eq!(json!([version["kind"], version["expires"], version["value_base64"]]), json!(["deleted", null, null]));
    let bucket = ask("bucket describe default");
    assert_eq!([&bucket["keys"], &bucket["dead_records"]], [3, 1]);
    print("reap tea --yes");
    run("kv inspect tea").expect(3);

    thread::scope(|scope| {
        let watch = scope.spawn(|| print("kv watch --prefix tags --limit 1"));
        while !watch.is_finished() {
            print("kv set add tags green");
        }
        assert!(watch.join().unwrap().contains(r#"set ["-1","green"]"#));
    });
    assert_eq!(ask("bucket empty default --yes")["keys"], 3);
    print("kv map increment ann visits");
    assert_eq!(ask("kv map get ann")["map"], json!({"visits": 1}));
}

#[test]
fn dumps_carry_states_exactly_or_as_their_content() {
    let mut cluster = Cluster::start(1);
    let print = |line: &str| cluster.run(&words(line)).expect(0).text().to_owned();
    let pipe = |line: &str, input: &str| run_with(cluster.command(&words(line)), input.as_bytes());
    // A load counts the remaining time anew.
    let timeless = |text: &str| -> BTreeSet<String> {
        sorted_lines(text).iter().map(|line| line.split(",\"expires_unix_ms").next().unwrap().to_owned()).collect()
    };
    print("kv counter add tea 40");
    for _ in 0..2 {
        pipe("kv load -", READABLE).expect(0);
    }
    assert_eq!(timeless(&print("kv dump --readable")), timeless(READABLE));
    pipe("kv verify -", READABLE).expect(0);
    pipe("kv load - --as-sibling", READABLE).expect(5);

    print("kv counter add tea 2");
    assert!(pipe("kv verify -", READABLE).expect(5).err.contains("`counter 5`, not `counter 3`"));
    print("kv counter add tea -2");
    pipe("kv verify -", READABLE).expect(0);

    let exact = print("kv dump --prefix t");
    assert_eq!(exact.matches("value_base64").count(), 2);
    print("kv counter add tea 100");
    pipe("kv verify -", &exact).expect(5);
    pipe("kv load -", &exact).expect(0);
    pipe("kv verify -", &exact).expect(0);
    assert_eq!(timeless(&print("kv dump --readable")), timeless(READABLE));
    // A load over a state also records what it removed, so the bytes are the same only under a new key.
    let copy = exact.replace("{\"key\":\"t", "{\"key\":\"copy of t");
    pipe("kv load -", &copy).expect(0);
    assert_eq!(sorted_lines(&print("kv dump --prefix copy")), sorted_lines(&copy));

    // Elsewhere, the names of the types are ordinary names.
    for (options, input, value) in [
        ("", "{\"counter\":3}", "3"),
        (" --key-field key", "{\"key\":\"k\",\"counter\":3}\n", "{\"key\":\"k\",\"counter\":3}"),
        (" --key-field key --value-field counter", "key,counter\nk,3\n", "3"),
        ("", "{\"k\":\n{\"key\":\"k\",\"set\":[\"a\"]}\n}\n", "{\"key\":\"k\",\"set\":[\"a\"]}"),
    ] {
        assert_eq!(pipe(&format!("kv load - --dry-run{options}"), input).expect(0).json()["value"], value, "{input}");
    }

    // Concurrent states are one value, also in a directory.
    print("kv counter add other 4");
    pipe("kv load - --as-sibling", &print("kv dump --prefix other").replace("\"other\"", "\"tea\"")).expect(0);
    cluster.stop(0);
    let dumped = cluster.run_on(&words("kv dump --readable --prefix tea --data"), &[cluster.data(0)]).expect(0);
    assert_eq!(dumped.json(), json!({"key": "tea", "counter": 7}));
}

#[test]
fn a_counter_is_not_loaded_into_a_bucket_that_cannot_merge_it() {
    let cluster = Cluster::start(1);
    let input = b"{\"key\":\"q\",\"counter\":3}\n{\"key\":\"plain\",\"value\":\"3\"}\n";
    for rule in ["strong", "lww"] {
        cluster.run(&["bucket", "ensure", rule, "--conflict-rule", rule]).expect(0);
        let loaded = run_with(cluster.command(&["kv", "load", "-", "--bucket", rule]), input).expect(5);
        assert!(loaded.err.contains("conflict rule siblings"), "{}", loaded.err);
        cluster.run(&["kv", "get", "q", "--bucket", rule]).expect(3);
        cluster.run(&["kv", "get", "plain", "--bucket", rule]).expect(0);
    }
}

#[test]
fn a_full_bucket_still_takes_removals_and_renewals() {
    let cluster = Cluster::start(1);
    let (run, ask) = (|line: &str| cluster.run(&words(line)), |line: &str| cluster.ask(&words(line)));
    let expiry = |line: &str| ask(line)["siblings"][0]["expires"].as_str().unwrap().to_owned();
    run("kv put until v --expires-at 2100-01-01T02:00:00+02:00").expect(0);
    assert_eq!(expiry("kv get until"), "2100-01-01 00:00:00.000");
    run("kv put until v --expires-at 3600").expect(2);
    run("kv put session open --ttl 1h").expect(0);
    run("kv set add tags a b").expect(0);
    assert_eq!(run("kv touch absent --ttl 1h --output json").expect(3).json(), json!({"found": false}));

    run("bucket limit default --stored 1").expect(0);
    wait_until("the bucket is full", || run("kv set add tags a --fail-fast").err.contains("storage_full"));
    run("kv set remove tags a").expect(0);
    assert_eq!(ask("kv set get tags")["set"], json!(["b"]));
    run("kv set delete tags").expect(0);
    assert!(run("kv set delete absent --fail-fast").err.contains("storage_full"));

    let first = expiry("kv get session");
    assert_eq!(expiry("kv get session --renew 90m"), first);
    run("kv get session --renew 1d").expect(0);
    let renewed = expiry("kv get session");
    run("kv touch session --ttl 7d").expect(0);
    assert!(first < renewed && renewed < expiry("kv get session"));
    assert_eq!(run("kv get absent --renew 1h --output json").expect(3).json()["found"], Value::Bool(false));

    for _ in 0..2 {
        assert_eq!(ask("bucket ensure logs --conflict-rule LWW")["conflict_rule"], "last-writer-wins");
    }
    run("bucket ensure logs --conflict-rule strong").expect(8);
}
