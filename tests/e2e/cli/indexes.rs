//! Tests for secondary indexes through the CLI.

use quorate_tests::cluster::Cluster;
use serde_json::{Value, json};

#[test]
fn an_index_is_added_queried_and_dropped() {
    let cluster = Cluster::start(1);
    let run = |line: &str| cluster.run(&line.split(' ').collect::<Vec<_>>());
    let ask = |line: &str| cluster.ask(&line.split(' ').collect::<Vec<_>>());
    for put in [
        r#"a {"user":"ann","at":10}"#,
        r#"b {"user":"ann","at":-9}"#,
        r#"c {"user":10}"#,
        r#"d {"user":"10"}"#,
        r#"e {"user":"ann","at":11} --group shop"#,
    ] {
        run(&format!("kv put {put}")).expect(0);
    }
    assert_eq!(run("index add mine user at --wait").expect(0).text(), "mine: ready\n");
    run("index add late at --grouped --wait").expect(0);
    assert!(run("index add mine at").expect(8).err.contains("quorate index list"));
    let late = json!({"name": "late", "fields": ["at"], "grouped": true, "ready": true, "progress": 1.0});
    assert_eq!(ask("index list")["indexes"][0], late);
    assert_eq!(ask("status --summary")["building_indexes"], json!([]));

    let keys =
        |page: &Value| page["items"].as_array().unwrap().iter().map(|item| item["key"].clone()).collect::<Value>();
    let first = ask("index query mine ann --reverse --limit 2");
    assert_eq!((keys(&first), &first["items"][0]["group"]), (json!(["e", "a"]), &json!("shop")));
    let rest = ask(&format!("index query mine ann --reverse --after {}", first["next"].as_str().unwrap()));
    assert_eq!((keys(&rest), &rest["next"]), (json!(["b"]), &Value::Null));
    for (query, key) in [("mine 10", "c"), (r#"mine "10""#, "d"), ("mine ann -9", "b"), ("late --group shop", "e")] {
        assert_eq!(keys(&ask(&format!("index query {query}"))), json!([key]), "{query}");
    }
    assert!(run("index query mine 10 --values").expect(0).text().contains(r#"{"user":10}"#));
    assert_eq!(run("index count mine ann --start -9 --end 11").expect(0).text(), "2\n");
    assert_eq!(ask("index count late --group shop")["count"], 1);

    run("index drop mine").expect(0);
    run("index query mine ann").expect(8);
    assert_eq!(ask("index list")["indexes"], json!([late]));
}

#[test]
fn a_restore_into_a_serving_cluster_adds_the_indexes_of_dropped_and_new_buckets() {
    let cluster = Cluster::start(1);
    let backup = [cluster.folder().join("backup")];
    let run = |line: &str| cluster.run(&line.split(' ').collect::<Vec<_>>()).expect(0);
    let ask = |line: &str| cluster.ask(&line.split(' ').collect::<Vec<_>>());
    let restore = |options: &str| {
        let line = format!("backup restore --yes {options}");
        cluster.run_on(&line.split(' ').collect::<Vec<_>>(), &backup).expect(0);
    };
    let indexes = |bucket: &str| -> Value {
        let listed = ask(&format!("index list --bucket {bucket}"));
        let definition = |index: &Value| json!([index["name"], index["fields"], index["grouped"]]);
        listed["indexes"].as_array().unwrap().iter().map(definition).collect()
    };
    for bucket in ["orders", "kept"] {
        run(&format!(r#"kv put a {{"user":"ann","at":10}} --bucket {bucket}"#));
        run(&format!("index add mine user at --bucket {bucket}"));
    }
    run("index add late at --grouped --bucket orders");
    cluster.run_on(&["backup", "create"], &backup).expect(0);
    let saved = json!([["late", ["at"], true], ["mine", ["user", "at"], false]]);

    restore("--bucket orders --as-bucket copy --dry-run");
    assert_eq!(indexes("copy"), json!([]));
    restore("--bucket orders --as-bucket copy");
    assert_eq!(indexes("copy"), saved);
    run("index add mine user at --wait --bucket copy");
    assert_eq!(ask("index count mine ann --bucket copy")["count"], 1);

    run("index drop mine --bucket kept");
    run("bucket drop orders --yes");
    assert_eq!(indexes("orders"), json!([]));
    restore("--bucket orders --bucket kept");
    assert_eq!((indexes("orders"), indexes("kept")), (saved, json!([])));

    // An index that was added since the drop keeps its name.
    run("bucket drop orders --yes");
    run("index add mine total --bucket orders");
    restore("--only-missing");
    assert_eq!(indexes("orders"), json!([["late", ["at"], true], ["mine", ["total"], false]]));
}
