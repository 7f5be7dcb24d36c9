//! Tests for the Rust client's codecs, which store typed values as text or JSON.

use std::collections::HashMap;

use futures_util::StreamExt;
use quorate::{
    Codec, Error,
    codec::{CodecError, Json},
};
use quorate_tests::{cluster::Cluster, run};
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Product {
    price: u32,
    name: String,
    parts: Vec<Self>,
}

struct Refusing;

impl Codec for Refusing {
    type Value = ();

    fn encode(&self, (): &()) -> Result<quorate::Bytes, CodecError> {
        Err("never".into())
    }

    fn decode(&self, _: &[u8]) -> Result<(), CodecError> {
        Ok(())
    }
}

#[test]
fn json_has_sorted_names_and_no_spaces() {
    let product = Product { price: 1, name: "té".into(), parts: vec![Product::default()] };
    let expected = r#"{"name":"té","parts":[{"name":"","parts":[],"price":0}],"price":1}"#;
    assert_eq!(Json::default().encode(&product).unwrap(), expected);
    let map: HashMap<String, u8> = ["b", "B", "ab", "a"].map(|name| (name.to_owned(), 0)).into();
    assert_eq!(Json::default().encode(&map).unwrap(), r#"{"B":0,"a":0,"ab":0,"b":0}"#);
}

#[test]
fn typed_values_are_stored_and_undecodable_ones_are_named_and_kept() {
    let cluster = Cluster::start(1);
    run(async {
        let raw = cluster.client().await.bucket("products");
        let products = raw.json::<Product>();
        assert_eq!(products.get_value("tea").await.unwrap(), None);
        products.put("tea", &Product { price: 420, ..Product::default() }).await.unwrap();
        products.put("tea", &Product { price: 1, ..Product::default() }).as_sibling().await.unwrap();
        assert!(matches!(products.get_value("tea").await, Err(Error::Siblings(_))));
        let sum = |seen: Vec<Product>| Product { price: seen.iter().map(|one| one.price).sum(), ..Product::default() };
        products.update("tea", sum).await.unwrap();
        assert_eq!(products.get_value("tea").await.unwrap().unwrap().price, 421);
        assert_eq!(raw.get("tea").await.unwrap().unwrap().json::<Product>().unwrap().price, 421);
        let refused = raw.codec(Refusing).put("tea", &()).await.unwrap_err();
        assert!(refused.code() == "invalid_request" && refused.message().contains("never"), "{refused}");
        assert!(raw.text().get_value("tea").await.unwrap().unwrap().contains("421"));
        products.delete("tea").await.unwrap();

        raw.put("odd\n", b"\xff").await.unwrap();
        let errors = [
            products.get_value("odd\n").await.unwrap_err(),
            products.update("odd\n", sum).await.unwrap_err(),
            raw.get("odd\n").await.unwrap().unwrap().text().unwrap_err(),
            raw.get("odd\n").lookup().await.unwrap().found().unwrap().json::<u8>().unwrap_err(),
            raw.get_many(["tea", "odd\n"]).return_errors().await.remove(1).unwrap().unwrap().text().unwrap_err(),
            raw.scan().values().next().await.unwrap().unwrap().found.unwrap().text().unwrap_err(),
        ];
        for error in errors {
            assert_eq!((error.kind(), error.code(), error.retryable()), ("Decode", "decode", false));
            assert!(error.message().contains(r#"key "odd\n" in bucket products"#), "{error}");
        }
        assert_eq!(raw.get("odd\n").await.unwrap().unwrap().value().unwrap(), &b"\xff"[..]);
        raw.update("odd\n", |_| "the failed update has given up its turn").await.unwrap();
    });
}

#[test]
fn a_group_has_typed_items() {
    let cluster = Cluster::start(1);
    run(async {
        let group = cluster.client().await.bucket("prices").group("tea");
        let prices = group.json::<u32>();
        prices.put("green", &420).await.unwrap();
        let found = group.list().values().await.unwrap().items.remove(0).found.unwrap();
        assert_eq!((prices.value_of(&found).unwrap(), prices.decode(b"7").unwrap()), (420, 7));
    });
}

#[test]
fn an_update_keeps_the_fields_that_a_struct_does_not_know() {
    let cluster = Cluster::start(1);
    run(async {
        let raw = cluster.client().await.bucket("products");
        let stored = |price| format!(r#"{{"name":"","parts":[],"price":{price},"tax":0.12345678901234567890}}"#);
        raw.put("tea", stored(1)).await.unwrap();
        raw.json::<Product>().update("tea", |_| Product { price: 2, ..Product::default() }).await.unwrap();
        assert_eq!(raw.text().get_value("tea").await.unwrap(), Some(stored(2)));
    });
}
