//! Tests for the watch log: which writes are logged, which are evicted, and what a reader sees in each case.

use alloc::{format, string::String, vec::Vec};

use bytes::Bytes;

use super::{LATE_MS, LoggedWrite, READ_MAX, ReadFrom, WriteLog};
use crate::{
    hlc,
    ident::{OpId, OpTag, WriteId},
    layout::View,
    operation::Address,
    record,
    replica::{MergeKind, MergeReport, Minted, ReplicaReply, WriteOperation},
    version::{Actor, Content, Dot, Object, Version},
    watch::late_writes,
};

type Log = WriteLog<LoggedWrite>;

const NOW_MS: u64 = 1_000_000;
const OP_ID: OpId = OpId { client: 1, sequence: 1 };

fn write(bucket: &str, key: &str) -> LoggedWrite {
    let address = Address::new(Bytes::copy_from_slice(bucket.as_bytes()), Bytes::copy_from_slice(key.as_bytes()));
    let mut object = Object::new();
    let (dot, clock) = (Dot { actor: Actor(1), seq: 1 }, hlc::clock_of(NOW_MS));
    object.add(Version { dot, op_id: OP_ID, clock, expires: 0, content: Content::Tombstone });
    LoggedWrite::received(address.store_key, &record::encode(&address, &object), true)
}

/// A log with capacity for four writes, after appending `writes`. Each is a one-letter bucket and a one-letter key.
fn log_of(writes: &[&str]) -> Log {
    let mut log = Log::new(7, 4 * write("b", "k").bytes(), true, NOW_MS);
    writes.iter().for_each(|name| log.append(write(&name[..1], &name[1..]), NOW_MS));
    log
}

fn keys(log: &Log, bucket: Option<&str>, from: ReadFrom) -> (u64, String, u64) {
    let excerpt = log.read(bucket.map(str::as_bytes), from);
    let keys = excerpt.writes.iter().map(|(_, write)| char::from(write.change().unwrap().key[0]));
    (excerpt.from, keys.collect(), excerpt.next)
}

#[test]
fn a_reader_continues_where_it_stopped() {
    let log = log_of(&["xa", "yb", "xc"]);
    assert_eq!(keys(&log, None, ReadFrom::After(0)), (0, "abc".into(), 3));
    assert_eq!(keys(&log, Some("x"), ReadFrom::After(1)), (1, "c".into(), 3));
    assert_eq!(keys(&log, None, ReadFrom::Time(NOW_MS)), (0, "abc".into(), 3));
    for from in [ReadFrom::Now, ReadFrom::After(9), ReadFrom::Time(NOW_MS + 1)] {
        assert_eq!(keys(&log, None, from), (3, String::new(), 3));
    }
}

#[test]
fn a_busy_bucket_leaves_no_gap_in_others() {
    let log = log_of(&["qa", "xb", "xc", "xd", "xe", "xf"]);
    assert_eq!(keys(&log, Some("q"), ReadFrom::After(0)), (0, "a".into(), 6));
    assert_eq!(keys(&log, Some("unused"), ReadFrom::After(0)), (0, String::new(), 6));
    assert_eq!(keys(&log, Some("x"), ReadFrom::After(0)), (3, "def".into(), 6));
    assert_eq!(keys(&log, None, ReadFrom::After(0)).0, 3);
}

#[test]
fn idle_buckets_leave_half_of_the_log_to_a_busy_one() {
    let mut log = Log::new(7, 1_000 * write("b00", "k").bytes(), true, NOW_MS);
    (0..2_000).for_each(|at| log.append(write(&format!("b{:02}", at / 20), "k"), NOW_MS));
    (0..2_000).for_each(|_| log.append(write("new", "k"), NOW_MS));
    assert!(log.read(Some(b"new"), ReadFrom::After(0)).writes.len() >= 500);
}

#[test]
fn a_long_log_is_read_in_parts() {
    let mut log = Log::new(7, usize::MAX, true, NOW_MS);
    (0..=READ_MAX).for_each(|_| log.append(write("b", "k"), NOW_MS));
    let excerpt = log.read(None, ReadFrom::After(0));
    assert_eq!((excerpt.writes.len(), excerpt.next + 1), (READ_MAX, excerpt.last));
}

#[test]
fn a_log_after_a_crash_begins_with_a_gap() {
    assert_eq!(Log::new(7, 1_000, false, NOW_MS).read(None, ReadFrom::After(0)).from, 1);
}

