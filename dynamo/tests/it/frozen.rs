//! Tests that stored state and messages between nodes keep the exact bytes that released nodes write and expect.

use std::{fmt::Debug, sync::Arc};

use dynamo::{
    acceptor::{AcceptedLayout, Acceptor, Ballot},
    access::{AccessTable, Limits, Right, Role, Token, User},
    codec::Codec,
    ident::{NodeId, StoreKey},
    layout::{BucketProperties, ConflictRule, Level, Member, MemberState, NodeIndex, View},
    reap::{Clearances, Horizon, Mark, Reply, Request, Rules, Scope, Step, Tally, Ticket},
    settings::Settings,
    staging::{Change, StagedChanges, Timestamp},
};
use xxhash_rust::xxh3::xxh3_128;

const TICKET: Ticket = Ticket { process: 1, number: 2 };
const VIEW: View = View { prefix: 5, bits: 6, lo: 7, hi: 8 };

/// `8:14` is the number 14 in eight big-endian bytes, `14` is one byte, and anything else is text after its length.
fn bytes(fields: &str) -> Vec<u8> {
    let field = |field: &str| {
        let (width, number) = field.split_once(':').unwrap_or(("1", field));
        match (width.parse::<usize>(), number.parse::<u128>()) {
            (Ok(width), Ok(number)) => number.to_be_bytes()[16 - width..].to_vec(),
            _ => [&(field.len() as u32).to_be_bytes(), field.as_bytes()].concat(),
        }
    };
    fields.split_whitespace().flat_map(field).collect()
}

macro_rules! assert_frozen {
    ($type:ty, $value:expr, $fields:expr) => {{
        let value = $value;
        assert_eq!(value.encode(), bytes($fields), "{value:?}");
        assert_eq!(<$type>::decode(&bytes($fields)).unwrap(), value);
    }};
}

fn key() -> StoreKey {
    StoreKey(bytes("16:1 16:2").try_into().unwrap())
}

#[test]
fn requests_of_audits() {
    let open = |region_term, rules| Request::Open { epoch: 14, region_term, departures: Arc::default(), rules };
    let rules = |custody_term| Rules { custody_term, has_ordered_notes: true };
    for (request, fields) in [
        (Request::Clock, "0"),
        (open(0, rules(None)), "8 8:0 8:14 0 1 4:8 8:0"),
        (open(3, rules(Some(21))), "8 8:3 8:14 1 8:21 1 4:8 8:0"),
        (Request::Poll { ticket: TICKET }, "3 8:1 8:2"),
        (Request::Confirm { view: VIEW, records: vec![(key(), 15)] }, "4 4:5 6 8:7 8:8 4:1 16:1 16:2 16:15"),
        (Request::Remove { view: VIEW, clock: 16, records: vec![] }, "5 8:16 4:5 6 8:7 8:8 4:0"),
        (Request::Hurry { full: vec!["c*".into()] }, "7 4:1 c*"),
    ] {
        assert_frozen!(Request, request, fields);
    }
}

#[test]
fn steps_of_audits() {
    let horizon = Horizon { expired: 10, written: 11 };
    let sweep =
        |scope, blocked: &[u32]| Step::Sweep { scope, horizon, salt: 12, blocked: blocked.iter().copied().collect() };
    let pressure = Scope::Pressure { caches: vec!["a".into()], full: vec!["b".into(), "c".into()] };
    let notes = "8:9 4:1 4:3 8:77 4:1 4:0 8:5";
    let Ok(Reply::Fenced(decoded)) = Reply::decode(&bytes(&format!("6 {notes}"))) else { panic!("no notes") };
    assert!(decoded.covers(2, &key()) && !decoded.covers(1, &key()));
    assert_frozen!(Reply, Reply::Fenced(decoded.clone()), &format!("6 {notes}"));
    for (step, fields) in [
        (sweep(Scope::All, &[]), "0 8:10 8:11 8:12 0"),
        (sweep(Scope::Bucket("carts".into()), &[]), "0 8:10 8:11 8:12 1 carts"),
        (sweep(Scope::Key(key()), &[]), "0 8:10 8:11 8:12 2 16:1 16:2"),
        (sweep(pressure, &[1, 2, 128]), "5 8:10 8:11 8:12 4:2 4:0 8:6 4:2 8:1 3 4:1 a 4:2 b c"),
        (Step::Begin { salt: 13 }, "1 8:13"),
        (Step::Release { notes: Arc::new(decoded) }, &format!("4 {notes}")),
        (Step::DrainTo { number: 18 }, "6 8:18"),
        (Step::FenceExcept { absent: Arc::new([(NodeIndex(19), 20)].into()) }, "7 4:1 2:19 8:20"),
    ] {
        assert_frozen!(Request, Request::Start { ticket: TICKET, step }, &format!("2 8:1 8:2 {fields}"));
    }
}

