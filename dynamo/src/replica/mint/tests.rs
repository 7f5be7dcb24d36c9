//! Tests for retried writes whose attempts reach different replicas, where they may overwrite each other.

use alloc::{collections::BTreeSet, vec::Vec};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Limits, MintBasis, MintOutcome, Minter, Pinning, Write, mint_plain};
use crate::{
    bug::{Bug, assert_noticed},
    crdt::{
        Kind,
        update::{Change, Update},
    },
    hlc,
    ident::OpId,
    layout::ConflictRule,
    operation::{Address, ErrorCode, Failure, inherited_expiry, value_hash},
    record,
    replica::{Actors, Condition, Nonce, UpdateTerms, WriteFencing, update},
    token::{self, LISTED_PINS_MAX, TokenKey, Undelete},
    version::{Content, Dot, Object, guard::Memory},
};

const HISTORIES: u64 = 2_000;

struct Replicas {
    objects: [Object; 3],
    actors: [Actors; 3],
    /// The ID (dot) of every version created so far, with the number of the write that created it.
    minted: Vec<(Dot, u64)>,
    /// Causal dependencies: `(a, b)` means that write `a` had seen write `b`.
    reads: BTreeSet<(u64, u64)>,
}

fn address() -> Address {
    Address::new("default".into(), "key".into())
}

fn write(operation: u64, basis: MintBasis, wall_ms: u64) -> Write {
    Write {
        content: Content::Value { bytes: "value".into(), hash: value_hash(b"value") },
        basis,
        op_id: OpId { client: 1, sequence: operation },
        seen_clock: 0,
        wall_ms,
        expires: 0,
        rule: Default::default(),
        update: None,
        fencing: WriteFencing::default(),
    }
}

fn context_of(object: &Object) -> MintBasis {
    let (key, store_key) = (TokenKey([0; 32]), address().store_key);
    MintBasis::Context(token::open(&key, &store_key, &token::seal_object(&key, &store_key, object)).unwrap())
}

fn operations(object: &Object) -> BTreeSet<u64> {
    object.versions.iter().map(|version| version.op_id.sequence).collect()
}

fn merged<'o>(objects: impl IntoIterator<Item = &'o Object>) -> Object {
    let mut all = Object::new();
    objects.into_iter().for_each(|object| all.merge(object));
    all
}

impl Replicas {
    fn new() -> Self {
        let actors = [1, 2, 3].map(|byte| Actors::new(Nonce([byte; 32])));
        Self { objects: Default::default(), actors, minted: Vec::new(), reads: BTreeSet::new() }
    }

    /// Runs one attempt of a write on replica `at`; it is a retry unless `after` is 0. Returns the lowest timestamp
    /// limit (the highest timestamp that an attempt may get) under which it would succeed.
    fn put(&mut self, at: usize, operation: u64, basis: MintBasis, wall_ms: u64, after: u64) -> u64 {
        let seen = match &basis {
            MintBasis::Local => self.objects[at].context.clone(),
            MintBasis::Beside => Default::default(),
            MintBasis::Context(seen) => seen.context.clone(),
        };
        let pinning = if after == 0 { Pinning::Never } else { Pinning::Fenced { after } };
        let write =
            Write { fencing: WriteFencing { pinning, ..WriteFencing::default() }, ..write(operation, basis, wall_ms) };
        let minter =
            Minter { actors: &mut self.actors[at], partition: (0, 0), writer: None, floor: 0, reaped_clock: 0 };
        let minting =
            mint_plain(minter, &Limits::new(100), (Bytes::new(), self.objects[at].clone()), &address(), write);
        let Ok(MintOutcome::New { object, minted }) = minting else { panic!("the attempt was refused") };
        if !minted.retried {
            self.reads.extend(self.minted.iter().filter(|it| seen.covers(it.0)).map(|it| (operation, it.1)));
            self.minted.extend(minted.dot.map(|dot| (dot, operation)));
        }
        assert_eq!(record::decode_of(&address(), &minted.record).as_ref(), Ok(&object));
        self.objects[at] = object;
        minted.clock.max(self.objects[at].write_fence())
    }

    /// The state after all pairs of replicas have synced concurrently, and their results were merged.
    fn converged(&self) -> Object {
        merged(&[0, 1, 2].map(|at| merged([&self.objects[at], &self.objects[(at + 1) % 3]])))
    }

