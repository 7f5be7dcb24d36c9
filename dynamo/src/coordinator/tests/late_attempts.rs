//! Tests that a delayed attempt of a retried write cannot undo later writes, and that an owner which has missed writes
//! still overwrites them correctly. The tests use three owners of one key. Their clocks are frozen, so a late attempt
//! can be detected only by the record's write fence (the minimum clock for new versions, which a retry raises).

use super::*;
use crate::{
    bug::{Bug, assert_noticed},
    command::{Attempt, Attempts, Command, MARGIN_MS},
    crdt::{
        Kind,
        update::{Change, Update},
    },
    hlc,
    ident::OpTag,
    layout::BucketProperties,
    layout::ConflictRule,
    reap::{Filter, Horizon, Purpose, Scope, confirms},
    replica::{Actors, Limits, MergeKind, MintOutcome, Minter, Nonce, StoredRecord, mint},
    version::{SPENT_RECENT_MAX, guard::PINS_MAX, register::Floor},
};

mod absences;

struct Owners {
    nodes: [(TestCoordinator, Actors, Object); 3],
    floor: Floor,
    level: Level,
    sequence: u64,
    /// How long each answer takes.
    step_ms: u64,
}

/// A write, with the retry state that its client keeps.
struct Call(Action, Attempts);

impl Call {
    /// An attempt whose result the caller will not learn.
    fn doubtful(&mut self) -> (Action, Attempt) {
        let attempt = self.1.next(WALL_MS, MARGIN_MS);
        self.1.note_doubt();
        (self.0.clone(), attempt)
    }
}

impl Owners {
    fn new(level: Level) -> Self {
        let node = |me: u8| {
            let desk = TestCoordinator::with(3, 3, |it| it.me = Some(NodeIndex(me.into())));
            (desk, Actors::new(Nonce([me; 32])), Object::new())
        };
        Self { nodes: [0, 1, 2].map(node), floor: Floor::default(), level, sequence: 0, step_ms: 0 }
    }

    /// A put, or a delete if `text` is empty.
    fn call(&mut self, text: &'static str, basis: Basis) -> Call {
        self.sequence += 1;
        let (op_id, seen_clock) = (OpId { client: 1, sequence: self.sequence }, 0);
        let action = match text {
            "" => Action::Delete { basis, op_id, seen_clock },
            _ => Action::Put { value: text.into(), hash: None, basis, op_id, seen_clock, ttl_ms: 0 },
        };
        Call(action, Attempts::default())
    }

    /// Runs an attempt. The first of `nodes` coordinates, and can reach only the others in `nodes`.
    fn run(&mut self, nodes: &[usize], attempt: (Action, Attempt)) -> Outcome {
        self.reply_to(nodes, attempt).outcome
    }

    fn reply_to(&mut self, nodes: &[usize], (action, attempt): (Action, Attempt)) -> Reply {
        let (me, mut response) = (nodes[0], None);
        let operation =
            Command { operation: Operation { address: address(), consistency: at(self.level), action }, attempt };
        let (request, deadline) = (RequestId(1), self.nodes[me].0.now.after(MARGIN_MS));
        self.nodes[me].0.step(Input::Client { request, operation, hops: 0, deadline, now_wall_ms: WALL_MS });
        while !self.nodes[me].0.effects.is_empty() {
            let input = match self.nodes[me].0.effects.remove(0) {
                Effect::LocalRead { call, operation } => {
                    Input::LocalRead { call, result: self.serve(me, operation.action) }
                }
                Effect::LocalWrite { call: Some(call), operation: WriteOperation::Merge { record, .. } } => {
                    Input::LocalWrite {
                        call,
                        outcome: self.serve(me, ReplicaAction::Merge { record, kind: MergeKind::Repair }),
                    }
                }
                Effect::LocalWrite { call: Some(call), operation: WriteOperation::Mint { write, .. } } => {
                    Input::LocalWrite { call, outcome: self.mint(me, write) }
                }
                Effect::Peer { to, call: Some(call), operation } => {
                    let reply = nodes.contains(&to.0.into()).then(|| self.serve(to.0.into(), operation.action));
                    Input::Peer { call, result: reply.map_or(PeerCallResult::NotSent, PeerCallResult::Answered) }
                }
                Effect::Reply { reply, .. } => {
                    response = Some(reply);
                    continue;
                }
                _ => continue,
            };
            self.nodes[me].0.pass(self.step_ms);
            self.nodes[me].0.step(input);
        }
        response.unwrap()
    }

