//! A workload that makes many calls to detect memory leaks in a client library.

use futures_util::future::join_all;
use serde_json::json;

use crate::programs::Running;

/// The first `1 / WARM` of the calls are a warm-up, so that buffers and caches have grown before the first measurement.
const WARM: u64 = 5;

/// A typical application's number of keys and value size.
const KEYS: u64 = 1000;
const VALUE_BYTES: usize = 100;

/// Ten gets for every put: this measures the client's memory, and puts are limited by the node's disk.
const GETS_PER_PUT: u64 = 10;

/// Calls between forced garbage collections. Otherwise Node grows by over 10 MiB before it collects, and never shrinks.
const GC_INTERVAL: u64 = 2000;

/// Returns the client's resident bytes after the warm-up and at the end.
pub async fn run(client: &Running, calls: u64) -> (u64, u64) {
    let value = "x".repeat(VALUE_BYTES);
    let entries: Vec<_> = (0..KEYS).map(|at| (key(at), &value)).collect();
    client.call(json!(["put_many", [entries], { "level": "one" }])).await;
    (measure(client, calls / WARM, &value).await, measure(client, calls - calls / WARM, &value).await)
}

async fn measure(client: &Running, calls: u64, value: &str) -> u64 {
    let work = async |worker| {
        for number in 0..calls / client.workers {
            let call: u64 = number * client.workers + worker;
            if call.is_multiple_of(GC_INTERVAL) {
                client.call(json!(["gc", [], {}])).await;
            }
            let key = key(call % KEYS);
            if number % GETS_PER_PUT == 0 {
                client.call(json!(["put", [key, value], { "level": "one" }])).await;
            } else {
                client.call(json!(["get", [key], { "level": "one" }])).await;
            }
        }
    };
    join_all((0..client.workers).map(work)).await;
    client.resident_bytes().await
}

fn key(at: u64) -> String {
    format!("memory {at}")
}