    /// The lost writes: those that neither survive nor were overwritten, directly or transitively, by a survivor.
    fn lost(&self) -> BTreeSet<u64> {
        let mut kept = operations(&self.converged());
        while let Some((_, read)) = self.reads.iter().find(|(by, read)| kept.contains(by) && !kept.contains(read)) {
            kept.insert(*read);
        }
        self.minted.iter().map(|it| it.1).filter(|operation| !kept.contains(operation)).collect()
    }
}

fn check_history(seed: u64) {
    let mut state = seed;
    let mut below = |bound: usize| {
        state = xxh3_64_with_seed(&[0], state);
        state as usize % bound
    };
    let (mut replicas, mut snapshots) = (Replicas::new(), Vec::from([Object::new()]));
    // Of each operation: its basis, the limit of its last attempt, and the snapshot after that.
    let mut calls: [Option<(MintBasis, u64, usize)>; 5] = Default::default();
    for step in 1..=6 + below(10) as u64 {
        let (at, snapshot) = (below(3), &snapshots[below(snapshots.len())]);
        if below(8) == 0 {
            replicas.objects[at].merge(snapshot);
        } else {
            let call = below(calls.len()).min(below(calls.len()));
            let (basis, limit, last) = calls[call].get_or_insert_with(|| match below(call + 1) {
                0 | 1 => (MintBasis::Local, 0, 0),
                2 => (context_of(snapshot), 0, 0),
                _ => (MintBasis::Beside, 0, 0),
            });
            let wall_ms = 100 * step + if seed.is_multiple_of(2) && below(6) == 0 { 60_000 } else { 0 };
            *limit =
                replicas.put(at, call as u64 + 1, basis.clone(), wall_ms, *limit) + hlc::clock_of([5, 500][below(2)]);
            *last = snapshots.len();
        }
        snapshots.push(replicas.objects[at].clone());
    }
    replicas.put(below(3), 10, MintBasis::Beside, 100_000, 0);
    assert_eq!(replicas.lost(), [].into(), "seed {seed}");

    // Pins alone must let a write that has read the last attempts replace all duplicates, whenever those arrive.
    let read = merged(calls.iter().flatten().map(|(_, _, last)| &snapshots[*last]));
    replicas.put(0, 11, context_of(&read), 2_000, 0);
    replicas.objects.iter_mut().for_each(|object| object.spent.clear());
    assert_eq!(operations(&replicas.converged()), [10, 11].into(), "seed {seed}");
}

#[test]
fn retried_writes_are_removed_exactly_by_the_writes_that_have_read_them() {
    (0..HISTORIES).for_each(check_history);
}

/// Write 2 has replaced write 1 at replica 0, which has pinned its last attempt. At replica 1, the opposite has happened.
fn cycle() -> Replicas {
    let mut replicas = Replicas::new();
    for (at, operation, after_ms) in [(0, 1, 0), (0, 2, 0), (1, 2, 500), (1, 1, 600), (0, 1, 1_200)] {
        replicas.put(at, operation, MintBasis::Local, 1, hlc::clock_of(after_ms));
    }
    replicas
}

#[test]
fn a_write_that_has_read_only_a_higher_fence_spends_no_pin() {
    let mut replicas = cycle();
    replicas.put(2, 3, MintBasis::Local, 1, hlc::clock_of(2_000));
    replicas.put(0, 4, context_of(&replicas.objects[2]), 1, 0);
    assert_eq!(operations(&replicas.converged()), [1, 4].into());
}

#[test]
fn a_duplicate_of_the_last_attempt_leaves_its_pin_spent() {
    let mut replicas = cycle();
    replicas.objects[2] = replicas.objects[0].clone();
    replicas.put(0, 3, MintBasis::Local, 1, 0);
    replicas.put(2, 1, MintBasis::Local, 1, hlc::clock_of(1_200));
    assert_eq!(operations(&replicas.converged()), [3].into());
}