#[test]
fn a_copy_with_which_a_node_catches_up_is_no_news() {
    let copy = write("b", "k");
    assert!(copy.is_news(NOW_MS + LATE_MS) && !copy.is_news(NOW_MS + LATE_MS + 1));
}

#[test]
fn a_notice_has_the_clock_of_its_write_until_the_log_forgets_it() {
    for (others, clock) in [(0, hlc::clock_of(NOW_MS)), (100, 0)] {
        let mut log = log_of(&["bk"]);
        (0..others).for_each(|key| log.append(write("b", &format!("{key}")), NOW_MS));
        log.append(write("b", "k").as_notice(MergeKind::Retry(OpTag::of(OP_ID).unwrap())).unwrap(), NOW_MS);
        assert_eq!(log.read(None, ReadFrom::After(0)).writes.pop().unwrap().1.logged_clock, clock);
    }
}

#[test]
fn a_notice_names_the_operation_of_its_write_and_survives_a_restart() {
    let (write, mut log, mut saved) = (write("b", "k"), log_of(&[]), Vec::new());
    log.append(write.as_notice(MergeKind::Retry(OpTag::of(OP_ID).unwrap())).unwrap(), NOW_MS);
    log.encode(&mut saved);
    let (position, loaded) =
        Log::decode(&saved, 1 << 20).unwrap().read(Some(b"b"), ReadFrom::After(0)).writes.remove(0);
    let notice = loaded.notice(position).unwrap();
    assert_eq!(notice.operation, write.change().unwrap().operation());
    assert_eq!((loaded.change(), write.notice(position)), (None, None));
}

#[test]
fn a_write_that_reaches_a_replica_late_is_logged_and_a_repair_is_not() {
    for (kind, is_write) in [(MergeKind::Write, true), (MergeKind::Repair, false)] {
        let (LoggedWrite { store_key, record, .. }, mut writes) = (write("b", "k"), Vec::new());
        let view = View { bits: 0, prefix: 0, lo: 1, hi: 1 };
        let merge = WriteOperation::Merge { view, store_key, record, kind };
        LoggedWrite::of_record(&merge, &ReplicaReply::Stored, &MergeReport::default(), &mut writes);
        assert_eq!(writes[0].is_news(NOW_MS + LATE_MS + 1), is_write);
    }
}

#[test]
fn a_rebuild_is_logged_like_a_repair() {
    let (copy, mut writes) = (write("b", "k"), Vec::new());
    let (view, record) = (View { bits: 0, prefix: 0, lo: 1, hi: 1 }, Some(copy.record.clone()));
    let rebuild = WriteOperation::Rebuild { view, store_key: copy.store_key, record, ballot_base: 0 };
    LoggedWrite::of_record(&rebuild, &ReplicaReply::Stored, &MergeReport::default(), &mut writes);
    assert_eq!(writes, [copy]);
}

#[test]
fn a_log_survives_its_encoding() {
    let (log, mut bytes) = (log_of(&["qa", "xb", "xc", "yd", "xe"]), Vec::new());
    log.encode(&mut bytes);
    let decoded = Log::decode(&bytes, usize::MAX).unwrap();
    assert_eq!(decoded.id(), log.id());
    for bucket in [None, Some("q"), Some("x")] {
        assert_eq!(keys(&decoded, bucket, ReadFrom::After(0)), keys(&log, bucket, ReadFrom::After(0)));
    }
    assert!((0..bytes.len()).all(|length| Log::decode(&bytes[..length], usize::MAX).is_none()));
}

#[test]
fn a_retried_or_late_version_is_logged_beside_a_newer_sibling() {
    let (address, mut object) = (Address::new("b".into(), "k".into()), Object::new());
    let dot = |actor| Dot { actor: Actor(actor), seq: 1 };
    for clock in 11..=13 {
        object.add(Version { dot: dot(clock), op_id: OpId::NONE, clock, expires: 0, content: Content::Tombstone });
    }
    let record = Bytes::from(record::encode(&address, &object));
    let report = MergeReport {
        arrived: [dot(11)].into(),
        overwritten: [dot(13)].into(),
        is_conflict: true,
        has_siblings: true,
        adopted: None,
    };
    let mut writes = Vec::new();
    LoggedWrite::received(address.store_key, &record, true).split(&report, &mut writes);
    let minted = Minted {
        record,
        dot: Some(dot(12)),
        retried: true,
        clock: 12,
        siblings: 0,
        is_sole: false,
        is_held: false,
        retained: None,
    };
    writes.push(LoggedWrite::minted(address.store_key, &minted));
    assert_eq!(writes.iter().map(|write| write.change().unwrap().clock).collect::<Vec<_>>(), [11, 13, 12]);
    for write in writes {
        assert!(write.is_news(NOW_MS));
        assert_eq!(LoggedWrite::new(write.store_key, write.record.clone()).with_flags(write.flags()), write);
    }
}

