//! Golden tests for cluster layouts: their canonical bytes and hashes, and the Cap'n Proto types in which clients
//! receive them.

use std::collections::BTreeMap;

use capnp::{
    introspect::{Introspect, Type, TypeVariant},
    schema::{EnumSchema, StructSchema},
};
use dynamo::{
    ident::NodeId,
    layout::{
        BucketProperties, ConflictRule, Layout, Level, Member, MemberState, NodeIndex, SLOT_EMPTY,
        spans::{Span, Spans},
    },
};
use schema::kv_capnp::{ring, ring_delta};

use super::{CLUSTER, FROZEN, LAYOUT_HASH, assert_frozen, bytes, hex};

/// The bytes of [`every_variant`]. One line each for the header, electors (Paxos acceptors), members, buckets, spans,
/// slots.
const EVERY_VARIANT: &str = "
    02 000102030405060708090a0b0c0d0e0f 0000000000000002 0000000000000009 77777777777777777777777777777777 01 03
    00000001 0001
    00000005
      00000000000000000000000000000001 00 00000064 00000001 61 00000001 78 00000002 00000003 613a31 00000007 5b3a3a315d3a31
      00000000000000000000000000000002 00 000000c8 00000001 62 00000001 79 00000001 00000003 623a31
      00000000000000000000000000000003 01 0000012c 00000001 63 00000001 78 00000001 00000003 633a31
      00000000000000000000000000000004 02 00000190 00000001 64 00000001 79 00000001 00000003 643a31
      00000000000000000000000000000005 03 000001f4 00000001 65 00000001 7a 00000001 00000003 653a31
    00000004
      00000001 6b 00 00 00 00
      00000001 6c 01 01 03 01
      00000001 6d 02 00 00 02
      00000001 6e 03 02 00 00
    00000002
      00000000 0000000000000004 0000000000000004
      00000001 0000000000000009 0000000000000007
    0000 0001 ffff  0001 0000 ffff";

/// A layout with every member state, level and conflict rule, a stable and a moving partition, and empty slots.
fn every_variant() -> Layout {
    let member = |number: u32, state, name: &str, zone: &str, addresses: &[&str]| Member {
        id: NodeId(number.into()),
        name: name.to_owned(),
        zone: zone.to_owned(),
        weight: 100 * number,
        addresses: addresses.iter().map(|&address| address.to_owned()).collect(),
        state,
    };
    let bucket =
        |name: &str, level, r, w, conflict_rule| (name.to_owned(), BucketProperties { level, r, w, conflict_rule });
    Layout {
        cluster: 0x000102030405060708090a0b0c0d0e0f,
        generation: 2,
        epoch: 9,
        parent_hash: [0x77; 16],
        partition_bits: 1,
        replicas: 3,
        electors: vec![NodeIndex(1)],
        members: vec![
            member(1, MemberState::Active, "a", "x", &["a:1", "[::1]:1"]),
            member(2, MemberState::Active, "b", "y", &["b:1"]),
            member(3, MemberState::Leaving, "c", "x", &["c:1"]),
            member(4, MemberState::Lost, "d", "y", &["d:1"]),
            member(5, MemberState::Gone, "e", "z", &["e:1"]),
        ],
        buckets: BTreeMap::from([
            bucket("k", Level::One, 0, 0, ConflictRule::Siblings),
            bucket("l", Level::Available, 1, 3, ConflictRule::LastWriterWins),
            bucket("m", Level::Quorum, 0, 0, ConflictRule::Strong),
            bucket("n", Level::All, 2, 0, ConflictRule::Siblings),
        ]),
        spans: Spans::from_partitions([Span::stable(4), Span { since: 9, oldest: 7 }]),
        slots: vec![0, 1, SLOT_EMPTY, 1, 0, SLOT_EMPTY],
    }
}