#[test]
fn a_context_replaces_duplicates_even_if_their_pins_do_not_fit_into_its_token() {
    for (others, is_listed) in [(LISTED_PINS_MAX - 1, true), (LISTED_PINS_MAX, false)] {
        let mut replicas = cycle();
        for sequence in 1..=others as u64 {
            replicas.objects[0].pin(&OpId { client: 2, sequence }, &Content::Tombstone, sequence, true);
        }
        let basis = context_of(&replicas.objects[0]);
        let MintBasis::Context(seen) = &basis else { unreachable!() };
        assert_eq!(seen.guard.as_ref().unwrap().unspent.is_some(), is_listed);
        replicas.put(0, 3, basis, 1, 0);
        assert_eq!(operations(&replicas.converged()), [3].into());
    }
}

#[test]
fn a_cycle_of_three_writes_needs_limits_to_leave_a_value() {
    for (after_ms, left) in [(500, 1), (0, 0)] {
        let mut replicas = Replicas::new();
        for (at, first, second) in [(0, 1, 2), (1, 2, 3), (2, 3, 1)] {
            replicas.put(at, first, MintBasis::Local, 1, 0);
            replicas.put(at, second, MintBasis::Local, 2, hlc::clock_of(after_ms * first));
        }
        assert_eq!(replicas.converged().versions.len().min(1), left);
    }
}

#[test]
fn a_touch_of_a_counter_keeps_a_retried_sibling() {
    let mut replicas = Replicas::new();
    let update = |replicas: &mut Replicas, changes: &[Change], expires_ms| {
        let bytes = Update { kind: Kind::Counter, changes: changes.into() }.encode();
        let content = Content::Value { bytes, hash: 0 };
        let write = Write { content, expires: hlc::clock_of(expires_ms), ..write(expires_ms, MintBasis::Local, 1) };
        let terms = UpdateTerms { is_touch: changes.is_empty(), ..UpdateTerms::default() };
        let minter =
            Minter { actors: &mut replicas.actors[0], partition: (0, 0), writer: None, floor: 0, reaped_clock: 0 };
        let minting =
            update::mint(minter, &Limits::new(1_000), replicas.objects[0].clone(), &address(), (write, terms));
        let Ok(MintOutcome::New { object, .. }) = minting else { panic!("the update was refused") };
        replicas.objects[0] = object;
    };
    update(&mut replicas, &[Change::Increment(Bytes::new(), 1)], 10_000);
    for after_ms in [0, 500] {
        replicas.put(0, 1, MintBasis::Beside, 1, hlc::clock_of(after_ms));
    }
    update(&mut replicas, &[], 20_000);
    assert!(operations(&replicas.objects[0]).contains(&1));
}

#[test]
fn a_third_attempt_does_not_revive_the_first() {
    let mut replicas = Replicas::new();
    for (at, operation, after_ms) in [(2, 1, 0), (0, 1, 500), (0, 2, 0), (0, 1, 1_000)] {
        replicas.put(at, operation, MintBasis::Local, 1, hlc::clock_of(after_ms));
        replicas.objects[at].spent.clear();
    }
    assert_eq!(operations(&replicas.converged()), [2].into());
}

#[test]
fn the_last_undelete_spends_the_pin_of_the_delete_but_not_those_of_its_siblings() {
    let (mut stored, mut actors) = (Object::new(), Actors::new(Nonce([1; 32])));
    let steps = [None, Some((Undelete::Earlier, 5)), Some((Undelete::Earlier, 6)), Some((Undelete::Last, 8))];
    for (operation, undeletes) in (1_u64..).zip(steps) {
        // The pins are above the earlier siblings and below the last, so spending one would remove its sibling.
        let pinning = Pinning::Fenced { after: hlc::clock_of(100 * operation) };
        let mut retry = write(operation, MintBasis::Local, 1_000 * operation);
        retry.fencing = WriteFencing { pinning, undeletes, ..WriteFencing::default() };
        if undeletes.is_none() {
            retry.content = Content::Tombstone;
        }
        let minter = Minter { actors: &mut actors, partition: (0, 0), writer: None, floor: 0, reaped_clock: 0 };
        let minting = mint_plain(minter, &Limits::new(100), (Bytes::new(), stored), &address(), retry);
        let Ok(MintOutcome::New { object, .. }) = minting else { panic!("the attempt was refused") };
        stored = object;
    }
    assert_eq!(operations(&stored), [2, 3, 4].into());
    let mut pins = stored.guard.unwrap().pins;
    pins.sort_by_key(|pin| pin.clock);
    assert_eq!(pins.iter().map(|pin| pin.is_spent).collect::<Vec<_>>(), [true, false, false, false]);
}