    fn serve(&mut self, node: usize, action: ReplicaAction) -> ReplicaReply {
        let object = &mut self.nodes[node].2;
        match action {
            ReplicaAction::Merge { record, kind } => {
                object.merge(&record::decode_of(&address(), &record).unwrap());
                match kind != MergeKind::Repair && object.reveals_missed_write() {
                    true => ReplicaReply::Digest(digest_of(object)),
                    false => ReplicaReply::Stored,
                }
            }
            ReplicaAction::Digest => ReplicaReply::Digest(digest_of(object)),
            _ => ReplicaReply::Record(record_of(object)),
        }
    }

    fn mint(&mut self, node: usize, write: Write) -> ReplicaReply {
        let (_, actors, held) = &mut self.nodes[node];
        let stored = StoredRecord::read(&address().store_key, record_of(held)).unwrap();
        let minter = Minter { actors, partition: (0, 0), writer: None, floor: self.floor.clock, reaped_clock: 0 };
        match mint(minter, &Limits::new(1 << 20), Some(stored), &address(), write) {
            MintOutcome::Ended(reply) => reply,
            MintOutcome::New { object, minted } => {
                *held = object;
                ReplicaReply::Minted(minted)
            }
        }
    }

    /// Runs a call until it is acknowledged, which may take one refusal.
    fn finish(&mut self, nodes: &[usize], Call(action, mut attempts): Call) {
        for _ in 0..2 {
            let Outcome::Failed(failure) = self.run(nodes, (action.clone(), attempts.next(WALL_MS, MARGIN_MS))) else {
                return;
            };
            assert!(attempts.note_refusal(&failure), "{failure:?}");
        }
        panic!("refused twice");
    }

    fn put(&mut self, nodes: &[usize], text: &'static str) {
        let call = self.call(text, Basis::Local);
        self.finish(nodes, call);
    }

    /// Writes until every unpinned operation is forgotten.
    fn bury(&mut self, nodes: &[usize], text: &'static str) {
        (0..SPENT_RECENT_MAX + 2).for_each(|_| self.put(nodes, text));
    }

    /// Has nodes 1 and 2 acknowledge a retry, and returns the first attempt.
    fn retry(&mut self, text: &'static str) -> (Action, Attempt) {
        let mut call = self.call(text, Basis::Local);
        let first = call.doubtful();
        self.finish(&[1, 2], call);
        first
    }

    /// Makes a node create an attempt's version without replicating it to any other node.
    fn strand(&mut self, node: usize, attempt: (Action, Attempt)) {
        let level = core::mem::replace(&mut self.level, Level::One);
        assert!(matches!(self.run(&[node], attempt), Outcome::Stored { .. }));
        self.level = level;
    }

    fn sync(&mut self, rule: ConflictRule) -> Vec<Bytes> {
        let mut all = Object::new();
        self.nodes.iter().for_each(|node| all.merge(&node.2));
        self.nodes.iter_mut().for_each(|node| node.2.merge(&all));
        all.present(rule, 1).filter_map(|version| version.content.bytes().cloned()).collect()
    }

    fn values(&mut self) -> Vec<Bytes> {
        self.sync(ConflictRule::Siblings)
    }

    fn fill_pins(&mut self, count: usize) {
        for (_, _, object) in &mut self.nodes {
            (1..=count as u64).for_each(|at| object.pin(&OpId { client: 2, sequence: at }, &value("x"), at, true));
        }
    }
}

#[test]
fn a_fence_stops_a_late_put_or_delete_although_no_pin_is_left() {
    fn rule() {
        for text in ["old", ""] {
            let mut owners = Owners::new(Level::Quorum);
            owners.fill_pins(PINS_MAX);
            let late = owners.retry(text);
            assert!(matches!(owners.run(&[0, 1], late.clone()), Outcome::Stored { .. }), "it is still recognized");
            assert!(owners.nodes[0].2.write_fence() >= late.1.limit);
            owners.bury(&[1, 2], "new");
            let refused = owners.run(&[0, 1, 2], late);
            assert!(matches!(refused, Outcome::Failed(Failure { stale_stamp: Some(_), maybe_applied: false, .. })));
            assert_eq!(owners.values(), ["new"]);
        }
    }
    assert_noticed(Bug::LateAttemptMinted, rule);
}

