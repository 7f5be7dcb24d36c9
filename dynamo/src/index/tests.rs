//! Tests the order of entries, which entries a value has, and when the owners' listings suffice.

use alloc::{format, string::ToString, vec};

use bytes::Bytes;

use super::{
    entry::Unindexable,
    query::{Coverage, Listing, Query},
    upkeep::{EntryChange, Leftover, Leftovers},
    *,
};
use crate::{
    group::{self, Item, OwnerList},
    ident::OpId,
    layout::Layout,
    operation::Address,
    random::Random,
    range_read::Required,
    record,
    version::{Actor, Content, Dot, Object, Version, put::ReadContext},
};

fn index(fields: &[&str]) -> Definition {
    let fields = fields.iter().map(ToString::to_string).collect();
    Definition { bucket: "orders".into(), name: "due".into(), fields, is_grouped: false }
}

fn field(json: &str) -> Vec<u8> {
    index(&["a"]).fields_of(format!(r#"{{"a": {json}}}"#).as_bytes()).unwrap().remove(0)
}

/// A record with these values and their expiries as siblings.
fn record_of(address: &Address, values: &[(&str, u64)]) -> Vec<u8> {
    let mut object = Object::new();
    for (actor, &(value, expires)) in (1..).zip(values) {
        let content = Content::Value { bytes: Bytes::copy_from_slice(value.as_bytes()), hash: 0 };
        let dot = Dot { actor: Actor(actor), seq: 1 };
        object.put(&ReadContext::default(), Version { dot, op_id: OpId::NONE, clock: 1, expires, content });
    }
    record::encode(address, &object)
}

fn entry_of(definition: &Definition, key: &'static str, value: &str) -> Vec<u8> {
    let record = record_of(&Address::named("orders", None, key.into()), &[(value, 0)]);
    definition.entries_of_record(&record).into_keys().next().unwrap()
}

fn query(equal: &[&str], start: Option<&str>, end: Option<&str>) -> Result<Query, Failure> {
    let range = group::Query { bucket: "orders".into(), limit: 10, ..group::Query::default() };
    let mut query = Query { range, ..Query::default() };
    query.restrict(&equal.iter().map(ToString::to_string).collect::<Vec<_>>(), start, end).map(|()| query)
}

#[test]
fn fields_sort_by_type_and_then_by_value() {
    let ascending = r#"null false true -1e30 -10 -9.5 -9 -0.011 -0.01 0 1e-30 0.5 1 1.05 1.5 9007199254740992
        9007199254740993 1e30 "" "\u0000" "1" "a" "a\u0000" "ab" "é" "\ud800" "🦀""#;
    let fields: Vec<_> = ascending.split_whitespace().map(field).collect();
    assert!(fields.is_sorted_by(|one, other| one < other));
    for (one, other) in [("1", "1.00"), ("1", "10e-1"), ("0", "-0.0e9"), ("120", "1.2E+2"), (r#""é""#, r#""\u00e9""#)]
    {
        assert_eq!(field(one), field(other));
    }
}

#[test]
fn decimals_sort_like_their_exact_values() {
    let mut random = Random::new(1);
    let mut number = || {
        let (mantissa, exponent) = (i128::from(random.below(4_001)) - 2_000, random.below(8) as u32);
        (mantissa * 10_i128.pow(exponent), field(&format!("{mantissa}e{}", i64::from(exponent) - 4)))
    };
    for _ in 0..5_000 {
        let (one, other) = (number(), number());
        assert_eq!(one.0.cmp(&other.0), one.1.cmp(&other.1), "{} and {}", one.0, other.0);
    }
}

#[test]
fn a_value_has_an_entry_for_each_combination_of_its_elements() {
    let count = |value: &str| index(&["tags", "lines.sku"]).fields_of(value.as_bytes()).map(|all| all.len());
    for (value, expected) in [
        (r#"{"tags": "a", "lines": {"sku": 1}}"#, 1),
        (r#"{"tags": ["a", "b", "a"], "lines": [{"sku": 1}, {"sku": [2, 3]}, 4]}"#, 6),
        (r#"{"tags": ["a", "b"], "lines": []}"#, 2),
        ("\u{feff} {\"\\udc00\": 1, \"t\\u0061gs\" : null}\r\n", 1),
        (r#"{"tags": {}, "lines": {"sku": 1}}"#, 0),
        (r#"["tags"]"#, 0),
        (r#"{"tags": "a""#, 0),
    ] {
        assert_eq!(count(value), Ok(expected), "{value}");
    }
    let tags = |tags: usize| count(&format!(r#"{{"tags": {:?}}}"#, (0..tags).collect::<Vec<_>>()));
    assert_eq!([tags(256), tags(257)], [Ok(256), Err(Unindexable::TooManyEntries)]);
    let long = |bytes: usize| count(&format!(r#"{{"tags": "{}"}}"#, "a".repeat(bytes)));
    assert_eq!([long(1_024), long(1_025)], [Ok(1), Err(Unindexable::TooLong)]);
    let wide = format!(r#"{{"tags": {:?}, "lines": {{"sku": "{}"}}}}"#, (0..40).collect::<Vec<_>>(), "a".repeat(900));
    assert_eq!(count(&wide), Err(Unindexable::TooManyEntries));
    assert_eq!(count(r#"{"tags": 1e99999999999}"#), Err(Unindexable::HugeExponent));
}

#[test]
fn every_sibling_has_entries_with_the_latest_expiry_that_name_their_key() {
    let long = format!(r#"{{"a": "{}"}}"#, "a".repeat(2_000));
    let values = [(r#"{"a": [1, 2]}"#, 70), (r#"{"a": [2, 3]}"#, 50), (r#"{"a": 3}"#, 0), (&long, 9)];
    for (group, is_grouped) in [(None, false), (Some(&b"ann"[..]), false), (Some(b"ann"), true)] {
        let definition = Definition { is_grouped, ..index(&["a", "b"]) };
        let address = Address::named("orders", group, "k\0".into());
        let entries = definition.entries_of_record(&record_of(&address, &values));
        assert_eq!(entries.values().copied().collect::<Vec<_>>(), [9, 70, 70, 0]);
        assert!(entries.keys().all(|entry| definition.address(entry).as_ref() == Some(&address)));
        let yielded = entries.keys().map(|entry| definition.yields(br#"{"a": 2}"#, entry).unwrap());
        assert!(yielded.eq([false, false, true, false]));
    }
    let plain = record_of(&Address::named("orders", None, "k".into()), &values);
    assert!(Definition { is_grouped: true, ..index(&["a"]) }.entries_of_record(&plain).is_empty());
    assert!(Definition { bucket: "order".into(), ..index(&["a"]) }.entries_of_record(&plain).is_empty());
}

#[test]
fn a_range_stays_within_its_prefix_and_its_type() {
    let values = ["null", "-1", "5", "7", r#""5""#].map(|at| format!(r#"{{"user": "ann", "at": {at}}}"#));
    let others = [r#"{"user": "ann"}"#, r#"{"user": "anna", "at": 5}"#];
    let entries =
        values.iter().map(|value| &**value).chain(others).map(|it| entry_of(&index(&["user", "at"]), "k", it));
    let matches = |equal: &[&str], start, end| {
        let range = query(equal, start, end).unwrap().range;
        (0..).zip(entries.clone()).filter(|(_, entry)| range.contains(entry)).map(|(at, _)| at).collect::<Vec<u8>>()
    };
    assert_eq!(matches(&[], None, None), [0, 1, 2, 3, 4, 5, 6]);
    assert_eq!(matches(&[r#""ann""#], None, None), [0, 1, 2, 3, 4, 5]);
    assert_eq!(matches(&[r#""ann""#], Some("5"), None), [2, 3]);
    assert_eq!(matches(&[r#""ann""#], None, Some("7")), [1, 2]);
    assert_eq!(matches(&[r#""ann""#, "5.0"], None, None), [2]);
    assert!(query(&[], Some("1"), Some(r#""2""#)).is_err() && query(&["[1]"], None, None).is_err());
    assert!(query(&["1", "2"], Some("3"), None).unwrap().check(&index(&["user", "at"])).is_err());
}

#[test]
fn a_page_needs_a_majority_of_every_partition_and_reads_what_owners_dispute() {
    let (layout, definition) = (Layout::round_robin(3, 1, 3), index(&["a"]));
    let item = |key, digest, siblings| Item {
        digest,
        siblings,
        ..Item::new(entry_of(&definition, key, r#"{"a": 1}"#).into())
    };
    let listing =
        |covered, items| Listing { covered, list: OwnerList { items, ..OwnerList::default() }, rejects: vec![] };
    let query = query(&[], None, None).unwrap();
    let mut coverage = Coverage::new(&layout, Arc::new(definition.clone()), &query, Required::Majority);
    let same = [item("agreed", 1, 1), item("hidden", 2, 0), item("strong", 0, 1)];
    coverage.add(listing(vec![0, 1], [&same[..], &[item("x differs", 3, 1), item("y only here", 4, 1)]].concat()));
    coverage.add(listing(vec![], vec![]));
    assert!(!coverage.is_complete());
    coverage.add(listing(vec![0, 1], [&same[..], &[item("x differs", 5, 1)]].concat()));
    assert!(coverage.is_complete());
    let entries = coverage.finish().entries;
    let verdicts: Vec<_> = entries.iter().map(|(item, address)| (&address.key[..], item.digest != 0)).collect();
    assert_eq!(verdicts, [(&b"agreed"[..], true), (b"strong", false), (b"x differs", false), (b"y only here", false)]);
}

#[test]
fn definitions_travel_in_the_shared_settings_and_keep_their_bytes() {
    let (mut settings, definition) = (Settings::default(), index(&["a"]));
    definition.store(&mut settings, 1, NodeId(1));
    assert_eq!(settings.get("index.orders/due"), Some(&b"\0\0\0\x06orders\0\0\0\x03due\0\0\0\x01\0\0\0\x01a\0"[..]));
    assert_eq!(
        entry_of(&index(&["a", "b"]), "k", r#"{"a": -1.5, "b": "a"}"#),
        b"\x06\xbf\xff\xff\xff84\xff\0\x09b\0\x02k"
    );
    assert_eq!(definition.hash(), 3_102_037_146_577_787_688);
    let catalog = Catalog::of(&settings.shared());
    assert!(catalog.contains(&definition) && catalog.check_addition(&definition).is_ok());
    assert_eq!(catalog.check_addition(&index(&["b"])).unwrap_err().code, ErrorCode::Conflict);
    for fields in [&[][..], &["a", "a"], &["a."], &["a", "b", "c", "d", "e"]] {
        assert_eq!(index(fields).check().unwrap_err().code, ErrorCode::InvalidRequest);
    }
    definition.remove(&mut settings, 1, NodeId(1));
    assert!(Catalog::of(&settings).is_empty());
}

#[test]
fn a_replaced_entry_is_removed_unless_its_key_is_strong() {
    let (definition, address) = (index(&["a"]), Address::named("orders", None, "k".into()));
    let changes = |before, after, is_strong| {
        let [before, after] = [before, after].map(|value| {
            let record = Bytes::from(record_of(&address, &[value]));
            let object = record::decode_of(&address, &record).unwrap();
            record::encode(&address, &if is_strong { object.into_register() } else { object })
        });
        definition
            .changes(Some(&before), Some(&after))
            .entries
            .into_iter()
            .map(|(_, change)| change)
            .collect::<Vec<_>>()
    };
    let (one, two) = (r#"{"a": 1}"#, r#"{"a": 2}"#);
    assert_eq!(changes((one, 0), (two, 9), false), [EntryChange::Put(9), EntryChange::Remove]);
    assert_eq!(changes((one, 0), (two, 9), true), [EntryChange::Extend(9), EntryChange::Leave]);
    assert_eq!(changes((one, 9), (one, 5), false), [EntryChange::Put(5)]);
    assert_eq!(changes((one, 9), (one, 5), true), [EntryChange::Leave]);
    assert_eq!(changes((one, 5), (one, 0), true), [EntryChange::Extend(0)]);
    assert_eq!(changes((one, 5), (r#"{"a": 1, "b": 2}"#, 5), true), []);
}

#[test]
fn only_a_read_that_began_after_an_entry_was_last_left_clears_it() {
    let leftover = |entry: u8| Leftover { definition: Arc::new(index(&["a"])), entry: vec![entry] };
    let mut queue = Leftovers::default();
    (1..=4).for_each(|entry| queue.leave(leftover(entry)));
    assert_eq!(queue.take(3), [1, 2, 3].map(leftover));
    queue.leave(leftover(1));
    queue.recall(leftover(2));
    (1..=4).for_each(|entry| queue.clear(leftover(entry)));
    queue.leave(leftover(3));
    assert_eq!([queue.pop_cleared(), queue.pop_cleared()], [Some(leftover(2)), None]);
    assert_eq!([queue.take(3), queue.take(3)], [vec![leftover(4)], [1, 3, 4].map(leftover).to_vec()]);
}

#[test]
fn the_names_of_dropped_indexes_are_bounded_and_can_be_used_again() {
    let named = |number: usize| Definition { name: format!("{number}"), ..index(&["a"]) };
    for (dropped, expected) in [(255, [true, true]), (256, [false, true]), (6_000, [false, false])] {
        let mut settings = Settings::default();
        (0..dropped).for_each(|number| named(number).remove(&mut settings, 1, NodeId(1)));
        let has_room = |number| [true, false].map(|is_owned| named(number).check_room(&settings, |_| is_owned).is_ok());
        assert_eq!((has_room(dropped), has_room(0)), (expected, [true, true]), "{dropped}");
    }
}