/// Mints on one replica, whose record remembers two overwritten operations.
fn mint_on(object: &mut Object, actors: &mut Actors, write: Write) -> Result<(), Failure> {
    let limits = Limits { value_bytes_max: 100, siblings_max: 10, memory: Memory { spent_max: 2, ..Memory::DEFAULT } };
    let minter = Minter { actors, partition: (0, 0), writer: None, floor: 0, reaped_clock: 0 };
    if let MintOutcome::New { object: new, .. } =
        mint_plain(minter, &limits, (Bytes::new(), object.clone()), &address(), write)?
    {
        *object = new;
    }
    Ok(())
}

fn conditional(write: Write, retried_since: Option<u64>) -> Write {
    let condition = Some(Condition { retried_since, may_lack_touch: false });
    Write { fencing: WriteFencing { condition, ..write.fencing.clone() }, ..write }
}

#[test]
fn the_write_of_an_update_conflicts_with_a_version_that_it_has_not_read() {
    assert_noticed(Bug::UpdateIgnoresUnseenVersion, || {
        let (mut object, mut actors) = (Object::new(), Actors::new(Nonce([1; 32])));
        let [first, second] = [1, 2].map(|operation| conditional(write(operation, context_of(&object), 10), None));
        mint_on(&mut object, &mut actors, first.clone()).unwrap();
        let conflict = mint_on(&mut object, &mut actors, second).unwrap_err();
        assert_eq!((conflict.code, conflict.maybe_applied), (ErrorCode::Conflict, false));
        let third = conditional(write(3, context_of(&object), 10), None);
        mint_on(&mut object, &mut actors, third).unwrap();
        mint_on(&mut object, &mut actors, first).expect("a retry is recognized");
        assert_eq!(operations(&object), [3].into());
    });
}

#[test]
fn a_retried_update_that_the_record_may_have_forgotten_is_in_doubt() {
    let (mut object, mut actors) = (Object::new(), Actors::new(Nonce([1; 32])));
    let retry = conditional(write(100, context_of(&object), 50), Some(hlc::clock_of(25)));
    let mut doubts = Vec::new();
    for operation in 1..=4 {
        mint_on(&mut object, &mut actors, write(operation, MintBasis::Local, 10 * operation)).unwrap();
        doubts.push(mint_on(&mut object, &mut actors, retry.clone()).unwrap_err().maybe_applied);
    }
    assert_eq!(doubts, [false, false, false, true]);
}

#[test]
fn a_retried_update_is_in_doubt_if_a_later_write_was_reaped() {
    let (absent, mut recreated) = (Object::new(), Object::new());
    mint_on(&mut recreated, &mut Actors::new(Nonce([1; 32])), write(1, MintBasis::Local, 30)).unwrap();
    let doubt = |object: &Object, read: &Object, reaped_ms| {
        let mut retry = conditional(write(100, context_of(read), 40), Some(hlc::clock_of(10)));
        let result = super::condition::apply(object, &mut retry, Memory::DEFAULT, hlc::clock_of(reaped_ms));
        result.err().map(|failure| failure.maybe_applied)
    };
    assert_eq!([9, 20].map(|reaped_ms| doubt(&absent, &absent, reaped_ms)), [None, Some(true)]);
    assert_eq!([9, 20].map(|reaped_ms| doubt(&recreated, &absent, reaped_ms)), [Some(false), Some(true)]);
    assert_eq!(doubt(&recreated, &recreated, 20), None, "it still has what was read");
}

#[test]
fn a_retried_update_whose_version_was_pruned_is_in_doubt() {
    assert_noticed(Bug::PruningLeavesNoMark, || {
        let (mut object, mut actors) = (Object::new(), Actors::new(Nonce([1; 32])));
        let update = write(100, context_of(&object), 10);
        mint_on(&mut object, &mut actors, conditional(update.clone(), None)).unwrap();
        for operation in 1..=10 {
            let put = write(operation, MintBasis::Beside, 10 + operation);
            mint_on(&mut object, &mut actors, Write { rule: ConflictRule::LastWriterWins, ..put }).unwrap();
        }
        assert!(!operations(&object).contains(&100));
        let conflict = mint_on(&mut object, &mut actors, conditional(update, Some(hlc::clock_of(10)))).unwrap_err();
        assert_eq!((conflict.code, conflict.maybe_applied), (ErrorCode::Conflict, true));
    });
}