#[test]
fn a_write_that_is_imported_after_it_was_stripped_is_a_delete_and_a_repair_is_not() {
    let (address, mut object) = (Address::new("b".into(), "k".into()), Object::new());
    let dot = Dot { actor: Actor(1), seq: 2 };
    object.add(Version { dot, op_id: OpId::NONE, clock: 5, expires: 9, content: Content::Tombstone });
    let (record, mut writes) = (Bytes::from(record::encode(&address, &object)), Vec::new());
    let report = MergeReport { arrived: [dot].into(), ..MergeReport::default() };
    LoggedWrite::received(address.store_key, &record, true).split(&report, &mut writes);
    LoggedWrite::new(address.store_key, record).split(&report, &mut writes);
    assert_eq!(writes[0].change(), None);
    assert_eq!(writes[1].change().map(|change| change.value), Some(None));
}

#[test]
fn a_stripped_write_is_no_delete_while_a_sibling_survives() {
    let (address, mut object) = (Address::new("b".into(), "k".into()), Object::new());
    let (dot, mut writes) = (|actor| Dot { actor: Actor(actor), seq: 1 }, Vec::new());
    let report =
        MergeReport { arrived: [dot(1)].into(), is_conflict: true, has_siblings: true, ..MergeReport::default() };
    object.add(Version { dot: dot(1), op_id: OpId::NONE, clock: 5, expires: 9, content: Content::Tombstone });
    LoggedWrite::received(address.store_key, &record::encode(&address, &object), true).split(&report, &mut writes);
    let content = Content::Value { bytes: Bytes::from_static(b"v"), hash: crate::operation::value_hash(b"v") };
    object.add(Version { dot: dot(2), op_id: OpId::NONE, clock: 4, expires: 0, content });
    LoggedWrite::new(address.store_key, record::encode(&address, &object).into()).split(&report, &mut writes);
    assert_eq!(writes[0].change(), None);
    assert_eq!(writes[1].change().unwrap().value, Some(Bytes::from_static(b"v")));
}

#[test]
fn an_announcement_lasts_until_its_write_is_logged_and_survives_a_restart() {
    let (mut log, import) = (log_of(&[]), write("b", "k"));
    let late = |age_ms| late_writes(&import.store_key, &import.record, NOW_MS + age_ms);
    assert_eq!(late(LATE_MS), None);
    let dot = late(LATE_MS + 1).unwrap()[0];
    for dot in [Dot { seq: 2, ..dot }, dot, dot] {
        log.announce(import.store_key, dot, NOW_MS);
    }
    let newest = |log: &Log| log.read(None, ReadFrom::Now).announcement;
    log.append(write("b", "l"), NOW_MS);
    assert_eq!(newest(&log).position, 3);
    log.append(import, NOW_MS);
    assert_eq!((newest(&log).position, keys(&log, None, ReadFrom::After(0))), (1, (0, "lk".into(), 5)));
    let mut bytes = Vec::new();
    log.encode(&mut bytes);
    assert_eq!(newest(&Log::decode(&bytes, usize::MAX).unwrap()), newest(&log));
}

#[test]
fn a_witness_announces_only_a_write_that_it_has_not_logged() {
    let (mut log, write) = (log_of(&["bl"]), write("b", "k"));
    let id = |client| WriteId::new(hlc::clock_of(NOW_MS), OpId { client, ..OP_ID });
    let is_announced = |log: &mut Log, client| {
        log.witness(write.store_key, &write.record, id(client), NOW_MS);
        log.read(None, ReadFrom::Now).announcement.position > 0
    };
    assert!(is_announced(&mut log, 1));
    log.append(write.clone(), NOW_MS);
    assert!(!is_announced(&mut log, 1));
    assert!(is_announced(&mut log, 2), "it only has the same clock");
}

#[test]
fn the_repair_of_an_announced_write_is_logged_once_at_any_age() {
    let (mut log, repair, later_ms) = (log_of(&[]), write("b", "k"), NOW_MS + 10 * LATE_MS);
    for seq in [2, 1] {
        assert!(!log.accepts(&repair, later_ms));
        log.announce(repair.store_key, Dot { actor: Actor(1), seq }, NOW_MS);
    }
    assert!(log.accepts(&repair, later_ms));
    log.append(repair.clone(), later_ms);
    assert!(!log.accepts(&repair, later_ms));
}
