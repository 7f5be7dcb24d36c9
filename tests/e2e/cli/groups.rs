//! Tests for groups (keys stored together in order, like Cassandra partitions) and resumed scans through the CLI, and
//! for how a bucket's commands, permissions and limits apply to group items.

use std::collections::BTreeSet;

use quorate_tests::{cluster::Cluster, command::run_with, wait_until};
use serde_json::{Value, json};

const RECORDS: &str = r#"{"bucket":"views","group":"ann","key":"1","value":"tea"}
{"bucket":"views","group":"ann","key":"2","values":["milk","rum"]}
{"bucket":"views","group":"ann","key":"3","value":"jam"}
{"bucket":"views","group_base64":"/w==","key":"1","value":"binary"}
{"bucket":"views","key":"1","value":"plain"}
{"group":"ann","key":"4","value":"default"}
"#;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// The lines, without the white space that marks a dump's first and last record.
fn sorted_lines(text: &str) -> BTreeSet<String> {
    text.lines().map(|line| format!("{}}}", line.strip_suffix('}').unwrap().trim_end())).collect()
}

#[test]
fn items_are_written_listed_dumped_and_dropped_with_their_bucket() {
    let cluster = Cluster::start(1);
    let (run, ask) = (|line: &str| cluster.run(&words(line)), |line: &str| cluster.ask(&words(line)));
    let pipe = |line: &str, input: &str| run_with(cluster.command(&words(line)), input.as_bytes()).expect(0);
    pipe("kv load -", RECORDS);
    pipe("kv verify -", RECORDS);
    assert_eq!(sorted_lines(run("kv dump").expect(0).text()), sorted_lines(RECORDS));
    let some = run("kv dump --bucket views --prefix 1").expect(0);
    assert_eq!(some.text().lines().count(), 3);
    pipe("kv load - --bucket copy", some.text());
    assert_eq!(run("kv get 1 --bucket copy --group ann").expect(0).text(), "tea");

    run("kv put 0 salt --bucket views --group ann").expect(0);
    run("kv delete 3 --bucket views --group ann").expect(0);
    assert!(run("kv get 2 --bucket views --group ann").expect(4).err.contains("kv put --bucket views --group=ann 2"));
    for command in ["get", "inspect"] {
        let shown = ask(&format!("kv {command} 0 --bucket views --group ann"));
        assert_eq!(json!([shown["bucket"], shown["group"], shown["key"]]), json!(["views", "ann", "0"]));
    }
    let keys =
        |page: &Value| page["items"].as_array().unwrap().iter().map(|item| item["key"].clone()).collect::<Value>();
    let first = ask("kv list ann --bucket views --reverse --limit 2 --values");
    assert_eq!((keys(&first), &first["items"][1]["values"][0]["value"]), (json!(["2", "1"]), &json!("tea")));
    let rest = ask(&format!("kv list ann --bucket views --reverse --after {}", first["next"].as_str().unwrap()));
    assert_eq!((keys(&rest), &rest["next"]), (json!(["0"]), &Value::Null));
    assert!(run("kv list ann --bucket views --start 1 --end 2 --values").expect(0).text().contains("tea"));

    let whole = run("kv scan --prefix 1").expect(0);
    let begun = run("kv scan --prefix 1 --limit 2").expect(0);
    let resumed = run(&format!("kv scan --prefix 1 --after {}", begun.err.split(' ').next_back().unwrap())).expect(0);
    assert_eq!([begun.text(), resumed.text()].concat(), whole.text());
    assert!(whole.text().lines().count() == 6 && whole.text().contains("1 (group ann)"), "{}", whole.text());

    let counts = || ["keys", "dead_records"].map(|field| ask("bucket describe views")[field].clone());
    assert_eq!(counts(), [5, 1]);
    assert_eq!(ask("reap --bucket views")["group"], "ann");
    assert_eq!(ask("bucket drop views --yes")["keys"], 5);
    assert_eq!(keys(&ask("kv list ann --bucket views")), json!([]));
}

#[test]
fn a_ranking_is_read_trimmed_and_cleared() {
    let cluster = Cluster::start(1);
    let (run, ask) = (|line: &str| cluster.run(&words(line)), |line: &str| cluster.ask(&words(line)));
    for change in ["add sold tea 7", "add sold rum", "add sold jam -2", "add sold oil", "remove sold oil"] {
        run(&format!("kv ranking {change}")).expect(0);
    }
    // A trailing space makes an empty argument.
    for mistake in ["group trim sold", "group clear ", "ranking remove sold", "ranking remove sold "] {
        run(&format!("kv {mistake}")).expect(2);
    }
    let first = ask("kv ranking top sold 2");
    assert_eq!(first["top"], json!([["tea", 7], ["rum", 1]]));
    let rest = ask(&format!("kv ranking top sold --after {}", first["next"].as_str().unwrap()));
    assert_eq!(rest["top"], json!([["jam", -2]]));
    assert_eq!(ask("kv ranking rank sold rum")["rank"], 2);
    assert_eq!(ask("kv ranking count sold")["count"], 3);
    assert_eq!(ask("kv group trim sold --keep-last 1")["deleted"], 2);
    assert_eq!(run("kv ranking score sold tea").expect(0).text(), "7\n");
    run("kv ranking score sold rum").expect(3);
    assert_eq!(ask("kv ranking clear sold")["deleted"], 1);
    assert_eq!(ask("kv group count sold")["count"], 0);
}

