//! Tests that a session distinguishes a key that was reaped (purged with its tombstones) from a stale reply, although
//! the two can look the same. The key has three owners.

use dynamo::{
    layout::{Layout, NodeIndex},
    operation::Basis,
};

use super::{
    Action, Actor, Bench, Consistency, Contents, Dot, Duration, Error, GET, Level, Outcome, ReadContext, Receipt,
    Reply, Session, Sibling, StoreKey, TokenKey, seal,
};

/// How many owners and how many fallbacks replied.
type Nodes = (u8, u8);

const ONE: Nodes = (1, 0);
const MAJORITY: Nodes = (2, 0);
const ALL: Nodes = (3, 0);
const FALLBACKS: Nodes = (0, 2);

/// The timestamp of writes. It is in the year 2100, so that no test here can depend on a write being old.
const CLOCK: u64 = 4_102_444_800_000 << 16;

fn context(dots: &[(u64, u64)]) -> bytes::Bytes {
    let context = dots.iter().map(|&(actor, seq)| Dot { actor: Actor(actor), seq }).collect();
    seal(&TokenKey([1; 32]), &StoreKey::of(b"b", b"k"), &ReadContext { context, spent: Vec::new(), guard: None })
}

fn found(dots: &[(u64, u64)]) -> Outcome {
    let sibling = Sibling { value: "v".into(), value_bytes: 1, clock: CLOCK, hash: 0, expires: 0 };
    Outcome::Found { siblings: vec![sibling], context: context(dots) }
}

fn not_found(dots: &[(u64, u64)]) -> Outcome {
    Outcome::NotFound { context: context(dots) }
}

fn stored(dots: &[(u64, u64)]) -> Outcome {
    Outcome::Stored { context: Some(context(dots)), siblings: 1, clock: CLOCK }
}

fn put() -> Action {
    crate::request::put("v".into(), Basis::Local)
}

fn delete() -> Action {
    let Action::Put { basis, op_id, seen_clock, .. } = put() else { panic!("a put") };
    Action::Delete { basis, op_id, seen_clock }
}

fn reply(outcome: Outcome, (owners, stand_ins): Nodes) -> Reply {
    let need = owners + stand_ins;
    let answered = (0..u16::from(need)).map(NodeIndex).collect();
    Reply { outcome, receipt: Receipt { answered, epoch: 1, need, stand_ins, replicas: 3, ..Receipt::default() } }
}

impl Bench {
    /// A session in a cluster of five that has completed one operation, and was then resumed from its token.
    fn after(action: Action, outcome: Outcome, nodes: Nodes) -> Self {
        let bench = Self::with_nodes(5);
        bench.complete(action, outcome, nodes);
        let session = Session::from_token(&bench.session.token()).unwrap();
        Self { bucket: bench.bucket.session(&session), session, ..bench }
    }

    fn complete(&self, action: Action, outcome: Outcome, nodes: Nodes) {
        self.begin(action);
        self.reply(Ok(reply(outcome, nodes)));
        assert!(self.ended().unwrap().is_ok());
    }

    /// Moves the client to the other of two regions.
    fn change_region(&self) {
        let layout = Layout::clone(&self.shared.layout());
        self.shared.move_to(layout.clone());
        self.shared.move_to(Layout { cluster: layout.cluster ^ 2, ..layout });
    }

    /// Whether the session trusts a local majority's report that the key is gone.
    fn trusts_local_majority(&self) -> bool {
        self.begin(GET);
        self.reply(Ok(reply(not_found(&[]), ONE)));
        self.reply(Ok(reply(not_found(&[]), MAJORITY)));
        self.ended().is_some()
    }

    /// Reads while every replica returns `outcome`. Returns how many owners were queried, or `None` for
    /// `session_behind`.
    fn owners_asked(&self, outcome: &Outcome) -> Option<u8> {
        self.begin(GET);
        for nodes in [ONE, MAJORITY, ALL] {
            let asked = self.reply(Ok(reply(outcome.clone(), nodes))).consistency;
            assert_eq!(
                (asked == Consistency::ATOMIC, asked.level == Some(Level::All)),
                (nodes == MAJORITY, nodes == ALL)
            );
            match self.ended() {
                Some(Ok(reply)) => {
                    assert_eq!(reply.outcome, *outcome);
                    return Some(nodes.0);
                }
                Some(Err(error)) => {
                    assert_eq!(error.code(), "session_behind");
                    return None;
                }
                None => {}
            }
        }
        panic!("the read has not ended");
    }
}