#[test]
fn replies_of_audits() {
    let opened = |mark| Reply::Opened { ticket: TICKET, wall_ms: 3, is_stable: true, mark };
    let tally = Tally {
        due: 1,
        due_bytes: 2,
        differing: 3,
        noted: 4,
        removed: 5,
        removed_bytes: 6,
        moving: 7,
        ..Tally::default()
    };
    for (reply, fields) in [
        (Reply::Clock(5), "0 8:5"),
        (opened(4), "9 8:1 8:2 8:3 1 8:4"),
        (Reply::Working, "2"),
        (Reply::Counted(Tally { has_more: true, ..tally }), "3 8:1 8:2 8:3 8:4 8:5 8:6 8:7 1"),
        (Reply::Counted(Tally { has_pins: true, ..tally }), "8 8:1 8:2 8:3 8:4 8:5 8:6 8:7 0 1 8:0"),
        (Reply::Counted(Tally { demoted: 8, ..tally }), "8 8:1 8:2 8:3 8:4 8:5 8:6 8:7 0 0 8:8"),
        (Reply::Begun, "4"),
        (Reply::Drained(Mark { process: 3, count: 4 }), "5 8:3 8:4"),
        (Reply::Records(vec![true, false]), "7 4:2 1 0"),
    ] {
        assert_frozen!(Reply, reply, fields);
    }
}

#[test]
fn clearances() {
    let mut stored = Settings::default();
    stored.set_versioned("audit.cleared", bytes("8:1 8:2 8:3 4:2  2:4 0 8:5 8:6  2:7 1 8:8 8:9 4:1 4:0 8:3"), 3);
    let clearances = Clearances::of(&stored).unwrap();
    assert_eq!(clearances.epochs().collect::<Vec<_>>(), [9, 2]);
    let mut written = Settings::default();
    clearances.store(&mut written);
    assert_eq!(written, stored);
}

#[test]
fn staged_changes() {
    let node = NodeId(7);
    let addresses = vec!["h:1".to_owned()];
    let member = Member {
        id: node,
        name: "n".into(),
        zone: "z".into(),
        weight: 100,
        addresses: addresses.clone(),
        state: MemberState::Active,
    };
    let properties = BucketProperties { level: Level::All, r: 1, w: 2, conflict_rule: ConflictRule::LastWriterWins };
    for (change, key, fields) in [
        (Change::Join(member), "0 16:7", "0 16:7 0 4:100 n z 4:1 h:1"),
        (Change::Leave(node), "0 16:7", "1 16:7"),
        (Change::Reweight { node, weight: 50 }, "3 16:7", "4 16:7 4:50"),
        (Change::Zone { node, zone: "z".into() }, "4 16:7", "5 16:7 z"),
        (Change::Addresses { node, addresses }, "5 16:7", "6 16:7 4:1 h:1"),
        (Change::Bucket { name: "b".into(), properties }, "6 b", "7 b 3 1 2 1"),
        (Change::Replicas(5), "7", "8 5"),
        (Change::PartitionBits(9), "8", "9 9"),
    ] {
        let mut staged = StagedChanges::default();
        staged.clear(Timestamp { clock: 1, node: NodeId(2) });
        staged.stage(change, Timestamp { clock: 3, node: NodeId(4) }).unwrap();
        assert_frozen!(StagedChanges, staged, &format!("1 1 8:1 16:2 4:1 {key} 8:3 16:4 1 {fields}"));
    }
    // These also stage the old node's leave.
    for (change, fields) in [
        (Change::Replace { old: NodeId(6), new: node }, "1 16:7 8:3 16:4 1 2 16:6 16:7"),
        (Change::Lost(NodeId(6)), "2 16:6 8:3 16:4 1 3 16:6"),
    ] {
        let mut staged = StagedChanges::default();
        staged.stage(change, Timestamp { clock: 3, node: NodeId(4) }).unwrap();
        assert_frozen!(StagedChanges, staged, &format!("1 0 4:2  0 16:6 8:3 16:4 1 1 16:6  {fields}"));
    }
    let undone = bytes("1 0 4:1 7 8:3 16:4 0");
    assert_eq!(StagedChanges::decode(&undone).unwrap().encode(), undone);
}