#[test]
fn a_layout_with_every_variant_is_frozen() {
    let (layout, golden) = (every_variant(), bytes(EVERY_VARIANT));
    assert_frozen("the encoded layout", hex(&layout.encode()), hex(&golden));
    assert_frozen("the layout's hash", hex(&layout.hash()).as_str(), "cf1a255950e0f318ce3d64d3ac04ee9e");
    assert_frozen("the decoded layout", Layout::decode(&golden), Ok(layout));
}

/// A new variant would leave the golden bytes as they are, so decoding must go on rejecting the next number.
#[test]
fn the_layouts_enums_have_no_further_variant() {
    for (what, last, next) in [
        ("member state", "05 03 000001f4", "05 04 000001f4"),
        ("level", "6e 03 02 00 00", "6e 04 02 00 00"),
        ("conflict rule", "6d 02 00 00 02", "6d 02 00 00 03"),
    ] {
        let decoded = Layout::decode(&bytes(&EVERY_VARIANT.replace(last, next)));
        assert!(decoded.is_err(), "there is a new {what}: {FROZEN}");
    }
}

#[test]
fn a_captured_layout_is_frozen() {
    let golden = include_bytes!("layout.bin");
    let layout = Layout::decode(golden).expect(FROZEN);
    let header = (layout.cluster, layout.epoch, layout.partitions(), layout.replicas);
    assert_frozen("the layout's header", header, (CLUSTER, 3, 256, 3));
    let names: Vec<_> = layout.members.iter().map(|member| member.name.as_str()).collect();
    assert_frozen("the members", names, vec!["n1", "n2", "n3", "n4"]);
    assert_frozen("the owners", layout.owners(146).map(|owner| owner.0).collect(), vec![2, 3, 1]);
    let rules = ["profiles", "strong"].map(|name| layout.bucket(name).conflict_rule);
    assert_frozen("the conflict rules", rules, [ConflictRule::LastWriterWins, ConflictRule::Strong]);
    assert_frozen("the encoded layout", hex(&layout.encode()), hex(golden));
    assert_frozen("the layout's hash", hex(&layout.hash()).as_str(), LAYOUT_HASH);
}

/// `release::schema` checks that no field goes or changes its type; this checks that none is added.
#[test]
fn the_ring_that_clients_get_has_no_new_field_or_enum_value() {
    let golden = BTreeMap::from([
        (0xce173d8a90f5b642, 12), // Ring
        (0xf2c61a7d08b9e354, 15), // RingDelta
        (0xda50f7b81e39c264, 8),  // Member
        (0xcd0952e8b1f7a364, 2),  // NodeChange
        (0x8f94a2d6e7b01c35, 3),  // Page
        (0xeb62f07a9c41d835, 3),  // Span
        (0x9b37f60de5c2a481, 2),  // SpanKind
        (0xf68bc1e4d0a29573, 3),  // BucketProperties
        (0xb27e5f90c8d1a346, 3),  // ConflictRule
        (0xf2708e5da4c1b693, 5),  // Consistency; only operations set `forUpdate`
        (0xe9c81d30b6f2a745, 5),  // Level
    ]);
    let mut found = BTreeMap::new();
    count_items(ring::Owned::introspect(), &mut found);
    count_items(ring_delta::Owned::introspect(), &mut found);
    assert!(found == golden, "items by type id are {found:x?}, not {golden:x?}: {FROZEN}");
}

/// Records, by type id, the number of fields or enum values of a type and of every type that it contains.
fn count_items(of: Type, counts: &mut BTreeMap<u64, u16>) {
    match of.which() {
        TypeVariant::Struct(raw) => {
            let schema = StructSchema::new(raw);
            let fields = schema.get_fields().expect("a struct has fields");
            if counts.insert(schema.get_proto().get_id(), fields.len()).is_none() {
                fields.iter().for_each(|field| count_items(field.get_type(), counts));
            }
        }
        TypeVariant::Enum(raw) => {
            let schema = EnumSchema::new(raw);
            counts.insert(schema.get_proto().get_id(), schema.get_enumerants().expect("an enum has values").len());
        }
        TypeVariant::List(element) => count_items(element, counts),
        _ => {}
    }
}
