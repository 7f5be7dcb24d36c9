//! Randomized tests that check listings, scans and rankings against the records after every kind of write.

use bytes::Bytes;
use dynamo::{
    group::Query,
    ident::StoreKey,
    layout::View,
    operation::Address,
    random::Random,
    replica::{MoveOperation, WriteOperation},
    version::Content,
};

use super::{Fixture, SMALL, group, item, keys, name, page, value};
use crate::{
    index::{entries::CUT_BYTES, jobs::Job},
    tests::{BITS, TEST_TIMEOUT, view},
};

/// A random sort key. Many are prefixes of others, or differ only around the length at which the index truncates them.
fn sort_key(random: &mut Random) -> Bytes {
    let mut key = vec![b'a'; *random.choose(&[0, CUT_BYTES - 3, CUT_BYTES - 1, 2 * CUT_BYTES])];
    key.extend((0..=random.below(5)).map(|_| *random.choose(&[0, b'a', u8::MAX])));
    key.into()
}

fn scores() -> Query {
    Query { group: "scores".into(), ..page() }
}

fn any_write(node: &Fixture, random: &mut Random) -> WriteOperation {
    let (address, is_counter) = match random.below(8) {
        0 => (Address::named("small", *random.choose(&[None, Some(&b"group"[..])]), name(random.below(10))), false),
        1..=3 => (scores().address(name(random.below(600))), true),
        _ => (page().address(sort_key(random)), false),
    };
    let (by, ttl_ms) = (random.below(20) as i64 - 5, random.below(2) * random.below(8) * 500);
    match random.below(5) {
        0 => node.mint(address, Content::Tombstone, 0),
        1 => node.merge(&address, random.next_u64(), by, ttl_ms),
        _ if is_counter => node.add(address, by, ttl_ms),
        _ => node.mint(address, value("v"), ttl_ms),
    }
}

fn reap_or_strip(node: &Fixture, random: &mut Random) {
    node.write(node.scan(None, (0, 0)).iter().map(|record| {
        let (store_key, clock) = (StoreKey::of(&record.bucket, &record.key), node.now());
        let view = view(store_key.id().prefix(BITS));
        match record.object.live().all(|version| version.is_expired(clock)) && random.below(2) == 0 {
            true => WriteOperation::Reap { view, store_key, digest: record.digest, clock },
            false => WriteOperation::Strip { view, store_key, clock },
        }
    }));
}

fn check(node: &Fixture, random: &mut Random) {
    for reverse in [false, true].repeat(8) {
        let [start, end] = [(); 2].map(|()| if random.below(2) == 0 { Bytes::new() } else { sort_key(random) });
        node.check_list(&Query { start, end, reverse, limit: *random.choose(&[1, 7, 60, 1_000]), ..page() });
    }
    node.check_list(&Query { limit: 1_000, ..scores() });
    node.check_ranking(&scores());
    node.check_scan("small", (0, 0));
    node.check_scan("small", (random.below(4) as u32, 2));
}

#[test]
fn lists_scans_and_rankings_equal_a_walk_of_the_records() {
    for seed in 0..3 {
        let (mut node, random) = (Fixture::new(), &mut Random::new(seed));
        node.write(keys("default", 0..100).map(|address| node.mint(address, value(vec![0_u8; 10_000]), 0)));
        for round in 0..25 {
            println!("seed {seed}, round {round}");
            node.write((0..if round == 0 { 1_500 } else { 200 }).map(|_| any_write(&node, random)));
            node.now_ms += random.below(4) * 500;
            match random.below(6) {
                0 => node.checkpoint(),
                1 => node = node.reopen(usize::MAX),
                2 => reap_or_strip(&node, random),
                3 => {
                    node.store.scrub_indexes();
                    node.store.continue_index_scrub(TEST_TIMEOUT);
                }
                _ => {}
            }
            check(&node, random);
        }
        node.settle();
        assert_eq!([group(), SMALL].map(|scope| node.is_complete(&scope)), [Some(true); 2]);
        let views = (0..1 << BITS).map(|prefix| View { lo: 2, hi: 2, ..view(prefix) });
        node.write(views.clone().map(|view| WriteOperation::Move(MoveOperation::Adopt { view })));
        for records_max in [100, 2_000] {
            for view in views.clone() {
                node.write([WriteOperation::Move(MoveOperation::Drop { view, records_max })]);
            }
            check(&node, random);
        }
        node.settle();
        assert!(node.entries(&group().prefix()).is_empty() && node.entries(&SMALL.prefix()).is_empty());
        node.store.scrub_indexes();
        node.settle();
        assert!(node.entries(&[]).is_empty(), "a scrub removes the markers of dropped partitions");
    }
}

#[test]
fn writes_during_a_build_are_not_missed() {
    let node = Fixture::unprepared();
    node.write((1_000..13_000).map(|number| node.add(item(number), 1, 0)));
    let node = node.prepare();
    // A build goes by store key, so writes fall on both sides of its cursor.
    node.store.shard(0).request(Job::review(group()));
    for first in (0..1_000).step_by(10).take_while(|_| node.is_pending(&page()) || !node.is_idle()) {
        node.write((first..first + 10).flat_map(|number| {
            let delete = node.mint(item(1_000 + number), Content::Tombstone, 0);
            [node.add(item(number), 2, 0), delete, node.add(item(2_000 + number), 3, 0)]
        }));
    }
    node.settle();
    assert_eq!(node.is_complete(&group()), Some(true));
    node.check_list(&Query { limit: 3_000, ..page() });
    node.check_ranking(&page());
}
