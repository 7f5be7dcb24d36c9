//! Example of bulk operations: loads many keys, reads them back, scans them and deletes them. Connects to
//! `QUORATE_ENDPOINTS`, or to 127.0.0.1:7601.

use std::time::{Duration, Instant};

use futures_util::TryStreamExt;
use quorate::{Client, Error};

/// The number of records in this example.
const RECORDS: usize = 10_000;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let endpoints = std::env::var("QUORATE_ENDPOINTS").unwrap_or_else(|_| "127.0.0.1:7601".to_owned());
    let db = Client::builder().endpoints(&endpoints).timeout(Duration::from_secs(10)).connect().await?;
    let records = db.bucket("bulk-example");
    let key = |at: usize| format!("record-{at:06}");

    let began = Instant::now();
    let stored = records.put_many((0..RECORDS).map(|at| (key(at), format!("value of {at}")))).await?;
    report("put", began, stored);

    let began = Instant::now();
    let found = records.get_many((0..RECORDS).map(key)).await?;
    for (at, found) in found.iter().enumerate() {
        let value = found.as_ref().map(|found| found.value()).transpose()?;
        assert_eq!(value.map(|value| &value[..]), Some(format!("value of {at}").as_bytes()));
    }
    report("got", began, found);

    let began = Instant::now();
    let scanned: Vec<_> = records.scan().try_collect().await?;
    assert_eq!(scanned.len(), RECORDS);
    report("scanned", began, scanned);

    let began = Instant::now();
    report("deleted", began, records.delete_many((0..RECORDS).map(key)).await?);
    let stats = db.stats().await?;
    println!("{} operations in {} calls, {} retries", stats.operations_sent, stats.calls, stats.retries);
    db.close().await;
    Ok(())
}

fn report<T>(what: &str, began: Instant, results: Vec<T>) {
    let rate = results.len() as f64 / began.elapsed().as_secs_f64();
    println!("{what} {} in {:.2?} ({rate:.0}/s)", results.len(), began.elapsed());
}