#[test]
fn a_late_removal_erases_nothing_after_its_lane_is_forgotten() {
    assert_noticed(Bug::LateAttemptMinted, || {
        let update = |client, change, is_retry| Action::Update {
            changes: Update { kind: Kind::Counter, changes: vec![change] }.encode(),
            is_retry,
            idempotency_key: None,
            op_id: OpId { client, sequence: 1 },
            seen_clock: 0,
            ttl_ms: 0,
        };
        let (mut owners, mut removal) =
            (Owners::new(Level::Quorum), Call(update(1, Change::Clear, false), Attempts::default()));
        let late = removal.doubtful();
        owners.finish(&[1, 2], Call(update(1, Change::Clear, true), removal.1));
        for lane in 2..300 {
            owners.finish(&[1, 2], Call(update(lane, Change::Increment(Bytes::new(), 1), false), Attempts::default()));
        }
        let counted = owners.values();
        owners.run(&[0, 1, 2], late);
        assert_eq!((counted.len(), owners.values()), (1, counted));
    });
}

#[test]
fn a_touch_extends_a_state_that_expires_during_its_read() {
    let id = |sequence| OpId { client: 1, sequence };
    let (mut owners, attempt) = (Owners::new(Level::Quorum), Attempts::default().next(WALL_MS, MARGIN_MS));
    let add = Update { kind: Kind::Counter, changes: vec![Change::Increment(Bytes::new(), 1)] }.encode();
    let update = Action::Update {
        changes: add,
        is_retry: false,
        idempotency_key: None,
        op_id: id(10),
        seen_clock: 0,
        ttl_ms: 10,
    };
    owners.run(&[0, 1, 2], (update, attempt));
    owners.step_ms = 20;
    owners.run(&[0, 1, 2], (Action::Touch { op_id: id(9_000), seen_clock: 0, ttl_ms: 9_000 }, attempt));
    assert_eq!(owners.nodes[0].2.versions[0].expires, hlc::clock_of(WALL_MS + 9_000));
}

#[test]
fn a_node_that_missed_a_touch_catches_up_before_it_prunes() {
    let mut owners = Owners::new(Level::One);
    for at in 0..crate::version::SIBLINGS_MAX {
        let call = owners.call(if at == 0 { "touched" } else { "expired" }, Basis::Beside);
        owners.finish(&[0], call);
    }
    owners.nodes[0].2.versions.iter_mut().for_each(|version| version.expires = hlc::clock_of(WALL_MS - 1));
    owners.values();
    owners.nodes[1..].iter_mut().for_each(|node| node.2.versions[0].expires = u64::MAX);
    let put = owners.call("new", Basis::Beside).doubtful();
    let refused = owners.run(&[0], put.clone());
    assert!(matches!(refused, Outcome::Failed(it) if it.code == ErrorCode::Unavailable && !it.maybe_applied));
    assert!(matches!(owners.run(&[0, 1], put), Outcome::Stored { siblings: 2, .. }));
    assert_eq!(owners.values()[0], "touched");
}

#[test]
fn a_pin_removes_a_duplicate_and_past_the_bound_the_duplicate_is_a_reported_sibling() {
    fn rule() {
        for (pins, siblings) in [(PINS_MAX - 1, 1), (PINS_MAX, 2)] {
            let mut owners = Owners::new(Level::Quorum);
            owners.fill_pins(pins);
            let (mut duplicate, attempt) = owners.retry("old");
            if let Action::Put { seen_clock, .. } = &mut duplicate {
                *seen_clock = attempt.limit - 1;
            }
            owners.strand(0, (duplicate, attempt));
            owners.bury(&[1, 2], "new");
            assert_eq!(owners.values().len(), siblings);
            assert_eq!(owners.sync(ConflictRule::LastWriterWins), ["new"]);
            assert_eq!(owners.nodes[1].0.coordinator.heartbeat(Tick(1_000), false).overflowed.is_some(), siblings > 1);
        }
    }
    assert_noticed(Bug::RetryNotPinned, rule);
    assert_noticed(Bug::ClockBelowFence, rule);
}

#[test]
fn a_recognized_retry_fences_off_the_attempts_between() {
    let mut owners = Owners::new(Level::Quorum);
    let mut call = owners.call("old", Basis::Local);
    owners.run(&[1, 2], call.doubtful());
    let late = call.doubtful();
    owners.finish(&[1, 2], call);
    owners.bury(&[1, 2], "new");
    owners.run(&[0, 1, 2], late);
    assert_eq!(owners.values(), ["new"]);
}

#[test]
fn a_retried_blind_delete_spares_what_was_put_after_its_first_attempt() {
    let mut owners = Owners::new(Level::Quorum);
    let delete = (owners.call("", Basis::Local).0, Attempt::default());
    owners.run(&[0, 1], delete.clone());
    owners.put(&[0, 1], "new");
    assert!(matches!(owners.run(&[2, 1], delete), Outcome::Stored { .. }));
    assert_eq!(owners.values(), ["new"]);
}