#[test]
fn a_retried_update_that_another_coordinator_may_have_removed_is_in_doubt() {
    assert_noticed(Bug::UpdateTrustsOtherCoordinator, || {
        let mut replicas = Replicas::new();
        let basis = context_of(&replicas.objects[0]);
        replicas.put(0, 100, basis.clone(), 10, 0);
        replicas.objects[1] = replicas.objects[0].clone();
        replicas.put(1, 1, MintBasis::Local, 20, 0);
        // The third replica has missed both writes, and this context shows only the second.
        replicas.put(2, 2, context_of(&replicas.objects[1]), 30, 0);
        let mut object = merged([&replicas.objects[0], &replicas.objects[2]]);
        assert_eq!(operations(&object), [2].into());
        let retry = conditional(write(100, basis, 40), Some(hlc::clock_of(10)));
        let conflict = mint_on(&mut object, &mut replicas.actors[0], retry).unwrap_err();
        assert_eq!((conflict.code, conflict.maybe_applied), (ErrorCode::Conflict, true));
    });
}

#[test]
fn an_update_that_inherits_an_expiry_keeps_a_touch() {
    let (mut object, mut actors) = (Object::new(), Actors::new(Nonce([1; 32])));
    let (read, touched) = (hlc::clock_of(100), hlc::clock_of(200));
    mint_on(&mut object, &mut actors, Write { expires: read, ..write(1, MintBasis::Local, 10) }).unwrap();
    let update = conditional(Write { expires: inherited_expiry(read), ..write(2, context_of(&object), 20) }, None);
    assert!(object.touch(hlc::clock_of(15), touched));
    mint_on(&mut object, &mut actors, update).unwrap();
    assert_eq!(object.versions[0].expires, inherited_expiry(touched));
}

#[test]
fn a_replica_that_may_lack_a_touch_passes_on_no_expiry_until_it_has_caught_up() {
    let read = hlc::clock_of(100);
    let inherited = inherited_expiry(read);
    for (expires, is_caught_up, is_stored) in
        [(inherited, false, false), (inherited, true, true), (read, false, true), (0, false, true)]
    {
        let (mut object, mut actors) = (Object::new(), Actors::new(Nonce([1; 32])));
        mint_on(&mut object, &mut actors, Write { expires: read, ..write(1, MintBasis::Local, 10) }).unwrap();
        let condition = Some(Condition { retried_since: None, may_lack_touch: true });
        let fencing = WriteFencing { condition, is_caught_up, ..WriteFencing::default() };
        let update = Write { expires, fencing, ..write(2, context_of(&object), 20) };
        let refusal = mint_on(&mut object, &mut actors, update).err().map(|failure| failure.code);
        assert_eq!(refusal, (!is_stored).then_some(ErrorCode::Unavailable));
        assert_eq!(operations(&object), [if is_stored { 2 } else { 1 }].into());
    }
}

#[test]
fn a_touch_extends_only_the_values_that_have_inherited_an_expiry_since_its_read() {
    let (read, touched) = (hlc::clock_of(100), hlc::clock_of(200));
    let emptied = crate::version::EXPIRES_EMPTIED;
    for (expires, expected) in [(inherited_expiry(read), inherited_expiry(touched)), (read, read), (emptied, emptied)] {
        let (mut object, mut actors) = (Object::new(), Actors::new(Nonce([1; 32])));
        mint_on(&mut object, &mut actors, Write { expires: read, ..write(1, MintBasis::Local, 10) }).unwrap();
        let seen = object.clone();
        mint_on(&mut object, &mut actors, write(2, MintBasis::Local, 20)).unwrap();
        object.versions[0].expires = expires;
        assert_eq!(crate::replica::condition::extend_updates(&mut object, &seen, touched), expected != expires);
        assert_eq!(object.versions[0].expires, expected);
    }
}
