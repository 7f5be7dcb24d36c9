//! Example of conflict resolution, with the shopping cart of the Dynamo paper: concurrent writes are kept as siblings
//! and then merged, so none is lost. Connects to `QUORATE_ENDPOINTS`, or to 127.0.0.1:7601.

use std::collections::BTreeSet;

use quorate::{Bytes, Client, Error};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let endpoints = std::env::var("QUORATE_ENDPOINTS").unwrap_or_else(|_| "127.0.0.1:7601".to_owned());
    let db = Client::connect(endpoints).await?;
    let carts = db.bucket("carts");
    carts.delete("ann").await?;

    // Two devices write concurrently: neither has read the other's version.
    carts.put("ann", "milk").await?;
    carts.put("ann", "bread,butter").as_sibling().await?;
    if let Some(found) = carts.get("ann").await? {
        println!("{} concurrent values:", found.siblings().len());
        for sibling in found.siblings() {
            println!("  {:?}", sibling.value);
        }
        if let Err(error) = found.value() {
            println!("reading a single value fails: {error}");
        }
        // The merge replaces exactly the versions that were read.
        let values: Vec<Bytes> = found.siblings().iter().map(|sibling| sibling.value.clone()).collect();
        let stored = carts.put("ann", union(&values)).context(found.context()).await?;
        println!("merged; versions now: {}", stored.siblings);
    }

    // `update` does all this in one call: it reads, merges and writes, and repeats if another writer intervened.
    carts
        .update("ann", |values| {
            let mut merged = union(values);
            merged.push_str(",jam");
            merged
        })
        .await?;
    if let Some(found) = carts.get("ann").await? {
        println!("in the cart: {:?}", found.value()?);
    }
    carts.delete("ann").await?;
    db.close().await;
    Ok(())
}

/// Returns the union of the carts' items. It is a pure function that does not depend on the order of the carts.
fn union(carts: &[Bytes]) -> String {
    let items: BTreeSet<String> = carts
        .iter()
        .flat_map(|cart| String::from_utf8_lossy(cart).split(',').map(str::to_owned).collect::<Vec<_>>())
        .filter(|item| !item.is_empty())
        .collect();
    items.into_iter().collect::<Vec<_>>().join(",")
}
