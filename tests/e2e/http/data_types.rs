//! Tests for counters, sets, maps, expiry and bucket management over HTTP.

use std::thread;

use quorate_tests::{
    command::{quorate_at, run_with},
    node::addresses,
    wait_until,
};
use serde_json::json;

use super::{Answer, Nodes, curl};

fn send(method: &str, url: &str, body: &str, headers: &[&str]) -> Answer {
    let headers = headers.iter().flat_map(|header| ["--header", header]);
    curl(url, &["--request", method, "--data-binary", body].into_iter().chain(headers).collect::<Vec<_>>())
}

#[test]
fn counters_sets_and_maps_are_changed_read_and_watched() {
    let nodes = Nodes::start(1, &[]);
    // Requests with a session header take a different path in the server, through a client.
    for (scope, headers) in [("shop", &[][..]), ("shop/groups/day", &["Quorate-Session;"][..])] {
        let url = |path: &str| nodes.url(&format!("/v1/buckets/{scope}/{path}"));
        let (get, post) =
            (|path: &str| curl(&url(path), &[]), |path: &str, body| send("POST", &url(path), body, headers));
        let since = get("changes?timeout=1ms").lines()[0]["next"].as_str().unwrap().to_owned();
        assert_eq!(get("counters/a/keys/b").expect(200).json(), json!({"counter": 0}));
        post("counters/a/keys/b?ttl=1h", r#"{"add":-2}"#).expect(204);
        let change = &get(&format!("changes?since={since}&limit=1")).lines()[0];
        assert_eq!(json!([change["key"], change["counter"], change["value_base64"]]), json!(["a/keys/b", -2, null]));
        let counter = get("counters/a/keys/b").expect(200);
        assert!(counter.json() == json!({"counter": -2}) && counter.header("quorate-expires").is_some());

        post("sets/cart", r#"{"add":["jam","tea"]}"#).expect(204);
        post("sets/cart", r#"{"add":["milk","tea"],"remove":["jam","tea"]}"#).expect(204);
        assert_eq!(get("sets/cart").json(), json!({"set": ["milk", "tea"]}));
        post("maps/ann", r#"{"put":{"n":[ 1.50 ],"x":1,"y":2},"increment":{"tea":7}}"#).expect(204);
        post("maps/ann", r#"{"increment":{"x":2},"remove":["y"]}"#).expect(204);
        // If one change in a request fails, none of them is applied.
        post("maps/ann", r#"{"increment":{"n":1,"x":1}}"#).expect(400);
        post("maps/ann", r#"{"put":{"x":"\ud800"}}"#).expect(400);
        assert_eq!(get("maps/ann").body, br#"{"map":{"n":[1.50],"tea":7,"x":3}}"#);
        assert_eq!(get("maps/ann?top=1").json(), json!({"top": [["tea", 7]]}));

        for (path, body) in [("counters/cart", r#"{"add":1}"#), ("counters/c", "[1]"), ("sets/c", r#"{"ad":[]}"#)] {
            post(path, body).expect(400);
        }
        get("maps/cart").expect(400);
        send("PUT", &url("sets/cart"), "", headers).expect(405);
        send("DELETE", &url("sets/cart"), "", &["If-Match: \"a\""]).expect(400);
        send("DELETE", &url("sets/cart"), "", headers).expect(204);
        get("keys/cart").expect(404);

        send("PUT", &url("keys/until?expires_at=2100-01-01T02:00:00+02:00"), "v", headers).expect(204);
        assert_eq!(get("keys/until").header("quorate-expires"), Some("Fri, 01 Jan 2100 00:00:00 GMT"));
    }

    let (file, members) = (nodes.folder.path().join("body"), vec![""; 65_537]);
    std::fs::write(&file, json!({"add": members}).to_string()).unwrap();
    send("POST", &nodes.url("/v1/buckets/shop/sets/large"), &format!("@{}", file.display()), &[]).expect(413);

    let names = nodes.url("/v1/buckets/names");
    for _ in 0..2 {
        assert_eq!(send("PUT", &names, r#"{"conflict_rule":"strong"}"#, &[]).expect(200).json()["level"], "quorum");
    }
    send("PUT", &names, r#"{"conflict_rule":"siblings"}"#, &[]).expect(409);
    send("POST", &format!("{names}/increment/n?ttl=1h"), "", &[]).expect(200);
    send("POST", &format!("{names}/increment/n"), r#"{"by":5}"#, &[]).expect(400);
    assert_eq!(send("POST", &format!("{names}/increment/n?by=-3"), "", &[]).json(), json!({"number": -2}));
    send("POST", &format!("{names}/touch/n?ttl=2h"), "", &[]).expect(204);
    send("POST", &format!("{names}/counters/c"), r#"{"add":1}"#, &[]).expect(400);
    send("DELETE", &names, "", &[]).expect(400);
    assert_eq!(send("DELETE", &format!("{names}?confirm=names"), "", &[]).expect(200).json()["keys"], 1);
}

#[test]
fn updates_count_once_through_any_node_and_reads_outlive_their_renewals() {
    let mut nodes = Nodes::start(3, &[]);
    let ports = nodes.http.clone();
    let url = |node: usize, path: &str| format!("http://127.0.0.1:{}/v1/buckets/shop/{path}", ports[node]);
    let total = || curl(&url(0, "counters/tea?level=all"), &[]).expect(200).json()["counter"].clone();
    let add =
        |node, body, headers: &[&str]| send("POST", &url(node, "counters/tea?timeout=30s"), body, headers).expect(204);
    wait_until("the nodes are connected", || curl(&url(0, "counters/tea?level=all"), &[]).status == 200);
    thread::scope(|scope| {
        for node in [0, 0, 0, 1, 2] {
            scope.spawn(move || {
                add(node, r#"{"add":100}"#, &["Idempotency-Key: order-17"]);
                add(node, r#"{"add":1}"#, &[]);
            });
        }
    });
    assert_eq!(total(), 105);
    add(1, r#"{ "add": 100 }"#, &["Idempotency-Key: \"order-17\""]);
    let reused = send("POST", &url(1, "counters/tea"), r#"{"add":1000}"#, &["Idempotency-Key: order-17"]).expect(400);
    assert!(reused.json().to_string().contains("already used"));
    add(2, r#"{"add":100}"#, &["Idempotency-Key: order-18"]);
    add(0, r#"{"add":100}"#, &["Idempotency-Key: order-18", "Quorate-Session;"]);
    assert_eq!(total(), 205);

    let expiry = |query: &str| {
        let found = curl(&url(0, &format!("keys/session{query}")), &["--header", "Accept: application/json"]);
        found.expect(200).json()["siblings"][0]["expires"].as_str().unwrap().to_owned()
    };
    send("PUT", &url(0, "keys/session?ttl=1h&level=all"), "open", &[]).expect(204);
    let first = expiry("");
    assert_eq!(expiry("?renew=90m"), first);
    wait_until("a read renews the key", || expiry("?renew=1d&level=all") > first);
    let renewed = expiry("?level=all");
    send("POST", &url(1, "touch/session?ttl=7d"), "", &[]).expect(204);
    assert!(expiry("?level=all") > renewed);
    send("POST", &url(1, "touch/absent?ttl=7d"), "", &[]).expect(404);

    nodes.nodes[1..].iter_mut().for_each(|node| node.kill());
    let last = expiry("?level=one");
    assert_eq!(expiry("?level=one&renew=100d"), last);
}

#[test]
#[ignore = "long"]
fn renewals_need_write_permission_and_idempotency_keys_belong_to_their_user() {
    let nodes = Nodes::start(1, &["cluster.secret=a secret that is long enough for a test"]);
    let mut operator = String::new();
    let mut add_user = |rights: &[&str]| {
        let mut command =
            quorate_at(&addresses(&nodes.nodes), &[&["auth", "add", "--output", "json"], rights].concat());
        command.env("QUORATE_TOKEN", &operator);
        let added = run_with(command, b"").expect(0).json();
        let token = added["token"].as_str().unwrap().to_owned();
        if operator.is_empty() {
            operator.clone_from(&token);
        }
        format!("Authorization: Bearer {token}")
    };
    add_user(&["root", "--operator"]);
    let [ann, bob] = ["ann", "bob"].map(|name| add_user(&[name, "--read", "shop", "--write", "shop"]));
    let reader = add_user(&["eve", "--read", "shop"]);
    let url = |path: &str| nodes.url(&format!("/v1/buckets/shop/{path}"));
    let get = |path: &str, user: &str| curl(&url(path), &["--header", user]);
    wait_until("the last user is known", || get("counters/tea", &reader).status == 200);
    for user in [&ann, &bob, &ann] {
        send("POST", &url("counters/tea?ttl=1h"), r#"{"add":1}"#, &[user, "Idempotency-Key: 1"]).expect(204);
    }
    let before = get("counters/tea", &reader).expect(200);
    assert_eq!(before.json(), json!({"counter": 2}));
    send("POST", &url("counters/tea"), r#"{"add":1}"#, &[&reader]).expect(403);
    send("POST", &url("touch/tea?ttl=1d"), "", &[&reader]).expect(403);
    send("DELETE", &nodes.url("/v1/buckets/shop?confirm=shop"), "", &[&ann]).expect(403);
    let is_renewed = |user| {
        get("counters/tea?renew=1d", user).expect(200).header("quorate-expires") != before.header("quorate-expires")
    };
    assert!(!is_renewed(&reader));
    wait_until("a writer's read renews the key", || is_renewed(&ann));
}