#[test]
fn acceptors() {
    let sealed = |fields| [vec![1], xxh3_128(&bytes(fields)).to_be_bytes().into(), bytes(fields)].concat();
    assert_eq!(Acceptor::new(4).encode(), sealed("8:5 8:0 16:0 0 0"));
    assert_eq!(Acceptor::restore(4, Some(b"damaged")).encode(), sealed("8:5 8:0 16:0 1 0"));
    let stored = sealed("8:5 8:3 16:4 0 1 8:1 16:2 97 98");
    let acceptor = Acceptor::decode(&stored).unwrap();
    assert_eq!(acceptor.encode(), stored);
    assert_shows(&acceptor, &AcceptedLayout { ballot: Ballot { round: 1, proposer: NodeId(2) }, layout: "ab".into() });
}

fn assert_shows(whole: &impl Debug, part: &impl Debug) {
    assert!(format!("{whole:?}").contains(&format!("{part:?}")), "{whole:?}");
}

#[test]
fn users() {
    let stamp = "8:9 16:1";
    let table = |format, stored, causality| {
        format!(
            "{format} 4:1 ann 8:8 16:1 {stamp} 1 4:10 8:11 {stored}
             4:3  0 2 b* {stamp} 1 8:0 {causality}  1 16:0 16:0 {stamp} 1 8:13 {causality}  2 {stamp} 1 8:0 {causality}
             4:2  b {stamp} 1 4:14 8:15 8:16  c {stamp} 0
             4:1  e {stamp} 1 ann"
        )
    };
    let causal = table(4, "8:12", "8:2 4:1 16:3 8:4");
    let options = format!("4:1 b {stamp} 1 8:5  4:1 b {stamp} 1  4:1 b {stamp} 0  4:0  4:1 b {stamp} 1 8:17");
    for (fields, stored_bytes) in [
        (table(2, "", ""), 0),
        (table(3, "8:12", ""), 12),
        (format!("{causal} 0"), 12),
        (format!("{causal} 1 8:1 16:1 16:6 {options}"), 12),
    ] {
        let table = AccessTable::decode(&bytes(&fields)).unwrap();
        assert_eq!(table.encode(), bytes(&fields));
        let ann = User {
            rights: vec![Right { role: Role::Owner, buckets: "b*".into() }],
            tokens: vec![Token { hash: [0; 32], expires_ms: 13 }],
            limits: Limits { operations: 10, bytes: 11, stored_bytes },
            is_token_only: true,
        };
        assert_eq!(table.user("ann"), Some(&ann));
        assert_eq!(table.operator_limits("b"), Limits { operations: 14, bytes: 15, stored_bytes: 16 });
        if fields.ends_with(&options) {
            let storage = table.bucket_storage("b");
            assert_eq!((table.own_max_bytes("b"), storage.feed_ms), (Some(5), 17));
            assert_eq!((storage.evicts, storage.compresses, storage.is_protected), (true, false, false));
        }
    }
}