#[test]
fn a_reaped_value_is_accepted_from_owners_that_must_include_one_that_had_it() {
    for (nodes, asked) in [(MAJORITY, 2), (ONE, 3), ((1, 1), 3)] {
        for (action, seen) in [(put(), stored(&[(1, 5)])), (GET, found(&[(1, 5)]))] {
            for now in [not_found(&[]), found(&[(2, 1)]), not_found(&[(2, 2)])] {
                let bench = Bench::after(action.clone(), seen.clone(), nodes);
                assert_eq!(bench.owners_asked(&now), Some(asked), "{nodes:?}, {seen:?}, {now:?}");
                assert_eq!(bench.owners_asked(&now), Some(1), "the reaped versions are forgotten");
            }
        }
    }
}

#[test]
fn a_write_that_may_be_only_on_fallbacks_is_not_taken_for_reaped() {
    for (action, seen) in [(put(), stored(&[(1, 5)])), (GET, found(&[(1, 5)]))] {
        let bench = Bench::after(action, seen, FALLBACKS);
        assert_eq!(bench.owners_asked(&not_found(&[])), None);
        assert_eq!(bench.owners_asked(&found(&[(2, 1)])), None);
        // The hint is delivered and read, and then the key is reaped.
        assert_eq!(bench.owners_asked(&found(&[(1, 5)])), Some(1));
        assert_eq!(bench.owners_asked(&not_found(&[])), Some(3));
    }
    // An earlier write on a majority proves nothing about a later one.
    for later in
        [stored(&[(1, 5), (2, 1)]), stored(&[(2, 1)]), Outcome::Stored { context: None, siblings: 2, clock: 7 }]
    {
        let bench = Bench::after(put(), stored(&[(1, 5)]), MAJORITY);
        bench.complete(put(), later, FALLBACKS);
        assert_eq!(bench.owners_asked(&not_found(&[])), None);
    }
}

#[test]
fn only_a_read_of_all_regions_proves_a_reap_of_what_was_seen_in_another() {
    for (holders, level, nodes) in [(MAJORITY, Level::Quorum, MAJORITY), (ONE, Level::All, ALL)] {
        let bench = Bench::after(put(), stored(&[(1, 5)]), holders);
        let home = bench.shared.layout().cluster;
        bench.session.lock().change_region(home ^ 2, &[home]);
        bench.session.lock().change_region(home, &[home ^ 2]);
        let session = Session::from_token(&bench.session.token()).unwrap();
        let bench = Bench { bucket: bench.bucket.session(&session), session, ..bench };
        let read = |of_regions| {
            bench.begin(GET);
            bench.reply(Ok(reply(not_found(&[]), ONE)));
            bench.reply(Ok(reply(not_found(&[]), MAJORITY)));
            assert_eq!(bench.reply(of_regions).consistency, Consistency::in_all_regions(level));
        };
        read(Err(Error::timeout("a region is down")));
        bench.reply(Ok(reply(not_found(&[]), ALL)));
        assert_eq!(bench.ended().unwrap().unwrap_err().code(), "session_behind");

        read(Ok(reply(not_found(&[]), nodes)));
        assert!(bench.ended().unwrap().is_ok());
        assert_eq!(bench.owners_asked(&not_found(&[])), Some(1));
    }
}

#[test]
fn a_reply_may_be_from_another_region_even_if_the_client_has_returned() {
    for (before, during) in [(0, 0), (2, 0), (0, 1), (0, 2)] {
        for (action, outcome) in [(put(), stored(&[(1, 5)])), (GET, found(&[(1, 5)]))] {
            let bench = Bench::with_nodes(5);
            (0..before).for_each(|_| bench.change_region());
            bench.begin(action);
            (0..during).for_each(|_| bench.change_region());
            bench.reply(Ok(reply(outcome, MAJORITY)));
            assert!(bench.ended().unwrap().is_ok());
            assert_eq!(bench.trusts_local_majority(), during == 0, "{before} before, {during} during");
        }
    }
}

#[test]
fn a_read_that_may_be_cached_may_be_from_the_former_region() {
    for (moves, max_staleness_ms, is_local) in [(0, 3_600_000, true), (1, 3_600_000, false), (1, 1, true)] {
        let mut bench = Bench::with_nodes(5);
        (0..moves).for_each(|_| bench.change_region());
        std::thread::sleep(Duration::from_millis(2));
        let cached = bench.bucket.clone().max_staleness(Duration::from_millis(max_staleness_ms));
        let plain = std::mem::replace(&mut bench.bucket, cached);
        bench.complete(GET, found(&[(1, 5)]), MAJORITY);
        bench.bucket = plain;
        assert_eq!(bench.trusts_local_majority(), is_local);
    }
}