#[test]
fn a_context_brings_the_fence_to_a_stale_coordinator() {
    let mut owners = Owners::new(Level::Available);
    let late = owners.retry("old");
    owners.bury(&[1, 2], "newer");
    let context = token::seal_object(&TOKEN_KEY, &address().store_key, &owners.nodes[1].2);
    let call = owners.call("newest", Basis::Context(context));
    owners.finish(&[0, 1], call);
    owners.run(&[0], late);
    assert_eq!(owners.values(), ["newest"]);
}

#[test]
fn a_put_as_a_sibling_fetches_the_fence() {
    let mut owners = Owners::new(Level::Quorum);
    let (late, sibling) = (owners.retry("old").1, owners.call("new", Basis::Beside));
    owners.finish(&[0, 1], sibling);
    assert!(owners.nodes[0].2.write_fence() >= late.limit);
}

#[test]
fn quick_failures_do_not_push_the_fence_into_the_future() {
    let mut owners = Owners::new(Level::Quorum);
    let mut call = owners.call("old", Basis::Local);
    (0..1_000).for_each(|_| drop(owners.run(&[0, 1], call.doubtful())));
    assert!((MARGIN_MS..MARGIN_MS + 10).contains(&(hlc::wall_ms_of(owners.nodes[0].2.write_fence()) - WALL_MS)));
}

#[test]
fn two_retried_puts_that_overwrite_each_other_leave_a_value() {
    let mut owners = Owners::new(Level::Quorum);
    let [mut first, mut second] = ["x", "y"].map(|text| owners.call(text, Basis::Local));
    owners.strand(0, first.doubtful());
    owners.strand(0, second.doubtful());
    owners.finish(&[1, 2], second);
    owners.finish(&[1, 2], first);
    assert_eq!(owners.values(), ["x"]);
}

/// Of two retried puts that have overwritten each other, one must outlast an audit and a new sibling.
fn survivor_stays(has_third_attempt: bool, is_audited: bool) {
    let mut owners = Owners::new(Level::Quorum);
    let [mut first, mut second] = ["x", "y"].map(|text| owners.call(text, Basis::Local));
    owners.strand(0, first.doubtful());
    owners.strand(0, second.doubtful());
    owners.finish(&[1, 2], second);
    if has_third_attempt {
        owners.strand(1, first.doubtful());
    }
    owners.finish(if has_third_attempt { &[0, 2] } else { &[1, 2] }, first);
    assert_eq!(owners.values(), ["x"]);
    let audit = |owners: &mut Owners| {
        owners.nodes.iter_mut().for_each(|(_, _, it)| it.release_pins(it.pins_digest(u64::MAX).unwrap()));
    };
    if is_audited {
        audit(&mut owners);
    }
    let sibling = owners.call("z", Basis::Beside);
    owners.finish(&[0, 1], sibling);
    assert!(owners.values().len() == 2 && owners.values().contains(&"x".into()));
    owners.put(&[0, 1], "last");
    assert_eq!(owners.values(), ["last"]);
    audit(&mut owners);
    assert_eq!(owners.nodes[0].2.fenced_pins(), 0);
}

#[test]
fn an_audit_keeps_the_pin_of_a_value_that_is_also_remembered_as_overwritten() {
    survivor_stays(false, true);
}

#[test]
fn a_recognized_retry_does_not_count_as_a_write_over_its_earlier_attempts() {
    survivor_stays(true, false);
    survivor_stays(true, true);
}

#[test]
fn a_delete_that_has_read_a_retry_as_overwritten_removes_a_duplicate_that_arrives_meanwhile() {
    let mut owners = Owners::new(Level::Quorum);
    let mut call = owners.call("x", Basis::Local);
    owners.run(&[1, 2], call.doubtful());
    owners.put(&[1, 2], "y");
    owners.strand(0, call.doubtful());
    owners.finish(&[1, 2], call);
    let read = owners.run(&[1, 2], (Action::Get { without_values: false }, Attempt::default()));
    let Outcome::Found { context, .. } = read else { panic!("{read:?}") };
    assert_eq!(owners.values().len(), 2);
    let delete = owners.call("", Basis::Context(context));
    owners.finish(&[1, 2], delete);
    assert!(owners.values().is_empty());
}

