//! Tests that the data directories of release c68df649 open without data loss, and lose nothing during
//! `quorate upgrade finalize`.
//!
//! `format-5.tar.zst` has four nodes that were killed while their journals had entries; n4 was down for the last writes,
//! so hints wait for it. The records include siblings, tombstones, expired values, binary keys and a value of 700 kB.
//! `expected.jsonl` lists them, and `facts.json` has the users' tokens, the last fencing token and a context.

use std::fs;

use quorate_tests::command::{Ran, run_with};
use serde_json::{Value, json};

use super::{Released, reserve};

const RECORDS: u64 = 6_432;

/// The exit code of a request that the cluster refused.
const EXIT_REFUSED: i32 = 8;

/// The context of `strong/visits`, as the release returned it.
const STRONG_CONTEXT: &str = "AQEAngB3sQW6Uql1BDaxokEBAAAAxC11tiAGJ8ROnUsx3Y54TQ";

#[test]
fn the_directories_open_whole_before_and_after_finalization() {
    let Some(_ports) = reserve(26_501..=26_504) else { return };
    let mut released = Released::unpack("format-5.tar.zst", 4);
    let facts = fs::read(released.folder.path().join("facts.json")).expect("the archive has facts");
    let facts: Value = serde_json::from_slice(&facts).expect("they are JSON");
    let fact = |name: &str| facts[name].as_str().expect("this fact is text");
    let put_with_old_context =
        format!("kv put c0 bread --bucket carts --level all --context {}", fact("context_of_carts_c0"));
    released.token = Some(fact("operator_token").to_owned());

    let mut released = released.serve();
    released.wait_for_hinted_handoff();
    check_contents(&released, fact("shop_token"));
    let fencing_token = lock(&released);
    assert!(fencing_token > facts["last_fencing_token"].as_u64().expect("a number"));
    // A put with the old context replaces both siblings. The second sibling is then restored for the next check.
    ask(&released, &put_with_old_context);
    assert_eq!(ask(&released, "kv get c0 --bucket carts --level all").text(), "bread");
    ask(&released, "kv put c0 milk --bucket carts --level all --as-sibling");
    check_upgrade(&released, "pending", 4, 7);

    ask(&released, "upgrade finalize --timeout 60s");
    released.stop();
    let released = released.serve();
    released.status();
    check_upgrade(&released, "complete", 5, 8);
    check_contents(&released, fact("shop_token"));
    assert!(lock(&released) > fencing_token);
    ask(&released, &put_with_old_context);
    ask(&released, &format!("kv put visits 50 --bucket strong --context {STRONG_CONTEXT}"));
    assert_eq!(ask(&released, "kv increment visits --bucket strong").text().trim(), "51");
}

/// Runs a command line as the operator, and expects success.
#[track_caller]
fn ask(released: &Released, line: &str) -> Ran {
    let ran = run_with(released.command(&line.split(' ').collect::<Vec<_>>()), b"");
    assert_eq!(ran.code, 0, "{line}: {}{}\n{}", ran.text(), ran.err, released.logs());
    ran
}

/// Takes the lock `report`, and returns the fencing token.
fn lock(released: &Released) -> u64 {
    let ran = ask(released, "kv lock report --bucket strong --ttl 10m -- printenv QUORATE_LOCK_TOKEN");
    ran.text().trim().parse().expect("a fencing token is a number")
}

#[track_caller]
fn check_upgrade(released: &Released, state: &str, cluster_version: u16, format: u8) {
    let status = ask(released, "upgrade status --timeout 60s --output json").json();
    assert!(status["state"] == state && status["cluster_version"] == cluster_version, "{status:#}");
    for node in 1..=released.count {
        let found = fs::read_to_string(released.folder.path().join(format!("n{node}/data/FORMAT")));
        assert_eq!(found.expect("it has a format"), format!("quorate data directory, format {format}\n"), "n{node}");
    }
}

fn check_contents(released: &Released, shop_token: &str) {
    let verified = ask(released, "kv verify expected.jsonl --level all --output json").json();
    assert_eq!(verified["equal"], RECORDS, "{verified:#}");
    check_buckets(released);
    check_users(released, shop_token);
}

fn check_buckets(released: &Released) {
    let buckets = ask(released, "bucket list --output json").json();
    let rule = |bucket: &Value| json!([bucket["bucket"], bucket["conflict_rule"], bucket["level"]]);
    let rules: Value = buckets.as_array().expect("a list of buckets").iter().map(rule).collect();
    let expected = json!([
        ["carts", "siblings", "available"],
        ["expired", "siblings", "available"],
        ["hinted", "siblings", "available"],
        ["mixed", "siblings", "available"],
        ["profiles", "lww", "quorum"],
        ["small", "siblings", "available"],
        ["strong", "strong", "quorum"],
    ]);
    assert_eq!(rules, expected);
}

/// The users are listed with their rights and limits, and the rights are enforced.
fn check_users(released: &Released, shop_token: &str) {
    let listed = ask(released, "auth list --output json").json();
    let user = |user: &Value| json!([user["name"], user["rights"], user["limits"]["stored_bytes"]]);
    let users: Value = listed["users"].as_array().expect("a list of users").iter().map(user).collect();
    let right = |role, buckets| json!({"role": role, "buckets": buckets});
    let expected = json!([
        ["root", [right("operator", "*")], 0],
        ["shop", [right("read", "carts"), right("write", "carts"), right("owner", "shop-*")], 100_000_000_000_u64],
    ]);
    assert_eq!(users, expected);

    let get = |token: Option<&str>, bucket, key| {
        let mut command = released.command(&["kv", "get", key, "--bucket", bucket, "--output", "json"]);
        command.env_remove("QUORATE_TOKEN").envs(token.map(|token| ("QUORATE_TOKEN", token)));
        run_with(command, b"")
    };
    assert_eq!(get(Some(shop_token), "carts", "c1").json()["found"], true);
    for (token, error) in [(Some(shop_token), "forbidden"), (None, "unauthenticated")] {
        let refused = get(token, "small", "k100").expect(EXIT_REFUSED);
        assert!(refused.err.contains(error), "{refused:?}");
    }
}
