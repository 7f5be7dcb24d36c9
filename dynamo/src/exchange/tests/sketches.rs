//! Tests for what a sync costs when differences are scattered over most leaves, and for the limits of sketches.

use super::{Owners, TreeQuery, address, digest, record_by};
use crate::{
    bug::{Bug, assert_noticed},
    merkle::term,
    peer::KEY_BYTES,
};

/// A partition of a store with a million keys.
const KEYS: usize = 4_000;

/// One key in twenty is missing here, or was overwritten there.
fn after_an_outage(is_overwritten: bool) -> Owners {
    let mut owners = Owners { streams: true, ..Owners::in_sync(KEYS) };
    for address in (0..KEYS).step_by(20).map(address) {
        if is_overwritten {
            owners.there.insert(address.store_key, record_by(&address, &[1, 2]));
        } else {
            owners.here.remove(&address.store_key);
        }
    }
    owners
}

#[test]
fn scattered_differences_cost_few_keys_and_bytes_each() {
    for is_overwritten in [false, true] {
        let mut owners = after_an_outage(is_overwritten);
        let missed = owners.sync(|_| {}).pulled as usize;
        assert_eq!((missed, &owners.here), (KEYS / 20, &owners.there));
        let (keys, queries) = (owners.keys_listed, owners.queries.len());
        let bytes = owners.cells + keys * KEY_BYTES as usize;
        assert!(keys <= 3 * missed && bytes <= 220 * missed, "{keys} keys and {bytes} bytes");
        assert!(queries <= missed / 5, "{queries} queries");
        assert_eq!((owners.pages.len(), owners.operations), (0, 2 * missed), "only missed records are read");
    }
}

#[test]
fn a_peer_that_ignores_sketches_is_synced_with_too() {
    let mut owners = Owners { ignores_sketches: true, ..after_an_outage(true) };
    assert_eq!(owners.sync(|_| {}).pulled as usize, KEYS / 20);
    assert_eq!(owners.here, owners.there);
}

#[test]
fn equal_fingerprints_hide_no_difference() {
    assert_noticed(Bug::FingerprintsTrusted, || {
        let (mut owners, address) = (Owners::in_sync(20), address(7));
        let key = address.store_key;
        let fingerprint = |record: &_| term(&key, digest(&key, record)) as u8;
        let mut newer = (2..).map(|actor| record_by(&address, &[1, actor]));
        let colliding = newer.find(|record| fingerprint(record) == fingerprint(&owners.here[&key])).unwrap();
        owners.there.insert(key, colliding);
        assert_eq!(owners.sync(|_| {}).pulled, 1);
        assert!(matches!(owners.queries[..], [TreeQuery::Sum, TreeQuery::Keys(_), TreeQuery::Keys(_)]));
    });
}