#[test]
fn an_overflow_does_not_protect_an_older_clients_duplicate() {
    for rule in [ConflictRule::LastWriterWins, ConflictRule::Siblings] {
        let mut owners = Owners::new(Level::Quorum);
        owners.fill_pins(PINS_MAX + 1);
        let mut old = owners.call("old", Basis::Local).0;
        owners.run(&[0, 1], (old.clone(), Attempt::default()));
        owners.put(&[0, 1], "new");
        if let Action::Put { seen_clock, .. } = &mut old {
            *seen_clock = hlc::clock_of(WALL_MS + 100);
        }
        owners.strand(2, (old, Attempt::default()));
        // No node has guessed that it was retried.
        for guard in owners.nodes.iter_mut().flat_map(|node| &mut node.2.guard) {
            guard.pins.retain(|pin| pin.is_fenced);
        }
        assert_eq!(owners.sync(rule), ["new"]);
    }
}

#[test]
fn after_an_overflow_a_retry_keeps_its_pin_until_it_is_overwritten() {
    let mut owners = Owners::new(Level::Quorum);
    owners.fill_pins(PINS_MAX + 1);
    let [mut first, mut second] = ["x", "y"].map(|text| owners.call(text, Basis::Local));
    owners.strand(0, first.doubtful());
    owners.strand(0, second.doubtful());
    owners.finish(&[1, 2], second);
    owners.finish(&[1, 2], first);
    let unrelated = owners.call("z", Basis::Beside);
    owners.finish(&[1, 2], unrelated);
    assert_eq!(owners.values(), ["x", "z"]);
    assert_eq!(owners.nodes[0].2.fenced_pins(), PINS_MAX + 1);
    owners.put(&[0, 1, 2], "new");
    assert_eq!(owners.nodes.map(|node| node.2.fenced_pins()), [PINS_MAX; 3]);
}

#[test]
fn a_retry_keeps_its_pin_beside_any_number_of_retried_siblings() {
    for count in [16_384, 32_768] {
        let mut owners = Owners::new(Level::Quorum);
        let [mut first, mut second] = ["x", "y"].map(|text| owners.call(text, Basis::Local));
        owners.strand(0, first.doubtful());
        owners.strand(0, second.doubtful());
        owners.finish(&[1, 2], second);
        owners.finish(&[1, 2], first);
        let (mut crowd, mut pins) = (Object::new(), Vec::new());
        for seq in 1..=count {
            let (dot, op_id) = (Dot { actor: Actor(1), seq }, OpId { client: 2, sequence: seq });
            let mut one = Object::new();
            one.versions.push(Version { dot, op_id, clock: seq, expires: 0, content: value("z") });
            one.pin(&op_id, &value("z"), seq, true);
            crowd.versions.extend(one.versions);
            pins.extend(one.guard.unwrap().pins);
        }
        pins.sort_unstable();
        crowd.guard.get_or_insert_default().pins = pins;
        crowd.context = crowd.versions.iter().map(|version| version.dot).collect();
        crowd.merge(&owners.nodes[1].2);
        crowd.merge(&owners.nodes[0].2);
        assert!(crowd.versions.iter().any(|version| version.content == value("x")));
        assert_eq!(crowd.fenced_pins() as u64, count + 1);
    }
}

#[test]
fn the_fence_of_a_reaped_record_stays_in_the_floor() {
    assert_noticed(Bug::ReapForgetsFence, || {
        let mut owners = Owners::new(Level::Quorum);
        let late = owners.retry("old");
        owners.put(&[0, 1, 2], "");
        let is_reaped = |wall_ms| {
            let filter = Filter::new(Scope::All, Horizon::agreed(vec![wall_ms], 0), Purpose::Remove);
            filter.select(&address().store_key, &record_of(&owners.nodes[0].2)).is_some()
        };
        assert!(is_reaped(WALL_MS) && !is_reaped(WALL_MS - 60_000), "a fence far ahead stays with its key");
        owners.nodes.iter_mut().for_each(|node| owners.floor.raise(&core::mem::take(&mut node.2)));
        owners.run(&[0, 1, 2], late);
        assert!(owners.values().is_empty());
    });
}

#[test]
fn pins_of_a_hot_key_are_released_once_no_owner_has_a_duplicate_and_do_not_return() {
    let (mut owners, key) = (Owners::new(Level::Quorum), address().store_key);
    owners.fill_pins(PINS_MAX);
    let duplicate = owners.retry("old");
    owners.strand(0, duplicate);
    owners.bury(&[1, 2], "new");
    let horizon = Horizon::agreed(vec![WALL_MS + 60_000], 1);
    let filter = Filter::new(Scope::All, horizon, Purpose::Remove);
    let digest = filter.select(&key, &record_of(&owners.nodes[1].2)).unwrap().digest;
    assert!(!confirms(&key, digest, &owners.serve(0, ReplicaAction::Read)));
    owners.put(&[0, 1, 2], "newer");
    assert!((0..3).all(|node| confirms(&key, digest, &owners.serve(node, ReplicaAction::Read))));
    owners.nodes[0].2.release_pins(digest);
    assert_eq!(owners.values(), ["newer"]);
    for (_, _, object) in &owners.nodes {
        assert!(object.guard_summary().is_none() && object.write_fence() > hlc::clock_of(WALL_MS));
        assert_eq!(record::due_since(&record_of(object)), None);
    }
}