#[test]
fn a_cluster_without_fallbacks_needs_no_evidence() {
    let bench = Bench::with_nodes(3);
    bench.complete(put(), stored(&[(1, 5)]), (0, 0));
    assert_eq!(bench.owners_asked(&not_found(&[])), Some(3));
}

#[test]
fn an_owner_that_is_down_may_have_a_write_at_one() {
    let bench = Bench::after(put(), stored(&[(1, 5)]), ONE);
    bench.begin(GET);
    bench.reply(Ok(reply(not_found(&[]), ONE)));
    bench.reply(Ok(reply(not_found(&[]), MAJORITY)));
    bench.reply(Err(Error::timeout("an owner is down")));
    assert_eq!(bench.ended().unwrap().unwrap_err().code(), "session_behind");
}

#[test]
fn a_key_without_a_value_may_have_no_record_but_never_its_old_value() {
    for nodes in [MAJORITY, ONE, FALLBACKS] {
        for (action, seen) in [(delete(), stored(&[(1, 5)])), (GET, not_found(&[(1, 5)]))] {
            let bench = Bench::after(action, seen, nodes);
            assert_eq!(bench.owners_asked(&not_found(&[])), Some(1));
            for _ in 0..2 {
                assert_eq!(bench.owners_asked(&found(&[(1, 4)])), None);
            }
            // Written again under the same actor.
            assert_eq!(bench.owners_asked(&found(&[(1, 9)])), Some(1));
            assert_ne!(bench.owners_asked(&not_found(&[])), Some(1));
        }
    }
}

#[test]
fn a_delete_that_missed_a_value_does_not_make_the_key_absent() {
    let bench = Bench::after(put(), stored(&[(1, 5)]), FALLBACKS);
    bench.complete(delete(), stored(&[(2, 1)]), MAJORITY);
    assert_eq!(bench.owners_asked(&not_found(&[])), None);
}

#[test]
fn a_session_reads_what_it_writes_after_a_reap() {
    for (dot, nodes, asked) in [((1, 9), ONE, 1), ((2, 1), MAJORITY, 2), ((2, 1), ONE, 3)] {
        let bench = Bench::after(delete(), stored(&[(1, 5)]), MAJORITY);
        bench.complete(put(), stored(&[dot]), nodes);
        assert_eq!(bench.owners_asked(&found(&[dot])), Some(asked));
        assert_eq!(bench.owners_asked(&found(&[dot])), Some(1));
    }
}

#[test]
fn a_later_write_does_not_pass_for_one_that_left_siblings() {
    for action in [put(), delete()] {
        let (bench, covered) = (Bench::with_nodes(5), dynamo::token::unseal(&context(&[(1, 5), (2, 1)])));
        let stored = |context| Outcome::Stored { context, siblings: 2, clock: CLOCK - 1 };
        bench.begin(action);
        bench.reply(Ok(reply(stored(Some(covered)), FALLBACKS)));
        assert_eq!(bench.ended().unwrap().unwrap().outcome, stored(None));
        assert_eq!(bench.owners_asked(&found(&[(1, 6)])), None);
        assert_eq!(bench.owners_asked(&not_found(&[])), None);
        assert_eq!(bench.owners_asked(&found(&[(1, 6), (2, 1)])), Some(1));
    }
}

#[test]
fn a_write_that_left_siblings_can_be_reaped() {
    let bench = Bench::after(put(), Outcome::Stored { context: None, siblings: 2, clock: CLOCK }, ONE);
    assert_eq!(bench.owners_asked(&not_found(&[])), Some(3));
}

#[test]
fn an_earlier_state_of_the_record_is_not_taken_for_a_reap() {
    let bench = Bench::after(put(), stored(&[(1, 5), (2, 1)]), ONE);
    assert_eq!(bench.owners_asked(&found(&[(1, 5)])), None);
}

#[test]
fn a_read_proves_nothing_about_a_write_that_overlaps_it() {
    let bench = Bench::after(put(), stored(&[(1, 5)]), MAJORITY);
    bench.begin(GET);
    bench.reply(Ok(reply(not_found(&[]), ONE)));
    let mut contents = Contents::default();
    bench.shared.queues[0].take(&mut contents);
    let majority_read = contents.submissions.pop().unwrap();

    bench.complete(put(), stored(&[(2, 1)]), MAJORITY);
    majority_read.completer.complete(7, Ok(reply(not_found(&[]), MAJORITY)));
    assert!(bench.ended().unwrap().is_ok());

    // A stale replica still can't hide the write.
    bench.begin(GET);
    bench.reply(Ok(reply(not_found(&[]), ONE)));
    bench.reply(Ok(reply(found(&[(2, 1)]), MAJORITY)));
    assert_eq!(bench.ended().unwrap().unwrap().outcome, found(&[(2, 1)]));
}