#[test]
#[ignore = "long"]
fn items_are_reaped_ranked_and_dumped_from_a_directory() {
    let mut cluster = Cluster::start(1);
    run_with(cluster.command(&words("kv load -")), RECORDS.as_bytes()).expect(0);
    let run = |line: &str| cluster.run(&words(line));
    for key in ["a", "b"] {
        run(&format!("kv delete {key} --bucket views --group gone")).expect(0);
    }
    run("reap a --bucket views --group gone --yes").expect(0);
    run("kv inspect b --bucket views --group gone").expect(0);
    run("reap --bucket views --yes").expect(0);
    run("kv inspect b --bucket views --group gone").expect(3);

    let largest = cluster.ask(&words("top --largest"));
    assert_eq!(json!([largest["buckets"][0]["bucket"], largest["buckets"][0]["keys"]]), json!(["views", 5]));
    std::thread::scope(|scope| {
        let top = scope.spawn(|| cluster.ask(&words("top --for 2s")));
        while !top.is_finished() {
            run("kv get 1 --bucket views --group ann").expect(0);
        }
        let top = top.join().unwrap();
        let (key, bucket) = (&top["keys"][0], &top["buckets"][0]["bucket"]);
        assert_eq!(json!([bucket, key["bucket"], key["group"], key["key"]]), json!(["views", "views", "ann", "1"]));
    });
    cluster.stop(0);
    let dumped = quorate_tests::command::run(&["kv", "dump", "--data", cluster.data(0).to_str().unwrap()]).expect(0);
    assert_eq!(sorted_lines(dumped.text()), sorted_lines(RECORDS));
}

#[test]
#[ignore = "long"]
fn the_rights_and_limits_of_a_bucket_apply_to_its_items() {
    let cluster = Cluster::found(&["--set", "cluster.secret=0123456789abcdef"]);
    let root = cluster.run(&words("auth add root --operator")).expect(0);
    let run_as = |token: &str, line: &str, input: &str| {
        let mut command = cluster.command(&words(line));
        command.env("QUORATE_TOKEN", token.trim());
        run_with(command, input.as_bytes())
    };
    let user = run_as(root.text(), "auth add shop --read views --write views,small,slow", "").expect(0);
    let run = |line: &str| run_as(user.text(), line, "");
    run("kv put k v --bucket views --group ann").expect(0);
    run("kv list ann --bucket views").expect(0);
    for line in ["kv put k v --group ann", "kv get k --group ann", "kv list ann", "kv watch --group ann"] {
        let refusal = run(line).expect(8).err;
        assert!(refusal.contains("bucket default;"), "{refusal}");
    }

    run_as(root.text(), "bucket limit small --stored 1kB", "").expect(0);
    run_as(user.text(), "kv put large - --bucket small --group ann", &"v".repeat(2_000)).expect(0);
    wait_until("the bucket is full", || {
        run("kv put k v --bucket small --group ann").err.contains("bucket small has reached")
    });
    run_as(root.text(), "bucket limit slow --operations 1", "").expect(0);
    let items: String =
        (0..50).map(|key| format!("{}\n", json!({"group": "g", "key": key.to_string(), "value": ""}))).collect();
    let load = || run_as(user.text(), "kv load - --bucket slow --blind --wait-timeout 1ms", &items);
    wait_until("the rate is limited", || load().err.contains("bucket slow"));
}

#[test]
fn scores_are_set_and_listed_around_a_member() {
    let cluster = Cluster::start(1);
    let (run, ask) = (|line: &str| cluster.run(&words(line)), |line: &str| cluster.ask(&words(line)));
    for change in ["ann 9", "bob 8", "bob -3", "cy 5", "di 4 --ttl 1h", "old 7 --expires-at 2020-01-01T00:00:00Z"] {
        run(&format!("kv ranking set game {change}")).expect(0);
    }
    let around = json!({"around": [["cy", 5], ["di", 4], ["bob", -3]], "first_rank": 2, "next": null});
    assert_eq!(ask("kv ranking around game di 1"), around);
    run("kv ranking around game old").expect(3);
    let best = [5, 2, 6].map(|score| ask(&format!("kv ranking set-best records ann {score}"))["score"].clone());
    assert_eq!(best, [5, 5, 6]);
}

#[test]
fn scan_and_delete_point_to_groups() {
    let cluster = Cluster::start(1);
    let run = |line: &str| cluster.run(&words(line)).expect(0);
    run("kv put 1 tea --bucket views --group ann");
    // On a busy machine, the commands may not wait for a hint.
    wait_until("scan has a hint", || run("kv scan --bucket views").err.contains("kv list --bucket views -- ann"));
    wait_until("delete has a hint", || {
        let deleted = run("kv delete ann --bucket views");
        deleted.err.contains("kv group clear --bucket views -- ann") && deleted.text() == "no value found\n"
    });
    assert!(run("kv list --bucket views -- ann").text().contains('1'));
    assert_eq!(run("kv scan --bucket other").err, "");
}