#[test]
fn an_older_clients_write_is_pinned_by_a_stand_in_and_refused_after_a_stall() {
    let mut owners = Owners::new(Level::Quorum);
    let write = (owners.call("old", Basis::Local).0, Attempt::default());
    owners.run(&[1, 2], write.clone());
    owners.bury(&[1, 2], "new");
    owners.nodes[0].0.coordinator.heartbeat(Tick(1_000), false);
    owners.nodes[0].0.pass(MARGIN_MS);
    assert!(matches!(owners.run(&[0, 1], write.clone()), Outcome::Failed(Failure { retryable: true, .. })));
    owners.nodes[0].0.pass(300);
    assert!(matches!(owners.run(&[0, 1], write), Outcome::Stored { .. }));
    assert_eq!(owners.values(), ["new"]);
}

#[test]
fn healthy_writes_need_no_guard() {
    let mut owners = Owners::new(Level::Quorum);
    owners.put(&[0, 1, 2], "first");
    assert!(owners.nodes.iter().all(|node| node.2.guard.is_none()));
}

#[test]
fn a_second_mint_is_pinned_but_leaves_room_for_the_pins_of_retries() {
    for (before, after) in [(0, 1), (63, 64), (64, 64), (PINS_MAX, PINS_MAX)] {
        let mut owners = Owners::new(Level::Available);
        owners.fill_pins(before);
        owners.put(&[1, 2], "old");
        owners.put(&[0, 1], "new");
        assert_eq!(owners.nodes[0].2.guard.as_ref().map(|guard| guard.pins.len()), Some(after));
        assert_eq!(owners.values(), ["new"]);
    }
}

#[test]
fn a_coordinator_tells_only_a_witness_that_it_has_read_first() {
    let witness = Some(NodeIndex(1));
    for (pins, witness, is_told) in [(63, witness, false), (64, witness, true), (64, None, false)] {
        let mut owners = Owners::new(Level::Available);
        owners.fill_pins(pins);
        let (put, attempt) = owners.call("new", Basis::Local).doubtful();
        let reply = owners.reply_to(&[0, 1], (put, Attempt { witness, ..attempt }));
        assert!(matches!(reply.outcome, Outcome::Stored { .. }));
        assert_eq!(reply.receipt.repaired, is_told);
    }
}

#[test]
fn a_duplicate_of_a_first_attempt_leaves_a_later_sibling_although_it_reads_first() {
    let mut owners = Owners::new(Level::Available);
    owners.fill_pins(64);
    let put = (owners.call("first", Basis::Local).0, Attempts::default().next(WALL_MS, MARGIN_MS));
    owners.run(&[0, 1], put.clone());
    let later = owners.call("later", Basis::Beside);
    owners.finish(&[2, 1], later);
    owners.run(&[0, 1], put);
    assert_eq!(owners.values().len(), 2);
}

#[test]
fn a_put_at_one_does_not_read_first_however_many_pins_its_key_has() {
    let mut owners = Owners::new(Level::One);
    owners.fill_pins(64);
    owners.put(&[1, 2], "old");
    owners.put(&[0, 1], "new");
    assert_eq!(owners.nodes[0].0.coordinator.counters().caught_up, 0);
}

#[test]
fn a_retry_replaces_the_put_that_its_first_attempt_missed() {
    let mut owners = Owners::new(Level::Available);
    owners.put(&[1, 2], "old");
    let mut call = owners.call("new", Basis::Local);
    owners.strand(0, call.doubtful());
    owners.finish(&[0, 1], call);
    assert_eq!(owners.values(), ["new"]);
}

#[test]
fn a_late_attempt_does_not_replace_a_later_sibling_that_an_owner_reports() {
    let mut owners = Owners::new(Level::Available);
    let (late, later) = (owners.retry("old"), owners.call("later", Basis::Beside));
    owners.finish(&[2, 1], later);
    let outcome = owners.run(&[0, 1], late);
    assert!(matches!(outcome, Outcome::Failed(Failure { maybe_applied: true, .. })), "{outcome:?}");
    assert!(owners.values().contains(&"later".into()));
}

