//! Tests for the encoding of the messages that nodes exchange for tombstone garbage collection (reaping).

use alloc::{sync::Arc, vec, vec::Vec};
use core::fmt::Debug;

use super::ring::key;
use crate::{
    codec::{Codec, Malformed},
    departures::{Departure, Departures},
    ident::NodeId,
    layout::{NodeIndex, PARTITION_BITS_MAX, View},
    reap::{
        Horizon, MESSAGE_BYTES_MAX, Mark, Notes, PAGE_RECORDS_MAX, Reply, Request, Rules, Scope, Step, Tally, Ticket,
        notes::KEY_BITS,
    },
};

const TICKET: Ticket = Ticket { process: 1, number: 2 };
const MARK: Mark = Mark { process: 3, count: 4 };
const VIEW: View = View { prefix: 5, bits: 6, lo: 7, hi: 8 };

fn notes() -> Notes {
    let mut notes = Notes::new(9);
    notes.add_key(&key(0));
    notes.partitions.extend([0, 63, 64, (1 << PARTITION_BITS_MAX) - 1]);
    notes
}

fn check<T: Debug + PartialEq>(message: &T, mut bytes: Vec<u8>, decode: fn(&[u8]) -> Result<T, Malformed>) {
    assert_eq!(&decode(&bytes).unwrap(), message);
    for length in 0..bytes.len() {
        assert!(decode(&bytes[..length]).is_err(), "{length} bytes of {message:?}");
    }
    bytes.push(0);
    assert!(decode(&bytes).is_err(), "a byte after {message:?}");
}

#[test]
fn every_request_is_decoded_whole_or_not_at_all() {
    let mut departures = Departures::default();
    departures.note(NodeId(1), Departure::Rejected);
    let sweep =
        |scope| Step::Sweep { scope, horizon: Horizon { expired: 10, written: 11 }, salt: 12, blocked: [].into() };
    let steps = [
        sweep(Scope::All),
        sweep(Scope::Bucket("carts".into())),
        sweep(Scope::Key(key(1))),
        sweep(Scope::Pressure { caches: ["a".into(), "b".into()].into(), full: ["c*".into()].into() }),
        Step::Begin { salt: 13 },
        Step::Sweep { scope: Scope::All, horizon: Horizon { expired: 1, written: 2 }, salt: 3, blocked: [4].into() },
        Step::DrainTo { number: 18 },
        Step::FenceExcept { absent: Arc::new([(NodeIndex(19), 20)].into()) },
        Step::Release { notes: Arc::new(notes()) },
    ];
    let rules = Rules { custody_term: Some(21), has_ordered_notes: true };
    let others = [
        Request::Clock,
        Request::Hurry { full: ["c*".into()].into() },
        Request::Open {
            epoch: 14,
            region_term: 0,
            departures: Arc::new(departures),
            rules: Rules { custody_term: None, ..rules },
        },
        Request::Open { epoch: 14, region_term: 0, departures: Arc::default(), rules },
        Request::Poll { ticket: TICKET },
        Request::Confirm { view: VIEW, records: vec![(key(1), 15), (key(2), u128::MAX)] },
        Request::Remove { view: VIEW, clock: 16, records: vec![(key(3), 17)] },
    ];
    for request in steps.into_iter().map(|step| Request::Start { ticket: TICKET, step }).chain(others) {
        check(&request, request.encode(), Request::decode);
    }
    assert!(Request::decode(&[6]).is_err(), "a request of a later release");
}

#[test]
fn every_reply_is_decoded_whole_or_not_at_all() {
    let tally = Tally {
        due: 1,
        due_bytes: 2,
        differing: 3,
        noted: 4,
        removed: 5,
        removed_bytes: 6,
        demoted: 8,
        moving: 7,
        has_more: true,
        has_pins: true,
    };
    let replies = [
        Reply::Clock(1),
        Reply::Opened { ticket: TICKET, wall_ms: 3, is_stable: true, mark: 4 },
        Reply::Working,
        Reply::Counted(tally),
        Reply::Begun,
        Reply::Drained(MARK),
        Reply::Fenced(notes()),
        Reply::Records(vec![true, false, false]),
    ];
    for reply in replies {
        check(&reply, reply.encode(), Reply::decode);
    }
    assert!(Reply::decode(&[8]).is_err(), "a reply of a later release");
}

#[test]
fn a_request_names_at_most_a_page_of_records() {
    let is_decoded = |count| {
        let request = Request::Confirm { view: VIEW, records: vec![(key(0), 0); count] };
        Request::decode(&request.encode()).is_ok()
    };
    assert_eq!([PAGE_RECORDS_MAX, PAGE_RECORDS_MAX + 1].map(is_decoded), [true, false]);
}

#[test]
fn the_longest_message_fits_and_no_bitmap_is_larger() {
    let (words, partitions): (u32, u32) = ((2 << KEY_BITS) / 64, 1 << PARTITION_BITS_MAX);
    let full = Notes {
        salt: 1,
        is_ordered: false,
        words: (0..words).map(|at| (at, u64::MAX)).collect(),
        partitions: (0..partitions).step_by(64).collect(),
    };
    let request = Request::Start { ticket: TICKET, step: Step::Release { notes: Arc::new(full) } };
    let bytes = request.encode();
    assert!((MESSAGE_BYTES_MAX - 64..=MESSAGE_BYTES_MAX).contains(&bytes.len()));
    assert!(Request::decode(&bytes).is_ok_and(|decoded| decoded == request));

    let past_the_keys = Notes { words: [(words, 1)].into(), ..Notes::default() };
    let past_the_partitions = Notes { partitions: [partitions].into(), ..Notes::default() };
    for notes in [past_the_keys, past_the_partitions] {
        assert!(Reply::decode(&Reply::Fenced(notes).encode()).is_err());
    }
}
