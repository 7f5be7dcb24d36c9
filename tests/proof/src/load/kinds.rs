//! A workload that runs every kind of operation, and checks each result against what was written before.

use futures_util::future::join_all;
use serde_json::json;

use crate::programs::Running;

/// The operations in one round.
const ROUND: u64 = 23;

/// Runs about `operations` operations on an empty bucket. Panics if one fails or has a wrong result.
pub async fn run(client: &Running, operations: u64) {
    let rounds = operations.div_ceil(client.workers * ROUND).max(1);
    let work = async |worker| {
        for number in 0..rounds {
            round(client, &format!("{worker}/{number}")).await;
        }
    };
    join_all((0..client.workers).map(work)).await;
    // Each round leaves the merged key and the first key of its batch.
    assert_eq!(client.call(json!(["scan", [], {}])).await, client.workers * rounds * 2, "{}: scan", client.name);
}

async fn round(client: &Running, name: &str) {
    let [key, other, merged] = ["key", "other", "merged"].map(|prefix| format!("{prefix} {name}"));
    let [one, quorum] = ["one", "quorum"].map(|level| json!({ "level": level }));
    let language = client.name;
    assert_eq!(client.call(json!(["exists", [key], quorum])).await, false, "{language}");
    assert_eq!(client.call(json!(["put", [key, "first"], quorum])).await["siblings"], 1, "{language}");
    let first = client.call(json!(["lookup", [key], {}])).await;
    assert_eq!(first["value"], "first", "{language}");
    client.call(json!(["put", [key, "second"], { "context": first["context"], "level": "all" }])).await;
    assert_eq!(client.call(json!(["get", [key], one])).await["value"], "second", "{language}");
    assert_eq!(client.call(json!(["put", [key, "beside"], { "context": "" }])).await["siblings"], 2, "{language}");
    client.call(json!(["update", [key], {}])).await;
    assert_eq!(client.call(json!(["get", [key], {}])).await["siblings"], 1, "{language}");
    client.call(json!(["put", [other, "other"], one])).await;
    client.call(json!(["delete", [other], quorum])).await;
    assert_eq!(client.call(json!(["get", [other], quorum])).await, json!(null), "{language}");
    client.call(json!(["delete", [key], quorum])).await;
    client.call(json!(["update", [merged], {}])).await;

    let keys = [0, 1, 2].map(|at| format!("batch {at} {name}"));
    let stored = client.call(json!(["put_many", [keys.each_ref().map(|key| (key, "many"))], quorum])).await;
    let found = client.call(json!(["get_many", [keys], {}])).await;
    for (at, key) in keys.iter().enumerate() {
        assert_eq!(stored[at]["siblings"], 1, "{language}: {key}");
        assert_eq!(found[at]["value"], "many", "{language}: {key}");
    }
    client.call(json!(["delete_many", [keys[1..]], {}])).await;
}