#[test]
fn pins_of_older_clients_have_their_own_bound_and_leave_room_for_a_new_retry() {
    let mut owners = Owners::new(Level::Quorum);
    for at in 1..=PINS_MAX as u64 + 1 {
        owners.nodes[1].2.pin(&OpId { client: 2, sequence: at }, &value("x"), at, false);
    }
    let (duplicate, older) = (owners.retry("old"), (owners.call("older", Basis::Beside).0, Attempt::default()));
    owners.run(&[1, 2], older.clone());
    owners.strand(0, duplicate);
    owners.strand(0, older);
    owners.bury(&[1, 2], "new");
    assert_eq!(owners.values(), ["new"]);
    assert_eq!(owners.nodes[1].2.guard.as_ref().map(|it| (it.pins.len(), it.overflow)), Some((PINS_MAX + 1, 0)));
}

#[test]
fn a_fence_that_would_leave_no_clocks_is_refused() {
    let mut owners = Owners::new(Level::Quorum);
    let attempt = Attempt { limit: u64::MAX, after: u64::MAX - 9, ..Attempt::default() };
    let put = owners.call("old", Basis::Local).0;
    let refused = owners.run(&[0, 1, 2], (put, attempt));
    assert!(matches!(refused, Outcome::Failed(Failure { code: ErrorCode::InvalidRequest, .. })), "{refused:?}");
    assert!(owners.values().is_empty() && owners.nodes[0].2.write_fence() == 0);
}

#[test]
fn a_bypassed_owner_that_could_not_be_told_is_told_once_it_is_back() {
    let mut desk = TestCoordinator::with(3, 3, |it| it.me = Some(NodeIndex(1)));
    desk.cut_off(0);
    desk.coordinator.note_bypassed(NodeIndex(0));
    assert_eq!(desk.coordinator.heartbeat(desk.now, false).bypassed, []);
    desk.step(Input::PeerState { node: NodeIndex(0), reachable: true });
    assert_eq!(desk.coordinator.heartbeat(desk.now, false).bypassed, [NodeIndex(0)]);
    assert_eq!(desk.coordinator.heartbeat(desk.now, false).bypassed, []);
}

#[test]
fn a_put_waits_for_slow_owners_that_it_needs_anyway() {
    let mut owners = Owners::new(Level::Available);
    owners.put(&[0, 2], "first");
    owners.step_ms = MARGIN_MS / 10;
    owners.put(&[1, 0, 2], "second");
    assert_eq!(owners.values(), ["second"]);
}

#[test]
fn an_owner_that_is_cut_off_leaves_a_put_to_the_others_only_if_the_client_reaches_them() {
    for has_alternative in [false, true] {
        let mut desk = TestCoordinator::with(5, 3, |config| config.ring = ring_of(sloppy::ring()));
        desk.cut_off(1);
        desk.cut_off(2);
        let (action, attempt) = Owners::new(Level::Available).call("new", Basis::Local).doubtful();
        let operation = Operation { address: address(), consistency: at(Level::Available), action };
        let operation = Command { operation, attempt: Attempt { has_alternative, ..attempt } };
        let (request, deadline) = (RequestId(1), desk.now.after(MARGIN_MS));
        desk.step(Input::Client { request, operation, hops: 0, deadline, now_wall_ms: WALL_MS });
        let mints = desk.effects.iter().any(|effect| matches!(effect, Effect::LocalWrite { .. }));
        assert_eq!(mints, !has_alternative);
    }
}

