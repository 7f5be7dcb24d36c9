//! Many calls: measures the memory of this process after a part of them and at the end. The increase in between is what
//! calls leave behind.

use std::time::Instant;

use quorate::{Client, Error, Level};
use serde_json::{Value, json};

/// Calls under way: many, so that a million do not take long.
const HANDS: u64 = 128;

/// One of so many calls is made before the first measurement, so that buffers and caches have grown by then.
const WARM: u64 = 5;

/// The number of keys and the size of values that many applications have.
const KEYS: u64 = 1000;
const VALUE_BYTES: usize = 100;

/// Ten gets for every put: this measures the client's memory, and puts are limited by the node's disk.
const GETS_PER_PUT: u64 = 10;

pub(super) async fn run(client: &Client, calls: u64) -> Result<Value, Error> {
    for stored in client.put_many((0..KEYS).map(|at| (key(at), vec![7; VALUE_BYTES]))).level(Level::One).await {
        stored?;
    }
    some(client, calls / WARM).await?;
    let (before, started) = (resident_bytes(), Instant::now());
    some(client, calls - calls / WARM).await?;
    let seconds = started.elapsed().as_secs_f64();
    Ok(json!({ "operations": calls, "before_bytes": before, "after_bytes": resident_bytes(), "seconds": seconds }))
}

async fn some(client: &Client, calls: u64) -> Result<(), Error> {
    let hand = |hand: u64| {
        let client = client.clone();
        tokio::spawn(async move {
            for number in 0..calls / HANDS {
                let key = key((number * HANDS + hand) % KEYS);
                if number % GETS_PER_PUT == 0 {
                    client.put(key, vec![7; VALUE_BYTES]).level(Level::One).await?;
                } else {
                    client.get(key).level(Level::One).await?;
                }
            }
            Ok::<(), Error>(())
        })
    };
    for hand in (0..HANDS).map(hand).collect::<Vec<_>>() {
        hand.await.expect("a hand does not panic")?;
    }
    Ok(())
}

fn key(at: u64) -> String {
    format!("memory {at}")
}

fn resident_bytes() -> u64 {
    quorate_tests::resident_bytes(std::process::id())
}
