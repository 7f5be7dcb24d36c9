//! Tests for secondary indexes: their entries follow the records through builds, crashes, damage and drops.

use std::sync::Arc;

use bytes::Bytes;
use dynamo::{
    group::Query,
    ident::OpId,
    index::{Catalog, Definition, upkeep::Leftover},
    operation::Address,
    random::Random,
    record,
    replica::WriteOperation,
    version::{
        Content, Object, Version,
        register::{Ballot, Register},
    },
};

use super::{Fixture, Scope, name, value, wait_until};
use crate::{
    EntryWalk, IndexIncomplete,
    index::entries::stored_bytes,
    tests::{BITS, view},
};

fn tags() -> Arc<Definition> {
    let fields = vec!["tags".to_owned(), "at".to_owned()];
    Arc::new(Definition { bucket: "orders".into(), name: "tags".into(), fields, is_grouped: false })
}

fn order(number: u64) -> Address {
    Address::named("orders", None, name(number))
}

impl Fixture {
    fn want(&self, definitions: &[Arc<Definition>]) {
        self.store.set_indexes(&Arc::new(definitions.iter().cloned().collect::<Catalog>()));
    }

    /// Writes random values, some with tags that are the same up to where entries are cut.
    fn edit_orders(&self, random: &mut Random, count: u64, keys: u64) {
        let mut edit = || {
            let mut tag = || format!("{}{}", "x".repeat(*random.choose(&[0, 0, 430, 600])), random.below(6));
            let tags = [tag(), tag()];
            let content = match random.below(8) {
                0 => Content::Tombstone,
                1 => value("no JSON"),
                _ => value(format!(r#"{{"tags": {tags:?}, "at": {}}}"#, random.below(4))),
            };
            let ttl_ms = if content == Content::Tombstone { 0 } else { *random.choose(&[0, 0, 2_000]) };
            self.mint(order(random.below(keys)), content, ttl_ms)
        };
        self.write((0..count).map(|_| edit()));
    }

    /// All entries, read in pages.
    fn page_through(&self, limit: usize, reverse: bool) -> Result<Vec<Bytes>, IndexIncomplete> {
        let (mut range, mut entries) =
            (Query { bucket: "orders".into(), limit, reverse, ..Query::default() }, Vec::new());
        loop {
            let mut walk = EntryWalk::new(&self.store, &tags(), &range, self.now());
            while !walk.step(&self.store, &|_| true)? {}
            let list = walk.finish();
            entries.extend(list.items.into_iter().map(|item| item.sort_key));
            match entries.last().filter(|_| list.is_cut) {
                Some(last) => range.resume_after(last),
                None => return Ok(entries),
            }
        }
    }

    /// Compares the index with the records, once it is complete.
    fn check_entries(&self, limit: usize) {
        let (mut expected, mut bytes_in_all) = (Vec::new(), 0);
        for stored in self.scan(Some("orders"), (0, 0)) {
            let bytes = record::encode(&Address::new(stored.bucket, stored.key), &stored.object);
            bytes_in_all += bytes.len() as i64 + stored_bytes(tags().changes(None, Some(&bytes)).growth);
            let live = tags().entries_of_record(&bytes).into_iter().filter(|(_, at)| !(1..=self.now()).contains(at));
            expected.extend(live.map(|(entry, _)| Bytes::from(entry)));
        }
        expected.sort();
        assert!(expected.len() > limit);
        wait_until("the index is complete", || self.page_through(limit, false).is_ok());
        assert!(self.page_through(limit, false) == Ok(expected.clone()));
        assert_eq!(self.store.bucket_bytes("orders"), Some(bytes_in_all.unsigned_abs()));
        expected.reverse();
        assert!(self.page_through(limit, true) == Ok(expected));
    }
}

#[test]
fn entries_follow_overwrites_deletes_and_expiry_also_before_a_restarted_node_names_its_indexes() {
    let (mut node, mut random) = (Fixture::new(), Random::new(1));
    node.want(&[tags()]);
    for round in 0..6 {
        node.edit_orders(&mut random, 150, 100);
        node.check_entries(7);
        node.now_ms += 1_500;
        node.settle();
        if round == 2 {
            node = node.reopen(1 << 20);
        }
    }
}

#[test]
fn a_half_built_index_is_not_served_and_misses_no_write_with_or_without_a_crash() {
    let (node, mut random) = (Fixture::new(), Random::new(2));
    // More records than one step indexes.
    node.write((0..4_200).map(|number| node.mint(order(number), value(r#"{"tags": 1}"#), 0)));
    node.settle();
    node.allow_steps(Some(0));
    node.want(&[tags()]);
    node.allow_steps(Some(3));
    assert!(node.store.index_progress(&tags()).is_some_and(|progress| progress > 0.0 && progress < 1.0));
    node.edit_orders(&mut random, 300, 4_200);
    for node in [node.crashed(), node] {
        node.allow_steps(Some(0));
        assert_eq!(node.page_through(10, false), Err(IndexIncomplete));
        node.allow_steps(None);
        node.check_entries(1_000);
    }
}

#[test]
fn a_dropped_index_leaves_nothing_and_is_built_anew() {
    let (node, mut random) = (Fixture::new(), Random::new(3));
    node.edit_orders(&mut random, 150, 100);
    node.want(&[tags()]);
    node.check_entries(50);
    node.settle();
    node.want(&[]);
    node.settle();
    let scope = Scope::Values(tags());
    assert!(node.entries(&scope.prefix()).is_empty() && node.is_complete(&scope).is_none());
    node.edit_orders(&mut random, 150, 100);
    node.want(&[tags()]);
    node.check_entries(50);
}

#[test]
fn the_scrub_restores_a_lost_entry_and_a_damaged_one_is_never_served() {
    let (node, mut random) = (Fixture::new(), Random::new(4));
    node.want(&[tags()]);
    node.edit_orders(&mut random, 150, 100);
    node.check_entries(50);
    node.settle();
    let prefix = Scope::Values(tags()).prefix();
    node.harm(&prefix, 2, |key, _| key.clear());
    node.store.scrub_indexes();
    node.settle();
    node.check_entries(50);
    node.harm(&prefix, 2, |_, value| value[0] ^= 1);
    assert_eq!(node.page_through(50, false), Err(IndexIncomplete));
    node.check_entries(50);
}

#[test]
fn a_replaced_entry_of_a_strong_key_outlives_scrubs_and_restarts_until_it_is_cleared() {
    let (mut node, address) = (Fixture::new(), order(1));
    node.want(&[tags()]);
    node.settle();
    let mut ballot = Ballot::default();
    for tag in ["unpaid", "paid"] {
        ballot = ballot.next(1);
        let content = value(format!(r#"{{"tags": "{tag}"}}"#));
        let version = Version { dot: ballot.dot(), op_id: OpId::NONE, clock: 1, expires: 0, content };
        let record = record::encode(&address, &Object::register_of(Some(version), Register::default())).into();
        let store_key = address.store_key;
        node.write([WriteOperation::Vote { view: view(store_key.id().prefix(BITS)), store_key, record }]);
    }
    let [paid, unpaid] = <[Bytes; 2]>::try_from(node.page_through(9, false).unwrap()).unwrap();
    let leftovers = [Leftover { definition: tags(), entry: unpaid.to_vec() }];
    assert_eq!(node.store.take_leftovers(9), leftovers);

    node = node.reopen(1 << 20);
    assert_eq!(node.store.take_leftovers(9), []);
    node.store.scrub_indexes();
    node.settle();
    assert_eq!(node.page_through(9, false), Ok(vec![paid.clone(), unpaid]));
    assert_eq!(node.store.take_leftovers(9), leftovers);
    node.store.clear_leftovers(leftovers.to_vec());
    wait_until("the leftover is removed", || node.page_through(9, false) == Ok(vec![paid.clone()]));
}

#[test]
fn a_confirmed_epoch_survives_a_restart_but_not_another_build() {
    let mut node = Fixture::new();
    node.want(&[tags()]);
    node.edit_orders(&mut Random::new(5), 150, 100);
    node.settle();
    let confirm = |node: &Fixture, epoch| {
        let (build, _) = node.store.index_build(&tags()).unwrap();
        node.store.confirm_index(&tags(), build, epoch);
        wait_until("it is stored", || node.store.index_build(&tags()) == Some((build, epoch)));
    };
    confirm(&node, 7);
    node = node.reopen(1 << 20);
    let (first, epoch) = node.store.index_build(&tags()).unwrap();
    assert_eq!(epoch, 7);

    node.harm(&Scope::Values(tags()).prefix(), 2, |key, _| key.clear());
    node.store.scrub_indexes();
    node.settle();
    node.store.confirm_index(&tags(), first, 8);
    assert!(node.store.index_build(&tags()).is_some_and(|(build, epoch)| build != first && epoch == 0));
    confirm(&node, 9);
}