#[test]
fn a_put_that_gave_up_reading_reads_again_if_an_owner_acknowledges_it_beside_a_sibling() {
    for (has_sibling, is_gone_again) in [(false, false), (true, false), (true, true)] {
        let mut desk = TestCoordinator::with(5, 3, |it| it.ring = ring_of(sloppy::ring()));
        let mut owners = Owners::new(Level::Available);
        let (action, attempt) = owners.call("new", Basis::Local).doubtful();
        let operation = Operation { address: address(), consistency: at(Level::Available), action };
        let operation = Command { operation, attempt: Attempt { catches_up: true, ..attempt } };
        let (request, deadline) = (RequestId(1), desk.now.after(MARGIN_MS));
        desk.step(Input::Client { request, operation, hops: 0, deadline, now_wall_ms: WALL_MS });
        let wait = |desk: &mut TestCoordinator, ms| (0..ms).for_each(|_| desk.pass(1));
        let read = |desk: &mut TestCoordinator| {
            let local = desk.local_read();
            desk.answer_local(local, ReplicaReply::Absent);
            wait(desk, MARGIN_MS / 5);
            assert!(!desk.effects.iter().any(|it| matches!(it, Effect::LocalWrite { .. } | Effect::Reply { .. })));
            desk.digest_at(1)
        };
        let mut store = |desk: &mut TestCoordinator| {
            let (call, write) = desk.take(|effect| match effect {
                Effect::LocalWrite { call, operation: WriteOperation::Mint { write, .. } } => {
                    Some(((*call)?, write.clone()))
                }
                _ => None,
            });
            desk.effects.clear();
            desk.step(Input::LocalWrite { call, outcome: owners.mint(0, write) });
            let call = desk.take(|effect| if let Effect::Peer { call, .. } = effect { *call } else { None });
            desk.effects.clear();
            desk.answer(call, if has_sibling { ReplicaReply::Digest(1) } else { ReplicaReply::Stored });
        };
        read(&mut desk);
        wait(&mut desk, MARGIN_MS / 3 - MARGIN_MS / 5);
        store(&mut desk);
        if has_sibling {
            match read(&mut desk) {
                _ if is_gone_again => wait(&mut desk, MARGIN_MS / 40),
                call => desk.answer(call, ReplicaReply::Absent),
            }
            store(&mut desk);
        }
        assert!(matches!(desk.reply().outcome, Outcome::Stored { .. }));
    }
}

#[test]
fn a_full_owner_that_cannot_store_what_it_missed_mints_nothing() {
    let mut desk = TestCoordinator::new(3, 3);
    let (action, attempt) = Owners::new(Level::Available).call("new", Basis::Local).doubtful();
    let operation = Operation { address: address(), consistency: at(Level::Available), action };
    let operation = Command { operation, attempt: Attempt { catches_up: true, ..attempt } };
    let (request, deadline) = (RequestId(1), desk.now.after(MARGIN_MS));
    desk.step(Input::Client { request, operation, hops: 0, deadline, now_wall_ms: WALL_MS });
    let (local, other, missed) = (desk.local_read(), desk.digest_at(1), written(2, "missed"));
    desk.answer_local(local, ReplicaReply::Absent);
    desk.answer(other, ReplicaReply::Digest(digest_of(&missed)));
    let reader = desk.read_at(1);
    desk.answer(reader, ReplicaReply::Record(record_of(&missed)));
    let call = desk.take(|effect| if let Effect::LocalWrite { call, .. } = effect { *call } else { None });
    desk.step(Input::LocalWrite { call, outcome: ReplicaReply::Failed(Failure::new(ErrorCode::StorageFull, "full")) });
    let failure = desk.failure();
    assert_eq!((failure.code, failure.maybe_applied), (ErrorCode::StorageFull, false));
}

#[test]
fn a_retry_waits_for_any_margin_but_not_for_a_wrong_clock() {
    let mut layout = layout(3, 3);
    let properties = BucketProperties { conflict_rule: ConflictRule::LastWriterWins, ..BucketProperties::default() };
    layout.buckets.insert(str::from_utf8(&address().bucket).unwrap().into(), properties);
    let operation = Operation { address: address(), consistency: at(Level::Quorum), action: put_of("v", Basis::Local) };
    for (ahead_ms, margin_ms, wait_ms) in [(0, 4_000, 4_000), (500, 500, 1_000), (501, 500, 0)] {
        let mut attempts = Attempts::default();
        attempts.next(WALL_MS + ahead_ms, margin_ms);
        attempts.note_doubt();
        assert_eq!(attempts.wait_ms(&operation, &layout, WALL_MS), wait_ms);
    }
}

#[test]
fn the_retry_of_a_demoted_delete_is_sent_with_a_notice() {
    let mut owners = Owners::new(Level::Quorum);
    owners.put(&[0, 1, 2], "old");
    owners.put(&[0, 1, 2], "");
    let object = &mut owners.nodes[0].2;
    let tag = OpTag::of(object.versions[0].op_id).unwrap();
    let kind = |object: &Object| {
        let (record, Version { dot, clock, .. }) = (record_of(object), object.versions[0].clone());
        Minted {
            record,
            dot: Some(dot),
            retried: true,
            clock,
            siblings: 0,
            is_sole: false,
            is_held: false,
            retained: None,
        }
        .kind(Some(tag))
    };
    assert_eq!(kind(object), MergeKind::Write);
    object.demote(hlc::clock_of(WALL_MS + 1));
    assert_eq!(kind(object), MergeKind::Retry(tag));
}
